//! Tells the servers that have the data of the monitored primary from those that merely use one of its addresses.
//!
//! A replica that was just told to follow the primary still has its earlier data, perhaps with a higher offset. The address of a
//! lost replica may go to a primary of another deployment. And after SYNCSET FORCE, a former replica leads a shard of its own.

use quorate_stdx::{Lineage, Relation};

use crate::address::Addr;
use crate::core::Core;
use crate::event::Level;
use crate::info::{Info, Role};
use crate::primary::{Primary, Server};

/// Maximum number of past lineages that are remembered.
const PAST_LINEAGES_MAX: usize = 32;

/// Whether two copies have a common past; `None` if either lineage is unknown.
fn are_related(ours: Option<&Lineage>, theirs: Option<&Lineage>) -> Option<bool> {
    Some(ours?.is_related_to(theirs?))
}

/// Makes `lineage` the first of the list, in place of an earlier state of its branch.
fn put_first(list: &mut Vec<Lineage>, lineage: &Lineage) {
    list.retain(|past| past.latest() != lineage.latest());
    list.insert(0, lineage.clone());
    list.truncate(PAST_LINEAGES_MAX);
}

impl Primary {
    /// Records the primary's lineage, from its own INFO or from that of a replica that is linked to it. A primary that may have
    /// lost its data tells nothing about them.
    pub(crate) fn note_lineage(&mut self, core: &Core, of_primary: bool, info: &Info) {
        let leads = |addr: &Addr| core.names.same_place(addr, &self.server.node.addr);
        let shows_primary = match &info.role {
            Role::Primary { .. } => of_primary,
            Role::Replica(following) => !of_primary && following.is_linked && leads(&following.of),
        };
        let Some(lineage) = &info.lineage else { return };
        // Redis names only two histories, so each step of a copy must be recorded to recognize the next one.
        if shows_primary || self.has_our_past(lineage) {
            self.remember(lineage);
        }
        if shows_primary && info.has_keys {
            self.remember_as_served(lineage);
        }
        if shows_primary && !self.may_have_lost_data(info, lineage) {
            self.lineage = Some(lineage.clone());
        }
    }

    /// Recognizes a copy whose id has changed twice since its `earlier` INFO: it has gone on from there, but not beyond the primary.
    pub(crate) fn note_renamed_copy(&mut self, earlier: Option<&Info>, info: &Info) {
        let Some(before) = earlier.and_then(|earlier| earlier.lineage.as_ref()) else { return };
        let (Some(known), Some(present)) = (&self.lineage, &info.lineage) else { return };
        let is_in_range = info.has_passed(before.end().0) && !info.has_passed(known.end().0.saturating_add(1));
        if info.has_keys && is_in_range && !before.is_related_to(present) && self.has_our_past(before) {
            self.remember(present);
        }
    }

    /// Whether a replica still reports its link to an earlier process at the primary's address. `earlier` is its previous INFO.
    pub(crate) fn has_outdated_link(&self, core: &Core, earlier: Option<&Info>, info: &Info) -> bool {
        let Role::Replica(following) = &info.role else { return false };
        let Some(theirs) = &info.lineage else { return false };
        let seems_linked = following.is_linked && core.names.same_place(&following.of, &self.server.node.addr);
        // Only a new id can stem from a restart of the primary that this Sentinel has missed.
        let has_synced_anew = earlier.is_some_and(|earlier| earlier.history != info.history);
        let has_heard_primary = self.server.says_it_leads && self.server.lineage().is_some();
        let mut present_ids = self.lineage.iter().chain(self.server.lineage()).filter_map(Lineage::latest);
        seems_linked && has_heard_primary && !has_synced_anew && !present_ids.any(|id| theirs.contains(id))
    }

    /// Whether the primary, which now shows this INFO and lineage, may lack data that it had before.
    fn may_have_lost_data(&self, info: &Info, lineage: &Lineage) -> bool {
        if self.server.emptied.is_some() {
            return true;
        }
        let Some(known) = &self.lineage else { return false };
        let is_related = known.is_related_to(lineage);
        let continues = is_related && known.compare(lineage) == Relation::Covered;
        let is_in_doubt = self.data_check.is_open() && !continues;
        // A replica of Redis that an empty primary has overwritten still counts its earlier changes, so it is not blank.
        let is_empty = info.is_blank() || (!info.has_keys && !is_related);
        is_in_doubt || (is_empty && self.has_copy())
    }

    pub(crate) fn has_our_past(&self, lineage: &Lineage) -> bool {
        self.past_lineages.iter().any(|past| past.is_related_to(lineage))
    }

    /// Records that these data stem from a primary.
    pub(crate) fn remember(&mut self, lineage: &Lineage) {
        put_first(&mut self.past_lineages, lineage);
    }

    /// Records that a primary has served keys of this lineage.
    pub(crate) fn remember_as_served(&mut self, lineage: &Lineage) {
        put_first(&mut self.served_lineages, lineage);
    }

    /// The data that a successor should have: the primary's, or else the last served ones of which a copy is reachable.
    pub(crate) fn wanted_lineage(&self) -> Option<&Lineage> {
        let is_left = |wanted: &&Lineage| {
            self.reachable_replicas().filter_map(Server::lineage).any(|theirs| wanted.is_related_to(theirs))
        };
        self.lineage.iter().chain(&self.served_lineages).find(is_left).or(self.lineage.as_ref())
    }

    /// Whether a replica has left the known history of the primary, but lacks nothing that a synced and reachable one has. It may
    /// have been promoted in vain, or have followed the primary through a restart that this Sentinel has missed.
    pub(crate) fn is_as_good_as_synced(&self, wanted: &Lineage, own: &Lineage) -> bool {
        // A deposed primary may have gone on writing under an id that we know.
        let replicas = self.reachable_replicas().filter(|known| !known.says_it_leads);
        let mut synced = replicas.filter_map(Server::lineage).filter(|theirs| self.is_copy_of(wanted, theirs));
        self.has_our_past(own) && synced.all(|theirs| theirs.compare(own) == Relation::Covered)
    }

    /// Whether a replica with this INFO has synced with the primary. `None` if either lineage is unknown.
    pub(crate) fn has_synced(&self, info: &Info) -> Option<bool> {
        Some(self.is_copy_of(self.lineage.as_ref()?, info.lineage.as_ref()?))
    }

    /// Whether a server with `theirs` has synced with a primary that had `ours`.
    pub(crate) fn is_copy_of(&self, ours: &Lineage, theirs: &Lineage) -> bool {
        let is_on_our_branch = theirs.latest().is_some_and(|id| ours.contains(id));
        // A primary that takes writes has gone on since its last INFO, so a copy with a branch of its own may only seem ahead.
        let is_closed = self.server.info.as_ref().is_some_and(Info::takes_no_writes);
        let is_no_fork = theirs.compare(ours) == Relation::Covered || (is_closed && theirs.exceeds(ours));
        is_on_our_branch || (is_no_fork && ours.is_related_to(theirs))
    }

    /// Whether a reachable replica has keys of the primary. Its priority doesn't matter.
    pub(crate) fn has_copy(&self) -> bool {
        let mut infos = self.reachable_replicas().filter_map(|replica| replica.info.as_ref());
        infos.any(|info| info.has_keys && self.has_synced(info) == Some(true))
    }

    /// Whether the promotion of this replica would replace a copy of the primary's data by foreign data.
    pub(crate) fn would_replace_copy(&self, replica: &Server) -> bool {
        are_related(self.lineage.as_ref(), replica.lineage()) == Some(false) && self.has_copy()
    }

    /// The replica's position in the primary's replication stream, as far as it is known.
    pub(crate) fn offset_of(&self, info: &Info) -> u64 {
        let Some(ours) = &self.lineage else { return info.offset };
        let Some(id) = info.history else { return info.offset };
        if ours.latest() == Some(id) {
            // After a restart, a replica only knows the end of its own log.
            return info.offset.max(info.log_end);
        }
        // The primary has left this branch. The replica's stream after the fork was never the primary's.
        if ours.contains(id)
            && let Some(fork) = info.lineage.as_ref().and_then(|theirs| theirs.tail_start(ours))
        {
            return info.offset.min(fork.0);
        }
        info.offset
    }

    /// Whether the server leads replicas that this Sentinel doesn't know.
    fn has_unknown_replicas(&self, core: &Core, server: &Server) -> bool {
        let Some(Role::Primary { replicas }) = server.info.as_ref().map(|info| &info.role) else { return false };
        replicas.iter().any(|addr| !self.servers().any(|known| core.names.same_place(&known.node.addr, addr)))
    }

    /// Whether the server is the primary of another deployment. It is neither demoted nor promoted.
    pub(crate) fn is_stranger(&self, core: &Core, server: &Server) -> bool {
        server.is_unverified || (self.has_foreign_dataset(core, server) && self.has_unknown_replicas(core, server))
    }

    /// Whether the server names its dataset, and that is related to none of ours.
    fn has_foreign_dataset(&self, core: &Core, server: &Server) -> bool {
        let Some(theirs) = server.lineage() else { return false };
        // After a restart of this Sentinel, only the replicas may be there to show our lineage.
        let of_followers = self.followers(core).filter_map(Server::lineage);
        let mut ours = self.lineage.iter().chain(of_followers);
        theirs.dataset().is_some() && !ours.any(|ours| ours.is_related_to(theirs))
    }

    /// Adopts or forgets the servers that only an operator has named. A mistyped address must not cost another server its data.
    pub(crate) fn verify_replicas(&mut self, core: &mut Core) {
        let can_be_judged = |server: &Server| server.lineage().is_some() || server.node.down.is_some();
        let found = self.replicas.values().find(|server| server.is_unverified && can_be_judged(server));
        let Some(named) = found else { return };
        let addr = named.node.addr.clone();
        if self.belongs_here(core, named) {
            if let Some(server) = self.replicas.get_mut(&addr) {
                server.is_unverified = false;
            }
            core.save();
            self.announce_replica(core, Level::Notice, "+slave", &addr);
        } else if let Some(mut server) = self.replicas.remove(&addr) {
            server.node.link.close(core, core.mono());
        }
        core.acted();
    }

    /// Whether the server follows a verified one, or has its data.
    fn belongs_here(&self, core: &Core, server: &Server) -> bool {
        let mut verified = self.servers().filter(|known| !known.is_unverified);
        verified.any(|known| {
            server.follows(core, &known.node.addr) || are_related(known.lineage(), server.lineage()) == Some(true)
        })
    }

    /// Whether the server leads another sync set with our data, and takes writes. It is not demoted.
    pub(crate) fn is_forced_leader(&self, core: &Core, server: &Server) -> bool {
        let shard_of = |server: &Server| server.info.as_ref()?.shard;
        let our_shard = shard_of(&self.server).or_else(|| self.followers(core).find_map(shard_of));
        let their_shard = shard_of(server);
        let has_other_shard = our_shard.is_some() && their_shard.is_some() && our_shard != their_shard;
        let has_other_data = are_related(self.lineage.as_ref(), server.lineage()) == Some(false);
        let leads_shard = server.info.as_ref().is_some_and(|info| info.leads_shard);
        server.says_it_leads && leads_shard && has_other_shard && !has_other_data
    }

    /// The forced leader that replaces our primary in the next failover.
    pub(crate) fn forced_successor(&self, core: &Core) -> Option<&Addr> {
        let is_primary_up = self.server.node.down.is_none();
        if is_primary_up {
            return None;
        }
        let mut leaders = self.reachable_replicas().filter(|server| self.is_forced_leader(core, server));
        let successor = leaders.find(|server| !self.has_unknown_replicas(core, server))?;
        Some(&successor.node.addr)
    }

    pub(crate) fn is_followed_by(&self, core: &Core, replica: &Server) -> bool {
        replica.follows(core, &self.server.node.addr)
    }

    /// The replicas that report the primary as theirs.
    fn followers(&self, core: &Core) -> impl Iterator<Item = &Server> {
        self.replicas.values().filter(|replica| self.is_followed_by(core, replica))
    }
}
