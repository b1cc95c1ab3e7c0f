//! Decides when a local deployment is ready for an experiment.

use quorate_topology::{Facts, Topology};

/// Whether the deployment has no problem, and no change is under way. Without `needs_replicas`, a primary may lack one.
pub(super) fn is_ready(topology: &Topology, needs_replicas: bool) -> bool {
    let is_well =
        topology.health_of_nodes().problems.iter().all(|problem| !needs_replicas && problem.lacks_only_a_replica());
    is_well
        && topology
            .live()
            .all(|(_, facts)| has_whole_sync_set(facts) && is_balanced(facts) && knows_all(topology, facts))
}

/// A replica joins the sync set a moment after it has its link.
fn has_whole_sync_set(facts: &Facts) -> bool {
    facts.sync_members.is_none_or(|members| members > facts.replicas.len() as u64)
}

fn is_balanced(facts: &Facts) -> bool {
    let balance = facts.cluster.as_ref().and_then(|view| view.balance.as_ref());
    balance.is_none_or(|balance| balance.state == "paused" || balance.change.is_empty() && balance.next.is_empty())
}

/// Whether a Sentinel has found all replicas.
fn knows_all(topology: &Topology, facts: &Facts) -> bool {
    facts.watched.iter().all(|watched| {
        let primary = topology.facts_of(&watched.primary);
        primary.is_none_or(|primary| watched.replicas.len() >= primary.replicas.len())
    })
}
