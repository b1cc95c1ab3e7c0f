//! The machine of the sync set, with its reports, and with its effects on replication.
//!
//! The machine asks for durable state before some outputs. If that can't be written, these outputs wait. So this server neither
//! votes nor answers clients until the disk works again.
//!
//! A leader renews its lease while its own memberships are written. So it does while it votes for other shards as their witness:
//! only the answers to these wait.

mod ack_timer;
mod witnesses;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_cluster::Cluster;
use quorate_replication::{self as replication, Acceptance, History};
use quorate_stdx::{Machine as _, Mono, Now, Offset, ReplId, TermRecord};
use quorate_syncset::{
    Addr, BEAT, Event, HeldAnswers, IDLE_BEAT, Input, Output, Policy, Position, ReadLease, Replica, Reply, Report,
    Request, RequestId, Rule, Saved, SyncSet, Verdict, View,
};

use crate::leadership::Leadership;
use crate::timers::{FORGOTTEN_FOR, RETIRED_FOR, UNUSED_AFTER};
use crate::{LinkState, Planted, Role, State};
pub use ack_timer::AckTimer;
use witnesses::Witnesses;
pub use witnesses::{Candidates, WITNESSES_MAX};

/// The rest of the process.
pub trait Host {
    fn now(&self) -> Now;
    fn state(&self) -> State;
    /// Is called once for each report.
    fn data(&mut self) -> Data;
    /// The id of our history.
    fn history(&self) -> ReplId;
    /// The end of the log on disk, if replies wait for the disk.
    fn durable_end(&self) -> Option<Offset>;
    /// The primary that the configuration names.
    fn primary(&self) -> Option<Addr>;
    fn candidates(&mut self) -> Candidates;
    /// `None` outside of a cluster.
    fn cluster<R>(&self, look: impl FnOnce(&Cluster) -> R) -> Option<R>;
    fn leadership<R>(&mut self, change: impl FnOnce(&mut Leadership) -> R) -> R;
    /// Makes the state durable. Returns whether that worked. States are numbered, and none may replace a later one.
    fn store(&mut self, number: u64, saved: &Saved) -> bool;
    /// Begins to make the state durable. An input must follow when it is.
    fn save(&mut self, number: u64, saved: Saved);
    /// The number of the last durable state.
    fn saved(&self) -> u64;
    /// Whether the data plane lets a member answer reads until then; see [`crate::reads::GrantedLeases`].
    fn try_grant_reads(&mut self, until: Mono) -> bool;
    fn perform(&mut self, action: Action);
}

/// The state of the log and of our replicas.
pub struct Data {
    pub history: History,
    pub offset: Offset,
    pub has_log: bool,
    /// `None` if no replica is needed.
    pub committed: Option<Offset>,
    /// See [`Report::last_write_end`].
    pub last_write_end: Option<Offset>,
    pub replicas: Vec<Replica>,
    /// Something has needed the lease since the last report.
    pub is_used: bool,
    /// A client of this replica has sent a read since then.
    pub is_read: bool,
    /// See [`Report::fsync_time`].
    pub fsync_time: Option<Duration>,
    /// See [`Report::busy_time`].
    pub busy_time: Duration,
}

/// An action that has taken effect when [`Host::perform`] returns.
#[derive(Debug)]
pub enum Action {
    Send {
        to: Addr,
        request: Request,
    },
    Answer {
        by: RequestId,
        reply: Reply,
    },
    /// Put the rule in force while the data plane stands still.
    Rule(Rule),
    /// Replies may be sent until then.
    Lease {
        until: Mono,
    },
    /// Our leader has committed the log up to here.
    Committed(Offset),
    /// Follow the leader, as after REPLICAOF.
    Follow(replication::Order),
    /// Give replication [`replication::Order::RecordTerm`].
    RecordTerm(TermRecord),
    /// Lead again: this server follows its own replica, and has led last or before a successor that has lost data.
    Resume,
    /// Lead in the place of a primary that has returned with a shorter log.
    TakeOver,
    /// Let a replica take over, because our disk is slow.
    HandOver,
    /// Give it to [`crate::reads::HeldLease`].
    ReadLease(ReadLease),
    /// The shard is new. Our primary must learn it with the next handshake, and gateways with their next grant.
    Reconfigure,
    /// Requests that wait for this primary are refused from now on.
    Refuse,
    Announce(Event),
}

pub struct SyncSetPart {
    machine: SyncSet,
    /// Outputs that wait for the file.
    blocked_outputs: VecDeque<Output>,
    /// The number of the last state that the host has got.
    last_state_number: u64,
    /// The machine's last [`Output::Save`] until it is durable.
    pending_save: Option<PendingSave>,
    /// The shard of each request that has no answer yet.
    asked_shards: BTreeMap<RequestId, ReplId>,
    held_answers: HeldAnswers<Output>,
    /// Where each request of another member says that our primary's data are committed.
    committed_by_request: BTreeMap<RequestId, Position>,
    witnesses: Witnesses,
    reported_at: Mono,
    /// When something has last needed the lease.
    lease_used_at: Mono,
    /// When a client of this replica has last sent a read.
    read_at: Option<Mono>,
    /// The machine waits for a report.
    owes_report: bool,
    /// The machine has got [`Input::Loaded`].
    is_loaded: bool,
    /// Waiting requests were told that they are refused from now on.
    has_refused: bool,
    /// The leader that the machine has named, until this server follows it.
    leader_to_follow: Option<Addr>,
    /// The primary of the configuration. It stays after a promotion.
    configured_primary: Option<Addr>,
    pub planted: Option<Planted>,
}

struct PendingSave {
    /// The number under which the host has got the state.
    host_number: u64,
    /// The number of the machine's [`Output::Save`].
    machine_number: u64,
}

impl SyncSetPart {
    pub fn new(machine: SyncSet) -> SyncSetPart {
        SyncSetPart {
            machine,
            blocked_outputs: VecDeque::new(),
            last_state_number: 0,
            pending_save: None,
            asked_shards: BTreeMap::new(),
            held_answers: HeldAnswers::default(),
            committed_by_request: BTreeMap::new(),
            witnesses: Witnesses::default(),
            reported_at: Mono(0),
            lease_used_at: Mono(0),
            read_at: None,
            owes_report: true,
            is_loaded: false,
            has_refused: false,
            leader_to_follow: None,
            configured_primary: None,
            planted: None,
        }
    }

    pub fn view(&self) -> View {
        self.machine.view()
    }

    /// Whether each node that the cluster has in our shard is a member.
    pub fn has_all_nodes(&self, view: &View) -> bool {
        view.has_heard_leader && view.sync.len() == self.witnesses.shard_size
    }

    pub fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Whether the machine knows if the files were intact, and its file has everything that it wants stored.
    pub fn is_stored(&self) -> bool {
        self.is_loaded && self.blocked_outputs.is_empty()
    }

    /// When [`SyncSetPart::tick`] and perhaps [`SyncSetPart::beat`] are due, if no input comes.
    pub fn wakes_at(&self, now: Mono) -> Mono {
        let next_report_at = if self.owes_report { now } else { self.reported_at + self.report_period() };
        let due_at = if self.blocked_outputs.is_empty() { next_report_at } else { now + BEAT };
        match self.machine.poll_timeout() {
            Some((timeout_at, _)) => timeout_at.min(due_at),
            None => due_at,
        }
    }

    fn report_period(&self) -> Duration {
        if self.machine.is_idle() { IDLE_BEAT } else { BEAT }
    }

    /// Whether this leader lets its lease lapse. Then call [`SyncSetPart::wake`] when something needs it, or when more is committed.
    pub fn is_idle_leader(&self) -> bool {
        self.machine.is_idle() && self.machine.poll_timeout().is_some()
    }

    /// Makes the next beat due.
    pub fn wake(&mut self) {
        self.owes_report = true;
    }

    /// Takes an input of another part or of an operator. These come before all messages.
    pub fn order(&mut self, host: &mut impl Host, mut order: Input) {
        // A candidate compares its data with those of others, so it must know them.
        if matches!(order, Input::Lead { .. }) && self.blocked_outputs.is_empty() {
            self.report(host);
        }
        match &mut order {
            Input::Loaded { is_intact, .. } => {
                self.is_loaded = true;
                if Planted::TrustsSettings.is(self.planted) && host.durable_end().is_some() {
                    *is_intact = true;
                }
            }
            Input::Lead { .. } | Input::Follow | Input::Leave { .. } => self.leader_to_follow = None,
            _ => {}
        }
        self.take(host, order);
    }

    /// Hands in a timeout if one is due, or tries the file again.
    pub fn tick(&mut self, host: &mut impl Host) {
        let is_timeout_due = self.machine.poll_timeout().is_some_and(|(at, _)| at <= host.now().mono);
        if is_timeout_due || !self.blocked_outputs.is_empty() {
            self.take(host, Input::Timeout);
        }
    }

    pub fn is_beat_due(&self, now: Mono) -> bool {
        let is_report_due = self.owes_report || now.since(self.reported_at) >= self.report_period();
        // A report must not seem to be about a rule that waits for the file.
        is_report_due && self.blocked_outputs.is_empty()
    }

    pub fn beat(&mut self, host: &mut impl Host, now: Mono) {
        // While this process stood still, it could not renew its lease. That time is no sign of a failure.
        let running_time = now.since(self.reported_at).min(2 * BEAT);
        self.reported_at = now;
        self.report(host);
        self.apply_cluster_changes(host);
        // The steps above may have waited for the disk or for the data plane, so `now` is out of date.
        let finished_at = host.now().mono;
        let refuses_requests = host.leadership(|leadership| {
            leadership.add_closed_time(running_time);
            leadership.refuses(finished_at) || leadership.missing_copy(finished_at).is_some()
        });
        if refuses_requests && !self.has_refused {
            self.has_refused = true;
            host.perform(Action::Refuse);
        }
    }

    fn report(&mut self, host: &mut impl Host) {
        assert!(self.blocked_outputs.is_empty(), "a report confirms all earlier rules, so none may wait for the disk");
        self.owes_report = false;
        let data = host.data();
        let Data { history, offset, has_log, committed, mut replicas, is_used, is_read, fsync_time, .. } = data;
        let now = host.now().mono;
        if is_used {
            self.lease_used_at = now;
        }
        if is_read {
            self.read_at = Some(now);
        }
        let (applicants, outdated_members) = host.leadership(|leadership| {
            leadership.applicants.forget_old_requests(now);
            let recent = leadership.applicants.addresses();
            let outdated_members = leadership.applicants.take_outdated();
            (recent, outdated_members)
        });
        for (id, addr) in outdated_members {
            // After a power failure, its old link may still be open.
            replicas.retain(|replica| replica.id != id);
            if self.machine.view().has_member(id) {
                replicas.push(Replica {
                    id,
                    addr,
                    is_online: false,
                    acked: Offset(0),
                    is_heard: true,
                    has_full_disk: false,
                    ack_time: None,
                });
            }
        }
        if let Some(primary) = host.primary() {
            self.configured_primary = Some(primary);
        }
        let witnesses = self.witnesses.choose(host, now);
        let state = host.state();
        // A server that has started without files has no log, and must still say that it has nothing.
        let are_data_known = self.is_loaded && (has_log || !state.is_loading);
        let end = if has_log { offset } else { Offset(0) };
        let report = Report {
            at: are_data_known.then(|| Position { history: history.id(), end }),
            previous: history.previous().map(|(id, _)| id),
            lineage: history.lineage(offset, replication::Writes::default()),
            committed: committed.unwrap_or(offset),
            last_write_end: data.last_write_end,
            replicas,
            witnesses,
            zones: if Planted::IgnoresZones.is(self.planted) {
                Default::default()
            } else {
                self.witnesses.zones.clone()
            },
            barred: self.witnesses.barred.clone(),
            unmet: self.witnesses.unmet.clone(),
            applicants,
            has_foreign_applicant: host.leadership(|leadership| leadership.has_foreign_applicant(now)),
            primary: self.configured_primary.clone(),
            is_linked: state.link().up,
            hands_over: state.hands_over,
            is_unused: now.since(self.lease_used_at) >= UNUSED_AFTER,
            wants_read_lease: self.read_at.is_some_and(|at| now.since(at) < UNUSED_AFTER),
            fsync_time,
            busy_time: data.busy_time,
        };
        self.take(host, Input::Report(report));
    }

    /// Leaves the shard if the cluster has moved this node to another one, and retires voters that it has forgotten.
    fn apply_cluster_changes(&mut self, host: &mut impl Host) {
        let has_other_data = matches!(host.state().role, Role::Replica(LinkState { has_history: false, .. }));
        let has_shard = own_shard(host).is_some();
        let may_have_moved = self.is_loaded && has_shard && has_other_data;
        // After a recovery without this node, the cluster's primary leads a new sync set. If it has all our writes, nothing is lost.
        let is_covered = host.state().link().accepted == Acceptance::OtherShard { is_covered: true };
        if may_have_moved && host.cluster(|cluster| cluster.has_foreign_data() || is_covered) == Some(true) {
            self.take(host, Input::Leave { leads: false });
        }
        for voter in self.witnesses.forgotten_voters(&self.machine) {
            self.take(host, Input::Retire { voter, stays_out: FORGOTTEN_FOR });
        }
    }

    /// Takes a request or a reply of another member.
    pub fn take(&mut self, host: &mut impl Host, input: Input) {
        match &input {
            Input::Asked { by, request: Request::Propose { committed, .. } } => {
                self.committed_by_request.insert(*by, *committed);
                // A replica looks at its data as often as its leader does.
                let is_report_old = host.now().mono.since(self.reported_at) >= BEAT && !host.state().leads();
                if is_report_old && committed.history == host.history() {
                    self.owes_report = true;
                }
            }
            // Read leases end with ours.
            Input::Asked { request: Request::Lease { .. }, .. } => {
                self.lease_used_at = host.now().mono;
                self.owes_report |= self.is_idle_leader();
            }
            // The answer waits for a report, and the next requests of that server wait for the answer.
            Input::Asked { request, .. } if request.is_question() => {
                self.owes_report = true;
                // Only a leader with a lease says how much it has.
                if own_shard(host) == Some(request.shard()) {
                    self.lease_used_at = host.now().mono;
                }
            }
            _ => {}
        }
        let mut asked_shard = None;
        if let Input::Asked { by, request } = &input {
            self.asked_shards.insert(*by, request.shard());
            asked_shard = Some(request.shard());
        }
        self.machine.handle(host.now(), input);
        self.route_outputs(host, asked_shard);
        // Outputs that have waited for the file get another try, even if this input has caused none.
        self.perform_outputs(host);
        self.resume_after_saves(host);
        // Like REPLICAOF, this has to wait until the dataset is loaded.
        if let Some(leader) = &self.leader_to_follow
            && !host.state().is_loading
        {
            let to = leader.clone();
            self.leader_to_follow = None;
            host.perform(Action::Follow(replication::Order::Follow { to, by: replication::Authority::Standing }));
        }
    }

    /// Takes the machine's outputs. `asked_shard` is the shard of the request that has caused them.
    fn route_outputs(&mut self, host: &mut impl Host, asked_shard: Option<ReplId>) {
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Store(saved) => {
                    if let Some(shard) = asked_shard
                        && self.is_only_witness(host, shard, &saved)
                    {
                        let number = self.begin_save(host, saved);
                        self.held_answers.on_changed(shard, number);
                    } else {
                        self.queue_output(host, Output::Store(saved));
                    }
                }
                Output::Answer { by, .. } => {
                    let ready = match self.asked_shards.remove(&by) {
                        Some(shard) => self.held_answers.pass(shard, output),
                        None => Some(output),
                    };
                    if let Some(answer) = ready {
                        self.queue_output(host, answer);
                    }
                }
                _ => self.queue_output(host, output),
            }
        }
    }

    /// Whether a request about `shard` has left this server's own shard as it was.
    fn is_only_witness(&self, host: &mut impl Host, shard: ReplId, saved: &Saved) -> bool {
        let own_shard = own_shard(host);
        self.blocked_outputs.is_empty() && own_shard != Some(shard) && saved.shard == own_shard
    }

    fn begin_save(&mut self, host: &mut impl Host, saved: Saved) -> u64 {
        self.last_state_number += 1;
        host.save(self.last_state_number, saved);
        self.last_state_number
    }

    /// Goes on with everything that has waited for a state which is durable now.
    fn resume_after_saves(&mut self, host: &mut impl Host) {
        while let Some(finished) = self.pending_save.take_if(|save| save.host_number <= host.saved()) {
            self.machine.handle(host.now(), Input::Saved { number: finished.machine_number });
            let asked_shard = None;
            self.route_outputs(host, asked_shard);
        }
        for answer in self.held_answers.on_saved(host.saved()) {
            self.queue_output(host, answer);
        }
    }

    fn queue_output(&mut self, host: &mut impl Host, output: Output) {
        // While the file can't be written, messages are lost as on a bad network.
        let is_message = matches!(output, Output::Send { .. } | Output::Answer { .. } | Output::Lease { .. });
        let is_lost = is_message && !self.blocked_outputs.is_empty();
        if !is_lost {
            self.blocked_outputs.push_back(output);
        }
        self.perform_outputs(host);
    }

    fn perform_outputs(&mut self, host: &mut impl Host) {
        while let Some(output) = self.blocked_outputs.pop_front() {
            if let Output::Store(saved) = &output {
                self.last_state_number += 1;
                let is_durable = host.store(self.last_state_number, saved);
                if !is_durable {
                    self.blocked_outputs.push_front(output);
                    return;
                }
            }
            if let Some(action) = self.relay(host, output) {
                host.perform(action);
            }
        }
    }

    /// Applies an output to this part. Returns the action that the host must perform for it.
    fn relay(&mut self, host: &mut impl Host, output: Output) -> Option<Action> {
        match output {
            Output::Store(saved) => {
                host.leadership(|leadership| leadership.note_membership(&saved));
                let is_new_shard = host.leadership(|leadership| leadership.set_shard(saved.shard));
                is_new_shard.then_some(Action::Reconfigure)
            }
            Output::Save { number, saved } => {
                host.leadership(|leadership| leadership.note_membership(&saved));
                let host_number = self.begin_save(host, saved);
                self.pending_save = Some(PendingSave { host_number, machine_number: number });
                None
            }
            Output::Send { to, mut request } => {
                // Clients of replicas read what a proposal calls committed. If our own replies wait for the disk, these must, too.
                if let Some(durable_end) = host.durable_end()
                    && let Request::Propose { committed, .. } = &mut request
                {
                    committed.end = committed.end.min(durable_end);
                }
                Some(Action::Send { to, request })
            }
            Output::Answer { by, mut reply } => {
                if let Verdict::Leased { length, .. } = reply.verdict
                    && !length.is_zero()
                {
                    let is_granted = host.try_grant_reads(host.now().mono + length);
                    if !is_granted {
                        reply.verdict = Verdict::NO_LEASE;
                    }
                }
                // If the other member leads, its report about committed data is for our clients, too.
                let committed = self.committed_by_request.remove(&by);
                if let Some(committed) = committed
                    && matches!(reply.verdict, Verdict::Accepted { .. })
                    && !host.state().leads()
                    && host.history() == committed.history
                {
                    host.perform(Action::Committed(committed.end));
                }
                Some(Action::Answer { by, reply })
            }
            Output::Rule(rule) => {
                self.has_refused = false;
                self.owes_report = true;
                Some(Action::Rule(rule))
            }
            Output::RecordTerm(record) => Some(Action::RecordTerm(record)),
            Output::ReadLease(lease) => Some(Action::ReadLease(lease)),
            Output::HandOver => Some(Action::HandOver),
            Output::Lease { until } => Some(Action::Lease { until }),
            // A cluster tells each node itself which primary to follow.
            Output::Leader { .. } | Output::Resume | Output::TakeOver if host.state().is_clustered => None,
            Output::Leader { at } => {
                self.leader_to_follow = Some(at);
                None
            }
            Output::Resume if host.state().hands_over => None,
            Output::Resume => Some(Action::Resume),
            Output::TakeOver => host.candidates().sentinels.is_empty().then_some(Action::TakeOver),
            Output::Announce(event) => Some(Action::Announce(event)),
        }
    }
}

/// The shard whose data this server has.
fn own_shard(host: &mut impl Host) -> Option<ReplId> {
    let (_, shard) = host.leadership(|leadership| leadership.identity())?;
    shard
}

/// Whether the server with the id `own_id` has all acknowledged writes, as far as it knows, or at least more of them than its primary.
pub fn has_all_writes(view: &View, own_id: ReplId) -> bool {
    (view.is_complete && view.has_member(own_id)) || view.has_more_than_primary
}

/// Decides about an operator's REPLICAOF NO ONE at a replica of `shard`. In a sync set, that command deposes the primary.
///
/// # Errors
/// The error for the operator.
pub fn check_promotion(shard: Option<ReplId>, priority: u32) -> Result<(), &'static str> {
    if shard.is_some() && priority == 0 {
        return Err(
            "ERR This replica has replica-priority 0, and would replace the primary of its sync set. To promote it, \
             raise its priority. To detach it, restart it without sync-replication",
        );
    }
    Ok(())
}

/// Decides about SYNCSET FORCE. Returns the input that begins the election.
///
/// # Errors
/// The error for the operator.
pub fn forced_election(is_loading: bool, is_primary: bool) -> Result<Input, &'static str> {
    // The first role would undo it.
    if is_loading {
        return Err("LOADING The dataset is not loaded yet. Repeat SYNCSET FORCE afterwards");
    }
    if !is_primary {
        return Err("ERR Only a primary can be forced to lead. Promote this replica first");
    }
    Ok(Input::Force)
}

/// Decides about SYNCSET ALONE.
///
/// # Errors
/// The error for the operator.
pub fn single_copy(view: Option<&View>, policy: Policy) -> Result<Input, &'static str> {
    if !policy.requires_second_copy {
        return Err("ERR sync-require-second-copy is off on this server");
    }
    let Some(view) = view.filter(|view| view.closed.is_none()) else {
        return Err(
            "ERR Only a primary with a majority of its voters can go on alone. quorate status names the next steps",
        );
    };
    if view.has_second_copy {
        return Err("ERR A replica stores a second copy, so writes go on already");
    }
    Ok(Input::Alone)
}

/// Decides about SYNCSET RETIRE at the server with the id `own_id`. Returns the input that retires the voter which `is_named`.
///
/// # Errors
/// The error for the operator.
pub fn retirement(
    view: Option<&View>,
    own_id: ReplId,
    min_replicas: usize,
    is_named: impl Fn(&Addr) -> bool,
) -> Result<Input, &'static str> {
    let Some(view) = view.filter(|view| view.lease.is_some()) else {
        return Err("ERR Only the leader of a shard can retire a voter. See SYNCSET INFO");
    };
    let Some(voter) = view.voters.iter().find(|voter| is_named(&voter.addr)) else {
        return Err("ERR No voter has this address. SYNCSET INFO lists them as HOST:PORT");
    };
    if voter.id == own_id {
        return Err("ERR The leader can't retire itself. Hand over to a replica first");
    }
    // The leader is a member, but no replica.
    let replica_count = view.sync.len().saturating_sub(1);
    if view.has_member(voter.id) && replica_count <= min_replicas {
        return Err("ERR min-sync-replicas or sync-require-second-copy needs this member. Add another replica first");
    }
    Ok(Input::Retire { voter: voter.id, stays_out: RETIRED_FOR })
}
