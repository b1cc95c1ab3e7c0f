//! Wakes the clients that are blocked on keys of several shards, when a key of this shard may serve them.
//!
//! The driver waits for each such key with one ticket. A new element of a list or a sorted set wakes the client that has waited
//! longest. That client may be gone, or be served elsewhere. So while the key has elements, each tick wakes twice as many more.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use quorate_keyspace::{Db, Ticket};
use quorate_stdx::Mono;
use quorate_stdx::codec::Wire as _;

use super::blocking::RENEWAL;
use super::host::{Node, Origin};
use super::query::{Key, Version, Wait, WaiterId};
use super::store::version_of;
use crate::data::txn::REMOTE_TICKET;

struct Waiter {
    wait: Wait,
    /// Its place in the queues. A renewal keeps it.
    place: u64,
    renewed_at: Mono,
    origin: Origin,
}

struct Queue {
    ticket: Ticket,
    /// By place.
    waiters: BTreeMap<u64, Queued>,
}

/// A waiter in the queue of a key.
struct Queued {
    id: WaiterId,
    /// The version of the key that it has seen.
    seen: Version,
}

#[derive(Default)]
pub(super) struct Awaits {
    waiters: BTreeMap<WaiterId, Waiter>,
    queues: HashMap<Key, Queue>,
    keys: HashMap<Ticket, Key>,
    /// Keys that had elements at the last look, each with the number of waiters to wake at the next.
    waking: BTreeMap<Key, usize>,
    serial: u64,
    swept_at: Mono,
}

impl Awaits {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(super) fn is_waking(&self) -> bool {
        !self.waking.is_empty()
    }

    pub(super) fn add(&mut self, node: &mut Node, wait: Wait, origin: Origin) {
        self.serial += 1;
        let id = wait.waiter;
        let databases = node.store.data.space.databases();
        let place = self.end(node, id, false).unwrap_or(self.serial);
        let is_here = |key: &Key| usize::from(key.db) < databases && node.store.owns(key.slot().index() as u16);
        if !wait.keys.iter().all(|(key, _)| is_here(key)) {
            let is_woken = false;
            node.reply(origin, is_woken.encode());
            return;
        }
        for (key, version) in &wait.keys {
            self.serial += 1;
            let ticket = Ticket(REMOTE_TICKET | self.serial);
            let queue = self.queues.entry(key.clone()).or_insert(Queue { ticket, waiters: BTreeMap::new() });
            queue.waiters.insert(place, Queued { id, seen: *version });
            self.keys.insert(queue.ticket, key.clone());
        }
        let keys = BTreeSet::from_iter(wait.keys.iter().map(|(key, _)| key.clone()));
        self.waiters.insert(id, Waiter { wait, place, renewed_at: node.store.now.mono, origin });
        node.store.data.waiters.has_remote.store(true, Ordering::Relaxed);
        for key in keys {
            self.look(node, key, 1);
        }
    }

    /// The key of `ticket` has changed, and the ticket has left its queue.
    pub(super) fn on_ready(&mut self, node: &mut Node, ticket: Ticket) {
        if let Some(key) = self.keys.get(&ticket).cloned() {
            self.look(node, key, 1);
        }
    }

    pub(super) fn tick(&mut self, node: &mut Node) {
        for (key, count) in std::mem::take(&mut self.waking) {
            self.look(node, key, count);
        }
        let now = node.store.now.mono;
        if now.since(self.swept_at) >= RENEWAL {
            self.swept_at = now;
            let gone = self.waiters.iter().filter(|(_, waiter)| now.since(waiter.renewed_at) >= 3 * RENEWAL);
            for id in Vec::from_iter(gone.map(|(id, _)| *id)) {
                self.end(node, id, false);
            }
        }
    }

    /// Waits for a key again, and wakes those whom it may serve: `most` of a list or a sorted set, and all of a stream.
    fn look(&mut self, node: &mut Node, key: Key, most: usize) {
        let Some(queue) = self.queues.get(&key) else { return };
        let db = Db(key.db);
        let mut view = node.store.view(key.slot());
        view.wait(db, &key.name, queue.ticket);
        let value = view.peek(db, &key.name).map(|entry| entry.value());
        let kind = value.map(|value| value.type_name().as_bytes());
        let version = version_of(value);
        drop(view);
        let is_served = |queued: &&Queued| match &self.waiters[&queued.id].wait.kind[..] {
            b"stream" => queued.seen != version,
            wanted => kind == Some(wanted),
        };
        let most = if matches!(kind, Some(b"list" | b"zset")) { most } else { usize::MAX };
        let woken = Vec::from_iter(queue.waiters.values().filter(is_served).take(most).map(|queued| queued.id));
        if woken.len() == most {
            self.waking.insert(key, most * 2);
        }
        for id in woken {
            self.end(node, id, true);
        }
    }

    /// Answers a waiter, and returns its place.
    fn end(&mut self, node: &mut Node, id: WaiterId, is_woken: bool) -> Option<u64> {
        let Waiter { wait, place, origin, .. } = self.waiters.remove(&id)?;
        for (key, _) in &wait.keys {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            queue.waiters.remove(&place);
            if queue.waiters.is_empty() {
                node.store.view(key.slot()).forget(Db(key.db), &key.name, queue.ticket);
                self.keys.remove(&queue.ticket);
                self.queues.remove(key);
                self.waking.remove(key);
            }
        }
        node.store.data.waiters.has_remote.store(!self.is_empty(), Ordering::Relaxed);
        node.reply(origin, is_woken.encode());
        Some(place)
    }
}
