//! Lets a member of a sync set continue where PSYNC alone would need a full resync.
//!
//! PSYNC knows only the primary's last two replication ids. But a node of a cluster takes a new id at each start, and may have missed
//! several failovers. So the member compares the lineages, and finds the junction of both streams:
//!
//! | our stream | the request |
//! | --- | --- |
//! | ends at the junction | PSYNC with the primary's own id, because we hold a prefix of that history |
//! | goes on after it | PSYNC with `REWIND`: we offer to load our own files up to the junction |
//!
//! A *rewind* drops writes, so it follows the rules of a snapshot. The primary allows it only when it may send one, and the guard
//! sets the writes aside first. Only the source of the dataset differs. If it fails, the next attempt gets a snapshot.

use quorate_stdx::{Junction, Lineage, Offset, ReplId};

use super::{Output, Replica, Stage};
use crate::event::LinkEvent;
use crate::handover::Takeover;
use crate::replication::Cx;
use crate::wire::{Origin, Request};
use crate::{LinkId, Planted};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rejoin {
    /// The primary's replication id.
    id: ReplId,
    pub(super) junction: Junction,
    pub(super) needs_rewind: bool,
}

impl Rejoin {
    /// The lineage of our dataset after the rewind.
    pub(super) fn lineage(self, theirs: &Lineage) -> Lineage {
        let mut lineage = theirs.clone();
        lineage.return_to(self.junction);
        lineage.continue_with(self.id, Some(theirs));
        lineage
    }

    /// `held` is our own position.
    pub(super) fn request(self, held: (ReplId, Offset)) -> Request {
        let to = (self.id, self.junction.at);
        if self.needs_rewind {
            Request::PsyncOrRewind { from: held, to }
        } else {
            Request::Psync { from: Some(to), failover: false }
        }
    }
}

impl Replica {
    /// `None` if the lineages prove nothing, or add nothing to our own id.
    pub(super) fn plan_rejoin(&self, cx: &Cx<'_>, origin: &Origin) -> Option<Rejoin> {
        let upstream = self.upstream.as_ref()?;
        let (own_id, end) = self.held(cx)?;
        let theirs = origin.lineage.as_ref()?;
        let id = theirs.latest()?;
        if !cx.config.has_shard() || origin.is_plain || upstream.takeover != Takeover::No || id == own_id {
            return None;
        }
        let own = cx.lineage();
        let mut junction = own.junction(theirs)?;
        if cx.config.has(Planted::KeepsItsTail) {
            junction.at = end;
            return Some(Rejoin { id, junction, needs_rewind: false });
        }
        let needs_rewind = junction.at < end;
        let is_possible = if needs_rewind {
            cx.config.append_only && !upstream.has_tried_rewind
        } else {
            theirs.order(&own).covers()
        };
        (is_possible && own.end() == end).then_some(Rejoin { id, junction, needs_rewind })
    }

    /// The primary has allowed the rewind.
    pub(super) fn begin_rewind(&mut self, cx: &mut Cx<'_>, link: LinkId, rejoin: Rejoin, origin: Origin) {
        let Some(upstream) = &mut self.upstream else { return };
        upstream.has_tried_rewind = true;
        let to = rejoin.junction.at;
        let mut offer = upstream.on_promised(cx.now, cx.history.id(), Some((rejoin.id, to)), origin);
        offer.rewind = Some(rejoin);
        if let Some(stage) = self.stage(cx.now, link) {
            *stage = Stage::Receiving { offer: Box::new(offer), total: None, read: 0 };
        }
        cx.announce(LinkEvent::Rewinding { from: cx.backlog.end(), to });
        cx.push(Output::Rewind { link, to });
    }
}
