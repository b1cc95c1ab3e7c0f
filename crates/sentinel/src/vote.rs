//! Elects the Sentinel that leads a failover. Each Sentinel has one vote in each epoch, and a candidate needs a
//! majority of all known Sentinels.
//!
//! **Safety.** Votes and candidacies are durable before another Sentinel learns of them. Each candidate votes for
//! itself. So at most one candidate gets a majority in an epoch, even after crashes. If the quorum is greater than the
//! majority, a candidate needs as many votes as the quorum.
//!
//! A Sentinel without saved state may have lost it with its disk, and may have voted before. `newcomer.rs` decides when
//! it takes part, and which epochs it must leave out.
//!
//! **Speed.** There is no random delay before the first election. Among the reachable Sentinels, the one with the
//! smallest id stands at once. The others follow at short intervals, so they are usually asked for their vote before
//! they stand themselves. An election that can't be won any more ends at once. So does one that only the vote of an
//! unreachable Sentinel could decide, if the others can elect a leader without it. A Sentinel that has voted for another
//! one waits for its failover, but at most for the maximum time of an election.
//!
//! **Retries.** Rivals learn of a split at the same moment. So they first repeat the election after a fixed time, which
//! keeps the order of their ids. Sentinels that don't reach each other disagree about that order. So later retries wait
//! for a random time, which grows with each failure.
//!
//! **Slow disks** delay the request for a vote, so that the next Sentinel stands before it is asked. After such a split,
//! the intervals grow by twice the duration of that election.
//!
//! **Many primaries.** A later epoch ends all elections in earlier ones, also those for other primaries. Votes are
//! counted for each primary, so elections at about the same time share one epoch. DIFFERS: Redis begins one for each.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use crate::core::{Core, Round};
use crate::event::Level;
use crate::failover::{Failover, Mandate};
use crate::lease::Backing;
use crate::machine::{Output, Timer};
use crate::planted::Planted;
use crate::primary::Primary;
use crate::timers::{
    CANDIDACY_STAGGER, CANDIDACY_STAGGER_MAX, DEAD_LEADER_WAIT, ELECTION_RETRY, ELECTION_RETRY_MAX, ORDERED_RETRY,
};

/// Number of lost elections that are repeated in the order of the ids: one that a later epoch has ended, and one split.
const ORDERED_RETRIES: u32 = 2;

/// The vote of a Sentinel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    pub candidate: ReplId,
    pub epoch: u64,
}

/// Whether a Sentinel may vote in epoch `asked`, if its last vote was in epoch `voted` and its current epoch is
/// `current`.
pub(crate) fn may_vote(asked: u64, voted: u64, current: u64) -> bool {
    asked > voted && asked >= current
}

/// The candidate with at least `needed` votes.
pub(crate) fn winner(votes: impl Iterator<Item = ReplId>, needed: usize) -> Option<ReplId> {
    let mut counts: BTreeMap<ReplId, usize> = BTreeMap::new();
    for candidate in votes {
        *counts.entry(candidate).or_default() += 1;
    }
    counts.into_iter().find(|(_, count)| *count >= needed).map(|(candidate, _)| candidate)
}

/// The state of an election.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    Won,
    /// Another candidate has won, or no candidate can win any more.
    Lost {
        winner: Option<ReplId>,
    },
    Open,
}

impl Primary {
    /// Handles another Sentinel's request for a vote. The caller must send the answer only when the vote is durable.
    pub(crate) fn on_vote_asked(&mut self, core: &mut Core, epoch: u64, candidate: ReplId) -> Option<Vote> {
        self.see_epoch(core, epoch);
        let can_vote = may_vote(epoch, self.last_vote_epoch, core.epoch) && self.newcomer_until.is_none();
        let votes_twice = Planted::VotesTwice.is(core.planted) && epoch == core.epoch;
        if can_vote || votes_twice {
            self.vote_for(core, candidate, epoch);
            if candidate != core.my_id {
                // Let the candidate lead the failover. If it does not succeed, stand for election later.
                self.stands_at = None;
                let until = self.hold(core);
                self.backed.insert(candidate, Backing { epoch, until, ask_at: core.mono(), is_from_file: false });
            }
        }
        self.last_vote()
    }

    fn last_vote(&self) -> Option<Vote> {
        Some(Vote { candidate: self.voted_for?, epoch: self.last_vote_epoch })
    }

    fn vote_for(&mut self, core: &mut Core, candidate: ReplId, epoch: u64) {
        assert_eq!(epoch, core.epoch, "a Sentinel votes only in its current epoch");
        self.voted_for = Some(candidate);
        self.last_vote_epoch = epoch;
        core.save();
        self.vote_saved = core.save_point();
        if core.round.is_none_or(|round| round.epoch < epoch) {
            core.round = Some(Round { epoch, since: core.mono() });
        }
        self.announce(core, Level::Warning, "+vote-for-leader", format!("{candidate} {epoch}"));
    }

    /// Leaves time for the failover of another Sentinel, plus a random delay of up to 10 %. Returns its end.
    pub(crate) fn hold(&mut self, core: &mut Core) -> Mono {
        let time = self.watch.leader_wait(&core.periods);
        let spread = Duration::from_millis(core.rng.below(1 + time.as_millis() as u64 / 10));
        let until = core.mono() + time + spread;
        self.hold_until = Some(until);
        until
    }

    /// Schedules the next attempt after a failure. The delay doubles with each failure.
    pub(crate) fn retry_later(&mut self, core: &mut Core) {
        let factor = 1 << self.failures.min(10);
        let longest = ELECTION_RETRY.saturating_mul(factor).min(ELECTION_RETRY_MAX);
        self.failures += 1;
        let spread = Duration::from_micros(core.rng.below(longest.as_micros() as u64 / 2 + 1));
        self.hold_until = Some(core.mono() + longest / 2 + spread);
    }

    /// Stands for election if the primary is objectively down and nothing prevents it.
    pub(crate) fn stand(&mut self, core: &mut Core) {
        if self.o_down.is_none() || self.failover.is_running() {
            self.stands_at = None;
            return;
        }
        // A Sentinel that knows no replica would win again and again, and keep out the others, which may know one.
        let is_useless = self.failures > 0 && self.replicas.is_empty() && !self.peers.is_empty();
        if self.newcomer_until.is_some() || is_useless {
            return;
        }
        self.release_if_leader_is_gone(core);
        if let Some(until) = self.hold_until {
            if !core.is_due_or_wake(until, Timer::Candidacy) {
                return;
            }
            self.hold_until = None;
        }
        if !self.has_timed_out(core) && !self.has_early_successor(core) {
            self.stands_at = None;
            return;
        }
        let stands_at = self.stands_at.unwrap_or_else(|| core.mono() + self.stagger(core));
        if core.is_due_or_wake(stands_at, Timer::Candidacy) {
            self.stands_at = None;
            self.begin(core, Mandate::Votes);
        } else {
            self.stands_at = Some(stands_at);
        }
    }

    /// The time that this Sentinel leaves to the reachable ones with smaller ids, before it stands itself.
    fn stagger(&self, core: &Core) -> Duration {
        let rank = self.peers.iter().filter(|(id, peer)| **id < core.my_id && peer.node.is_reachable()).count();
        let mut interval = CANDIDACY_STAGGER;
        if self.failures > 0 {
            interval += CANDIDACY_STAGGER_MAX.min(self.split_took * 2);
        }
        interval * u32::try_from(rank).unwrap_or(u32::MAX)
    }

    /// Shortens the wait for a candidate that has died since this Sentinel voted for it.
    fn release_if_leader_is_gone(&mut self, core: &mut Core) {
        let leader = self.voted_for.and_then(|id| self.peers.get(&id));
        let is_gone = leader.is_some_and(|peer| peer.node.down.is_some());
        if is_gone && let Some(until) = self.hold_until {
            self.hold_until = Some(until.min(core.mono() + DEAD_LEADER_WAIT));
        }
    }

    /// Whether the current epoch is one of recent elections for other primaries only.
    fn may_share_epoch(&self, core: &Core) -> bool {
        let Some(Round { epoch, since }) = core.round else { return false };
        let is_recent = since > self.since && core.mono().since(since) < core.periods.election;
        is_recent && epoch == core.epoch && self.last_vote_epoch < epoch && self.config_epoch < epoch
    }

    /// Begins an epoch or shares one, votes for this Sentinel and asks the others for their votes. A forced failover
    /// needs no votes.
    pub(crate) fn begin(&mut self, core: &mut Core, mandate: Mandate) {
        self.timeline.begin(core.now);
        self.target = None;
        self.is_early = mandate == Mandate::Votes && !self.has_timed_out(core);
        if mandate == Mandate::Order || !self.may_share_epoch(core) {
            self.see_epoch(core, core.epoch + 1);
        }
        let epoch = core.epoch;
        self.announce_self(core, Level::Warning, "+try-failover");
        self.vote_for(core, core.my_id, epoch);
        for replica in self.replicas.values_mut() {
            replica.node.link.want_info();
        }
        if self.server.emptied.is_some() {
            self.server.node.link.want_info();
        }
        let saved = core.save_point();
        self.failover = Failover::Electing { epoch, since: core.mono(), saved, mandate };
        core.acted();
    }

    /// The number of votes that elect a leader.
    pub(crate) fn votes_needed(&self) -> usize {
        self.majority().max(self.watch.quorum as usize)
    }

    pub(crate) fn reachable_voters(&self) -> usize {
        1 + self.peers.values().filter(|peer| peer.node.is_reachable()).count()
    }

    /// Number of Sentinels, without those whose end this one has seen.
    pub(crate) fn running_voters(&self) -> usize {
        1 + self.peers.values().filter(|peer| peer.node.link.refused.is_none()).count()
    }

    /// The candidate of each known vote in this epoch, including this Sentinel's own.
    fn votes_in(&self, epoch: u64) -> impl Iterator<Item = ReplId> {
        let last_votes = self.peers.values().filter_map(|peer| peer.vote).chain(self.last_vote());
        last_votes.filter(move |vote| vote.epoch == epoch).map(|vote| vote.candidate)
    }

    fn standing(&self, core: &Core, epoch: u64) -> Standing {
        let reachable = self.reachable_voters();
        let needed = if Planted::MajorityOfLive.is(core.planted) { reachable / 2 + 1 } else { self.votes_needed() };
        match winner(self.votes_in(epoch), needed) {
            Some(id) if id == core.my_id => return Standing::Won,
            Some(id) => return Standing::Lost { winner: Some(id) },
            None => {}
        }
        // In a later epoch, no Sentinel votes in this one any more.
        if core.epoch > epoch {
            return Standing::Lost { winner: None };
        }
        let mut possible = self.votes_in(epoch).filter(|id| *id == core.my_id).count();
        for peer in self.peers.values() {
            // The vote of an unreachable Sentinel is worth the wait only if a new election would need it, too.
            let is_worth_waiting = peer.node.is_reachable() || reachable < needed;
            if !peer.has_voted_since(epoch) && is_worth_waiting {
                possible += 1;
            }
        }
        if possible >= needed { Standing::Open } else { Standing::Lost { winner: None } }
    }

    /// Ends the election if it is decided or has timed out.
    pub(crate) fn count_votes(&mut self, core: &mut Core, epoch: u64, since: Mono, mandate: Mandate) {
        let standing = match mandate {
            Mandate::Votes => self.standing(core, epoch),
            Mandate::Order => Standing::Won,
        };
        match standing {
            Standing::Won => {
                assert!(self.last_vote_epoch >= epoch, "a leader has used its vote in its epoch");
                self.announce_self(core, Level::Warning, "+elected-leader");
                if core.failpoints.after_election {
                    core.push(Output::Die);
                }
                self.announce_self(core, Level::Warning, "+failover-state-select-slave");
                self.failover = Failover::Selecting { epoch, since: core.mono() };
            }
            Standing::Lost { winner } => {
                self.split_took = core.mono().since(since);
                self.lose(core, winner);
            }
            Standing::Open => {
                let time = core.periods.election.min(self.watch.failover_timeout);
                if core.is_due_or_wake(since + time, Timer::Election) {
                    self.lose(core, None);
                }
            }
        }
    }

    fn lose(&mut self, core: &mut Core, winner: Option<ReplId>) {
        self.announce_self(core, Level::Warning, "-failover-abort-not-elected");
        self.failover = Failover::None;
        // This Sentinel may have voted for a later candidate meanwhile. A quick retry would end that election, too.
        let backs_another = self.voted_for.is_some_and(|leader| leader != core.my_id);
        if winner.is_some() || backs_another {
            self.hold(core);
        } else if self.failures < ORDERED_RETRIES {
            self.failures += 1;
            self.hold_until = Some(core.mono() + ORDERED_RETRY);
        } else {
            self.retry_later(core);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_stdx::Rng;

    #[test]
    fn one_votes_once_in_an_epoch_and_never_in_a_past_one() {
        assert!(may_vote(5, 4, 5) && may_vote(6, 2, 5));
        assert!(!may_vote(5, 5, 5) && !may_vote(4, 2, 5) && !may_vote(4, 5, 5));
    }

    #[test]
    fn whoever_has_enough_votes_wins() {
        let mut rng = Rng::new(1);
        let [a, b] = [ReplId::random(&mut rng), ReplId::random(&mut rng)];
        assert_eq!(winner([a, b, a].into_iter(), 2), Some(a));
        assert_eq!(winner([a, b].into_iter(), 2), None);
        assert_eq!(winner([].into_iter(), 1), None);
    }
}
