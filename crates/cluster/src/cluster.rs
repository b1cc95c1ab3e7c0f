//! The machine: the state of this node, its inputs, and what follows from each input.
//!
//! The modules mark changes by flags: `is_conf_dirty` (nodes.conf must be written now), `has_unsaved_news` (it must be written by the
//! next tick) and `is_map_dirty` (the slot map may change). At the end of each `handle`, `settle` derives the consequences:
//! cluster_state, the primary to follow, the published map and nodes.conf. So no module can forget them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_stdx::{CopyEnd, Machine, Mono, Now, Rng};

use crate::balance::driver::Balance;
use crate::bus::links::{Counts, Inbound};
use crate::bus::messages::Messages;
use crate::config::Config;
use crate::event::Event;
use crate::failover::data_port::DataPorts;
use crate::failover::election::Election;
use crate::failover::health::HealthCheck;
use crate::failover::isolation::Isolation;
use crate::failover::manual::Manual;
use crate::failover::quick::Quick;
use crate::failover::restart::Restart;
use crate::id::LinkId;
use crate::interface::{Consent, Input, Output, ReplicaStatus, Timer};
use crate::membership::identity::Membership;
use crate::membership::joining::Joining;
use crate::membership::rejoining::Rejoining;
use crate::membership::retirement::Retirement;
use crate::node::{Node, Role, Stream};
use crate::nodes::{Count, Nodes};
use crate::nodes_conf::NodesConf;
use crate::slots::export::SlotExport;
use crate::slots::import::Claimed;
use crate::slots::map::Map;
use crate::slots::reshard::Reshard;
use crate::slots::transfer::{TransferId, TransferView};
use crate::state::State;
use crate::timers::{RANDOM_PING_PERIOD, TICK};
use crate::{Address, DataOrigin, Epoch, NodeId, SavedNode, ShardId, Slots, text};

/// A primary, with the address at which replication reaches it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Followed {
    node: NodeId,
    ip: Arc<str>,
    port: u16,
}

/// The state machine of a node.
pub struct Cluster {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    pub(crate) now: Now,
    pub(crate) me: NodeId,
    /// Tells this process from others with its ID; see `rivals`.
    pub(crate) run: u32,
    pub(crate) membership: Membership,
    pub(crate) joining: Joining,
    pub(crate) rejoining: Rejoining,
    pub(crate) retirement: Retirement,
    pub(crate) restart: Restart,
    pub(crate) nodes: Nodes,
    /// A node that keeps this one from its vote; see `voters`.
    pub(crate) stranger: Option<NodeId>,
    /// Slots that their owner's own heartbeat does not claim; see `claims`.
    pub(crate) unclaimed: Slots,
    pub(crate) migrating: BTreeMap<u16, NodeId>,
    pub(crate) importing: BTreeMap<u16, NodeId>,
    /// Slots of other shards whose keys are out of date here; see [`crate::SlotStates`].
    pub(crate) dirty: Slots,
    pub(crate) reshard: Reshard,
    /// The origin of this node's data. It matters for replicas.
    pub(crate) data: DataOrigin,
    /// Exports: slots that move to another primary with all their keys.
    pub(crate) exports: BTreeMap<TransferId, SlotExport>,
    /// Imports: slots that come from another primary with all their keys.
    pub(crate) imports: BTreeMap<TransferId, TransferView>,
    pub(crate) requested: BTreeMap<TransferId, crate::slots::transfer::Requested>,
    /// Ended imports whose source has not shown yet that it knows the new owner.
    pub(crate) claimed: BTreeMap<TransferId, Claimed>,
    /// Ended migrations, the latest first.
    pub(crate) ended: VecDeque<TransferView>,
    /// Exports for which `settle` must push [`Output::HoldSlots`].
    pub(crate) holds_due: Vec<TransferId>,
    /// `settle` must push [`Output::ResumeWrites`].
    pub(crate) resumes_writes: bool,
    /// This node replaces a primary and has its whole stream.
    pub(crate) has_whole_stream: bool,
    /// Slots whose keys must be deleted once the published map shows the new owners.
    pub(crate) drops_due: Slots,
    pub(crate) current_epoch: Epoch,
    pub(crate) last_vote_epoch: Epoch,
    pub(crate) inbound: BTreeMap<LinkId, Inbound>,
    /// The nodes at the other ends of the links that this node made.
    pub(crate) links: BTreeMap<LinkId, NodeId>,
    pub(crate) next_link: u64,
    pub(crate) messages: Messages,
    pub(crate) state: State,
    pub(crate) election: Election,
    pub(crate) manual: Manual,
    /// Forgotten nodes, and until when they may not come back.
    pub(crate) banned: BTreeMap<NodeId, Mono>,
    pub(crate) status: ReplicaStatus,
    pub(crate) stream: Stream,
    pub(crate) health_check: HealthCheck,
    pub(crate) data_ports: DataPorts,
    pub(crate) isolation: Isolation,
    pub(crate) quick: Quick,
    pub(crate) balance: Balance,
    pub(crate) next_tick: Mono,
    /// When one of a few random nodes is pinged before its time.
    pub(crate) next_question: Mono,
    pub(crate) sent: Counts,
    pub(crate) received: Counts,
    /// This node's role, slots or promises have changed.
    pub(crate) is_conf_dirty: bool,
    /// Other nodes have changed. Such news come in crowds and may be written later: if a crash loses them, this node hears them
    /// again.
    pub(crate) has_unsaved_news: bool,
    pub(crate) is_map_dirty: bool,
    /// Roles or health may have changed since replicas were last counted.
    pub(crate) is_replica_count_stale: bool,
    /// The primary and its address that replication was told last.
    following: Option<Followed>,
    /// Set by CLUSTER REPLICATE or REJOIN. The next order to follow our primary carries it to replication.
    pub(crate) consent: Option<Consent>,
    /// Other nodes had all data of this one when it left its shard.
    pub(crate) has_left_covered: bool,
    published: Option<Arc<Map>>,
    out: VecDeque<Output>,
}

impl Cluster {
    /// Starts with the content of nodes.conf. Without it, the node is new and becomes a primary without slots. The driver must
    /// perform the first outputs at once.
    pub fn new(config: Config, saved: Option<NodesConf>, seed: u64, now: Now) -> Cluster {
        let mut rng = Rng::new(seed);
        let is_new = saved.is_none();
        let saved = saved.unwrap_or_else(|| fresh(&mut rng));
        let me = saved.nodes.iter().find(|node| node.flags.any(crate::NodeFlags::MYSELF));
        let me = me.expect("a file without this node is refused").clone();
        let mut machine = Cluster {
            state: State::starting(now.mono),
            config,
            rng,
            now,
            me: me.id,
            run: (seed as u32).max(1),
            membership: Membership::of(saved.cluster),
            joining: Joining::of(saved.acceptor_state.clone(), now.mono),
            rejoining: Rejoining::after_start(!is_new),
            retirement: Retirement::default(),
            restart: Restart::default(),
            nodes: Nodes::new(saved.nodes.iter().map(|node| Node::of_saved(node, now)).collect()),
            stranger: None,
            unclaimed: Slots::none(),
            migrating: me.migrating.into_iter().collect(),
            importing: me.importing.into_iter().collect(),
            dirty: Slots::none(),
            reshard: Reshard::default(),
            data: saved.data,
            exports: BTreeMap::new(),
            imports: BTreeMap::new(),
            requested: BTreeMap::new(),
            claimed: BTreeMap::new(),
            ended: VecDeque::new(),
            holds_due: Vec::new(),
            resumes_writes: false,
            has_whole_stream: false,
            drops_due: Slots::none(),
            current_epoch: saved.current_epoch,
            last_vote_epoch: saved.last_vote_epoch,
            inbound: BTreeMap::new(),
            links: BTreeMap::new(),
            next_link: 0,
            messages: Messages::default(),
            election: Election::default(),
            manual: Manual::None,
            banned: BTreeMap::new(),
            status: ReplicaStatus::default(),
            stream: Stream::default(),
            data_ports: DataPorts::default(),
            health_check: HealthCheck::default(),
            isolation: Isolation::default(),
            quick: Quick::default(),
            balance: Balance::new(saved.balance, now.mono),
            next_tick: now.mono + TICK,
            next_question: now.mono + RANDOM_PING_PERIOD,
            sent: Counts::default(),
            received: Counts::default(),
            is_conf_dirty: true,
            has_unsaved_news: false,
            is_map_dirty: true,
            is_replica_count_stale: true,
            following: None,
            consent: None,
            has_left_covered: false,
            published: None,
            out: VecDeque::new(),
        };
        machine.resume(saved, is_new);
        machine
    }

    /// Restores the part of nodes.conf that needs a machine, and derives the first outputs.
    fn resume(&mut self, saved: NodesConf, is_new: bool) {
        self.adopt_saved_slots(&saved.nodes);
        self.nodes.change_all(|node| {
            node.has_vote = saved.voters.contains(&node.id);
            node.has_saved_keys = saved.savers.contains(&node.id);
            node.last_write = saved.last_writes.iter().copied().find(|last_write| last_write.primary == node.id);
        });
        // Some may be slots of our own, which we may still lose to an earlier claim.
        self.dirty = saved.dirty;
        self.adopt_saved_grants(saved.granted);
        self.adopt_saved_claims(saved.claimed);
        let former_address = self.myself().address.clone();
        self.adopt_announcement();
        self.reshard.wants_occupied = self.myself().is_primary();
        self.reshard.has_just_loaded = self.myself().is_primary();
        match is_new {
            true => self.announce(Event::NewIdentity(self.me)),
            false => self.note_restart(former_address),
        }
        self.settle();
    }

    /// Restores the owners of the slots. If two nodes claim a slot, the greater epoch wins.
    fn adopt_saved_slots(&mut self, saved: &[SavedNode]) {
        let mut claims: Vec<&SavedNode> = saved.iter().filter(|node| !node.slots.is_empty()).collect();
        claims.sort_by_key(|node| (std::cmp::Reverse(node.config_epoch), node.id));
        let mut taken = Slots::none();
        for node in claims {
            self.assign_slots(&node.slots.without(&taken), Some(node.id));
            taken = taken.union(&node.slots);
        }
        self.current_epoch = self.current_epoch.max(self.nodes.greatest_epoch());
    }

    /// Copies the announced addresses and names from the configuration.
    fn adopt_announcement(&mut self) {
        let announce = self.config.announce.clone();
        let no_failover = self.config.no_failover;
        let me = self.myself_mut();
        me.address = Address {
            ip: announce.ip.or(me.address.ip.take()),
            port: announce.port,
            second_port: announce.second_port,
            bus_port: announce.bus_port,
        };
        me.client = announce.client;
        me.hostname = announce.hostname;
        // Any other name could not be read from nodes.conf again.
        let is_readable = text::node_name(announce.human_name.as_bytes()).is_some();
        me.human_name = if is_readable { announce.human_name } else { String::new() };
        me.zone = crate::zones::bus_name(&announce.zone);
        me.machine = crate::zones::bus_name(&announce.machine);
        let lasting = crate::NodeFlags::EXTENSIONS.and(crate::NodeFlags::LIGHT_PUBLISH);
        me.told = lasting.and_if(no_failover, crate::NodeFlags::NO_FAILOVER);
        self.note_moved();
    }

    // ---- state ------------------------------------------------------------------------------------------

    pub fn id(&self) -> NodeId {
        self.me
    }

    /// `None` until this node is in a cluster that has an ID.
    pub fn cluster_id(&self) -> Option<crate::ClusterId> {
        self.membership.cluster
    }

    /// Whether this node's offset is comparable with those of its primary and the other replicas.
    pub(crate) fn has_history(&self) -> bool {
        self.data == DataOrigin::Primary || self.config.has(crate::config::Planted::ComparesHistories)
    }

    /// Whether this node holds the data of another shard, which it belonged to before.
    pub fn has_foreign_data(&self) -> bool {
        self.data == DataOrigin::OtherShard && !self.has_history()
    }

    /// Whether this replica may change shards by itself: it has no data of its shard, or gets the stream of a primary that serves.
    pub(crate) fn has_spare_copy(&self) -> bool {
        let serves = |primary: &Node| primary.is_fine() && !primary.is_preparing();
        let is_empty = !self.status.has_data && !self.status.is_loading;
        let is_fed = self.status.is_linked && self.has_history() && self.own_primary().is_some_and(serves);
        is_empty || is_fed || self.config.has(crate::config::Planted::MovesLastCopy)
    }

    /// Whether this node is in the sync set of its shard. A primary that lacks acknowledged writes never lets it sync.
    pub(crate) fn has_all_writes(&self) -> bool {
        self.status.is_member && !self.has_foreign_data()
    }

    pub fn is_replica(&self) -> bool {
        self.myself().is_replica()
    }

    /// Whether cluster_state is ok.
    pub fn is_ok(&self) -> bool {
        self.state.is_ok
    }

    pub(crate) fn myself(&self) -> &Node {
        &self.nodes[self.me]
    }

    pub(crate) fn myself_mut(&mut self) -> &mut Node {
        self.node_mut(self.me)
    }

    pub(crate) fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(id).expect("the caller has looked it up, and nodes go in one place only")
    }

    /// The primary that this node follows, if it is known.
    pub(crate) fn own_primary(&self) -> Option<&Node> {
        self.nodes.get(self.myself().primary()?)
    }

    /// The node whose slots this one serves or copies: itself, or its primary.
    pub(crate) fn shard_primary(&self) -> &Node {
        self.own_primary().unwrap_or_else(|| self.myself())
    }

    /// Number of primaries with slots.
    pub(crate) fn shard_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.leads_shard()).count()
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.nodes.count(Count::Voters)
    }

    /// Number of votes that make a majority.
    pub(crate) fn majority(&self) -> usize {
        self.voter_count() / 2 + 1
    }

    pub(crate) fn replicas(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.primary() == Some(primary))
    }

    pub(crate) fn owner(&self, slot: u16) -> Option<NodeId> {
        self.nodes.owner(slot).map(|node| node.id)
    }

    /// Whether `node` has all of these slots.
    pub(crate) fn owns(&self, node: NodeId, slots: &Slots) -> bool {
        self.nodes.get(node).is_some_and(|node| slots.are_in(&node.slots))
    }

    /// Assigns slots to `owner`, or to no node.
    pub(crate) fn assign_slots(&mut self, slots: &Slots, owner: Option<NodeId>) {
        let new = match owner {
            Some(owner) => slots.without(&self.nodes[owner].slots),
            None => self.nodes.owned(slots),
        };
        if new.is_empty() {
            return;
        }
        self.unclaimed = self.unclaimed.without(&new);
        let lost = self.myself().slots.intersection(&new);
        self.migrating.retain(|slot, _| !lost.has(*slot));
        if let Some(owner) = owner.filter(|owner| self.nodes[*owner].slots.is_empty()) {
            let others_have_some = self.nodes.iter().any(Node::is_replica);
            self.node_mut(owner).had_replicas |= others_have_some;
        }
        if owner == Some(self.me) {
            self.importing.retain(|slot, _| !new.has(*slot));
            self.dirty = self.dirty.without(&new);
        }
        self.nodes.assign(&new, owner);
        self.is_conf_dirty |= owner == Some(self.me) || !lost.is_empty();
        self.has_unsaved_news = true;
        self.is_map_dirty = true;
    }

    /// Makes this node a replica of `primary`.
    pub(crate) fn follow(&mut self, primary: NodeId) {
        let shard = self.nodes[primary].shard();
        if self.myself().primary() != Some(primary) {
            self.has_left_covered = if self.has_foreign_data() { self.has_left_covered } else { self.has_spare_copy() };
            let is_successor = self.nodes[primary].replaces == Some(self.shard_primary().id);
            let is_ours = is_successor || self.myself().shard() == shard;
            self.data = match (is_ours, self.data) {
                (true, DataOrigin::Primary | DataOrigin::EarlierPrimary) => DataOrigin::EarlierPrimary,
                _ => DataOrigin::OtherShard,
            };
        }
        let me = self.myself_mut();
        me.role = Role::Replica { of: Some(primary) };
        me.shard = Some(shard);
        // The data of another shard replace ours. In our own, this node may have to take over before it gets the slot states again.
        if self.data == DataOrigin::OtherShard {
            self.dirty = Slots::none();
        }
        self.leave_role();
    }

    /// Ends the failover and the moves key by key that belonged to this node's former role.
    pub(crate) fn leave_role(&mut self) {
        self.migrating.clear();
        self.importing.clear();
        self.end_manual();
        self.election = Election::default();
        self.note_own_change();
    }

    /// This node's role or slot states have changed: nodes.conf and clients need them at once.
    pub(crate) fn note_own_change(&mut self) {
        self.is_conf_dirty = true;
        self.is_map_dirty = true;
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        assert!(id != self.me, "a node never forgets itself");
        self.assign_slots(&self.nodes[id].slots.clone(), None);
        self.drop_link(id);
        if self.nodes.remove(id).is_some_and(|node| node.is_probe()) {
            return; // Neither nodes.conf nor clients know of a probe.
        }
        self.nodes.change_all(|other| {
            other.reports.remove(&id);
            if other.role == (Role::Replica { of: Some(id) }) {
                other.role = Role::Replica { of: None };
            }
        });
        self.migrating.retain(|_, to| *to != id);
        self.importing.retain(|_, from| *from != id);
        self.note_moved();
    }

    /// The address or a name of a node has changed: nodes.conf and clients need the new one.
    pub(crate) fn note_moved(&mut self) {
        self.nodes.note_moved();
        self.has_unsaved_news = true;
        self.is_map_dirty = true;
    }

    pub(crate) fn push(&mut self, output: Output) {
        self.out.push_back(output);
    }

    pub(crate) fn announce(&mut self, event: Event) {
        self.push(Output::Announce(event));
    }

    // ---- consequences -----------------------------------------------------------------------------------

    /// Writes nodes.conf to disk before any output that is pushed later.
    pub(crate) fn persist(&mut self) {
        self.is_conf_dirty = false;
        self.has_unsaved_news = false;
        let conf = self.to_conf();
        self.push(Output::Persist(Box::new(conf)));
    }

    /// Announces a change of this node's role, slots or vote to all nodes, once it is on disk.
    pub(crate) fn persist_and_tell(&mut self) {
        self.state.is_stale = true;
        self.persist();
        self.tell(|_| true);
    }

    /// The content of nodes.conf.
    pub fn to_conf(&self) -> NodesConf {
        let known = self.nodes.iter().filter(|node| !node.is_in_handshake());
        let mut nodes: Vec<SavedNode> = known.map(|node| node.to_saved(self.me)).collect();
        for node in &mut nodes {
            // The line of a replica shows the epoch of its primary.
            if let Some(primary) = node.primary.and_then(|primary| self.nodes.get(primary)) {
                node.config_epoch = primary.config_epoch;
            }
            if node.id == self.me {
                node.migrating = self.migrating.iter().map(|(&slot, &to)| (slot, to)).collect();
                node.importing = self.importing.iter().map(|(&slot, &from)| (slot, from)).collect();
            }
        }
        NodesConf {
            nodes,
            voters: self.nodes.ids(|node| node.has_vote),
            savers: self.replicas(self.me).filter(|node| node.has_saved_keys).map(|node| node.id).collect(),
            last_writes: self
                .nodes
                .iter()
                .filter(|node| node.id != self.me)
                .filter_map(|node| node.last_write)
                .collect(),
            cluster: self.membership.cluster,
            acceptor_state: self.joining.acceptor_state.clone(),
            current_epoch: self.current_epoch,
            last_vote_epoch: self.last_vote_epoch,
            granted: self.to_saved_grants(),
            claimed: self.to_saved_claims(),
            dirty: self.dirty.clone(),
            data: self.data,
            balance: self.balance.balancer.to_saved(),
        }
    }

    /// Derives all consequences of the changes.
    fn settle(&mut self) {
        if self.is_map_dirty || self.state.is_stale {
            self.is_replica_count_stale = true;
            self.tend_exports();
            self.tend_imports();
            self.tend_reshard();
        }
        self.update_state();
        if self.is_conf_dirty {
            self.persist();
        }
        let has_map_changed = std::mem::take(&mut self.is_map_dirty);
        if has_map_changed {
            let endpoints = self.nodes.endpoints(self.config.encrypted);
            let map = self.slot_map(endpoints);
            if self.published.as_deref() != Some(&map) {
                let map = Arc::new(map);
                self.published = Some(Arc::clone(&map));
                self.push(Output::Publish(map));
            }
        }
        // These outputs refer to the map that was published last.
        if std::mem::take(&mut self.resumes_writes) {
            self.push(Output::ResumeWrites);
        }
        let drops = std::mem::replace(&mut self.drops_due, Slots::none());
        if !drops.is_empty() {
            self.push(Output::DropKeys(drops));
        }
        if has_map_changed {
            self.follow_or_lead();
            // A new primary shares its states behind the rest of the old primary's stream.
            self.share_slot_states();
        }
        // Behind the slot states, so that durable replicas have these before the target gets the slots.
        for id in std::mem::take(&mut self.holds_due) {
            self.push(Output::HoldSlots { id });
        }
        if std::mem::take(&mut self.reshard.wants_occupied) {
            self.push(Output::FindOccupied);
        }
    }

    /// Tells replication which primary to follow, if that has changed.
    fn follow_or_lead(&mut self) {
        let wanted = self.own_primary().and_then(|primary| {
            let ip = primary.address.ip.clone()?;
            let port = primary.address.port_for(self.config.follows_otherwise);
            Some(Followed { node: primary.id, ip, port })
        });
        // While its primary's address is unknown, a replica continues to follow the last known one.
        let given = self.consent.take_if(|_| wanted.is_some());
        if (wanted != self.following || given.is_some()) && (wanted.is_some() || self.myself().is_primary()) {
            self.following.clone_from(&wanted);
            match wanted {
                Some(Followed { node, ip, port }) => {
                    let consent = match (given, self.has_foreign_data()) {
                        _ if self.config.has(crate::config::Planted::MovesWithoutConsent) => Consent::None,
                        (None | Some(Consent::Operator), true) if self.has_left_covered => Consent::Discard,
                        (Some(given), _) => given,
                        (None, false) => Consent::None,
                        (None, true) => Consent::Replace,
                    };
                    self.push(Output::Follow { node, ip: ip.to_string(), port, consent });
                }
                None => {
                    let has_all = std::mem::take(&mut self.has_whole_stream);
                    self.push(Output::Lead { has_all });
                }
            }
        }
    }
}

impl Machine for Cluster {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        self.note_standstill(now.mono);
        self.note_gap(now.mono);
        self.now = now;
        let is_routine = matches!(
            input,
            Input::Received { .. }
                | Input::Replication(_)
                | Input::Lineage(_)
                | Input::Wrote { .. }
                | Input::Publish(_)
                | Input::Subscribed(_)
                | Input::PortProbed { fault: None, .. }
        );
        let is_timeout = matches!(input, Input::Timeout);
        match input {
            Input::Timeout => self.on_timeout(),
            Input::Configure(config) => {
                self.config = *config;
                self.adopt_announcement();
                self.nodes.look_at_all();
            }
            Input::Accepted { link, from, local } => self.on_accepted(link, from, local),
            Input::Connected { link, local } => self.on_connected(link, local),
            Input::Closed { link, why } => self.on_closed(link, why),
            Input::Received { link, packet } => self.on_received(link, packet),
            Input::Replication(status) => self.on_replication(status),
            Input::Lineage(lineage) => self.on_lineage(lineage),
            Input::Wrote { lineage, saves } => self.on_wrote(&lineage, saves),
            Input::Stopping => self.on_stopping(),
            Input::SlotStates(states) => self.on_slot_states(states),
            Input::Occupied(slots) => self.on_occupied(&slots),
            Input::WritesPaused { offset } => self.on_writes_paused(offset),
            Input::Ordered { by, order } => {
                let answer = self.on_ordered(order);
                self.is_conf_dirty |= self.has_unsaved_news;
                self.push(Output::Answer { by, answer });
            }
            Input::Publish(published) => self.on_publish(published),
            Input::Subscribed(since) => self.on_subscribed(since),
            Input::ExportProgress { id, news } => self.on_export_progress(id, news),
            Input::SlotsHeld { id, offset } => self.on_slots_held(id, offset),
            Input::ImportClosed { id } => self.on_import_closed(id),
            Input::PortProbed { node, fault } => self.on_port_probed(node, fault),
            Input::ReachedAt(ip) => self.set_own_address(ip.into()),
            Input::Seeds(seeds) => self.on_seeds(seeds),
            Input::Load(load) => self.on_load(load),
        }
        let has_changed = self.is_conf_dirty || self.has_unsaved_news || self.is_map_dirty || self.state.is_stale;
        if has_changed || !(is_timeout || is_routine) {
            self.next_tick = self.next_tick.min(self.now.mono + TICK);
        }
        self.settle();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        let election = self.election.wakes_at().map(|at| (at, Timer::Election));
        let stream = self.manual.wakes_at(self.now.mono).map(|at| (at, Timer::Stream));
        let isolation = self.isolation_wakes_at().map(|at| (at, Timer::Isolation));
        let watch = self.quick.wakes_at().map(|at| (at, Timer::Watch));
        let tick = (self.next_tick, Timer::Tick);
        [Some(tick), election, stream, isolation, watch].into_iter().flatten().min_by_key(|(at, _)| *at)
    }
}

impl Cluster {
    fn on_timeout(&mut self) {
        // This comes first: writes must wait for a map that an earlier input has changed.
        self.tend_isolation();
        self.tend_watches();
        if self.now.mono >= self.next_tick {
            let now = self.now.mono;
            self.banned.retain(|_, until| *until > now);
            let is_answered = self.tend_nodes();
            self.watch_primary();
            self.tend_manual();
            self.look_for_orphans();
            self.tend_identity();
            self.tend_rivals();
            self.tend_joining();
            self.tend_rejoining();
            self.tend_retirement();
            self.tend_vote();
            self.tend_restart();
            self.tend_data_ports();
            self.tend_health_check();
            self.tend_exports();
            self.tend_imports();
            self.tend_requests();
            self.tend_reshard();
            self.tend_balance();
            self.state.is_due = true;
            self.is_conf_dirty |= self.has_unsaved_news;
            self.next_tick = now + if is_answered && self.is_calm() { self.config.calm_tick() } else { TICK };
        }
        self.tend_election();
    }

    /// Checks the nodes that are due. Returns whether none of their open pings is older than a tick.
    fn tend_nodes(&mut self) -> bool {
        self.end_handshakes();
        let now = self.now.mono;
        let mut due = self.nodes.due(now);
        due.retain(|place| self.nodes.at(*place).id != self.me);
        self.tend_links(&due);
        self.look_for_late_nodes(&due);
        self.look_for_failures(&due);
        let mut is_answered = true;
        for place in due {
            let node = self.nodes.at(place);
            is_answered &= node.ping_sent.is_none_or(|ping| now.since(ping.mono) < TICK);
            let next = self.next_look(node);
            self.nodes.look_again(place, next);
        }
        is_answered
    }

    /// Whether the machine may tick rarely.
    fn is_calm(&self) -> bool {
        let moves_nothing = self.exports.is_empty() && self.imports.is_empty() && self.claimed.is_empty();
        self.state.is_ok
            && self.manual == Manual::None
            && moves_nothing
            && self.reshard.is_calm()
            && !self.balance.balancer.is_at_work()
            && !self.health_check.data_plane_hangs
            && self.restart.has_ended_comparison()
            && self.nodes.count(Count::Unwell) == 1
    }

    fn on_replication(&mut self, status: ReplicaStatus) {
        let offset = if self.keeps_announced_offset(&status) { self.status.offset } else { status.offset };
        self.status = ReplicaStatus { offset, ..status };
        // While the address of our primary is unknown, replication still follows an earlier one, perhaps of another shard.
        let is_about_ours = self.following.as_ref().map(|followed| followed.node) == self.myself().primary();
        if ((status.has_history && is_about_ours) || self.myself().is_primary()) && self.data != DataOrigin::Primary {
            self.data = DataOrigin::Primary;
            self.is_conf_dirty = true;
        }
        // An offset in another history does not tell how much of this one we have. A replica that has started without keys never
        // stands for election, so no node may give way to it.
        let offers_nothing = !self.has_history() || (self.is_replica() && !status.has_data);
        if offers_nothing && !self.has_all_writes() {
            self.status.offset = 0;
        }
        let offset = self.status.offset;
        self.myself_mut().offset = CopyEnd::new(offset);
        self.note_syncs(status.syncs);
        self.note_data_plane_rest(status.rests_for);
        if status.is_busy {
            self.data_ports.busy_at = Some(self.now.mono);
        }
        self.note_disk();
        self.note_followers();
        self.note_own_keys();
        self.note_stream();
        self.tend_manual();
    }
}

/// The nodes.conf of a new node.
fn fresh(rng: &mut Rng) -> NodesConf {
    let node = SavedNode {
        flags: crate::NodeFlags::MYSELF.and(crate::NodeFlags::PRIMARY),
        shard: Some(ShardId::random(rng)),
        ..SavedNode::new(NodeId::random(rng))
    };
    NodesConf { nodes: vec![node], ..NodesConf::default() }
}
