//! Decides whether servers and Sentinels are down: first subjectively, by this Sentinel's own observation, then
//! objectively, by the quorum.
//!
//! A server is subjectively down if an answer has been due for `down-after-milliseconds`, or if no process listens at
//! its address any more (`link.rs`). A primary is also down if it keeps reporting the role of a replica, or if it has
//! restarted without its data.
//!
//! If this Sentinel suspects the primary, it asks the other Sentinels: at once, then at short intervals, and later once
//! a second.

use quorate_stdx::{Mono, ReplId};

use crate::core::Core;
use crate::event::Level;
use crate::machine::Timer;
use crate::planted::Planted;
use crate::primary::{Primary, Server};
use crate::settings::{Periods, Watch};
use crate::timers::{EAGER_ASK_PERIOD, EAGER_ASK_TIME, EMPTIED_DOWN_TIME};
use crate::vote::Vote;
use crate::wire::{self, Tag};

/// The time at which Redis would consider the primary down.
fn timeout_at(server: &Server, watch: &Watch, periods: &Periods) -> Option<Mono> {
    let by_silence = server.node.link.silent_since().map(|since| since + watch.down_after);
    let by_role =
        if server.says_it_leads { None } else { Some(server.role_since + watch.down_after + periods.info_validity()) };
    let by_reboot = match server.rebooted {
        Some(at) if !watch.reboot_down_after.is_zero() => Some(at + watch.reboot_down_after),
        _ => None,
    };
    [by_silence, by_role, by_reboot].into_iter().flatten().min()
}

impl Primary {
    /// Whether Redis would replace the primary by now. Before that, a failover needs a proof that it loses nothing.
    pub(crate) fn has_timed_out(&self, core: &mut Core) -> bool {
        if self.has_successor_left_nothing() {
            return true;
        }
        let Some(at) = timeout_at(&self.server, &self.watch, &core.periods) else { return false };
        core.is_due_or_wake(at, Timer::Down) || Planted::NeedsNoProof.is(core.planted)
    }

    /// Whether the primary has ended with the last keys, and a former one is back. With Redis, that one may never have lost its role.
    fn has_successor_left_nothing(&self) -> bool {
        let is_cache = self.server.info.as_ref().is_some_and(|info| info.is_memory_only && info.shard.is_none());
        // One that keeps its role may have saved its keys after its last INFO.
        let has_ended =
            self.watch.crash_evidence && self.server.node.link.refused.is_some() && !self.server.was_stopped();
        let is_empty = |replica: &Server| replica.info.as_ref().is_some_and(|info| info.is_blank() && !info.is_loading);
        let is_former_back = self.reachable_replicas().any(|replica| self.former.contains(&replica.node.addr));
        is_cache && has_ended && is_former_back && self.reachable_replicas().all(is_empty)
    }

    /// Updates the subjective state of all servers and Sentinels.
    pub(crate) fn judge(&mut self, core: &mut Core) {
        if self.failover.is_none()
            && let Some(emptied) = self.server.emptied
            && core.is_due_or_wake(emptied + EMPTIED_DOWN_TIME, Timer::Down)
        {
            self.server.emptied = None;
        }
        if self.server.node.down.is_none() && !self.failover.may_depose() {
            self.alive_at = self.server.node.link.alive_at;
        }
        let by_timeout = timeout_at(&self.server, &self.watch, &core.periods);
        // The hello of a Sentinel that has ordered this change may still be on its way.
        let by_election = self.accepted_leader(core).map(|_| self.server.role_since + core.periods.publish);
        let down_at = [by_timeout, by_election, self.server.node.down_at(&self.watch), self.server.emptied]
            .into_iter()
            .flatten()
            .min();
        if let Some(event) = self.server.node.judge(core, down_at) {
            if self.server.node.down.is_some() {
                self.suspect(core);
            } else {
                self.server.script_killed = false;
            }
            self.announce_self(core, Level::Warning, event);
        }
        self.judge_replicas(core);
        self.judge_peers(core);
    }

    /// Starts the timeline of a failure, and requests fresh INFO. A replica may be promoted soon, and the primary may say what
    /// it lacks.
    fn suspect(&mut self, core: &mut Core) {
        self.timeline.begin(core.now);
        let why = match self.server.node.link.refused {
            Some(_) => "it closed its connections and refuses new ones".to_owned(),
            None if self.server.emptied.is_some() => {
                "it has restarted without the data of its replicas. For a restore, stop the primary with SHUTDOWN"
                    .to_owned()
            }
            None if !self.server.says_it_leads => "it reports that it is a replica".to_owned(),
            None => format!("it has been silent for {} ms", self.watch.down_after.as_millis()),
        };
        self.timeline.tell(core.now, format!("this Sentinel sees the primary as down: {why}"));
        for server in self.servers_mut() {
            server.node.link.want_info();
        }
        for peer in self.peers.values_mut() {
            peer.asked = None;
        }
    }

    fn judge_replicas(&mut self, core: &mut Core) {
        let mut changed = Vec::new();
        for replica in self.replicas.values_mut() {
            if let Some(event) = replica.node.judge(core, replica.node.down_at(&self.watch)) {
                replica.script_killed = false;
                changed.push((replica.node.addr.clone(), event));
            }
        }
        for (addr, event) in changed {
            self.announce_replica(core, Level::Warning, event, &addr);
        }
    }

    fn judge_peers(&mut self, core: &mut Core) {
        let mut changed = Vec::new();
        for (id, peer) in &mut self.peers {
            if let Some(event) = peer.node.judge(core, peer.node.down_at(&self.watch)) {
                changed.push((*id, peer.node.addr.clone(), event));
            }
        }
        for (id, addr, event) in changed {
            let text = self.title_of(core, "sentinel", id.as_str(), &addr);
            self.announce(core, Level::Warning, event, text);
        }
    }

    /// Number of Sentinels that find the primary down, including this one.
    pub(crate) fn down_count(&self, core: &Core) -> usize {
        let others = self.peers.values().filter(|peer| peer.finds_it_down(core.mono(), &core.periods)).count();
        if self.server.node.down.is_some() { others + 1 } else { others }
    }

    /// Updates the objective state of the primary.
    pub(crate) fn judge_together(&mut self, core: &mut Core) {
        let count = self.down_count(core);
        let is_down = self.server.node.down.is_some() && count >= self.watch.quorum as usize;
        if is_down == self.o_down.is_some() {
            return;
        }
        self.o_down = is_down.then_some(core.mono());
        let title = self.title(core);
        if is_down {
            let text = format!("{title} #quorum {count}/{}", self.watch.quorum);
            self.announce(core, Level::Warning, "+odown", text);
        } else {
            self.announce(core, Level::Warning, "-odown", title);
        }
    }

    /// Asks the other Sentinels about a suspected primary, and in an election also for their votes.
    pub(crate) fn ask(&mut self, core: &mut Core) {
        let election = self.failover.election();
        let asks_since = match (election, self.server.node.down) {
            (Some(election), _) => election.since,
            (None, Some(down_since)) if self.failover.is_none() => down_since,
            (None, _) => return,
        };
        let now = core.mono();
        let is_eager = now.since(asks_since) < EAGER_ASK_TIME;
        let wants_votes = election.is_some_and(|election| core.is_saved(election.saved));
        let candidate = wants_votes.then_some(core.my_id);
        let shown = core.shown(&self.server.node.addr);
        let plain = self.watch.for_sentinels();
        // Ask for a vote in the epoch of the candidacy, even if a later epoch has begun.
        let epoch = election.map_or(core.epoch, |election| election.epoch);
        for peer in self.peers.values_mut() {
            if peer.node.link.commands.up().is_none() {
                continue;
            }
            // In an election, ask frequently only those Sentinels whose vote is unknown.
            let has_answered =
                if election.is_some() { peer.has_voted_since(epoch) } else { peer.finds_it_down(now, &core.periods) };
            let period =
                if is_eager && !has_answered { EAGER_ASK_PERIOD.min(core.periods.ask) } else { core.periods.ask };
            // Another candidate may get the vote meanwhile, so the first request for it does not wait.
            let is_first_request = wants_votes && peer.asked_vote < epoch;
            if !is_first_request
                && let Some(asked) = peer.asked
                && !core.is_due_or_wake(asked + period, Timer::Ask)
            {
                continue;
            }
            peer.asked = Some(now);
            if wants_votes {
                peer.asked_vote = epoch;
            }
            peer.node.send(core, Tag::Ask, wire::ask(&shown, epoch, candidate), &plain);
        }
    }

    /// Records the opinion of another Sentinel, and its vote if the reply contains one.
    pub(crate) fn on_opinion(&mut self, core: &mut Core, from: ReplId, is_down: bool, vote: Option<Vote>) {
        let now = core.mono();
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let was_down = peer.finds_it_down(now, &core.periods);
        peer.says_down = is_down.then_some(now);
        if was_down != is_down {
            let opinion = if is_down { "sees the primary as down, too" } else { "sees the primary as up" };
            self.timeline.note(core.now, format!("Sentinel {from} {opinion}"));
        }
        if vote != peer.vote
            && let Some(Vote { candidate, epoch }) = vote
        {
            peer.vote = vote;
            self.timeline.note(core.now, format!("Sentinel {from} voted for {candidate} in epoch {epoch}"));
            self.see_epoch(core, epoch);
        }
    }
}
