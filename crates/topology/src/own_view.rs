//! The health of a deployment as one of its processes sees it, for that process' metrics.
//!
//! The process has only its own answers, so all other nodes count as not asked yet. The judgement is that of `quorate status`.

use crate::Address;
use crate::facts::{Facts, MAXCLIENTS};
use crate::health::HealthVerdict::{Degraded, Down};
use crate::health::{Health, Problem};
use crate::info::Info;
use crate::kind::Kind;
use crate::node::{Node, State, Topology};
use crate::proxy::Proxy;

impl Health {
    /// Judges the answers of one process. A proxy has no facts. The process' own problems name no node.
    pub fn seen_by(info: &Info, facts: Option<&Facts>) -> Health {
        let mut problems = Vec::new();
        if let Some(problem) = Proxy::problem_of_itself(info) {
            problems.push(Problem::new(problem.verdict, None, Kind::Proxy.says(format!("the proxy {}", problem.text))));
        }
        problems.extend(seen_only_from_inside(info, facts));
        if let Some(facts) = facts {
            let (topology, address) = alone(facts);
            let health = topology.health();
            for mut problem in health.problems.into_iter().chain(health.warnings) {
                problem.node.take_if(|node| *node == address);
                problems.push(problem);
            }
        }
        Health::of(problems)
    }
}

/// The problems for which `quorate status` needs the answer of another node, or sees only that this one gives none.
fn seen_only_from_inside(info: &Info, facts: Option<&Facts>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let without_it = if facts.is_none_or(Facts::is_primary) { Down } else { Degraded };
    if info.says("data_plane", "hangs") || info.flag("script_busy") {
        problems.push(Problem::new(without_it, None, Kind::Unresponsive.says("answers no request")));
    }
    // With a profile, tools still get in, and INFO tells them.
    let connections = info.number("connected_clients") + info.number("connected_slaves");
    if !info.flag("cluster_profile") && info.parsed("maxclients").is_some_and(|most| connections >= most) {
        problems.push(Problem::new(without_it, None, Kind::RefusesClients.says(MAXCLIENTS)));
    }
    if facts.is_some_and(|facts| facts.copy.keeps_data) {
        problems.push(Problem::new(Down, None, Kind::KeepsData.says("keeps data that its primary lacks")));
    }
    if facts.is_some_and(Facts::has_second_cluster) {
        problems.push(Problem::new(Down, None, "belongs to one of two clusters"));
    }
    problems
}

/// A topology in which only this process has answered, and its address there.
fn alone(facts: &Facts) -> (Topology, Address) {
    let mut facts = facts.clone();
    // A backup or a link may miss one server, so only the newest report of all servers counts.
    facts.journals.clear();
    let announced = facts.myself().and_then(|own| own.address.clone());
    // Port 0 would be taken for that of a client port which is off.
    let address = announced.unwrap_or_else(|| Address { host: "this process".to_owned(), port: 1 });
    for member in facts.cluster.iter_mut().flat_map(|view| &mut view.members).filter(|member| member.is_myself()) {
        member.address = Some(address.clone());
    }
    let mut topology = Topology::default();
    for other in facts.named() {
        let node = Node { address: other.clone(), state: State::Unknown, facts: None, is_seed: false };
        topology.nodes.insert(other.clone(), node);
    }
    let node = Node { address: address.clone(), state: State::Up, facts: Some(facts), is_seed: true };
    topology.nodes.insert(address.clone(), node);
    (topology, address)
}

#[cfg(test)]
mod tests;
