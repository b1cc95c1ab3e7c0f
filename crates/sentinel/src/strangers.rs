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

impl Primary {
    /// Records the primary's lineage, from its own INFO or from that of a replica that is linked to it. A primary that may have
    /// lost its data tells nothing about them.
    pub(crate) fn note_lineage(&mut self, core: &Core, of_primary: bool, info: &Info) {
        let leads = |addr: &Addr| core.names.same_place(addr, &self.server.node.addr);
        let tells = match &info.role {
            Role::Primary { .. } => of_primary,
            Role::Replica(following) => !of_primary && following.is_linked && leads(&following.of),
        };
        let is_in_doubt = self.server.emptied.is_some() || (self.data_check.is_open() && self.lineage.is_some());
        let has_lost_all = info.is_blank() && self.has_copy();
        if tells && !is_in_doubt && !has_lost_all && info.lineage.is_some() {
            self.lineage.clone_from(&info.lineage);
        }
    }

    /// Whether a replica with this INFO has synced with the primary. `None` if either lineage is unknown.
    pub(crate) fn has_synced(&self, info: &Info) -> Option<bool> {
        let ours = self.lineage.as_ref()?;
        let theirs = info.lineage.as_ref()?;
        // A primary that takes writes has gone on since its last INFO, so a copy with a branch of its own may only seem ahead.
        let is_closed =
            self.server.info.as_ref().is_some_and(|it| it.awaits_lease || (it.shard.is_some() && !it.leads_shard));
        let is_no_fork = theirs.compare(ours) == Relation::Covered || (is_closed && theirs.exceeds(ours));
        Some(theirs.latest().is_some_and(|id| ours.contains(id)) || (is_no_fork && ours.is_related_to(theirs)))
    }

    /// Whether a reachable replica has keys of the primary. Its priority doesn't matter.
    pub(crate) fn has_copy(&self) -> bool {
        let reachable = self.replicas.values().filter(|replica| replica.node.is_reachable());
        reachable.filter_map(|it| it.info.as_ref()).any(|info| info.has_keys && self.has_synced(info) == Some(true))
    }

    /// Whether the promotion of this replica would replace a copy of the primary's data by foreign data.
    pub(crate) fn would_replace_copy(&self, replica: &Server) -> bool {
        let lineages = self.lineage.as_ref().zip(replica.lineage());
        lineages.is_some_and(|(ours, theirs)| !ours.is_related_to(theirs)) && self.has_copy()
    }

    /// The replica's position in the primary's replication stream, as far as it is known. After a restart, a replica
    /// only knows the end of its own log. This is the same position if the replication ids are equal.
    pub(crate) fn offset_of(&self, info: &Info) -> u64 {
        match info.history.is_some() && info.history == self.lineage.as_ref().and_then(Lineage::latest) {
            true => info.offset.max(info.log_end),
            false => info.offset,
        }
    }

    /// Whether the server leads replicas that this Sentinel doesn't know.
    fn has_unknown_replicas(&self, core: &Core, server: &Server) -> bool {
        let Some(Role::Primary { replicas }) = server.info.as_ref().map(|info| &info.role) else { return false };
        replicas.iter().any(|addr| !self.servers().any(|known| core.names.same_place(&known.node.addr, addr)))
    }

    /// Whether the server is the primary of another deployment. It is neither demoted nor promoted.
    pub(crate) fn is_stranger(&self, core: &Core, server: &Server) -> bool {
        let theirs = server.lineage().filter(|theirs| theirs.dataset().is_some());
        // After a restart of this Sentinel, only the replicas may be there to show our lineage.
        let followers = self.replicas.values().filter(|replica| self.is_followed_by(core, replica));
        let mut ours = self.lineage.iter().chain(followers.filter_map(Server::lineage));
        let is_foreign = theirs.is_some_and(|theirs| !ours.any(|ours| ours.is_related_to(theirs)));
        server.is_unverified || (is_foreign && self.has_unknown_replicas(core, server))
    }

    /// Adopts or forgets the servers that only an operator has named. A mistyped address must not cost another server its data.
    pub(crate) fn verify_replicas(&mut self, core: &mut Core) {
        let has_ended = |server: &Server| server.lineage().is_some() || server.node.down.is_some();
        let found = self.replicas.iter().find(|(_, server)| server.is_unverified && has_ended(server));
        let Some((addr, server)) = found.map(|(addr, server)| (addr.clone(), server)) else { return };
        let is_kin = |known: &Server| {
            let is_followed = server.following().is_some_and(|it| core.names.same_place(&it.of, &known.node.addr));
            is_followed
                || known.lineage().zip(server.lineage()).is_some_and(|(ours, theirs)| ours.is_related_to(theirs))
        };
        let belongs = self.servers().filter(|known| !known.is_unverified).any(is_kin);
        if let Some(server) = self.replicas.get_mut(&addr).filter(|_| belongs) {
            server.is_unverified = false;
            core.save();
            self.announce_replica(core, Level::Notice, "+slave", &addr);
        } else if let Some(mut server) = self.replicas.remove(&addr) {
            server.node.link.close(core, core.mono());
        }
        core.acted();
    }

    /// Whether the server leads another sync set with our data, and takes writes. It is not demoted.
    pub(crate) fn is_forced_leader(&self, core: &Core, server: &Server) -> bool {
        let follows = |server: &&Server| self.is_followed_by(core, server);
        let mut ours = std::iter::once(&self.server).chain(self.replicas.values().filter(follows));
        let ours = ours.find_map(|server| server.info.as_ref()?.shard);
        server.info.as_ref().is_some_and(|info| {
            let has_other_shard = info.shard.zip(ours).is_some_and(|(theirs, ours)| theirs != ours);
            let has_our_data =
                self.lineage.as_ref().zip(server.lineage()).is_none_or(|(ours, theirs)| ours.is_related_to(theirs));
            server.says_it_leads && info.leads_shard && has_other_shard && has_our_data
        })
    }

    /// The forced leader that replaces our primary in the next failover.
    pub(crate) fn forced_successor(&self, core: &Core) -> Option<&Addr> {
        let is_fit = |server: &Server| server.node.is_reachable() && !self.has_unknown_replicas(core, server);
        let mut leaders = self.replicas.iter().filter(|(_, server)| self.is_forced_leader(core, server));
        leaders.find(|(_, server)| is_fit(server)).map(|(addr, _)| addr).filter(|_| self.server.node.down.is_some())
    }

    pub(crate) fn is_followed_by(&self, core: &Core, replica: &Server) -> bool {
        replica.following().is_some_and(|following| core.names.same_place(&following.of, &self.server.node.addr))
    }
}
