//! Defines which crates of the workspace may import which others. A new dependency needs a new entry here and in `ARCHITECTURE.md`.

use anyhow::{Context, Result};
use serde_json::Value;

use super::Findings;

pub(super) struct Layer {
    pub(super) name: &'static str,
    /// The workspace crates that it may import, also in its tests.
    imports: Imports,
    /// Whether the crate is a sans-IO state machine, which gets time, random numbers and events only as arguments.
    pub(super) is_machine: bool,
    /// The module of a machine crate that connects the machine to the outside world, if there is one.
    pub(super) driver: Option<Driver>,
}

/// The part of a machine crate that is not bound by the rules for machines.
#[derive(Clone, Copy)]
pub(super) struct Driver {
    pub(super) module: &'static str,
    may_use: &'static [&'static str],
}

enum Imports {
    Only(&'static [&'static str]),
    /// Everything except these and the crates in [`TOPS`].
    Except(&'static [&'static str]),
}
use Imports::{Except, Only};

pub(super) const LAYERS: &[Layer] = &[
    layer(FEATURES, Only(&[])),
    layer("quorate-stdx", Only(&[])),
    layer("quorate-advice", Only(&[])),
    layer("quorate-grammar", Only(&["quorate-config"])),
    layer(SIM, Only(&["quorate-stdx"])),
    layer("quorate-resp", Only(&["quorate-stdx"])),
    layer("quorate-values", Only(&["quorate-resp", "quorate-stdx"])),
    layer("quorate-keyspace", Only(&["quorate-values", "quorate-resp", "quorate-stdx"])),
    // DUMP and RESTORE use the format of snapshots.
    layer(
        "quorate-commands",
        Only(&["quorate-formats", "quorate-keyspace", "quorate-values", "quorate-resp", "quorate-stdx"]),
    ),
    // An append-only file consists of requests.
    layer("quorate-formats", Only(&["quorate-values", "quorate-resp", "quorate-stdx"])),
    machine("quorate-replication", Only(&["quorate-stdx"])),
    machine("quorate-syncset", Only(&["quorate-stdx"])),
    machine("quorate-txn", Only(&["quorate-stdx"])),
    // It reads the records of transactions, and finds servers as all tools do.
    machine("quorate-journal", Only(&["quorate-stdx", "quorate-topology", "quorate-txn"])),
    machine("quorate-cluster", Only(&["quorate-advice", "quorate-stdx"])),
    machine(
        "quorate-node",
        Only(&["quorate-advice", "quorate-cluster", "quorate-replication", "quorate-syncset", "quorate-stdx"]),
    ),
    // It parses replies, so that no malformed reply reaches the machine.
    machine("quorate-sentinel", Only(&["quorate-resp", "quorate-stdx"])),
    Layer {
        driver: Some(Driver {
            module: "driver",
            may_use: &["futures-util", "rand", "redis", "rustix", "rustls", "tokio"],
        }),
        ..machine("quorate-redlock", Only(&["quorate-stdx"]))
    },
    // Its tests are a second driver of the node.
    layer(
        "quorate-world",
        Only(&[
            "quorate-topology",
            "quorate-cluster",
            "quorate-gateway",
            "quorate-node",
            "quorate-replication",
            "quorate-resp",
            "quorate-sentinel",
            "quorate-stdx",
            "quorate-syncset",
        ]),
    ),
    // Scripts call requests and return replies.
    layer("quorate-scripting", Only(&["quorate-resp", "quorate-stdx", "quorate-values"])),
    // Patterns of keys and channels are the same globs as in KEYS.
    layer("quorate-acl", Only(&["quorate-values", "quorate-stdx"])),
    // Its files have the quotes of inline commands.
    layer("quorate-config", Only(&["quorate-values", "quorate-resp", "quorate-stdx"])),
    // It creates connections from directives.
    layer("quorate-tls", Only(&["quorate-config", "quorate-stdx"])),
    layer("quorate-client", Only(&["quorate-resp", "quorate-stdx", "quorate-tls"])),
    // It reads the config files of hosts.
    layer(
        "quorate-access",
        Only(&["quorate-client", "quorate-config", "quorate-resp", "quorate-stdx", "quorate-tls", "quorate-topology"]),
    ),
    layer("quorate-http", Only(&[])),
    layer(
        "quorate-demo",
        Only(&[
            "quorate-access",
            "quorate-client",
            "quorate-console",
            "quorate-grammar",
            "quorate-redlock",
            "quorate-topology",
        ]),
    ),
    layer("quorate-lock", Only(&["quorate-access", "quorate-grammar", "quorate-redlock", "quorate-stdx"])),
    // It parses CLUSTER NODES in the same way as a node parses its own file.
    layer(
        "quorate-operator",
        Only(&[
            "quorate-access",
            "quorate-advice",
            "quorate-client",
            "quorate-cluster",
            "quorate-grammar",
            "quorate-resp",
            "quorate-stdx",
            "quorate-tls",
            "quorate-topology",
        ]),
    ),
    // It follows the slot map of its node, and merges replies.
    machine("quorate-gateway", Only(&["quorate-cluster", "quorate-resp", "quorate-stdx"])),
    // It parses replies, too.
    machine("quorate-topology", Only(&["quorate-advice", "quorate-resp", "quorate-stdx"])),
    // Its page lets the operator crate plan the moves of slots. `init --from` reads nodes.conf as a node does.
    layer(
        "quorate-console",
        Only(&[
            "quorate-access",
            "quorate-advice",
            "quorate-client",
            "quorate-cluster",
            "quorate-config",
            "quorate-formats",
            "quorate-grammar",
            "quorate-http",
            "quorate-operator",
            "quorate-topology",
            "quorate-resp",
            "quorate-stdx",
            "quorate-tls",
        ]),
    ),
    // It writes directives, and reads INFO.
    layer(
        "quorate-pod",
        Only(&[
            "quorate-access",
            "quorate-client",
            "quorate-config",
            "quorate-grammar",
            "quorate-stdx",
            "quorate-tls",
            "quorate-topology",
        ]),
    ),
    layer(
        "quorate-interop",
        Only(&[
            "quorate-gateway",
            "quorate-advice",
            "quorate-topology",
            "quorate-archive",
            "quorate-client",
            "quorate-redlock",
            "quorate-cluster",
            "quorate-config",
            "quorate-resp",
            "quorate-scripting",
            "quorate-stdx",
            "quorate-tls",
            "quorate-values",
        ]),
    ),
    layer("quorate-archive", Only(&["quorate-config", "quorate-stdx", "quorate-tls"])),
    // It reads snapshots and streams as a replica does, and finds the slots of their commands.
    layer("quorate-link", Except(&[SERVER])),
    layer("quorate-replog", Only(&["quorate-keyspace", "quorate-stdx"])),
    layer(SERVER, Except(TOOLS)),
    layer("quorate", Except(&[])),
    layer("quorate-bench", Only(&["quorate-client", "quorate-resp", "quorate-stdx"])),
    layer("xtask", Only(&[])),
];

/// It has no code, so every crate may depend on it.
pub(super) const FEATURES: &str = "quorate-features";

/// The tests of every crate may import it, and no other code.
const SIM: &str = "quorate-sim";

/// Only the program, `quorate`, imports it.
const SERVER: &str = "quorate-server";

/// They see a server from outside. The program joins them with the server, which must not import them.
const TOOLS: &[&str] =
    &["quorate-console", "quorate-demo", "quorate-link", "quorate-lock", "quorate-operator", "quorate-pod"];

/// No crate may import these.
const TOPS: &[&str] = &["quorate", "quorate-bench", "quorate-interop", "xtask"];

/// External crates that machines, and the tests of machines, may use.
const MACHINES_MAY_USE: &[&str] = &["thiserror", "smallvec", "memchr", "itoa", "sha2"];
const TESTS_OF_MACHINES_MAY_USE: &[&str] = &["proptest"];

const fn layer(name: &'static str, imports: Imports) -> Layer {
    Layer { name, imports, is_machine: false, driver: None }
}

const fn machine(name: &'static str, imports: Imports) -> Layer {
    Layer { name, imports, is_machine: true, driver: None }
}

/// Compares the dependencies in `cargo metadata` with the table.
pub(super) fn check(metadata: &Value, found: &mut Findings) -> Result<()> {
    let packages = metadata["packages"].as_array().context("cargo metadata lists no packages")?;
    let root = metadata["workspace_root"].as_str().context("cargo metadata names no workspace root")?;
    for package in packages {
        let name = package["name"].as_str().context("a package has no name")?;
        let manifest = package["manifest_path"].as_str().context("a package has no manifest")?;
        let manifest = manifest.strip_prefix(root).unwrap_or(manifest).trim_start_matches('/');
        let Some(layer) = LAYERS.iter().find(|layer| layer.name == name) else {
            found.push(manifest, 0, format!("{name} has no line in the table LAYERS (xtask/src/tidy/layers.rs)"));
            continue;
        };
        for dependency in package["dependencies"].as_array().context("a package lists no dependencies")? {
            let target = dependency["name"].as_str().context("a dependency has no name")?;
            let is_dev = dependency["kind"] == "dev";
            if let Some(why) = refused(layer, target, dependency["path"].is_string(), is_dev) {
                found.push(manifest, 0, why);
            }
        }
    }
    for layer in LAYERS {
        if !packages.iter().any(|package| package["name"] == layer.name) {
            found.push("xtask/src/tidy/layers.rs", 0, format!("{} is not in the workspace; remove it", layer.name));
        }
    }
    Ok(())
}

/// Why a crate may not depend on `target`; `None` if it may.
fn refused(layer: &Layer, target: &str, is_ours: bool, is_dev: bool) -> Option<String> {
    let name = layer.name;
    if is_ours {
        if TOPS.contains(&target) {
            return Some(format!("{name} must not import {target}: no crate may"));
        }
        let allowed = match layer.imports {
            _ if target == SIM => is_dev,
            Except(refused) => !refused.contains(&target),
            Only(allowed) => allowed.contains(&target) || target == FEATURES,
        };
        return (!allowed).then(|| format!("{name} must not import {target} (xtask/src/tidy/layers.rs)"));
    }
    let is_drivers = layer.driver.is_some_and(|driver| driver.may_use.contains(&target));
    let allowed =
        MACHINES_MAY_USE.contains(&target) || is_drivers || is_dev && TESTS_OF_MACHINES_MAY_USE.contains(&target);
    (layer.is_machine && !allowed).then(|| format!("{name} is a state machine and must not depend on {target}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn findings(name: &str, dependencies: Value) -> Vec<String> {
        let mut packages: Vec<Value> = LAYERS
            .iter()
            .map(|layer| json!({ "name": layer.name, "manifest_path": "/r/other/Cargo.toml", "dependencies": [] }))
            .filter(|package| package["name"] != name)
            .collect();
        packages.push(json!({ "name": name, "manifest_path": "/r/crates/x/Cargo.toml", "dependencies": dependencies }));
        let mut found = Findings::default();
        check(&json!({ "workspace_root": "/r", "packages": packages }), &mut found).unwrap();
        found.0.into_iter().map(|violation| format!("{}: {}", violation.file, violation.what)).collect()
    }

    fn ours(name: &str) -> Value {
        json!([{ "name": name, "path": "/r/crates/y", "kind": null }])
    }

    #[test]
    fn an_edge_that_the_table_lacks_is_refused() {
        assert!(findings("quorate-keyspace", ours("quorate-values")).is_empty());
        let found = findings("quorate-stdx", ours("quorate-resp"));
        assert_eq!(
            found,
            ["crates/x/Cargo.toml: quorate-stdx must not import quorate-resp (xtask/src/tidy/layers.rs)"]
        );
        assert!(findings("quorate", ours("quorate-config")).is_empty());
    }

    #[test]
    fn the_server_imports_no_tool() {
        for tool in TOOLS {
            assert_eq!(findings(SERVER, ours(tool)).len(), 1, "{tool}");
            assert!(findings("quorate", ours(tool)).is_empty(), "{tool}");
        }
    }

    #[test]
    fn only_the_program_imports_the_server() {
        for layer in LAYERS.iter().filter(|layer| layer.name != SERVER) {
            let is_allowed = findings(layer.name, ours(SERVER)).is_empty();
            assert_eq!(is_allowed, layer.name == "quorate", "{}", layer.name);
        }
    }

    #[test]
    fn nothing_imports_the_program() {
        let found = findings("xtask", ours("quorate"));
        assert_eq!(found, ["crates/x/Cargo.toml: xtask must not import quorate: no crate may"]);
    }

    #[test]
    fn machines_use_only_what_is_listed() {
        let other = |name: &str, kind: Value| json!([{ "name": name, "path": null, "kind": kind }]);
        assert_eq!(findings("quorate-replication", other("tokio", Value::Null)).len(), 1);
        assert_eq!(findings("quorate-replication", other("proptest", Value::Null)).len(), 1);
        assert!(findings("quorate-replication", other("proptest", json!("dev"))).is_empty());
        assert!(findings("quorate-replication", other("thiserror", Value::Null)).is_empty());
        assert!(findings("quorate-redlock", other("tokio", Value::Null)).is_empty());
        assert!(findings("quorate", other("mio", Value::Null)).is_empty());
    }

    #[test]
    fn the_table_and_the_workspace_name_the_same_crates() {
        let found = findings("quorate-unheard", json!([]));
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("quorate-unheard has no line"));
        let mut found = Findings::default();
        check(&json!({ "workspace_root": "/r", "packages": [] }), &mut found).unwrap();
        assert_eq!(found.0.len(), LAYERS.len());
    }
}
