//! The directives that a pod's process gets at each start, on its standard input. The file from the chart comes last, so `config`
//! overrides them.

use anyhow::{Context as _, Result};
use quorate_config::{Config, MemoryBudget};

use crate::pod::{Mode, PRIMARY_NAME, Pod, variable};

pub(crate) const SERVER_FILE: &str = "/etc/quorate/server.conf";
const SENTINEL_FILE: &str = "/etc/quorate/sentinel.conf";
/// The time after which a silent server counts as down, in milliseconds.
const SILENCE: &str = "5000";

/// A line of a configuration file, with quotes around each value.
pub(crate) fn line(name: &str, values: &[&str]) -> String {
    let quoted = values.iter().map(|value| quorate_config::quoted(value.as_bytes()));
    quoted.fold(name.to_owned(), |line, value| format!("{line} {}", String::from_utf8_lossy(&value))) + "\n"
}

/// `settings` are those of [`SERVER_FILE`].
pub(crate) fn of_server(pod: &Pod, settings: &Config) -> Result<String> {
    let options = &pod.options;
    let machine = variable("MACHINE")?;
    // Pods of earlier releases know only zones.
    let zone = variable("ZONE").ok().filter(|zone| !zone.is_empty()).unwrap_or_else(|| machine.clone());
    let limit: u64 = variable("MEMORY_LIMIT")?.parse().context("MEMORY_LIMIT is no number of bytes")?;
    let mut lines = vec![
        line("requirepass", &[pod.password()]),
        line("masterauth", &[pod.password()]),
        line("availability-zone", &[&zone]),
        line("machine-name", &[&machine]),
        of_memory(limit, settings),
    ];
    if options.mode == Mode::Cluster {
        lines.extend([
            line("cluster-enabled", &["yes"]),
            line("cluster-join", &[&pod.service(options.component)]),
            line("cluster-shards", &[&options.shards.to_string()]),
            line("cluster-replicas", &[&options.replicas.to_string()]),
            line("cluster-secret", &[&variable("CLUSTER_SECRET")?]),
            line("cluster-balance", &["yes"]),
            // A pod without a volume returns as another node, and the vote of the lost one would be missed.
            line("cluster-vote", &[if options.no_volume { "primary" } else { "always" }]),
            line("cluster-node-timeout", &[SILENCE]),
            line("cluster-announce-hostname", &[&pod.host()]),
            // Behind the sidecar of a service mesh, each connection seems to come from a loopback address.
            line("cluster-announce-ip", &[&pod.ip.to_string()]),
            line("replica-announce-ip", &[&pod.ip.to_string()]),
        ]);
    } else {
        lines.push(line("replica-announce-ip", &[&pod.host()]));
    }
    Ok(lines.concat() + &line("include", &[SERVER_FILE]))
}

/// A profile divides the container's `limit` by itself, as on any host.
fn of_memory(limit: u64, settings: &Config) -> String {
    let mut lines = line("memory-limit", &[&limit.to_string()]);
    if !settings.has_profile()
        && let Some(budget) = MemoryBudget::of(limit)
    {
        // Without a profile, the buffers of clients count for this limit.
        lines += &line("maxmemory", &[&(budget.keys() + budget.clients()).to_string()]);
    }
    lines
}

pub(crate) fn of_sentinel(pod: &Pod) -> String {
    [
        line("requirepass", &[pod.password()]),
        line("sentinel resolve-hostnames", &["yes"]),
        line("sentinel announce-hostnames", &["yes"]),
        line("sentinel announce-ip", &[&pod.host()]),
        line("sentinel auth-pass", &[PRIMARY_NAME, pod.password()]),
        line("sentinel down-after-milliseconds", &[PRIMARY_NAME, SILENCE]),
        line("include", &[SENTINEL_FILE]),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use quorate_config::{Source, load};

    use super::*;

    #[test]
    fn keys_and_clients_together_get_the_same_part_with_and_without_a_profile() {
        let read =
            |text: String| load(quorate_config::Mode::Server, &[Source::Text(text.into_bytes())]).unwrap().config;
        for (file, keys, clients) in [("profile store", 600_000, Some(150_000)), ("appendonly yes", 750_000, None)] {
            let config = read(of_memory(1_000_000, &read(file.to_owned())) + file);
            assert_eq!(config.memory.limit, 1_000_000);
            assert_eq!(config.memory.max, keys);
            assert_eq!(config.clients.memory_max.bytes(keys), clients);
        }
    }

    #[test]
    fn a_password_stays_one_value() {
        for password in ["plain", "a \"pass\\word\"", "line\nport 1\n", "--port", "größe", "#'"] {
            let text = line("requirepass", &[password]).into_bytes();
            let config = load(quorate_config::Mode::Server, &[Source::Text(text)]).unwrap().config;
            assert_eq!(config.security.password.unwrap().reveal(), password.as_bytes());
            assert_eq!(config.network.port, 6379);
        }
    }
}
