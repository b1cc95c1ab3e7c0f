//! The cluster's machine, with the two queues of its outputs, and with its view of replication and of the sync set.
//!
//! The *bus* queue never waits for the data plane. *Tasks* need the data plane to stand still.
//!
//! The driver writes nodes.conf while both queues go on. `Persist` outputs are numbered, and each other output names the one that
//! must be on disk first. Votes and the steps of migrations wait for all earlier ones. Heartbeats and tasks wait only for changes of
//! this node's own state. So a slow disk lets no node look dead while it votes or hears of the failures of others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_cluster::packet::Body;
use quorate_cluster::{
    Answer, Cluster, Consent, DiskHealth, Followers, Input, MemoryUse, NodeId, NodesConf, Order, OrderId, Output,
    ReplicaStatus,
};
use quorate_replication as replication;
use quorate_replication::Acceptance;
use quorate_stdx::{Lineage, Machine as _, Mono, Now, Offset, ReplId};
use quorate_syncset as syncset;

use crate::{Planted, State};

/// `Persist` outputs are numbered from 1, so an output with this barrier waits for none.
const NO_BARRIER: u64 = 0;

/// The facts from which the machine learns the state of our data.
#[derive(Debug)]
pub struct Facts {
    pub state: State,
    /// When our primary's stream last began or ended; `None` if it never has.
    pub streamed_at: Option<Mono>,
    /// The end of the log; 0 while it is closed.
    pub end: Offset,
    pub has_keys: bool,
    /// The settings ask for snapshots or for an append-only file.
    pub saves: bool,
    /// The settings have `sync-replication`.
    pub is_durable: bool,
    /// See [`crate::sync_set::has_all_writes`].
    pub has_all_writes: bool,
    /// See [`syncset::View::is_refused`].
    pub is_refused: bool,
    /// See [`crate::leadership::Leadership::lacks_writes`].
    pub lacks_writes: bool,
    /// See [`crate::leadership::Leadership::closed`].
    pub closed: Option<syncset::Closed>,
    /// See [`crate::leadership::Leadership::lacks_copy`].
    pub lacks_copy: bool,
    pub memory: MemoryUse,
    /// How long no network thread has made progress.
    pub rests_for: Duration,
    /// See [`ReplicaStatus::is_busy`].
    pub is_busy: bool,
    pub disk: DiskHealth,
    /// Number of full and partial syncs of replicas with this server.
    pub syncs: u64,
    pub followers: Followers,
}

pub struct ClusterPart {
    machine: Cluster,
    bus_queue: BTreeMap<BusPlace, Output>,
    /// Number of outputs for the bus so far.
    last_sequence: u64,
    tasks: VecDeque<Task>,
    /// Number of `Persist` outputs so far.
    last_barrier: u64,
    /// The last of these, until the driver takes it.
    unsaved_conf: Option<Box<NodesConf>>,
    /// The part of nodes.conf that is about this node.
    own_state: NodesConf,
    /// The first `Persist` that had `own_state`.
    own_barrier: u64,
    /// The last `Persist` that is known to be on disk.
    persisted_barrier: u64,
    answers: BTreeMap<OrderId, Answer>,
    order_count: u64,
    /// Set once a primary's stream has reached us, or once we hold keys.
    has_data: bool,
    /// Number of orders to follow or to lead that replication has not carried out yet.
    pending_turns: usize,
    pub planted: Option<Planted>,
}

/// The place of an output in the bus queue: by the `Persist` that it waits for, and then in the machine's order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BusPlace {
    barrier: u64,
    sequence: u64,
}

struct Task {
    /// The `Persist` that it waits for.
    barrier: u64,
    output: Output,
}

impl ClusterPart {
    pub fn new(machine: Cluster) -> ClusterPart {
        let mut part = ClusterPart {
            machine,
            bus_queue: BTreeMap::new(),
            tasks: VecDeque::new(),
            last_sequence: 0,
            last_barrier: 0,
            unsaved_conf: None,
            own_state: NodesConf::default(),
            own_barrier: 0,
            persisted_barrier: 0,
            answers: BTreeMap::new(),
            order_count: 0,
            has_data: false,
            pending_turns: 0,
            planted: None,
        };
        part.route_outputs();
        part
    }

    pub fn machine(&self) -> &Cluster {
        &self.machine
    }

    /// For queries that update the machine's caches. They cause no outputs.
    pub fn machine_mut(&mut self) -> &mut Cluster {
        &mut self.machine
    }

    pub fn handle(&mut self, now: Now, input: Input) {
        self.machine.handle(now, input);
        self.route_outputs();
    }

    /// Returns the answer, and an input that the sync set must get before the next task is performed.
    pub fn order(&mut self, now: Now, order: Order) -> (Answer, Option<syncset::Input>) {
        self.order_count += 1;
        let by = OrderId(self.order_count);
        let is_reset = matches!(order, Order::Reset { .. });
        let has_moved = self.machine.is_replica() && self.machine.has_foreign_data();
        self.handle(now, Input::Ordered { by, order });
        let answer = self.answers.remove(&by).expect("the machine answers each order before it takes the next input");
        // The node becomes a primary next, which must not count as a promotion in the shard of its data.
        let departure = if is_reset && answer == Answer::Ok && !Planted::ResetPromotes.is(self.planted) {
            Some(syncset::Input::Leave { leads: true })
        } else if has_moved && !self.machine.is_replica() && !Planted::StandsInFormerShard.is(self.planted) {
            Some(syncset::Input::Leave { leads: false })
        } else {
            None
        };
        (answer, departure)
    }

    /// Tells the machine the state of our data. It seldom needs their `lineage`.
    pub fn report(&mut self, now: Now, facts: &Facts, lineage: impl FnOnce() -> Lineage) {
        let Facts { state, memory, lacks_writes, rests_for, disk, syncs, followers, .. } = *facts;
        let link = state.link();
        let linked_at = if link.up { Some(now.mono) } else { facts.streamed_at };
        if linked_at.is_some() || facts.has_keys {
            self.has_data = true;
        }
        let has_stream = link.up && !self.machine.follows_former_process();
        if !state.leads() && !has_stream && !state.is_loading {
            self.handle(now, Input::Lineage(lineage()));
        } else if state.leads() && !state.is_loading && self.machine.watches_writes() {
            self.handle(now, Input::Wrote { lineage: lineage(), saves: facts.saves });
        }
        let status = ReplicaStatus {
            // A replica's offset is about data that the snapshot being loaded replaces.
            offset: if state.is_loading && !state.leads() { 0 } else { facts.end.0 },
            is_linked: link.up,
            linked_at,
            // A primary counts as having the data that it is still loading.
            has_data: self.has_data || (state.is_loading && state.leads()),
            is_loading: state.is_loading,
            has_saved_keys: facts.saves && facts.has_keys,
            is_durable: facts.is_durable,
            is_member: facts.has_all_writes,
            // Our own voters would elect us, but they know none of the writes of our primary's sync set.
            is_refused: facts.is_refused
                || matches!(link.accepted, Acceptance::OtherShard { .. } | Acceptance::RefusedWrites),
            // While an order to follow another primary is pending, the published state is about the previous one.
            has_history: link.has_history && self.pending_turns == 0,
            is_stuck: link.is_stuck,
            memory,
            rests_for,
            is_busy: facts.is_busy || state.is_loading,
            disk,
            is_saving: self.own_barrier > self.persisted_barrier,
            lacks_writes,
            lacks_majority: facts.closed == Some(syncset::Closed::NoMajority),
            lacks_copy: facts.lacks_copy,
            syncs,
            followers,
        };
        self.handle(now, Input::Replication(status));
    }

    fn route_outputs(&mut self) {
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Answer { by, answer } => {
                    self.answers.insert(by, answer);
                }
                Output::Publish(_)
                | Output::Follow { .. }
                | Output::Lead { .. }
                | Output::PauseWrites
                | Output::ResumeWrites
                | Output::HoldSlots { .. }
                | Output::DropKeys(_)
                | Output::FindOccupied
                | Output::ShareSlotStates(_)
                | Output::LeaveSyncSet
                | Output::DropEverything
                | Output::ReleaseWrites => {
                    if is_turn(&output) {
                        self.pending_turns += 1;
                    }
                    self.tasks.push_back(Task { barrier: self.own_barrier, output });
                }
                Output::Persist(conf) => {
                    self.last_barrier += 1;
                    let own_state = conf.own_state();
                    if own_state != self.own_state {
                        self.own_state = own_state;
                        self.own_barrier = self.last_barrier;
                    }
                    self.unsaved_conf = Some(conf);
                }
                Output::Deliver { .. } => self.queue_for_bus(NO_BARRIER, output),
                Output::Send { ref packet, .. } if !is_promise(&packet.body) => {
                    self.queue_for_bus(self.own_barrier, output)
                }
                Output::Connect { .. }
                | Output::Disconnect { .. }
                | Output::FindSeeds
                | Output::AskReplicas
                | Output::MeasureLoad(..)
                | Output::Announce(_) => self.queue_for_bus(self.own_barrier, output),
                Output::Send { .. }
                | Output::StartExport { .. }
                | Output::Drain { .. }
                | Output::Grant { .. }
                | Output::AskVerdict { .. }
                | Output::EndExport { .. } => self.queue_for_bus(self.last_barrier, output),
            }
        }
    }

    fn queue_for_bus(&mut self, barrier: u64, output: Output) {
        self.last_sequence += 1;
        // Outputs that need not wait keep their order.
        let place = BusPlace { barrier: barrier.max(self.persisted_barrier), sequence: self.last_sequence };
        self.bus_queue.insert(place, output);
    }

    /// The next output for the bus that is due once the `Persist` with the number `persisted_barrier` is on disk.
    pub fn next_for_bus(&mut self, persisted_barrier: u64) -> Option<Output> {
        assert!(persisted_barrier <= self.last_barrier, "the disk has only files that the machine has put out");
        self.persisted_barrier = persisted_barrier;
        let first = self.bus_queue.first_entry()?;
        if first.key().barrier <= persisted_barrier { Some(first.remove()) } else { None }
    }

    /// Takes the last `Persist` with its number, unless it was taken before. It includes all earlier ones.
    pub fn take_unsaved(&mut self) -> Option<(u64, Box<NodesConf>)> {
        self.unsaved_conf.take().map(|conf| (self.last_barrier, conf))
    }

    /// The number of `Persist` outputs so far.
    pub fn last_barrier(&self) -> u64 {
        self.last_barrier
    }

    /// The tasks that are due once `persisted_barrier` outputs of the kind `Persist` are on disk.
    pub fn due_tasks(&self, persisted_barrier: u64) -> impl Iterator<Item = &Output> {
        self.tasks.iter().take_while(move |task| task.barrier <= persisted_barrier).map(|task| &task.output)
    }

    /// Takes the first of these. After one for which [`is_turn`] holds, call [`ClusterPart::end_turn`].
    pub fn next_task(&mut self, persisted_barrier: u64) -> Option<Output> {
        self.tasks.pop_front_if(|task| task.barrier <= persisted_barrier).map(|task| task.output)
    }

    pub fn end_turn(&mut self) {
        assert!(self.pending_turns > 0, "only a turn that was taken from the tasks ends");
        self.pending_turns -= 1;
    }

    /// Takes the first map of a new machine. It needn't wait for its `Persist`, because it says that the cluster is down.
    pub fn take_first_map(&mut self) -> std::sync::Arc<quorate_cluster::Map> {
        let index = self.tasks.iter().position(|task| matches!(task.output, Output::Publish(_)));
        match index.and_then(|index| self.tasks.remove(index)) {
            Some(Task { output: Output::Publish(map), .. }) => map,
            _ => unreachable!("a new machine publishes a map"),
        }
    }
}

/// Whether the receiver of a packet may rely on more of nodes.conf than the sender's own state.
fn is_promise(body: &Body) -> bool {
    match body {
        Body::AuthRequest | Body::AuthAck | Body::ManualStart | Body::Module(_) => true,
        Body::Heartbeat { .. } | Body::Fail(_) | Body::Update { .. } | Body::Publish(_) => false,
    }
}

/// Whether a task tells replication to follow or to lead.
pub fn is_turn(task: &Output) -> bool {
    matches!(task, Output::Follow { .. } | Output::Lead { .. })
}

/// Decides whether the cluster lets a replica follow this node. `needs_all` means that a snapshot would replace its data.
///
/// # Errors
/// The error for the replica, which asks again.
pub fn admit(machine: &Cluster, needs_all: bool) -> Result<(), &'static str> {
    if needs_all && !machine.may_lead() {
        Err("NOMASTERLINK This primary has restarted, and a replica may have more data")
    } else {
        Ok(())
    }
}

/// Translates [`Output::Follow`] for replication.
pub fn follow_order(node: NodeId, to: replication::Addr, consent: Consent) -> replication::Order {
    let node = ReplId::parse(&node.digits()).expect("both IDs have 40 hexadecimal digits");
    let by = match consent {
        Consent::None => replication::OrderedBy::Nobody,
        Consent::Replace => replication::OrderedBy::Automation,
        Consent::Operator => replication::OrderedBy::Operator,
        Consent::Discard => replication::OrderedBy::CoveredMove,
    };
    replication::Order::Follow { to, by: replication::Authority::Cluster { node, by } }
}

/// Sums up the replicas that are online. Each has its acknowledged offset, and the time at which that last grew. `written` is the
/// end of the last write.
pub fn followers(replicas: impl Iterator<Item = (Offset, Mono)> + Clone, written: Offset, is_idle: bool) -> Followers {
    let lagging = replicas.clone().filter(|(acked, _)| *acked < written);
    Followers {
        count: replicas.clone().count(),
        written: written.0,
        acked: replicas.map(|(acked, _)| acked.0).min().unwrap_or_default(),
        heard: lagging.map(|(_, heard_at)| heard_at).min().unwrap_or_default(),
        is_idle,
    }
}
