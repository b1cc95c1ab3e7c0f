//! Checks the layers of the server: each imports only those below it. Otherwise every file could depend on every other, and no part
//! could be understood or tested by itself.

use super::Findings;
use super::imports::Imports;

/// The layers from the top, each with its folders.
const LAYERS: &[&[&str]] = &[&["program", "sentinel"], &["admin"], &["control"], &["persist"], &["data"], &["os"]];

/// Most files in one import cycle of `data/`, where the request path is.
const DATA_CYCLE_MAX: usize = 45;

/// Most files in an import cycle of another layer.
const CYCLE_MAX: usize = 30;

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
        let is_data = modules.iter().all(|module| layer(module) == layer("data"));
        let limit = if is_data { DATA_CYCLE_MAX } else { CYCLE_MAX };
        if cycle.len() > limit {
            let what =
                format!("is in an import cycle of {} files, at most {limit}: {}", cycle.len(), modules.join(" "));
            found.push(cycle[0].path, 0, what);
        }
    }
}

/// The index of a module's layer in [`LAYERS`].
fn layer(module: &str) -> Option<usize> {
    let folder = module.split('/').next()?;
    LAYERS.iter().position(|folders| folders.contains(&folder))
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
        for (folder, limit) in [("data", DATA_CYCLE_MAX), ("admin", CYCLE_MAX)] {
            let file =
                |at: usize, size: usize| (format!("{folder}/f{at}"), format!("use super::f{}::A;", (at + 1) % size));
            let ring = |size: usize| Vec::from_iter((0..size).map(|at| file(at, size)));
            assert!(places(&ring(limit)).is_empty());
            assert_eq!(places(&ring(limit + 1)).len(), 1);
        }
    }
}
