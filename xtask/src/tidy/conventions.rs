//! Checks Rust sources: each file begins with a description, modules have meaningful names, no work is left undone, and tests wait
//! for a condition instead of sleeping. A crate without unsafe code forbids it.

use syn::Item;

use super::Findings;
use super::source::{Source, Sources};

/// Names that say nothing about the content.
const EMPTY_NAMES: &[&str] = &["utils", "util", "common", "manager", "helper", "helpers", "misc", "mod"];
/// Macros for unfinished work, or for debugging.
const UNDONE: &[&str] = &["todo", "unimplemented", "dbg"];
/// Files whose tests may sleep, with reasons.
const SLEEPERS: &[(&str, &str)] =
    &[("crates/interop/tests/it/compatibility/applications/redis_rs.rs", "the manual's code pauses between attempts")];

pub(super) fn check(sources: &Sources<'_>, found: &mut Findings) {
    for source in &sources.0 {
        check_source(source, found);
        check_unsafe(source, sources, found);
    }
    for &(path, _) in SLEEPERS {
        if sources.0.iter().any(|source| source.path == path && sleeps(source).next().is_none()) {
            found.push(path, 0, "no test sleeps; remove the file from SLEEPERS in xtask/src/tidy/conventions.rs");
        }
    }
}

fn check_source(source: &Source<'_>, found: &mut Findings) {
    let path = source.path;
    if !source.text.starts_with("//!") {
        found.push(path, 1, "must begin with a //! paragraph that describes the file");
    }
    let mut parts = path.trim_end_matches(".rs").split('/');
    if let Some(name) = parts.find(|part| EMPTY_NAMES.contains(part)) {
        found.push(path, 0, format!("{name} says nothing about its content"));
    }
    check_modules(&source.syntax.items, path, found);
    for named in source.named.iter().filter(|named| named.is_call) {
        if let Some(name) = named.segments.last().filter(|name| UNDONE.contains(&name.as_str())) {
            found.push(path, named.line, format!("{name}! is left; finish the work or remove it"));
        }
    }
    for (line, attribute) in &source.attributes {
        let words = attribute.to_string();
        let is_ignored = words.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == "ignore");
        if is_ignored && !words.starts_with("doc") {
            found.push(path, *line, "#[ignore]: fix the test or delete it");
        }
    }
    if !SLEEPERS.iter().any(|(sleeper, _)| *sleeper == path) {
        for line in sleeps(source) {
            found.push(path, line, "a test sleeps; wait for a condition instead");
        }
    }
}

fn check_unsafe(root: &Source<'_>, sources: &Sources<'_>, found: &mut Findings) {
    const FORBID: &str = "#![forbid(unsafe_code)]";
    let Some(directory) = root.path.strip_suffix("lib.rs").filter(|directory| directory.starts_with("crates/")) else {
        return;
    };
    // clippy demands this comment at each unsafe block.
    let has_unsafe =
        sources.0.iter().any(|source| source.path.starts_with(directory) && source.text.contains("// SAFETY:"));
    if !has_unsafe && !root.text.contains(FORBID) {
        found.push(root.path, 1, format!("this crate needs no unsafe code; add {FORBID}"));
    }
}

/// Checks the modules that are written inside of a file.
fn check_modules(items: &[Item], path: &str, found: &mut Findings) {
    for item in items {
        let Item::Mod(module) = item else { continue };
        let Some((_, inside)) = &module.content else { continue };
        let name = module.ident.to_string();
        if EMPTY_NAMES.contains(&name.as_str()) {
            found.push(path, module.ident.span().start().line, format!("{name} says nothing about its content"));
        }
        check_modules(inside, path, found);
    }
}

/// The lines of tests that put a thread to sleep.
fn sleeps<'a>(source: &'a Source<'_>) -> impl Iterator<Item = usize> + 'a {
    let calls =
        source.named.iter().filter(|named| named.segments.ends_with(&["thread".to_owned(), "sleep".to_owned()]));
    calls.map(|named| named.line).filter(|&line| source.is_test_line(line))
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
    fn a_file_begins_with_its_story() {
        assert!(places("a/src/b.rs", "//! Story.\n").is_empty());
        assert_eq!(places("a/src/b.rs", "// Not a story.\n"), ["a/src/b.rs:1"]);
    }

    #[test]
    fn a_crate_without_unsafe_code_forbids_it() {
        assert_eq!(places("crates/a/src/lib.rs", "//! x\n"), ["crates/a/src/lib.rs:1"]);
        assert!(places("crates/a/src/lib.rs", "//! x\n#![forbid(unsafe_code)]\n").is_empty());
        assert!(places("crates/a/src/lib.rs", "//! x\n// SAFETY: y\nunsafe impl Send for A {}\n").is_empty());
    }

    #[test]
    fn names_that_say_nothing_are_refused_as_files_directories_and_modules() {
        assert_eq!(places("a/src/utils.rs", "//! x\n"), ["a/src/utils.rs:0"]);
        assert_eq!(places("a/src/common/b.rs", "//! x\n"), ["a/src/common/b.rs:0"]);
        assert_eq!(places("a/src/b/mod.rs", "//! x\n"), ["a/src/b/mod.rs:0"]);
        assert_eq!(places("a/src/b.rs", "//! x\nmod inner {\n    mod misc {}\n}\n"), ["a/src/b.rs:3"]);
    }

    #[test]
    fn work_not_done_is_found_in_code_only() {
        let text =
            "//! todo!()\nfn f() {\n    todo!();\n    assert!(std::unimplemented!());\n    dbg!(\"todo!()\");\n}\n";
        assert_eq!(places("a.rs", text), ["a.rs:3", "a.rs:4", "a.rs:5"]);
    }

    #[test]
    fn ignored_tests_are_found_also_behind_a_condition_and_in_macros() {
        let text = "//! x\n#[ignore = \"slow\"]\nfn a() {}\n#[cfg_attr(miri, ignore)]\nfn b() {}\n\
            proptest! {\n    #[ignore]\n    fn c() {}\n}\n/// We ignore it.\nfn d() {}\n";
        assert_eq!(places("a.rs", text), ["a.rs:2", "a.rs:4", "a.rs:7"]);
    }

    #[test]
    fn only_tests_may_not_sleep() {
        let text = "//! x\nfn a() { std::thread::sleep(d); }\n\
            #[cfg(test)]\nmod tests {\n    fn b() {\n        thread::sleep(d);\n    }\n}\n";
        assert_eq!(places("a/src/b.rs", text), ["a/src/b.rs:6"]);
        assert_eq!(places("a/tests/b.rs", "//! x\nfn a() { std::thread::sleep(d); }\n"), ["a/tests/b.rs:2"]);
    }
}
