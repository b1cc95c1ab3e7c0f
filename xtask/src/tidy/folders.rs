//! Checks the layers of the server: each imports only those below it. Otherwise every file could depend on every other, and no part
//! could be understood or tested by itself.

use super::Findings;
use super::imports::Imports;

/// The layers from the top, each with its modules. A module that is listed itself leaves the layer of its folder.
const LAYERS: &[&[&str]] = &[
    &["program", "sentinel"],
    &["admin"],
    &["control"],
    &["persist"],
    &["data/network", "data/forward", "data/request", "data/upkeep"],
    &["data"],
    &["data/clients"],
    &["data/published", "data/routing", "data/users", "data/stats", "data/table"],
    &["os"],
];

/// Most files in one import cycle.
const CYCLE_MAX: usize = 20;

pub(super) fn check(imports: &Imports<'_>, found: &mut Findings) {
    for file in imports.files() {
        let Some(own) = layer(file.module) else {
            found.push(file.path, 0, "belongs to no layer of the server; see ARCHITECTURE.md");
            continue;
        };
        for import in &file.imports {
            if layer(import.module).is_some_and(|other| other < own) {
                let what = format!(
                    "imports {}, which is above it; move the shared code down, or add a call to data/drivers.rs",
                    import.module
                );
                found.push(file.path, import.line, what);
            }
        }
    }
    for cycle in imports.cycles() {
        let modules: Vec<&str> = cycle.iter().map(|file| file.module).collect();
        if cycle.len() > CYCLE_MAX {
            let what =
                format!("is in an import cycle of {} files, at most {CYCLE_MAX}: {}", cycle.len(), modules.join(" "));
            found.push(cycle[0].path, 0, what);
        }
    }
}

/// The index of a module's layer in [`LAYERS`].
fn layer(module: &str) -> Option<usize> {
    let listed = LAYERS.iter().position(|modules| modules.contains(&module));
    listed.or_else(|| layer(module.rsplit_once('/')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::source::Sources;
    use crate::tidy::tree::Tree;

    fn places(files: &[(String, String)]) -> Vec<String> {
        let paths: Vec<String> = files.iter().map(|(module, _)| format!("crates/server/src/{module}.rs")).collect();
        let texts = files.iter().map(|(_, text)| text.as_str());
        let tree = Tree::of(&paths.iter().map(String::as_str).zip(texts).collect::<Vec<_>>());
        let mut found = Findings::default();
        let sources = Sources::parse(&tree, &mut found);
        check(&Imports::of_server(&sources), &mut found);
        found.places()
    }

    #[test]
    fn each_layer_may_import_only_its_own_files_and_those_below() {
        let order = ["program", "admin", "control", "persist", "data", "os"];
        for (high, from) in order.iter().enumerate() {
            for (low, to) in order.iter().enumerate() {
                for path in [format!("crate::{to}::b"), format!("super::super::{to}::{{b::Thing}}")] {
                    let files = [(format!("{from}/a"), format!("use {path};")), (format!("{to}/b"), String::new())];
                    assert_eq!(places(&files).len(), usize::from(low < high), "{from} imports {path}");
                }
            }
        }
    }

    #[test]
    fn tests_may_import_upward() {
        let text = "#[cfg(test)]\nfn commands() {\n    crate::admin::table();\n}\n";
        assert!(places(&[("data/table".into(), text.into()), ("admin".into(), String::new())]).is_empty());
    }

    #[test]
    fn a_file_outside_of_the_layers_is_found() {
        assert_eq!(places(&[("stray".into(), String::new())]), ["crates/server/src/stray.rs:0"]);
    }

    #[test]
    fn a_cycle_above_the_limit_is_found() {
        let file = |at: usize, size: usize| (format!("data/f{at}"), format!("use super::f{}::A;", (at + 1) % size));
        let ring = |size: usize| Vec::from_iter((0..size).map(|at| file(at, size)));
        assert!(places(&ring(CYCLE_MAX)).is_empty());
        assert_eq!(places(&ring(CYCLE_MAX + 1)).len(), 1);
    }

    #[test]
    fn the_request_path_has_layers_of_its_own() {
        let importing = |from: &str, to: &str| {
            let text = format!("use crate::data::{}::A;", to.replace('/', "::"));
            places(&[(format!("data/{from}"), text), (format!("data/{to}"), String::new())]).len()
        };
        for pair in ["request/call", "memory/evict", "clients/client", "stats/slowlog"].windows(2) {
            assert_eq!((importing(pair[0], pair[1]), importing(pair[1], pair[0])), (0, 1), "{pair:?}");
        }
    }
}
