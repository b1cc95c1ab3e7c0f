//! Turns the reports of the replicas into the facts for `choice.rs`.
//!
//! A Sentinel remembers two things about its primary: the lineage in its last INFO, and the last time at which it was alive.

use std::time::Duration;

use quorate_stdx::{Holding, Lineage, Order};

use crate::choice::{Candidate, Content, Durable, Limits, Proof};
use crate::core::Core;
use crate::info::Info;
use crate::primary::{Primary, Server};

impl Primary {
    pub(crate) fn candidates(&self, core: &Core) -> Vec<Candidate<'_>> {
        let mut candidates = Vec::new();
        for (addr, server) in &self.replicas {
            // A second address of the primary is a successor only if the first one no longer leads to it.
            let is_primary = self.server.node.is_reachable() && self.is_same_server(addr, &self.server.node.addr);
            if !is_primary && !self.is_stranger(core, server) && !self.is_refused_like_primary(core, server) {
                let mut candidate = self.candidate(core, server);
                candidate.plant(core.planted);
                candidates.push(candidate);
            }
        }
        candidates
    }

    /// Whether the primary answers, but may not lead its sync set, and this server has only a copy of its log.
    fn is_refused_like_primary(&self, core: &Core, server: &Server) -> bool {
        let (Some(primary), Some(info)) = (&self.server.info, &server.info) else { return false };
        let is_recent = |at| core.mono().since(at) <= core.periods.answer_validity();
        let answers = self.server.has_reported() && self.server.info_at.is_some_and(is_recent);
        let is_refused = self.server.says_it_leads && self.server.node.down.is_some() && !primary.has_bad_disk;
        let are_outsiders =
            info.shard.is_some() && info.shard == primary.shard && !info.is_member && !primary.is_member;
        answers && is_refused && are_outsiders && server.is_linked() && info.history == primary.history
    }

    fn candidate<'a>(&self, core: &Core, server: &'a Server) -> Candidate<'a> {
        let now = core.mono();
        let no_info = Info::default();
        let info = server.info.as_ref().unwrap_or(&no_info);
        let info_age = server.info_at.map(|at| now.since(at));
        let following = server.following();
        // Old data are better than those of a primary that has less.
        let link_down_for = match following.and_then(|following| following.down_for) {
            Some(time) if self.server.emptied.is_none() => time,
            _ => Duration::ZERO,
        };
        let proof = self.proof(core, server);
        let refuses = following.is_some_and(|following| following.refuses);
        let content = if info.is_loading {
            Content::Loading
        } else if info.is_blank() {
            Content::Blank
        } else if info.has_keys && (refuses || info.states_lineage || proof >= Proof::Related || self.lineage.is_none())
        {
            Content::Kept
        } else {
            Content::Other
        };
        let durable = Durable { is_member: info.is_member, settled: info.settled };
        Candidate {
            addr: &server.node.addr,
            is_down: server.node.down.is_some(),
            is_connected: server.node.link.commands.up().is_some(),
            unheard: now.since(server.node.link.last_ok),
            info_age,
            cut_off: link_down_for.saturating_add(info_age.unwrap_or_default()),
            priority: server.priority,
            leads: server.says_it_leads,
            holding: if self.all_tell_terms() {
                server.info.as_ref().map(Info::holding).unwrap_or_default()
            } else {
                Holding::of(server.lineage())
            },
            proof,
            content,
            has_bad_disk: info.has_bad_disk,
            offset: if proof >= Proof::Prefix && following.is_some() { info.log_end } else { server.replica_offset },
            log_end: info.log_end,
            durable: info.shard.map(|_| durable),
            run_id: server.run_id,
        }
    }

    /// In a rolling upgrade, a missing term doesn't mean that no leader has written the log.
    fn all_tell_terms(&self) -> bool {
        let mut infos = self.reachable_replicas().filter_map(|replica| replica.info.as_ref());
        infos.all(|info| info.shard.is_none() || info.log_term.is_some())
    }

    pub(crate) fn proof(&self, core: &Core, server: &Server) -> Proof {
        self.proof_by_link(core, server).unwrap_or_else(|| self.proof_by_lineage(server))
    }

    /// The remembered lineage, or that of a restarted primary which has gone on from there while its check is open.
    fn latest_lineage(&self) -> Option<&Lineage> {
        let seen = self.lineage.as_ref()?;
        match self.server.lineage() {
            Some(present) if self.data_check.is_open() && present.order(seen).covers() => Some(present),
            _ => Some(seen),
        }
    }

    fn proof_by_link(&self, core: &Core, server: &Server) -> Option<Proof> {
        let info = server.info.as_ref()?;
        let following = server.following()?;
        // The primary may have restarted empty. Then a link to it proves nothing against the keys of another replica.
        let shows_writes = if info.states_lineage { !info.is_blank() } else { info.has_keys };
        if !shows_writes && !info.is_member && self.reachable_replicas().any(Server::has_keys) {
            return None;
        }
        let seen = self.latest_lineage();
        // A replica may know the primary by another address.
        let has_its_id = info.history.is_some() && info.history == seen.and_then(Lineage::latest);
        if !has_its_id && !self.is_followed_by(core, server) {
            return None;
        }
        if !following.is_linked && following.down_for_at_least? > server.info_at?.since(self.alive_at) {
            return None;
        }
        let has_ended = !following.is_linked && server.info_since(self.alive_at).is_some();
        let has_all = match seen {
            // The primary's last INFO may show writes that were on their way. A sync set had not acknowledged these.
            Some(_) if has_its_id && info.is_member => true,
            Some(seen) => match server.lineage()?.order(seen) {
                Order::Equal | Order::Ahead => true,
                Order::Behind if !has_its_id => return None,
                Order::Foreign => return None,
                // It lags, or the primary has restarted unseen.
                Order::Behind | Order::Diverged | Order::Unknown => false,
            },
            None => true,
        };
        Some(if has_ended && has_all && !self.server.was_stopped() { Proof::Complete } else { Proof::Linked })
    }

    pub(crate) fn proof_by_lineage(&self, server: &Server) -> Proof {
        let (Some(seen), Some(own)) = (&self.lineage, server.lineage()) else { return Proof::None };
        // The primary's branch has grown since its last INFO.
        let ends_on_its_branch = own.last_write().is_some_and(|(id, _)| Some(id) == seen.latest());
        match own.order(seen) {
            Order::Foreign => Proof::Foreign,
            _ if !own.is_related_to(seen) => Proof::None,
            Order::Equal | Order::Behind => Proof::Prefix,
            Order::Ahead if ends_on_its_branch => Proof::Prefix,
            Order::Ahead | Order::Diverged | Order::Unknown => Proof::Related,
        }
    }

    pub(crate) fn limits(&self, core: &Core) -> Limits {
        let down_for = self.server.node.down.map_or(Duration::ZERO, |since| core.mono().since(since));
        let recent = core.periods.answer_validity();
        let has_bad_disk = self.server.info.as_ref().is_some_and(|info| info.has_bad_disk);
        let still_answers = self.server.info_at.is_some_and(|at| core.mono().since(at) <= recent);
        Limits {
            unheard: recent,
            info_age: if self.server.node.down.is_some() { recent } else { core.periods.info * 3 },
            cut_off: self.watch.down_after * 10 + down_for,
            needs_good_disk: has_bad_disk && still_answers,
            needs_complete: false,
            compares_copies: self.watch.compares_copies,
            is_primary_up: self.server.node.down.is_none() && self.reachable_replicas().any(Server::is_linked),
        }
    }
}
