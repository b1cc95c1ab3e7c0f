//! The replication machine, with the order of its inputs, and with the effects of its outputs on the other machines.
//!
//! The driver alternates between two calls until both have nothing left. It takes [`ReplicationPart::next_output`], passes it
//! through [`ReplicationPart::relay`] and performs it. Only when no output is left, it calls [`ReplicationPart::step`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_replication::wire::{Origin, Reply, Request};
use quorate_replication::{Answer, Input, Order, OrderId, Output, Replication, Role, Writes, lease, primary, replica};
use quorate_stdx::{Machine as _, Now, Offset};
use quorate_syncset as syncset;

use crate::{LinkState, State};

/// The rest of the process.
pub trait Host {
    fn now(&self) -> Now;
    fn state(&self) -> State;
    /// The part of our history that the log holds; `None` while it is closed.
    fn backlog(&self) -> Option<Range<Offset>>;
    fn writes(&self) -> Writes;
    /// Whether this primary waits for its Sentinels after a restart, or the sync set keeps it from leading.
    fn is_closed(&self) -> bool;
    /// The part of the stream up to `applied` that this replica may acknowledge.
    fn acknowledgeable(&self, applied: Offset) -> Offset;
    /// See [`crate::leadership::Leadership::outdates`].
    fn outdates(&self, primary: &Origin) -> bool;
    fn tell_lease(&mut self, input: lease::Input);
    /// Does nothing without `sync-replication`.
    fn tell_sync_set(&mut self, input: syncset::Input);
    /// Replies that wait for replicas depend on the role. See [`crate::leadership::Leadership::on_role`].
    fn tell_commit_point(&mut self, leads: bool);
}

/// The relation of our primary to the last handover of this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Successor {
    None,
    /// This server has handed over to it.
    First,
    /// This server was told to follow it afterwards. It is a successor unless it replaces our data: then it may belong to
    /// another deployment.
    Later,
}

pub struct ReplicationPart {
    pub machine: Replication,
    /// The next inputs. The answer to an output goes to the front.
    pub inputs: VecDeque<Input>,
    /// Outputs that the driver has taken, and could not perform yet.
    pub deferred: VecDeque<Output>,
    /// Whether the machine knows the log's end for the next input.
    knows_log_end: bool,
    /// Whether it knows the last write, too.
    knows_last_write: bool,
    /// The last [`Input::WritesHeld`] that the machine got.
    told_writes_held: bool,
    successor: Successor,
    answers: BTreeMap<OrderId, Answer>,
    order_count: u64,
}

impl ReplicationPart {
    pub fn new(machine: Replication) -> ReplicationPart {
        ReplicationPart {
            machine,
            inputs: VecDeque::new(),
            deferred: VecDeque::new(),
            knows_log_end: false,
            knows_last_write: false,
            told_writes_held: false,
            successor: Successor::None,
            answers: BTreeMap::new(),
            order_count: 0,
        }
    }

    /// Whether our primary may get the requests of our former clients.
    pub fn successor(&self) -> Successor {
        self.successor
    }

    /// `is_applying` says whether the driver has begun to apply the stream.
    pub fn link_state(&self, is_applying: bool) -> LinkState {
        let machine = &self.machine;
        LinkState {
            up: machine.streams() && is_applying,
            has_history: machine.has_history(),
            is_stuck: machine.is_stuck(),
            accepted: machine.accepted(),
        }
    }

    /// Queues an order. Its answer exists when no input and no output is left.
    pub fn order(&mut self, order: Order) -> OrderId {
        self.order_count += 1;
        self.inputs.push_back(Input::Ordered { by: OrderId(self.order_count), order });
        OrderId(self.order_count)
    }

    pub fn take_answer(&mut self, by: OrderId) -> Answer {
        self.answers.remove(&by).expect("the machine answers each order before it takes the next input")
    }

    pub fn next_output(&mut self) -> Option<Output> {
        self.deferred.pop_front().or_else(|| self.machine.poll_output())
    }

    /// Hands the machine one input. Each queued input is preceded by the end of the log. Returns false if none is left.
    pub fn step(&mut self, host: &impl Host) -> bool {
        let are_writes_held = host.state().is_log_held();
        let mut input = if self.told_writes_held != are_writes_held {
            self.told_writes_held = are_writes_held;
            Input::WritesHeld { held: are_writes_held }
        } else if self.inputs.is_empty() {
            return false;
        } else if !self.knows_log_end
            && let Some(backlog) = host.backlog()
        {
            self.knows_log_end = true;
            Input::Fed { held: backlog }
        } else if !self.knows_last_write && self.inputs[0].needs_writes() {
            self.knows_last_write = true;
            Input::Wrote(host.writes())
        } else {
            self.knows_log_end = false;
            self.knows_last_write = false;
            self.inputs.pop_front().expect("the queue is not empty")
        };
        if let Input::Replica(replica::Input::Replied { reply: Reply::Info(origin), .. }) = &mut input {
            origin.is_outdated = host.outdates(origin);
        }
        self.machine.handle(host.now(), input);
        true
    }

    /// Tells the other machines of an output. Returns it if the driver must perform it, too.
    pub fn relay(&mut self, host: &mut impl Host, mut output: Output) -> Option<Output> {
        use primary::Output::{AskAcks, PingReplicas};
        use replica::Output::{Acknowledge, Load, Send};
        match &mut output {
            Output::Answer { by, answer } => {
                self.answers.insert(*by, answer.clone());
                return None;
            }
            Output::Role(role) => self.on_role(host, *role == Role::Primary),
            // The machine decided this before writes were held.
            Output::Primary(PingReplicas | AskAcks) if host.state().is_log_held() => return None,
            // Servers that may lead compare their offsets, so a PING must not make this one look ahead.
            Output::Primary(PingReplicas) if host.is_closed() => return None,
            Output::Replica(Send { request, .. } | Acknowledge { request, .. }) => {
                if let Request::Ack { applied, .. } = request {
                    *applied = host.acknowledgeable(*applied);
                }
            }
            Output::Replica(Load { .. }) => {
                if self.successor == Successor::Later {
                    self.successor = Successor::None;
                }
                host.tell_sync_set(syncset::Input::Replaced);
            }
            _ => {}
        }
        Some(output)
    }

    fn on_role(&mut self, host: &mut impl Host, leads: bool) {
        let state_before = host.state();
        self.successor = if leads {
            Successor::None
        } else if state_before.leads() && state_before.hands_over {
            Successor::First
        } else if self.successor == Successor::None {
            Successor::None
        } else {
            Successor::Later
        };
        host.tell_lease(lease::Input::Role { leads });
        host.tell_commit_point(leads);
        let role =
            if leads { syncset::Input::Lead { takes_over: !state_before.leads() } } else { syncset::Input::Follow };
        host.tell_sync_set(role);
    }
}
