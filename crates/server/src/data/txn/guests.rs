//! The guests that watch or track keys, by the ID of their front. A step of a request on several shards acts for its client's guest.

use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use foldhash::HashMap;
use parking_lot::Mutex;
use quorate_keyspace::{Holder, WatchFlag};

use crate::data::clients::id::ClientId;

pub struct KnownGuest {
    pub client: ClientId,
    pub tracks: bool,
    pub watch: Option<KnownWatch>,
}

/// The set of keys that a guest watches.
pub struct KnownWatch {
    number: u64,
    flag: Weak<AtomicBool>,
}

impl KnownWatch {
    pub fn new(number: u64, flag: &WatchFlag) -> KnownWatch {
        KnownWatch { number, flag: WatchFlag::downgrade(flag) }
    }
}

#[derive(Default)]
pub struct Guests(Mutex<HashMap<u64, KnownGuest>>);

impl Guests {
    /// Records whether a guest tracks keys now, and what it watches.
    pub fn note(&self, front: u64, guest: KnownGuest) {
        self.0.lock().insert(front, guest);
    }

    pub fn forget(&self, client: ClientId, front: u64) {
        let mut guests = self.0.lock();
        if guests.get(&front).is_some_and(|known| known.client == client) {
            guests.remove(&front);
        }
    }

    pub fn holder(&self, front: u64) -> Option<Holder> {
        let guests = self.0.lock();
        let guest = guests.get(&front)?;
        guest.tracks.then_some(Holder(guest.client.0))
    }

    /// `None` if no guest has this watch. After a failover or a broken link, a change may then have gone unnoticed.
    pub fn watch(&self, front: u64, number: u64) -> Option<WatchFlag> {
        let guests = self.0.lock();
        let watch = guests.get(&front)?.watch.as_ref()?;
        if watch.number == number { watch.flag.upgrade() } else { None }
    }
}
