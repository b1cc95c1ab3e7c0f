//! Decides whether a primary's dataset may replace ours.
//!
//! The danger: a primary without persistence dies, and a supervisor restarts it before any other server notices. Now it
//! is empty. Its replicas reconnect with a history that it doesn't know, need a full resync, and load the empty
//! dataset. All copies are lost.
//!
//! The reasons for the rule, and its limits, are in docs/decisions/0003-empty-primary.md. In short, a full resync can
//! only be refused if we hold keys, no operator has chosen this primary by name, and its history is unknown to us. One
//! of these must also be true:
//!
//! 1. It offers no keys.
//! 2. It was started without data, after we last heard it.
//! 3. Its origin is unclear, its offset is lower than ours, and it offers fewer than half as many keys as we hold.
//!
//! But if the primary has run since before we lost it, nothing is refused. Then it only lacks keys that its clients
//! removed.
//!
//! A refused history stays refused until an operator accepts it, however many keys it gains.
//!
//! The decision is made after the first bytes of the snapshot, and before the first change to our dataset.

use std::time::Duration;

use quorate_stdx::ReplId;

use crate::wire::{Origin, Started};

/// INFO truncates its times to seconds, so a process may seem one second older than it is.
const UPTIME_SLACK: Duration = Duration::from_secs(1);

/// The facts for the decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replacement {
    /// `replica-refuse-empty-primary`.
    pub guarded: bool,
    /// An operator has chosen this primary, and nothing has been loaded from it since.
    pub consent: bool,
    /// Number of keys that we hold.
    pub ours: u64,
    /// Number of keys in the snapshot, counted or as it announces; `None` if it has keys but their number is unknown.
    pub theirs: Option<u64>,
    /// The offered history is our history or the previous one.
    pub related: bool,
    /// The offered offset is lower than ours.
    pub behind: bool,
    /// The origin of the primary's data, as far as INFO showed it.
    pub origin: Origin,
    /// Time since we last heard the stream of the primary at this address; `None` if we never did.
    pub unheard: Option<Duration>,
    /// The `run_id` of the last process at this address whose stream we received, if it is known.
    pub followed: Option<ReplId>,
    /// Why this history was refused before.
    pub refused: Option<RefusedOffer>,
}

/// The reason why a dataset is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedOffer {
    /// The snapshot holds no keys, and its history is unknown.
    Empty,
    /// The primary was restarted without data. All its keys are newer.
    StartedEmpty,
    /// Its history is unknown and behind ours, and it lacks most of our keys.
    Shrunk {
        /// Number of keys that it holds.
        theirs: u64,
    },
}

impl std::fmt::Display for RefusedOffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RefusedOffer::Empty => f.write_str("the master is empty and its history unknown"),
            RefusedOffer::StartedEmpty => f.write_str("the master was restarted without its data"),
            RefusedOffer::Shrunk { theirs } => {
                write!(f, "the master's history is unknown and shorter than ours, and it has only {theirs} keys")
            }
        }
    }
}

/// Whether the offered dataset may replace ours.
pub fn may_replace(case: &Replacement) -> Result<(), RefusedOffer> {
    if !case.guarded || case.ours == 0 || case.consent || case.related {
        return Ok(());
    }
    match case.refused {
        // The primary's new keys don't bring the lost ones back.
        Some(RefusedOffer::Empty) if case.theirs != Some(0) => return Err(RefusedOffer::StartedEmpty),
        Some(why) => return Err(why),
        None => {}
    }
    let is_the_same = case.origin.run.is_some() && case.origin.run == case.followed;
    let restarted = if is_the_same { Some(false) } else { was_restarted(case.origin.uptime, case.unheard) };
    if restarted == Some(false) {
        return Ok(());
    }
    if case.theirs == Some(0) {
        return Err(RefusedOffer::Empty);
    }
    match (case.origin.started, case.theirs) {
        (Started::WithData, _) => Ok(()),
        (Started::Empty, _) if restarted == Some(true) => Err(RefusedOffer::StartedEmpty),
        (_, Some(theirs)) if case.behind && theirs < case.ours.div_ceil(2) => Err(RefusedOffer::Shrunk { theirs }),
        _ => Ok(()),
    }
}

/// Whether the primary's process was started after we last heard it; `None` if this is unknown. A process that is
/// hardly older than the time of silence counts as restarted.
fn was_restarted(uptime: Option<Duration>, unheard: Option<Duration>) -> Option<bool> {
    Some(uptime? < unheard? + UPTIME_SLACK)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// We hold 100 keys, no operator has chosen this primary, and its history is unknown and starts at 0.
    const CASE: Replacement = Replacement {
        guarded: true,
        consent: false,
        ours: 100,
        theirs: Some(0),
        related: false,
        behind: true,
        origin: Origin { uptime: None, started: Started::Unknown, run: None, is_plain: false },
        unheard: None,
        followed: None,
        refused: None,
    };

    fn origin(uptime: u64, started: Started) -> Origin {
        Origin { uptime: Some(Duration::from_secs(uptime)), started, ..Origin::default() }
    }

    fn check(story: &str, case: Replacement, expected: Result<(), RefusedOffer>) {
        assert_eq!(may_replace(&case), expected, "{story}: {case:?}");
    }

    #[test]
    fn an_unknown_empty_history_replaces_nothing() {
        check("restarted empty, without writes", CASE, Err(RefusedOffer::Empty));
        check("even if its offset is not below ours", Replacement { behind: false, ..CASE }, Err(RefusedOffer::Empty));
        let told = origin(0, Started::Empty);
        let case = Replacement { origin: told, unheard: Some(SECOND), ..CASE };
        check("it even says so", case, Err(RefusedOffer::Empty));
    }

    #[test]
    fn new_writes_do_not_make_a_refused_history_acceptable() {
        let grown = Replacement { theirs: Some(200), behind: false, refused: Some(RefusedOffer::Empty), ..CASE };
        check("it has more keys than we by now", grown, Err(RefusedOffer::StartedEmpty));
        check("an operator wants it", Replacement { consent: true, ..grown }, Ok(()));
    }

    #[test]
    fn what_must_pass_passes() {
        check("the guard is off", Replacement { guarded: false, ..CASE }, Ok(()));
        check("an operator wants it", Replacement { consent: true, ..CASE }, Ok(()));
        check("we hold nothing", Replacement { ours: 0, ..CASE }, Ok(()));
        check("the same history, flushed while we were away", Replacement { related: true, ..CASE }, Ok(()));
        let case = Replacement { origin: origin(500, Started::Empty), unheard: Some(SECOND * 30), ..CASE };
        check("it ran all the time and was flushed; its backlog expired", case, Ok(()));
        let case =
            Replacement { theirs: Some(99), origin: origin(1, Started::WithData), unheard: Some(SECOND), ..CASE };
        check("restarted from its snapshot", case, Ok(()));
        let case = Replacement { theirs: Some(98), origin: origin(1, Started::Unknown), unheard: Some(SECOND), ..CASE };
        check("restarted from its append-only file", case, Ok(()));
        let case = Replacement { theirs: Some(1), behind: false, ..CASE };
        check("a stranger further on, we were pointed at by the cluster", case, Ok(()));
        check("some keys, no count, no news", Replacement { theirs: None, ..CASE }, Ok(()));
    }

    #[test]
    fn a_primary_that_restarted_empty_is_known_even_if_clients_wrote_to_it_first() {
        let case = Replacement { theirs: Some(150), unheard: Some(SECOND / 3), ..CASE };
        let started = |uptime, started| Replacement { origin: origin(uptime, started), ..case };
        check("a blink ago", started(0, Started::Empty), Err(RefusedOffer::StartedEmpty));
        check("its clock has ticked since", started(1, Started::Empty), Err(RefusedOffer::StartedEmpty));
        check("it has run for longer than that", started(2, Started::Empty), Ok(()));
        check("it loaded something", started(0, Started::WithData), Ok(()));
    }

    #[test]
    fn a_process_that_tells_its_name_is_known_whatever_the_clocks_say() {
        let [old, new] = [b'1', b'2'].map(|digit| ReplId::parse(&[digit; 40]));
        let case = |run, uptime| {
            let origin = Origin { run, ..origin(uptime, Started::Empty) };
            Replacement { theirs: Some(150), origin, unheard: Some(SECOND * 3), followed: old, ..CASE }
        };
        check("it is young, and the one that we followed", case(old, 3), Ok(()));
        check("it is another one", case(new, 3), Err(RefusedOffer::StartedEmpty));
        check("another one that has run for long at this address", case(new, 300), Ok(()));
        check("it doesn't tell", case(None, 3), Err(RefusedOffer::StartedEmpty));
        check("the same one, flushed", Replacement { theirs: Some(0), ..case(old, 0) }, Ok(()));
    }

    #[test]
    fn without_news_most_of_the_keys_must_be_there() {
        let shrunk = |theirs| Err(RefusedOffer::Shrunk { theirs });
        let offers = |theirs| Replacement { theirs: Some(theirs), ..CASE };
        check("nearly nothing", offers(1), shrunk(1));
        check("just below half", offers(49), shrunk(49));
        check("half", offers(50), Ok(()));
        check("one of one", Replacement { ours: 1, ..offers(1) }, Ok(()));
        check("the only one of three", Replacement { ours: 3, ..offers(1) }, shrunk(1));
        let case = Replacement { origin: origin(3, Started::Empty), ..offers(49) };
        check("we restarted too, and can't tell who was first", case, shrunk(49));
    }

    #[test]
    fn uptime_is_compared_with_room_for_clocks_cut_to_seconds() {
        let check = |uptime: u64, unheard_ms: u64, expected| {
            let unheard = Some(Duration::from_millis(unheard_ms));
            assert_eq!(
                was_restarted(Some(Duration::from_secs(uptime)), unheard),
                Some(expected),
                "{uptime} {unheard_ms}"
            );
        };
        check(0, 0, true);
        check(1, 1, true);
        check(1, 0, false);
        check(30, 29_000, false);
        check(29, 29_000, true);
        assert_eq!(was_restarted(None, Some(SECOND)), None);
        assert_eq!(was_restarted(Some(SECOND), None), None);
    }
}
