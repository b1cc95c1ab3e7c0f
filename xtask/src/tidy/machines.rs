//! Checks that machine crates name no sockets, files, threads, clocks, random numbers, or maps with a random order. With any of
//! these, a run could not be replayed from its inputs. Tests may name them.
//!
//! Also checks that a machine declares its durations in its `timers.rs`, where they can be found and compared.

use super::Findings;
use super::layers::{LAYERS, Layer};
use super::source::{Named, Source, Sources};

/// Modules of the standard library, as adjacent segments of a path.
const MODULES: &[&[&str]] = &[
    &["std", "fs"],
    &["quorate_stdx", "file"],
    &["std", "thread"],
    &["std", "process"],
    &["std", "env"],
    &["os", "unix"],
    &["io", "stdin"],
    &["io", "stdout"],
    &["io", "stderr"],
];
/// Types from any crate. Network addresses are allowed.
const TYPES: &[&str] = &[
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "UnixStream",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "RandomState",
];
const MACROS: &[&str] = &["println", "print", "eprintln", "eprint"];
/// Pure crates that need no `timers.rs`, because they run no protocol of their own.
const WITHOUT_TIMERS: &[&str] = &["quorate-topology"];

pub(super) fn check(sources: &Sources<'_>, found: &mut Findings) {
    for source in &sources.0 {
        let Some(layer) = LAYERS.iter().find(|layer| layer.is_machine && is_inside(layer, source.path)) else {
            continue;
        };
        if !WITHOUT_TIMERS.contains(&layer.name) && !source.path.ends_with("/src/timers.rs") {
            check_durations(source, found);
        }
        for named in source.named.iter().filter(|named| !source.is_test_line(named.line)) {
            if is_banned(named) {
                let path = named.segments.join("::");
                found.push(source.path, named.line, format!("{path}: not allowed in a state machine"));
            }
        }
    }
}

fn check_durations(source: &Source<'_>, found: &mut Findings) {
    for (line, text) in (1..).zip(source.text.lines()).filter(|(line, _)| !source.is_test_line(*line)) {
        let code = text.split("//").next().unwrap_or(text);
        let declaration = code.split_once("const ").and_then(|(_, rest)| rest.split_once(" ="));
        if declaration.is_some_and(|(name_and_type, _)| name_and_type.contains("Duration")) {
            found.push(source.path, line, "a duration of a machine belongs in its timers.rs");
        }
    }
}

/// Whether a file belongs to a machine. The driver of a machine crate does not.
fn is_inside(layer: &Layer, path: &str) -> bool {
    let directory = format!("crates/{}/src/", layer.name.trim_start_matches("quorate-"));
    let Some(rest) = path.strip_prefix(&directory) else { return false };
    !layer.driver.is_some_and(|driver| {
        let module = rest.strip_prefix(driver.module);
        module.is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
    })
}

fn is_banned(Named { segments, is_call, .. }: &Named) -> bool {
    let names = |module: &&[&str]| segments.windows(2).any(|pair| *pair == **module);
    MODULES.iter().any(names)
        || segments.iter().any(|segment| TYPES.contains(&segment.as_str()))
        || *is_call && segments.last().is_some_and(|name| MACROS.contains(&name.as_str()))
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
    fn a_machine_that_reaches_out_is_found_however_it_writes_it() {
        let text = "//! x\nuse std::{fs, net::{IpAddr, TcpStream}};\nfn f() {\n    let t = std::time::Instant::now();\n    \
            assert!(std::collections::HashMap::<u8, u8>::new().is_empty());\n    std::thread::yield_now();\n    println!();\n}\n";
        let at = |line: u8| format!("crates/replication/src/a.rs:{line}");
        assert_eq!(places("crates/replication/src/a.rs", text), [at(2), at(2), at(4), at(5), at(6), at(7)]);
    }

    #[test]
    fn tests_of_machines_and_other_crates_are_free() {
        let text = "//! x\nuse std::net::SocketAddr;\n#[cfg(test)]\nmod tests {\n    use std::fs;\n}\n";
        assert!(places("crates/replication/src/a.rs", text).is_empty());
        assert!(places("crates/server/src/a.rs", "//! x\nuse std::fs;\n").is_empty());
        assert!(places("crates/replication/tests/a.rs", "//! x\nuse std::fs;\n").is_empty());
    }

    #[test]
    fn a_machine_declares_durations_only_in_its_timers() {
        let text = "//! const A: Duration = x;\npub(crate) const B: (Duration, u8) = x;\nconst C: u8 = Duration::X;\n\
            #[cfg(test)]\nconst D: Duration = x;\n";
        assert_eq!(places("crates/cluster/src/a.rs", text), ["crates/cluster/src/a.rs:2"]);
        for free in ["crates/cluster/src/timers.rs", "crates/redlock/src/driver/node.rs", "crates/server/src/a.rs"] {
            assert!(places(free, text).is_empty(), "{free}");
        }
    }

    #[test]
    fn the_driver_of_a_machine_is_free_and_the_rest_of_it_is_not() {
        let text = "//! x\nuse std::time::Instant;\n";
        for free in ["crates/redlock/src/driver.rs", "crates/redlock/src/driver/node.rs"] {
            assert!(places(free, text).is_empty());
        }
        for bound in ["crates/redlock/src/lock.rs", "crates/redlock/src/driverless.rs"] {
            assert_eq!(places(bound, text), [format!("{bound}:2")]);
        }
    }
}
