//! Checks that no tracked file names a path of someone's machine or a host of a package registry.
//!
//! Paths that every system has (`/etc`, `/proc`, `/usr`) are fine. A test that needs a directory must create a temporary one.

use super::Findings;
use super::tree::Tree;

const ENDINGS: &[&str] = &[".rs", ".md", ".toml", ".txt", ".sh", ".yml", ".json", ".ci/run"];
const PATHS: &[&str] = &["/work/", "/tmp/", "/root/", "/home/", "/farm/", "/mnt/"];
const HOSTS: &[&str] =
    &["debian.org", "crates.io", "pypi.org", "pythonhosted.org", "npmjs.org", "npmjs.com", "docker.io"];

pub(super) fn check(tree: &Tree, found: &mut Findings) {
    for (path, text) in tree.ending(ENDINGS) {
        // This file has to name the words that it forbids.
        if path == file!() {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            let paths = PATHS.iter().filter(|word| names_path(line, word));
            for word in paths.chain(HOSTS.iter().filter(|word| line.contains(**word))) {
                found.push(path, number, format!("must not name {word} (xtask/src/tidy/paths.rs)"));
            }
        }
    }
}

/// Whether the line contains an absolute path with this beginning. `target/tmp/x` and `{}/tmp/x` contain none.
fn names_path(line: &str, beginning: &str) -> bool {
    let is_inside = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '}' | ')' | '*' | '>' | '$');
    line.match_indices(beginning).any(|(at, _)| !line[..at].ends_with(is_inside))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_a_machine_and_hosts_of_registries_are_found() {
        let text = "let a = \"/tmp/x\";\nsee /home/me/notes\nok: target/tmp/x {}/tmp/y /usr/bin /tmpfs\nhttps://static.crates.io/\n";
        let mut found = Findings::default();
        check(&Tree::of(&[("a.rs", text), ("b.bin", text)]), &mut found);
        assert_eq!(found.places(), ["a.rs:1", "a.rs:2", "a.rs:4"]);
    }
}
