//! Learns from each INFO which data the primary has served, and how the copies connect (`history.rs`).

use quorate_stdx::{Lineage, Relation};

use crate::address::Addr;
use crate::core::{Core, NodeId};
use crate::history::Fork;
use crate::info::{Following, Info, Role};
use crate::planted::Planted;
use crate::primary::{Primary, Server};
use crate::timers::BUSY_INFO_PERIOD;

/// What an INFO tells about the data of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// It is the primary's own, or that of a replica that is linked to it.
    Primary,
    /// A replica has got an id that no server has reported before, over a link that is lost or leads through another replica.
    UnseenSync,
    Other,
}

impl Primary {
    /// Classifies the new INFO of a server, which still has its previous one.
    pub(crate) fn source_of(&self, core: &Core, server: &Server, info: &Info) -> Source {
        let is_primary = |addr: &Addr| core.names.same_place(addr, self.current());
        let Role::Replica(following) = &info.role else {
            return if server.node.addr == *self.current() { Source::Primary } else { Source::Other };
        };
        if server.node.addr == *self.current() {
            return Source::Other;
        }
        let is_direct = is_primary(&following.of);
        if is_direct && following.is_linked {
            let has_new_id = server.info.as_ref().is_some_and(|earlier| earlier.history != info.history);
            return if has_new_id || !self.is_of_earlier_process(info) { Source::Primary } else { Source::Other };
        }
        let mut followers = self.replicas.values().filter(|known| known.follows(core, self.current()));
        let is_chained = followers.any(|known| core.names.same_place(&known.node.addr, &following.of));
        let has_synced = (is_direct || is_chained) && following.was_linked();
        // A new replica may come from another deployment, with the data of its last link there.
        let was_ours = server.info.is_some();
        let has_unseen_id = info.history.is_some_and(|id| !self.history.knows(id));
        if has_synced && was_ours && has_unseen_id { Source::UnseenSync } else { Source::Other }
    }

    /// Whether the process that sends this INFO was a replica of the primary at its previous one.
    fn has_stayed_with_primary(&self, core: &Core, server: &Server, info: &Info) -> bool {
        server.run_id == info.run_id && server.lineage().is_some() && server.follows(core, self.current())
    }

    /// Whether the primary has reported its data in this role.
    fn has_heard_primary(&self) -> bool {
        self.server.says_it_leads && self.server.run_id.is_some() && self.server.lineage().is_some()
    }

    /// Whether a replica lacks the primary's present id. It may still report its link to an earlier process at that address.
    fn is_of_earlier_process(&self, info: &Info) -> bool {
        let Some(theirs) = &info.lineage else { return false };
        let mut present_ids = self.lineage.iter().chain(self.server.lineage()).filter_map(Lineage::latest);
        self.has_heard_primary() && !present_ids.any(|id| theirs.contains(id))
    }

    /// Completes the lineage in the new INFO of a server.
    pub(crate) fn complete_lineage(&mut self, core: &Core, node: NodeId, source: Source, info: &mut Info) {
        let Some(reported) = info.lineage.clone() else { return };
        let is_new = !reported.branch_ends().any(|(id, _)| self.history.knows(id));
        self.history.record_forks(&reported);
        if info.states_lineage {
            return;
        }
        let has_one_id = reported.branch_ends().count() == 1;
        if let (Role::Primary { .. }, Some(id)) = (&info.role, info.history)
            && has_one_id
        {
            self.history.record_root(id);
        }
        if is_new
            && let Some((oldest, _)) = reported.branch_ends().next()
            && let Some(server) = self.server_by_id(node)
            && let Some(fork) = self.likely_fork(core, server, source, info)
        {
            self.history.presume(oldest, fork);
        }
        info.lineage = Some(self.history.completed(&reported));
    }

    /// The fork of a copy whose id has changed twice unseen. Snapshots and failovers keep the offset, and a lost dataset begins
    /// at 0. So a copy that has passed its earlier offset has probably kept its data.
    fn likely_fork(&self, core: &Core, server: &Server, source: Source, info: &Info) -> Option<Fork> {
        if !info.has_keys || Planted::ComparesOnlyIds.is(core.planted) {
            return None;
        }
        let (_, reached) = info.lineage.as_ref()?.branch_ends().next()?;
        let is_from_primary = source != Source::Other || self.has_stayed_with_primary(core, server, info);
        if is_from_primary {
            let before = self.lineage.as_ref().filter(|before| !before.is_blank() && reached >= before.end())?;
            // A primary has all of its own branch. That of its predecessor may have gone on without it.
            let is_own_branch = self.has_heard_primary() || server.node.addr == *self.current();
            let offset = if is_own_branch { reached } else { before.end() };
            return Some(Fork { parent: before.latest()?, offset });
        }
        // The address may now have a server of another deployment. Its offset is unlikely to be in the range of ours.
        let before = server.lineage().filter(|before| reached >= before.end())?;
        let copies = self.servers().filter_map(Server::lineage).chain(self.history.served());
        let furthest = copies.filter(|copy| copy.is_related_to(before)).map(Lineage::end).max()?;
        // All reports are somewhat old, and the copy may have gone on alone.
        let limit = furthest.0.saturating_add(furthest.0 / 4);
        (reached.0 <= limit).then_some(Fork { parent: before.latest()?, offset: before.end() })
    }

    /// Records the data in an INFO. A primary that may have lost its data tells nothing about the right ones.
    pub(crate) fn note_data(&mut self, source: Source, info: &Info) {
        let Some(lineage) = &info.lineage else { return };
        if let (Source::Other, Role::Primary { .. }, Some(id)) = (source, &info.role, info.history) {
            self.history.record_stray(id);
        }
        // A replica of Redis that an empty primary has overwritten still counts its earlier changes, so it is not blank.
        let was_written = if info.states_lineage { !lineage.is_blank() } else { self.history.was_served(lineage) };
        if !info.has_keys && !was_written {
            self.history.record_empty(lineage);
        } else if source != Source::Other {
            self.history.record_served(lineage);
        }
        let is_best_evidence = source == Source::Primary || (source == Source::UnseenSync && !self.has_heard_primary());
        if is_best_evidence && !self.may_have_lost_data(info, lineage) {
            self.lineage = Some(lineage.clone());
        }
    }

    /// Makes the data of a promoted server those of the primary.
    pub(crate) fn adopt_data_of(&mut self, core: &Core, promoted: &Addr) {
        let mut own_info = None;
        if let Some(server) = self.replicas.get_mut(promoted) {
            let is_up = server.node.down.is_none();
            let is_recent = server.info_at.is_some_and(|at| core.mono().since(at) <= 2 * BUSY_INFO_PERIOD);
            if !is_up || !is_recent {
                // A restart since its last INFO may have come before the promotion, and then says nothing against its data.
                server.run_id = None;
            }
            if is_up && server.lineage().is_some() {
                own_info = server.info.clone();
            }
        }
        let Some(info) = own_info.or_else(|| self.info_of_follower(core, promoted).cloned()) else { return };
        self.note_data(Source::Primary, &info);
        self.lineage = info.lineage;
    }

    /// The INFO of a replica that follows a promoted server, and has got a branch of our dataset that no earlier primary had.
    fn info_of_follower(&self, core: &Core, promoted: &Addr) -> Option<&Info> {
        for replica in self.reachable_replicas() {
            let Some(own) = replica.lineage() else { continue };
            let has_synced = replica.follows(core, promoted) && replica.following().is_some_and(Following::was_linked);
            let is_old = self.history.served().iter().any(|served| self.is_copy_of(served, own));
            if has_synced && self.history.was_served(own) && !is_old {
                return replica.info.as_ref();
            }
        }
        None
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
        let is_empty = info.is_blank() || (!info.has_keys && !is_related);
        is_in_doubt || (is_empty && self.has_copy())
    }
}
