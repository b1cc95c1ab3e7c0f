//! The part that serves replicas: it synchronises them, shares snapshots between them, and counts their
//! acknowledgements.
//!
//! Replicas with replicas of their own use this part too. It doesn't know our own primary.
//!
//! ```text
//!             Asked: we hold all it lacks
//!        ┌────────────────────────────────────────────────────────────────┐
//!        │                                                                ▼
//!  Asked ┴─► Waiting ───────────► Preparing ──────────► Sending ──────► Online
//!            (wait_bgsave)  Taken (wait_bgsave) Written    │  ▲ Sent     ▲
//!                │    disk                                 │  │ sized    │
//!                └────────────────────────────────────────►┘  │          │ Acked
//!                     Taken, sent while taken            Sent └─► AwaitingAck
//!                                                   marked, not yet acknowledged
//!                                          Sent, rdb-only ─► Done ─► dropped
//! ```
//!
//! A replica can leave in any state. A snapshot ends when each replica that shares it has received it or has left.
//!
//! *Shared snapshots.* A snapshot that is sent while it is taken goes to all replicas that wait when it starts. A
//! snapshot that is written to disk first also goes to the replicas that ask before it is complete, and they all start
//! at the same offset. Only one snapshot is taken at a time, and only for replicas that want the same content in the
//! same format.
//!
//! *AwaitingAck.* A replica may look for the end mark only at the end of the bytes that it has just read. If the stream
//! followed at once, it would miss the mark. So the stream starts after its first acknowledgement. If the length is
//! known, the stream starts at once.

mod peer;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::BTreeMap;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::event::PeerEvent;
use crate::replication::{Cx, Output as MachineOutput, Standing};
use crate::resync::{FullReason, Psync, Resync, resync};
use crate::timers::{KEEP_ALIVE_PERIOD, MEMBER_TIMEOUT};
use crate::wakes::Earliest;
use crate::wire::Framing;
use crate::{Addr, Filter, Introduction, PeerId, PeerView, SnapshotId, Timer, WaitId, Wanted};

use peer::{Peer, Stage};
pub use waits::{Goal, WaitEnd};
use waits::{Wait, Waits};

#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "each input is handled at once, so a box would save no memory")]
pub enum Input {
    /// A connection asks to synchronise. From now on it belongs to a replica.
    Asked {
        replica: PeerId,
        /// The address from which it connects.
        ip: String,
        asks: Asks,
        /// The options of its earlier REPLCONFs.
        introduction: Introduction,
    },
    /// REPLCONF ACK.
    Acked {
        replica: PeerId,
        /// End of the applied stream.
        applied: Offset,
        /// End of the stream on the replica's disk.
        fsynced: Option<Offset>,
    },
    /// A replica that loads sent a line feed.
    Heard {
        replica: PeerId,
    },
    Left {
        replica: PeerId,
    },
    /// The snapshot has started. It holds the dataset as of offset `at`, and the log keeps the bytes after it.
    SnapshotTaken {
        id: SnapshotId,
        at: Offset,
    },
    /// The snapshot on disk is complete.
    SnapshotWritten {
        id: SnapshotId,
        bytes: u64,
    },
    /// Bytes of a snapshot were sent to a replica. One report a second is enough.
    SnapshotMoved {
        replica: PeerId,
    },
    /// The last byte of the snapshot, including its end mark if it has one, was sent to a replica.
    SnapshotSent {
        id: SnapshotId,
        replica: PeerId,
    },
    /// The snapshot could not be taken or completed.
    SnapshotFailed {
        id: SnapshotId,
    },
    /// A client waits for acknowledgements.
    Wait {
        id: WaitId,
        goal: Goal,
        /// `None` waits forever.
        deadline: Option<Mono>,
    },
    /// The client stopped waiting or disconnected.
    WaitAbandoned {
        id: WaitId,
    },
    /// The driver needs to know which writes the replicas have.
    AcksWanted,
}

/// The two requests for synchronisation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asks {
    Psync(Psync),
    /// No line precedes the snapshot, and the replica sends no acknowledgements.
    Sync,
}

/// An action for the driver on the side of our replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write `+CONTINUE`, with the id if there is one.
    Continue {
        replica: PeerId,
        /// The id of our history, for a replica that announced `capa psync2`.
        id: Option<ReplId>,
    },
    /// Write `+FULLRESYNC id at`, and keep the log from `at` on for this replica.
    FullResync {
        replica: PeerId,
        id: ReplId,
        at: Offset,
        /// False for SYNC, which gets no line.
        line: bool,
    },
    /// Write the error line. The connection stays open, but no longer belongs to a replica.
    Refuse {
        replica: PeerId,
        why: Refusal,
    },
    /// Fix the dataset at the current end of the log, and keep the log from there until `EndSnapshot`. Report
    /// `SnapshotTaken` at once.
    TakeSnapshot {
        id: SnapshotId,
        target: Target,
        wanted: Wanted,
    },
    /// Write the line of `framing`, then the snapshot. A snapshot with an end mark is sent while it is taken.
    SendSnapshot {
        id: SnapshotId,
        replica: PeerId,
        framing: Framing,
    },
    /// The snapshot has failed, or no replica needs it any more: stop taking it, and delete it.
    EndSnapshot {
        id: SnapshotId,
    },
    /// Send the log from `from` on, and then everything that is appended.
    StreamFrom {
        replica: PeerId,
        /// Number of bytes that the replica holds.
        from: Offset,
    },
    /// Write a line feed.
    KeepAlive {
        replica: PeerId,
    },
    Drop {
        replica: PeerId,
        why: DropReason,
    },
    /// Append a PING to the log.
    PingReplicas,
    /// Append `REPLCONF GETACK *` to the log, and report its new end with `Fed`.
    AskAcks,
    /// Answer a client that waits.
    WaitOver {
        id: WaitId,
        /// Whether our own disk has its write.
        local: bool,
        /// Number of replicas that have its write.
        replicas: usize,
        why: WaitEnd,
    },
    /// Number of replicas that were heard within `min-replicas-max-lag`, for `min-replicas-to-write`.
    GoodReplicas(usize),
}

/// The destination of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A file or memory. The snapshot is sent when it is complete.
    Disk,
    /// The replicas, while the snapshot is taken.
    Replicas,
}

/// The reason for an error reply to PSYNC or SYNC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// We are a replica without a link to our primary, so our data may soon be replaced.
    NoMasterLink,
    /// A primary received PSYNC FAILOVER.
    FailoverToPrimary,
    /// PSYNC FAILOVER names a history that isn't ours.
    FailoverForeign,
    /// The snapshot could not be taken.
    SnapshotFailed,
    /// The replica shall rewind as it has offered, and ask again.
    Rewind,
}

impl Refusal {
    /// The error line, without its CRLF.
    pub fn line(self) -> &'static str {
        match self {
            Refusal::NoMasterLink => "-NOMASTERLINK Can't SYNC while not connected with my master",
            Refusal::FailoverToPrimary => "-ERR PSYNC FAILOVER can't be sent to a master.",
            Refusal::FailoverForeign => "-ERR PSYNC FAILOVER replid must match my replid.",
            Refusal::SnapshotFailed => "-ERR BGSAVE failed, replication can't continue",
            Refusal::Rewind => "-REWIND Return to that offset, and ask again",
        }
    }
}

/// The reason why we close a replica's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// It was silent for `repl-timeout`.
    Silent,
    /// No byte of its snapshot was sent for `repl-timeout`.
    Stuck,
    /// It is no replica, and its snapshot keeps a member of the sync set waiting.
    InTheWay,
    SnapshotFailed,
    /// It wanted only the snapshot, and has received it.
    RdbOnlyDone,
    /// Our history has a new id. The replica learns it when it asks again.
    HistoryChanged,
    /// Our dataset is about to be replaced.
    DataReplaced,
}

/// The current snapshot.
#[derive(Debug)]
struct Snapshot {
    id: SnapshotId,
    target: Target,
    wanted: Wanted,
    /// The end mark, used if the snapshot is sent while it is taken.
    mark: [u8; 40],
    /// Its offset; `None` until it has started.
    at: Option<Offset>,
    written: bool,
}

/// The next snapshot.
struct PlannedSnapshot {
    /// When it may start.
    due: Mono,
    target: Target,
    wanted: Wanted,
}

/// The part that serves replicas.
#[derive(Debug, Default)]
pub(crate) struct Primary {
    peers: BTreeMap<PeerId, Peer>,
    snapshot: Option<Snapshot>,
    snapshots: u64,
    waits: Waits,
    /// Time of the last PING to the replicas, or of the arrival of the first one.
    pinged: Mono,
    /// Time of the next line feed to the waiting replicas.
    keep_alive_due: Option<Mono>,
    /// The last reported number of replicas that were heard within `min-replicas-max-lag`; 0 if they aren't counted.
    pub(crate) good: usize,
    /// Replicas that refuse this empty primary until its first write, each with the time until which it counts as good.
    refusers: BTreeMap<Addr, Mono>,
}

impl Primary {
    pub(crate) fn handle(&mut self, cx: &mut Cx<'_>, input: Input) {
        match input {
            Input::Asked { replica, ip, asks, introduction } => self.on_asked(cx, replica, ip, asks, introduction),
            Input::Acked { replica, applied, fsynced } => self.on_acked(cx, replica, applied, fsynced),
            Input::Heard { replica } => self.on_heard(cx, replica),
            Input::Left { replica } => self.on_left(cx, replica),
            Input::SnapshotTaken { id, at } => self.on_snapshot_taken(cx, id, at),
            Input::SnapshotWritten { id, bytes } => self.on_snapshot_written(cx, id, bytes),
            Input::SnapshotMoved { replica } => self.on_snapshot_moved(cx, replica),
            Input::SnapshotSent { id, replica } => self.on_snapshot_sent(cx, id, replica),
            Input::SnapshotFailed { id } => self.on_snapshot_failed(cx, id),
            Input::Wait { id, goal, deadline } => self.on_wait(cx, id, goal, deadline),
            Input::WaitAbandoned { id } => self.waits.abandon(id),
            // The stream of a replica comes from its primary, and this server may have become a replica meanwhile.
            Input::AcksWanted if cx.quiet || cx.standing != Standing::Primary => {}
            Input::AcksWanted => self.ask(cx),
        }
        self.tell_good_replicas(cx);
    }

    fn on_asked(&mut self, cx: &mut Cx<'_>, replica: PeerId, ip: String, asks: Asks, introduction: Introduction) {
        if self.peers.contains_key(&replica) {
            return; // A second request on the same connection is ignored.
        }
        let may_serve = match cx.standing {
            Standing::Primary | Standing::Linked => true,
            // An operator may need to save the only copy.
            Standing::Unlinked => introduction.rdb_only,
            Standing::Loading => false,
        };
        if !may_serve {
            cx.push(Output::Refuse { replica, why: Refusal::NoMasterLink });
            return;
        }
        let verdict = match asks {
            Asks::Psync(psync) if !introduction.rdb_only => decide(cx, &psync),
            Asks::Psync(_) | Asks::Sync => Resync::Full(FullReason::Requested),
        };
        // The node has admitted this replica for a snapshot, so it may drop the writes that we lack.
        if let (Resync::Full(_), Asks::Psync(psync)) = (verdict, &asks)
            && cx.standing == Standing::Primary
            && crate::resync::continues_after_rewind(cx.history, cx.backlog.held(), psync)
        {
            cx.push(Output::Refuse { replica, why: Refusal::Rewind });
            return;
        }
        if self.peers.is_empty() {
            cx.backlog.has_company();
            self.pinged = cx.now;
        }
        let mut peer = Peer::new(ip, introduction, asks == Asks::Sync, cx.now);
        let addr = peer.addr();
        match verdict {
            Resync::Continue { from } => {
                let id = peer.introduction.psync2.then(|| cx.history.id());
                peer.stage = Stage::Online;
                peer.applied = Some(from);
                self.peers.insert(replica, peer);
                cx.announce(PeerEvent::Continues { addr, from });
                cx.push(Output::Continue { replica, id });
                cx.push(Output::StreamFrom { replica, from });
                self.settle_waits(cx);
            }
            Resync::Full(reason) => {
                self.peers.insert(replica, peer);
                cx.announce(PeerEvent::NeedsAll { addr, reason });
                // A download must not change the history by which this replica judges its primary.
                if !cx.backlog.is_open() && cx.standing != Standing::Unlinked {
                    let id = cx.open_backlog();
                    cx.announce(PeerEvent::BacklogCreated { id });
                }
                if self.keep_alive_due.is_none() {
                    self.keep_alive_due = Some(cx.now + KEEP_ALIVE_PERIOD);
                }
                self.attach(cx, replica);
                self.start_snapshot(cx);
            }
        }
    }

    /// Lets a new replica share the snapshot that is being written, if it has the wanted content.
    fn attach(&mut self, cx: &mut Cx<'_>, replica: PeerId) {
        let Some(snapshot) = &self.snapshot else { return };
        let peer = self.peers.get_mut(&replica).expect("the caller has just inserted it");
        let is_being_written = snapshot.target == Target::Disk && !snapshot.written;
        if is_being_written
            && let Some(at) = snapshot.at
            && peer.introduction.wanted() == snapshot.wanted
        {
            peer.stage = Stage::Preparing { at };
            cx.push(Output::FullResync { replica, id: cx.history.id(), at, line: !peer.legacy });
        }
    }

    /// Starts the next snapshot if a replica waits for one and the delay is over.
    fn start_snapshot(&mut self, cx: &mut Cx<'_>) {
        let Some(PlannedSnapshot { due, target, wanted }) = self.next_snapshot(cx.config) else { return };
        if due > cx.now {
            return;
        }
        self.snapshots += 1;
        let id = SnapshotId(self.snapshots);
        let mark = *ReplId::random(cx.rng).as_bytes();
        self.snapshot = Some(Snapshot { id, target, wanted, mark, at: None, written: false });
        cx.push(Output::TakeSnapshot { id, target, wanted });
    }

    /// `None` while a snapshot is taken, or if no replica waits.
    fn next_snapshot(&self, config: &crate::Config) -> Option<PlannedSnapshot> {
        if self.snapshot.is_some() {
            return None;
        }
        let waiting = self.peers.values().filter(|peer| peer.waiting_since().is_some());
        let first = waiting.min_by_key(|peer| peer.waiting_since())?;
        let since = first.waiting_since()?;
        let wanted = first.introduction.wanted();
        let group = || self.peers.values().filter(|peer| peer.waits_for(wanted));
        let all_read_marks = group().all(|peer| peer.introduction.eof);
        let is_partial = wanted.filter != Filter::ALL;
        let target = if all_read_marks && (config.diskless || is_partial) { Target::Replicas } else { Target::Disk };
        let is_group_full = config.diskless_max_replicas > 0 && group().count() >= config.diskless_max_replicas;
        let due = match config.diskless_delay {
            Some(delay) if target == Target::Replicas && !is_group_full => since + delay,
            _ => since,
        };
        Some(PlannedSnapshot { due, target, wanted })
    }

    fn on_snapshot_taken(&mut self, cx: &mut Cx<'_>, id: SnapshotId, at: Offset) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.id == id) else { return };
        assert!(snapshot.at.is_none(), "a snapshot begins once");
        snapshot.at = Some(at);
        let marked = snapshot.target == Target::Replicas;
        for (&replica, peer) in &mut self.peers {
            let can_read = !marked || peer.introduction.eof;
            if !peer.waits_for(snapshot.wanted) || !can_read {
                continue;
            }
            cx.push(Output::FullResync { replica, id: cx.history.id(), at, line: !peer.legacy });
            if marked {
                peer.stage = Stage::Sending { at, marked, moved: cx.now, acked: false };
                cx.push(Output::SendSnapshot { id, replica, framing: Framing::Mark(snapshot.mark) });
            } else {
                peer.stage = Stage::Preparing { at };
            }
        }
        self.end_unneeded_snapshot(cx);
    }

    fn on_snapshot_written(&mut self, cx: &mut Cx<'_>, id: SnapshotId, bytes: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.id == id) else { return };
        snapshot.written = true;
        for (&replica, peer) in &mut self.peers {
            if let Stage::Preparing { at } = peer.stage {
                peer.stage = Stage::Sending { at, marked: false, moved: cx.now, acked: false };
                cx.push(Output::SendSnapshot { id, replica, framing: Framing::Length(bytes) });
            }
        }
        self.end_unneeded_snapshot(cx);
    }

    fn on_snapshot_moved(&mut self, cx: &mut Cx<'_>, replica: PeerId) {
        if let Some(Peer { stage: Stage::Sending { moved, .. }, .. }) = self.peers.get_mut(&replica) {
            *moved = cx.now;
        }
    }

    fn on_snapshot_sent(&mut self, cx: &mut Cx<'_>, id: SnapshotId, replica: PeerId) {
        if self.snapshot.as_ref().is_none_or(|snapshot| snapshot.id != id) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&replica) else { return };
        let Stage::Sending { at, marked, acked, .. } = peer.stage else { return };
        peer.heard = cx.now;
        if peer.introduction.rdb_only {
            peer.stage = Stage::Done { since: cx.now };
        } else if marked && !acked {
            peer.stage = Stage::AwaitingAck { at };
        } else {
            come_online(cx, replica, peer, at);
        }
        cx.announce(PeerEvent::Synced { addr: peer.addr() });
        self.end_unneeded_snapshot(cx);
    }

    fn on_snapshot_failed(&mut self, cx: &mut Cx<'_>, id: SnapshotId) {
        let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.id == id) else { return };
        cx.announce(PeerEvent::SnapshotFailed);
        cx.push(Output::EndSnapshot { id });
        let begun = snapshot.at.is_some();
        let is_affected = |peer: &Peer| if begun { peer.in_snapshot() } else { peer.waits_for(snapshot.wanted) };
        let lost: Vec<PeerId> = self.peers.iter().filter(|(_, peer)| is_affected(peer)).map(|(id, _)| *id).collect();
        for replica in lost {
            if !begun {
                cx.push(Output::Refuse { replica, why: Refusal::SnapshotFailed });
            }
            self.drop_peer(cx, replica, DropReason::SnapshotFailed);
        }
        self.start_snapshot(cx);
    }

    /// Ends the snapshot if no replica needs it any more, and starts the next one if it is due.
    fn end_unneeded_snapshot(&mut self, cx: &mut Cx<'_>) {
        let is_unneeded = !self.peers.values().any(Peer::in_snapshot);
        if let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.at.is_some() && is_unneeded) {
            cx.push(Output::EndSnapshot { id: snapshot.id });
        }
        self.start_snapshot(cx);
    }

    fn on_acked(&mut self, cx: &mut Cx<'_>, replica: PeerId, applied: Offset, fsynced: Option<Offset>) {
        let Some(peer) = self.peers.get_mut(&replica) else { return };
        peer.heard = cx.now;
        peer.applied = peer.applied.max(Some(applied));
        peer.fsynced = peer.fsynced.max(fsynced);
        match &mut peer.stage {
            Stage::Sending { acked, .. } => *acked = true,
            &mut Stage::AwaitingAck { at } => come_online(cx, replica, peer, at),
            Stage::Waiting { .. } | Stage::Preparing { .. } | Stage::Online | Stage::Done { .. } => {}
        }
        self.settle_waits(cx);
    }

    fn on_heard(&mut self, cx: &mut Cx<'_>, replica: PeerId) {
        if let Some(peer) = self.peers.get_mut(&replica) {
            peer.heard = cx.now;
        }
    }

    fn on_left(&mut self, cx: &mut Cx<'_>, replica: PeerId) {
        if let Some(peer) = self.peers.remove(&replica) {
            cx.announce(PeerEvent::Lost { addr: peer.addr() });
            let has_refused = peer.has_taken_nothing() && cx.config.min_replicas > 0 && cx.lineage().is_blank();
            self.refusers.extend(has_refused.then(|| (peer.addr(), cx.now + cx.config.max_lag)));
            self.after_departure(cx);
        }
    }

    fn drop_peer(&mut self, cx: &mut Cx<'_>, replica: PeerId, why: DropReason) {
        self.peers.remove(&replica);
        cx.push(Output::Drop { replica, why });
        self.after_departure(cx);
    }

    fn after_departure(&mut self, cx: &mut Cx<'_>) {
        if self.peers.is_empty() {
            cx.backlog.left_alone(cx.now);
        }
        self.end_unneeded_snapshot(cx);
    }

    /// Closes the connections of all replicas. They ask again, because our history has changed.
    pub(crate) fn drop_all(&mut self, cx: &mut Cx<'_>, why: DropReason) {
        for (replica, _) in std::mem::take(&mut self.peers) {
            cx.push(Output::Drop { replica, why });
        }
        if let Some(snapshot) = self.snapshot.take() {
            cx.push(Output::EndSnapshot { id: snapshot.id });
        }
        cx.backlog.left_alone(cx.now);
        self.tell_good_replicas(cx);
    }

    fn on_wait(&mut self, cx: &mut Cx<'_>, id: WaitId, goal: Goal, deadline: Option<Mono>) {
        let (local, replicas) = self.copies(&goal, cx.fsynced);
        if goal.met(local, replicas) {
            cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::Met });
            return;
        }
        if cx.standing != Standing::Primary {
            cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::RoleChanged });
            return;
        }
        // The reply to an earlier request also answers this one, if that request comes after the goal in the stream.
        if !cx.quiet && !self.peers.is_empty() && goal.offset > self.waits.asked {
            self.waits.asked = goal.offset.max(cx.backlog.end());
            cx.push(Output::AskAcks);
        }
        self.waits.add(id, goal, deadline);
    }

    /// Requests the acknowledgements that clients wait for. This was impossible while our offset had to stand still.
    pub(crate) fn ask_for_waits(&mut self, cx: &mut Cx<'_>) {
        if !self.waits.is_empty() {
            self.ask(cx);
        }
    }

    /// Requests acknowledgements of the whole log.
    fn ask(&mut self, cx: &mut Cx<'_>) {
        if !self.peers.is_empty() {
            self.waits.asked = cx.backlog.end();
            cx.push(Output::AskAcks);
        }
    }

    /// Whether our disk has the client's write, and the number of replicas that have it.
    fn copies(&self, goal: &Goal, fsynced: Offset) -> (bool, usize) {
        let has_write = |peer: &&Peer| {
            let acked = if goal.durable { peer.fsynced } else { peer.applied };
            acked.is_some_and(|acked| acked >= goal.offset)
        };
        let local = fsynced >= goal.offset;
        let replicas = self.peers.values().filter(|peer| peer.is_online()).filter(has_write).count();
        (local, replicas)
    }

    /// Answers the clients whose goal is met.
    pub(crate) fn settle_waits(&mut self, cx: &mut Cx<'_>) {
        if self.waits.is_empty() {
            return;
        }
        let reported = self.peers.values().filter_map(|peer| peer.applied.max(peer.fsynced)).max().unwrap_or_default();
        for (id, goal) in self.waits.within(reported.max(cx.fsynced)) {
            let (local, replicas) = self.copies(&goal, cx.fsynced);
            if goal.met(local, replicas) {
                self.waits.abandon(id);
                cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::Met });
            }
        }
    }

    /// Ends the waits for our append-only file, because it was switched off.
    pub(crate) fn end_local_waits(&mut self, cx: &mut Cx<'_>) {
        for (id, goal) in self.waits.within(Offset(u64::MAX)) {
            if !goal.local {
                continue;
            }
            self.waits.abandon(id);
            let (local, replicas) = self.copies(&goal, cx.fsynced);
            cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::NoFile });
        }
    }

    /// Ends all waits, because this server becomes a replica.
    pub(crate) fn end_waits(&mut self, cx: &mut Cx<'_>) {
        for (id, Wait { goal, .. }) in self.waits.take() {
            let (local, replicas) = self.copies(&goal, cx.fsynced);
            cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::RoleChanged });
        }
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Cx<'_>) {
        self.drop_silent(cx);
        self.make_way_for_members(cx);
        self.start_snapshot(cx);
        if self.keep_alive_due.is_some_and(|due| due <= cx.now) {
            self.keep_alive_due = None;
            for (&replica, peer) in &self.peers {
                if peer.needs_keep_alive() {
                    cx.push(Output::KeepAlive { replica });
                    self.keep_alive_due = Some(cx.now + KEEP_ALIVE_PERIOD);
                }
            }
        }
        if self.ping_due(cx.config, cx.standing, cx.quiet).is_some_and(|due| due <= cx.now) {
            self.pinged = cx.now;
            cx.push(Output::PingReplicas);
        }
        for (id, goal) in self.waits.overdue(cx.now) {
            let (local, replicas) = self.copies(&goal, cx.fsynced);
            cx.push(Output::WaitOver { id, local, replicas, why: WaitEnd::TimedOut });
        }
        self.tell_good_replicas(cx);
    }

    /// A snapshot goes at the pace of its slowest reader, and the shard lacks a copy while a member waits for the next one.
    fn make_way_for_members(&mut self, cx: &mut Cx<'_>) {
        let members = self.peers.values().filter(|peer| peer.introduction.member.is_some());
        let Some(since) = members.filter_map(Peer::waiting_since).min() else { return };
        if cx.now.since(since) < MEMBER_TIMEOUT {
            return;
        }
        let is_in_the_way =
            |peer: &Peer| peer.in_snapshot() && (peer.introduction.rdb_only || peer.introduction.is_recorder);
        let readers: Vec<PeerId> =
            self.peers.iter().filter(|(_, peer)| is_in_the_way(peer)).map(|(id, _)| *id).collect();
        for replica in readers {
            let why = DropReason::InTheWay;
            cx.announce(PeerEvent::Dropped { addr: self.peers[&replica].addr(), why });
            self.drop_peer(cx, replica, why);
        }
    }

    fn drop_silent(&mut self, cx: &mut Cx<'_>) {
        let mut lost = Vec::new();
        for (&replica, peer) in &self.peers {
            if let Some((at, why)) = peer.drop_at(cx.config.timeout)
                && at <= cx.now
            {
                lost.push((replica, why));
            }
        }
        for (replica, why) in lost {
            cx.announce(PeerEvent::Dropped { addr: self.peers[&replica].addr(), why });
            self.drop_peer(cx, replica, why);
        }
    }

    /// The time of the next PING. Only the primary at the top of a chain sends PINGs, and none while its offset must
    /// not change.
    fn ping_due(&self, config: &crate::Config, standing: Standing, quiet: bool) -> Option<Mono> {
        let pings = standing == Standing::Primary && !quiet && !self.peers.is_empty();
        pings.then(|| self.pinged + config.ping_period)
    }

    /// Reports the number of good replicas if it has changed.
    pub(crate) fn tell_good_replicas(&mut self, cx: &mut Cx<'_>) {
        let counts = cx.config.min_replicas > 0 && !cx.config.max_lag.is_zero();
        for peer in self.peers.values_mut() {
            peer.good = counts && peer.is_good(cx.now, cx.config.max_lag);
        }
        let is_counted = |addr: &Addr| self.peers.values().any(|peer| peer.good && peer.addr() == *addr);
        self.refusers.retain(|addr, until| counts && cx.now < *until && !is_counted(addr));
        let good = self.peers.values().filter(|peer| peer.good).count() + self.refusers.len();
        if good != self.good {
            self.good = good;
            cx.push(Output::GoodReplicas(good));
        }
    }

    pub(crate) fn wakes(&self, earliest: &mut Earliest, config: &crate::Config, standing: Standing, quiet: bool) {
        for peer in self.peers.values() {
            if let Some((at, why)) = peer.drop_at(config.timeout) {
                let done = why == DropReason::RdbOnlyDone;
                earliest.at(at, if done { Timer::RdbOnlyDone } else { Timer::PeerSilent });
            }
            if peer.good {
                let just_after = Mono(peer.good_until(config.max_lag).0.saturating_add(1));
                earliest.at(just_after, Timer::GoodReplicas);
            }
        }
        earliest.at(self.next_snapshot(config).map(|snapshot| snapshot.due), Timer::SnapshotDelay);
        earliest.at(self.refusers.values().min().copied(), Timer::GoodReplicas);
        earliest.at(self.keep_alive_due, Timer::KeepAlive);
        earliest.at(self.ping_due(config, standing, quiet), Timer::Ping);
        earliest.at(self.waits.first_deadline(), Timer::Wait);
    }

    /// The announced address of a replica that has applied everything up to `goal`; only `target`, if it is given.
    pub(crate) fn caught_up(&self, target: Option<&Addr>, goal: Offset) -> Option<Addr> {
        let ready = |peer: &&Peer| peer.is_online() && peer.introduction.port != 0 && peer.applied >= Some(goal);
        let mut addrs = self.peers.values().filter(ready).map(Peer::addr);
        addrs.find(|addr| target.is_none_or(|target| target.same_place(addr)))
    }

    /// Whether the replica that announced `target` is online as INFO shows it; `None` if there is no such replica.
    pub(crate) fn is_online(&self, target: &Addr) -> Option<bool> {
        let peers = self.peers.values().filter(|peer| peer.addr().same_place(target));
        peers.map(Peer::has_snapshot).reduce(|a, b| a || b)
    }

    /// The announced address of the replica that `target` means. Sentinels resolve names, so they may send the IP address
    /// from which a replica connects, although it announces a name.
    pub(crate) fn announced_as(&self, target: Addr) -> Addr {
        let has_name = |peer: &&Peer| peer.addr().host.parse::<std::net::IpAddr>().is_err();
        let is_meant = |peer: &&Peer| peer.ip == target.host && peer.introduction.port == target.port;
        let meant: Vec<&Peer> = self.peers.values().filter(has_name).filter(is_meant).collect();
        match meant[..] {
            [peer] if self.is_online(&target).is_none() => peer.addr(),
            _ => target,
        }
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.peers.values().any(|peer| !peer.introduction.is_recorder)
    }

    /// Whether a peer wants more than a snapshot.
    pub(crate) fn needs_log(&self) -> bool {
        self.peers.values().any(|peer| !peer.introduction.rdb_only)
    }

    pub(crate) fn views(&self, now: Mono) -> Vec<PeerView> {
        let replicas = self.peers.iter().filter(|(_, peer)| !peer.introduction.is_recorder);
        replicas.map(|(id, peer)| peer.view(*id, now)).collect()
    }

    /// Checks the invariants between two inputs.
    pub(crate) fn check(&self) {
        let begun = self.snapshot.as_ref().is_some_and(|snapshot| snapshot.at.is_some());
        let written = self.snapshot.as_ref().is_some_and(|snapshot| snapshot.written);
        for peer in self.peers.values() {
            assert!(!peer.in_snapshot() || begun, "a replica is in a snapshot that hasn't begun: {peer:?}");
            let preparing = matches!(peer.stage, Stage::Preparing { .. });
            assert!(!preparing || !written, "a replica waits for a snapshot that is complete: {peer:?}");
        }
    }
}

fn decide(cx: &Cx<'_>, psync: &Psync) -> Resync {
    if cx.config.has(crate::Planted::ForgetsTheLimit)
        && let Some((previous, _)) = cx.history.previous()
    {
        let careless = crate::History::continuing(cx.history.id(), previous, Offset(u64::MAX));
        return resync(&careless, cx.backlog.held(), psync);
    }
    resync(cx.history, cx.backlog.held(), psync)
}

/// Starts the stream for a replica that holds everything up to `at`.
fn come_online(cx: &mut Cx<'_>, replica: PeerId, peer: &mut Peer, at: Offset) {
    peer.stage = Stage::Online;
    peer.heard = cx.now;
    if cx.config.has(crate::config::Planted::CountsUnacknowledged) {
        peer.applied = Some(cx.backlog.end());
    }
    cx.push(Output::StreamFrom { replica, from: at });
}

impl From<Output> for MachineOutput {
    fn from(output: Output) -> MachineOutput {
        MachineOutput::Primary(output)
    }
}
