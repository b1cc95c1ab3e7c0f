//! Automatic failover: a replica of a failed primary asks all voters for their votes. With the votes of a majority it becomes
//! the primary, with an epoch that no node had before.
//!
//! ```text
//!            our primary has failed            its time has come               a majority has voted
//!   Idle ─────────────────────────────► Waiting ─────────────────► Asking ───────────────────────► we lead
//!     ▲                                                              │
//!     └───────────────────────── not enough votes in time ◄──────────┘
//! ```
//!
//! A primary votes once in an epoch, and its vote is on disk before it is sent. A replica with fresher data asks earlier, and so it
//! wins. Votes depend on a candidate's data in one case only: a replica without any of the primary's data gets no vote while a
//! replica with such data is reachable. A replica that still holds the data of another shard never starts an election by itself: it
//! would replace the data of the whole shard.
//!
//! **When a replica asks.** Redis waits for half a second and a random time, so that all nodes can hear of the failure. It adds a
//! second for each replica with more data. Our replicas report the failure themselves, on each link just before the request for a
//! vote, so no voter can get the request first. The remaining wait serves to compare the replicas. They tell each other their
//! offsets when they hear of the failure. The best one asks when all have reported, after a short moment, or at once if it is
//! alone. The replicas wait as long as Redis does only for one that does not report. DIFFERS: from Redis. In a shard with Redis
//! replicas, those ask later and find ours elected, unless they have more data.
//!
//! **When many primaries fail at once,** as with a rack, their replicas would compete for the votes of one epoch, and none would
//! win. So they take turns, in the order of their primaries' IDs. A replica that does not win soon asks again, in a new epoch.
//! DIFFERS: from Redis, where such a replica starts its next election after four node timeouts. Redis primaries vote for a second
//! replica of the same primary only after two node timeouts.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::{CopyEnd, Mono, Order};

use crate::bus::packet::{Body, Header};
use crate::cluster::Cluster;
use crate::config::{Config, Planted};
use crate::event::Event;
use crate::node::{Node, Role, Vote};
use crate::timers::{ELECTION_TURN, FIRST_VOTE_WAIT, OFFSET_COMPARISON, OFFSET_WAIT, RANK_DELAY};
use crate::{Epoch, LinkId, NodeId};

/// How often a candidate asks again before its wait for votes ends, because of another shard's candidate. The pause doubles.
const RETRIES_MAX: u32 = 4;

/// The reason why a replica would not take over if its primary failed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// `cluster-replica-no-failover`
    Forbidden,
    /// It has no data of its primary, or they are too old.
    StaleData,
    /// It is outside of the sync set.
    LacksWrites,
    /// All voters but the primary are no majority.
    TooFewVoters,
    /// The voters that it reaches, without the primary, are no majority.
    CutOff,
}

impl Obstacle {
    /// The word in INFO.
    pub fn word(self) -> &'static str {
        match self {
            Obstacle::Forbidden => "forbidden",
            Obstacle::StaleData => "stale_data",
            Obstacle::LacksWrites => "lacks_writes",
            Obstacle::TooFewVoters => "too_few_voters",
            Obstacle::CutOff => "cut_off",
        }
    }
}

/// The state of this node's election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Election {
    Idle {
        /// No election begins earlier, because the last one has failed.
        not_before: Mono,
    },
    /// The replicas tell each other their offsets.
    Comparing {
        /// Earlier reports do not count.
        reports_count_since: Mono,
        next_check_at: Mono,
        /// When this node stops waiting for missing reports.
        awaits_reports_until: Mono,
    },
    /// Replicas with more data ask first.
    Waiting {
        asks_at: Mono,
        /// Number of replicas with more data when `asks_at` was chosen.
        rank: usize,
    },
    /// This node has asked for votes.
    Asking {
        epoch: Epoch,
        /// The nodes that have voted for this one.
        votes: BTreeSet<NodeId>,
        asked_at: Mono,
        /// How long it waits for the votes.
        timeout: Duration,
        /// When it asks again, because another shard's candidate has taken votes away.
        retry_at: Option<Mono>,
        /// Number of such repetitions so far.
        retry_count: u32,
    },
}

impl Default for Election {
    fn default() -> Election {
        Election::Idle { not_before: Mono(0) }
    }
}

impl Election {
    pub(crate) fn wakes_at(&self) -> Option<Mono> {
        match self {
            Election::Comparing { next_check_at, .. } => Some(*next_check_at),
            Election::Waiting { asks_at, .. } => Some(*asks_at),
            Election::Asking { retry_at, .. } => *retry_at,
            Election::Idle { .. } => None,
        }
    }
}

impl Cluster {
    /// Continues this node's election, or starts one if it is needed.
    pub(crate) fn tend_election(&mut self) {
        let is_election_wanted = self.is_election_wanted();
        let now = self.now.mono;
        match self.election.clone() {
            // If the primary is back, the wait ends. But votes that were asked for may still come.
            Election::Comparing { .. } | Election::Waiting { .. } if !is_election_wanted => {
                self.election = Election::default()
            }
            Election::Idle { not_before } if is_election_wanted && now >= not_before => self.schedule_election(),
            Election::Comparing { reports_count_since, next_check_at, awaits_reports_until }
                if now >= next_check_at =>
            {
                self.compare_offsets(reports_count_since, awaits_reports_until);
            }
            Election::Waiting { asks_at, .. } if now >= asks_at => self.begin_asking(FIRST_VOTE_WAIT),
            Election::Waiting { asks_at, rank } => self.wait_longer(asks_at, rank),
            Election::Asking { retry_at: Some(at), timeout, retry_count, .. } if now >= at => {
                if is_election_wanted {
                    self.ask_for_votes(timeout, retry_count + 1);
                } else {
                    self.election = Election::default();
                }
            }
            Election::Asking { asked_at, timeout, .. } if now.since(asked_at) > timeout => {
                let longer_timeout = timeout * 2;
                if is_election_wanted && self.must_yield_to_rival() {
                    self.schedule_election();
                } else if is_election_wanted && longer_timeout <= self.config.election_timeout() {
                    self.begin_asking(longer_timeout);
                } else {
                    self.announce(Event::ElectionExpired);
                    self.election = Election::Idle { not_before: now + self.config.election_timeout() };
                }
            }
            _ => {}
        }
    }

    /// Two replicas that have compared old offsets both ask, and may split the votes in each attempt. Their requests have told the
    /// final offsets. Only with quick failovers can a voter change sides by the next attempt.
    fn must_yield_to_rival(&self) -> bool {
        let has_better_rival = self.myself().primary().is_some_and(|primary| self.rank(primary) > 0);
        self.config.is_quick() && has_better_rival && !self.is_taking_over_manually()
    }

    fn is_election_wanted(&self) -> bool {
        let Some(primary) = self.own_primary() else { return false };
        if primary.slots.is_empty() {
            return false;
        }
        if self.may_start_manual_election() {
            return true;
        }
        if !primary.is_failed() {
            return false;
        }
        if self.must_await_node_timeout(primary) || self.lacks_same_writes(primary) {
            return false;
        }
        self.check_candidacy(primary).is_ok()
    }

    /// The conditions for an election that don't depend on how the primary has failed.
    pub(crate) fn check_candidacy(&self, primary: &Node) -> Result<(), Obstacle> {
        if self.config.no_failover {
            return Err(Obstacle::Forbidden);
        }
        if self.status.is_refused {
            return Err(Obstacle::LacksWrites);
        }
        let has_enough = self.are_our_data_fresh()
            || self.has_last_write_of(primary)
            || self.has_best_copy_left(primary)
            || self.accepts_loss_of(primary);
        if has_enough { Ok(()) } else { Err(Obstacle::StaleData) }
    }

    /// Whether this node has only a copy of a primary that has resigned because it lacks acknowledged writes. Its offset may be
    /// the highest, but it could lead no more than that primary.
    fn lacks_same_writes(&self, primary: &Node) -> bool {
        let is_copy = self.status.is_durable && self.status.is_linked && !self.has_all_writes();
        is_copy && self.has_resigned(primary) && !primary.has_bad_disk()
    }

    /// Whether this node's data are fresh enough to lead with. A node that has started empty, and has reached no primary since,
    /// must not be elected.
    fn are_our_data_fresh(&self) -> bool {
        if self.has_all_writes() {
            return true;
        }
        if !self.status.has_data || self.has_foreign_data() {
            return false;
        }
        let Config { validity_factor, node_timeout, replica_ping_period, .. } = self.config;
        if validity_factor == 0 || self.status.is_linked {
            return true;
        }
        let Some(linked_at) = self.status.linked_at else { return false };
        // The time that it took to detect the failure does not count.
        let age = self.now.mono.since(linked_at).saturating_sub(node_timeout);
        age <= replica_ping_period + node_timeout * validity_factor
    }

    fn schedule_election(&mut self) {
        let primary = self.myself().primary().expect("only a replica wants an election");
        let now = self.now.mono;
        let is_manual = self.may_start_manual_election();
        let rank = if is_manual { 0 } else { self.rank(primary) };
        let is_alone = self.rivals(primary).next().is_none();
        // A report of the failure carries the final offset of its sender.
        let has_reported = |rival: &Node| self.nodes[primary].reports.contains_key(&rival.id);
        let is_best = self.config.is_quick() && rank == 0 && self.rivals(primary).all(has_reported);
        let wait_for_turn =
            if is_manual { Duration::ZERO } else { ELECTION_TURN * self.count_failed_primaries_before(primary) };
        let needs_comparison = !is_manual && !is_alone && !is_best;
        let delay = if needs_comparison { wait_for_turn + OFFSET_COMPARISON } else { wait_for_turn };
        let jitter = Duration::from_micros(self.rng.below(OFFSET_WAIT.as_micros() as u64));
        let offset = self.status.offset;
        self.announce(Event::ElectionDelayed { delay, rank, offset });
        // The stream has ended by then, so an offset that a rival reports later is final.
        let reports_count_since = self.nodes[primary].missed_at.unwrap_or(now);
        let awaits_reports_until = now + wait_for_turn + OFFSET_WAIT + jitter;
        self.election = Election::Comparing { reports_count_since, next_check_at: now + delay, awaits_reports_until };
        // The rivals need this node's offset for their comparison.
        self.tell(|node| node.primary() == Some(primary));
        if delay.is_zero() {
            self.begin_asking(FIRST_VOTE_WAIT);
        }
    }

    /// Number of failed primaries whose IDs precede that of ours.
    fn count_failed_primaries_before(&self, primary: NodeId) -> u32 {
        let earlier_nodes = self.nodes.iter().take_while(|node| node.id < primary);
        earlier_nodes.filter(|node| node.leads_shard() && node.is_failed()).count() as u32
    }

    /// The other replicas that could replace our primary.
    fn rivals(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.able_replicas(primary).filter(|node| node.id != self.me)
    }

    /// The replicas of `primary` that could take over.
    pub(crate) fn able_replicas(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.replicas(primary).filter(|node| node.may_stand())
    }

    /// Asks for votes if this node has the most data of all replicas that have reported. Before that, it waits for missing reports
    /// until `awaits_reports_until`.
    fn compare_offsets(&mut self, reports_count_since: Mono, awaits_reports_until: Mono) {
        let primary = self.myself().primary().expect("only a replica wants an election");
        let now = self.now.mono;
        // A rival that we suspect has most likely failed together with the primary.
        let have_all_told_offsets =
            self.rivals(primary).all(|node| node.heard >= reports_count_since || !node.is_fine());
        if !have_all_told_offsets && now < awaits_reports_until {
            let next_check_at = (now + OFFSET_COMPARISON).min(awaits_reports_until);
            self.election = Election::Comparing { reports_count_since, next_check_at, awaits_reports_until };
            return;
        }
        let rank = self.rank(primary);
        if rank == 0 {
            self.begin_asking(FIRST_VOTE_WAIT);
            return;
        }
        let delay = OFFSET_WAIT + RANK_DELAY * rank as u32;
        self.election = Election::Waiting { asks_at: now + delay, rank };
        self.announce(Event::RankChanged { rank, delay });
    }

    /// Number of replicas of our primary with more data than this node. With equal data, smaller IDs come first.
    ///
    /// A stuck replica comes behind all others, because the offsets that they last reported may be old. So does one with a bad disk.
    fn rank(&self, primary: NodeId) -> usize {
        let ours = primary.stream_up_to(CopyEnd::new(self.status.offset));
        let is_ahead = |rival: &Node| match primary.stream_up_to(rival.offset).order(&ours) {
            Order::Equal => rival.id < self.me,
            order => order == Order::Ahead,
        };
        let rivals_ahead = self.rivals(primary).filter(|rival| is_ahead(rival) && !rival.has_bad_disk()).count();
        let rival_count = self.rivals(primary).count();
        let comes_last = self.status.is_stuck || self.health_check.has_bad_disk;
        if comes_last && rival_count > 0 { rivals_ahead + rival_count + 1 } else { rivals_ahead }
    }

    /// Other replicas may have reported more data meanwhile: then this node waits longer.
    fn wait_longer(&mut self, asks_at: Mono, old_rank: usize) {
        let Some(primary) = self.myself().primary() else { return };
        let rank = self.rank(primary);
        if rank > old_rank {
            let delay = RANK_DELAY * (rank - old_rank) as u32;
            self.election = Election::Waiting { asks_at: asks_at + delay, rank };
            self.announce(Event::RankChanged { rank, delay });
        }
    }

    /// Asks for votes, with all [`RETRIES_MAX`] left.
    fn begin_asking(&mut self, timeout: Duration) {
        let retry_count = 0;
        self.ask_for_votes(timeout, retry_count);
    }

    fn ask_for_votes(&mut self, timeout: Duration, retry_count: u32) {
        let primary = self.myself().primary().expect("only a replica wants an election");
        let epoch = self.current_epoch.next();
        self.current_epoch = epoch;
        self.announce(Event::ElectionStarted(epoch));
        let mut votes = BTreeSet::new();
        // A candidate with a vote judges itself like any other.
        if self.myself().has_vote
            && let Ok(replaced) = self.check_vote_request(&self.candidate_header())
        {
            self.note_vote(self.me, replaced);
            votes.insert(self.me);
        }
        self.election =
            Election::Asking { epoch, votes, asked_at: self.now.mono, timeout, retry_at: None, retry_count };
        // After a crash, this epoch must not be used again.
        self.persist();
        // A voter refuses a replica of which it does not know yet that it follows this primary, and gossip takes time.
        self.tell(|node| node.primary() != Some(primary));
        if self.nodes[primary].is_failed() {
            self.broadcast(self.header(), Body::Fail(primary));
        }
        self.broadcast(self.candidate_header(), Body::AuthRequest);
        self.count_votes();
    }

    fn candidate_header(&self) -> Header {
        Header { force_ack: self.is_taking_over_manually(), ..self.header() }
    }

    /// Candidates with votes may need each other's votes, which they can't get in the same epoch. So they ask again
    /// soon, in the order of their primaries.
    fn note_contender(&mut self, header: &Header) {
        let me = self.myself();
        let Some(primary) = me.primary() else { return };
        let is_of_our_shard = header.primary == Some(primary);
        if !me.has_vote || is_of_our_shard {
            return;
        }
        let now = self.now.mono;
        let turns = 1 + self.count_failed_primaries_before(primary);
        if let Election::Asking { epoch, retry_at, retry_count, .. } = &mut self.election
            && header.current_epoch >= *epoch
            && *retry_count < RETRIES_MAX
        {
            let backoff = 2 << *retry_count;
            retry_at.get_or_insert(now + ELECTION_TURN * turns * backoff);
        }
    }

    pub(crate) fn on_auth_ack(&mut self, header: &Header) {
        let is_voter = self.nodes[header.sender].is_voter();
        if let Election::Asking { epoch, votes, .. } = &mut self.election
            && is_voter
            && header.current_epoch >= *epoch
        {
            votes.insert(header.sender);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let Election::Asking { epoch, votes, .. } = &self.election else { return };
        let epoch = *epoch;
        let vote_count = votes.len();
        let needed_votes = if self.config.has(Planted::WinsWithOneVote) { 1 } else { self.majority() };
        if vote_count >= needed_votes {
            self.announce(Event::ElectionWon(epoch));
            self.announce_takeover();
            let me = self.myself_mut();
            me.config_epoch = me.config_epoch.max(epoch);
            self.restart.is_newly_elected = !self.config.is_durable;
            self.replace_primary();
        }
    }

    /// Replaces our primary, and tells all nodes.
    pub(crate) fn replace_primary(&mut self) {
        let Some(primary) = self.myself().primary() else { return };
        self.myself_mut().role = Role::Primary;
        self.data = crate::DataOrigin::Primary;
        let slots = self.nodes[primary].slots.clone();
        // Kept aside, because `assign_slots` makes these slots clean.
        let dirty = self.dirty.intersection(&slots);
        self.assign_slots(&slots, Some(self.me));
        self.dirty = self.dirty.union(&dirty);
        self.own_inherited();
        self.reshard.inherits = true;
        self.reshard.wants_occupied = true;
        self.election = Election::default();
        self.has_whole_stream = self.has_stream_of_paused_primary();
        self.end_manual();
        self.state.is_stale = true;
        self.update_state();
        // The new claim must survive a crash, too.
        self.persist();
        self.is_map_dirty = true;
        self.tell(|_| true);
    }

    // ---- voting -----------------------------------------------------------------------------------------

    /// A replica asks for our vote. The answer goes back on the same link, because our own link to a new or returning node may not
    /// be up. A lost vote is lost for a whole election.
    pub(crate) fn on_auth_request(&mut self, link: LinkId, header: &Header) {
        if !self.myself().is_voter() {
            return;
        }
        // An old link may deliver the request after the sender has won with it.
        let has_won = header.current_epoch <= self.nodes[header.sender].config_epoch;
        let is_from_replica = header.primary.is_some();
        let is_current = header.current_epoch >= self.current_epoch;
        if is_from_replica && is_current && !has_won {
            // A node that has just become a replica may ask before its heartbeats have told all nodes.
            self.note_role(header.sender, header);
        }
        self.note_contender(header);
        match self.check_vote_request(header) {
            Ok(primary) => self.vote(link, header, primary),
            Err(why) => self.announce(Event::VoteDenied { to: header.sender, why }),
        }
    }

    /// Returns the primary that the sender may replace, or the reason for no vote.
    fn check_vote_request(&self, header: &Header) -> Result<NodeId, &'static str> {
        let now = self.now.mono;
        if header.current_epoch < self.current_epoch {
            return Err("its epoch is outdated");
        }
        let votes_twice = self.config.has(Planted::VotesTwice);
        if self.last_vote_epoch == self.current_epoch && !votes_twice {
            return Err("already voted in this epoch");
        }
        let candidate = header.sender;
        let primary_id = self.nodes[candidate].primary().ok_or("it is a master")?;
        let primary = self.nodes.get(primary_id).ok_or("I don't know its master")?;
        // In a cluster of one or two shards, no majority can do without the primary's own vote.
        let has_failed = primary.is_failed() || (primary_id == self.me && self.wants_replacement());
        if !has_failed && !header.force_ack {
            return Err("its master is up");
        }
        let is_recent = |vote: Vote| now.since(vote.at) < self.config.vote_pause();
        let has_voted_for_rival = primary.last_vote.is_some_and(|vote| vote.candidate != candidate && is_recent(vote));
        if has_voted_for_rival && !votes_twice {
            return Err("can't vote about this master so soon again");
        }
        let offered = primary_id.stream_up_to(CopyEnd::new(header.offset));
        let is_rival_with_data = |replica: &Node| {
            replica.id != candidate && primary_id.stream_up_to(replica.offset).order(&offered) == Order::Ahead
        };
        if header.offset == 0 && !header.force_ack && self.able_replicas(primary_id).any(is_rival_with_data) {
            return Err("it has no data of its master, and another replica has");
        }
        let claimed = header.slots.without(&self.unclaimed);
        let owners = self.nodes.owners_of(&claimed);
        if owners.into_iter().any(|owner| owner.config_epoch > header.config_epoch) {
            return Err("a slot that it claims has an owner with a greater epoch");
        }
        Ok(primary_id)
    }

    fn note_vote(&mut self, candidate: NodeId, primary: NodeId) {
        self.node_mut(primary).last_vote = Some(Vote { candidate, at: self.now.mono });
        self.last_vote_epoch = self.current_epoch;
        self.announce(Event::VoteGranted { to: candidate, epoch: self.current_epoch });
    }

    fn vote(&mut self, link: LinkId, header: &Header, primary: NodeId) {
        self.note_vote(header.sender, primary);
        self.persist();
        // The primary may have got a slot just before its failure, and its replica may not know that yet. The slot would stay with
        // the failed node.
        let primary = &self.nodes[primary];
        if primary.slots != header.slots {
            let config_epoch = primary.config_epoch;
            let slots = primary.slots.without(&self.unclaimed);
            self.answer(link, Body::Update { config_epoch, node: primary.id, slots });
        }
        self.answer(link, Body::AuthAck);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{header, id, primary, receive, replica, started};
    use crate::{NodeFlags, Output, Slots};

    #[test]
    fn only_the_best_replica_asks_again_at_once_after_split_votes() {
        for (rival_offset, asks_again) in [(9, true), (11, false)] {
            let config = Config { is_durable: true, quick_failover: true, ..Config::default() };
            let mut cluster = started(config, vec![replica(1, 2), primary(2, 1, Slots::all()), replica(3, 2)]);
            cluster.status.is_member = true;
            cluster.status.has_data = true;
            cluster.status.linked_at = Some(cluster.now.mono);
            cluster.status.offset = 10;
            cluster.on_fail(id(2), id(2));
            cluster.begin_asking(FIRST_VOTE_WAIT);
            let first_epoch = cluster.current_epoch;
            cluster.node_mut(id(3)).offset = CopyEnd::new(rival_offset);
            cluster.now.mono = cluster.now.mono + FIRST_VOTE_WAIT + OFFSET_COMPARISON;
            cluster.tend_election();
            assert_eq!(cluster.current_epoch > first_epoch, asks_again);
        }
    }

    #[test]
    fn a_node_that_became_a_replica_just_now_gets_a_vote() {
        let ours = Slots::of_range(0, 8000);
        let theirs = Slots::of_range(8001, 16383);
        let nodes = vec![primary(1, 1, ours), primary(2, 2, theirs.clone()), primary(3, 3, Slots::none())];
        let request = Header {
            current_epoch: Epoch(4),
            config_epoch: Epoch(2),
            slots: theirs,
            primary: Some(id(2)),
            flags: NodeFlags::REPLICA,
            force_ack: true,
            knows_extensions: false,
            ..header(3)
        };
        let outputs = receive(&mut started(Config::default(), nodes), request, Body::AuthRequest);
        let votes = |output: &Output| matches!(output, Output::Send { packet, .. } if packet.body == Body::AuthAck);
        assert!(outputs.iter().any(votes), "{outputs:?}");
    }

    #[test]
    fn a_stuck_replica_ranks_behind_a_rival_that_has_reported_less() {
        let mut cluster = started(Config::default(), vec![replica(1, 2), primary(2, 2, Slots::all()), replica(3, 2)]);
        cluster.status.offset = 100;
        assert_eq!(cluster.rank(id(2)), 0);
        cluster.status.is_stuck = true;
        assert!(cluster.rank(id(2)) > 1);
    }
}
