//! The tables of directives, one file for each area, in the order of redis.conf.
//!
//! Each file declares the directives of its area, with their fields and defaults; `declaration.rs` explains the syntax.
//! To add a directive, add one declaration. There is no other list of directives.

pub(crate) mod append_only;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod dashboard;
pub(crate) mod defrag;
pub(crate) mod encodings;
pub(crate) mod events;
pub(crate) mod general;
pub(crate) mod latency;
pub(crate) mod lazy_free;
pub(crate) mod locks;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod plain;
pub(crate) mod process;
pub(crate) mod replication;
pub(crate) mod scripting;
pub(crate) mod security;
pub(crate) mod shutdown;
pub(crate) mod slow_log;
pub(crate) mod snapshots;
pub(crate) mod testing;
pub(crate) mod tls;

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::spec::Spec;

/// All tables in reading order, each with its title in the documentation.
pub(crate) static AREAS: &[(&str, &[Spec])] = &[
    ("Addresses, ports and sockets", network::TABLE),
    ("TLS", tls::TABLE),
    ("Process, log and files", general::TABLE),
    ("Snapshots", snapshots::TABLE),
    ("Replication", replication::TABLE),
    ("Passwords and ACLs", security::TABLE),
    ("Clients", clients::TABLE),
    ("Memory", memory::TABLE),
    ("Lazy freeing", lazy_free::TABLE),
    ("Kernel and allocator", process::TABLE),
    ("Append-only file", append_only::TABLE),
    ("Shutdown", shutdown::TABLE),
    ("Scripts", scripting::TABLE),
    ("Cluster", cluster::TABLE),
    ("The client port", plain::TABLE),
    ("Majority locks", locks::TABLE),
    ("Metrics and probes", metrics::TABLE),
    ("Dashboard", dashboard::TABLE),
    ("Slow commands", slow_log::TABLE),
    ("Latency", latency::TABLE),
    ("Keyspace notifications", events::TABLE),
    ("Encodings", encodings::TABLE),
    ("Defragmentation", defrag::TABLE),
    ("For tests", testing::TABLE),
];

/// All directives in reading order.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    AREAS.iter().flat_map(|(_, table)| table.iter())
}

/// Finds a directive by its name or an alias, in any case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    find_named(name).map(|(_, spec)| spec)
}

/// As [`find`]. Also returns the name or alias in lower case.
pub(crate) fn find_named(name: &[u8]) -> Option<Named> {
    static BY_NAME: LazyLock<HashMap<&'static [u8], Named>> = LazyLock::new(|| {
        all().flat_map(|spec| spec.names().map(move |name| (name.as_bytes(), (name, spec)))).collect()
    });
    BY_NAME.get(name).or_else(|| BY_NAME.get(&*name.to_ascii_lowercase())).copied()
}

type Named = (&'static str, &'static Spec);

/// A default that differs from that of Redis, with the reason.
pub(crate) struct OtherDefault {
    pub(crate) name: &'static str,
    pub(crate) redis: &'static str,
    pub(crate) why: &'static str,
}

pub(crate) static OTHER_DEFAULTS: &[OtherDefault] = &[
    OtherDefault {
        name: "repl-diskless-sync-delay",
        redis: "5",
        why: "a snapshot needs no fork, and replicas can join a running one, so waiting gains nothing",
    },
    OtherDefault {
        name: "repl-diskless-load",
        redis: "disabled",
        why: "a replica without data is ready in half the time if it loads the snapshot while it arrives; a replica \
              with data stores the snapshot in a file first, as in Redis",
    },
    OtherDefault {
        name: "repl-backlog-size",
        redis: "1048576",
        why: "a busy primary fills 1 MB in 0.1 s, and a replica that was away for longer needs a full sync; the \
              backlog is a part of the log that replicas read anyway, and takes no memory before the first replica \
              connects",
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_directories_are_about_one_node() {
        let is_about_one_node = |name: &str| find(name.as_bytes()).unwrap().is_about_one_node();
        assert!(["PORT", "dir", "slave-announce-ip"].into_iter().all(is_about_one_node));
        assert!(all().filter(|spec| spec.name.contains("-announce-")).all(Spec::is_about_one_node));
        assert!(!is_about_one_node("maxmemory"));
    }
}
