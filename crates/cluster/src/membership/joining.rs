//! Nodes with the same configuration find each other by `cluster-join`, in any order, and form one cluster.
//!
//! **Searching.** A node that belongs to no cluster, or has no link to a majority of its voters, asks the driver for
//! the addresses of the seeds again and again, and greets each. So new nodes meet, and old nodes that all have new
//! addresses find each other by their IDs. The first message to a seed is a PING: only after the answer has shown that
//! no stranger uses the address, a MEET follows.
//!
//! **Seeds that have lost their directories** know no member, and would found a second cluster. So the members keep
//! greeting their seeds, and a new node waits for such a greeting before it founds anything. It greets the member in
//! turn. A member invites no node itself, because an operator may have removed that one.
//!
//! **Founding.** New nodes that know no cluster agree on a plan (`bootstrap`). For that they need a quorum:
//!
//! - more than half of the expected nodes. These are `cluster-shards` primaries with `cluster-replicas` replicas each,
//!   or more if the names in `cluster-join` have more addresses. Those at which one node answers count once;
//! - nodes at more than half of the words in `cluster-join`. So the halves of a partition can't both found a cluster,
//!   however many nodes there are.
//!
//! A silent address may be another node, or another network card of a known one. But a word stands for one node if it is
//! an IP address, or that node's `cluster-announce-hostname`. Every quorum shares a node with a majority of such words. So
//! silent addresses don't count against that majority.
//!
//! A quorum of nodes may have lost their directories while the others are down. So with a profile, no ballot begins before all planned
//! nodes are there and new. Without one, `second_founding` finds the two clusters when they meet.
//!
//! **Joining later.** If any of the new nodes learns of a cluster, all of them join that one. A node that is in no plan
//! becomes an empty primary, and waits for its task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::Mono;

use crate::bus::packet::{Extension, Header, Heartbeat};
use crate::cluster::Cluster;
use crate::event::{Event, MemberEvent};
use crate::id::LinkId;
use crate::interface::{Output, Seed};
use crate::membership::bootstrap::{self, AcceptorState, MEMBERS_MAX, Plan};
use crate::membership::placement;
use crate::node::{Contact, Node};
use crate::nodes::Count;
use crate::problems::MOST_NAMED;
use crate::timers::{
    BALLOT_TIME, CALM_SEARCH_PERIOD, FOUNDING_REMINDER, FOUNDING_WAIT, GREETING_TIME, PLAN_LIFE, REJOIN_PERIOD,
    SEARCH_PERIOD,
};
use crate::{Address, ClusterId, Epoch, NodeId, Slots};

#[derive(Debug, Default)]
pub(crate) struct Joining {
    pub(crate) acceptor_state: AcceptorState,
    seeds: Vec<Seed>,
    /// The nodes that have answered at the seeds' addresses, by IP and bus port.
    found: BTreeMap<(Arc<str>, u16), NodeId>,
    asked_at: Option<Mono>,
    /// Since when there have been enough nodes for a cluster.
    enough_since: Option<Mono>,
    /// This node proposes no cluster earlier.
    listens_until: Mono,
    /// When the log says next that this node has no cluster.
    next_reminder: Mono,
    /// This node begins no ballot earlier.
    next_ballot: Mono,
    /// When this node learned that its plan has become a cluster.
    founded_at: Option<Mono>,
    /// This node has taken its place in the new cluster.
    has_place: bool,
    /// This node has learned its own address since it started.
    knows_address: bool,
    /// Since when only its keys have kept this node from founding a cluster.
    holds_keys_since: Option<Mono>,
    /// The log says so.
    is_told: bool,
    /// An operator has reset this node. It stays alone until the next order or restart.
    is_dismissed: bool,
}

impl Joining {
    pub(crate) fn of(acceptor_state: AcceptorState, now: Mono) -> Joining {
        Joining {
            acceptor_state,
            listens_until: now + GREETING_TIME,
            next_reminder: now + FOUNDING_WAIT,
            ..Joining::default()
        }
    }

    pub(crate) fn dismissed() -> Joining {
        Joining { is_dismissed: true, ..Joining::default() }
    }
}

impl Cluster {
    /// Runs at each tick.
    pub(crate) fn tend_joining(&mut self) {
        if self.config.seeds == 0 || self.joining.is_dismissed {
            return;
        }
        let now = self.now.mono;
        if self.is_search_due() {
            self.joining.asked_at = Some(now);
            self.push(Output::FindSeeds);
        }
        if self.may_found() {
            self.tend_bootstrap();
            if now >= self.joining.next_reminder
                && let Some(why) = self.founding_problem()
            {
                self.joining.next_reminder = now + FOUNDING_REMINDER;
                self.announce(Event::Member(MemberEvent::Waits(why)));
            }
        } else if self.is_alone() {
            let since = *self.joining.holds_keys_since.get_or_insert(now);
            if now.since(since) >= FOUNDING_WAIT && !std::mem::replace(&mut self.joining.is_told, true) {
                self.announce(Event::Member(MemberEvent::HoldsKeys));
            }
        }
        self.tend_plan();
    }

    // ---- searching --------------------------------------------------------------------------------------

    /// Whether this node belongs to no cluster, or has no link to a majority of its voters.
    fn is_lost(&self) -> bool {
        let is_in_reach = |node: &&Node| node.is_voter() && (node.id == self.me || node.is_linked());
        self.membership.cluster.is_none() || self.nodes.iter().filter(is_in_reach).count() < self.majority()
    }

    fn is_search_due(&self) -> bool {
        let Some(since) = self.joining.asked_at.map(|at| self.now.mono.since(at)) else { return true };
        if self.config.has(crate::config::Planted::IgnoresSeeds) && !self.is_lost() {
            return false;
        }
        let misses_some = || {
            self.nodes.count(Count::Unwell) > 1 || self.has_unresolved_seed() || self.silent_seeds().next().is_some()
        };
        since >= CALM_SEARCH_PERIOD || (since >= SEARCH_PERIOD && (self.is_lost() || misses_some()))
    }

    fn has_unresolved_seed(&self) -> bool {
        BTreeSet::from_iter(self.joining.seeds.iter().map(|seed| seed.word)).len() < self.config.seeds
    }

    /// The seeds' addresses at which this node has no link to a known node.
    fn silent_seeds(&self) -> impl Iterator<Item = &Address> {
        let answers = |id: NodeId| id == self.me || self.nodes[id].is_linked();
        let addresses = self.joining.seeds.iter().map(|seed| &seed.address);
        addresses.filter(move |address| !self.node_at(address).is_some_and(answers))
    }

    pub(crate) fn on_seeds(&mut self, seeds: Vec<Seed>) {
        self.joining.found.retain(|(ip, port), _| {
            seeds.iter().any(|seed| seed.address.ip.as_ref() == Some(ip) && seed.address.bus_port == *port)
        });
        self.joining.seeds = seeds;
        for address in self.silent_seeds().cloned().collect::<Vec<_>>() {
            self.greet(address, Contact::Seed);
        }
    }

    /// A PING has come. If a member of a cluster greets this new node as its seed, this node joins that cluster.
    pub(crate) fn note_greeting(&mut self, link: LinkId, header: &Header) {
        let Some(identity) = header.identity.filter(|identity| identity.cluster.is_some()) else { return };
        if self.membership.cluster.is_some() || !self.may_found() {
            return;
        }
        self.joining.listens_until = self.now.mono + GREETING_TIME;
        // A PING for another node only shows that our address was once that node's.
        if identity.to.is_none()
            && let Some(address) = self.address_of(link, header)
        {
            self.greet(address, Contact::Seed);
        }
    }

    /// A node has answered our ping. It accepts a MEET only if it can connect to this node within the time of a handshake, so the MEET
    /// is repeated until it has.
    pub(crate) fn repeat_meet(&mut self, sender: NodeId, header: &Header) {
        // After a restart, nodes.conf has the seeds, and no handshake with them begins.
        let is_new = self.membership.cluster.is_none() && !self.joining.is_dismissed;
        let is_due = match self.nodes[sender].met_at {
            Some(at) => self.now.mono.since(at) >= REJOIN_PERIOD,
            None => is_new && self.is_seed(&self.nodes[sender].address),
        };
        if is_due && !self.has_met_us(header) {
            self.send_heartbeat(sender, Heartbeat::Meet);
        }
    }

    /// The packets of Redis and Valkey don't tell, so they get only one MEET.
    pub(crate) fn has_met_us(&self, header: &Header) -> bool {
        header.identity.is_none_or(|identity| self.is_for_us(identity))
    }

    /// Why this node has no cluster yet, as a sentence without its subject.
    pub fn founding_problem(&self) -> Option<String> {
        if !self.may_found() {
            return None;
        }
        let found = self.acceptor_states().len();
        let expected = self.expected();
        let mut text = format!("has no cluster yet: {found} of {expected} expected nodes are there");
        let silent = Vec::from_iter(self.silent_seeds().take(MOST_NAMED).map(Address::to_text)).join(", ");
        if !silent.is_empty() {
            text += &format!(". No node answers at {silent} of cluster-join. Start it, or compare cluster-secret");
        } else if self.has_unresolved_seed() {
            text += ". A name in cluster-join has no address";
        } else if found < expected {
            text += ". Start more nodes, or lower cluster-shards or cluster-replicas";
        }
        Some(text)
    }

    /// Whether this node's name in `cluster-join` leads only to another node, as a sentence without its subject.
    pub(crate) fn name_problem(&self) -> Option<String> {
        let me = self.myself();
        let is_my_word = |seed: &&Seed| {
            let has_my_name = seed.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&me.hostname));
            has_my_name && seed.address.bus_port == me.address.bus_port
        };
        let seeds = self.joining.seeds.iter().filter(is_my_word);
        let bearers = BTreeSet::from_iter(seeds.filter_map(|seed| self.node_at(&seed.address)));
        let other = bearers.first().filter(|_| !bearers.contains(&self.me))?;
        Some(format!(
            "has the name {name}, which leads to {}, so clients that use names miss this host. If it runs with the directory of \
             {name}, copy the files of its own directory over those, and restart it. Otherwise correct the address of {name}",
            self.name_of(*other),
            name = me.hostname
        ))
    }

    pub(crate) fn is_seed(&self, address: &Address) -> bool {
        self.joining.seeds.iter().any(|seed| seed.address.ip == address.ip && seed.address.bus_port == address.bus_port)
    }

    /// The node at an address: the one that has answered there, otherwise the one that is expected there.
    fn node_at(&self, address: &Address) -> Option<NodeId> {
        let ip = address.ip.as_ref()?;
        let is_there = |id: &&NodeId| **id == self.me || self.nodes.get(**id).is_some_and(Node::is_linked);
        let has_place = |node: &&Node| {
            !node.is_in_handshake() && node.address.bus_port == address.bus_port && node.address.ip.as_ref() == Some(ip)
        };
        let answered = self.joining.found.get(&(ip.clone(), address.bus_port)).filter(is_there).copied();
        answered.or_else(|| self.nodes.iter().find(has_place).map(|node| node.id))
    }

    /// A node has answered at the address of a seed. Returns whether this is news of a node of our cluster.
    pub(crate) fn note_seed(&mut self, address: &Address, header: &Header) -> bool {
        // DIFFERS: a node of Redis or Valkey at this address may belong to any cluster. An operator has to join it.
        if header.identity.is_none() || self.banned.contains_key(&header.sender) {
            return false;
        }
        if let Some(ip) = address.ip.clone() {
            self.joining.found.insert((ip, address.bus_port), header.sender);
        }
        // A linked node may have several addresses, and keeps the one that works.
        let is_wanted = self.nodes.get(header.sender).map_or_else(|| self.is_lost(), |node| !node.is_linked());
        header.sender != self.me && is_wanted
    }

    /// Whether the address in nodes.conf may be out of date. True once after each start.
    pub(crate) fn may_have_moved(&mut self) -> bool {
        !std::mem::replace(&mut self.joining.knows_address, true)
    }

    // ---- founding ---------------------------------------------------------------------------------------

    /// Whether this node belongs to no cluster, and knows none that it could join.
    fn is_alone(&self) -> bool {
        let has_cluster = |node: &Node| node.identity.is_some_and(|identity| identity.cluster.is_some());
        let is_free = self.membership.cluster.is_none() && self.voter_count() == 0 && self.myself().is_primary();
        is_free && !self.nodes.iter().any(has_cluster)
    }

    /// Whether this node takes part in founding a cluster. It must not lose keys by that.
    fn may_found(&self) -> bool {
        self.config.seeds > 0 && !self.joining.is_dismissed && !self.status.has_data && self.is_alone()
    }

    /// Number of nodes that are expected to found the cluster.
    fn expected(&self) -> usize {
        // A node may have an address of either kind.
        let count = |is_ipv6: bool| {
            let mut nodes = BTreeSet::new();
            let mut silent = BTreeSet::new();
            for Seed { address, .. } in &self.joining.seeds {
                let Some(ip) = address.ip.as_deref().filter(|ip| ip.contains(':') == is_ipv6) else { continue };
                match self.node_at(address) {
                    Some(node) => nodes.insert(node),
                    None => silent.insert((ip, address.bus_port)),
                };
            }
            nodes.len() + silent.len()
        };
        self.planned().max(count(false)).max(count(true))
    }

    fn planned(&self) -> usize {
        self.config.shards * (1 + self.config.replicas)
    }

    /// Whether the seed's word stands for the node at its address, and for no other.
    fn names_one_node(&self, seed: &Seed) -> bool {
        let Some(name) = &seed.name else { return true };
        let mut bearers = self.nodes.iter().filter(|node| name.eq_ignore_ascii_case(&node.hostname));
        bearers.next().is_some_and(|node| Some(node.id) == self.node_at(&seed.address)) && bearers.next().is_none()
    }

    /// Whether these nodes can decide for all. Two such sets have a node in common.
    fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_theirs = |seed: &&Seed| self.node_at(&seed.address).is_some_and(|node| nodes.contains(&node));
        let theirs = Vec::from_iter(self.joining.seeds.iter().filter(is_theirs));
        let words = BTreeSet::from_iter(theirs.iter().map(|seed| seed.word));
        if self.config.has(crate::config::Planted::FoundsWithHalf) {
            return nodes.len() * 2 >= self.expected();
        }
        let own_words =
            BTreeSet::from_iter(theirs.iter().filter(|seed| self.names_one_node(seed)).map(|seed| seed.word));
        let expected = if own_words.len() * 2 > self.config.seeds { self.planned() } else { self.expected() };
        nodes.len() * 2 > expected && words.len() * 2 > self.config.seeds
    }

    /// Whether these nodes are as many as planned, and no word of `cluster-join` may stand for another one.
    fn are_all_planned(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_theirs = |seed: &&Seed| self.node_at(&seed.address).is_some_and(|node| nodes.contains(&node));
        let words = BTreeSet::from_iter(self.joining.seeds.iter().filter(is_theirs).map(|seed| seed.word));
        words.len() == self.config.seeds && nodes.len() >= self.planned()
    }

    /// The acceptor states of all new nodes in reach, with ours.
    fn acceptor_states(&self) -> BTreeMap<NodeId, AcceptorState> {
        let is_new = |node: &&Node| {
            let has_none = node.identity.is_some_and(|identity| identity.cluster.is_none());
            has_none && node.is_linked() && node.is_fine() && !node.is_in_handshake()
        };
        let others = self.nodes.iter().filter(is_new).filter_map(|node| Some((node.id, node.acceptor_state.clone()?)));
        others.chain([(self.me, self.joining.acceptor_state.clone())]).collect()
    }

    /// Founds the cluster if a quorum has accepted a plan. The first of the new nodes in reach leads the agreement.
    fn tend_bootstrap(&mut self) {
        let acceptor_states = self.acceptor_states();
        let nodes: BTreeSet<NodeId> = acceptor_states.keys().copied().collect();
        if let Some(chosen) = bootstrap::chosen(&acceptor_states, |nodes| self.is_quorum(nodes)) {
            let cluster = chosen.plan.cluster;
            let shards = chosen.plan.shards.len();
            self.joining.acceptor_state = AcceptorState { promised: Some(chosen.ballot), accepted: Some(chosen) };
            self.announce(Event::Member(MemberEvent::Founded { cluster, shards }));
            self.join_cluster(cluster);
            return self.tell_proposers(&nodes);
        }
        let me = self.me;
        let now = self.now.mono;
        if nodes.first() != Some(&me) || self.with_data(&nodes).count() < self.config.shards || !self.is_quorum(&nodes)
        {
            self.joining.enough_since = None;
            return;
        }
        let waits_for = now.since(*self.joining.enough_since.get_or_insert(now));
        let lacks_replicas = self.with_data(&nodes).count() < self.planned();
        if (nodes.len() < self.expected() || lacks_replicas) && waits_for < FOUNDING_WAIT {
            return;
        }
        if now < self.joining.listens_until || (self.config.founds_with_all && !self.are_all_planned(&nodes)) {
            return;
        }
        let mut acceptor_state = self.joining.acceptor_state.clone();
        let has_changed = if now >= self.joining.next_ballot {
            self.postpone_ballot();
            acceptor_state.begin(me);
            true
        } else {
            let cluster = ClusterId::random(&mut self.rng);
            acceptor_state.propose(me, &acceptor_states, |nodes| self.is_quorum(nodes), || self.plan(cluster, &nodes))
        };
        if has_changed {
            self.joining.acceptor_state = acceptor_state;
            self.tell_proposers(&nodes);
        }
    }

    /// The nodes that are no witnesses.
    fn with_data(&self, nodes: &BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> {
        let is_witness = |id: NodeId| if id == self.me { self.is_witness() } else { self.nodes[id].is_witness() };
        nodes.iter().copied().filter(move |id| !is_witness(*id))
    }

    fn postpone_ballot(&mut self) {
        let random = Duration::from_micros(self.rng.below(BALLOT_TIME.as_micros() as u64));
        self.joining.next_ballot = self.now.mono + BALLOT_TIME + random;
    }

    /// Sends our acceptor state to these nodes, when it is on disk.
    fn tell_proposers(&mut self, nodes: &BTreeSet<NodeId>) {
        self.persist();
        let me = self.me;
        for node in nodes.iter().filter(|node| **node != me) {
            self.send_heartbeat(*node, Heartbeat::Pong);
        }
    }

    /// Gives each node its place. The copies of a shard are in different zones, if that is possible.
    fn plan(&self, cluster: ClusterId, nodes: &BTreeSet<NodeId>) -> Plan {
        let nodes: Vec<NodeId> = self.with_data(nodes).take(MEMBERS_MAX).collect();
        let zones = self.zones();
        let zones: Vec<String> = nodes.iter().map(|node| zones[node].to_string()).collect();
        let placement::Roles { leading, following } =
            placement::roles_of_some(&zones, self.config.shards, self.planned());
        let shard = |primary: &usize| {
            let replicas = following.iter().filter(|(_, of)| of == primary);
            let places = std::iter::once(*primary).chain(replicas.map(|(replica, _)| *replica));
            places.map(|node| nodes[node]).collect::<Vec<NodeId>>()
        };
        Plan { cluster, shards: leading.iter().map(shard).collect() }
    }

    /// The acceptor state in a heartbeat to `to`. Nodes of the same cluster need none.
    pub(crate) fn acceptor_state_for(&self, to: &Node) -> Option<Extension> {
        let ours = self.membership.cluster;
        let is_due = match ours {
            None => self.may_found(),
            Some(_) => {
                let is_inside = to.identity.is_some_and(|identity| identity.cluster == ours);
                self.joining.acceptor_state.accepted.is_some() && !is_inside
            }
        };
        is_due.then(|| Extension::AcceptorState(self.joining.acceptor_state.clone()))
    }

    /// Processes what only our own nodes tell in a heartbeat.
    pub(crate) fn note_newcomer(&mut self, sender: NodeId, extensions: &[Extension]) {
        for extension in extensions {
            match extension {
                Extension::Zone(zone) => {
                    let node = self.node_mut(sender);
                    node.zone.clone_from(zone);
                    node.machine.clear();
                }
                Extension::Machine(name) => self.node_mut(sender).machine.clone_from(name),
                Extension::AbsentVoters(absent) => self.node_mut(sender).absent_voters = Some(absent.clone()),
                Extension::AcceptorState(acceptor_state) => self.note_acceptor_state(sender, acceptor_state),
                _ => {}
            }
        }
    }

    fn note_acceptor_state(&mut self, sender: NodeId, acceptor_state: &AcceptorState) {
        self.node_mut(sender).acceptor_state = Some(acceptor_state.clone());
        let ours = self.membership.cluster;
        let founded = acceptor_state.accepted.as_ref().filter(|accepted| Some(accepted.plan.cluster) == ours);
        if let Some(founded) = founded {
            // The sender belongs to a cluster that this node has just joined, and this is its plan.
            if !self.joining.has_place {
                self.joining.acceptor_state =
                    AcceptorState { promised: Some(founded.ballot), accepted: Some(founded.clone()) };
                self.is_conf_dirty = true;
                self.tend_plan();
            }
        } else if self.may_found() && self.joining.acceptor_state.hear(acceptor_state) {
            self.postpone_ballot();
            let proposer = self.joining.acceptor_state.promised.and_then(|ballot| self.known(ballot.by));
            self.tell_proposers(&proposer.into_iter().collect());
        }
    }

    // ---- the new cluster --------------------------------------------------------------------------------

    /// Whether no other node can know more about the deployment: this one has just founded it, or waits with its keys for an operator.
    pub fn is_origin(&self) -> bool {
        let is_our_plan =
            |plan: &Plan| Some(plan.cluster) == self.membership.cluster && plan.place_of(self.me).is_some();
        let has_founded =
            self.joining.acceptor_state.accepted.as_ref().is_some_and(|accepted| is_our_plan(&accepted.plan));
        has_founded || (self.joining.is_told && self.status.has_data && self.is_alone())
    }

    /// Takes this node's place in a new cluster, and forgets the plan after a while.
    fn tend_plan(&mut self) {
        let now = self.now.mono;
        let Some(bootstrap::Proposal { plan, .. }) = self.joining.acceptor_state.accepted.as_ref() else { return };
        if self.membership.cluster != Some(plan.cluster) {
            return;
        }
        let founded_at = *self.joining.founded_at.get_or_insert(now);
        if !self.joining.has_place {
            let plan = plan.clone();
            self.joining.has_place = self.take_place(&plan);
        } else if now.since(founded_at) >= PLAN_LIFE {
            self.joining.acceptor_state = AcceptorState::default();
            self.is_conf_dirty = true;
        }
    }

    /// Returns false if this node doesn't know its primary yet.
    fn take_place(&mut self, plan: &Plan) -> bool {
        let Some((shard, primary)) = plan.place_of(self.me) else { return true };
        if !self.myself().is_primary() || !self.myself().slots.is_empty() {
            return true;
        }
        if primary == self.me {
            self.lead_shard(shard, plan.shards.len());
            return true;
        }
        let Some(primary) = self.known(primary) else { return false };
        // If this node comes late, another one may lead the shard by now.
        let leader = self.nodes[primary].primary().and_then(|leader| self.known(leader)).unwrap_or(primary);
        self.follow(leader);
        self.persist_and_tell();
        true
    }

    /// Claims the slots of a shard that no other node has. Each later claim has a greater epoch.
    fn lead_shard(&mut self, shard: usize, count: usize) {
        let (first, last) = placement::shares(count)[shard];
        let slots = Slots::of_range(first, last);
        let free = slots.without(&self.nodes.owned(&slots));
        if free.is_empty() {
            return;
        }
        let epoch = Epoch(shard as u64 + 1);
        let me = self.myself_mut();
        me.config_epoch = me.config_epoch.max(epoch);
        self.current_epoch = self.current_epoch.max(Epoch(count as u64));
        self.assign_slots(&free, Some(self.me));
        self.persist_and_tell();
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Machine as _, Now};

    use super::*;
    use crate::bus::packet::{Body, Identity, Packet};
    use crate::fixture::{NOW, empty_primary, header, id, started};
    use crate::{Config, Input, SavedNode};

    /// A new node has restarted. It reaches its seed, which can't connect to it.
    #[test]
    fn a_new_node_sends_meet_until_its_seed_knows_it() {
        let address = Address { ip: Some("10.0.0.2".into()), ..header(2).address };
        let nodes = vec![empty_primary(1), SavedNode { address: address.clone(), ..empty_primary(2) }];
        let mut machine = started(Config { seeds: 1, ..Config::default() }, nodes);
        machine.tend_links(&[machine.nodes.place(id(2)).unwrap()]);
        let link = machine.nodes[id(2)].link.unwrap().id;
        machine.handle(NOW, Input::Connected { link, local: "10.0.0.1".into() });
        machine.handle(NOW, Input::Seeds(vec![Seed { word: 0, name: None, address }]));
        let mut meets_after = |millis: u64, knows_us: bool| {
            let to = knows_us.then(|| id(1).start());
            let identity = Some(Identity { cluster: ClusterId::of(5), to, ..Identity::default() });
            let pong = Body::Heartbeat { kind: Heartbeat::Pong, entries: Vec::new(), extensions: Vec::new() };
            let packet = Packet::new(Header { identity, ..header(2) }, pong);
            let now = Now { mono: NOW.mono + Duration::from_millis(millis), ..NOW };
            machine.handle(now, Input::Received { link, packet });
            let is_meet = |packet: &Packet| matches!(packet.body, Body::Heartbeat { kind: Heartbeat::Meet, .. });
            let outputs = Vec::from_iter(std::iter::from_fn(|| machine.poll_output()));
            outputs.iter().any(|output| matches!(output, Output::Send { packet, .. } if is_meet(packet)))
        };
        assert!(meets_after(0, false));
        assert!(!meets_after(1, false), "each answer would cause the next MEET");
        assert!(meets_after(2000, false));
        assert!(!meets_after(4000, true));
        assert!(!meets_after(6000, false), "an operator has removed it");
    }
}
