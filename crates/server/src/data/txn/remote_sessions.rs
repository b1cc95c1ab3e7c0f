//! The remote sessions that watch or track keys, by the ID of their client. A step of a request on several shards acts for its
//! client's remote session.

use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use foldhash::HashMap;
use parking_lot::Mutex;
use quorate_keyspace::{Holder, WatchFlag};

use crate::data::clients::id::ClientId;

pub struct KnownRemote {
    pub client: ClientId,
    pub tracks: bool,
    pub watch: Option<KnownWatch>,
}

/// The set of keys that a remote session watches.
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
pub struct RemoteSessions(Mutex<HashMap<u64, KnownRemote>>);

impl RemoteSessions {
    /// Records whether a remote session tracks keys now, and what it watches.
    pub fn note(&self, client_key: u64, remote: KnownRemote) {
        self.0.lock().insert(client_key, remote);
    }

    pub fn forget(&self, client: ClientId, client_key: u64) {
        let mut remotes = self.0.lock();
        if remotes.get(&client_key).is_some_and(|known| known.client == client) {
            remotes.remove(&client_key);
        }
    }

    pub fn holder(&self, client_key: u64) -> Option<Holder> {
        let remotes = self.0.lock();
        let remote = remotes.get(&client_key)?;
        remote.tracks.then_some(Holder(remote.client.0))
    }

    /// `None` if no remote session has this watch. After a failover or a broken link, a change may then have gone unnoticed.
    pub fn watch(&self, client_key: u64, number: u64) -> Option<WatchFlag> {
        let remotes = self.0.lock();
        let watch = remotes.get(&client_key)?.watch.as_ref()?;
        if watch.number == number { watch.flag.upgrade() } else { None }
    }
}
