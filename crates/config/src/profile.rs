//! Profiles: sets of defaults for a whole deployment. A directive that a source sets keeps its value.

use std::net::IpAddr;

use crate::budget::MemoryBudget;
use crate::choice::Choice;
use crate::config::Config;
use crate::{directives, machine};

/// The value of the directive `profile`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    None,
    /// Three copies on disks.
    Store,
    /// Three copies in memory, with eviction.
    Cache,
}

impl Choice for Profile {
    const WORDS: &'static [(&'static str, Profile)] =
        &[("none", Profile::None), ("store", Profile::Store), ("cache", Profile::Cache)];
}

impl Config {
    pub fn has_profile(&self) -> bool {
        self.general.profile != Profile::None
    }
}

type Defaults = &'static [(&'static str, &'static str)];

const COMMON: Defaults = &[
    ("cluster-enabled", "yes"),
    ("cluster-shards", "1"),
    ("cluster-replicas", "2"),
    ("cluster-vote", "always"),
    ("cluster-balance", "yes"),
    ("cluster-databases", "16"),
    ("cluster-node-timeout", "2000"),
    ("cluster-quick-failover", "yes"),
    ("sync-replication", "yes"),
    ("sync-require-second-copy", "yes"),
    ("save", ""),
    ("metrics-port", "9121"),
];
const STORE: Defaults = &[("appendonly", "yes"), ("appendfsync", "always"), ("plain-replica-reads", "yes")];
const CACHE: Defaults =
    &[("maxmemory-policy", "allkeys-lru"), ("cluster-balance-evicts", "yes"), ("sync-accept-loss", "yes")];
const UNENCRYPTED: Defaults = &[("plain-port", "6379"), ("port", "6380")];
const ENCRYPTED: Defaults = &[
    ("plain-tls-port", "6379"),
    ("tls-port", "6380"),
    ("port", "0"),
    ("tls-ca-cert-file", "ca.crt"),
    ("tls-auth-clients", "no"),
    ("tls-replication", "yes"),
    ("tls-cluster", "yes"),
    // Cluster clients compare the certificate with the address that they were sent to.
    ("cluster-preferred-endpoint-type", "hostname"),
];

/// The buffers of clients get a quarter of `maxmemory`, but this many bytes if the machine has them: large values must pass.
const CLIENT_MEMORY_MIN: u64 = 256 << 20;

/// The default of `maxmemory-clients`, in bytes. A `maxmemory` of 0 stands for its default.
fn client_memory(maxmemory: u64, budget: MemoryBudget) -> u64 {
    let most = budget.clients();
    if maxmemory == 0 { most } else { most.min(CLIENT_MEMORY_MIN.max(maxmemory / 4)) }
}

/// The backlog of a store takes this part of `maxmemory`. It must hold the writes that a host misses while it reboots.
const BACKLOG_DIVISOR: u64 = 16;
/// The limits of that backlog in bytes. The lower one is the default without a profile.
const BACKLOG_MIN: u64 = 10 << 20;
const BACKLOG_MAX: u64 = 4 << 30;

fn store_backlog(maxmemory: u64, budget: Option<MemoryBudget>) -> u64 {
    let memory = match maxmemory {
        0 => budget.map_or(0, MemoryBudget::keys),
        max => max,
    };
    (memory / BACKLOG_DIVISOR).clamp(BACKLOG_MIN, BACKLOG_MAX)
}

/// The defaults that the profile of `config` changes. Some follow from its other directives.
pub(crate) fn defaults(config: &Config) -> Vec<(&'static str, String)> {
    let own = match config.general.profile {
        Profile::None => return Vec::new(),
        Profile::Store => STORE,
        Profile::Cache => CACHE,
    };
    let ports = if config.tls.certificate.is_some() { ENCRYPTED } else { UNENCRYPTED };
    let mut all =
        Vec::from_iter([COMMON, own, ports].concat().into_iter().map(|(name, value)| (name, value.to_owned())));
    let limit = match config.memory.limit {
        0 => machine::memory().unwrap_or(0),
        limit => limit,
    };
    let budget = MemoryBudget::of(limit);
    if let Some(budget) = budget {
        all.push(("memory-limit", limit.to_string()));
        all.push(("maxmemory", budget.keys().to_string()));
        all.push(("maxmemory-clients", client_memory(config.memory.max, budget).to_string()));
    }
    if config.general.profile == Profile::Store {
        all.push(("repl-backlog-size", store_backlog(config.memory.max, budget).to_string()));
    }
    // Several nodes can then share a machine, each with an address of its own.
    if let [only] = &config.network.bind[..]
        && let Ok(address) = only.to_string().parse::<IpAddr>()
        && address.is_loopback()
    {
        all.extend(["bind-source-addr", "metrics-bind"].map(|name| (name, address.to_string())));
    }
    all
}

/// The directives that follow when the machine's memory changes from `old` to `new` bytes: `memory-limit` if it is all of that
/// memory, and then those that have the default for that limit.
pub fn resized(config: &Config, old: u64, new: u64) -> Vec<(&'static str, String)> {
    let Some(budget) = MemoryBudget::of(old).filter(|_| config.memory.limit == old) else { return Vec::new() };
    let defaults_at = |limit: u64| {
        let mut config = config.clone();
        config.memory.limit = limit;
        if config.memory.max == budget.keys() {
            config.memory.max = 0;
        }
        defaults(&config)
    };
    let mut changes = vec![("memory-limit", new.to_string())];
    for ((name, old_default), (_, new_default)) in defaults_at(old).into_iter().zip(defaults_at(new)) {
        let has_default =
            directives::find(name.as_bytes()).is_some_and(|spec| spec.get(config) == old_default.as_bytes());
        if name != "memory-limit" && new_default != old_default && has_default {
            changes.push((name, new_default));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use crate::{Mode, Scope, Source, UserLines, load, rewritten};

    use super::*;

    fn read(text: &str) -> Config {
        load(Mode::Server, &[Source::Text(text.replace("; ", "\n").into_bytes())]).unwrap().config
    }

    fn values(config: &Config, names: &str) -> String {
        let value = |name: &str| String::from_utf8(directives::find(name.as_bytes()).unwrap().get(config)).unwrap();
        Vec::from_iter(names.split(' ').map(value)).join(" ")
    }

    #[test]
    fn a_profile_changes_only_what_no_line_sets_wherever_that_line_is() {
        let names = "appendonly cluster-replicas plain-port port maxmemory-policy";
        assert_eq!(values(&read("profile store"), names), "yes 2 6379 6380 noeviction");
        assert_eq!(values(&read("appendonly no; PROFILE Store; port 6379"), names), "no 2 6379 6379 noeviction");
        assert_eq!(values(&read("profile store; profile cache"), names), "no 2 6379 6380 allkeys-lru");
        assert_eq!(read("profile none"), Config::default());
        assert!(read("profile cache").memory.max > 0);
    }

    #[test]
    fn a_new_size_of_the_machine_changes_the_defaults_and_no_other_value() {
        let resize = |text: &str| {
            let changes = resized(&read(text), 1_000_000_000, 500_000_000);
            Vec::from_iter(changes.iter().map(|(name, value)| format!("{name} {value}"))).join("; ")
        };
        assert_eq!(
            resize("profile store; memory-limit 1g"),
            "memory-limit 500000000; maxmemory 300000000; maxmemory-clients 75000000; repl-backlog-size 18750000"
        );
        assert_eq!(
            resize("profile store; memory-limit 1g; maxmemory 200m"),
            "memory-limit 500000000; maxmemory-clients 75000000"
        );
        assert_eq!(resize("memory-limit 1g"), "memory-limit 500000000");
        assert_eq!(resize("profile store; memory-limit 400m"), "");
    }

    #[test]
    fn the_backlog_of_a_store_follows_its_memory() {
        let megabytes = |text: &str| read(text).replication.backlog_size >> 20;
        assert_eq!(megabytes("profile store; maxmemory 8gb"), 512);
        assert_eq!(megabytes("profile store; maxmemory 50mb"), 10);
        assert_eq!(megabytes("profile store; maxmemory 8gb; repl-backlog-size 1mb"), 1);
        assert_eq!(megabytes("profile cache; maxmemory 8gb"), 10);
    }

    #[test]
    fn keys_clients_and_the_backlog_follow_the_limit_of_the_process() {
        let names = "maxmemory maxmemory-clients repl-backlog-size";
        assert_eq!(values(&read("profile store; memory-limit 1g"), names), "600000000 150000000 37500000");
        assert_eq!(Some(read("profile cache").memory.limit), machine::memory());
        assert_eq!(read("memory-limit 1g").memory.max, 0);
    }

    #[test]
    fn a_certificate_encrypts_every_port_and_a_loopback_address_is_used_for_all() {
        let config = read("profile store; tls-cert-file a.crt; bind 127.0.0.2");
        assert_eq!(values(&config, "port plain-port tls-port plain-tls-port tls-cluster"), "0 0 6380 6379 yes");
        assert_eq!(values(&config, "bind-source-addr metrics-bind"), "127.0.0.2 127.0.0.2");
    }

    #[test]
    fn a_rewrite_adds_no_default_of_the_profile_and_keeps_values_that_differ_from_it() {
        let rewrite = |old: &str, config: &Config| {
            String::from_utf8(rewritten(old.as_bytes(), config, Scope::Changed, UserLines::default())).unwrap()
        };
        assert_eq!(rewrite("profile store\n", &read("profile store")), "profile store\n");
        let config = read("profile store; appendonly no; tls-cert-file a.crt; port 6380");
        assert_eq!(read(&rewrite("", &config)), config);
    }
}
