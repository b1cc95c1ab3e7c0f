//! The guests that watch or track keys, by the ID of their front. A step of a request on several shards acts for its client's guest.

use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use foldhash::HashMap;
use parking_lot::Mutex;
use quorate_keyspace::{Holder, WatchFlag};

use crate::data::clients::id::ClientId;

struct Known {
    client: ClientId,
    tracks: bool,
    /// The number of its set of watched keys, and their flag.
    watch: Option<(u64, Weak<AtomicBool>)>,
}

#[derive(Default)]
pub struct Guests(Mutex<HashMap<u64, Known>>);

impl Guests {
    /// Records whether a guest tracks keys now, and what it watches.
    pub fn note(&self, client: ClientId, front: u64, tracks: bool, watch: Option<(u64, &WatchFlag)>) {
        let watch = watch.map(|(number, flag)| (number, WatchFlag::downgrade(flag)));
        self.0.lock().insert(front, Known { client, tracks, watch });
    }

    pub fn forget(&self, client: ClientId, front: u64) {
        let mut all = self.0.lock();
        if all.get(&front).is_some_and(|known| known.client == client) {
            all.remove(&front);
        }
    }

    pub fn holder(&self, front: u64) -> Option<Holder> {
        self.0.lock().get(&front).filter(|known| known.tracks).map(|known| Holder(known.client.0))
    }

    /// `None` if no guest has this watch. After a failover or a broken link, a change may then have gone unnoticed.
    pub fn watch(&self, front: u64, number: u64) -> Option<WatchFlag> {
        self.0.lock().get(&front)?.watch.as_ref().filter(|(known, _)| *known == number)?.1.upgrade()
    }
}
