//! The clients that track keys, and the invalidation messages on their way to each of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_keyspace::{Holder, Stale};

use crate::data::clients::id::ClientId;
use crate::data::clients::prefixes::{self, Prefixes};
use crate::data::clients::tracking::{Note, Queue, StaleKey};

type Queues = BTreeMap<ClientId, Arc<Queue>>;

/// All clients that track keys. Threads add messages only while they hold the map in which they found the queue.
#[derive(Default)]
pub struct Trackers {
    clients: Mutex<Queues>,
    prefixes: RwLock<BTreeMap<Box<[u8]>, Queues>>,
    unsent: AtomicUsize,
}

impl Trackers {
    /// Number of clients that track keys.
    pub fn count(&self) -> usize {
        self.clients.lock().len()
    }

    /// Number of prefixes that any client has in broadcast mode.
    pub fn prefixes(&self) -> usize {
        self.prefixes.read().len()
    }

    /// Bytes of invalidation messages that are in queues or in clients' output buffers.
    #[inline]
    pub fn unsent(&self) -> usize {
        self.unsent.load(Ordering::Relaxed)
    }

    /// Adds to [`Trackers::unsent`].
    pub fn charge(&self, bytes: usize) {
        self.unsent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts from [`Trackers::unsent`], after this memory was freed.
    pub fn release(&self, bytes: usize) {
        self.unsent.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Registers a client of this network thread, and adds to its prefixes. A known client keeps its queue.
    pub fn begin(&self, client: ClientId, thread: usize, added: &Prefixes) -> Arc<Queue> {
        let new = || Arc::new(Queue::new(client, thread));
        let queue = Arc::clone(self.clients.lock().entry(client).or_insert_with(new));
        let mut known = self.prefixes.write();
        for prefix in added.iter() {
            known.entry(prefix.into()).or_default().insert(client, Arc::clone(&queue));
        }
        queue
    }

    pub fn remove_prefixes<'p>(&self, client: ClientId, prefixes: impl Iterator<Item = &'p [u8]>) {
        let mut known = self.prefixes.write();
        for prefix in prefixes {
            if let Some(queues) = known.get_mut(prefix) {
                queues.remove(&client);
                if queues.is_empty() {
                    known.remove(prefix);
                }
            }
        }
    }

    /// Removes a client that no longer tracks keys, and drops its messages.
    pub fn end(&self, client: ClientId, prefixes: &Prefixes) {
        self.remove_prefixes(client, prefixes.iter());
        let Some(queue) = self.clients.lock().remove(&client) else { return };
        let bytes = queue.take().bytes;
        self.release(bytes);
    }

    /// Queues the messages about stale copies. Calls `wake` for each queue that was empty.
    #[cold]
    pub fn distribute(&self, stale: Vec<Stale>, wake: impl Fn(&Queue)) {
        let post = |queue: &Queue, note: &Arc<Note>| {
            let bytes = note.queued_bytes();
            self.charge(bytes);
            if queue.push(Arc::clone(note), bytes) {
                wake(queue);
            }
        };
        let mut changed = BTreeMap::new();
        for stale in stale {
            match stale {
                Stale::Key { key, holders, by, changed: is_change } => {
                    if !holders.is_empty() {
                        let note = Arc::new(Note::Read(StaleKey { key: key.clone(), changed_by: by }));
                        let clients = self.clients.lock();
                        let queues = holders.iter().filter_map(|&Holder(client)| clients.get(&ClientId(client)));
                        for queue in queues {
                            post(queue, &note);
                        }
                    }
                    if is_change {
                        // A key that two clients have changed is no client's own change.
                        let merge = |known: &mut u64| *known = if *known == by { by } else { 0 };
                        changed.entry(key).and_modify(merge).or_insert(by);
                    }
                }
                Stale::All => {
                    self.broadcast(std::mem::take(&mut changed), post);
                    let note = Arc::new(Note::All);
                    for queue in self.clients.lock().values() {
                        post(queue, &note);
                    }
                }
            }
        }
        self.broadcast(changed, post);
    }

    /// Makes the messages for clients in broadcast mode.
    fn broadcast(&self, changed: BTreeMap<Box<[u8]>, u64>, post: impl Fn(&Queue, &Arc<Note>)) {
        if changed.is_empty() {
            return;
        }
        let known = self.prefixes.read();
        let mut by_prefix = BTreeMap::new();
        for (key, by) in &changed {
            for (prefix, queues) in prefixes::matching(&known, key) {
                let (_, keys) = by_prefix.entry(prefix).or_insert_with(|| (queues, Vec::new()));
                keys.push(StaleKey { key: key.clone(), changed_by: *by });
            }
        }
        for (queues, keys) in by_prefix.into_values() {
            let note = Arc::new(Note::Changed(keys));
            for queue in queues.values() {
                post(queue, &note);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Changes a key of which client 1 has a copy. Returns how often a thread was woken.
    fn change(trackers: &Trackers) -> usize {
        let stale = Stale::Key { key: b"k"[..].into(), holders: [Holder(1)].into(), by: 0, changed: true };
        let woken = Cell::new(0);
        trackers.distribute(vec![stale], |_| woken.set(woken.get() + 1));
        woken.get()
    }

    #[test]
    fn only_the_first_message_of_a_queue_wakes_its_thread() {
        let trackers = Trackers::default();
        let queue = trackers.begin(ClientId(1), 0, &Prefixes::default());
        for _ in 0..2 {
            assert!(!queue.has_notes());
            assert_eq!([change(&trackers), change(&trackers)], [1, 0]);
            assert!(queue.has_notes());
            assert_eq!(queue.take().notes.len(), 2);
        }
    }

    #[test]
    fn messages_outlast_new_options_and_end_with_the_tracking() {
        let trackers = Trackers::default();
        let mut all = Prefixes::default();
        trackers.begin(ClientId(1), 0, &all);
        change(&trackers);
        all.insert(b"");
        assert!(trackers.begin(ClientId(1), 0, &all).has_notes() && trackers.unsent() > 0);
        trackers.end(ClientId(1), &all);
        assert_eq!((change(&trackers), trackers.unsent()), (0, 0));
    }
}
