//! A topology as text for people.

use std::collections::BTreeSet;

use quorate_topology::{
    Address, Facts, Group, Health, HealthVerdict, Journal, Node, Part, Problem, Proxy, ReadOnly, Role, Shard,
    SlotRange, State, Topology,
};

use crate::json;
use crate::text::{bytes, counted, plain, table, thousands};

/// The whole report, with the verdict at its end.
pub(crate) fn report(topology: &Topology, health: &Health) -> String {
    let mut text = String::new();
    let mut placed = BTreeSet::new();
    for group in topology.groups() {
        let (title, rows) = match &group {
            Group::Tree { name, branches, sentinels } => {
                placed.extend(branches.iter().map(|branch| branch.address.clone()));
                let mut rows: Vec<Vec<String>> =
                    branches.iter().map(|branch| server_row(topology, &branch.address, branch.depth)).collect();
                rows.extend(sentinels.iter().map(|address| sentinel_row(topology, address, name.as_deref())));
                (name.as_deref().map_or_else(|| "replication".to_owned(), plain), rows)
            }
            Group::Independent { nodes } => {
                placed.extend(nodes.iter().cloned());
                let rows = nodes.iter().map(|address| server_row(topology, address, 0)).collect();
                (format!("{} independent servers; {} of them grant a lock", nodes.len(), nodes.len() / 2 + 1), rows)
            }
            Group::Cluster { shards } => {
                placed.extend(shards.iter().flat_map(|shard| shard.primary.iter().chain(&shard.replicas)).cloned());
                let rows = shards.iter().flat_map(|shard| shard_rows(topology, shard)).collect();
                let count = shards.iter().filter(|shard| !shard.slots.is_empty()).count();
                (format!("cluster of {}{}", counted(count as u64, "shard"), balance(topology, shards)), rows)
            }
        };
        text += &section(&title, &rows);
    }
    let strangers: Vec<Vec<String>> = topology
        .nodes
        .values()
        .filter(|node| node.facts.is_none() && !placed.contains(&node.address))
        .map(|node| vec![plain(&topology.label(&node.address)), state(node)])
        .collect();
    add(&mut text, "unknown", strangers);
    text += &proxies(topology);
    let row = |journal: &Journal| {
        vec![
            journal.kind.word().to_owned(),
            plain(&quorate_access::percent_decoded(&journal.name)),
            plain(&journal.summary()),
        ]
    };
    add(&mut text, "backups and links", topology.journals().into_iter().map(row).collect());
    let row = |problem: &Problem| {
        vec![
            plain(&problem.node.as_ref().map(|node| topology.label(node)).unwrap_or_default()),
            plain(&topology.with_names(&problem.text)),
        ]
    };
    let judged = |problem: &Problem| [vec![problem.verdict.word().to_owned()], row(problem)].concat();
    add(&mut text, "problems", health.problems.iter().map(judged).collect());
    add(&mut text, "warnings", health.warnings.iter().map(row).collect());
    if topology.is_on_one_host() {
        text += "All nodes are on one host, so each process counts as a host.\n";
    }
    text + &conclusion(topology, health) + "\n"
}

/// Hosts of 0.4.0 only count their proxies. Each proxy has a link to each host, so one host knows them all.
fn proxies(topology: &Topology) -> String {
    let most = |pick: fn(&Facts) -> u64| topology.nodes.values().filter_map(Node::live).map(pick).max().unwrap_or(0);
    let proxies = topology.proxies();
    let clients = counted(most(|facts| facts.load.proxy_clients), "client");
    let count = if proxies.is_empty() { most(|facts| facts.load.proxies) } else { proxies.len() as u64 };
    let title = match count {
        0 => return String::new(),
        1 => format!("1 proxy, with {clients}"),
        count => format!("{count} proxies, with {clients}"),
    };
    let row = |proxy: &Proxy| {
        let problem = proxy.problem().map_or_else(|| "ok".to_owned(), |problem| problem.text);
        // The list of problems has the remedy.
        let finding = problem.split(". ").next().unwrap_or_default();
        let version = format!("Quorate {}", proxy.version);
        [&proxy.name(), &proxy.ip, &version, &counted(proxy.clients, "client"), finding].map(plain).to_vec()
    };
    section(&title, &Vec::from_iter(proxies.iter().map(row)))
}

/// The verdict in one line.
pub(crate) fn conclusion(topology: &Topology, health: &Health) -> String {
    let all = topology.nodes.len();
    let live = topology.live().count();
    let nodes = if all == live { counted(all as u64, "node") } else { format!("{live} of {all} nodes answer") };
    let nodes = match topology.read_only() {
        Some(ReadOnly::Standby) => format!("{nodes}, a read-only standby"),
        Some(_) => format!("{nodes}, read-only"),
        None => nodes,
    };
    let experience = topology.experience(health);
    let verdict = match (health.verdict, health.problems.len()) {
        (HealthVerdict::Healthy, _) if !health.warnings.is_empty() => format!("healthy: {nodes}, with warnings"),
        (HealthVerdict::Healthy, _) if experience.is_some() => format!("healthy: {nodes}"),
        (HealthVerdict::Healthy, _) => format!("healthy: {nodes}, nothing is wrong"),
        (verdict, 1) => format!("{}: {nodes}, one problem", verdict.word()),
        (verdict, count) => format!("{}: {nodes}, {count} problems", verdict.word()),
    };
    match experience {
        Some(experience) => format!("{verdict}. {experience}"),
        None => verdict,
    }
}

fn section(title: &str, rows: &[Vec<String>]) -> String {
    let lines: String = table(rows).iter().map(|line| format!("  {line}\n")).collect();
    format!("{title}\n{lines}\n")
}

/// Adds a section, unless it is empty.
pub(crate) fn add(text: &mut String, title: &str, rows: Vec<Vec<String>>) {
    if !rows.is_empty() {
        *text += &section(title, &rows);
    }
}

fn state(node: &Node) -> String {
    match &node.state {
        State::Unknown => "not asked yet".to_owned(),
        State::Up => "up".to_owned(),
        State::Down { fault, .. } => plain(&fault.to_string()),
    }
}

fn make(facts: &Facts) -> String {
    format!("{} {}", json::make(facts.make), plain(&facts.version))
}

pub(crate) fn server_row(topology: &Topology, address: &Address, depth: usize) -> Vec<String> {
    let place = format!("{}{}", "  ".repeat(depth), plain(&topology.label(address)));
    let Some(node) = topology.node(address) else { return vec![place, "not found".to_owned()] };
    let Some(facts) = &node.facts else { return vec![place, state(node)] };
    let role = facts.role.word();
    if node.live().is_none() {
        return vec![place, role.to_owned(), make(facts), state(node)];
    }
    let link = match (&facts.role, topology.lag(address)) {
        (Role::Replica { is_linked: true, .. }, Some((lag, _))) => format!("{} behind", bytes(lag)),
        (Role::Replica { is_linked: true, .. }, None) => "linked".to_owned(),
        (Role::Replica { is_syncing: true, .. }, _) => "syncing".to_owned(),
        (Role::Replica { .. }, _) => "no link".to_owned(),
        _ => match sync_set(facts) {
            Some(sync_set) => format!("offset {}, {sync_set}", thousands(facts.offset)),
            None => format!("offset {}", thousands(facts.offset)),
        },
    };
    let load = &facts.load;
    vec![
        place,
        role.to_owned(),
        make(facts),
        link,
        counted(load.keys, "key"),
        bytes(load.memory),
        format!("{} ops/s", thousands(load.ops)),
        counted(load.clients, "client"),
    ]
}

fn sentinel_row(topology: &Topology, address: &Address, name: Option<&str>) -> Vec<String> {
    let place = plain(&topology.label(address));
    let Some(node) = topology.node(address) else { return vec![place] };
    let Some(facts) = node.facts.as_ref().filter(|facts| facts.part == Part::Sentinel) else {
        return vec![place, "sentinel".to_owned(), String::new(), state(node)];
    };
    let view = match (node.live(), facts.watched.iter().find(|watched| Some(watched.name.as_str()) == name)) {
        (None, _) => state(node),
        (Some(_), None) => "does not watch this primary".to_owned(),
        (Some(_), Some(watched)) => {
            let flags: Vec<String> =
                watched.flags.iter().filter(|flag| *flag != "master").map(|flag| plain(flag)).collect();
            let flags = if flags.is_empty() { String::new() } else { format!(" ({})", flags.join(", ")) };
            format!("primary {}{flags}, quorum {}", plain(&watched.primary.to_string()), watched.quorum)
        }
    };
    vec![place, "sentinel".to_owned(), make(facts), view]
}

/// Slot ranges as text: at most three of them, and the number of the others.
pub(crate) fn ranges(slots: &[SlotRange]) -> String {
    let range = |range: &SlotRange| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}-{}", range.first, range.last),
    };
    match slots {
        [] => "no slots".to_owned(),
        [a, b, c, rest @ ..] if !rest.is_empty() => {
            format!("{} {} {} and {} more ranges", range(a), range(b), range(c), rest.len())
        }
        all => all.iter().map(range).collect::<Vec<_>>().join(" "),
    }
}

/// Describes the sync set of a primary.
pub(crate) fn sync_set(facts: &Facts) -> Option<String> {
    let mut text = format!("sync set of {}", facts.sync_members?);
    if facts.sync_lagging > 0 {
        text += &format!(", {} lagging", facts.sync_lagging);
    }
    if let Some(micros) = facts.recent_reply_delay() {
        text += &format!(", replies wait {:.1} ms", micros as f64 / 1000.0);
    }
    Some(text)
}

/// The automatic balance, as its coordinator reports it. Empty if it is off, and until a coordinator has judged the cluster.
fn balance(topology: &Topology, shards: &[Shard]) -> String {
    let nodes = shards.iter().flat_map(|shard| shard.primary.iter().chain(&shard.replicas));
    let facts = nodes.filter_map(|address| topology.facts_of(address));
    let mut reports = facts.filter_map(|facts| facts.cluster.as_ref()?.balance.as_ref());
    // These states are about the election of the coordinator, and say nothing about the data.
    let is_verdict = |state: &str| !["coordinated", "no-coordinator", "starting"].contains(&state);
    let Some(balance) = reports.find(|balance| is_verdict(&balance.state)) else { return String::new() };
    let change = if balance.change.is_empty() { String::new() } else { format!(": {}", plain(&balance.change)) };
    format!(", balance {}{change}", plain(&balance.state))
}

fn shard_rows(topology: &Topology, shard: &Shard) -> Vec<Vec<String>> {
    let row = |slots, address, depth| [vec![slots], server_row(topology, address, depth)].concat();
    let primary = shard.primary.iter().map(|address| row(ranges(&shard.slots), address, 0));
    primary.chain(shard.replicas.iter().map(|address| row(String::new(), address, 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_tells_of_long_waits() {
        let said = |field: &str| {
            let info = quorate_resp::Reply::Bulk(format!("role:master\n{field}").into());
            let facts = Facts::ask(|questions| Some(vec![info.clone(); questions.len()])).map(|(_, facts)| facts);
            let address = Address::parse("a:1").unwrap();
            let mut topology = Topology::default();
            topology.nodes.insert(address.clone(), Node { address, state: State::Up, facts, is_seed: true });
            conclusion(&topology, &topology.health())
        };
        assert_eq!(said("sync_repl_recent_wait_usec:2000"), "healthy: 1 node, nothing is wrong");
        assert_eq!(
            said("sync_repl_recent_wait_usec:952600"),
            "healthy: 1 node. Writes are slow; quorate doctor looks for the cause"
        );
        assert_eq!(said("paused_reason:failover_in_progress"), "healthy: 1 node. Writes wait for a handover");
    }
}
