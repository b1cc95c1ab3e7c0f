//! Replaces our dataset by the primary's snapshot. No other code does that, so no write is dropped without the guard's verdict.

use quorate_stdx::{Lineage, Order};

use super::{Output, PrimaryLink, RefusedOffer, Replacement, Replica, Stage, Turn, Verdict, judge};
use crate::event::LinkEvent;
use crate::replication::Cx;
use crate::timers::{FOLLOW_RETRY, KEEP_ALIVE_PERIOD, REFUSED_RETRY};
use crate::{LinkId, Planted};

/// `master_link_error` of a replica that waits for the Sentinels of its primary.
const AWAITS_SENTINELS: &str = "it has writes that the master lacks, and waits for the Sentinels";

/// The same if the primary has elected itself with an old disk.
const OUTDATED_LEADER: &str = "full resync refused: the master has returned with an old disk, and lacks acknowledged writes. \
                               To keep these, stop it and promote this replica";

/// How our copy stands to the primary's. Any copy is ahead of a blank one, but a primary that has lost all has another dataset.
fn order_of(own: &Lineage, theirs: &Lineage) -> Order {
    match own.order(theirs) {
        Order::Ahead if own.is_related_to(theirs) => Order::Ahead,
        Order::Ahead if own.dataset().is_some() && theirs.dataset().is_some() => Order::Foreign,
        Order::Ahead => Order::Unknown,
        order => order,
    }
}

impl Replica {
    /// Ends the attempt before PSYNC if our data may still be preferred to those of the primary. Returns whether it did.
    pub(super) fn give_way(&mut self, cx: &mut Cx<'_>, link: LinkId) -> bool {
        let Some(Stage::Handshaking(handshake)) = self.stage(cx.now, link) else { return false };
        let is_outdated = handshake.origin.is_outdated && cx.config.refuse_empty_primary;
        if !handshake.origin.awaits_sentinels && !is_outdated {
            return false;
        }
        let Some(theirs) = &handshake.origin.lineage else { return false };
        let has_more = matches!(order_of(&cx.lineage(), theirs), Order::Ahead | Order::Diverged);
        let Some(upstream) = &mut self.upstream else { return false };
        if !has_more || upstream.is_ordered(cx.now) {
            return false;
        }
        upstream.is_stranger |= is_outdated;
        let is_new = upstream.trouble.show(if is_outdated { OUTDATED_LEADER } else { AWAITS_SENTINELS });
        if is_new {
            let why = OUTDATED_LEADER;
            cx.announce(if is_outdated { LinkEvent::DataKept { why } } else { LinkEvent::AwaitsSentinels });
        }
        self.give_up(cx);
        true
    }

    pub(super) fn on_offered(
        &mut self,
        cx: &mut Cx<'_>,
        link: LinkId,
        theirs: Option<u64>,
        ours: u64,
        stored: Option<Lineage>,
    ) -> Turn {
        let Some(Stage::Receiving { offer, .. }) = self.stage(cx.now, link) else { return Turn::Stay };
        let offer = offer.clone();
        let own = cx.lineage().holding(ours > 0);
        let is_written = stored.as_ref().is_some_and(|lineage| !lineage.is_blank());
        let offered = offer.lineage(stored, theirs != Some(0));
        let order = order_of(&own, &offered);
        let upstream = self.upstream.as_ref();
        let replacement = Replacement {
            config: cx.config,
            order,
            ordered_by: offer.ordered_by,
            is_clustered: upstream.is_some_and(|upstream| upstream.node.is_some()),
            ours,
            theirs,
            is_written,
            origin: &offer.origin,
            unheard: upstream.and_then(|upstream| upstream.heard).map(|heard| cx.now.since(heard)),
            followed: upstream.and_then(|upstream| upstream.run),
            refused: upstream.and_then(|upstream| upstream.refusal_of(&offer)),
        };
        match judge(&replacement) {
            Verdict::Keep(refused) if !cx.config.has(Planted::LoadsEmptiness) => {
                cx.announce(LinkEvent::OfferRefused { refused, ours });
                self.close_link(cx);
                if let Some(upstream) = &mut self.upstream {
                    upstream.on_refused(&offer, refused);
                    // A sync set compares its candidates itself.
                    upstream.lacks_new_writes = refused != RefusedOffer::Empty && cx.config.member.is_none();
                }
                let pause = if cx.config.keeps_refusing { REFUSED_RETRY } else { FOLLOW_RETRY };
                self.link = PrimaryLink::Waiting { until: cx.now + pause };
                Turn::Stay
            }
            Verdict::SetAside if !cx.config.has(Planted::SkipsSetAside) => {
                let tail = if cx.config.has(Planted::IgnoresTail) { None } else { own.tail_start(&offered) };
                cx.announce(LinkEvent::SettingAside);
                cx.push(Output::SetAside { link, tail });
                Turn::Stay
            }
            _ => Turn::Replace { is_covered: matches!(order, Order::Equal | Order::Behind) },
        }
    }

    pub(super) fn on_set_aside(&mut self, cx: &mut Cx<'_>, link: LinkId, result: Result<(), String>) -> Turn {
        let Some(Stage::Receiving { .. }) = self.stage(cx.now, link) else { return Turn::Stay };
        let Err(error) = result else { return Turn::Replace { is_covered: false } };
        self.close_link(cx);
        let Some(upstream) = &mut self.upstream else { return Turn::Stay };
        upstream.lacks_new_writes = cx.config.member.is_none();
        let why = format!(
            "keeps its data, because it can't set aside the writes that the master lacks: {error}. Make room on its disk, \
             or give them up with CONFIG SET set-aside no"
        );
        let pause = upstream.trouble.add(cx.now, cx.backlog.end(), format!("it {why}")).min(REFUSED_RETRY);
        cx.announce(LinkEvent::NotSetAside { why, pause });
        self.link = PrimaryLink::Waiting { until: cx.now + pause };
        Turn::Stay
    }

    /// Starts the load. From now on there is nothing to continue from.
    pub(crate) fn load(&mut self, cx: &mut Cx<'_>, is_covered: bool) {
        let PrimaryLink::Active { id: link, stage, .. } = &mut self.link else { return };
        let &mut Stage::Receiving { ref offer, total, read } = stage else { return };
        *stage =
            Stage::Loading { offer: offer.clone(), total, read, broken: false, note_due: cx.now + KEEP_ALIVE_PERIOD };
        self.resumable = false;
        self.stream = None;
        if let Some(upstream) = &mut self.upstream {
            upstream.has_history = false;
        }
        cx.announce(LinkEvent::Loading);
        cx.push(Output::Load { link: *link, is_covered });
    }

    /// Ends the pause after a failed snapshot, which may have grown to minutes.
    pub(super) fn on_room_freed(&mut self, cx: &Cx<'_>) {
        if self.is_stuck
            && let PrimaryLink::Waiting { until } = &mut self.link
        {
            *until = cx.now;
        }
    }

    pub(super) fn on_loaded(&mut self, cx: &mut Cx<'_>, link: LinkId, stored: Option<Lineage>, has_keys: bool) -> Turn {
        let Some(Stage::Loading { offer, .. }) = self.stage(cx.now, link) else { return Turn::Stay };
        let history = offer.history;
        let lineage = offer.lineage(stored, has_keys);
        self.resumable = history.is_some();
        cx.announce(LinkEvent::Loaded);
        Turn::Loaded { history, lineage }
    }

    pub(super) fn on_load_failed(&mut self, cx: &mut Cx<'_>, link: LinkId, why: String, lasting: bool) {
        let Some(Stage::Receiving { .. } | Stage::Loading { .. }) = self.stage(cx.now, link) else { return };
        self.hang_up(cx);
        let mut pause = None;
        if lasting {
            self.is_stuck = true;
            if let Some(upstream) = &mut self.upstream {
                pause = Some(upstream.trouble.add(cx.now, cx.backlog.end(), why.clone()));
            }
        }
        cx.announce(LinkEvent::LoadFailed { why, pause });
        match pause {
            Some(pause) => self.link = PrimaryLink::Waiting { until: cx.now + pause },
            None => {
                let at_once = false;
                self.retry(cx, at_once);
            }
        }
    }
}
