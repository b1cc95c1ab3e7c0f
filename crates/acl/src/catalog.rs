//! The catalog of commands for ACL rules: their names, containers and categories.

use std::collections::HashMap;

/// The index of a command or subcommand in the catalog, and of its bit in a selector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub usize);

/// A command or subcommand for a new [`Catalog`].
#[derive(Debug, Clone)]
pub struct Listed {
    /// The full name, for example `get` or `config|get`.
    pub name: String,
    /// Index of the container in the list, in which it must come first. `None` for a command.
    pub container: Option<usize>,
    /// Without the `@`.
    pub categories: Vec<&'static str>,
}

#[derive(Debug)]
struct Entry {
    name: Box<str>,
    container: Option<CommandId>,
    subcommands: Vec<CommandId>,
    /// One bit for each category.
    categories: u32,
}

/// All commands with their categories.
#[derive(Debug)]
pub struct Catalog {
    categories: &'static [&'static str],
    entries: Vec<Entry>,
    by_name: HashMap<Box<str>, CommandId>,
}

impl Catalog {
    /// Creates a catalog. The index of a command in `list` becomes its [`CommandId`].
    ///
    /// # Panics
    /// If there are more than 32 categories, or a container comes after its subcommand.
    pub fn new(categories: &'static [&'static str], list: impl IntoIterator<Item = Listed>) -> Catalog {
        assert!(categories.len() <= 32, "a category is a bit of 32");
        let mut catalog = Catalog { categories, entries: Vec::new(), by_name: HashMap::new() };
        for listed in list {
            let id = CommandId(catalog.entries.len());
            if let Some(container) = listed.container {
                catalog.entries[container].subcommands.push(id);
            }
            let bits = listed.categories.iter().filter_map(|name| catalog.category(name.as_bytes()));
            let categories = bits.fold(0, |all, bit| all | bit);
            let name = listed.name.to_ascii_lowercase().into_boxed_str();
            catalog.by_name.insert(name.clone(), id);
            let container = listed.container.map(CommandId);
            let subcommands = Vec::new();
            catalog.entries.push(Entry { name, container, subcommands, categories });
        }
        catalog
    }

    /// The number of commands and subcommands.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The names of the categories, in the order of ACL CAT.
    pub fn categories(&self) -> &'static [&'static str] {
        self.categories
    }

    /// Finds a command or subcommand by its full name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<CommandId> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_name.get(name.as_str()).copied()
    }

    /// The full name in lower case, for example `config|get`.
    pub fn name(&self, id: CommandId) -> &str {
        &self.entries[id.0].name
    }

    pub(crate) fn is_subcommand(&self, id: CommandId) -> bool {
        self.entries[id.0].container.is_some()
    }

    pub(crate) fn subcommands(&self, id: CommandId) -> &[CommandId] {
        &self.entries[id.0].subcommands
    }

    /// Finds the bit of a category by its name, ignoring case.
    pub(crate) fn category(&self, name: &[u8]) -> Option<u32> {
        let place = self.categories.iter().position(|category| category.as_bytes().eq_ignore_ascii_case(name))?;
        Some(1 << place)
    }

    /// The names of the commands in a category; `None` if there is no such category.
    pub fn names_in(&self, category: &[u8]) -> Option<Vec<&str>> {
        let bit = self.category(category)?;
        Some(self.of_category(bit).map(|id| self.name(id)).collect())
    }

    /// The commands in the category with this bit.
    pub(crate) fn of_category(&self, bit: u32) -> impl Iterator<Item = CommandId> {
        let entries = self.entries.iter().enumerate();
        entries.filter(move |(_, entry)| entry.categories & bit != 0).map(|(index, _)| CommandId(index))
    }
}
