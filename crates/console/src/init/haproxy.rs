//! The configuration of a load balancer. Later changes only add and remove the lines of hosts, so the operator's edits stay.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;

use super::Plan;
use super::directory::{Access, read, replace};
use super::host::Host;

pub(super) const HAPROXY: &str = "haproxy.cfg";

/// Begins the names of the servers that `quorate init` adds and removes.
const PREFIX: &str = "quorate-";
/// Ends the name of a host's second server.
const BY_DNS: &str = "_dns";

pub(super) fn update(directory: &Path, plan: &Plan) -> Result<()> {
    let path = directory.join(HAPROXY);
    let old = if path.exists() { read(&path)? } else { head(plan) };
    replace(&path, &with_hosts(&old, &plan.seeds, plan.ports.client), Access::All)
}

fn head(plan: &Plan) -> String {
    let address = if plan.seeds.iter().all(Host::is_loopback) { "127.0.0.1" } else { "" };
    let tls = if plan.has_tls { " check-ssl verify none" } else { "" };
    let port = plan.ports.proxy();
    let sentinel_port = plan.ports.sentinel();
    format!(
        "\
# Start it with: haproxy -f haproxy.cfg
# quorate init adds and removes the servers {PREFIX}*, and keeps all other lines.

# A host with a name has two servers. The first keeps the address from the start. The second follows DNS, but knows neither
# /etc/hosts nor search domains.
resolvers quorate
    parse-resolv-conf

listen quorate
    bind {address}:{port}
    # TLS passes through, so clients must use a name of quorate init --alias.
    mode tcp
    balance leastconn
    timeout connect 1s
    retries 3
    option redispatch 1
    # Subscribers and blocked clients are silent for long. Keepalives find those that are gone.
    timeout client 24d
    timeout server 24d
    option tcpka
    # The Sentinel port says whether its host can serve. The hosts need plain-sentinel-name. The check sends no secret.
    option tcp-check
    tcp-check send PING\\r\\n
    tcp-check expect string +PONG
    timeout check 1s
    default-server check port {sentinel_port} inter 500ms fastinter 100ms fall 2 rise 2{tls}
    # Without this, many libraries wait for minutes at a silent host.
    default-server on-marked-down shutdown-sessions
    default-server init-addr libc,none
"
    )
}

fn host_of(line: &str) -> Option<&str> {
    let name = line.trim_start().strip_prefix("server")?.split_whitespace().next()?.strip_prefix(PREFIX)?;
    Some(name.trim_end_matches(BY_DNS))
}

fn with_hosts(old: &str, hosts: &[Host], port: u16) -> String {
    let mut lines = Vec::from_iter(old.lines().map(str::to_owned));
    for host in hosts {
        if !lines.iter().any(|line| host_of(line) == Some(host.name())) {
            let place = lines.iter().rposition(|line| host_of(line).is_some()).map_or(lines.len(), |last| last + 1);
            let name = host.name();
            lines.insert(place, format!("    server {PREFIX}{name} {}:{port}", host.in_address()));
            if name.parse::<IpAddr>().is_err() {
                let options = "resolvers quorate resolve-prefer ipv4 init-addr none";
                lines.insert(place + 1, format!("    server {PREFIX}{name}{BY_DNS} {name}:{port} {options}"));
            }
        }
    }
    lines.retain(|line| host_of(line).is_none_or(|name| hosts.iter().any(|host| host.name() == name)));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_with_a_name_has_a_second_server_that_leaves_with_it() {
        let text = with_hosts("listen a\n", &[Host::parse("db1").unwrap()], 6379);
        assert!(text.contains("db1 db1:6379\n    server quorate-db1_dns db1:6379 resolvers"), "{text}");
        assert_eq!(with_hosts(&text, &[], 6379), "listen a\n");
    }

    #[test]
    fn a_change_of_hosts_keeps_the_edits_of_the_operator() {
        let old = "listen a\n server quorate-a a:1\n server quorate-b b:1\nlisten web\n server w w:80\n";
        let new = "listen a\n server quorate-a a:1\n    server quorate-::1 [::1]:6379\nlisten web\n server w w:80\n";
        assert_eq!(with_hosts(old, &["a", "::1"].map(|name| Host::parse(name).unwrap()), 6379), new);
    }
}
