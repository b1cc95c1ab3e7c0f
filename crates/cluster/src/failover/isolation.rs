//! Limits what a primary loses if it is cut off together with clients. Other nodes replace it only after the node
//! timeout. It must stop far earlier, because the new primary lacks all writes that the old one accepts until then.
//!
//! ```text
//!         a replica lacks a write      silent for half the limit      no answer until the limit
//!  writes ──────────────────────► ask ─────────────────────────► ask ─────────────────────────► writes wait
//!                             the replicas                  the primaries
//! ```
//!
//! The limit is `max-unreplicated-age`. Each acknowledgement and each answer extends the time for writes.
//!
//! **Silence is only a suspicion.** The host of the replica may have died, and then writes must go on. A replica needs
//! the votes of a majority to lead. So this node is safe as long as the silent primaries are no majority. It repeats
//! the question while the replica is silent, and notices a later partition within the same limit. In a cluster with
//! one or two primaries, no majority can do without this node, so its writes never wait.
//!
//! **Each replica counts.** One that is cut off together with this node acknowledges everything, but another one may be
//! elected. One that has disconnected may lead already, so it is missed for the node timeout.
//!
//! **An answer counts only without a doubt.** A primary that considers this node down may vote for its replica. It says
//! so in the gossip entries of its answer. If it knows a new owner of this node's slots, it sends that news before the
//! answer. The answers that this node needs always include one of each majority that could replace it. DIFFERS: Redis
//! nodes tell only of a suspicion (PFAIL). Among them, a primary that returns relies on the delay in `state`.
//!
//! **After a standstill** of this process (SIGSTOP, a frozen virtual machine), old acknowledgements may be in its
//! sockets although a replica leads. The same is true after a long partition. So this node is *unsure*: writes wait for
//! new answers of the primaries, or for the delay after a partition.
//!
//! This limits the loss in a partition. A replica that only the other nodes can reach stays behind like a slow one.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use quorate_stdx::Mono;

use crate::bus::packet::{Gossip, Heartbeat};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::interface::{Followers, Output};
use crate::node::Node;
use crate::timers::{HOLD_CHECK_PERIOD, LINK_RENEWAL, NOTABLE_HOLD};
use crate::{NodeFlags, NodeId};

/// The age of a write may be wrong by one part in this many. So the number of marks grows only with the logarithm of the time.
const AGE_PRECISION_DIVISOR: u32 = 16;

/// Whether this primary may be cut off.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// The ends of the writes that some replica lacks, oldest first.
    write_marks: VecDeque<WriteMark>,
    /// Since when some replica has been gone, or has lacked a write and acknowledged nothing new; `None` if each has all
    /// writes.
    silent_since: Option<Mono>,
    /// When all replicas last had all writes.
    all_replicated_at: Mono,
    /// Number of replicas that must be connected; 0 if none could take over.
    expected_replica_count: usize,
    /// When all of them were last connected.
    all_connected_at: Mono,
    /// The last sign that this node may have been replaced, until enough primaries back it.
    unsure_at: Option<Mono>,
    /// Round trip to the most distant replica. It is measured only while a replica is silent.
    replica_distance: Duration,
    /// Keys change, or a replica lacks a write.
    needs_ack_checks: bool,
    /// Since when writes wait.
    writes_held_since: Option<Mono>,
    /// The log says that writes wait.
    has_announced_hold: bool,
    /// The last check of the silent nodes.
    checked_at: Mono,
    asked_replicas_at: Mono,
    asked_primaries_at: Mono,
}

/// The offset at which the last write ended at some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WriteMark {
    at: Mono,
    offset: u64,
}

impl Isolation {
    /// Remembers where the last write ends now, and forgets the offsets that all replicas have.
    fn mark_last_write(&mut self, now: Mono, written: u64, acked: u64) {
        while self.write_marks.front().is_some_and(|oldest| oldest.offset <= acked) {
            self.write_marks.pop_front();
        }
        let is_due = match (self.write_marks.front(), self.write_marks.back()) {
            (Some(oldest), Some(newest)) => {
                newest.offset < written && now.since(newest.at) >= now.since(oldest.at) / AGE_PRECISION_DIVISOR
            }
            _ => acked < written,
        };
        if is_due {
            self.write_marks.push_back(WriteMark { at: now, offset: written });
        }
    }
}

impl Cluster {
    /// Whether new writes must wait, because this primary may be cut off.
    pub fn holds_writes(&self) -> bool {
        self.isolation.writes_held_since.is_some()
    }

    /// Until when the driver may accept writes without a further input; `None` if there is no limit. Afterwards, it
    /// must hand in [`crate::Input::Replication`] first.
    pub fn writable_until(&self) -> Option<Mono> {
        let now = self.now.mono;
        let Isolation { silent_since, expected_replica_count, writes_held_since, .. } = self.isolation;
        if writes_held_since.is_some() || expected_replica_count == 0 || !self.state.is_ok {
            return None;
        }
        // The first thread that wakes up after a standstill must ask.
        let awake_until = now + self.config.standstill_threshold();
        let Some(silent_since) = silent_since else { return Some(awake_until) };
        let tolerated_until = self.silence_tolerated_until(silent_since);
        Some(tolerated_until.min(awake_until))
    }

    /// Until when writes may go on although a replica is silent.
    fn silence_tolerated_until(&self, silent_since: Mono) -> Mono {
        let now = self.now.mono;
        let silence_limit_at = silent_since + self.silence_limit();
        if now < silence_limit_at {
            return silence_limit_at;
        }
        // Now writes depend on the voters' backing. If that has run out, the next check holds them.
        let next_check_at = now + HOLD_CHECK_PERIOD;
        self.backed_until().max(next_check_at)
    }

    /// Age of the oldest write that some replica lacks; zero if there is none.
    pub fn unreplicated_age(&self, now: Mono) -> Duration {
        self.isolation.write_marks.front().map_or(Duration::ZERO, |oldest| now.since(oldest.at))
    }

    /// For how long a replica may be silent. The acknowledgement of a distant one takes longer.
    fn silence_limit(&self) -> Duration {
        self.config.unreplicated_max + self.isolation.replica_distance
    }

    /// Until when so many primaries back this node that the others are no majority.
    fn backed_until(&self) -> Mono {
        let needed_backers = self.voter_count().saturating_sub(self.majority());
        if needed_backers == 0 {
            return Mono(u64::MAX);
        }
        let voters = self.nodes.iter().filter(|node| node.is_voter());
        let mut latest_first: Vec<Mono> = voters.map(|node| node.backs_until).collect();
        latest_first.sort_unstable_by_key(|until| Reverse(*until));
        latest_first.get(needed_backers - 1).copied().unwrap_or_default()
    }

    fn must_hold_writes(&self) -> bool {
        if self.config.has(crate::config::Planted::IgnoresSilence) {
            return false;
        }
        if self.health_check.gives_up_for_disk {
            return true;
        }
        let now = self.now.mono;
        let is_silent = self.isolation.silent_since.is_some_and(|since| now >= since + self.silence_limit());
        let is_doubtful = is_silent || self.isolation.unsure_at.is_some();
        is_doubtful && self.state.is_ok && self.backed_until() <= now
    }

    // ---- inputs -----------------------------------------------------------------------------------------

    /// Runs before each input. `now` is the time of the input.
    pub(crate) fn note_standstill(&mut self, now: Mono) {
        if self.config.has(crate::config::Planted::IgnoresStandstill) {
            return;
        }
        if self.isolation.expected_replica_count > 0 && now.since(self.now.mono) >= self.config.standstill_threshold() {
            // A replica may have left a moment ago, as far as this process knows.
            self.isolation.all_connected_at = now;
            self.isolation.unsure_at = Some(now);
        }
    }

    /// Processes the state of the replicas, which the driver has just reported. This may hold writes back, but never
    /// releases them.
    pub(crate) fn note_followers(&mut self) {
        let now = self.now.mono;
        let limits_unreplicated_age = !self.config.unreplicated_max.is_zero() && self.myself().leads_shard();
        let node_timeout = self.config.node_timeout;
        let ask_period = self.config.ack_request_period();
        let followers = if limits_unreplicated_age { self.status.followers } else { Followers::default() };
        let Followers { count: connected_count, written, acked, heard: heard_at, is_idle } = followers;
        let isolation = &mut self.isolation;
        let has_missed_long_enough = now.since(isolation.all_connected_at) >= node_timeout;
        if !limits_unreplicated_age || connected_count >= isolation.expected_replica_count || has_missed_long_enough {
            isolation.expected_replica_count = connected_count;
            isolation.all_connected_at = now;
        }
        let is_replica_gone = connected_count < isolation.expected_replica_count;
        let lacks_writes = connected_count > 0 && acked < written;
        if is_replica_gone || lacks_writes {
            let silent_since = match isolation.silent_since {
                Some(since) if is_replica_gone => since,
                Some(since) => since.max(heard_at),
                // This began after the last report. If that was long ago, the driver has reported it at once.
                None if now.since(isolation.all_replicated_at) < ask_period * 2 => isolation.all_replicated_at,
                None => now,
            };
            isolation.silent_since = Some(silent_since);
        } else {
            isolation.silent_since = None;
            isolation.all_replicated_at = now;
        }
        isolation.needs_ack_checks = is_replica_gone || lacks_writes || (connected_count > 0 && !is_idle);
        if connected_count > 0 {
            isolation.mark_last_write(now, written, acked);
        } else if isolation.expected_replica_count == 0 {
            isolation.write_marks.clear();
            isolation.unsure_at = None;
        }
        if self.isolation.writes_held_since.is_none() && self.must_hold_writes() {
            self.isolation.writes_held_since = Some(now);
        }
    }

    /// A node has answered our ping. `entries` are the gossip entries of its answer.
    pub(crate) fn note_backing(&mut self, sender: NodeId, entries: &[Gossip]) {
        let now = self.now.mono;
        let Some(ping_sent) = self.nodes[sender].ping_sent else { return };
        let round_trip = now.since(ping_sent.mono);
        let down_flags = NodeFlags::FAILED.and(NodeFlags::SUSPECTED);
        let is_doubted = entries.iter().any(|entry| entry.node == self.me && entry.flags.any(down_flags));
        // An older answer may have been in the socket while the others replaced this node.
        let backs_us = !is_doubted && round_trip < self.config.standstill_threshold();
        let unreplicated_max = self.config.unreplicated_max;
        let round_trip_max = self.config.round_trip_max();
        let node = self.node_mut(sender);
        node.round_trips = [round_trip, node.round_trips[0]];
        // The next answer will take as long as this one.
        let next_round_trip = node.round_trip().min(round_trip_max);
        node.backs_until = if backs_us { now + unreplicated_max + next_round_trip } else { Mono(0) };
        if is_doubted && self.isolation.unsure_at.is_some() {
            self.isolation.unsure_at = Some(now);
        }
        if self.holds_writes() {
            // This answer may release the writes, so the next check is due at once.
            self.isolation.checked_at = Mono(0);
        }
    }

    // ---- at each timeout --------------------------------------------------------------------------------

    pub(crate) fn isolation_wakes_at(&self) -> Option<Mono> {
        let Isolation { writes_held_since, needs_ack_checks, unsure_at, checked_at, .. } = self.isolation;
        if writes_held_since.is_some() {
            return Some(checked_at + HOLD_CHECK_PERIOD);
        }
        let needs_checks = needs_ack_checks || unsure_at.is_some();
        needs_checks.then(|| checked_at + self.config.ack_request_period())
    }

    /// Asks the silent nodes, and accepts writes again once enough have answered. Writes are released only here: packets
    /// that have arrived together with an answer may tell of a new primary.
    pub(crate) fn tend_isolation(&mut self) {
        let now = self.now.mono;
        if self.isolation_wakes_at().is_none_or(|at| now < at) {
            return;
        }
        self.isolation.checked_at = now;
        self.tend_doubts();
        let lacks_acks = self.isolation.silent_since.is_some() && self.status.followers.count > 0;
        // The question is an entry of the log. If only the loser of an election gets it, that one has to load its data again.
        let may_extend_log = !self.status.lacks_majority;
        if lacks_acks
            && may_extend_log
            && now.since(self.isolation.asked_replicas_at) >= self.config.ack_request_period()
        {
            self.isolation.asked_replicas_at = now;
            self.push(Output::AskReplicas);
        }
        let Some(writes_held_since) = self.isolation.writes_held_since else { return };
        if !self.must_hold_writes() {
            self.isolation.writes_held_since = None;
            self.push(Output::ReleaseWrites);
            if self.isolation.has_announced_hold {
                self.isolation.has_announced_hold = false;
                self.announce(Event::WritesGoOn);
            }
        } else if !self.isolation.has_announced_hold
            && !self.health_check.gives_up_for_disk
            && now.since(writes_held_since) >= NOTABLE_HOLD
        {
            self.isolation.has_announced_hold = true;
            self.announce(Event::WritesWait);
        }
    }

    /// Asks the primaries while a replica is silent, or while this node is unsure.
    fn tend_doubts(&mut self) {
        let now = self.now.mono;
        let silent_for = self.isolation.silent_since.map(|since| now.since(since));
        let is_silent_for = |time: Duration| silent_for.is_some_and(|silence| silence >= time);
        let is_long_silent = is_silent_for(self.config.standstill_threshold()) && is_silent_for(self.silence_limit());
        if is_long_silent && self.backed_until() <= now {
            self.isolation.unsure_at = Some(now);
        } else if let Some(at) = self.isolation.unsure_at
            && (now.since(at) >= self.config.rejoin_delay() || self.backed_until() > now)
        {
            self.isolation.unsure_at = None;
        }
        if is_silent_for(self.config.unreplicated_max / 2) || self.isolation.unsure_at.is_some() {
            self.ask_primaries();
        }
    }

    /// Asks the primaries whether they back this node, unless no replica could take over.
    fn ask_primaries(&mut self) {
        let now = self.now.mono;
        let Some(replica_distance) = self.able_replicas(self.me).map(Node::round_trip).max() else {
            let isolation = &mut self.isolation;
            isolation.expected_replica_count = 0;
            isolation.unsure_at = None;
            if isolation.silent_since.is_some() {
                isolation.silent_since = Some(now);
            }
            return;
        };
        self.isolation.replica_distance = replica_distance.min(self.config.round_trip_max());
        let ask_period =
            if self.holds_writes() { self.config.ack_request_period() } else { self.config.unreplicated_max / 2 };
        let needs_backing = self.voter_count() > self.majority();
        let is_due = now.since(self.isolation.asked_primaries_at) >= ask_period;
        if !needs_backing || !is_due || self.health_check.data_plane_hangs {
            return;
        }
        self.isolation.asked_primaries_at = now;
        if self.holds_writes() {
            self.renew_links();
        }
        self.send_heartbeats(Heartbeat::Ping, |node| node.is_voter() && node.ping_sent.is_none());
    }

    /// Drops the links to primaries that have owed an answer for long. The next tick makes new ones.
    fn renew_links(&mut self) {
        let now = self.now.mono;
        let owes_old_answer = |node: &Node| {
            let has_old_link = node.link.is_some_and(|link| now.since(link.since) >= LINK_RENEWAL);
            let has_old_ping = node.ping_sent.is_some_and(|ping| now.since(ping.mono) >= LINK_RENEWAL);
            node.is_voter() && has_old_link && has_old_ping
        };
        for id in self.nodes.ids(owes_old_answer) {
            self.drop_link(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Now, UnixMs};

    use super::*;
    use crate::fixture::{self, id, replica, started};
    use crate::{Config, Slots};

    fn at(millis: u64) -> Mono {
        Mono(millis * 1000)
    }

    /// The first of three primaries, with a replica. With `is_alone`, it has all slots.
    fn primary(is_alone: bool) -> Cluster {
        let thirds = [(0, 5000), (5001, 10000), (10001, 16383)].map(|(first, last)| Slots::of_range(first, last));
        let slots = if is_alone { [Slots::all(), Slots::none(), Slots::none()] } else { thirds };
        let primaries = (1..).zip(slots).map(|(number, slots)| fixture::primary(number, number, slots));
        let mut cluster = started(Config::default(), primaries.chain([replica(4, 1)]).collect());
        cluster.state.is_ok = true;
        cluster
    }

    /// Reports the state of the replica at a time in milliseconds. Returns whether writes wait.
    fn report(cluster: &mut Cluster, millis: u64, written: u64, acked: u64) -> bool {
        cluster.note_standstill(at(millis));
        cluster.now.mono = at(millis);
        cluster.status.followers = Followers { count: 1, written, acked, heard: Mono(0), is_idle: false };
        cluster.note_followers();
        cluster.tend_isolation();
        cluster.holds_writes()
    }

    /// The second primary answers a ping after 1 ms.
    fn answer(cluster: &mut Cluster, millis: u64, entries: &[Gossip]) {
        cluster.now.mono = at(millis);
        cluster.node_mut(id(2)).ping_sent = Some(Now { mono: at(millis - 1), unix: UnixMs(0) });
        cluster.note_backing(id(2), entries);
        cluster.node_mut(id(2)).ping_sent = None;
    }

    #[test]
    fn writes_wait_for_a_silent_replica_until_a_primary_answers() {
        let cluster = &mut primary(false);
        assert!(!report(cluster, 1000, 10, 10) && !report(cluster, 1001, 20, 10));
        assert_eq!(cluster.writable_until(), Some(at(1100)));
        assert!(!report(cluster, 1099, 20, 10) && report(cluster, 1100, 20, 10));
        assert_eq!(cluster.unreplicated_age(at(1100)), Duration::from_millis(99));
        answer(cluster, 1101, &[]);
        assert!(!report(cluster, 1101, 20, 10) && !report(cluster, 1200, 30, 10));
        assert!(report(cluster, 1201, 30, 10), "the answer is as old as the limit");
        assert!(!report(cluster, 1210, 30, 30));
        assert_eq!(cluster.unreplicated_age(at(1210)), Duration::ZERO);
    }

    #[test]
    fn the_answer_of_a_primary_that_considers_this_node_down_does_not_count() {
        let cluster = &mut primary(false);
        assert!(!report(cluster, 1000, 20, 10) && report(cluster, 1100, 20, 10));
        let doubt = Gossip { flags: NodeFlags::FAILED, ..cluster.myself().gossip(id(2)) };
        answer(cluster, 1101, &[doubt]);
        assert!(report(cluster, 1101, 20, 10));
        answer(cluster, 1102, &[]);
        assert!(!report(cluster, 1102, 20, 10));
    }

    #[test]
    fn after_a_standstill_writes_wait_although_every_replica_has_everything() {
        let cluster = &mut primary(false);
        assert!(!report(cluster, 1000, 10, 10));
        let frozen_until = 1000 + cluster.config.standstill_threshold().as_millis() as u64;
        assert_eq!(cluster.writable_until(), Some(at(frozen_until)));
        assert!(report(cluster, frozen_until, 10, 10) && report(cluster, frozen_until + 10, 10, 10));
        answer(cluster, frozen_until + 11, &[]);
        assert!(!report(cluster, frozen_until + 11, 10, 10));
    }

    #[test]
    fn a_replica_that_has_disconnected_is_missed_for_the_node_timeout() {
        let cluster = &mut primary(false);
        assert!(!report(cluster, 1000, 10, 10));
        let mut has_left = |millis| {
            cluster.now.mono = at(millis);
            cluster.status.followers = Followers { written: 10, ..Followers::default() };
            cluster.note_followers();
            cluster.tend_isolation();
            cluster.holds_writes()
        };
        assert!(!has_left(1001) && !has_left(1099) && has_left(1100) && has_left(15_999));
        assert!(!has_left(16_010) && !has_left(17_000));
    }

    #[test]
    fn a_primary_that_no_majority_can_replace_never_waits() {
        let cluster = &mut primary(true);
        assert!((1..200).all(|tick| !report(cluster, tick * 100, 20, 10)));
        // The same is true if its only replica has failed.
        let cluster = &mut primary(false);
        cluster.node_mut(id(4)).health = crate::Health::Failed { since: at(1) };
        assert!((1..200).all(|tick| !report(cluster, tick * 50, 20, 10)));
    }

    #[test]
    fn the_age_of_the_oldest_write_is_known_however_long_a_replica_is_silent() {
        let mut isolation = Isolation::default();
        for millis in 1..=10_000 {
            isolation.mark_last_write(at(millis), millis, 0);
        }
        assert!(isolation.write_marks.len() < 150 && isolation.write_marks[0] == WriteMark { at: at(1), offset: 1 });
        isolation.mark_last_write(at(10_000), 10_000, 5000);
        let WriteMark { at: since, offset: end } = isolation.write_marks[0];
        assert!(end > 5000 && end < 6000 && since == at(end));
        isolation.mark_last_write(at(10_000), 10_000, 10_000);
        assert!(isolation.write_marks.is_empty());
    }
}
