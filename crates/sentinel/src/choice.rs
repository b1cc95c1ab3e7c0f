//! Chooses the replica to promote. Among the suitable replicas, the one with the lowest priority value wins, then
//! one whose data no other exceeds or has superseded, then the one with the greatest share of the primary's data, then the one
//! with the smallest run id.
//!
//! A replica that has never synced with the primary has other data or none. It is promoted only if no replica with the
//! primary's data is reachable, because such replicas would have to discard their data. With `sync-replication`, the
//! same holds for a replica that lacks acknowledged writes, whatever its priority is. It would refuse to lead.
//!
//! A replica that has started empty and got no write since gives way to one that has keys or is loading its files.
//!
//! A replica with a bad disk comes last. It never replaces a primary that has only the same fault, or failovers would not end.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_stdx::ReplId;

use crate::address::Addr;
use crate::planted::Planted;

/// The state of a replica at the time of the choice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) addr: Addr,
    pub(crate) is_down: bool,
    /// Whether commands can be sent to it.
    pub(crate) is_connected: bool,
    /// Time since its last good answer to PING.
    pub(crate) unheard: Duration,
    /// Age of its INFO; `None` if there is none.
    pub(crate) info_age: Option<Duration>,
    /// Time since it lost the link to its primary.
    pub(crate) cut_off: Duration,
    pub(crate) priority: u32,
    pub(crate) origin: Origin,
    /// Its data seem foreign, and it has neither had a link nor been the primary. Otherwise they may be ours under unseen ids.
    pub(crate) is_unproven: bool,
    pub(crate) content: Content,
    /// Another replica that is up has all its writes, and more.
    pub(crate) is_exceeded: bool,
    /// It is a second primary, and its latest writes are not those of the replicas. So its offset says nothing.
    pub(crate) is_dead_end: bool,
    pub(crate) has_bad_disk: bool,
    /// Its share of the primary's data (`history.rs`). Without one, its own replication offset.
    pub(crate) offset: u64,
    /// The end of the last write in that share. Only PINGs and hellos follow it.
    pub(crate) last_write: u64,
    /// Decides between equal offsets, for example of replicas that have restarted.
    pub(crate) log_end: u64,
    /// The offset up to which it knows that writes were acknowledged; 0 if unknown.
    pub(crate) settled: u64,
    pub(crate) run_id: Option<ReplId>,
}

/// How a replica's data stand to those of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Synced,
    /// It has a part of them, and has gone on as another primary or as the replica of one.
    Forked,
    Foreign,
    /// One of the two has not reported its data.
    Unknown,
}

/// The evidence about a replica's keys, for the cases in which offsets say nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// It has started without keys, and has got no write since.
    Blank,
    /// It would refuse to be promoted now.
    Loading,
    /// It has keys, which may be the primary's, or which it would keep from an empty primary.
    Kept,
    Other,
}

/// The maximum ages and other conditions with which a replica can be chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) unheard: Duration,
    pub(crate) info_age: Duration,
    pub(crate) cut_off: Duration,
    /// The primary still answers, and has a bad disk.
    pub(crate) needs_good_disk: bool,
    /// The primary is not down and has a linked replica, as in a planned failover.
    pub(crate) is_primary_up: bool,
}

/// The reason why a replica can't be chosen, independent of the others.
fn disqualified(candidate: &Candidate, limits: &Limits) -> Option<&'static str> {
    if candidate.is_down {
        Some("it is down")
    } else if !candidate.is_connected {
        Some("this Sentinel has no link to it")
    } else if candidate.unheard > limits.unheard {
        Some("it has not answered PING for too long")
    } else if candidate.priority == 0 {
        Some("its priority is 0")
    } else if candidate.content == Content::Loading {
        Some("it is loading its data")
    } else if candidate.has_bad_disk && limits.needs_good_disk {
        Some("its disk is no better than the primary's")
    } else if candidate.info_age.is_none_or(|age| age > limits.info_age) {
        Some("its INFO is too old")
    } else if candidate.cut_off > limits.cut_off {
        Some("it lost its primary too long ago")
    } else {
        None
    }
}

/// The reason why a replica can't be chosen among `all`; `None` if it can.
pub(crate) fn refused(candidate: &Candidate, all: &[Candidate], limits: &Limits) -> Option<&'static str> {
    if let Some(reason) = disqualified(candidate, limits) {
        return Some(reason);
    }
    if lacks_keys(candidate, all) {
        return Some("it is empty, and another replica has keys or is loading");
    }
    let copies = Vec::from_iter(all.iter().filter(|rival| has_primarys_data(rival, all)));
    if candidate.origin == Origin::Foreign && !copies.is_empty() {
        return Some("it has never synced with the primary, and another replica has");
    }
    let synced = copies.iter().filter(|copy| copy.origin == Origin::Synced);
    let best_synced = synced.min_by_key(|copy| (disqualified(copy, limits).is_some(), copy.rank()));
    let is_left_behind = |copy: &Candidate| best_synced.is_some_and(|best| yields_to_synced(copy, best, limits));
    if is_left_behind(candidate) {
        return Some("it has left the primary's history, and a synced replica is as good or better");
    }
    if copies.iter().any(|copy| !is_left_behind(copy) && copy.acknowledged_end() > candidate.log_end) {
        return Some("it lacks acknowledged writes that another replica has");
    }
    None
}

/// Whether a copy has left the primary's history, and must give way to a synced one.
fn yields_to_synced(copy: &Candidate, synced: &Candidate, limits: &Limits) -> bool {
    // While the primary is up, no client needs the writes of a second one.
    let gains_nothing = limits.is_primary_up && copy.offset <= synced.offset;
    copy.origin == Origin::Forked && (copy.offset < synced.last_write || gains_nothing)
}

/// Whether a replica is blank, while another one has the primary's keys, or could be promoted with keys now or soon.
fn lacks_keys(candidate: &Candidate, all: &[Candidate]) -> bool {
    // With acknowledged writes behind it, an empty dataset is the right one.
    let is_blank = candidate.content == Content::Blank && candidate.settled == 0;
    let keeps_keys = |rival: &Candidate| matches!(rival.content, Content::Loading | Content::Kept);
    let counts = |rival: &Candidate| rival.is_up() && (rival.priority > 0 || rival.has_share());
    is_blank && all.iter().any(|rival| keeps_keys(rival) && counts(rival))
}

fn has_primarys_data(candidate: &Candidate, all: &[Candidate]) -> bool {
    candidate.has_share() && candidate.is_up() && !lacks_keys(candidate, all)
}

/// The best replica that is not refused.
pub(crate) fn best<'a>(candidates: &'a [Candidate], limits: &Limits) -> Option<&'a Candidate> {
    let suitable = candidates.iter().filter(|candidate| refused(candidate, candidates, limits).is_none());
    suitable.min_by_key(|candidate| candidate.rank())
}

/// The criteria of the choice, the most important one first. The least rank wins, and false is less than true.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    has_bad_disk: bool,
    is_unproven: bool,
    priority: u32,
    is_exceeded: bool,
    is_dead_end: bool,
    offset: Reverse<u64>,
    log_end: Reverse<u64>,
    /// Only very old servers have no run id.
    lacks_run_id: bool,
    run_id: Option<ReplId>,
    addr: &'a Addr,
}

impl Candidate {
    /// Falsifies the criteria that a planted bug ignores.
    pub(crate) fn plant(&mut self, planted: Option<Planted>) {
        if Planted::IgnoresLineage.is(planted) {
            self.origin = Origin::Unknown;
            self.is_unproven = false;
        }
        if Planted::IgnoresOffsets.is(planted) {
            self.is_exceeded = false;
            self.offset = 0;
            self.log_end = 0;
        }
        if Planted::IgnoresPriorities.is(planted) {
            self.priority = self.priority.min(1);
        }
    }

    fn has_share(&self) -> bool {
        matches!(self.origin, Origin::Synced | Origin::Forked)
    }

    fn is_up(&self) -> bool {
        self.is_connected && !self.is_down
    }

    /// The end of the writes that it has, and knows to be acknowledged.
    fn acknowledged_end(&self) -> u64 {
        self.settled.min(self.log_end)
    }

    fn rank(&self) -> Rank<'_> {
        Rank {
            has_bad_disk: self.has_bad_disk,
            is_unproven: self.is_unproven,
            priority: self.priority,
            is_exceeded: self.is_exceeded,
            is_dead_end: self.is_dead_end,
            offset: Reverse(self.offset),
            log_end: Reverse(self.log_end),
            lacks_run_id: self.run_id.is_none(),
            run_id: self.run_id,
            addr: &self.addr,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        unheard: Duration::from_secs(5),
        info_age: Duration::from_secs(5),
        cut_off: Duration::from_secs(300),
        needs_good_disk: false,
        is_primary_up: false,
    };

    fn candidate(port: u16, priority: u32, offset: u64) -> Candidate {
        Candidate {
            addr: Addr::new("h", port),
            is_down: false,
            is_connected: true,
            unheard: Duration::ZERO,
            content: Content::Other,
            is_exceeded: false,
            is_dead_end: false,
            has_bad_disk: false,
            info_age: Some(Duration::ZERO),
            cut_off: Duration::ZERO,
            priority,
            origin: Origin::Synced,
            is_unproven: false,
            last_write: offset,
            offset,
            log_end: offset,
            settled: 0,
            run_id: ReplId::parse(format!("{port:040}").as_bytes()),
        }
    }

    fn chosen(candidates: &[Candidate]) -> Option<u16> {
        best(candidates, &LIMITS).map(|candidate| candidate.addr.port)
    }

    #[test]
    fn an_empty_replica_gives_way_to_one_with_keys_that_could_be_promoted() {
        let empty = Candidate { content: Content::Blank, origin: Origin::Synced, ..candidate(1, 10, 500) };
        let with_keys = Candidate { content: Content::Kept, origin: Origin::Foreign, ..candidate(2, 100, 0) };
        let chosen = |other| best(&[empty.clone(), other], &LIMITS).map(|best| best.addr.port);
        assert_eq!(chosen(with_keys.clone()), Some(2));
        assert_eq!(chosen(Candidate { content: Content::Loading, ..with_keys.clone() }), None);
        assert_eq!(chosen(Candidate { content: Content::Other, ..with_keys.clone() }), Some(1));
        assert_eq!(chosen(Candidate { is_down: true, ..with_keys.clone() }), Some(1));
        assert_eq!(chosen(Candidate { priority: 0, ..with_keys }), Some(1));
    }

    #[test]
    fn a_replica_with_a_bad_disk_comes_last_and_replaces_no_primary_with_one() {
        let bad = Candidate { has_bad_disk: true, ..candidate(1, 10, 9) };
        assert_eq!(chosen(&[bad.clone(), candidate(2, 100, 5)]), Some(2));
        assert_eq!(chosen(std::slice::from_ref(&bad)), Some(1));
        assert_eq!(best(&[bad], &Limits { needs_good_disk: true, ..LIMITS }), None);
    }

    #[test]
    fn priority_comes_before_offset_and_offset_before_id() {
        assert_eq!(chosen(&[candidate(1, 100, 9), candidate(2, 10, 5)]), Some(2));
        assert_eq!(chosen(&[candidate(1, 10, 5), candidate(2, 10, 9)]), Some(2));
        assert_eq!(chosen(&[candidate(2, 10, 5), candidate(1, 10, 5)]), Some(1));
        let old = Candidate { run_id: None, ..candidate(1, 10, 5) };
        assert_eq!(chosen(&[old, candidate(2, 10, 5)]), Some(2));
        assert_eq!(chosen(&[]), None);
    }

    #[test]
    fn a_replica_with_other_data_is_chosen_only_where_none_has_the_primarys() {
        let foreign = Candidate { origin: Origin::Foreign, ..candidate(1, 10, 1_000_000) };
        assert_eq!(chosen(&[foreign.clone(), candidate(2, 100, 5)]), Some(2));
        assert_eq!(chosen(&[foreign.clone(), Candidate { origin: Origin::Unknown, ..candidate(2, 100, 5) }]), Some(1));
        // It must not replace a replica with old data, or one that an operator has excluded from promotion.
        assert_eq!(
            chosen(&[foreign.clone(), Candidate { cut_off: Duration::from_secs(301), ..candidate(2, 100, 5) }]),
            None
        );
        assert_eq!(chosen(&[foreign.clone(), candidate(2, 0, 5)]), None);
        for gone in [
            Candidate { is_down: true, ..candidate(2, 100, 5) },
            Candidate { is_connected: false, ..candidate(2, 100, 5) },
        ] {
            assert_eq!(chosen(&[foreign.clone(), gone]), Some(1));
        }
    }

    #[test]
    fn a_forked_copy_counts_if_it_has_the_last_write_of_the_best_synced_one() {
        let forked = |offset| Candidate { origin: Origin::Forked, log_end: 1000, ..candidate(1, 10, offset) };
        let synced = Candidate { last_write: 50, ..candidate(2, 100, 60) };
        assert_eq!(chosen(&[forked(49), synced.clone()]), Some(2));
        assert_eq!(chosen(&[forked(50), synced.clone()]), Some(1));
        assert_eq!(chosen(&[forked(50), synced, candidate(3, 0, 90)]), Some(1));
        assert_eq!(chosen(&[forked(50), candidate(3, 0, 90)]), None);
        assert_eq!(chosen(&[forked(1), Candidate { origin: Origin::Foreign, ..candidate(2, 1, 90) }]), Some(1));
    }

    #[test]
    fn a_planned_failover_prefers_a_synced_replica_to_a_detached_one() {
        let detached = Candidate { origin: Origin::Forked, log_end: 1000, ..candidate(1, 10, 50) };
        let all = [detached, candidate(2, 100, 50)];
        assert_eq!(best(&all, &Limits { is_primary_up: true, ..LIMITS }), Some(&all[1]));
    }

    #[test]
    fn a_priority_counts_only_among_replicas_with_all_acknowledged_writes() {
        let member = Candidate { settled: 7, ..candidate(1, 100, 9) };
        assert_eq!(chosen(&[member.clone(), candidate(2, 10, 6)]), Some(1));
        assert_eq!(chosen(&[member, candidate(2, 10, 7)]), Some(2));
    }

    #[test]
    fn of_replicas_that_have_restarted_the_one_with_the_longer_log_is_chosen() {
        let restarted = |port, log_end| Candidate { log_end, ..candidate(port, 100, 0) };
        assert_eq!(chosen(&[restarted(1, 5), restarted(2, 9)]), Some(2));
    }

    #[test]
    fn who_is_away_stale_or_unwilling_is_not_chosen() {
        let good = candidate(1, 10, 5);
        let seconds = Duration::from_secs;
        for bad in [
            Candidate { is_down: true, ..good.clone() },
            Candidate { is_connected: false, ..good.clone() },
            Candidate { unheard: seconds(6), ..good.clone() },
            Candidate { priority: 0, ..good.clone() },
            Candidate { info_age: None, ..good.clone() },
            Candidate { info_age: Some(seconds(6)), ..good.clone() },
            Candidate { cut_off: seconds(301), ..good.clone() },
        ] {
            assert!(disqualified(&bad, &LIMITS).is_some(), "{bad:?}");
            assert_eq!(chosen(&[bad, candidate(2, 200, 0)]), Some(2));
        }
    }
}
