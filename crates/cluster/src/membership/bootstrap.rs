//! How new nodes agree on one cluster, whatever messages and nodes are lost: the Synod protocol of Paxos (L. Lamport,
//! 1998). Nodes exchange their whole state in heartbeats.
//!
//! ```text
//!  the node with the smallest ID                   every node
//!    begins a ballot ────────────────────────────► promises to accept no plan of an earlier ballot
//!    a quorum has promised: accepts a plan ──────► accepts it, unless it has promised a later ballot
//!    a quorum has accepted: the cluster exists ──► takes its place in the plan
//! ```
//!
//! If a node of the first quorum has accepted a plan before, the new ballot must repeat that plan. So there is only one
//! plan that a quorum can ever accept, because two quorums have a node in common. `joining` says what a quorum is.

use std::collections::{BTreeMap, BTreeSet};

use crate::{ClusterId, NodeId, SLOTS};

/// Most nodes in a plan. Heartbeats must have room for it.
pub(crate) const MEMBERS_MAX: usize = 1000;

/// An attempt to found a cluster. Of two ballots, the greater one is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    pub(crate) by: NodeId,
}

/// A new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) cluster: ClusterId,
    /// The nodes of each shard, first its primary. They get equal shares of the slots, in this order.
    pub(crate) shards: Vec<Vec<NodeId>>,
}

impl Plan {
    /// The number of a node's shard, and the primary there.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<(usize, NodeId)> {
        let shard = self.shards.iter().position(|nodes| nodes.contains(&node))?;
        Some((shard, self.shards[shard][0]))
    }
}

/// A plan, with the ballot in which it was proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) ballot: Ballot,
    pub(crate) plan: Plan,
}

/// What a node has promised and accepted. It must be on disk before another node hears of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AcceptorState {
    /// The node accepts no plan of an earlier ballot.
    pub(crate) promised: Option<Ballot>,
    /// The last accepted proposal.
    pub(crate) accepted: Option<Proposal>,
}

impl AcceptorState {
    fn accepted_ballot(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|accepted| accepted.ballot)
    }

    /// Begins a new ballot.
    pub(crate) fn begin(&mut self, me: NodeId) {
        let round = self.promised.map_or(0, |ballot| ballot.round).saturating_add(1);
        self.promised = Some(Ballot { round, by: me });
    }

    /// Processes the acceptor state of another node. Returns whether our own one has changed.
    pub(crate) fn hear(&mut self, other: &AcceptorState) -> bool {
        let ballot = other.accepted_ballot();
        let accepts = ballot >= self.promised && ballot > self.accepted_ballot();
        if accepts {
            self.promised = ballot;
            self.accepted = other.accepted.clone();
        }
        let promises = other.promised > self.promised;
        self.promised = self.promised.max(other.promised);
        accepts || promises
    }

    /// Continues our own ballot: once a quorum has promised it, accepts a plan. `acceptor_states` are those of all nodes, with
    /// ours. Returns whether our acceptor state has changed.
    pub(crate) fn propose(
        &mut self,
        me: NodeId,
        acceptor_states: &BTreeMap<NodeId, AcceptorState>,
        is_quorum: impl Fn(&BTreeSet<NodeId>) -> bool,
        plan: impl FnOnce() -> Plan,
    ) -> bool {
        let Some(ballot) = self.promised.filter(|ballot| ballot.by == me) else { return false };
        let has_proposed = self.accepted_ballot() == Some(ballot);
        let promising = holders(acceptor_states, |acceptor_state| acceptor_state.promised == Some(ballot));
        if has_proposed || !is_quorum(&promising) {
            return false;
        }
        let earlier = promising.iter().filter_map(|node| acceptor_states[node].accepted.as_ref());
        let plan = match earlier.max_by_key(|proposal| proposal.ballot) {
            Some(latest) => latest.plan.clone(),
            None => plan(),
        };
        self.accepted = Some(Proposal { ballot, plan });
        true
    }

    /// The text in heartbeats and in nodes.conf: `round:node[:round:node:cluster:node,...;...]`. It is empty without a
    /// promise.
    pub(crate) fn to_word(&self) -> String {
        let Some(promised) = self.promised else { return String::new() };
        let mut word = format!("{}:{}", promised.round, promised.by);
        if let Some(Proposal { ballot, plan }) = &self.accepted {
            let shards = plan.shards.iter().map(|nodes| NodeId::join(nodes)).collect::<Vec<_>>().join(";");
            word += &format!(":{}:{}:{}:{shards}", ballot.round, ballot.by, plan.cluster);
        }
        word
    }

    /// The inverse of [`AcceptorState::to_word`]; `None` for anything else.
    pub(crate) fn parse(word: &[u8]) -> Option<AcceptorState> {
        if word.is_empty() {
            return Some(AcceptorState::default());
        }
        let parts: Vec<&str> = std::str::from_utf8(word).ok()?.split(':').collect();
        let name = |digits: &str| NodeId::parse(digits.as_bytes());
        let ballot = |round: &str, by: &str| Some(Ballot { round: round.parse().ok()?, by: name(by)? });
        let (promised, accepted) = match parts[..] {
            [round, by] => (ballot(round, by)?, None),
            [round, by, accepted, of, cluster, shards] => {
                let nodes = |names: &str| names.split(',').map(name).collect::<Option<Vec<NodeId>>>();
                let shards = shards.split(';').map(nodes).collect::<Option<Vec<_>>>()?;
                let plan = Plan { cluster: ClusterId::parse(cluster.as_bytes())?, shards };
                (ballot(round, by)?, Some(Proposal { ballot: ballot(accepted, of)?, plan }))
            }
            _ => return None,
        };
        let has_slots_for_all =
            accepted.as_ref().is_none_or(|accepted| accepted.plan.shards.len() <= usize::from(SLOTS));
        has_slots_for_all.then_some(AcceptorState { promised: Some(promised), accepted })
    }
}

fn holders(states: &BTreeMap<NodeId, AcceptorState>, is_so: impl Fn(&AcceptorState) -> bool) -> BTreeSet<NodeId> {
    states.iter().filter(|(_, state)| is_so(state)).map(|(node, _)| *node).collect()
}

/// The plan that a quorum has accepted in one ballot, with this ballot.
pub(crate) fn chosen(
    acceptor_states: &BTreeMap<NodeId, AcceptorState>,
    is_quorum: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> Option<Proposal> {
    let has_won = |ballot| is_quorum(&holders(acceptor_states, |state| state.accepted_ballot() == Some(ballot)));
    acceptor_states
        .values()
        .filter_map(|state| state.accepted.as_ref())
        .find(|proposal| has_won(proposal.ballot))
        .cloned()
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    fn acceptor_state(rng: &mut Rng) -> AcceptorState {
        let mut acceptor_state = AcceptorState::default();
        acceptor_state.begin(NodeId::random(rng));
        if rng.below(2) == 0 {
            let mut nodes = || (0..=rng.below(3)).map(|_| NodeId::random(rng)).collect::<Vec<_>>();
            let shards = vec![nodes(), nodes()];
            let ballot = acceptor_state.promised.expect("it has just begun");
            acceptor_state.accepted = Some(Proposal { ballot, plan: Plan { cluster: ClusterId::random(rng), shards } });
        }
        acceptor_state
    }

    #[test]
    fn a_acceptor_state_is_read_as_it_was_written_and_damage_is_no_acceptor_state() {
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let acceptor_state = acceptor_state(&mut rng);
            let mut word = acceptor_state.to_word().into_bytes();
            assert_eq!(AcceptorState::parse(&word), Some(acceptor_state));
            let place = rng.below(word.len() as u64) as usize;
            word[place] = rng.below(256) as u8;
            if let Some(read) = AcceptorState::parse(&word) {
                assert_eq!(AcceptorState::parse(read.to_word().as_bytes()), Some(read));
            }
        }
        assert_eq!(AcceptorState::parse(b""), Some(AcceptorState::default()));
        assert_eq!(AcceptorState::parse(b"1"), None);
    }

    /// Five nodes hear states of each other in any order, and any of them may begin a ballot at any time. Returns all
    /// clusters that came into being.
    fn found(seed: u64) -> BTreeSet<ClusterId> {
        let rng = &mut Rng::new(seed);
        let ids: Vec<NodeId> = (0..5).map(|_| NodeId::random(rng)).collect();
        let mut own = vec![AcceptorState::default(); 5];
        // The last state of each node that each other one has heard.
        let mut heard: Vec<BTreeMap<NodeId, AcceptorState>> = vec![BTreeMap::new(); 5];
        let mut sent: Vec<(NodeId, AcceptorState)> = Vec::new();
        let mut founded = BTreeSet::new();
        let is_quorum = |nodes: &BTreeSet<NodeId>| nodes.len() > 2;
        for _ in 0..400 {
            let node = rng.below(5) as usize;
            let me = ids[node];
            let acceptor_state = &mut own[node];
            if rng.below(40) == 0 {
                acceptor_state.begin(me);
            } else if !sent.is_empty() {
                let latest = sent.len().saturating_sub(20);
                let (from, state) = &sent[latest + rng.below((sent.len() - latest) as u64) as usize];
                acceptor_state.hear(state);
                // Links keep the order of messages.
                let last = heard[node].entry(*from).or_default();
                if (state.promised, state.accepted_ballot()) > (last.promised, last.accepted_ballot()) {
                    last.clone_from(state);
                }
            }
            heard[node].insert(me, acceptor_state.clone());
            let cluster = ClusterId::random(rng);
            acceptor_state.propose(me, &heard[node], is_quorum, || Plan { cluster, shards: vec![vec![me]] });
            heard[node].insert(me, acceptor_state.clone());
            if let Some(proposal) = chosen(&heard[node], is_quorum) {
                founded.insert(proposal.plan.cluster);
            }
            sent.push((me, acceptor_state.clone()));
        }
        founded
    }

    #[test]
    fn there_is_never_more_than_one_cluster() {
        let counts: Vec<usize> = (0..300).map(|seed| found(seed).len()).collect();
        assert_eq!(counts.iter().position(|count| *count > 1), None, "the seed with two clusters");
        assert!(counts.contains(&1), "no cluster is ever founded, so this tests nothing");
    }

    /// The first of three nodes founds a cluster with the help of the second, which then helps the third. Returns both
    /// clusters.
    fn found_twice(forgets: bool) -> [ClusterId; 2] {
        let mut ids = [1, 2, 3].map(|seed| NodeId::random(&mut Rng::new(seed)));
        ids.sort_unstable();
        let mut helper = AcceptorState::default();
        [ids[0], ids[2]].map(|proposer| {
            let mut ours = AcceptorState::default();
            ours.begin(proposer);
            let cluster = ClusterId::of(proposer.start()).expect("it is random");
            let plan = || Plan { cluster, shards: vec![ids.into()] };
            let is_quorum = |nodes: &BTreeSet<NodeId>| nodes.len() > 1;
            helper.hear(&ours);
            let acceptor_states = BTreeMap::from([(proposer, ours.clone()), (ids[1], helper.clone())]);
            assert!(ours.propose(proposer, &acceptor_states, is_quorum, plan));
            helper.hear(&ours);
            let acceptor_states = BTreeMap::from([(proposer, ours), (ids[1], helper.clone())]);
            if forgets {
                helper = AcceptorState::default();
            }
            chosen(&acceptor_states, is_quorum).expect("both have accepted it").plan.cluster
        })
    }

    #[test]
    fn a_second_proposer_repeats_the_plan_of_the_first_unless_a_node_forgets_its_acceptor_state() {
        let [first, second] = found_twice(false);
        assert_eq!(first, second);
        let [first, second] = found_twice(true);
        assert_ne!(first, second);
    }
}
