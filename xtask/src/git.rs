//! Asks git about the working tree.

use std::process::Command;

use anyhow::Result;

use crate::workspace::{output, root};

/// The output of a git command at the root.
pub(crate) fn git(words: &[&str]) -> Result<String> {
    output(Command::new("git").current_dir(root()).args(words))
}

/// The files that differ from the last commit, and new ones that are not ignored. If there are none, those of the last commit.
pub(crate) fn changed_files() -> Result<Vec<String>> {
    let mut files = git(&["diff", "--name-only", "HEAD"])? + &git(&["ls-files", "--others", "--exclude-standard"])?;
    if files.is_empty() {
        files = git(&["show", "--name-only", "--format=", "HEAD"])?;
    }
    Ok(files.lines().map(str::to_owned).collect())
}
