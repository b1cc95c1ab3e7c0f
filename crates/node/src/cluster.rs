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
use quorate_stdx::{Machine as _, Mono, Now, Offset, ReplId};
use quorate_syncset as syncset;

use crate::{Planted, State};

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
    /// See [`crate::leadership::Leadership::lacks_writes`].
    pub lacks_writes: bool,
    pub memory: MemoryUse,
    /// How long no network thread has made progress.
    pub rests_for: Duration,
    pub disk: DiskHealth,
    /// Number of full and partial syncs of replicas with this server.
    pub syncs: u64,
    pub followers: Followers,
}

pub struct ClusterPart {
    machine: Cluster,
    bus: BTreeMap<BusPlace, Output>,
    /// Number of outputs for the bus so far.
    sequence: u64,
    tasks: VecDeque<Task>,
    /// Number of `Persist` outputs so far.
    barriers: u64,
    /// The last of these, until the driver takes it.
    unsaved: Option<Box<NodesConf>>,
    /// The part of nodes.conf that is about this node.
    own_state: NodesConf,
    /// The first `Persist` that had `own_state`.
    own_barrier: u64,
    /// The last `Persist` that is known to be on disk.
    persisted: u64,
    answers: BTreeMap<OrderId, Answer>,
    orders: u64,
    /// Set once a primary's stream has reached us, or once we hold keys.
    has_data: bool,
    /// Number of orders to follow or to lead that replication has not carried out yet.
    turns: usize,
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
            bus: BTreeMap::new(),
            tasks: VecDeque::new(),
            sequence: 0,
            barriers: 0,
            unsaved: None,
            own_state: NodesConf::default(),
            own_barrier: 0,
            persisted: 0,
            answers: BTreeMap::new(),
            orders: 0,
            has_data: false,
            turns: 0,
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
        self.orders += 1;
        let by = OrderId(self.orders);
        let is_reset = matches!(order, Order::Reset { .. });
        self.handle(now, Input::Ordered { by, order });
        let answer = self.answers.remove(&by).expect("the machine answers each order before it takes the next input");
        // The node becomes a primary next, which must not count as a promotion in its shard.
        let leaves = is_reset && answer == Answer::Ok && !Planted::ResetPromotes.is(self.planted);
        (answer, leaves.then_some(syncset::Input::Leave { leads: true }))
    }

    /// Tells the machine the state of our data.
    pub fn report(&mut self, now: Now, facts: &Facts) {
        let Facts { state, memory, lacks_writes, rests_for, disk, syncs, followers, .. } = *facts;
        let link = state.link();
        let linked_at = if link.up { Some(now.mono) } else { facts.streamed_at };
        if linked_at.is_some() || facts.has_keys {
            self.has_data = true;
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
            // While an order to follow another primary is pending, the published state is about the previous one.
            has_history: link.has_history && self.turns == 0,
            is_stuck: link.is_stuck,
            memory,
            rests_for,
            disk,
            is_saving: self.own_barrier > self.persisted,
            lacks_writes,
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
                | Output::DropEverything
                | Output::ReleaseWrites => {
                    if is_turn(&output) {
                        self.turns += 1;
                    }
                    self.tasks.push_back(Task { barrier: self.own_barrier, output });
                }
                Output::Persist(conf) => {
                    self.barriers += 1;
                    let own_state = conf.own_state();
                    if own_state != self.own_state {
                        self.own_state = own_state;
                        self.own_barrier = self.barriers;
                    }
                    self.unsaved = Some(conf);
                }
                Output::Deliver(_) => self.queue(0, output),
                Output::Send { ref packet, .. } if !is_promise(&packet.body) => self.queue(self.own_barrier, output),
                Output::Connect { .. }
                | Output::Disconnect { .. }
                | Output::FindSeeds
                | Output::AskReplicas
                | Output::MeasureLoad(..)
                | Output::Announce(_) => self.queue(self.own_barrier, output),
                Output::Send { .. }
                | Output::StartExport { .. }
                | Output::Drain { .. }
                | Output::Grant { .. }
                | Output::AskVerdict { .. }
                | Output::EndExport { .. } => self.queue(self.barriers, output),
            }
        }
    }

    fn queue(&mut self, barrier: u64, output: Output) {
        self.sequence += 1;
        // Outputs that need not wait keep their order.
        let place = BusPlace { barrier: barrier.max(self.persisted), sequence: self.sequence };
        self.bus.insert(place, output);
    }

    /// The next output for the bus that is due once the `Persist` with the number `persisted` is on disk.
    pub fn next_for_bus(&mut self, persisted: u64) -> Option<Output> {
        self.persisted = persisted;
        let first = self.bus.first_entry()?;
        if first.key().barrier <= persisted { Some(first.remove()) } else { None }
    }

    /// Takes the last `Persist` with its number, unless it was taken before. It includes all earlier ones.
    pub fn take_unsaved(&mut self) -> Option<(u64, Box<NodesConf>)> {
        self.unsaved.take().map(|conf| (self.barriers, conf))
    }

    /// The tasks that are due once `persisted` outputs of the kind `Persist` are on disk.
    pub fn due_tasks(&self, persisted: u64) -> impl Iterator<Item = &Output> {
        self.tasks.iter().take_while(move |task| task.barrier <= persisted).map(|task| &task.output)
    }

    /// Takes the first of these. After one for which [`is_turn`] holds, call [`ClusterPart::end_turn`].
    pub fn next_task(&mut self, persisted: u64) -> Option<Output> {
        self.tasks.pop_front_if(|task| task.barrier <= persisted).map(|task| task.output)
    }

    pub fn end_turn(&mut self) {
        self.turns -= 1;
    }

    /// Takes the first map of a new machine. It needn't wait for its `Persist`, because it says that the cluster is down.
    pub fn take_first_map(&mut self) -> std::sync::Arc<quorate_cluster::Map> {
        let at = self.tasks.iter().position(|task| matches!(task.output, Output::Publish(_)));
        match at.and_then(|at| self.tasks.remove(at)) {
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
        Consent::Discard => replication::OrderedBy::Operator,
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
        heard: lagging.map(|(_, heard)| heard).min().unwrap_or_default(),
        is_idle,
    }
}
