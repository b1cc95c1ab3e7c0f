//! The state for the page as one JSON object: topology, events, failovers and jobs.

use std::collections::BTreeMap;

use quorate_stdx::UnixMs;
use quorate_topology::{
    Address, Event, EventKind, Explorer, Failover, Group, Health, Shard, State, Survival, Tone, Topology,
};
use serde_json::{Value, json};

use crate::json;

/// The number of events and failovers that each state includes; the newest are taken.
const EVENTS: usize = 120;
const FAILOVERS: usize = 20;
/// The large cards of more nodes would not fit on a screen.
const MOST_CARDS: usize = 9;

pub(super) fn state(explorer: &Explorer, now: UnixMs, jobs: Value, may_act: bool, seeds: &[Address]) -> Value {
    let topology = explorer.topology();
    let health = topology.health();
    let mut state = json::topology(topology, &health);
    let events = explorer.events();
    let newest = events.iter().skip(events.len().saturating_sub(EVENTS));
    let mut failovers: Vec<&Failover> = explorer.failovers().collect();
    let failovers = failovers.split_off(failovers.len().saturating_sub(FAILOVERS));
    state["now"] = json!(now.0);
    state["version"] = json!(env!("CARGO_PKG_VERSION"));
    state["actions"] = json!(may_act);
    state["seeds"] = seeds.iter().map(Address::to_string).collect();
    state["full"] = json!(explorer.is_full());
    let steps = failovers.iter().flat_map(|one| one.events.iter().map(move |event| (event.number, one.number)));
    let steps: BTreeMap<u64, u64> = steps.collect();
    state["events"] = newest.map(|one| event(one, steps.get(&one.number).copied())).collect();
    state["stories"] = failovers.into_iter().map(|one| failover(one, topology)).collect();
    state["jobs"] = jobs;
    let groups = topology.groups();
    state["cluster"] = json!(cluster(topology, &health, &groups));
    let is_small = topology.nodes.len() <= MOST_CARDS && groups.len() == 1;
    state["shard"] = if is_small { json!(only_shard(&state["cluster"])) } else { Value::Null };
    state
}

/// The facts for the first screen of a cluster. `None` for any other deployment.
fn cluster(topology: &Topology, health: &Health, groups: &[Group]) -> Option<Value> {
    let shards = groups.iter().find_map(|group| match group {
        Group::Cluster { shards } => Some(shards),
        Group::Tree { .. } | Group::Independent { .. } => None,
    })?;
    // A fatal loss would be a problem or a warning, and a second judgement of a large cluster takes long.
    let is_flawless = health.problems.is_empty() && health.warnings.is_empty() && groups.len() == 1;
    let survival = if is_flawless { Some(Survival::Survives) } else { topology.survival() };
    let (survives, reason) = match survival {
        _ if topology.nodes.values().any(|node| node.state == State::Unknown) => {
            (None, "not all nodes were asked yet".to_owned())
        }
        Some(Survival::Survives) if topology.is_on_one_host() => {
            (Some(true), "any one process may fail, but all share one machine".to_owned())
        }
        Some(Survival::Survives) => (Some(true), "any one host may fail".to_owned()),
        Some(Survival::Fails(reason)) => (Some(false), reason),
        Some(Survival::Uncertain) => (None, "enough nodes would remain, but there are problems".to_owned()),
        None => (None, "some servers are outside of the cluster".to_owned()),
    };
    let serving = Vec::from_iter(shards.iter().filter(|shard| !shard.slots.is_empty()));
    let describe = |shard: &&Shard| {
        let mut nodes = Vec::from_iter(shard.primary.iter().chain(&shard.replicas));
        if serving.len() == 1 {
            // A replaced primary is no copy at present, but belongs to the only shard.
            nodes.extend(topology.nodes.keys());
        }
        let members = nodes.into_iter().map(|node| (node.to_string(), topology.is_in_sync_set(shard, node)));
        json!({
            "primary": shard.primary.as_ref().map(Address::to_string),
            "replicas": Vec::from_iter(shard.replicas.iter().map(Address::to_string)),
            "in_sync_set": BTreeMap::from_iter(members),
            "slots": shard.slots.iter().map(|range| range.count()).sum::<u32>(),
        })
    };
    Some(json!({ "survives": survives, "reason": reason, "shards": Vec::from_iter(serving.iter().map(describe)) }))
}

/// The shard of a cluster that has only one, with the cluster's answer about the next failure.
fn only_shard(cluster: &Value) -> Option<Value> {
    let [shard] = &cluster["shards"].as_array()?[..] else { return None };
    let mut shard = shard.clone();
    for field in ["survives", "reason"] {
        shard[field] = cluster[field].clone();
    }
    Some(shard)
}

/// An event. `story` is the number of the failover to which it belongs.
fn event(event: &Event, story: Option<u64>) -> Value {
    json!({
        "detail": event.is_detail(),
        "story": story,
        "number": event.number,
        "at": event.at.0,
        "kind": kind(&event.kind),
        "tone": match event.tone {
            Tone::Plain => "plain",
            Tone::Good => "good",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
        },
        "node": event.node.to_string(),
        "others": event.others.iter().map(Address::to_string).collect::<Vec<_>>(),
        "text": event.text,
    })
}

fn kind(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Found => "found",
        EventKind::Forgotten => "forgotten",
        EventKind::Lost(_) => "lost",
        EventKind::Back => "back",
        EventKind::Restarted => "restarted",
        EventKind::Promoted => "promoted",
        EventKind::Demoted => "demoted",
        EventKind::Follows => "follows",
        EventKind::Link => "link",
        EventKind::Suspected | EventKind::Failed | EventKind::Recovered => "suspected",
        EventKind::Slots => "slots",
        EventKind::Planned => "planned",
        EventKind::State => "state",
        EventKind::Switched => "switched",
        EventKind::Announced(_) => "announced",
        EventKind::Recorded(kind) => kind.word(),
    }
}

fn failover(failover: &Failover, topology: &Topology) -> Value {
    json!({
        "number": failover.number,
        "at": failover.at.0,
        "began": failover.began().0,
        "phases": Vec::from_iter(failover.phases().iter().map(|it| json!({ "name": it.name, "millis": it.millis }))),
        "from": failover.from.to_string(),
        "to": failover.to.to_string(),
        "summary": failover.summary(),
        "sentences": failover.sentences(topology),
        "steps": failover.events.iter().map(|event| json!({
            "at": event.at.0,
            "kind": kind(&event.kind),
            "milestone": event.is_milestone(),
            "node": event.node.to_string(),
            "text": event.text,
        })).collect::<Vec<_>>(),
    })
}
