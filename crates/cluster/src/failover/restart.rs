//! Decides which copy of a shard leads after its nodes have restarted, as after a power failure. Each may return early or late,
//! with all its data, with an old snapshot or with nothing.
//!
//! **The primary compares first.** Until it knows that no replica has more, it accepts no writes and sends no snapshot. If one has
//! more, the primary reports itself as failed (`health`), and votes for that replica. A primary with data does so only if that replica
//! has seen it crash. Otherwise its data may be a restore.
//!
//! | the replica | the primary waits |
//! | --- | --- |
//! | loads its data | until it has loaded them |
//! | is absent | for 2 s |
//! | has more | for twice the election timeout |
//!
//! With a sync set or `cluster-join`, an empty primary waits without a limit for a replica that saves keys to disk.
//!
//! Both sides announce their lineages, and ask [`has_lost_writes`]. So a primary yields only to a replica that stands.
//!
//! These times pass only while the primary reaches a majority, because no replica can be elected before. A primary at a new
//! address gives a silent replica twice the election timeout, because that one may take it for a copy.
//!
//! **A replica that has loaded its data from disk** doesn't know their age. It may have been down for a week, so it usually doesn't
//! stand for election. It does if its primary has resigned with less data. Otherwise it waits for the primary, as in Redis,
//! unless most voters have restarted as well, and a sync set guards the writes or a new node has joined in the primary's place.
//! `last_write` has a further case.
//!
//! **A replica with an old nodes.conf** may have replaced its primary meanwhile. The others tell it, and it restarts as that primary.
//!
//! DIFFERS: from Redis, where the primary leads with whatever it has, and its replicas copy that. With `sync-replication`, the sync
//! set judges the copies of nodes that have data.

use quorate_stdx::{CopyEnd, Lineage, Mono, Order};

use crate::NodeId;
use crate::address::Address;
use crate::bus::packet::{Extension, Header};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Health, Node};
use crate::slots::claims::Claim;
use crate::timers::{KEYS_LINGER, RESIGNATION_VALIDITY, WRITABLE_DELAY};

#[derive(Debug, Default)]
pub(crate) struct Restart {
    /// This node has not heard from every primary with slots since its restart.
    pub(crate) is_starting: bool,
    /// This primary ends on request, and keeps its role.
    pub(crate) is_stopping: bool,
    /// This replica has had the stream of a process of its primary that has announced no stop. If that one has ended, it has crashed.
    pub(crate) misses_farewell: bool,
    /// The process of its primary whose stream this replica has got last.
    pub(crate) followed_run: Option<u32>,
    /// This node announces that it saves keys of its shard to disk.
    pub(crate) has_saved_keys: bool,
    /// When that was last true.
    had_saved_keys_at: Option<Mono>,
    /// The end of the limited waits of a primary that compares itself with its replicas; `None` after the comparison.
    compares_until: Option<Mono>,
    /// When this primary last lacked the answers of a majority.
    unheard_at: Mono,
    /// The address of this node in nodes.conf.
    former_address: Address,
    /// The comparison has found a replica with more data.
    has_yielded: bool,
    /// This node has won an election, and has not announced its last write yet.
    pub(crate) is_newly_elected: bool,
    /// For a primary, that of its files: keys that have expired since are no writes of its own.
    pub(crate) lineage: Option<Lineage>,
}

/// The result of the comparison so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Leads,
    /// It is not known yet how much this node has. It may be the primary itself.
    Awaits(NodeId),
    /// This replica has more.
    Yields(NodeId),
}

impl Restart {
    /// Until then, the machine must tick often.
    pub(crate) fn has_ended_comparison(&self) -> bool {
        self.compares_until.is_none()
    }
}

/// The facts that a node announces about its data.
#[derive(Clone, Copy)]
struct Offer<'a> {
    by: NodeId,
    /// 0 for a replica that would not stand, or whose data are of another history than its primary's.
    offset: CopyEnd,
    lineage: Option<&'a Lineage>,
}

impl Offer<'_> {
    fn of(node: &Node) -> Offer<'_> {
        Offer { by: node.id, offset: node.offset, lineage: node.lineage.as_deref() }
    }
}

/// Whether a replica has all writes of its restarted primary, and more.
fn has_lost_writes(primary: Offer<'_>, replica: Offer<'_>) -> bool {
    match (primary.lineage, replica.lineage) {
        (Some(of_primary), Some(of_replica)) if !replica.offset.is_zero() => {
            of_replica.order(of_primary) == Order::Ahead
        }
        // Redis and earlier releases announce only offsets.
        _ => primary.by.stream_up_to(replica.offset).order(&primary.by.stream_up_to(primary.offset)) == Order::Ahead,
    }
}

impl Cluster {
    /// This node has started with a nodes.conf.
    pub(crate) fn note_restart(&mut self, former_address: Address) {
        self.restart.former_address = former_address;
        self.restart.is_starting = true;
        // Until the driver reports, this node doesn't know what it has.
        self.status.is_loading = true;
        if self.config.has(crate::config::Planted::LeadsAfterRestart) {
            return;
        }
        let leads = self.myself().leads_shard();
        self.restart.compares_until = if leads { Some(self.new_comparison_deadline()) } else { None };
    }

    fn new_comparison_deadline(&self) -> Mono {
        self.now.mono + self.config.restart_wait()
    }

    pub(crate) fn note_saved_keys(&mut self, sender: NodeId, header: &Header) {
        if header.identity.is_some_and(|identity| identity.is_preparing) {
            return; // The node doesn't know yet.
        }
        let has_saved_keys = header.identity.is_some_and(|identity| identity.has_saved_keys);
        let node = self.node_mut(sender);
        let has_changed = node.has_saved_keys != has_saved_keys;
        node.has_saved_keys = has_saved_keys;
        if has_changed && header.primary == Some(self.me) {
            self.has_unsaved_news = true;
        }
    }

    /// Whether the primary has restarted, while the link of this replica has not noticed the end of the former process.
    pub fn follows_former_process(&self) -> bool {
        let run = self.own_primary().and_then(|primary| primary.identity?.run);
        let has_restarted = run.zip(self.restart.followed_run).is_some_and(|(run, followed)| run != followed);
        has_restarted && self.status.is_linked && self.status.has_data && !self.config.is_durable
    }

    fn own_offer(&self) -> Offer<'_> {
        let has_stream = self.status.is_linked && !self.follows_former_process();
        let is_compared = if self.is_replica() { !has_stream } else { !self.restart.has_ended_comparison() };
        let has_lineage = is_compared && self.status.has_data && !self.status.is_loading && !self.config.is_durable;
        Offer {
            by: self.me,
            offset: CopyEnd::new(self.status.offset),
            lineage: if has_lineage { self.restart.lineage.as_ref() } else { None },
        }
    }

    /// Our lineage, if `to` may have to compare it with its own.
    pub(crate) fn lineage_for(&self, to: &Node) -> Option<Extension> {
        let lineage = self.own_offer().lineage?;
        let is_counterpart = to.primary() == Some(self.me) || self.myself().primary() == Some(to.id);
        let may_understand = to.knows_extensions() && (to.identity.is_some() || !to.is_heard());
        (is_counterpart && may_understand).then(|| Extension::Lineage(Box::new(lineage.clone())))
    }

    /// The driver has reported the lineage of this replica.
    pub(crate) fn on_lineage(&mut self, lineage: Lineage) {
        let is_first = self.restart.lineage.replace(lineage).is_none();
        if let Some(primary) = self.myself().primary().filter(|_| is_first && self.follows_former_process()) {
            self.tell(|node| node.id == primary);
        }
    }

    // ---- the primary ------------------------------------------------------------------------------------

    pub(crate) fn standing_after_restart(&self) -> Standing {
        let Some(waits_until) = self.restart.compares_until else { return Standing::Leads };
        if !self.myself().leads_shard() || !self.config.crash_evidence {
            return Standing::Leads;
        }
        if self.status.is_loading && self.replicas(self.me).next().is_some() {
            return Standing::Awaits(self.me);
        }
        // Data without an offset were put here by an operator, or written by another server.
        if self.status.has_data && (self.config.is_durable || self.status.offset == 0) {
            return Standing::Leads;
        }
        if let Some(replica) = self.compared_replicas().find(|replica| self.must_yield_to(replica, waits_until)) {
            return Standing::Yields(replica.id);
        }
        if let Some(replica) = self.compared_replicas().find(|replica| self.must_await(replica, waits_until)) {
            return Standing::Awaits(replica.id);
        }
        Standing::Leads
    }

    /// A replica that never stands for election counts only if this primary can't do without it.
    fn compared_replicas(&self) -> impl Iterator<Item = &Node> {
        let counts =
            |replica: &&Node| self.is_indispensable(replica) || !replica.told.any(crate::NodeFlags::NO_FAILOVER);
        self.replicas(self.me).filter(counts)
    }

    /// Whether a replica has said how much data it has. Its first ping has no extensions, but its first answer does.
    fn has_told_data(&self, replica: &Node, waits_until: Mono) -> bool {
        let lacks_lineage = self.own_offer().lineage.is_some() && replica.lineage.is_none();
        let awaits_lineage =
            lacks_lineage && (!replica.has_answered() || replica.misses_farewell) && self.now.mono < waits_until;
        replica.is_heard() && replica.is_fine() && !replica.is_preparing() && !awaits_lineage
    }

    /// Whether a replica has keys on disk while this primary has lost its data. Files with writes but no keys are no loss.
    fn may_be_last_copy(&self, replica: &Node) -> bool {
        let has_own_files = self.restart.lineage.as_ref().is_some_and(|lineage| !lineage.is_blank());
        !self.status.has_data && !has_own_files && replica.has_saved_keys
    }

    /// Whether a shard with an empty primary waits for an absent replica. Redis never does, so it takes a setting that Redis lacks.
    fn awaits_last_copy(&self) -> bool {
        self.config.is_durable || self.config.seeds > 0
    }

    /// Whether this primary waits for a replica without a limit.
    fn is_indispensable(&self, replica: &Node) -> bool {
        self.may_be_last_copy(replica) && self.awaits_last_copy()
    }

    /// `waits_until` is the end of the limited waits.
    fn must_yield_to(&self, replica: &Node, waits_until: Mono) -> bool {
        let own = self.own_offer();
        let may_be_restored = own.lineage.is_some_and(|lineage| !lineage.is_blank()) && !replica.misses_farewell;
        let is_ahead = (has_lost_writes(own, Offer::of(replica)) && !may_be_restored)
            || (replica.offset.is_zero() && self.may_be_last_copy(replica));
        let is_worth_waiting = self.now.mono < waits_until || self.is_indispensable(replica);
        self.has_told_data(replica, waits_until) && is_ahead && is_worth_waiting
    }

    /// `waits_until` is the end of the limited waits.
    fn must_await(&self, replica: &Node, waits_until: Mono) -> bool {
        if self.has_told_data(replica, waits_until) {
            return false;
        }
        let has_just_started = self.now.mono.since(self.state.started) < WRITABLE_DELAY;
        let may_answer = replica.is_fine() && (replica.is_heard() || has_just_started);
        let may_run = replica.has_saved_keys && !replica.is_gone && !replica.is_failed();
        let may_answer_later = may_run && self.may_be_unheard() && self.now.mono < waits_until;
        self.is_indispensable(replica) || may_answer || may_answer_later
    }

    /// Whether the silence of others may have its cause here. They ignore a node at a new address until the old one has timed out.
    fn may_be_unheard(&self) -> bool {
        let has_moved =
            self.restart.former_address.ip.is_some() && self.restart.former_address != self.myself().address;
        has_moved || self.now.mono.since(self.restart.unheard_at) < WRITABLE_DELAY
    }

    /// Whether this node may accept writes and send snapshots. A primary that has restarted may not, while one of its replicas may
    /// have more data.
    pub fn may_lead(&self) -> bool {
        self.standing_after_restart() == Standing::Leads
    }

    /// Whether a replica should replace this node.
    pub(crate) fn yields_to_replica(&self) -> bool {
        matches!(self.standing_after_restart(), Standing::Yields(_))
    }

    pub(crate) fn is_preparing(&self) -> bool {
        self.status.is_loading || matches!(self.standing_after_restart(), Standing::Awaits(_))
    }

    /// Ends the comparison when this node serves data of its own. An empty one may yield as long as it stays empty.
    pub(crate) fn end_comparison(&mut self) {
        let Some(waits_until) = self.restart.compares_until else { return };
        let leads = self.myself().leads_shard();
        let has_data_or_waited = self.status.has_data || self.now.mono >= waits_until;
        let serves = self.state.is_ok && has_data_or_waited && self.may_lead();
        if serves || !leads {
            self.restart.compares_until = None;
            if self.restart.has_yielded && leads {
                self.announce(Event::LeadsNothing);
            }
        }
    }

    /// Runs at each tick.
    pub(crate) fn tend_restart(&mut self) {
        let is_unheard_primary = |node: &Node| node.leads_shard() && node.id != self.me && !node.is_heard();
        if self.restart.is_starting {
            self.restart.is_starting = self.nodes.iter().any(is_unheard_primary);
        }
        if self.restart.compares_until.is_none() {
            return;
        }
        let heard_voters = self.nodes.iter().filter(|node| node.is_voter() && (node.id == self.me || node.is_heard()));
        if heard_voters.count() < self.majority() {
            self.restart.unheard_at = self.now.mono;
        }
        let begins_to_yield = !self.restart.has_yielded && self.yields_to_replica();
        if begins_to_yield {
            self.restart.has_yielded = true;
            self.announce(if self.status.has_data { Event::CameBackBehind } else { Event::CameBackEmpty });
        }
        let is_replica_loading = self.replicas(self.me).any(|node| node.is_fine() && node.is_preparing());
        let is_shard_loading = self.status.is_loading || is_replica_loading;
        // Other primaries that yield count as failed, but they still vote.
        let voters = self.nodes.iter().filter(|node| node.is_voter() && (node.is_fine() || self.has_resigned(node)));
        if begins_to_yield || is_shard_loading || voters.count() < self.majority() {
            self.restart.compares_until = Some(self.new_comparison_deadline());
        }
        self.end_comparison();
    }

    // ---- the replicas -----------------------------------------------------------------------------------

    /// The driver has reported the state of the data.
    pub(crate) fn note_own_keys(&mut self) {
        let now = self.now.mono;
        if self.status.has_saved_keys {
            self.restart.had_saved_keys_at = Some(now);
        }
        let had_keys = self.restart.had_saved_keys_at.is_some_and(|at| now.since(at) < KEYS_LINGER);
        let has_saved_keys = had_keys && !self.has_foreign_data();
        if self.restart.has_saved_keys == has_saved_keys {
            return;
        }
        self.restart.has_saved_keys = has_saved_keys;
        if let Some(primary) = self.myself().primary() {
            self.tell(|node| node.id == primary);
        }
    }

    /// Another node says that this one owns slots. It is believed if nothing has contradicted it since the start.
    pub(crate) fn recall_election(&mut self, claim: Claim<'_>) {
        let Some(primary) = self.own_primary() else { return };
        let highest_known_epoch = primary.config_epoch.max(self.myself().config_epoch);
        let is_newer = claim.config_epoch > highest_known_epoch;
        let is_about_our_shard = primary.slots == *claim.slots;
        if !is_newer || !is_about_our_shard || primary.claims_heard || self.has_foreign_data() {
            return;
        }
        self.announce(Event::ElectionRecalled);
        self.myself_mut().config_epoch = claim.config_epoch;
        self.current_epoch = self.current_epoch.max(claim.config_epoch);
        self.restart.compares_until = Some(self.new_comparison_deadline());
        self.replace_primary();
    }

    /// Whether this replica may replace its failed primary, although its data may be old.
    pub(crate) fn has_best_copy_left(&self, primary: &Node) -> bool {
        if !self.status.has_data || self.status.is_loading || self.has_foreign_data() {
            return false;
        }
        let now = self.now.mono;
        let uptime = now.since(self.state.started);
        let has_primary_less_data = !primary.is_preparing()
            && (primary.offset.is_zero() || has_lost_writes(Offer::of(primary), self.own_offer()));
        let has_resigned =
            has_primary_less_data && primary.resigned_at.is_some_and(|at| now.since(at) < RESIGNATION_VALIDITY);
        let stays_away = self.config.crash_evidence && !primary.is_heard() && uptime >= self.config.restart_wait();
        let is_replaced = self.config.seeds > 0 && primary.address.ip.is_none();
        let is_dispensable = self.config.is_durable || is_replaced;
        let needs_successor = has_resigned || (stays_away && is_dispensable && self.have_most_voters_restarted());
        // Redis would serve the primary's data by now, so an absent rival gets no more time than that primary gives it.
        let has_waited = matches!(primary.health, Health::Failed { since } if now.since(since) >= WRITABLE_DELAY);
        let guards_last_copy = primary.offset.is_zero() && self.awaits_last_copy();
        let is_overdue = has_resigned && has_waited && !guards_last_copy;
        let may_have_more_data = |rival: &Node| {
            if rival.is_heard() {
                rival.is_fine() && rival.is_preparing()
            } else {
                rival.id != self.me && uptime < self.config.node_timeout && !is_overdue
            }
        };
        needs_successor && !self.replicas(primary.id).any(may_have_more_data)
    }

    /// Whether this replica may replace its failed primary with whatever it has. The sync set still prefers better data.
    pub(crate) fn accepts_loss_of(&self, primary: &Node) -> bool {
        let Health::Failed { since } = primary.health else { return false };
        let stays_away = self.now.mono.since(since) >= self.config.node_timeout && !self.has_resigned(primary);
        self.config.accepts_loss && stays_away && !self.status.is_loading && !self.has_foreign_data()
    }

    /// Whether a majority of the voters has not seen the whole cluster since its own start.
    pub(crate) fn have_most_voters_restarted(&self) -> bool {
        let is_starting = |node: &Node| {
            if node.id == self.me {
                self.restart.is_starting
            } else {
                node.is_fine() && node.identity.is_some_and(|identity| identity.is_starting)
            }
        };
        let starting_voters = self.nodes.iter().filter(|node| node.is_voter() && is_starting(node)).count();
        starting_voters >= self.majority()
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Offset, ReplId};

    use super::*;
    use crate::fixture::{id, primary, replica, started};
    use crate::{Config, Slots};

    /// Each branch has the digit of its id, and the end of its last write.
    fn lineage(branches: &[(u8, u64)]) -> Lineage {
        let mut lineage = Lineage::default();
        for (digit, end) in branches {
            lineage.begin(ReplId::parse(&[*digit; 40]).unwrap(), lineage.end());
            lineage.advance(Offset(*end), Offset(*end));
        }
        lineage
    }

    #[test]
    fn a_silent_replica_is_awaited_only_while_the_primary_may_be_unheard() {
        let mut cluster = started(Config::default(), vec![primary(1, 1, Slots::all()), replica(2, 1)]);
        cluster.status = crate::ReplicaStatus { has_data: true, offset: 60, ..Default::default() };
        cluster.node_mut(id(2)).has_saved_keys = true;
        cluster.now.mono = cluster.state.started + WRITABLE_DELAY;
        assert_eq!(cluster.standing_after_restart(), Standing::Leads);
        cluster.restart.former_address.ip = Some("10.0.0.9".into());
        assert_eq!(cluster.standing_after_restart(), Standing::Awaits(id(2)));
    }

    #[test]
    fn a_primary_with_data_yields_only_to_a_replica_that_is_ahead_and_only_for_a_while() {
        let mut cluster = started(Config::default(), vec![primary(1, 1, Slots::all()), replica(2, 1)]);
        cluster.status = crate::ReplicaStatus { has_data: true, offset: 60, ..Default::default() };
        let node = cluster.node_mut(id(2));
        node.counts_all_voters = Some(true);
        node.has_saved_keys = true;
        node.offset = CopyEnd::new(900);
        node.lineage = Some(Box::new(lineage(&[(b'a', 900)])));
        node.misses_farewell = true;
        cluster.restart.lineage = Some(lineage(&[(b'a', 50), (b'b', 60)]));
        assert_eq!(cluster.standing_after_restart(), Standing::Leads);
        cluster.restart.lineage = Some(lineage(&[(b'a', 60)]));
        assert_eq!(cluster.standing_after_restart(), Standing::Yields(id(2)));
        cluster.node_mut(id(2)).misses_farewell = false;
        assert_eq!(cluster.standing_after_restart(), Standing::Leads, "it was stopped on request");
        cluster.node_mut(id(2)).misses_farewell = true;
        cluster.config.crash_evidence = false;
        assert_eq!(cluster.standing_after_restart(), Standing::Leads);
        cluster.config.crash_evidence = true;
        cluster.now.mono = cluster.new_comparison_deadline();
        assert_eq!(cluster.standing_after_restart(), Standing::Leads);
    }
}
