//! Checks that each dependency has its version only in the root's `Cargo.toml`, and that a member and its code use it.
//! Also checks that no example in a doc comment is left out of the tests.

use toml::{Table, Value};

use super::Findings;
use super::layers::FEATURES;
use super::source::{Source, Sources};
use super::tree::Tree;

pub(super) fn check(tree: &Tree, sources: &Sources<'_>, found: &mut Findings) {
    let mut used: Vec<String> = Vec::new();
    for (path, text) in tree.ending(&["/Cargo.toml"]) {
        let Some(manifest) = parse(path, text, found) else { continue };
        // A separate workspace, such as that of the fuzz targets, names its dependencies itself.
        if manifest.contains_key("workspace") {
            continue;
        }
        let directory = path.trim_end_matches("Cargo.toml");
        if manifest.get("lib").and_then(|library| library.get("doctest")) == Some(&Value::Boolean(false)) {
            for source in sources.0.iter().filter(|source| source.path.starts_with(directory)) {
                if let Some(line) = first_example(source.text) {
                    found.push(
                        source.path,
                        line,
                        format!("this example never runs; remove doctest = false from {path}"),
                    );
                }
            }
        }
        for (name, dependency) in dependencies(&manifest) {
            let line = line_of(text, name);
            if dependency.get("workspace") != Some(&Value::Boolean(true)) {
                found.push(path, line, format!("{name} must be inherited from the workspace (workspace = true)"));
            }
            let is_for_features = name == FEATURES || directory == "crates/features/";
            if !is_for_features && !is_named(sources, directory, &name.replace('-', "_")) {
                found.push(path, line, format!("{name} is not used below {directory}"));
            }
            used.push(name.clone());
        }
    }
    let Some(text) = tree.get("Cargo.toml") else { return };
    let Some(root) = parse("Cargo.toml", text, found) else { return };
    let named = root.get("workspace").and_then(|workspace| workspace.get("dependencies")).and_then(Value::as_table);
    let Some(named) = named else { return };
    for name in named.keys().filter(|name| !used.contains(name)) {
        found.push("Cargo.toml", line_of(text, name), format!("no member uses {name}"));
    }
}

/// The number of the line that opens the first block of Rust in a doc comment.
fn first_example(text: &str) -> Option<usize> {
    let mut is_in_block = false;
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_start();
        let Some(language) = line.strip_prefix("/// ```").or(line.strip_prefix("//! ```")) else { continue };
        if !is_in_block && language != "text" {
            return Some(index + 1);
        }
        is_in_block = !is_in_block;
    }
    None
}

fn parse(path: &str, text: &str, found: &mut Findings) -> Option<Table> {
    text.parse().map_err(|error| found.push(path, 0, format!("can't be parsed: {error}"))).ok()
}

/// All dependencies of a package, including those for tests, build scripts and particular targets.
fn dependencies(manifest: &Table) -> impl Iterator<Item = (&String, &Value)> {
    let targets = manifest.get("target").and_then(Value::as_table).into_iter().flat_map(Table::values);
    let tables = targets.filter_map(Value::as_table).chain([manifest]);
    const KINDS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];
    tables.flat_map(|table| KINDS.iter().filter_map(move |kind| table.get(*kind)?.as_table())).flatten()
}

/// Whether a source below the directory names the crate, or a file that such a source includes with `#[path]`.
fn is_named(sources: &Sources<'_>, directory: &str, krate: &str) -> bool {
    let below = || sources.0.iter().filter(|source| source.path.starts_with(directory));
    let names = |source: &Source<'_>| source.named.iter().any(|named| named.segments.iter().any(|name| name == krate));
    let is_included = |file: &Source<'_>| below().any(|source| source.text.contains(&format!("../{}\"]", file.path)));
    below().any(names) || sources.0.iter().any(|file| names(file) && is_included(file))
}

/// The number of the line that names a dependency, from 1; 0 if there is none.
fn line_of(text: &str, name: &str) -> usize {
    let names = |line: &str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['.', ' ', '=']));
    text.lines().position(names).map_or(0, |index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_of_rust_are_examples() {
        let drawing = "//! ```text\n//! a\n//! ```\n";
        assert_eq!(first_example(drawing), None);
        assert_eq!(first_example(&format!("{drawing}    /// ```\n")), Some(4));
    }

    const ROOT: &str = "[workspace.dependencies]\nmemchr = \"2\"\nunheard = \"1\"\nloom = \"1\"\nserde-json = \"1\"\n";

    fn places(member: &str, source: &str) -> Vec<String> {
        let other = ("crates/b/src/lib.rs", "//! x\nuse serde_json::x;\n");
        let tree =
            Tree::of(&[("Cargo.toml", ROOT), ("crates/a/Cargo.toml", member), ("crates/a/src/lib.rs", source), other]);
        let mut found = Findings::default();
        check(&tree, &Sources::parse(&tree, &mut found), &mut found);
        found.places()
    }

    #[test]
    fn a_dependency_of_the_workspace_that_no_member_uses_is_found() {
        let member = "[dependencies]\nmemchr.workspace = true\nserde-json.workspace = true\n\
            [target.'cfg(loom)'.dependencies]\nloom.workspace = true\n";
        assert_eq!(places(member, "//! x\nuse memchr::memchr;\nuse serde_json::x;\nuse loom::y;\n"), ["Cargo.toml:3"]);
    }

    #[test]
    fn an_included_file_uses_dependencies_too() {
        let source = "//! x\n#[path = \"../../../crates/b/src/lib.rs\"]\nmod b;\n";
        let found = places("[dependencies]\nserde-json.workspace = true\n", source);
        assert!(found.iter().all(|place| place.starts_with("Cargo.toml")), "{found:?}");
    }

    #[test]
    fn a_dependency_that_the_code_does_not_name_and_one_with_a_version_of_its_own_are_found() {
        let member = "[dependencies]\nmemchr = \"2\"\nloom.workspace = true\n\n[dev-dependencies]\nserde-json.workspace = true\n";
        let found = places(member, "//! x\nuse memchr::memchr;\nuse loom::y;\n");
        assert_eq!(found, ["crates/a/Cargo.toml:2", "crates/a/Cargo.toml:6", "Cargo.toml:3"]);
    }
}
