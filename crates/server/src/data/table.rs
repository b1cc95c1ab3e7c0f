//! The command table: joins the data commands with those of the server, and finds them by name.

mod exemptions;

use std::sync::OnceLock;

use quorate_acl::{Catalog, Listed};
use quorate_commands::{Args, CATEGORIES, Flags, Keys, Outcome, Run, Spec, categories};

/// The function of a command that needs only keys.
pub type DataRun = fn(&mut quorate_commands::Exec<'_, '_>, Args<'_>) -> Outcome;

/// The commands that need the server. They are defined above this module, so the program passes them in.
static SERVER_COMMANDS: OnceLock<Vec<&'static Spec>> = OnceLock::new();

pub(super) fn set_server_specs(specs: Vec<&'static Spec>) {
    assert!(SERVER_COMMANDS.set(specs).is_ok(), "the program starts once");
}

#[cfg(not(test))]
fn server_commands() -> &'static [&'static Spec] {
    SERVER_COMMANDS.get().expect("the program sets them when it starts")
}

/// Unit tests begin in the middle of the program.
#[cfg(test)]
fn server_commands() -> &'static [&'static Spec] {
    SERVER_COMMANDS.get_or_init(|| crate::admin::table().iter().map(|entry| entry.spec).collect())
}

#[derive(Clone, Copy)]
pub enum Runner {
    Data(DataRun),
    /// `request/call/functions.rs` has its function.
    Server,
    /// Not at all: only its subcommands can run.
    Container,
}

#[derive(Clone)]
pub struct Command {
    /// Its specification. The name there identifies the command, even after `rename-command`.
    pub spec: &'static Spec,
    /// For example `get` or `client|list`: the name in INFO commandstats and in ACL rules, even after `rename-command`.
    pub full_name: String,
    /// The name by which clients call it. `rename-command` changes only this one. It is empty if clients can't call the
    /// command.
    name: String,
    pub runner: Runner,
    /// Its index in each thread's statistics.
    pub index: usize,
    pub subcommands: Vec<&'static Command>,
    /// It is a data command with exactly one key, its first argument.
    pub has_one_key_first: bool,
    /// The function of a plain command; `None` for all others. A plain command has one key, its first argument. It
    /// never blocks, needs no exclusive access, and has no subcommands. See `worker/plain.rs`.
    pub plain: Option<DataRun>,
    /// Its reply may show data, or confirm a change.
    pub shows_data: bool,
    /// It is a data command that only reads, and only the keys that it names, unless it asks for exclusive access.
    pub reads_named_keys: bool,
    /// Each member of the sync set would give the same reply; see `forward/member_reads.rs`.
    pub is_member_read: bool,
    /// It may change the state of its connection.
    pub changes_session: bool,
    /// Its entry in the reply of COMMAND, in RESP2 and RESP3. Cluster clients ask for all of them when they connect.
    pub descriptions: [OnceLock<Box<[u8]>>; 2],
}

impl Command {
    /// Whether it is a command on keys that also uses keys which it doesn't name.
    pub fn has_patterns(&self, args: Args<'_>) -> bool {
        self.spec.reaches.is_some_and(|reaches| matches!(self.runner, Runner::Data(_)) && reaches(args))
    }

    /// Finds a subcommand by name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        self.subcommands.iter().copied().find(|command| command.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

pub struct Table {
    /// Top-level commands, sorted by the name that clients call.
    commands: Vec<&'static Command>,
    /// A hash table with open addressing. It has each name in lower and in upper case, because nearly all clients use
    /// one of these.
    cells: Vec<Cell>,
    /// The top-level commands before any rename.
    originals: Vec<&'static Command>,
    count: usize,
    catalog: Catalog,
}

#[derive(Clone, Copy, Default)]
struct Cell {
    spelling: Word,
    /// `None` if the cell is free.
    command: Option<&'static Command>,
}

const CELLS: usize = 2048;

/// The table of this process, built at the first call.
pub fn table() -> &'static Table {
    static TABLE: OnceLock<Table> = OnceLock::new();
    TABLE.get_or_init(|| Table::build(quorate_commands::TABLE, server_commands(), RENAMES.get().unwrap_or(&Vec::new())))
}

/// One `rename-command`.
struct Rename {
    old: &'static str,
    /// Empty for a disabled command.
    new: String,
}

static RENAMES: OnceLock<Vec<Rename>> = OnceLock::new();

/// Collects the renames before the table is built.
#[derive(Default)]
pub struct Names {
    renames: Vec<Rename>,
}

impl Names {
    /// Renames a command, or disables it if `to` is empty.
    ///
    /// # Errors
    /// In Redis' words: there is no such command, or the new name is taken.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), &'static str> {
        let own = || quorate_commands::TABLE.iter().chain(server_commands()).copied();
        let is_renamed = |spec: &Spec| self.renames.iter().any(|rename| rename.old == spec.name);
        let spec = own().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(from) && !is_renamed(spec));
        let Some(spec) = spec else { return Err("No such command in rename-command") };
        let to = String::from_utf8_lossy(to).to_lowercase();
        let is_taken = own().any(|spec| spec.name == to && !is_renamed(spec))
            || self.renames.iter().any(|rename| rename.new == to);
        if !to.is_empty() && is_taken {
            return Err("Target command name already exists");
        }
        self.renames.push(Rename { old: spec.name, new: to });
        Ok(())
    }

    /// Applies the renames to the table, which must not have been built yet.
    pub fn keep(self) {
        if !self.renames.is_empty() {
            assert!(RENAMES.set(self.renames).is_ok(), "the configuration is read once");
        }
    }
}

impl Table {
    fn build(data: &[&'static Spec], server: &[&'static Spec], renames: &[Rename]) -> Table {
        let mut count = 0;
        let mut commands: Vec<_> = data.iter().chain(server).map(|spec| join(spec, None, &mut count)).collect();
        let catalog = catalog(&commands);
        let originals = commands.clone();
        for command in &mut commands {
            if let Some(rename) = renames.iter().find(|rename| rename.old == command.spec.name) {
                // It is never freed, as the table lives as long as the process.
                *command = Box::leak(Box::new(Command { name: rename.new.clone(), ..Command::clone(command) }));
            }
        }
        commands.retain(|command| !command.name.is_empty());
        commands.sort_by_key(|command| &command.name);
        let mut cells = vec![Cell::default(); CELLS];
        let mut insert = |spelling: Word, command: &'static Command| {
            let mut at = spelling.cell();
            while cells[at].command.is_some() {
                at = (at + 1) % CELLS;
            }
            cells[at] = Cell { spelling, command: Some(command) };
        };
        for command in &commands {
            let lower = Word::of(command.name.to_ascii_lowercase().as_bytes());
            let upper = Word::of(command.name.to_ascii_uppercase().as_bytes());
            insert(lower, command);
            if upper != lower {
                insert(upper, command);
            }
        }
        Table { commands, cells, originals, count, catalog }
    }

    /// Finds a top-level command by name, ignoring case.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&'static Command> {
        let word = Word::of(name);
        self.at(word, name).or_else(|| self.find_in_lower_case(word, name))
    }

    /// For names in mixed case, and names of no command.
    #[cold]
    fn find_in_lower_case(&self, word: Word, name: &[u8]) -> Option<&'static Command> {
        self.at(word.to_lower(), name)
    }

    #[inline]
    fn at(&self, word: Word, name: &[u8]) -> Option<&'static Command> {
        let mut at = word.cell();
        while let Cell { spelling, command: Some(command) } = self.cells[at] {
            if spelling == word && (word.is_whole() || command.name.as_bytes().eq_ignore_ascii_case(name)) {
                return Some(command);
            }
            at = (at + 1) % CELLS;
        }
        None
    }

    /// A top-level command by its original name, even if it is renamed or disabled.
    ///
    /// # Panics
    /// If there is none.
    pub fn by_own_name(&self, name: &str) -> &'static Command {
        let usual = self.find(name.as_bytes()).filter(|command| command.spec.name == name);
        usual
            .or_else(|| self.originals.iter().copied().find(|command| command.spec.name == name))
            .expect("the name is ours")
    }

    /// The new and the original name of each renamed command that writes.
    pub fn renamed_writes(&self) -> Vec<(String, String)> {
        let renamed = self.commands.iter().filter(|command| command.name != command.spec.name);
        let writes = |command: &Command| command.spec.flags.any(Flags::WRITE.and(Flags::MAY_REPLICATE));
        let logged = renamed.filter(|command| writes(command) || command.subcommands.iter().copied().any(writes));
        logged.map(|command| (command.name.clone(), command.spec.name.to_owned())).collect()
    }

    /// All top-level commands, sorted by name.
    pub fn commands(&self) -> &[&'static Command] {
        &self.commands
    }

    /// The commands as ACL rules name them: by their original names, and by [`Command::index`].
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Number of commands and subcommands: the length of a thread's statistics.
    pub fn count(&self) -> usize {
        self.count
    }
}

/// Lists the commands for ACL rules. Their indices must be consecutive, each command before its subcommands.
fn catalog(commands: &[&'static Command]) -> Catalog {
    let listed = |command: &Command, container| Listed {
        name: command.full_name.clone(),
        container,
        categories: categories(command.spec),
    };
    let mut list = Vec::new();
    for command in commands {
        debug_assert_eq!(list.len(), command.index, "a rule is about the command of its number");
        list.push(listed(command, None));
        list.extend(command.subcommands.iter().map(|subcommand| listed(subcommand, Some(command.index))));
    }
    Catalog::new(CATEGORIES, list)
}

fn join(spec: &'static Spec, parent: Option<&'static Spec>, count: &mut usize) -> &'static Command {
    let runner = match spec.run {
        Run::Data(run) => Runner::Data(run),
        Run::Server => Runner::Server,
        Run::Container => Runner::Container,
    };
    let full_name = match parent {
        Some(parent) => format!("{}|{}", parent.name, spec.name),
        None => spec.name.to_owned(),
    };
    let index = *count;
    *count += 1;
    let subcommands = spec.subcommands.iter().map(|sub| join(sub, Some(spec), count)).collect();
    let is_first = |keys: &Keys| matches!(keys, Keys::At(1) | Keys::Span { first: 1, last: 1, .. });
    let has_one_key_first = matches!(runner, Runner::Data(_))
        && matches!(spec.keys, [(keys, _)] if is_first(keys))
        && !spec.flags.any(Flags::EXCLUSIVE.and(Flags::WALKS));
    let is_plain = has_one_key_first
        && !spec.flags.any(Flags::BLOCKING.and(Flags::NO_AUTH))
        && spec.reaches.is_none()
        && spec.subcommands.is_empty();
    let plain = match runner {
        Runner::Data(run) if is_plain => Some(run),
        _ => None,
    };
    let reads_named_keys = matches!(runner, Runner::Data(_))
        && spec.flags.has(Flags::READONLY)
        && !spec.keys.is_empty()
        && !spec.flags.any(Flags::EXCLUSIVE.and(Flags::WALKS));
    let command = Command {
        spec,
        reads_named_keys,
        is_member_read: reads_named_keys && spec.flags.has(Flags::SAME_AT_REPLICAS),
        name: spec.name.to_owned(),
        runner,
        index,
        descriptions: Default::default(),
        subcommands,
        has_one_key_first,
        plain,
        shows_data: exemptions::shows_data(&full_name),
        changes_session: exemptions::changes_session(&full_name),
        full_name,
    };
    Box::leak(Box::new(command))
}

/// The first eight and the last eight bytes of a name, and its length. Up to 16 bytes, that is the whole name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Word {
    head: u64,
    tail: u64,
    len: usize,
}

impl Word {
    #[inline]
    fn of(name: &[u8]) -> Word {
        let (head, tail) = match (name.first_chunk::<8>(), name.last_chunk::<8>()) {
            (Some(head), Some(tail)) => (u64::from_le_bytes(*head), u64::from_le_bytes(*tail)),
            _ => match (name.first_chunk::<4>(), name.last_chunk::<4>()) {
                (Some(head), Some(tail)) => (u32::from_le_bytes(*head).into(), u32::from_le_bytes(*tail).into()),
                // For up to three bytes, the first, the middle and the last are all.
                _ => match name {
                    [] => (0, 0),
                    [first, ..] => {
                        let bytes = [*first, name[name.len() / 2], name[name.len() - 1], 0];
                        (u32::from_le_bytes(bytes).into(), 0)
                    }
                },
            },
        };
        Word { head, tail, len: name.len() }
    }

    fn to_lower(self) -> Word {
        Word { head: to_lower(self.head), tail: to_lower(self.tail), ..self }
    }

    /// Whether it contains the whole name.
    #[inline]
    fn is_whole(self) -> bool {
        self.len <= 16
    }

    /// Index of the cell where a search begins.
    #[inline]
    fn cell(self) -> usize {
        let mixed = self.head ^ self.tail.rotate_left(23) ^ ((self.len as u64) << 59);
        (mixed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 53) as usize % CELLS
    }
}

/// Converts each of the eight bytes to lower case, if it is an ASCII letter.
#[inline]
fn to_lower(word: u64) -> u64 {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);
    let low = word & (EACH * 0x7f);
    // For bytes below 128: the highest bit of `beyond` means above `Z`, that of `at_least` means `A` or above.
    let beyond = low + EACH * u64::from(0x7f - b'Z');
    let at_least = low + EACH * u64::from(0x80 - b'A');
    let is_upper = !word & (at_least ^ beyond) & (EACH * 0x80);
    word | (is_upper >> 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_found_in_any_case() {
        let table = table();
        for pair in table.commands().windows(2) {
            assert!(pair[0].spec.name < pair[1].spec.name, "{} is there twice", pair[1].spec.name);
        }
        for command in table.commands() {
            let name = command.spec.name.to_owned();
            let mut mixed = command.spec.name.to_owned();
            mixed[..1].make_ascii_uppercase();
            for spelling in [name.to_uppercase(), name, mixed] {
                assert_eq!(table.find(spelling.as_bytes()).map(|found| found.index), Some(command.index), "{spelling}");
            }
        }
        assert!(table.find(b"no-such-command").is_none());
        for byte in 0..=255u8 {
            let name = [b'g', byte, b't'];
            assert_eq!(table.find(&name).is_some(), matches!(byte, b'e' | b'E'), "{}", name.escape_ascii());
            assert_eq!(to_lower(u64::from_le_bytes([byte; 8])), u64::from_le_bytes([byte.to_ascii_lowercase(); 8]));
        }
        assert!(table.find(b"").is_none());
    }

    #[test]
    fn a_renamed_command_is_called_by_its_new_name_only_and_stays_the_same_command() {
        let renames = [Rename { old: "exec", new: "fire".to_owned() }, Rename { old: "flushall", new: String::new() }];
        let table = Table::build(quorate_commands::TABLE, server_commands(), &renames);
        let command = table.find(b"FIRE").expect("it has this name now");
        assert_eq!((command.spec.name, &*command.full_name), ("exec", "exec"));
        assert!(table.find(b"exec").is_none() && table.find(b"flushall").is_none());
    }

    #[test]
    fn rules_name_each_command_by_its_index() {
        let table = table();
        assert_eq!(table.catalog().len(), table.count());
        for command in table.commands().iter().flat_map(|one| std::iter::once(one).chain(&one.subcommands)) {
            let id = table.catalog().find(command.full_name.as_bytes()).map(|id| id.0);
            assert_eq!(id, Some(command.index), "{}", command.full_name);
        }
    }
}
