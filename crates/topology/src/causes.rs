//! Reduces the findings about a deployment to their causes. A dead host makes each other node complain, but it is one problem.
//!
//! Each finding names the nodes whose state would explain it. If one of them has a cause, the finding only raises that cause's verdict.

use std::collections::{BTreeMap, BTreeSet};

use quorate_advice::{Advice, THIS_SERVER};

use crate::Address;
use crate::disk;
use crate::facts::{Facts, LOADS, Part, Role};
use crate::health::HealthVerdict::{self, Degraded, Down, Healthy};
use crate::health::{Health, Problem};
use crate::kind::{Finding, Kind};
use crate::node::{Fault, Node, Topology};

/// The beginning of a node's own complaint about a lost majority.
const NO_MAJORITY: &str = "reaches only ";
/// The beginning of its complaint that its name leads to another host.
const WRONG_NAME: &str = "has the name ";
/// A commit on disks that are not slow takes less than half of this.
const LONG_WAIT_MICROS: u64 = 4 * disk::SLOW_FSYNC.as_micros() as u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CauseKind {
    Absent,
    CutOff,
    NoMajority,
    /// It loads its data, its disk is full or hangs, or the cluster has given it up.
    Unable,
    /// This explains only a place outside of the sync set.
    SlowDisk,
}

struct Cause {
    kind: CauseKind,
    verdict: HealthVerdict,
    finding: Finding,
    /// The consequences that the operator must know.
    effects: BTreeSet<Finding>,
}

#[derive(Default)]
pub(crate) struct Findings {
    causes: BTreeMap<Address, Cause>,
    others: BTreeSet<Problem>,
}

impl Findings {
    /// Begins with the cause of each node that has one.
    pub(crate) fn of(topology: &Topology) -> Findings {
        let mut found = Findings::default();
        for node in topology.nodes.values() {
            if let Some((kind, finding)) = topology.cause_of(node) {
                let verdict = if kind == CauseKind::SlowDisk { Healthy } else { Degraded };
                found.causes.insert(node.address.clone(), Cause { kind, verdict, finding, effects: BTreeSet::new() });
            }
        }
        found
    }

    pub(crate) fn add(&mut self, verdict: HealthVerdict, node: Option<&Address>, finding: impl Into<Finding>) {
        self.others.insert(Problem::new(verdict, node, finding));
    }

    pub(crate) fn remove(&mut self, is_unwanted: fn(&Problem) -> bool) {
        self.others.retain(|problem| !is_unwanted(problem));
    }

    pub(crate) fn kind_of(&self, node: &Address) -> Option<CauseKind> {
        self.causes.get(node).map(|cause| cause.kind)
    }

    /// Whether the node has a cause for which it can't do its work.
    pub(crate) fn explains(&self, node: &Address) -> bool {
        self.kind_of(node).is_some_and(|kind| kind != CauseKind::SlowDisk)
    }

    /// Adds a finding, unless the cause of `suspect` explains it. That cause mentions it if it stops writes.
    pub(crate) fn add_effect(
        &mut self,
        suspect: &Address,
        verdict: HealthVerdict,
        node: &Address,
        finding: impl Into<Finding>,
    ) {
        if !self.explains(suspect) {
            self.add(verdict, Some(node), finding);
        } else if verdict == Down {
            self.mention(suspect, verdict, finding);
        }
    }

    /// Adds a consequence to the cause of a node.
    pub(crate) fn mention(&mut self, node: &Address, verdict: HealthVerdict, effect: impl Into<Finding>) {
        if let Some(cause) = self.causes.get_mut(node) {
            cause.verdict = cause.verdict.max(verdict);
            cause.effects.insert(effect.into());
        }
    }

    /// Adds those of a node's own complaints that no cause explains.
    pub(crate) fn add_complaints(&mut self, topology: &Topology, node: &Address, facts: &Facts) {
        let is_alone = matches!(self.kind_of(node), Some(CauseKind::CutOff | CauseKind::NoMajority));
        let misses_explained_voter = silent_voter(facts)
            .is_some_and(|voter| self.explains(topology.known_as(&voter)) || topology.has_failed(facts));
        for complaint in &facts.complaints {
            let text = &complaint.text;
            let is_cause = self.causes.get(node).is_some_and(|cause| cause.finding == *complaint);
            let is_explained = if Some(text) == facts.sync_obstacle.as_ref() {
                is_alone || misses_explained_voter
            } else {
                self.explains(node) && text.starts_with(NO_MAJORITY)
            };
            if !is_cause && !is_explained {
                self.add(Degraded, Some(node), complaint.clone());
            }
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        let of_causes = self.causes.values().map(|cause| cause.verdict);
        self.others.iter().map(|problem| problem.verdict).chain(of_causes).all(|verdict| verdict == Healthy)
    }

    pub(crate) fn into_health(mut self) -> Health {
        for (node, cause) in std::mem::take(&mut self.causes) {
            let Finding { text, kind } = cause.finding;
            let (finding, advice) = text.split_at(text.find(". ").unwrap_or(text.len()));
            let effects = String::from_iter(cause.effects.iter().map(|effect| format!("; {}", effect.text)));
            let mut problem =
                Problem::new(cause.verdict, Some(&node), kind.says(format!("{finding}{effects}{advice}")));
            problem.kinds.extend(cause.effects.iter().map(|effect| effect.kind));
            self.others.insert(problem);
        }
        Health::of(self.others)
    }
}

/// The voter that a primary misses. Released servers name it only in this text.
fn silent_voter(facts: &Facts) -> Option<Address> {
    let (voter, _) = facts.sync_obstacle.as_ref()?.strip_prefix("its voter ")?.split_once(" is silent")?;
    Address::parse(voter)
}

impl Topology {
    fn cause_of(&self, node: &Node) -> Option<(CauseKind, Finding)> {
        if let Some(fault) = node.fault() {
            let step = match fault {
                Fault::Denied(_) | Fault::Foreign(_) => return None,
                Fault::Refused => ". Start it",
                Fault::Closed | Fault::Silent | Fault::Unresolved => ". Check its host, its process and the network",
                // The text has its own advice.
                Fault::Busy { .. } => "",
                Fault::Other(text) if text.contains(". ") => "",
                Fault::Other(_) => ". Check its host and the network",
            };
            let last_resort = if step.is_empty() { None } else { self.way_to_replace(&node.address) };
            let last_resort = last_resort.map(|text| format!(". {text}")).unwrap_or_default();
            return Some((CauseKind::Absent, format!("does not answer: {fault}{step}{last_resort}").into()));
        }
        let facts = node.live()?;
        if self.is_cut_off(facts) {
            return Some((
                CauseKind::CutOff,
                "is cut off from the other nodes. Check its network and the firewalls".into(),
            ));
        }
        if let Some(complaint) = facts.complaint_beginning(NO_MAJORITY)
            && !self.has_failed(facts)
        {
            return Some((CauseKind::NoMajority, complaint.clone()));
        }
        if let Some(complaint) =
            facts.complaints.iter().find(|it| [LOADS, disk::FULL, disk::HANGS].contains(&it.text.as_str()))
        {
            return Some((CauseKind::Unable, complaint.clone()));
        }
        if self.has_failed(facts) {
            let text = "has failed according to the cluster, although it answers here. If that lasts, check its network and its log";
            return Some((CauseKind::Unable, text.into()));
        }
        self.slow_disk(&node.address).map(|text| (CauseKind::SlowDisk, text.into()))
    }

    /// Whether no packet of this node reaches the others, although several of them answer us.
    fn is_cut_off(&self, facts: &Facts) -> bool {
        let living = Vec::from_iter(facts.reach.peers.iter().filter(|peer| self.facts_of(&peer.address).is_some()));
        // A node without a profile tries no ports, so only the votes tell.
        let is_in_minority = self.has_failed(facts) && facts.complaint_beginning(NO_MAJORITY).is_some();
        (living.len() >= 2 || is_in_minority) && living.iter().all(|peer| peer.is_silent())
    }

    /// Whether a working cluster counts this node as failed.
    fn has_failed(&self, facts: &Facts) -> bool {
        let Some(own) = facts.myself() else { return false };
        self.views().any(|(_, view)| view.is_ok && view.member(&own.id).is_some_and(|entry| entry.has("fail")))
    }

    /// `None` while the others can't go on without this node. They have advice of their own then.
    fn way_to_replace(&self, absent: &Address) -> Option<String> {
        let is_it = |address: &Address| self.known_as(address) == absent;
        if self.views().any(|(_, view)| view.has_profile) {
            let mut members = self.views().filter(|(_, view)| view.is_ok).flat_map(|(_, view)| &view.members);
            let is_spare = members.any(|member| member.slots.is_empty() && member.address.as_ref().is_some_and(is_it));
            return is_spare
                .then(|| "If it is lost for good, add a new host; the cluster then forgets this one".to_owned());
        }
        let (primary, voter) =
            self.live().find_map(|(node, facts)| Some((node, silent_voter(facts).filter(is_it)?)))?;
        let advice = Advice::RetireVoter { voter: format!("{}:{}", voter.host, voter.port) };
        Some(advice.to_string().replace(THIS_SERVER, &primary.address.to_string()))
    }

    /// The effect of the deployment's state on applications. `None` if it is unknown, or if nothing is wrong.
    pub fn experience(&self, health: &Health) -> Option<&'static str> {
        let any = |is_so: fn(&Facts) -> bool| self.live().any(|(_, facts)| is_so(facts));
        let is_known = any(Facts::is_primary) && !self.nodes.values().any(Node::denies_access);
        let mut outages = health.problems.iter().filter(|problem| problem.verdict == Down);
        if health.verdict == Down && self.has_only_split_copies() {
            Some("Writes work, but don't reach every server")
        } else if health.verdict == Down && outages.all(|problem| problem.is_only(&[Kind::MemoryFull])) {
            Some("Writes that need memory fail")
        } else if health.verdict == Down {
            Some("Writes fail or wait")
        } else if !is_known || self.read_only().is_some() {
            None
        } else if any(|facts| facts.is_handing_over) {
            Some("Writes wait for a handover")
        } else if self.live().any(|(_, facts)| self.fails_its_clients(facts)) {
            Some("Not every host serves applications")
        } else if self.has_lost_all_sentinels() {
            Some("Applications that ask the Sentinels find no primary")
        } else if health.verdict == Degraded && self.proxies().iter().any(|proxy| !proxy.is_ready || proxy.is_full) {
            Some("Not every proxy serves applications")
        } else if self.live().any(|(node, facts)| self.delays_writes(&node.address, facts)) {
            Some("Writes are slow")
        } else if any(|facts| facts.recent_reply_delay().is_some_and(|micros| micros >= LONG_WAIT_MICROS)) {
            Some("Writes are slow; quorate doctor looks for the cause")
        } else {
            (health.verdict == Degraded).then_some("Reads and writes work")
        }
    }

    /// Whether each primary that a client may find takes writes, while some server keeps other data.
    fn has_only_split_copies(&self) -> bool {
        let takes_writes =
            |address: &Address| self.facts_of(address).is_some_and(|it| it.copy.is_open() && it.limit.is_none());
        let primaries =
            Vec::from_iter(self.live().filter(|(_, facts)| facts.is_primary()).map(|(node, _)| &node.address));
        let has_two_primaries = primaries.len() > 1 && self.views().next().is_none();
        let is_split = has_two_primaries || self.live().any(|(_, facts)| facts.copy.keeps_data);
        let followed = self.live().filter_map(|(_, facts)| facts.primary());
        let named = self.watches().map(|(_, watched)| &watched.primary);
        is_split
            && self.views().all(|(_, view)| view.is_ok)
            && primaries.into_iter().chain(followed).chain(named).all(takes_writes)
    }

    fn has_lost_all_sentinels(&self) -> bool {
        let mut sentinels = self.nodes.values().filter(|node| node.part() == Some(Part::Sentinel)).peekable();
        sentinels.peek().is_some() && !sentinels.any(Node::may_answer)
    }

    fn fails_its_clients(&self, facts: &Facts) -> bool {
        let has_wrong_name = facts.complaint_beginning(WRONG_NAME).is_some();
        facts.turns_clients_away || facts.reach.unreached_primary.is_some() || self.has_failed(facts) || has_wrong_name
    }

    fn delays_writes(&self, node: &Address, facts: &Facts) -> bool {
        let is_awaited = match &facts.role {
            Role::Replica { of, .. } => self.facts_of(of).is_some_and(|primary| self.waits_for(primary, node)),
            Role::Primary | Role::Sentinel => true,
        };
        is_awaited && self.slow_disk(node).is_some()
    }

    pub(crate) fn waits_for(&self, primary: &Facts, replica: &Address) -> bool {
        primary.sync_set.iter().any(|member| self.known_as(member) == replica)
    }
}
