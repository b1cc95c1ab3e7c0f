//! Read-only access to the state of the link to our primary, for the rest of the machine, INFO, ROLE and the checks.

use quorate_stdx::{Mono, Offset};

use super::{Phase, PrimaryLink, Replica, Stage};
use crate::handover::Takeover;
use crate::{Acceptance, Addr, LinkView, PrimaryView, SyncView};

/// The worst priority with which Sentinels still promote a replica. Those of Redis read it into an `int`.
const LAST_PRIORITY: u32 = i32::MAX as u32;

impl Replica {
    /// Whether our primary has writes that we failed to apply or to load. A dataset that we refused is no such case:
    /// then the primary has lost its data, and ours are the better ones.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    pub(crate) fn refuses(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.refused)
    }

    pub(crate) fn accepted(&self) -> Acceptance {
        match &self.upstream {
            Some(upstream) if upstream.leads_other_shard => {
                Acceptance::OtherShard { is_covered: upstream.has_our_writes }
            }
            Some(upstream) if upstream.lacks_new_writes => Acceptance::RefusedWrites,
            Some(upstream) if upstream.refused || upstream.is_stranger => Acceptance::Refused,
            Some(upstream) => upstream.accepted,
            None => Acceptance::Nobody,
        }
    }

    pub(super) fn phase(&self) -> Option<Phase> {
        let PrimaryLink::Active { stage, .. } = &self.link else { return None };
        Some(match stage {
            Stage::Connecting => Phase::Connecting,
            Stage::Handshaking(_) => Phase::Handshake,
            Stage::Awaiting(_) => Phase::Awaiting,
            Stage::Receiving { .. } => Phase::Receiving,
            Stage::Loading { .. } => Phase::Loading,
            Stage::Streaming { .. } => Phase::Streaming,
        })
    }

    /// The address of our primary.
    pub(crate) fn following(&self) -> Option<&Addr> {
        self.upstream.as_ref().map(|upstream| &upstream.addr)
    }

    /// Whether the server that we follow was asked to take over, or may have been.
    pub(crate) fn has_asked_takeover(&self) -> bool {
        match self.upstream.as_ref().map_or(Takeover::No, |upstream| upstream.takeover) {
            Takeover::No => false,
            Takeover::Ask => self.has_asked(),
            Takeover::Unanswered => true,
        }
    }

    /// Whether our dataset is a state of our primary's history.
    pub(crate) fn has_history(&self, config: &crate::Config) -> bool {
        if config.has(crate::config::Planted::ClaimsForeignHistory) {
            return self.upstream.is_some() && self.resumable;
        }
        self.upstream.as_ref().is_some_and(|upstream| upstream.has_history)
    }

    pub(crate) fn is_streaming(&self) -> bool {
        self.phase() == Some(Phase::Streaming)
    }

    pub(crate) fn is_replacing_data(&self) -> bool {
        matches!(self.link, PrimaryLink::Active { stage: Stage::Loading { .. }, .. })
    }

    pub(crate) fn view(&self, now: Mono, offset: Offset, config: &crate::Config) -> Option<PrimaryView> {
        let upstream = self.upstream.as_ref()?;
        let link = match self.phase() {
            None => LinkView::Connect,
            Some(Phase::Connecting) => LinkView::Connecting,
            Some(Phase::Handshake) => LinkView::Handshake,
            Some(Phase::Awaiting | Phase::Receiving | Phase::Loading) => LinkView::Sync,
            Some(Phase::Streaming) => LinkView::Connected,
        };
        let last_io = match &self.link {
            PrimaryLink::Active { heard, stage: Stage::Streaming { .. }, .. } => Some(now.since(*heard)),
            _ => None,
        };
        let sync = self.sync_view(now);
        let has_history = self.has_history(config);
        let offset = if has_history { offset } else { Offset(0) };
        let priority = match config.priority {
            _ if upstream.lacks_new_writes => 0,
            1.. if self.is_stuck => LAST_PRIORITY,
            priority => priority,
        };
        Some(PrimaryView {
            addr: upstream.addr.clone(),
            link,
            last_io,
            sync,
            has_history,
            offset,
            read: offset,
            down_for: upstream.down_since.map(|since| now.since(since)),
            refused: upstream.refused,
            error: upstream.error().map(str::to_owned),
            // Sentinels compare priorities before offsets, so they would prefer us to a replica that has everything.
            priority,
            announced: config.announced,
        })
    }

    /// The progress of a full resync; `None` outside of one.
    fn sync_view(&self, now: Mono) -> Option<SyncView> {
        let PrimaryLink::Active { heard, stage, .. } = &self.link else { return None };
        let last_io = now.since(*heard);
        match *stage {
            Stage::Awaiting(_) => Some(SyncView { total: None, read: 0, last_io }),
            Stage::Receiving { total, read, .. } | Stage::Loading { total, read, .. } => {
                Some(SyncView { total, read, last_io })
            }
            Stage::Connecting | Stage::Handshaking(_) | Stage::Streaming { .. } => None,
        }
    }

    /// Checks the invariants between two inputs.
    pub(crate) fn check(&self, backlog_is_open: bool) {
        let idle = matches!(self.link, PrimaryLink::Idle);
        assert_eq!(idle, self.upstream.is_none(), "a link belongs to a primary, and a primary has a link: {self:?}");
        assert!(!self.is_streaming() || backlog_is_open, "a replica streams into no log: {self:?}");
    }
}
