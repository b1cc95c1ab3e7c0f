//! The fields of INFO about a node's part in its cluster: its problems in words, and digests of what all nodes should
//! have in common. They are not in CLUSTER INFO, because some clients allow no colon in a value there.

use quorate_config::{Profile, Vote};
use quorate_formats::Digest;

use crate::control::cluster::state::Node;
use crate::control::reach::{self, Peer};
use crate::control::server::Server;
use crate::data::forward::login;

/// Directives that make a key behave differently, or a failover take another course, if the nodes disagree.
const COMMON: [&str; 8] = [
    "cluster-balance",
    "cluster-node-timeout",
    "cluster-databases",
    "cluster-require-full-coverage",
    "maxmemory-policy",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "sync-replication",
];

/// Calls `field` with the name and the value of each field.
pub(crate) fn fields(server: &Server, node: &Node, mut field: impl FnMut(&str, String)) {
    let mut found = node.look(|machine| machine.problems());
    found.warnings.extend(crate::control::cluster::open_bus(server).map(str::to_owned));
    let config = server.config.load();
    if login::is_outdated(&config, &server.published().users) {
        let text = "has a masterauth that it doesn't accept itself, so a failover may fail. Set masterauth to the present password";
        found.problems.push(text.to_owned());
    }
    for (kind, texts) in [("problem", found.problems), ("warning", found.warnings)] {
        for (number, text) in texts.iter().enumerate() {
            // A text may quote another node. Some clients take a value with `=` for a list of pairs.
            field(&format!("cluster_{kind}{number}"), text.replace(|c: char| c.is_control() || c == '=', " "));
        }
    }
    reach_fields(server, &mut field);
    let libraries = server.libraries.library_set();
    field("cluster_functions_digest", digest(libraries.libraries().map(|library| &library.source)));
    // Without the passwords: whoever may read INFO could test guesses against the digest.
    let published = server.published();
    let users = published.users.iter().flat_map(|user| {
        let selectors = std::iter::once(user.root())
            .chain(user.other_selectors())
            .flat_map(|selector| [selector.command_rules(), selector.key_rules(), selector.channel_rules()]);
        [user.name().to_vec(), user.flags().concat().into_bytes()].into_iter().chain(selectors)
    });
    field("cluster_users_digest", digest(users));
    if config.cluster.vote != Vote::Primary {
        field("cluster_vote", "always".to_owned());
    }
    if config.general.profile != Profile::None {
        field("cluster_profile", "1".to_owned());
    }
    if !config.cluster.join.is_empty() {
        field("cluster_joins", "1".to_owned());
    }
    let pair = |name: &str| {
        let value = quorate_config::get(&config, &[name.as_bytes()]).pop().map(|(_, value)| value).unwrap_or_default();
        format!("{name}={}", String::from_utf8_lossy(&value))
    };
    field("cluster_directives", COMMON.map(pair).join(","));
}

/// docs/alerts.md explains these fields.
fn reach_fields(server: &Server, field: &mut impl FnMut(&str, String)) {
    if let Some(takeover) = reach::takeover(server) {
        field("cluster_can_take_over", u8::from(takeover.is_ok()).to_string());
        if let Err(obstacle) = takeover {
            field("cluster_takeover_obstacle", obstacle.word().to_owned());
        }
    }
    if !reach::is_on(server) {
        return;
    }
    for (number, Peer { address, view, data, failure, .. }) in reach::peers(server).into_iter().enumerate() {
        let Some(view) = view else { continue };
        let ports = format!("bus={},data={}", view.bus.word(), data.word());
        let error = failure.map_or(String::new(), |failure| format!(",error={}", failure.text));
        let place =
            format!("id={},votes={},zone={},machine={}", view.id, u8::from(view.is_voter), view.zone, view.machine);
        let value = format!("ip={},port={},{ports},{place}{error}", address.host, address.port);
        field(&format!("cluster_peer{number}"), value);
    }
}

fn digest(parts: impl Iterator<Item = impl AsRef<[u8]>>) -> String {
    let mut digest = Digest::new();
    for part in parts {
        digest.update(&(part.as_ref().len() as u64).to_be_bytes());
        digest.update(part.as_ref());
    }
    format!("{:016x}", digest.value())
}
