//! The links of an owner. A turn looks only at the active ones, so the resting links of proxies cost it nothing.

use std::collections::BTreeMap;
use std::ops::Index;
use std::time::Duration;

use crate::primary::links::{Link, LinkId};
use crate::timers::GATEWAY_SILENCE_MAX;

#[derive(Default)]
pub(super) struct LinkTable {
    pub(super) active: BTreeMap<LinkId, Link>,
    /// They rest, and have nothing to do. Each change of one makes it active.
    parked: BTreeMap<LinkId, Link>,
}

impl LinkTable {
    #[inline]
    pub(super) fn get(&self, id: &LinkId) -> Option<&Link> {
        self.active.get(id).or_else(|| self.parked.get(id))
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: &LinkId) -> Option<&mut Link> {
        if !self.parked.is_empty()
            && !self.active.contains_key(id)
            && let Some(link) = self.parked.remove(id)
        {
            self.active.insert(*id, link);
        }
        self.active.get_mut(id)
    }

    pub(super) fn contains_key(&self, id: &LinkId) -> bool {
        self.get(id).is_some()
    }

    /// Makes the parked links active for which `is_meant` holds.
    pub(super) fn activate(&mut self, is_meant: impl Fn(&Link) -> bool) {
        self.active.extend(self.parked.extract_if(.., |_, link| is_meant(link)));
    }

    /// Parks each resting link that has nothing to do, and frees its buffers. A silent one becomes active, so that it is closed.
    pub(super) fn sweep(&mut self, listened_for: Duration) {
        for link in self.parked.values_mut() {
            link.silent_for += listened_for;
        }
        self.activate(|link| link.silent_for > GATEWAY_SILENCE_MAX);
        for (id, mut link) in self.active.extract_if(.., |_, link| may_park(link)) {
            link.inbox.bytes = Vec::new();
            link.outbox.free_buffer();
            self.parked.insert(id, link);
        }
    }
}

fn may_park(link: &Link) -> bool {
    let has_bytes = link.inbox.is_midway() || !link.outbox.is_empty() || !link.stalled.is_empty();
    let has_offers = link.inbox.offers().len() > 0 || link.outbox.large_bytes() > 0;
    link.rests && !has_bytes && !has_offers && !link.is_broken && link.silent_for <= GATEWAY_SILENCE_MAX
}

impl Index<&LinkId> for LinkTable {
    type Output = Link;

    fn index(&self, id: &LinkId) -> &Link {
        self.get(id).expect("the link is open")
    }
}
