//! Decides whether a primary's dataset may replace ours, and whether our writes are set aside first.
//!
//! A replica follows its primary, and first sets aside what that one lacks. It keeps its data only while the primary is empty and
//! has taken no write. With [`Config::keeps_refusing`], it also keeps them from another dataset.
//!
//! An order to follow ends each refusal. An offer of the process that we have followed counts as an order, as in a chain of replicas.
//!
//! The decision is made after the first bytes of the snapshot, and before the first change to our dataset.

use std::time::Duration;

use quorate_stdx::{Order, ReplId};

use crate::timers::UPTIME_SLACK;
use crate::wire::{Origin, Started};
use crate::{Config, OrderedBy};

/// The facts for the decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replacement<'a> {
    pub config: &'a Config,
    /// How our copy stands to the snapshot.
    pub order: Order,
    pub ordered_by: OrderedBy,
    pub is_clustered: bool,
    /// Number of keys that we hold.
    pub ours: u64,
    /// Number of keys in the snapshot, counted or as it announces; `None` if it has keys but their number is unknown.
    pub theirs: Option<u64>,
    /// The snapshot's lineage shows a write. That of a Redis shows none.
    pub is_written: bool,
    /// The origin of the primary's data, as far as INFO showed it.
    pub origin: &'a Origin,
    /// Time since we last heard the stream of the primary at this address; `None` if we never did.
    pub unheard: Option<Duration>,
    /// The `run_id` of the last process at this address whose stream we received, if it is known.
    pub followed: Option<ReplId>,
    /// Why this history was refused before.
    pub refused: Option<RefusedOffer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Load,
    /// Save the writes that the snapshot lacks, and then load it.
    SetAside,
    Keep(RefusedOffer),
}

/// The reason why a dataset is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedOffer {
    /// The snapshot holds no keys, and its history is unknown.
    Empty,
    /// The primary was restarted without data. All its keys are newer.
    StartedEmpty,
    /// It has another dataset.
    Foreign,
}

impl std::fmt::Display for RefusedOffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RefusedOffer::Empty => f.write_str("the master is empty and its history unknown"),
            RefusedOffer::StartedEmpty => f.write_str("the master was restarted without its data"),
            RefusedOffer::Foreign => f.write_str("the master has another dataset"),
        }
    }
}

/// Decides about the offered dataset.
pub fn judge(case: &Replacement<'_>) -> Verdict {
    let is_covered = matches!(case.order, Order::Equal | Order::Behind) || case.ordered_by == OrderedBy::CoveredMove;
    // A sync set keeps each file that it sets aside, so its operator chooses between REPLICAOF and REJOIN.
    let is_given_up = case.ordered_by == OrderedBy::Operator && case.config.member.is_some();
    if is_covered || is_given_up {
        return Verdict::Load;
    }
    let was_followed = case.origin.run.is_some() && case.origin.run == case.followed;
    let is_ordered = case.ordered_by != OrderedBy::Nobody || was_followed;
    let may_refuse = case.config.refuse_empty_primary && case.ours > 0 && !is_ordered;
    if may_refuse && let Some(why) = refusal(case) {
        return Verdict::Keep(why);
    }
    if case.config.sets_aside { Verdict::SetAside } else { Verdict::Load }
}

/// The reason to keep our data if nobody has ordered this dataset.
fn refusal(case: &Replacement<'_>) -> Option<RefusedOffer> {
    if case.config.keeps_refusing {
        return lasting_refusal(case);
    }
    (case.theirs == Some(0) && !case.is_written).then_some(RefusedOffer::Empty)
}

fn lasting_refusal(case: &Replacement<'_>) -> Option<RefusedOffer> {
    let restarted = was_restarted(case.origin.uptime, case.unheard);
    let has_started_empty = case.origin.started == Started::Empty && restarted == Some(true);
    match (case.refused, case.order) {
        // The primary's new keys don't bring the lost ones back.
        (Some(RefusedOffer::Empty), _) if case.theirs != Some(0) => Some(RefusedOffer::StartedEmpty),
        (Some(why), _) => Some(why),
        (_, Order::Equal | Order::Behind) => None,
        // A cluster and a sync set have compared the copies before their primary sends a snapshot.
        (_, Order::Ahead | Order::Diverged) if case.is_clustered || case.config.member.is_some() => None,
        // It has run since before we lost it, so it only lacks keys that its clients have removed.
        (_, Order::Unknown) if restarted == Some(false) => None,
        _ if case.theirs == Some(0) => Some(RefusedOffer::Empty),
        _ if has_started_empty => Some(RefusedOffer::StartedEmpty),
        (_, Order::Foreign) => Some(RefusedOffer::Foreign),
        (_, Order::Ahead | Order::Diverged | Order::Unknown) => None,
    }
}

/// Whether the primary's process was started after we last heard it; `None` if this is unknown. A process that is
/// hardly older than the time of silence counts as restarted.
fn was_restarted(uptime: Option<Duration>, unheard: Option<Duration>) -> Option<bool> {
    Some(uptime? < unheard? + UPTIME_SLACK)
}

#[cfg(test)]
mod tests {
    use Order::{Ahead, Behind, Diverged, Foreign, Unknown};
    use Verdict::{Keep, Load, SetAside};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// We save our 100 keys and keep refusing. Nobody has ordered this primary, and it offers 99 keys.
    fn verdict(order: Order, change: impl FnOnce(&mut Replacement<'_>, &mut Config, &mut Origin)) -> Verdict {
        let saving = Config { sets_aside: true, keeps_refusing: true, ..Config::default() };
        let untold = Origin::default();
        let mut case = Replacement {
            config: &saving,
            order,
            ordered_by: OrderedBy::Nobody,
            is_clustered: false,
            ours: 100,
            theirs: Some(99),
            is_written: true,
            origin: &untold,
            unheard: None,
            followed: None,
            refused: None,
        };
        let mut config = saving.clone();
        let mut origin = untold.clone();
        change(&mut case, &mut config, &mut origin);
        judge(&Replacement { config: &config, origin: &origin, ..case })
    }

    #[test]
    fn by_default_only_an_empty_primary_without_a_write_is_refused() {
        for order in [Ahead, Diverged, Foreign, Unknown] {
            for refused in [None, Some(RefusedOffer::Empty)] {
                let offer = |theirs, is_written| {
                    verdict(order, |case, config, _| {
                        config.keeps_refusing = false;
                        case.refused = refused;
                        case.theirs = Some(theirs);
                        case.is_written = is_written;
                    })
                };
                assert_eq!(offer(0, false), Keep(RefusedOffer::Empty));
                assert_eq!([offer(0, true), offer(1, false), offer(1, true)], [SetAside; 3]);
            }
        }
    }

    #[test]
    fn only_the_operator_of_a_sync_set_gives_up_writes() {
        let row = |order| {
            [OrderedBy::Operator, OrderedBy::Automation, OrderedBy::Nobody]
                .map(|by| verdict(order, |case, _, _| case.ordered_by = by))
        };
        assert_eq!(row(Behind), [Load; 3]);
        assert_eq!([row(Ahead), row(Diverged), row(Unknown)], [[SetAside; 3]; 3]);
        assert_eq!(row(Foreign), [SetAside, SetAside, Keep(RefusedOffer::Foreign)]);
        let of_member = verdict(Foreign, |case, config, _| {
            case.ordered_by = OrderedBy::Operator;
            config.member = Some((ReplId::NONE, None));
        });
        assert_eq!(of_member, Load);
    }

    #[test]
    fn a_cache_sets_nothing_aside_and_still_refuses_foreign_data() {
        let cache = |order| verdict(order, |_, config, _| config.sets_aside = false);
        assert_eq!([cache(Diverged), cache(Foreign)], [Load, Keep(RefusedOffer::Foreign)]);
    }

    #[test]
    fn a_refusal_needs_keys_the_directive_and_another_process() {
        assert_eq!(verdict(Foreign, |case, _, _| case.ours = 0), SetAside);
        assert_eq!(verdict(Foreign, |_, config, _| config.refuse_empty_primary = false), SetAside);
        let id = Some(ReplId::NONE);
        assert_eq!(
            verdict(Foreign, |case, _, origin| {
                case.followed = id;
                origin.run = id;
            }),
            SetAside
        );
    }

    #[test]
    fn an_old_snapshot_is_refused_only_if_it_is_empty_and_nobody_has_chosen_it() {
        for order in [Ahead, Diverged, Unknown] {
            assert_eq!(verdict(order, |case, _, _| case.theirs = Some(0)), Keep(RefusedOffer::Empty));
            assert_eq!(verdict(order, |case, _, _| case.theirs = Some(1)), SetAside);
            assert_eq!(verdict(order, |case, _, _| case.theirs = None), SetAside);
        }
        assert_eq!(
            verdict(Ahead, |case, _, _| {
                case.theirs = Some(0);
                case.is_clustered = true;
            }),
            SetAside
        );
        let member = Some((ReplId::NONE, None));
        assert_eq!(
            verdict(Ahead, |case, config, _| {
                case.theirs = Some(0);
                config.member = member;
            }),
            SetAside
        );
    }

    #[test]
    fn new_writes_do_not_end_a_refusal_that_the_operator_has_asked_for() {
        let grown = |why| {
            verdict(Diverged, |case, _, _| {
                case.theirs = Some(200);
                case.refused = Some(why);
            })
        };
        assert_eq!(grown(RefusedOffer::Empty), Keep(RefusedOffer::StartedEmpty));
        assert_eq!(grown(RefusedOffer::Foreign), Keep(RefusedOffer::Foreign));
    }

    #[test]
    fn a_primary_without_a_lineage_is_judged_by_its_uptime() {
        let told = |theirs, uptime, started| {
            verdict(Unknown, |case, _, origin| {
                case.theirs = Some(theirs);
                case.unheard = Some(SECOND / 3);
                origin.uptime = Some(SECOND * uptime);
                origin.started = started;
            })
        };
        assert_eq!(told(0, 0, Started::Empty), Keep(RefusedOffer::Empty));
        assert_eq!(told(150, 1, Started::Empty), Keep(RefusedOffer::StartedEmpty), "INFO has cut its uptime");
        assert_eq!(told(0, 2, Started::Empty), SetAside, "its clients have flushed it");
        assert_eq!(told(1, 0, Started::WithData), SetAside);
    }
}
