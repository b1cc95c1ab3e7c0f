//! Checks the direction of imports between the parts of the server: nothing below its commands imports them. Otherwise every file could
//! depend on every other, and no part could be understood or tested by itself.

use super::Findings;
use super::source::Sources;

const SERVER: &str = "crates/server/src/";

/// The parts at the top, which join the others to programs. Everything else is below them and must not import them.
const TOPS: &[&str] = &["admin", "sentinel", "dashboard", "metrics", "start", "main", "lib"];

pub(super) fn check(sources: &Sources<'_>, found: &mut Findings) {
    for source in &sources.0 {
        let Some(rest) = source.path.strip_prefix(SERVER) else { continue };
        if TOPS.contains(&part(rest)) {
            continue;
        }
        for named in source.named.iter().filter(|named| !source.is_test_line(named.line)) {
            if let [root, part, ..] = &named.segments[..]
                && root == "crate"
                && TOPS.contains(&part.as_str())
            {
                let what = format!(
                    "imports crate::{part}, which is above it; move the shared code down, or pass it in at the start"
                );
                found.push(source.path, named.line, what);
            }
        }
    }
}

/// The first folder or file of a path, without `.rs`.
fn part(path: &str) -> &str {
    let first = path.split('/').next().unwrap_or(path);
    first.strip_suffix(".rs").unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tree::Tree;

    fn places(path: &str, text: &str) -> Vec<String> {
        let tree = Tree::of(&[(path, text)]);
        let mut found = Findings::default();
        check(&Sources::parse(&tree, &mut found), &mut found);
        found.places()
    }

    #[test]
    fn an_import_of_the_commands_from_below_is_found() {
        let text = "//! x\nuse crate::{admin::slowlog, data};\nfn f() {\n    crate::sentinel::run();\n}\n";
        assert_eq!(
            places("crates/server/src/data/request/call.rs", text),
            ["crates/server/src/data/request/call.rs:2", "crates/server/src/data/request/call.rs:4"]
        );
        assert_eq!(places("crates/server/src/data/clients/users.rs", text).len(), 2);
    }

    #[test]
    fn commands_programs_and_tests_may_import_them() {
        let text = "//! x\nuse crate::admin::slowlog;\n";
        assert!(places("crates/server/src/admin/info.rs", text).is_empty());
        assert!(places("crates/server/src/program/start.rs", text).is_empty());
        assert!(places("crates/cluster/src/a.rs", text).is_empty());
        let text = "//! x\n#[cfg(test)]\nfn commands() {\n    crate::admin::table();\n}\n";
        assert!(places("crates/server/src/data/request/table.rs", text).is_empty());
    }
}
