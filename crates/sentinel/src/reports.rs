//! Learns from each INFO which data the primary has served, and how the copies connect (`history.rs`).

use quorate_stdx::{Lineage, Offset, Relation};

use crate::address::Addr;
use crate::core::{Core, NodeId};
use crate::history::Fork;
use crate::info::{Following, Info, Role};
use crate::planted::Planted;
use crate::primary::{Primary, Server};
use crate::timers::BUSY_INFO_PERIOD;

/// The source of the data that an INFO describes.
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
        let Some((oldest, reached)) = reported.branch_ends().next() else { return };
        let Some(server) = self.server_by_id(node) else { return };
        let leads_with_one_id = matches!(info.role, Role::Primary { .. }) && reported.latest() == Some(oldest);
        let has_kept_leading = server.says_it_leads && server.run_id == info.run_id;
        match server.lineage().and_then(Lineage::latest) {
            // Redis drops both ids when it frees or creates its backlog, but keeps its data and its offset.
            Some(parent) if leads_with_one_id && has_kept_leading => {
                if parent != oldest {
                    self.history.presume(oldest, Fork { parent, offset: reached });
                }
            }
            _ if leads_with_one_id => self.history.record_root(oldest),
            _ => {
                if is_new && let Some(fork) = self.likely_fork(core, server, source, info) {
                    self.history.presume(oldest, fork);
                }
            }
        }
        let mut lineage = self.history.completed(&reported);
        // A server that has started after FLUSHALL reports no keys and no changes.
        if lineage.is_blank() && self.history.has_any_share(&lineage) {
            lineage.assume_written();
        }
        info.lineage = Some(lineage);
    }

    /// The fork of a copy whose id has changed twice unseen. Snapshots and failovers keep the offset, and a lost dataset begins
    /// at 0. So a copy that has passed its earlier offset has probably kept its data.
    fn likely_fork(&self, core: &Core, server: &Server, source: Source, info: &Info) -> Option<Fork> {
        if Planted::ComparesOnlyIds.is(core.planted) {
            return None;
        }
        let (_, reached) = info.lineage.as_ref()?.branch_ends().next()?;
        if server.node.addr == *self.current() {
            return self.fork_of_restarted_primary(reached);
        }
        if !info.has_keys {
            return None;
        }
        let is_from_primary = source != Source::Other || self.has_stayed_with_primary(core, server, info);
        if is_from_primary {
            let before = self.lineage.as_ref().filter(|before| !before.is_blank() && reached >= before.end())?;
            // A primary has all of its own branch. That of its predecessor may have gone on without it.
            let offset = if self.has_heard_primary() { reached } else { before.end() };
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

    /// The place of the snapshot from which the primary has started. It may be older than the last INFO, so it only has to
    /// reach one of the copies.
    fn fork_of_restarted_primary(&self, reached: Offset) -> Option<Fork> {
        let before = self.lineage.as_ref().filter(|before| !before.is_blank())?;
        let shares = self.reachable_replicas().filter_map(|replica| self.share(before, replica));
        let least = shares.fold(before.end().0, u64::min);
        if reached.0 < least {
            return None;
        }
        let passed = before.branch_ends().find(|(_, end)| *end > reached);
        let parent = passed.map(|(id, _)| id).or(before.latest())?;
        Some(Fork { parent, offset: reached })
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
        } else if source != Source::Other || self.shows_first_keys(lineage) {
            self.history.record_served(lineage);
        }
        let is_best_evidence = source == Source::Primary || (source == Source::UnseenSync && !self.has_heard_primary());
        if is_best_evidence && !self.may_have_lost_data(info, lineage) {
            self.lineage = Some(lineage.clone());
        }
    }

    /// Whether a copy is on the branch of a primary that was still empty at its last INFO.
    fn shows_first_keys(&self, copy: &Lineage) -> bool {
        let is_on_branch = self.server.lineage().is_some_and(|own| own.latest() == copy.latest());
        let still_leads = self.has_heard_primary() && self.failover.promoted().is_none();
        is_on_branch && still_leads && !self.history.was_served(copy)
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
        self.history.record_failover();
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

#[cfg(test)]
mod tests {
    //! Reports of Redis that the simulated servers don't send: they never free a backlog, and never delete all keys.

    use quorate_stdx::{Mono, Now, ReplId};

    use super::*;
    use crate::link::Conn;
    use crate::saved::SavedPrimary;
    use crate::settings::Watch;
    use crate::wire::{Answer, Tag};
    use crate::{ConnId, choice};

    const KEYS: &str = "db0:keys=1";
    const UNTOUCHED: &str = "rdb_changes_since_last_save:0\nrdb_saves:0";
    const PRIMARY: u16 = 1;
    const STALE: u16 = 2;
    const OTHER: u16 = 3;

    struct Watcher {
        core: Core,
        primary: Primary,
    }

    fn at(process: u8, id: u8, offset: u64) -> String {
        format!("run_id:{process:040}\nmaster_replid:{id:040}\nmaster_repl_offset:{offset}")
    }

    fn after(id: u8, offset: u64) -> String {
        format!("master_replid2:{id:040}\nsecond_repl_offset:{}", offset + 1)
    }

    impl Watcher {
        /// The primary is at offset 900, and both replicas have lost their links at 100.
        fn new() -> Watcher {
            let mut core = Core::new(ReplId::NONE, 9, 0, Now::default());
            let mut saved = SavedPrimary::new(Addr::new("10.0.0.1", PRIMARY), Watch::new(1, &core.periods));
            saved.replicas.extend([STALE, OTHER].map(|port| Addr::new("10.0.0.1", port)));
            let mut primary = Primary::new(&mut core, "m".to_owned(), saved);
            for server in primary.servers_mut() {
                server.node.link.commands = Conn::Up { id: ConnId(0), since: Mono(0) };
            }
            let mut watcher = Watcher { core, primary };
            watcher.read(PRIMARY, &[&at(1, 1, 900), KEYS]);
            watcher.read(STALE, &[&at(2, 1, 100), KEYS]);
            watcher.read(OTHER, &[&at(3, 1, 100), KEYS]);
            watcher
        }

        fn read(&mut self, port: u16, lines: &[&str]) {
            let role = if port == PRIMARY { "role:master" } else { "role:slave\nmaster_host:10.0.0.1\nmaster_port:1" };
            let text = format!("{role}\n{}", lines.join("\n")).into_bytes();
            let answer = Answer::Info(Box::new(crate::info::parse(&text).unwrap()), text);
            let node = self.primary.servers().find(|server| server.node.addr.port == port).unwrap().node.id;
            self.primary.on_answer(&mut self.core, node, Tag::Info, answer);
            self.primary.compare_copies(&mut self.core);
        }

        fn replaces_primary(&self) -> bool {
            assert!(!self.primary.data_check.is_open());
            self.primary.server.emptied.is_some()
        }
    }

    #[test]
    fn a_primary_stays_after_two_unseen_restarts_if_its_snapshot_has_passed_the_replicas() {
        for content in [KEYS, UNTOUCHED] {
            for (snapshot, is_replaced) in [(99, true), (100, false), (800, false), (950, false)] {
                let mut watcher = Watcher::new();
                watcher.read(PRIMARY, &[&at(4, 3, snapshot), &after(2, snapshot), content]);
                assert_eq!(watcher.replaces_primary(), is_replaced, "{snapshot} with {content}");
            }
        }
    }

    #[test]
    fn replicas_still_save_an_emptied_primary_after_its_backlog_has_expired() {
        let mut watcher = Watcher::new();
        watcher.read(PRIMARY, &[&at(1, 2, 950), KEYS]);
        assert!(!watcher.replaces_primary());
        watcher.read(PRIMARY, &[&at(4, 3, 0), UNTOUCHED]);
        assert!(watcher.replaces_primary());
    }

    #[test]
    fn a_primary_with_keys_does_not_give_way_to_replicas_from_before_its_backlog_has_expired() {
        let mut watcher = Watcher::new();
        watcher.read(PRIMARY, &[&at(1, 2, 950), KEYS]);
        watcher.read(PRIMARY, &[&at(4, 3, 0), KEYS]);
        assert!(!watcher.replaces_primary());
    }

    #[test]
    fn a_replica_that_has_synced_with_a_flushed_primary_beats_a_stale_one() {
        let mut watcher = Watcher::new();
        watcher.read(PRIMARY, &[&at(1, 1, 950)]);
        watcher.read(OTHER, &[&at(4, 1, 950), UNTOUCHED]);
        let candidates = watcher.primary.candidates(&watcher.core);
        let best = choice::best(&candidates, &watcher.primary.limits(&watcher.core));
        assert_eq!(best.unwrap().addr.port, OTHER);
    }
}
