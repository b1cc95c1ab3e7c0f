//! The bus of a cluster's node, and the tasks for which its data plane stands still.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{
    Address, Answer, CloseReason, Cluster, Config, Event, Input, LinkId, Map, MemberEvent, MemoryUse, NodeLoad,
    NodesConf, Order, Output, Seed, Slots,
};
use quorate_node::cluster::{ClusterPart, Facts, follow_order, followers, is_turn};
use quorate_replication::{self as replication, RoleView, primary};
use quorate_sim::{End, MS};
use quorate_stdx::Machine as _;

use super::Server;
use super::data::Entry;
use super::exports::Export;
use crate::directory::{Directory, Persistence};
use crate::env::{Env, Message, PORT, Purpose, SEEDS, Socket, Timer, host_at, ip_of, planted};
use crate::keys::slot_of;

pub(super) struct ClusterNode {
    pub(super) part: ClusterPart,
    pub(super) map: Arc<Map>,
    /// The connections of the links that this node has made.
    links: BTreeMap<LinkId, u64>,
    /// The file that is being written, with its number.
    writing: Option<(u64, Box<NodesConf>)>,
    persisted: u64,
    wants_occupied: bool,
    /// The write fence holds writes, because this primary may be cut off.
    is_isolated: bool,
    /// The migrations that wait for open shares.
    holds: Vec<quorate_cluster::TransferId>,
    /// Slots whose keys are to be deleted.
    drops: Option<Slots>,
    /// By their connections.
    pub(super) exports: BTreeMap<u64, Export>,
}

impl ClusterNode {
    /// `None` outside of a cluster.
    pub(super) fn open(env: &mut Env, directory: &Directory) -> Option<ClusterNode> {
        let config = directory.settings.cluster.clone()?;
        let config = Config {
            is_durable: directory.settings.is_durable,
            requires_second_copy: directory.settings.policy.requires_second_copy,
            accepts_loss: directory.settings.policy.accepts_loss,
            planted: planted!(env, Cluster),
            ..config
        };
        let mut part =
            ClusterPart::new(Cluster::new(config, directory.nodes.clone(), env.dice.next_u64(), env.clock()));
        part.planted = planted!(env, Node);
        let map = part.take_first_map();
        let links = BTreeMap::new();
        let exports = BTreeMap::new();
        Some(ClusterNode {
            part,
            map,
            links,
            writing: None,
            persisted: 0,
            wants_occupied: false,
            is_isolated: false,
            holds: Vec::new(),
            drops: None,
            exports,
        })
    }

    pub(super) fn serves(&self, slot: u16) -> bool {
        self.map.is_ok && self.map.is_ours(slot) && !self.map.is_held(slot)
    }

    fn handle(&mut self, env: &Env, input: Input) {
        self.part.handle(env.clock(), input);
        self.is_isolated |= self.part.machine().holds_writes();
    }

    fn end_of(&self, link: LinkId) -> Option<(u64, End)> {
        match link {
            LinkId::To(_) => self.links.get(&link).map(|conn| (*conn, End::Client)),
            LinkId::From(conn) => Some((conn, End::Server)),
        }
    }
}

impl Server {
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref().map(|node| node.part.machine())
    }

    pub(super) fn node(&mut self) -> &mut ClusterNode {
        self.cluster.as_mut().expect("only the nodes of a cluster get here")
    }

    /// A CLUSTER command. Its tasks don't wait for nodes.conf.
    pub(crate) fn order_cluster(&mut self, env: &mut Env, order: Order) -> Answer {
        env.note(|| format!("is told {order:?}"));
        self.report_to_cluster(env);
        let (answer, for_sync_set) = self.node().part.order(env.clock(), order);
        if let Some(input) = for_sync_set {
            self.data.tell_sync_set(input);
        }
        self.perform_tasks(env, u64::MAX);
        answer
    }

    pub(crate) fn tell_cluster(&mut self, env: &Env, input: Input) {
        self.node().handle(env, input);
    }

    pub(super) fn report_to_cluster(&mut self, env: &Env) {
        let has_all_writes = self.has_all_writes();
        let is_refused = self.sync_set().is_some_and(|(_, view)| view.is_refused);
        let Some(node) = &mut self.cluster else { return };
        let data = &self.data;
        let reports = self.links.online().filter_map(|peer| Some((peer.acked, peer.heard?)));
        let facts = Facts {
            state: data.state,
            streamed_at: self.links.streamed_at,
            end: data.end(),
            has_keys: !data.keys.is_empty(),
            saves: data.directory.settings.persistence != Persistence::None,
            is_durable: data.commit_point.leadership.identity().is_some(),
            has_all_writes,
            is_refused,
            lacks_writes: data.commit_point.leadership.lacks_writes(env.mono()),
            closed: data.commit_point.leadership.closed(),
            lacks_copy: data.commit_point.leadership.lacks_copy(),
            memory: MemoryUse::default(),
            rests_for: Duration::ZERO,
            is_busy: false,
            disk: quorate_cluster::DiskHealth::Works,
            syncs: self.links.syncs,
            followers: followers(reports, data.written, data.is_idle(env.mono())),
        };
        node.part.report(env.clock(), &facts, || data.lineage());
        node.is_isolated |= node.part.machine().holds_writes();
    }

    pub(super) fn is_isolated(&mut self, env: &Env) -> bool {
        if self.cluster().and_then(Cluster::writable_until).is_some_and(|until| until <= env.mono()) {
            self.report_to_cluster(env);
        }
        self.cluster.as_ref().is_some_and(|node| node.is_isolated)
    }

    /// No write runs any more, and no reply waits.
    pub(super) fn on_writes_paused(&mut self, env: &Env) {
        match &mut self.cluster {
            Some(node) if self.data.state.hands_over => {
                node.handle(env, Input::WritesPaused { offset: self.data.end().0 })
            }
            Some(_) => {}
            None => self.replication.inputs.push_back(replication::Input::WritesPaused),
        }
    }

    // ---- the bus ----------------------------------------------------------------------------------------

    pub(super) fn on_bus(&mut self, env: &mut Env, socket: Socket, link: LinkId, message: Option<Message>) {
        let link = if socket.end == End::Client { link } else { LinkId::From(socket.conn) };
        let input = match message {
            Some(Message::Open) => Input::Accepted { link, from: ip_of(socket.peer), local: ip_of(env.host) },
            Some(Message::Opened) => Input::Connected { link, local: ip_of(env.host) },
            Some(Message::Packet(packet)) => Input::Received { link, packet: Arc::unwrap_or_clone(packet) },
            ending => {
                self.node().links.remove(&link);
                Input::Closed { link, why: if ending.is_some() { CloseReason::Refused } else { CloseReason::Broken } }
            }
        };
        if matches!(input, Input::Received { .. } | Input::Closed { .. }) {
            self.report_to_cluster(env);
        }
        self.tell_cluster(env, input);
    }

    pub(super) fn tick_cluster(&mut self, env: &mut Env) {
        if self.cluster().and_then(|machine| machine.poll_timeout()).is_some_and(|(at, _)| at <= env.mono()) {
            self.report_to_cluster(env);
            self.tell_cluster(env, Input::Timeout);
            self.end_silent_exports(env);
        }
    }

    pub(super) fn on_persisted(&mut self) {
        let (number, conf) = self.node().writing.take().expect("the timer was set with it");
        self.node().persisted = number;
        self.data.directory.nodes = Some(*conf);
    }

    /// Returns whether anything was to do.
    pub(super) fn run_cluster(&mut self, env: &mut Env) -> bool {
        let Some(persisted) = self.cluster.as_ref().map(|node| node.persisted) else { return false };
        let mut has_acted = false;
        if self.node().writing.is_none()
            && let Some(unsaved) = self.node().part.take_unsaved()
        {
            self.node().writing = Some(unsaved);
            env.within(3 * MS, Timer::Persisted);
        }
        while let Some(output) = self.node().part.next_for_bus(persisted) {
            has_acted |= !matches!(output, Output::Send { .. });
            self.perform_on_bus(env, output);
        }
        if !self.node().holds.is_empty() && !self.delays_migration() {
            for id in std::mem::take(&mut self.node().holds) {
                self.tell_cluster(env, Input::SlotsHeld { id, offset: self.data.end().0 });
            }
            has_acted = true;
        }
        self.drain_exports(env);
        has_acted | self.perform_tasks(env, persisted)
    }

    fn perform_on_bus(&mut self, env: &mut Env, output: Output) {
        let node = self.node();
        match output {
            Output::Connect { link, ip, .. } => {
                node.links.insert(link, env.dial(host_at(&ip), Purpose::Bus(link)));
            }
            Output::Disconnect { link } => {
                if let Some((conn, end)) = node.end_of(link) {
                    env.close(conn, end);
                }
                node.links.remove(&link);
            }
            Output::Send { link, packet } => {
                if let Some((conn, end)) = node.end_of(link) {
                    env.send(conn, end, Message::Packet(packet));
                }
            }
            Output::FindSeeds => {
                let address =
                    |host| Address { ip: Some(ip_of(host).into()), port: PORT, second_port: 0, bus_port: PORT };
                node.handle(
                    env,
                    Input::Seeds((0..SEEDS).map(|word| Seed { word, name: None, address: address(word) }).collect()),
                );
            }
            Output::AskReplicas => {
                self.replication.inputs.push_back(replication::Input::Primary(primary::Input::AcksWanted))
            }
            Output::MeasureLoad(..) => {
                let (is_syncing, link_error) = match self.replication.machine.view(env.clock()).role {
                    RoleView::Replica(primary) => (primary.sync.is_some() && !primary.refused, primary.error),
                    RoleView::Primary => (false, None),
                };
                let load =
                    NodeLoad { is_empty: self.data.keys.is_empty(), is_syncing, link_error, ..NodeLoad::default() };
                self.tell_cluster(env, Input::Load(load));
            }
            Output::Announce(event) => {
                env.note(|| event.to_string());
                if let Event::Member(MemberEvent::Founded { cluster, .. }) = event
                    && *env.founded.get_or_insert(cluster) != cluster
                {
                    env.fail("a second cluster is founded".to_owned());
                }
            }
            export => self.perform_export(env, export),
        }
    }

    // ---- tasks ------------------------------------------------------------------------------------------

    /// Returns whether any task was due. The control thread performs none while it loads the dataset.
    fn perform_tasks(&mut self, env: &mut Env, persisted: u64) -> bool {
        let mut has_acted = false;
        while self.has_begun
            && let Some(task) = self.node().part.next_task(persisted)
        {
            let is_turn = is_turn(&task);
            self.perform_task(env, task);
            if is_turn {
                self.node().part.end_turn();
            }
            has_acted = true;
        }
        if !self.data.state.is_loading && std::mem::take(&mut self.node().wants_occupied) {
            self.tell_cluster(env, Input::Occupied(self.data.keys.iter().map(slot_of).collect()));
            has_acted = true;
        }
        if !self.data.state.hands_over
            && let Some(slots) = self.node().drops.take()
        {
            self.drop_keys(env, &slots);
        }
        has_acted
    }

    fn perform_task(&mut self, env: &mut Env, task: Output) {
        match task {
            Output::Publish(map) => self.node().map = map,
            Output::Follow { node, ip, port, consent } => {
                self.order(env, follow_order(node, replication::Addr::new(ip, port), consent));
            }
            Output::Lead { .. } => drop(self.order(env, replication::Order::Lead)),
            Output::PauseWrites => {
                self.data.state.hands_over = true;
                self.links.is_draining = true;
            }
            Output::ResumeWrites => self.data.state.hands_over = false,
            Output::ReleaseWrites => {
                let node = self.node();
                node.is_isolated = node.part.machine().holds_writes();
            }
            Output::HoldSlots { id } if self.delays_migration() => self.node().holds.push(id),
            Output::HoldSlots { id } => self.tell_cluster(env, Input::SlotsHeld { id, offset: self.data.end().0 }),
            Output::DropKeys(slots) => {
                let drops = &mut self.node().drops;
                *drops = Some(drops.take().map_or(slots.clone(), |earlier| earlier.union(&slots)));
            }
            Output::FindOccupied => self.node().wants_occupied = true,
            Output::ShareSlotStates(states) if self.data.state.leads() => {
                self.data.apply(env, Entry::SlotStates(Box::new(states)))
            }
            Output::ShareSlotStates(_) => {}
            Output::LeaveSyncSet => self.data.tell_sync_set(quorate_syncset::Input::Leave { leads: false }),
            Output::DropEverything => {
                (self.data.keys, self.data.writes) = Default::default();
                self.order(env, quorate_replication::Order::Forget);
            }
            other => unreachable!("{other:?} is for the bus"),
        }
    }

    fn drop_keys(&mut self, env: &mut Env, slots: &Slots) {
        let map = Arc::clone(&self.node().map);
        for key in self.data.keys.in_slots(slots) {
            if self.data.state.leads() && map.may_drop(slot_of(key)) {
                self.change(env, Entry::Delete(key));
            }
        }
    }
}
