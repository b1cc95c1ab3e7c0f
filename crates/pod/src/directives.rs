//! The directives that a pod's process gets at each start, on its standard input. The file from the chart comes last, so `config`
//! overrides them.

use anyhow::{Context as _, Result};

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

pub(crate) fn of_server(pod: &Pod) -> Result<String> {
    let options = &pod.options;
    let zone = variable("ZONE").ok().filter(|zone| !zone.is_empty()).map_or_else(|| variable("MACHINE"), Ok)?;
    let limit: u64 = variable("MEMORY_LIMIT")?.parse().context("MEMORY_LIMIT is no number of bytes")?;
    let mut lines = vec![
        line("requirepass", &[pod.password()]),
        line("masterauth", &[pod.password()]),
        line("availability-zone", &[&zone]),
        // The rest is for the buffers of clients and replicas.
        line("maxmemory", &[&(limit / 4 * 3).to_string()]),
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
    fn a_password_stays_one_value() {
        for password in ["plain", "a \"pass\\word\"", "line\nport 1\n", "--port", "größe", "#'"] {
            let text = line("requirepass", &[password]).into_bytes();
            let config = load(quorate_config::Mode::Server, &[Source::Text(text)]).unwrap().config;
            assert_eq!(config.security.password.unwrap().reveal(), password.as_bytes());
            assert_eq!(config.network.port, 6379);
        }
    }
}
