//! Keeps a client session's WATCH through a failover or a lost link.
//!
//! A watch is a key and a position in its shard's log. Before EXEC, the present owners watch the keys again, and search their logs for
//! changes since then (`crate::watch`). If a log can't tell, EXEC fails.

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::links::Reach;
use crate::client::merge::Merge;
use crate::client::session::{Gather, GatherKind, WatchOrigin};

impl<S: SessionDriver> Client<'_, S> {
    /// The owners have answered a WATCH of the client.
    pub(crate) fn add_watched(&mut self, gather: &mut Gather) {
        for (owner, key) in gather.watched_keys.drain(..) {
            let since = gather.parts.iter().find(|part| part.target == owner).and_then(|part| part.watched_since);
            self.session.watch_origins.push(WatchOrigin { since, link: self.links.find(&owner) });
            self.driver.add_watched(key);
        }
    }

    /// Whether logs can tell what has become of all watched keys.
    pub(crate) fn can_restore_watch(&self) -> bool {
        self.state().watches && self.session.watch_origins.iter().all(|origin| origin.since.is_some())
    }

    /// Runs before EXEC. Returns whether that has to wait until a primary watches some keys again.
    pub(crate) fn try_restore_watch(&mut self) -> bool {
        let is_lost = std::mem::take(&mut self.session.is_watch_lost);
        if !self.state().watches || self.driver.is_watch_broken() {
            return false;
        }
        if !self.can_restore_watch() {
            if is_lost {
                self.driver.break_watch();
            }
            return false;
        }
        let next_number = self.driver.random().max(1);
        let (databases, keys): (Vec<u16>, Vec<&[u8]>) = self.driver.watched_keys().into_iter().unzip();
        assert_eq!(keys.len(), self.session.watch_origins.len(), "each watched key has an origin");
        let origins = &mut self.session.watch_origins;
        let owner_of = |at: usize| self.links.topology.owner(S::slot_of(keys[at]));
        let has_moved =
            |at: usize| origins[at].link.is_some_and(|link| owner_of(at) != Some(&self.links.outgoing[link].target));
        if is_lost || (0..origins.len()).any(has_moved) {
            self.session.watch_number = next_number;
            for origin in origins.iter_mut() {
                origin.link = None;
            }
        }
        let Some(first) = origins.iter().position(|origin| origin.link.is_none()) else { return false };
        let group_of = |at: usize| (origins[at], databases[at], owner_of(at));
        let count = (first..origins.len()).take_while(|at| group_of(*at) == group_of(first)).count();
        let keys = Vec::from_iter(keys[first..first + count].iter().map(|key| Box::from(*key)));
        let Some(Reach::Usable(link)) = owner_of(first).cloned().map(|owner| self.reach(&owner)) else {
            self.reroute_later();
            return true;
        };
        if !self.links.offers_feed(link) {
            self.driver.break_watch();
            return false;
        }
        let owner = &self.links.outgoing[link].target;
        let mut gather = self.new_gather(GatherKind::WatchAgain { first, count }, Merge::First, &[]);
        gather.request = self.session.watch_command.clone();
        gather.watched_keys = keys.into_iter().map(|key| (owner.clone(), key)).collect();
        gather.add([owner.clone()]);
        self.advance_gather(Box::new(gather));
        true
    }

    pub(crate) fn finish_watching_again(&mut self, gather: &Gather, keys: std::ops::Range<usize>) {
        if gather.has_error() {
            self.driver.break_watch();
        }
        for origin in &mut self.session.watch_origins[keys] {
            origin.link = self.links.find(&gather.parts[0].target);
        }
        self.route_again();
    }
}
