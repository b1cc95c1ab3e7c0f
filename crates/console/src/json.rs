//! A topology as JSON, for `quorate status --json` and the page. Fields may be added, but never removed.

use quorate_topology::{
    Address, Cluster, Facts, Group, Health, Journal, Make, Node, Part, Problem, Proxy, ReadOnly, Role, State, Topology,
    Watched, Work,
};
use serde_json::{Value, json};

/// The whole topology with its health.
pub(crate) fn topology(topology: &Topology, health: &Health) -> Value {
    let warning =
        |warning: &Problem| json!({ "node": warning.node.as_ref().map(Address::to_string), "text": warning.text });
    json!({
        "verdict": health.verdict.word(),
        "experience": topology.experience(health),
        "warnings": health.warnings.iter().map(warning).collect::<Vec<_>>(),
        "problems": health.problems.iter().map(|problem| json!({
            "verdict": problem.verdict.word(),
            "node": problem.node.as_ref().map(Address::to_string),
            "text": problem.text,
        })).collect::<Vec<_>>(),
        "nodes": topology.nodes.values().map(|one| node(topology, health, one)).collect::<Vec<_>>(),
        "groups": topology.groups().iter().map(group).collect::<Vec<_>>(),
        "read_only": topology.read_only().map(ReadOnly::word),
        "journals": topology.journals().into_iter().map(journal).collect::<Vec<_>>(),
        "proxies": topology.proxies().iter().map(proxy).collect::<Vec<_>>(),
    })
}

fn proxy(proxy: &Proxy) -> Value {
    json!({
        "name": proxy.name(),
        "machine": proxy.machine,
        "ip": proxy.ip,
        "listener": proxy.listener,
        "version": proxy.version,
        "clients": proxy.clients,
        "problem": proxy.problem().map(|problem| problem.text),
    })
}

fn journal(journal: &Journal) -> Value {
    json!({
        "name": journal.name,
        "kind": journal.kind.word(),
        "lag_seconds": journal.lag.map(|lag| lag.as_secs_f64()),
        "silent_seconds": journal.silence.as_secs_f64(),
        "problem": journal.problem,
        "stalled": journal.is_stalled(),
        "summary": journal.summary(),
    })
}

pub(crate) fn make(make: Make) -> &'static str {
    match make {
        Make::Quorate => "Quorate",
        Make::Redis => "Redis",
        Make::Valkey => "Valkey",
    }
}

fn node(topology: &Topology, health: &Health, node: &Node) -> Value {
    let (state, fault, since) = match &node.state {
        State::Unknown => ("unknown", None, None),
        State::Up => ("up", None, None),
        State::Down { fault, since } => ("down", Some(fault.to_string()), Some(since.0)),
    };
    let mut value = json!({ "address": node.address.to_string(), "state": state, "fault": fault, "since": since });
    value["finding"] = json!(health.finding_at(&node.address).map(|text| topology.with_names(text)));
    if let Some(name) = topology.names.get(&node.address) {
        value["name"] = json!(name);
    }
    if let (Some(facts), Value::Object(fields)) = (&node.facts, &mut value)
        && let Value::Object(more) = said(topology, node, facts)
    {
        fields.extend(more);
    }
    value
}

fn said(topology: &Topology, node: &Node, facts: &Facts) -> Value {
    let (of, linked, syncing) = match &facts.role {
        Role::Primary | Role::Sentinel => (None, None, None),
        Role::Replica { of, is_linked, is_syncing, .. } => {
            (Some(topology.known_as(of).to_string()), Some(is_linked), Some(is_syncing))
        }
    };
    let (lag_bytes, lag_seconds) = topology.lag(&node.address).unzip();
    let load = &facts.load;
    json!({
        "make": make(facts.make),
        "version": facts.version,
        "part": match facts.part {
            Part::Server => "server",
            Part::ClusterNode => "cluster node",
            Part::Sentinel => "sentinel",
        },
        "role": facts.role.word(),
        "of": of,
        "linked": linked,
        "syncing": syncing,
        "run_id": facts.run_id,
        "uptime": facts.uptime,
        "offset": facts.offset,
        "lag_bytes": lag_bytes,
        "lag_seconds": lag_seconds,
        "sync_members": facts.sync_members,
        "sync_lagging": facts.sync_lagging,
        "complaints": Vec::from_iter(facts.complaints.iter().map(|complaint| &complaint.text)),
        "zone": facts.zone,
        "has_plain_port": facts.plain_ports != [0, 0],
        "load": {
            "ops": load.ops,
            "input": load.input,
            "output": load.output,
            "clients": load.clients,
            "blocked": load.blocked,
            "memory": load.memory,
            "max_memory": load.max_memory,
            "disk_total": load.disk_total,
            "disk_free": load.disk_free,
            "keys": load.keys,
            "hits": facts.totals.work.hits,
            "misses": facts.totals.work.misses,
            "evicted": load.evicted,
        },
        "recent": facts.recent.as_ref().map(recent),
        "watched": facts.watched.iter().map(|one| watched(topology, one)).collect::<Vec<_>>(),
        "cluster": facts.cluster.as_ref().map(cluster),
    })
}

/// The percentiles are in microseconds. `hit_rate` is a share from 0 to 1, and `cores` counts used CPU cores.
fn recent(work: &Work) -> Value {
    let rounded = |figure: Option<f64>| figure.map(|figure| (figure * 1000.0).round() / 1000.0);
    json!({
        "p50": rounded(work.latencies().percentile(0.5)),
        "p99": rounded(work.latencies().percentile(0.99)),
        "hit_rate": rounded(work.hit_rate()),
        "cores": rounded(work.cores()),
        "reply_delay": work.reply_delay(),
    })
}

fn watched(topology: &Topology, watched: &Watched) -> Value {
    json!({
        "name": watched.name,
        "primary": topology.known_as(&watched.primary).to_string(),
        "flags": watched.flags,
        "quorum": watched.quorum,
        "epoch": watched.epoch,
        "refusal": watched.refusal,
        "explanation": watched.explanation,
    })
}

fn cluster(cluster: &Cluster) -> Value {
    let myself = cluster.myself();
    json!({
        "id": myself.map(|member| member.id.as_str()),
        "ok": cluster.is_ok,
        "epoch": cluster.epoch,
        "config_epoch": myself.map(|member| member.epoch),
        "slots": myself.map(|member| member.slot_count()),
        "suspects": cluster.members.iter().filter(|member| member.has("fail?") || member.has("fail"))
            .filter_map(|member| member.address.as_ref().map(Address::to_string)).collect::<Vec<_>>(),
        "moving": cluster.moving.iter().map(|open| json!({
            "slot": open.slot,
            "other": cluster.member(&open.other).and_then(|member| member.address.as_ref()).map(Address::to_string),
            "leaves": open.leaves,
        })).collect::<Vec<_>>(),
        "balance": cluster.balance.as_ref().map(|balance| json!({
            "state": balance.state,
            "change": balance.change,
            "next": balance.next,
            "forbidden": balance.forbidden,
        })),
    })
}

fn group(group: &Group) -> Value {
    let texts = |addresses: &[Address]| addresses.iter().map(Address::to_string).collect::<Vec<_>>();
    match group {
        Group::Tree { name, branches, sentinels } => json!({
            "kind": "tree",
            "name": name,
            "branches": branches.iter().map(|branch| json!({
                "address": branch.address.to_string(), "depth": branch.depth,
            })).collect::<Vec<_>>(),
            "sentinels": texts(sentinels),
        }),
        Group::Independent { nodes } => {
            json!({ "kind": "independent", "nodes": texts(nodes), "majority": nodes.len() / 2 + 1 })
        }
        Group::Cluster { shards } => json!({
            "kind": "cluster",
            "shards": shards.iter().map(|shard| json!({
                "id": shard.id,
                "primary": shard.primary.as_ref().map(Address::to_string),
                "replicas": texts(&shard.replicas),
                "slots": shard.slots.iter().map(|range| [range.first, range.last]).collect::<Vec<_>>(),
                "failed": shard.has_failed,
            })).collect::<Vec<_>>(),
        }),
    }
}
