//! The machine that joins the parts of this crate. It owns the history and the backlog, takes orders, and applies the
//! effects of one part to the others.
//!
//! ```text
//!                    Follow                         +CONTINUE, Loaded
//!   Primary ───────────────────────► Unlinked ───────────────────────► Linked
//!      ▲                               │   ▲                              │
//!      │  Lead, PSYNC FAILOVER         │   │ link broken, data replaced   │
//!      └───────────────────────────────┴───┴──────────────────────────────┘
//! ```
//!
//! The effects of a change on our own replicas:
//!
//! - *Promotion*: our history continues under a new id. The replicas are disconnected, ask again with the old id, and
//!   continue.
//! - *Demotion*: the replicas stay connected. If our primary lets us continue, they notice nothing.
//! - *A new id of our primary's history*: we take over the id. The replicas are disconnected and continue, as after a
//!   promotion.
//! - *Replacement of our dataset*: the replicas are disconnected before the first key is deleted, and need a full
//!   resync.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_stdx::{Lineage, Machine, Mono, Now, Offset, ReplId, Rng};

use crate::backlog::Backlog;
use crate::event::{FailoverEvent, PeerEvent};
use crate::handover::{Handover, Plan, Situation, Takeover, may_hand_over};
use crate::primary::{self, Asks, DropReason, Primary, Refusal};
use crate::replica::{self, Replica, Turn};
use crate::timers::HANDOVER_HANDSHAKE;
use crate::wakes::Earliest;
use crate::{
    Addr, Answer, AskedId, Authority, Config, Event, History, Order, OrderId, OrderedBy, PeerId, Planted, Psync,
    RoleView, Start, Timer, View, Writes,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    Timeout,
    Configure(Box<Config>),
    /// Reports the range of our history that the log holds now. A report for each append is not necessary.
    Fed {
        /// From the number of bytes before the first held one up to our offset.
        held: Range<Offset>,
    },
    /// Reports the writes up to now, for the lineage.
    Wrote(Writes),
    /// Our append-only file is durable up to this offset.
    Fsynced {
        upto: Offset,
    },
    /// All writes have stopped, and [`Input::Fed`] has reported the end of the log.
    WritesPaused,
    /// Whether writes are held for a cluster's handover. While they are, our offset must not change.
    WritesHeld {
        held: bool,
    },
    /// An order. `by` gets the answer.
    Ordered {
        by: OrderId,
        order: Order,
    },
    /// An event on the side of our replicas.
    Primary(primary::Input),
    /// An event on the side of our primary.
    Replica(replica::Input),
}

impl Input {
    /// Whether the input may begin a branch or compare lineages. The frequent ones don't.
    pub fn needs_writes(&self) -> bool {
        match self {
            Input::Primary(input) => matches!(input, primary::Input::Asked { .. } | primary::Input::Left { .. }),
            Input::Replica(input) => !matches!(input, replica::Input::Heard { .. } | replica::Input::AckWanted { .. }),
            Input::Timeout | Input::Configure(_) | Input::Ordered { .. } => true,
            _ => false,
        }
    }
}

/// An action for the driver. It performs the actions in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Append each effect to the log from now on. The first byte follows `at`. The log's earlier content is discarded,
    /// but the first `OpenLog` begins with the bytes of [`Start::held`].
    OpenLog {
        at: Offset,
    },
    /// Append no more effects, and discard the content of the log.
    CloseLog,
    /// Our role. Commands that depend on it must see it before the next output is performed.
    Role(Role),
    /// The history for INFO and for the snapshots that we write.
    Adopt(History),
    /// The same for a history in which only the term is new. Append that to the file.
    RecordTerm(History),
    /// Stop all writes. When none runs any more, hand in `Fed` and `WritesPaused`.
    PauseWrites,
    /// Allow writes again, as far as the role permits.
    ResumeWrites,
    Answer {
        by: OrderId,
        answer: Answer,
    },
    /// Write the event to the log file.
    Announce(Event),
    /// An action on the side of our replicas.
    Primary(primary::Output),
    /// An action on the side of our primary.
    Replica(replica::Output),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica {
        /// The address of our primary.
        of: Addr,
    },
}

/// Our role, and whether we receive our primary's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// We are a primary.
    Primary,
    /// We are a replica, and receive the stream.
    Linked,
    /// We are a replica, and don't receive the stream.
    Unlinked,
    /// We are a replica, and a snapshot is replacing our dataset.
    Loading,
}

/// The context in which the parts of the machine decide, and the queue for their outputs.
pub(crate) struct Cx<'a> {
    pub(crate) now: Mono,
    pub(crate) config: &'a Config,
    pub(crate) standing: Standing,
    /// Whether our offset must not change.
    pub(crate) quiet: bool,
    /// The durable end of our append-only file.
    pub(crate) fsynced: Offset,
    writes: Writes,
    pub(crate) history: &'a mut History,
    pub(crate) backlog: &'a mut Backlog,
    pub(crate) rng: &'a mut Rng,
    out: &'a mut VecDeque<Output>,
}

impl Cx<'_> {
    pub(crate) fn push(&mut self, output: impl Into<Output>) {
        self.out.push_back(output.into());
    }

    pub(crate) fn announce(&mut self, event: impl Into<Event>) {
        self.push(Output::Announce(event.into()));
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.history.lineage(self.backlog.end(), self.writes)
    }

    /// Gives our history an id from which no replica can continue. Call it after the backlog has opened or closed.
    fn rename(&mut self) -> ReplId {
        let id = ReplId::random(self.rng);
        self.history.replace(if self.config.has_shard() { id.detached() } else { id });
        self.history.begin_branch(self.backlog, self.writes);
        self.adopt();
        self.history.id()
    }

    fn adopt(&mut self) {
        self.push(Output::Adopt(self.history.clone()));
    }

    /// Creates the backlog, and thereby begins to count writes. Earlier writes have no offset, so a new history begins.
    pub(crate) fn open_backlog(&mut self) -> ReplId {
        let at = self.backlog.end();
        self.backlog.open(at);
        let id = self.rename();
        self.push(Output::OpenLog { at });
        id
    }
}

/// The whole replication machine.
#[derive(Debug)]
pub struct Replication {
    config: Config,
    rng: Rng,
    history: History,
    backlog: Backlog,
    fsynced: Offset,
    writes: Writes,
    /// The server that we followed before our promotion.
    former_primary: Option<Addr>,
    primary: Primary,
    replica: Replica,
    handover: Handover,
    /// Whether writes are held for a cluster's handover.
    held: bool,
    out: VecDeque<Output>,
}

impl Replication {
    /// All random numbers follow from `seed`. The first outputs are ready to be performed.
    pub fn new(config: Config, start: Start, seed: u64, now: Now) -> Replication {
        let mut rng = Rng::new(seed);
        let backlog = start.backlog(now.mono);
        let history = start.history(ReplId::random(&mut rng), &backlog);
        let mut machine = Replication {
            config,
            rng,
            history,
            backlog,
            writes: Writes::default(),
            former_primary: None,
            fsynced: Offset(0),
            primary: Primary::default(),
            replica: Replica::default(),
            handover: Handover::None,
            held: false,
            out: VecDeque::new(),
        };
        machine.out.push_back(Output::Adopt(machine.history.clone()));
        if let Some((_, at)) = start.saved {
            machine.out.push_back(Output::OpenLog { at });
        }
        match start.follow {
            Some(to) => machine.follow(now.mono, to, OrderedBy::Nobody, Takeover::No),
            None => {
                machine.replica.started_with = Some(start.lineage.clone());
                machine.out.push_back(Output::Role(Role::Primary));
                machine.count_writes(now.mono);
            }
        }
        machine
    }

    /// Ensures that a primary with an append-only file counts its writes. The file is written from the log, and records
    /// the offset in our history at which it ends.
    fn count_writes(&mut self, now: Mono) {
        if !self.config.append_only || self.backlog.is_open() || self.standing() != Standing::Primary {
            return;
        }
        self.context(now).open_backlog();
        self.backlog.left_alone(now);
    }

    /// The history and the offset of a snapshot that is taken now; `None` while writes aren't counted.
    pub fn position(&self) -> Option<(ReplId, Offset)> {
        self.backlog.is_open().then(|| (self.history.id(), self.backlog.end()))
    }

    /// The data for INFO and ROLE.
    pub fn view(&self, now: Now) -> View {
        let offset = self.backlog.end();
        View {
            role: self.replica.view(now.mono, offset, &self.config).map_or(RoleView::Primary, RoleView::Replica),
            replicas: self.primary.views(now.mono),
            good_replicas: self.primary.good,
            failover: self.handover.word(),
            history: self.history.clone(),
            former_primary: self.former_primary.clone(),
            was_outdone: self.replica.was_outdone,
            offset,
            backlog: self.backlog.held(),
            backlog_size: self.config.backlog_size,
        }
    }

    /// Whether we are a replica and receive our primary's stream.
    pub fn streams(&self) -> bool {
        self.standing() == Standing::Linked
    }

    /// Whether we are a replica, and our dataset is a state of our primary's history. This is so once the primary has
    /// let us continue, or once we have loaded its snapshot. A broken link doesn't change it.
    pub fn has_history(&self) -> bool {
        self.replica.has_history(&self.config)
    }

    /// Whether we are a replica that failed to apply its primary's stream or snapshot, and has not caught up since.
    pub fn is_stuck(&self) -> bool {
        self.replica.is_stuck()
    }

    /// Whether we are a replica that keeps its data, and refuses those of its primary.
    pub fn refuses(&self) -> bool {
        self.replica.refuses()
    }

    /// The primary to which the client port may forward.
    pub fn accepted(&self) -> crate::Acceptance {
        self.replica.accepted()
    }

    /// Whether the last stream came from a primary without `sync-replication`. Only a member of a sync set finds this out.
    pub fn has_plain_primary(&self) -> bool {
        self.replica.has_plain_primary
    }

    fn standing(&self) -> Standing {
        match self.replica.following() {
            None => Standing::Primary,
            Some(_) if self.replica.is_streaming() => Standing::Linked,
            Some(_) if self.replica.is_replacing_data() => Standing::Loading,
            Some(_) => Standing::Unlinked,
        }
    }

    /// Whether our offset must not change.
    fn is_quiet(&self) -> bool {
        self.handover.is_under_way() || (self.held && !self.config.has(Planted::IgnoresHold))
    }

    /// The parts of the machine, and the context in which they decide.
    fn parts(&mut self, now: Mono) -> (Cx<'_>, &mut Primary, &mut Replica) {
        let cx = Cx {
            now,
            config: &self.config,
            standing: self.standing(),
            quiet: self.is_quiet(),
            fsynced: self.fsynced,
            writes: self.writes,
            history: &mut self.history,
            backlog: &mut self.backlog,
            rng: &mut self.rng,
            out: &mut self.out,
        };
        (cx, &mut self.primary, &mut self.replica)
    }

    fn context(&mut self, now: Mono) -> Cx<'_> {
        let (cx, _, _) = self.parts(now);
        cx
    }

    fn announce(&mut self, event: impl Into<Event>) {
        self.out.push_back(Output::Announce(event.into()));
    }

    // ---- orders -----------------------------------------------------------------------------------------

    fn on_ordered(&mut self, now: Mono, by: OrderId, order: Order) {
        let answer = match order {
            Order::Follow { to, by } if self.handover.hold().is_some() => {
                let answer = self.on_follow(now, to.clone(), by);
                self.handover = Handover::None;
                self.announce(FailoverEvent::Done { to });
                self.out.push_back(Output::ResumeWrites);
                answer
            }
            Order::Follow { .. } | Order::Lead if self.handover.is_under_way() => {
                Answer::Refused("-ERR REPLICAOF not allowed while failing over.")
            }
            Order::Follow { to, by } => self.on_follow(now, to, by),
            Order::Lead => {
                if self.standing() != Standing::Primary {
                    self.lead(now);
                }
                Answer::Ok
            }
            Order::Failover { target, force, timeout } => {
                let target = target.map(|target| self.primary.announced_as(target));
                let plan = Plan { target, force, deadline: None, only_holds: false };
                self.on_failover(now, by, plan, timeout);
                return;
            }
            Order::Hold { timeout } => {
                let Some(plan) = self.handover.hold() else {
                    let plan = Plan { target: None, force: false, deadline: None, only_holds: true };
                    self.on_failover(now, by, plan, Some(timeout));
                    return;
                };
                plan.deadline = Some(now + timeout);
                Answer::Ok
            }
            Order::AbortFailover | Order::CancelFailover if !self.handover.is_under_way() => {
                Answer::Refused("-ERR No failover in progress.")
            }
            Order::CancelFailover if self.replica.has_asked_takeover() => {
                Answer::Refused("-ERR FAILOVER can't be cancelled, because the target may have taken over.")
            }
            Order::AbortFailover | Order::CancelFailover => {
                self.abort_handover(now, "Failover manually aborted");
                Answer::Ok
            }
            Order::Rename => {
                self.context(now).rename();
                Answer::Ok
            }
            Order::RecordTerm(record) => {
                self.history.record_term(record);
                self.out.push_back(Output::RecordTerm(self.history.clone()));
                Answer::Ok
            }
            Order::Forget => {
                self.history.set_lineage(Lineage::default(), false);
                self.context(now).adopt();
                Answer::Ok
            }
        };
        self.out.push_back(Output::Answer { by, answer });
    }

    fn on_follow(&mut self, now: Mono, to: Addr, by: Authority) -> Answer {
        let (node, by) = match by {
            Authority::Operator => (None, OrderedBy::Operator),
            Authority::Automatic => (None, OrderedBy::Automation),
            Authority::Standing => (None, OrderedBy::Nobody),
            Authority::Cluster { node, by } => (Some(node), by),
        };
        let has_same_address = self.replica.following().is_some_and(|primary| primary.same_place(&to));
        let follows_already = has_same_address && !self.replica.expects_other_than(node);
        if !follows_already {
            self.follow(now, to, by, Takeover::No);
            self.replica.expect_node(node, by);
            return Answer::Ok;
        }
        let (mut cx, _, replica) = self.parts(now);
        let has_effect = replica.on_order_repeated(&mut cx, by);
        replica.expect_node(node, OrderedBy::Nobody);
        if has_effect { Answer::Ok } else { Answer::AlreadyFollowing }
    }

    /// Follows `to`. Our replicas stay connected: if the new primary lets us continue, they can continue too.
    fn follow(&mut self, now: Mono, to: Addr, by: OrderedBy, takeover: Takeover) {
        self.former_primary = None;
        self.out.push_back(Output::Role(Role::Replica { of: to.clone() }));
        let (mut cx, primary, replica) = self.parts(now);
        primary.end_waits(&mut cx);
        cx.backlog.has_company();
        replica.follow(&mut cx, to, by, takeover);
    }

    /// Becomes a primary. The new history shares all bytes up to now with the previous one.
    fn lead(&mut self, now: Mono) {
        self.former_primary = self.replica.following().cloned();
        let (mut cx, primary, replica) = self.parts(now);
        replica.lead(&mut cx);
        cx.standing = Standing::Primary;
        let previous = cx.history.id();
        let limit = cx.backlog.end();
        let id = ReplId::random(cx.rng);
        let id = if cx.config.has(Planted::KeepsIdOnPromotion) { previous } else { id };
        cx.history.shift(id, limit);
        let writes = if cx.config.has(Planted::ForgetsWrites) { Writes::default() } else { cx.writes };
        cx.history.begin_branch(cx.backlog, writes);
        cx.history.name_dataset();
        cx.announce(PeerEvent::Leading { id, previous, limit });
        cx.backlog.has_company(); // The time without replicas starts now.
        primary.drop_all(&mut cx, DropReason::HistoryChanged);
        cx.adopt();
        cx.push(Output::Role(Role::Primary));
        self.count_writes(now);
    }

    // ---- FAILOVER ---------------------------------------------------------------------------------------

    fn on_failover(&mut self, now: Mono, by: OrderId, plan: Plan, timeout: Option<std::time::Duration>) {
        let target = plan.target.clone();
        let force = plan.force;
        let situation = Situation {
            failing_over: self.handover.is_under_way(),
            primary: self.standing() == Standing::Primary,
            alone: !self.primary.has_replicas(),
            target_online: target.as_ref().and_then(|target| self.primary.is_online(target)),
        };
        if let Err(line) = may_hand_over(&situation, target.as_ref(), force, timeout) {
            self.out.push_back(Output::Answer { by, answer: Answer::Refused(line) });
            return;
        }
        self.out.push_back(Output::Answer { by, answer: Answer::Ok });
        let event = if plan.only_holds { FailoverEvent::Held } else { FailoverEvent::Requested { target } };
        self.announce(event);
        let deadline = timeout.map(|timeout| now + timeout);
        self.handover = Handover::Pausing(Plan { deadline, ..plan });
        self.out.push_back(Output::PauseWrites);
    }

    fn on_writes_paused(&mut self, now: Mono) {
        let Handover::Pausing(plan) = &self.handover else { return };
        self.handover = Handover::CatchingUp { plan: plan.clone(), asked_at: None };
        self.hand_over_if_caught_up(now);
        if let Handover::CatchingUp { asked_at, .. } = &mut self.handover {
            // The replica's reply shows sooner than its next regular acknowledgement that it has caught up.
            *asked_at = Some(self.backlog.end());
            self.out.push_back(Output::Primary(primary::Output::AskAcks));
        }
    }

    fn hand_over_if_caught_up(&mut self, now: Mono) {
        let Handover::CatchingUp { plan, asked_at } = &self.handover else { return };
        if plan.only_holds {
            return;
        }
        if asked_at.is_some_and(|asked_at| self.backlog.end() <= asked_at) {
            return; // The end of the log behind GETACK has not been reported yet.
        }
        if let Some(to) = self.primary.caught_up(plan.target.as_ref(), self.backlog.end()) {
            let deadline = plan.deadline.map(|at| at.max(now + HANDOVER_HANDSHAKE));
            self.announce(FailoverEvent::Synced { to: to.clone() });
            self.handover = Handover::HandingOver { to: to.clone(), forced: false, deadline };
            self.follow(now, to, OrderedBy::Nobody, Takeover::Ask);
        }
    }

    fn abort_handover(&mut self, now: Mono, why: &'static str) {
        match std::mem::replace(&mut self.handover, Handover::None) {
            Handover::None => return,
            Handover::Pausing(plan) | Handover::CatchingUp { plan, .. } => {
                self.announce(FailoverEvent::Aborted { target: plan.target, why });
            }
            Handover::HandingOver { to, .. } => {
                self.announce(FailoverEvent::Aborted { target: Some(to), why });
                self.lead(now);
            }
        }
        self.out.push_back(Output::ResumeWrites);
    }

    /// Ends the handover. The target is the primary, and we refuse writes like any replica.
    fn finish_handover(&mut self) {
        if let Handover::HandingOver { to, .. } = std::mem::replace(&mut self.handover, Handover::None) {
            self.announce(FailoverEvent::Done { to });
            self.out.push_back(Output::ResumeWrites);
        }
    }

    // ---- our replicas -----------------------------------------------------------------------------------

    fn on_primary(&mut self, now: Mono, input: primary::Input) {
        if let primary::Input::Asked { replica, asks: Asks::Psync(psync), .. } = &input
            && psync.failover
        {
            let has_taken_over = self.take_over(now, *replica, *psync);
            if !has_taken_over {
                return;
            }
        }
        let (mut cx, primary, _) = self.parts(now);
        primary.handle(&mut cx, input);
        self.hand_over_if_caught_up(now);
        self.abort_if_target_left(now);
    }

    /// Aborts an unforced handover if the target's link broke before we asked it to take over. It may have restarted
    /// with less data than it had acknowledged. Once it has been asked, its answer decides.
    fn abort_if_target_left(&mut self, now: Mono) {
        if let Handover::HandingOver { to, forced: false, .. } = &self.handover
            && !self.replica.has_asked_takeover()
            && self.primary.is_online(to) != Some(true)
        {
            self.abort_handover(now, "Failover target disconnected");
        }
    }

    /// Handles the request of our primary to take over. Returns false if it is refused.
    fn take_over(&mut self, now: Mono, replica: PeerId, psync: Psync) -> bool {
        let refusal = match psync.id {
            _ if self.standing() == Standing::Primary => Some(Refusal::FailoverToPrimary),
            AskedId::Id(id) if id == self.history.id() => None,
            AskedId::Id(_) | AskedId::Unknown | AskedId::Strange => Some(Refusal::FailoverForeign),
        };
        if let Some(why) = refusal
            && !self.config.has(Planted::TakesOverForAnybody)
        {
            self.out.push_back(primary::Output::Refuse { replica, why }.into());
            return false;
        }
        self.announce(FailoverEvent::Received { id: self.history.id() });
        self.lead(now);
        true
    }

    // ---- our primary ------------------------------------------------------------------------------------

    fn on_replica(&mut self, now: Mono, input: replica::Input) {
        let (mut cx, primary, replica) = self.parts(now);
        match replica.handle(&mut cx, input) {
            Turn::Stay => {}
            Turn::Continue { renamed, theirs, junction } => {
                let before = cx.lineage();
                let mut lineage = cx.lineage();
                if let Some(id) = renamed {
                    // Our later branches are empty.
                    if let Some(junction) = junction {
                        lineage.return_to(junction);
                        cx.history.replace(junction.branch);
                    }
                    cx.history.shift(id, cx.backlog.end());
                    primary.drop_all(&mut cx, DropReason::HistoryChanged);
                }
                lineage.continue_with(cx.history.id(), theirs.as_ref());
                if renamed.is_some() || lineage != before {
                    cx.history.set_lineage(lineage, true);
                    cx.adopt();
                }
                replica.stream(&mut cx);
                self.finish_handover();
            }
            Turn::FullSync { at } => self.on_full_sync(now, at),
            Turn::Replace { is_covered } => {
                leave_history(&mut cx, primary, DropReason::DataReplaced, Lineage::default());
                replica.load(&mut cx, is_covered);
            }
            Turn::Damaged => {
                let mut lineage = cx.lineage();
                lineage.damage();
                leave_history(&mut cx, primary, DropReason::HistoryChanged, lineage);
            }
            Turn::Loaded { history, mut lineage } => {
                let (id, at) = history.unwrap_or_else(|| (ReplId::random(cx.rng), Offset(0)));
                if history.is_none() {
                    lineage.begin(id, at);
                }
                cx.history.replace(id);
                cx.history.set_lineage(lineage, true);
                cx.backlog.open(at);
                cx.adopt();
                cx.push(Output::OpenLog { at });
                replica.stream(&mut cx);
            }
            Turn::Declined => self.abort_handover(now, "Failover target rejected psync request"),
        }
    }

    /// Handles the promise of a snapshot. If it comes from the target of an unforced handover, it must reach our
    /// offset. Otherwise the target has restarted since it had caught up, and lacks data that we still hold.
    fn on_full_sync(&mut self, now: Mono, at: Offset) {
        match self.handover {
            Handover::HandingOver { forced: false, .. } if at < self.backlog.end() => {
                self.abort_handover(now, "Failover target no longer holds our history");
            }
            _ => self.finish_handover(),
        }
    }

    // ---- time -------------------------------------------------------------------------------------------

    fn on_timeout(&mut self, now: Mono) {
        // The end of a handover may start other timers, so it comes first.
        let deadline = self.handover.deadline(self.replica.has_asked_takeover());
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.on_handover_overdue(now);
        }
        let (mut cx, primary, replica) = self.parts(now);
        replica.on_timeout(&mut cx);
        primary.on_timeout(&mut cx);
        self.abort_if_target_left(now);
        self.release_backlog(now);
    }

    fn on_handover_overdue(&mut self, now: Mono) {
        match &self.handover {
            Handover::CatchingUp { plan: Plan { target: Some(to), force: true, .. }, .. } => {
                let to = to.clone();
                self.announce(FailoverEvent::Forced { to: to.clone() });
                self.handover = Handover::HandingOver { to: to.clone(), forced: true, deadline: None };
                self.follow(now, to, OrderedBy::Nobody, Takeover::Ask);
            }
            Handover::CatchingUp { plan: Plan { only_holds: true, .. }, .. } => {
                self.abort_handover(now, "No replica was promoted before timeout");
            }
            Handover::HandingOver { .. } => self.abort_handover(now, "Failover target did not answer before timeout"),
            _ => self.abort_handover(now, "Replica never caught up before timeout"),
        }
    }

    fn release_backlog(&mut self, now: Mono) {
        let ttl = self.config.backlog_ttl;
        if self.backlog_release_at().is_none_or(|at| at > now) {
            return;
        }
        self.backlog.close();
        let id = self.context(now).rename();
        self.announce(PeerEvent::BacklogReleased { ttl, id });
        self.out.push_back(Output::CloseLog);
    }

    /// The time at which the backlog is released. A replica keeps its backlog: after a promotion, other replicas will
    /// ask it to continue.
    fn backlog_release_at(&self) -> Option<Mono> {
        let is_kept = self.standing() != Standing::Primary || self.config.append_only;
        if is_kept { None } else { self.backlog.release_at(self.config.backlog_ttl) }
    }

    fn on_configured(&mut self, now: Mono, config: Config) {
        self.config = config;
        let (mut cx, primary, _) = self.parts(now);
        primary.tell_good_replicas(&mut cx);
        if !cx.config.append_only {
            primary.end_local_waits(&mut cx);
        }
        self.count_writes(now);
    }

    fn on_fed(&mut self, now: Mono, held: Range<Offset>) {
        self.backlog.fed(held);
        self.hand_over_if_caught_up(now);
    }

    fn on_held(&mut self, now: Mono, held: bool) {
        self.held = held;
        if !self.is_quiet() {
            let (mut cx, primary, _) = self.parts(now);
            primary.ask_for_waits(&mut cx);
        }
    }

    fn on_fsynced(&mut self, now: Mono, upto: Offset) {
        let before = std::mem::replace(&mut self.fsynced, upto);
        let (mut cx, primary, replica) = self.parts(now);
        replica.on_fsynced(&mut cx, before);
        primary.settle_waits(&mut cx);
    }

    /// Checks the invariants between two inputs.
    fn check(&self) {
        self.primary.check();
        self.replica.check(self.backlog.is_open());
        let handing_over = matches!(self.handover, Handover::HandingOver { .. });
        let waiting = self.handover.is_under_way() && !handing_over;
        let primary = self.standing() == Standing::Primary;
        assert!(!waiting || primary, "only a primary waits for a replica to catch up");
        assert!(!handing_over || !primary, "a server that hands over is a replica");
        assert!(self.backlog.is_open() || !self.primary.needs_log(), "a replica is served from no backlog");
        if self.backlog.is_open()
            && let Some((_, limit)) = self.history.previous()
        {
            assert!(limit <= self.backlog.end(), "the previous history ends within our log");
        }
    }
}

/// Gives up our history, because our data belongs to none. This is so during a load, after a failed load, and after
/// half a transaction.
fn leave_history(cx: &mut Cx<'_>, primary: &mut Primary, why: DropReason, left: Lineage) {
    primary.drop_all(cx, why);
    cx.history.replace(ReplId::random(cx.rng));
    cx.history.set_lineage(left, false);
    cx.backlog.close();
    cx.push(Output::CloseLog);
    cx.adopt();
}

impl Machine for Replication {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        let now = now.mono;
        match input {
            Input::Timeout => self.on_timeout(now),
            Input::Configure(config) => self.on_configured(now, *config),
            Input::Fed { held } => self.on_fed(now, held),
            Input::Wrote(writes) => self.writes = writes,
            Input::Fsynced { upto } => self.on_fsynced(now, upto),
            Input::WritesPaused => self.on_writes_paused(now),
            Input::WritesHeld { held } => self.on_held(now, held),
            Input::Ordered { by, order } => self.on_ordered(now, by, order),
            Input::Primary(input) => self.on_primary(now, input),
            Input::Replica(input) => self.on_replica(now, input),
        }
        self.check();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        let mut earliest = Earliest::default();
        self.primary.wakes(&mut earliest, &self.config, self.standing(), self.is_quiet());
        self.replica.wakes(&mut earliest, &self.config);
        earliest.at(self.backlog_release_at(), Timer::BacklogTtl);
        earliest.at(self.handover.deadline(self.replica.has_asked_takeover()), Timer::Handover);
        earliest.0
    }
}
