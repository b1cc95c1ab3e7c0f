//! A replica as its primary sees it: its state on the way to the stream, and its acknowledgements.

use std::time::Duration;

use quorate_stdx::{Mono, Offset};

use crate::timers::RDB_ONLY_GRACE;
use crate::{Addr, Introduction, PeerId, PeerState, PeerView, Wanted};

use super::DropReason;

#[derive(Debug)]
pub(super) struct Peer {
    /// The address from which it connects.
    pub(super) ip: String,
    pub(super) introduction: Introduction,
    /// It asked with SYNC. So it sends no acknowledgements, and its silence means nothing.
    pub(super) legacy: bool,
    pub(super) stage: Stage,
    /// The highest acknowledged offset. `None` is not 0: a replica that still loads holds nothing, not even the data
    /// from before offsets were counted.
    pub(super) applied: Option<Offset>,
    /// The highest offset that it acknowledged as durable.
    pub(super) fsynced: Option<Offset>,
    /// Time of its last message, or of the end of its snapshot if that is later.
    pub(super) heard: Mono,
    /// Whether it was included in the last reported number of good replicas.
    pub(super) good: bool,
}

/// The states in the diagram of `primary.rs`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stage {
    /// No snapshot has started for it.
    Waiting { since: Mono },
    /// Its snapshot is being written to disk.
    Preparing { at: Offset },
    /// Its snapshot is being sent. It may acknowledge the snapshot before we know that all of it is sent.
    Sending { at: Offset, marked: bool, moved: Mono, acked: bool },
    /// It has its snapshot. The stream starts with its first acknowledgement.
    AwaitingAck { at: Offset },
    /// It receives the stream.
    Online,
    /// It has its snapshot, and wants no stream.
    Done { since: Mono },
}

impl Peer {
    pub(super) fn new(ip: String, introduction: Introduction, legacy: bool, now: Mono) -> Peer {
        let stage = Stage::Waiting { since: now };
        Peer { ip, introduction, legacy, stage, applied: None, fsynced: None, heard: now, good: false }
    }

    /// Whether it is a replica that has acknowledged no snapshot and no stream.
    pub(super) fn has_taken_nothing(&self) -> bool {
        self.applied.is_none() && self.introduction.port != 0 && !self.introduction.rdb_only
    }

    /// The address that it announces. If it announces no IP address, this is the one from which it connects.
    pub(super) fn addr(&self) -> Addr {
        Addr::new(self.introduction.ip.clone().unwrap_or_else(|| self.ip.clone()), self.introduction.port)
    }

    pub(super) fn waiting_since(&self) -> Option<Mono> {
        match self.stage {
            Stage::Waiting { since } => Some(since),
            _ => None,
        }
    }

    /// Whether it waits for the start of such a snapshot.
    pub(super) fn waits_for(&self, wanted: Wanted) -> bool {
        self.waiting_since().is_some() && self.introduction.wanted() == wanted
    }

    /// Whether the current snapshot is for it.
    pub(super) fn in_snapshot(&self) -> bool {
        matches!(self.stage, Stage::Preparing { .. } | Stage::Sending { .. })
    }

    pub(super) fn needs_keep_alive(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. } | Stage::Preparing { .. })
    }

    /// Whether it is a replica that receives the stream.
    pub(super) fn is_online(&self) -> bool {
        matches!(self.stage, Stage::Online) && !self.introduction.is_recorder
    }

    /// Whether it receives the stream, or will with its first acknowledgement.
    pub(super) fn has_snapshot(&self) -> bool {
        matches!(self.stage, Stage::AwaitingAck { .. } | Stage::Online)
    }

    pub(super) fn good_until(&self, max_lag: Duration) -> Mono {
        self.heard + max_lag
    }

    pub(super) fn is_good(&self, now: Mono, max_lag: Duration) -> bool {
        self.is_online() && now <= self.good_until(max_lag)
    }

    /// The time at which its connection is closed if it stays silent, and the reason.
    pub(super) fn drop_at(&self, timeout: Duration) -> Option<(Mono, DropReason)> {
        match self.stage {
            Stage::Waiting { .. } | Stage::Preparing { .. } => None,
            Stage::Sending { moved, .. } => Some((moved + timeout, DropReason::Stuck)),
            Stage::AwaitingAck { .. } | Stage::Online if self.legacy => None,
            Stage::AwaitingAck { .. } | Stage::Online => Some((self.heard + timeout, DropReason::Silent)),
            Stage::Done { since } => Some((since + RDB_ONLY_GRACE, DropReason::RdbOnlyDone)),
        }
    }

    pub(super) fn view(&self, id: PeerId, now: Mono) -> PeerView {
        let state = match self.stage {
            // A snapshot that is sent while it is taken counts as being taken until all of it is sent.
            Stage::Waiting { .. } | Stage::Preparing { .. } | Stage::Sending { marked: true, .. } => {
                PeerState::WaitBgsave
            }
            Stage::Sending { marked: false, .. } => PeerState::SendBulk,
            Stage::AwaitingAck { .. } | Stage::Online => PeerState::Online,
            Stage::Done { .. } => PeerState::RdbTransmitted,
        };
        let lag = if self.has_snapshot() { now.since(self.heard) } else { Duration::ZERO };
        PeerView { id, addr: self.addr(), state, offset: self.applied.unwrap_or_default(), lag }
    }
}
