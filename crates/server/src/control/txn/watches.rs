//! WATCH over shards. The owner of a key keeps a flag for the client, and EXEC reads it while the key's slot is locked.
//!
//! An owner that doesn't know the watch reports a change. So a failover, a moved slot or a broken link makes EXEC fail.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_keyspace::{Db, KeyView, WatchFlag};

use super::query::{Key, WatchId};
use crate::data::clients::client::ClientId;

struct Watch {
    flag: WatchFlag,
    /// Each key, with whether it had expired at WATCH.
    keys: BTreeMap<Key, bool>,
    /// The connection over which it came; `None` for a client of this node.
    link: Option<ClientId>,
}

/// The watches of keys that this node owns.
#[derive(Default)]
pub(super) struct Watches(BTreeMap<WatchId, Watch>);

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `view` covers the key.
    pub(super) fn add(&mut self, view: &mut KeyView<'_>, id: WatchId, key: Key, link: Option<ClientId>) {
        let watch =
            self.0.entry(id).or_insert_with(|| Watch { flag: WatchFlag::default(), keys: BTreeMap::new(), link });
        watch.keys.entry(key).or_insert_with_key(|key| {
            view.watch(Db(key.db), &key.name, &watch.flag);
            is_expired(view, key)
        });
    }

    pub(super) fn has_changed(&self, view: &KeyView<'_>, id: WatchId, key: &Key) -> bool {
        let known = self.0.get(&id).and_then(|watch| Some((&watch.flag, *watch.keys.get(key)?)));
        known.is_none_or(|(flag, was_expired)| match was_expired {
            // The removal of an expired key raises the flag, but no client can see it.
            true => view.peek(Db(key.db), &key.name).is_some(),
            false => flag.load(Ordering::Acquire) || is_expired(view, key),
        })
    }

    /// Forgets a watch. The caller ends it for each key that this returns.
    pub(super) fn remove(&mut self, id: WatchId) -> Option<(WatchFlag, Vec<Key>)> {
        self.0.remove(&id).map(|watch| (watch.flag, watch.keys.into_keys().collect()))
    }

    /// The watches whose connection has closed. No message would end them.
    pub(super) fn orphans(&self, is_open: impl Fn(ClientId) -> bool) -> Vec<WatchId> {
        self.0.iter().filter(|(_, watch)| watch.link.is_some_and(|link| !is_open(link))).map(|(id, _)| *id).collect()
    }
}

fn is_expired(view: &KeyView<'_>, key: &Key) -> bool {
    view.peek_raw(Db(key.db), &key.name).is_some() && view.peek(Db(key.db), &key.name).is_none()
}

/// The clients of this node that watch keys. A watch lasts as long as its session keeps its flag.
#[derive(Default)]
pub(super) struct Watchers {
    /// By the address of the flag, which the weak reference keeps from being used again.
    by_flag: BTreeMap<usize, (Weak<AtomicBool>, WatchId)>,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_flag.is_empty()
    }

    /// The id of a session's watch. A new watch gets `fresh`.
    pub(super) fn id_of(&mut self, flag: &WatchFlag, fresh: WatchId) -> WatchId {
        let flag = WatchFlag::downgrade(flag);
        self.by_flag.entry(flag.as_ptr().addr()).or_insert((flag, fresh)).1
    }

    /// Forgets the watches that have ended, and returns them.
    pub(super) fn take_ended(&mut self) -> Vec<WatchId> {
        self.by_flag.extract_if(.., |_, (flag, _)| flag.strong_count() == 0).map(|(_, (_, id))| id).collect()
    }
}
