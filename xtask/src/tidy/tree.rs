//! The files that the rules read: those that git tracks, and untracked files that it does not ignore.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Result;

use crate::git::git;
use crate::workspace;

/// Files by their path from the root, with slashes.
#[derive(Default)]
pub(super) struct Tree {
    /// `None` for a file that is no text, such as a picture.
    files: BTreeMap<String, Option<String>>,
}

impl Tree {
    pub(super) fn tracked() -> Result<Tree> {
        let mut tree = Tree::default();
        for path in git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?.split_terminator('\0') {
            // Skips deleted files, which are still in the index, and links to directories.
            if let Ok(bytes) = fs::read(workspace::root().join(path)) {
                tree.add(path, bytes);
            }
        }
        Ok(tree)
    }

    pub(super) fn add(&mut self, path: &str, bytes: Vec<u8>) {
        self.files.insert(path.to_owned(), String::from_utf8(bytes).ok());
    }

    #[cfg(test)]
    pub(super) fn of(files: &[(&str, &str)]) -> Tree {
        let mut tree = Tree::default();
        for &(path, text) in files {
            tree.add(path, text.into());
        }
        tree
    }

    pub(super) fn get(&self, path: &str) -> Option<&str> {
        self.files.get(path)?.as_deref()
    }

    /// The files with one of these endings, in order.
    pub(super) fn ending<'a>(&'a self, endings: &'a [&str]) -> impl Iterator<Item = (&'a str, &'a str)> {
        let fits = |path: &&String| endings.iter().any(|ending| path.ends_with(ending));
        self.files
            .iter()
            .filter(move |(path, _)| fits(path))
            .filter_map(|(path, text)| Some((path.as_str(), text.as_deref()?)))
    }

    /// Whether a file or a directory has this path.
    pub(super) fn has(&self, path: &str) -> bool {
        let inside = format!("{path}/");
        path.is_empty() || self.files.keys().any(|file| file == path || file.starts_with(&inside))
    }
}
