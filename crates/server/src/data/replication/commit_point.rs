//! Decides when a reply may be sent with `sync-replication`.
//!
//! A reply may show writes that only this server has. So it waits until they are *committed*: until all replicas of the
//! sync set have them. It also waits while the lease of this server has expired, because another server may lead and
//! have newer data. The machine of the sync set names the replicas and renews the lease (`control/sync_set.rs`), and
//! [`Leadership`] decides about replicas and refusals. This file only compares offsets.
//!
//! The replicas change only with exclusive access. So each reply is judged by the replicas that counted when it was
//! sent, and everything that earlier replies have shown is committed.
//!
//! A replica's answers wait too: until its primary reports that the shown writes are committed. A primary without
//! the directive reports nothing, and shows all its writes at once. So do its replicas.
//!
//! With CLIENT SYNC-REPLICATION, a client chooses otherwise for its own replies. Without the directive, they can wait
//! until any replica has everything that they show.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, MutexGuard};
use quorate_commands::CommandError;
use quorate_keyspace::HoldReason;
use quorate_node::leadership::{Leadership, UNKNOWN_AFTER};
use quorate_stdx::{Mono, Offset, ReplId};
use quorate_syncset::{Closed, Rule};

use crate::data::clients::durability::Held;
use crate::data::mail::Mail;
use crate::data::state::Data;

/// The value of `committed` while no replica is needed.
const ALL: u64 = u64::MAX;

/// See the module's text.
#[derive(Default)]
pub struct CommitPoint {
    /// `sync-replication`: our id in the sync set.
    member: Option<ReplId>,
    leadership: Mutex<Leadership>,
    /// Everything before this offset of the log is committed.
    committed: AtomicU64,
    /// Replies may be sent until then, in microseconds of the server's clock.
    lease: AtomicU64,
    /// The replicas whose acknowledgements count; `None` while this server may not lead.
    replicas: ArcSwapOption<BTreeSet<ReplId>>,
    /// This replica acknowledges nothing, because its files don't have its data yet.
    withholds_acks: AtomicBool,
    /// This server is a primary.
    leads: AtomicBool,
    /// This replica receives the stream of a primary without the directive.
    follows_plain: AtomicBool,
    /// Number of changes of our role.
    roles: AtomicU64,
    /// Something has needed the lease since the sync set's last report.
    is_used: AtomicBool,
    /// The sync set lets the lease lapse, and its thread has not been woken yet.
    is_idle: AtomicBool,
    /// A postponed request waits for the next commit.
    has_postponed: AtomicBool,
    /// Network threads that keep replies.
    waiting: Mutex<Vec<usize>>,
}

/// What to do with replies that were held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Send,
    Wait,
    /// The outcome of the requests is unknown.
    Unknown,
}

impl CommitPoint {
    /// `identity` is our id in the sync set and that of our shard; `None` if `sync-replication` is off. `leads` says whether
    /// the server starts as a primary.
    pub fn new(identity: Option<(ReplId, Option<ReplId>)>, leads: bool) -> CommitPoint {
        let lease = if leads { 0 } else { u64::MAX };
        CommitPoint {
            member: identity.map(|(member, _)| member),
            leadership: Mutex::new(Leadership::new(identity, None)),
            lease: AtomicU64::new(lease),
            leads: AtomicBool::new(leads),
            ..CommitPoint::default()
        }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.member.is_some()
    }

    /// Our id in the sync set, and the id of our shard, for our primary.
    pub fn identity(&self) -> Option<(ReplId, Option<ReplId>)> {
        self.leadership().identity()
    }

    /// Take no other lock while you hold this one.
    pub fn leadership(&self) -> MutexGuard<'_, Leadership> {
        self.leadership.lock()
    }

    /// Replies may be sent until then.
    pub fn lease(&self, data: &Data) -> Mono {
        if !self.is_used.load(Ordering::SeqCst) {
            self.is_used.store(true, Ordering::SeqCst);
            self.end_idleness(data);
        }
        Mono(self.lease.load(Ordering::Acquire))
    }

    /// Whether something has needed the lease since the last call.
    pub fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::SeqCst)
    }

    /// Records whether the sync set's thread must be woken for the next use or commit.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::SeqCst);
    }

    /// Whether that has not happened yet.
    pub fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::SeqCst) && !self.is_used.load(Ordering::SeqCst)
    }

    fn end_idleness(&self, data: &Data) {
        if take_flag(&self.is_idle) {
            data.drivers().wake_sync_set();
        }
    }

    /// The part of the stream up to `applied` that this replica may acknowledge. With `appendfsync always`, its disk must have
    /// it, whatever the settings of its primary are.
    pub fn acknowledgeable(&self, data: &Data, applied: Offset) -> Offset {
        if self.withholds_acks.load(Ordering::Acquire) {
            return Offset(0);
        }
        if self.is_on() && data.disk.holds() {
            let on_disk = data.drivers().durable_offset().unwrap_or_default();
            return applied.min(on_disk);
        }
        applied
    }

    pub fn withhold_acks(&self, withholds: bool) {
        self.withholds_acks.store(withholds, Ordering::Release);
    }

    /// Everything before this offset is committed; `None` if no replica is needed.
    pub fn committed(&self) -> Option<Offset> {
        match self.committed.load(Ordering::Acquire) {
            ALL => None,
            upto => Some(Offset(upto)),
        }
    }

    /// Whether replies may be sent that show the log up to `end`.
    pub fn lets(&self, data: &Data, end: Offset) -> bool {
        if !self.is_on() {
            // The primary of a replica has the same data.
            return !self.leads.load(Ordering::Acquire) || data.replicas.count_acked(end) > 0;
        }
        let is_committed =
            self.committed.load(Ordering::Acquire) >= end.0 || self.follows_plain.load(Ordering::Acquire);
        // The lease comes first, so that its renewal and the acknowledgements take the same round trip.
        let lease = self.lease(data);
        is_committed && data.mono() < lease
    }

    /// Number of changes of our role so far.
    pub fn roles(&self) -> u64 {
        self.roles.load(Ordering::Acquire)
    }

    /// Whether a connection may get data. `bound` is the value of `roles` when it last got some, or connected. A client
    /// that asked a primary doesn't expect the old data of a replica. So it must connect again if this server has become
    /// one.
    pub fn may_serve(&self, bound: &mut u64, leads: bool) -> bool {
        if leads {
            *bound = self.roles();
        }
        !self.is_on() || *bound == self.roles()
    }

    /// The hold for replies made now. `output` is their length, with everything that is sent before them.
    pub fn hold(&self, now: Mono, disk: Option<u64>, committed: Option<Offset>, output: usize) -> Held {
        Held { disk, committed, output, roles: self.roles.load(Ordering::Acquire), since: now }
    }

    /// Decides about replies that were held back.
    pub fn judge(&self, data: &Data, held: Held) -> Fate {
        if let Some(end) = held.committed {
            // A promoted replica keeps its log, so its replies can wait until it has committed that.
            let changes = self.roles() - held.roles;
            let harmless_changes = if self.leads.load(Ordering::Acquire) { 1 } else { 0 };
            if changes > harmless_changes {
                return Fate::Unknown;
            }
            if !self.lets(data, end) {
                let is_late = data.mono().since(held.since) >= UNKNOWN_AFTER;
                return if is_late { Fate::Unknown } else { Fate::Wait };
            }
        }
        match held.disk {
            Some(mark) if !data.disk.has(mark) => Fate::Wait,
            _ => Fate::Send,
        }
    }

    /// Registers a network thread that keeps replies. Afterwards the thread must check them once more.
    pub fn wait(&self, worker: usize) {
        let mut waiting = self.waiting.lock();
        if !waiting.contains(&worker) {
            waiting.push(worker);
        }
    }

    /// Makes the waiting network threads check their replies.
    fn wake(&self, data: &Data) {
        for worker in std::mem::take(&mut *self.waiting.lock()) {
            data.mail(worker, Mail::Durable);
        }
        if take_flag(&self.has_postponed) {
            data.mail_all(|| Mail::Resume);
        }
    }

    /// Whether the values of keys may leave the process now, apart from a reply. The caller has locked their slots.
    ///
    /// No offset is known for a single key, so the whole log must be committed. If it is not, other writes are held back until
    /// `deadline`, or it never would be. Postponed requests are resumed with the next commit, and at the deadline.
    pub fn lets_export(&self, data: &Data, deadline: Mono) -> bool {
        self.has_postponed.store(true, Ordering::SeqCst);
        let lets = self.lets(data, data.replog.end());
        let holds = !lets && data.mono() < deadline;
        if holds {
            _ = data.fence.decide(HoldReason::Export, holds, Some(deadline));
        } else {
            self.end_export(data);
        }
        lets
    }

    /// Releases the writes that [`CommitPoint::lets_export`] has held back.
    pub fn end_export(&self, data: &Data) {
        let holds = false;
        let was_held = data.fence.decide(HoldReason::Export, holds, None);
        if was_held {
            data.mail_all(|| Mail::Resume);
        }
    }

    /// A replica has reported how much it has.
    pub fn on_acked(&self, data: &Data) {
        if self.is_on() {
            self.count(data);
        } else {
            self.wake(data);
        }
    }

    /// Counts the acknowledgements of the replicas. The calling thread is active, so the rule doesn't change meanwhile.
    fn count(&self, data: &Data) {
        let replicas = self.replicas.load();
        let Some(needed) = replicas.as_deref().filter(|needed| !needed.is_empty()) else { return };
        let links = data.replicas.all();
        let on_disk = data.disk.holds();
        let confirmed_by = |id: &ReplId| {
            let its_links = links.iter().filter(|link| link.member == Some(*id) && link.is_online());
            its_links.map(|link| link.confirmed(on_disk)).max().unwrap_or_default()
        };
        let Offset(upto) = needed.iter().map(confirmed_by).min().unwrap_or_default();
        let before = self.committed.fetch_max(upto, Ordering::AcqRel);
        if before < upto {
            self.wake(data);
            self.end_idleness(data);
        }
    }

    /// Puts a rule in force. The calling thread has exclusive access.
    pub fn apply(&self, data: &Data, rule: Rule) {
        let before = self.committed.load(Ordering::Acquire);
        // While no replica was needed, replies may have shown everything.
        let shown = if before == ALL { data.replog.end().0 } else { before };
        let holds = match &rule {
            Rule::Open { replicas, .. } => {
                let committed = if replicas.is_empty() { ALL } else { shown };
                self.committed.store(committed, Ordering::Release);
                self.replicas.store(Some(Arc::new(replicas.clone())));
                false
            }
            Rule::Closed(why) => {
                self.committed.store(shown, Ordering::Release);
                self.replicas.store(None);
                let follows = *why == Closed::Follows;
                let lease = if follows { u64::MAX } else { 0 };
                self.lease.store(lease, Ordering::Release);
                !follows
            }
        };
        let was_held = data.fence.decide(HoldReason::SyncSet, holds, None);
        self.leadership().on_rule(&rule, data.mono());
        self.count(data);
        self.wake(data);
        if was_held && !holds {
            data.mail_all(|| Mail::Resume);
        }
    }

    /// Lets replies be sent until `until`.
    pub fn extend(&self, data: &Data, until: Mono) {
        let before = self.lease.fetch_max(until.0, Ordering::AcqRel);
        if before <= data.mono().0 {
            self.wake(data);
        }
    }

    /// Our primary reports that everything before `upto` is committed.
    pub fn follow(&self, data: &Data, upto: Offset) {
        let before = self.committed.fetch_max(upto.0, Ordering::AcqRel);
        if before < upto.0 {
            self.wake(data);
        }
    }

    /// The stream of our primary has begun or ended. `is_plain` says that it flows, and that the primary lacks the directive.
    pub fn on_stream(&self, data: &Data, is_plain: bool) {
        self.follows_plain.store(is_plain, Ordering::Release);
        if is_plain {
            self.wake(data);
        }
    }

    /// Our role has changed. The calling thread has exclusive access.
    pub fn on_role(&self, data: &Data, leads: bool) {
        self.follows_plain.store(false, Ordering::Release);
        let has_led = self.leads.swap(leads, Ordering::AcqRel);
        let has_changed = leads != has_led;
        if has_changed {
            self.roles.fetch_add(1, Ordering::AcqRel);
        }
        let rule = self.leadership().on_role(leads, has_changed);
        match rule {
            Some(rule) => self.apply(data, rule),
            None => self.wake(data),
        }
    }

    /// The log begins anew with another history. The calling thread has exclusive access.
    pub fn on_new_log(&self) {
        if self.committed.load(Ordering::Acquire) != ALL {
            self.committed.store(0, Ordering::Release);
        }
    }

    /// See [`Leadership::closed`].
    pub fn closed(&self) -> Option<Closed> {
        self.leadership().closed()
    }

    /// See [`Leadership::complaint`].
    pub fn complaint(&self, data: &Data) -> Option<CommandError> {
        self.leadership().complaint(data.mono()).map(error)
    }

    /// See [`Leadership::refusal`].
    #[cold]
    pub fn refusal(&self, data: &Data) -> Option<CommandError> {
        self.leadership().refusal(data.mono()).map(error)
    }
}

/// Clears a flag, and returns whether it was set. A flag that is not set costs only a load.
#[inline]
fn take_flag(flag: &AtomicBool) -> bool {
    if !flag.load(Ordering::SeqCst) {
        return false;
    }
    flag.swap(false, Ordering::SeqCst)
}

fn error(text: String) -> CommandError {
    CommandError::Bytes(text.into_bytes())
}
