//! The state of our primary that is kept from one link to the next, and the snapshot that it offers.

use std::time::Duration;

use quorate_stdx::{Lineage, Mono, Offset, ReplId};

use crate::handover::Takeover;
use crate::timers::{STABLE_STREAM, trouble_pause};
use crate::wire::Origin;
use crate::{Acceptance, Addr, OrderedBy};

use super::RefusedOffer;
use super::rejoining::Rejoin;

/// The histories that an order to follow accepts. It means the current data of the primary, not the data
/// of another process that may use the same address later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Consent {
    /// None. There was no such order, or the accepted history is loaded.
    #[default]
    None,
    /// The first history that is offered before `until`. An operator's order also accepts a later one, but gives up no write then.
    First { until: Mono },
    /// Only this history, which was offered first.
    To(ReplId),
    /// Any history. The primary is a node that the cluster has named by its ID, and our data belong to another shard.
    Any,
}

/// The primary that we follow.
#[derive(Debug, Default)]
pub(super) struct Upstream {
    pub(super) addr: Addr,
    /// The ID that it must have as a node of the cluster; `None` for any server.
    pub(super) node: Option<ReplId>,
    pub(super) consent: Consent,
    /// The one who gave that consent.
    pub(super) ordered_by: OrderedBy,
    pub(super) takeover: Takeover,
    /// Number of failed attempts since the last stream.
    pub(super) failures: u32,
    /// Time at which we last heard its stream.
    pub(super) heard: Option<Mono>,
    /// The `run_id` of the process whose stream we received last, if it is known.
    pub(super) run: Option<ReplId>,
    /// Time at which the stream broke, or at which it last told us to keep our data. `None` while the stream works, or if
    /// there was none.
    pub(super) down_since: Option<Mono>,
    /// Whether its last dataset was refused.
    pub(super) refused: bool,
    /// Whether that dataset had writes, or could not be taken. A promotion would undo them, so only an operator may order one.
    pub(super) lacks_new_writes: bool,
    /// Whether its last answer has shown that it can't be the primary of our sync set.
    pub(super) is_stranger: bool,
    /// It has led another one. Its restart changes nothing about that, so only a sync or our leaving ends this.
    pub(super) leads_other_shard: bool,
    /// Whether it had all our writes when it last made us keep our data.
    pub(super) has_our_writes: bool,
    pub(super) accepted: Acceptance,
    /// The history that was refused last, and why.
    refusal: Option<(ReplId, RefusedOffer)>,
    /// Whether our dataset is a state of its history. This is so once it has let us continue, or once we have loaded
    /// its snapshot. Before that, our offset can't be compared with those of its other replicas.
    pub(super) has_history: bool,
    /// Whether it has allowed a rewind since the last stream.
    pub(super) has_tried_rewind: bool,
    pub(super) trouble: Trouble,
    /// The offset at which the last stream began.
    pub(super) streams_from: Offset,
    /// Number of consecutive streams that ended where they began.
    empty_streams: u32,
}

/// Failures to apply the primary's stream or to load its snapshot. Each new attempt costs the primary a snapshot and
/// may fail in the same way, so the pauses grow.
#[derive(Debug, Default)]
pub(super) struct Trouble {
    /// Number of consecutive failures.
    count: u32,
    /// The text of the last failure; `None` while the stream works.
    error: Option<String>,
    /// Start of the last stream; `None` if a failure followed it.
    streams_since: Option<Mono>,
    /// The end of our log at the last failure.
    offset: Offset,
    /// Number of consecutive streams that got past the last failure, but failed within [`STABLE_STREAM`].
    brief: u32,
}

/// A stream shorter than [`STABLE_STREAM`] is a success too if it got past the last failure, but at most this many times in a row.
/// Otherwise frequent unknown commands would cost the primary a snapshot every second.
const BRIEF_MAX: u32 = 3;

impl Trouble {
    /// Records a failure while our log ends at `offset`, and returns the pause before the next attempt.
    pub(super) fn add(&mut self, now: Mono, offset: Offset, error: String) -> Duration {
        match self.streams_since.take() {
            Some(since) if now.since(since) >= STABLE_STREAM => {
                self.count = 0;
                self.brief = 0;
            }
            Some(_) if self.count > 0 && offset > self.offset && self.brief < BRIEF_MAX => {
                self.count = 0;
                self.brief += 1;
            }
            Some(_) | None => {}
        }
        self.count = self.count.saturating_add(1);
        self.error = Some(error);
        self.offset = offset;
        trouble_pause(self.count)
    }

    /// Records an error that causes no pause. Returns whether it is a new one.
    pub(super) fn show(&mut self, error: &str) -> bool {
        let is_new = self.error.as_deref() != Some(error);
        self.error = Some(error.to_owned());
        is_new
    }

    pub(super) fn on_stream(&mut self, now: Mono) {
        self.error = None;
        self.streams_since = Some(now);
    }
}

/// A snapshot that the primary has promised.
#[derive(Debug, Clone)]
pub(super) struct Offer {
    /// Its history and offset; `None` from a primary that knows no PSYNC.
    pub(super) history: Option<(ReplId, Offset)>,
    /// The one whose order accepted it when it was promised.
    pub(super) ordered_by: OrderedBy,
    pub(super) origin: Origin,
    /// Whether our dataset was a state of the primary's history before this offer.
    pub(super) had_history: bool,
    /// Set if our own files take the place of the snapshot.
    pub(super) rewind: Option<Rejoin>,
}

impl Offer {
    /// The lineage of the snapshot, which states `stored`. That of Redis states none, but INFO may have shown one.
    pub(super) fn lineage(&self, stored: Option<Lineage>, has_keys: bool) -> Lineage {
        if let (Some(rejoin), Some(theirs)) = (self.rewind, &self.origin.lineage) {
            return rejoin.lineage(theirs).holding(has_keys);
        }
        let told = || {
            let mut lineage = self.origin.lineage.clone()?;
            let (_, at) = self.history?;
            lineage.advance(at, at);
            Some(lineage)
        };
        Lineage::of_file(stored.or_else(told), self.history, has_keys)
    }
}

impl Upstream {
    pub(super) fn new(addr: Addr, takeover: Takeover) -> Upstream {
        Upstream { addr, takeover, ..Upstream::default() }
    }

    /// Records a stream that ended at `end`. Returns whether to reconnect at once: not from the second consecutive stream on
    /// that ended where it began.
    pub(super) fn on_stream_ended(&mut self, end: Offset) -> bool {
        self.empty_streams = if end > self.streams_from { 0 } else { self.empty_streams.saturating_add(1) };
        self.empty_streams <= 1
    }

    /// The reason why its stream or snapshot fails here.
    pub(super) fn error(&self) -> Option<&str> {
        self.trouble.error.as_deref()
    }

    /// Resets the failures, because an operator wants another attempt at once.
    pub(super) fn forgive(&mut self) {
        self.refused = false;
        self.failures = 0;
        self.trouble = Trouble::default();
    }

    /// Records a snapshot that is promised. `ours` is the id of our history.
    pub(super) fn on_promised(
        &mut self,
        now: Mono,
        ours: ReplId,
        history: Option<(ReplId, Offset)>,
        origin: Origin,
    ) -> Offer {
        let has_consent = self.claim_consent(now, history.map(|(id, _)| id));
        let ordered_by = if has_consent { self.ordered_by } else { OrderedBy::Nobody };
        let had_history = self.has_history;
        // The primary has begun another history, which its other replicas may already hold. But if we refuse its
        // datasets, it has lost its data, and ours is the remainder.
        let is_our_history = history.is_some_and(|(id, _)| id == ours);
        if !is_our_history && !self.refused {
            self.has_history = false;
        }
        Offer { history, ordered_by, origin, had_history, rewind: None }
    }

    pub(super) fn on_refused(&mut self, offer: &Offer, refused: RefusedOffer) {
        self.refused = true;
        self.has_history = offer.had_history;
        self.refusal = offer.history.map(|(id, _)| (id, refused));
        self.trouble.error = Some(format!("full resync refused: {refused}"));
    }

    /// The primary has answered PSYNC. A snapshot may take long, so it is accepted at once if the guard has no reason to refuse one.
    pub(super) fn on_answered(&mut self, now: Mono, ours: &Lineage, origin: &Origin, has_shard: bool) {
        self.is_stranger = false;
        let has_our_data = |theirs: &Lineage| theirs.order(ours).covers() || (has_shard && ours.is_related_to(theirs));
        let is_ordered = self.is_ordered(now) && !has_shard;
        if is_ordered || ours.is_blank() || origin.lineage.as_ref().is_some_and(has_our_data) {
            self.accepted = Acceptance::of(origin.run);
        }
    }

    /// Why the offered history was refused before.
    pub(super) fn refusal_of(&self, offer: &Offer) -> Option<RefusedOffer> {
        let (refused, why) = self.refusal?;
        offer.history.is_some_and(|(id, _)| id == refused).then_some(why)
    }

    /// Records an order, which accepts these histories.
    pub(super) fn on_ordered(&mut self, by: OrderedBy, consent: Consent) {
        if by != OrderedBy::Nobody {
            self.ordered_by = by;
            self.consent = consent;
        }
    }

    /// Whether an order would accept the next offer.
    pub(super) fn is_ordered(&self, now: Mono) -> bool {
        match self.consent {
            Consent::None => false,
            Consent::First { until } => now < until || self.ordered_by == OrderedBy::Operator,
            Consent::To(_) | Consent::Any => true,
        }
    }

    /// Whether an order accepts the offered history. It accepts only the first one that is offered.
    fn claim_consent(&mut self, now: Mono, offered: Option<ReplId>) -> bool {
        let covered = match self.consent {
            Consent::None => false,
            Consent::Any => return true,
            Consent::First { until } if now >= until && self.ordered_by == OrderedBy::Operator => {
                self.ordered_by = OrderedBy::Automation;
                true
            }
            Consent::First { until } => now < until,
            Consent::To(id) => offered == Some(id),
        };
        if covered && let Some(id) = offered {
            self.consent = Consent::To(id);
        }
        covered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::id;

    #[test]
    fn troubles_in_a_row_cost_the_primary_ever_fewer_snapshots() {
        let mut trouble = Trouble::default();
        let mut seconds = |at| trouble.add(Mono(at), Offset(0), "unknown command".to_owned()).as_secs();
        let pauses: Vec<u64> = (0..9).map(&mut seconds).collect();
        assert_eq!(pauses, [1, 10, 20, 40, 80, 160, 320, 600, 600]);
        trouble.on_stream(Mono(0));
        assert_eq!(trouble.error, None);
        assert_eq!(trouble.add(Mono(999_000), Offset(0), String::new()).as_secs(), 600, "it did not flow for long");
        trouble.on_stream(Mono(0));
        assert_eq!(trouble.add(Mono(1_000_000), Offset(0), String::new()).as_secs(), 1);
    }

    #[test]
    fn brief_streams_that_get_further_count_as_successes_only_a_few_times() {
        let mut trouble = Trouble::default();
        let fail = |offset| {
            trouble.on_stream(Mono(0));
            trouble.add(Mono(0), Offset(offset), String::new()).as_secs()
        };
        assert_eq!((1..=6).map(fail).collect::<Vec<_>>(), [1, 1, 1, 1, 10, 20]);
    }

    #[test]
    fn a_stream_that_ends_where_it_began_time_and_again_is_not_taken_up_at_once() {
        let mut upstream = Upstream::new(Addr::new("h", 1), Takeover::No);
        let ends: Vec<bool> = [7, 0, 0, 0, 8, 0].map(|end| upstream.on_stream_ended(Offset(end))).into();
        assert_eq!(ends, [true, true, false, false, true, true]);
    }

    fn after(history: Option<u8>, refused: bool) -> bool {
        let mut upstream = Upstream::new(Addr::new("h", 1), Takeover::No);
        upstream.has_history = true;
        let history = history.map(|digit| (id(digit), Offset(7)));
        let offer = upstream.on_promised(Mono(0), id(b'a'), history, Origin::default());
        if refused {
            upstream.on_refused(&offer, RefusedOffer::Empty);
        }
        upstream.has_history
    }

    #[test]
    fn a_primary_that_begins_another_history_leaves_us_without_it_unless_it_is_refused() {
        assert!(after(Some(b'a'), false), "only its backlog was too short");
        assert!(!after(Some(b'b'), false));
        assert!(!after(None, false));
        assert!(after(Some(b'b'), true));
    }
}
