//! A consumer group: how far it has read, and which entries its consumers have not acknowledged.
//!
//! The group stores each pending entry once, with the number of its consumer. A consumer has only the ids of its own
//! entries. This takes about a third of the memory that a tree node for each entry would take.

use std::collections::BTreeSet;

use super::StreamId;
use crate::small_map::{SmallMap, make_room};

/// The number of a consumer within its group. After the consumer is removed, another one may get the number.
pub type ConsumerNumber = u32;

/// An entry that was delivered and is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending {
    /// Time of the last delivery, in milliseconds since 1970.
    pub delivered: i64,
    pub deliveries: u64,
    pub owner: Owner,
}

/// The holder of a pending entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    Consumer(ConsumerNumber),
    /// None, because XNACK has released the entry. The number orders the released entries of a group.
    Released(u32),
}

impl Pending {
    /// Milliseconds since the last delivery; `None` for a released entry, which counts as idle for any time.
    pub fn idle(&self, now: i64) -> Option<i64> {
        matches!(self.owner, Owner::Consumer(_)).then(|| now.saturating_sub(self.delivered).max(0))
    }

    /// The order in which entries are claimed: released ones first, then those that have been idle for longest.
    fn turn(&self) -> i64 {
        match self.owner {
            Owner::Released(number) => i64::MIN + i64::from(number),
            Owner::Consumer(_) => self.delivered.max(0),
        }
    }
}

/// The pending entries in the order in which they are claimed.
#[derive(Debug, Clone, Default)]
struct Queue {
    entries: BTreeSet<(i64, StreamId)>,
    /// Number of released entries.
    released: usize,
    /// The number for the next released entry.
    next: u32,
}

#[derive(Debug, Clone)]
pub struct Consumer {
    name: Box<[u8]>,
    /// Time of the consumer's last request, in milliseconds since 1970.
    pub seen: i64,
    /// Time when the consumer last received an entry, in milliseconds since 1970; `None` if it never did.
    pub active: Option<i64>,
    pending: SmallMap<StreamId, ()>,
}

impl Consumer {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The number of entries that this consumer has not acknowledged.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The ids of these entries, from `start` on.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.range(start, StreamId::MAX).map(|(id, ())| *id)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The last id that was delivered to any consumer.
    pub last_id: StreamId,
    /// The number of entries that were read up to `last_id`; `None` if it is unknown.
    pub entries_read: Option<u64>,
    pending: SmallMap<StreamId, Pending>,
    consumers: Vec<Option<Consumer>>,
    /// The numbers of the gaps in `consumers`.
    free: Vec<ConsumerNumber>,
    /// The consumers' numbers, sorted by their names.
    by_name: Vec<ConsumerNumber>,
    /// `None` until an entry is released or [`Group::order_by_time`] is called. Most groups never need it.
    queue: Option<Box<Queue>>,
}

impl Group {
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group { last_id, entries_read, ..Group::default() }
    }

    // ---- Consumers ----------------------------------------------------------------------------------

    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerNumber> {
        self.search(name).ok().map(|index| self.by_name[index])
    }

    /// The index of that name in `by_name`, or the index where it belongs.
    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.by_name.binary_search_by(|number| self.consumer(*number).name().cmp(name))
    }

    /// # Panics
    /// If no consumer has this number.
    pub fn consumer(&self, number: ConsumerNumber) -> &Consumer {
        self.consumers[number as usize].as_ref().expect("a number in use")
    }

    /// # Panics
    /// If no consumer has this number.
    pub fn consumer_mut(&mut self, number: ConsumerNumber) -> &mut Consumer {
        self.consumers[number as usize].as_mut().expect("a number in use")
    }

    /// Adds a consumer. No consumer may have this name yet.
    pub fn add_consumer(&mut self, name: &[u8], seen: i64) -> ConsumerNumber {
        let (Ok(index) | Err(index)) = self.search(name);
        let consumer = Consumer { name: name.into(), seen, active: None, pending: SmallMap::default() };
        let number = self.free.pop().unwrap_or_else(|| {
            make_room(&mut self.consumers);
            self.consumers.push(None);
            (self.consumers.len() - 1) as ConsumerNumber
        });
        make_room(&mut self.by_name);
        self.consumers[number as usize] = Some(consumer);
        self.by_name.insert(index, number);
        number
    }

    /// Removes a consumer and its pending entries, and returns the number of these entries. `None` if no consumer has
    /// this name.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let number = self.by_name.remove(self.search(name).ok()?);
        let consumer = self.consumers[number as usize].take()?;
        self.free.push(number);
        if self.by_name.is_empty() {
            self.consumers = Vec::new();
            self.free = Vec::new();
        }
        for (id, ()) in consumer.pending.iter() {
            if let Some(pending) = self.pending.remove(id) {
                self.dequeue(*id, pending);
            }
        }
        Some(consumer.pending.len())
    }

    /// All consumers, sorted by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.by_name.iter().map(|number| self.consumer(*number))
    }

    // ---- Pending entries ----------------------------------------------------------------------------

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub fn pending(&self, id: StreamId) -> Option<Pending> {
        self.pending.get(&id).copied()
    }

    /// The pending entries from `start` to `end`, both included.
    pub fn pending_range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, Pending)> {
        self.pending.range(start, end).map(|(id, pending)| (*id, *pending))
    }

    /// The name of the consumer that holds a pending entry; empty for a released entry.
    pub fn owner_name(&self, pending: Pending) -> &[u8] {
        match pending.owner {
            Owner::Consumer(number) => self.consumer(number).name(),
            Owner::Released(_) => b"",
        }
    }

    /// Makes an entry pending for a consumer. It may be pending already, also for another consumer.
    pub fn set_pending(&mut self, id: StreamId, pending: Pending) {
        let before = self.pending.insert(id, pending);
        if let Some(before) = before {
            self.dequeue(id, before);
        }
        if let Some(queue) = &mut self.queue {
            queue.entries.insert((pending.turn(), id));
            queue.released += usize::from(matches!(pending.owner, Owner::Released(_)));
        }
        let before = before.map(|before| before.owner);
        if before == Some(pending.owner) {
            return;
        }
        if let Some(Owner::Consumer(before)) = before {
            self.consumer_mut(before).pending.remove(&id);
        }
        if let Owner::Consumer(number) = pending.owner {
            self.consumer_mut(number).pending.insert(id, ());
        }
    }

    /// Makes an entry pending without a consumer, behind the entries that were released before.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        self.order_by_time();
        let queue = self.queue.get_or_insert_default();
        let number = if queue.released == 0 { 0 } else { queue.next };
        queue.next = number.wrapping_add(1);
        self.set_pending(id, Pending { delivered: 0, deliveries, owner: Owner::Released(number) });
    }

    /// Acknowledges an entry, and returns whether it was pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        self.dequeue(id, pending);
        if let Owner::Consumer(number) = pending.owner {
            self.consumer_mut(number).pending.remove(&id);
        }
        true
    }

    fn dequeue(&mut self, id: StreamId, pending: Pending) {
        if let Some(queue) = &mut self.queue {
            queue.entries.remove(&(pending.turn(), id));
            queue.released -= usize::from(matches!(pending.owner, Owner::Released(_)));
        }
    }

    /// Keeps the pending entries ordered for [`Group::by_time`] from now on.
    pub fn order_by_time(&mut self) {
        if self.queue.is_none() {
            let entries = self.pending.iter().map(|(id, pending)| (pending.turn(), *id)).collect();
            self.queue = Some(Box::new(Queue { entries, ..Queue::default() }));
        }
    }

    /// The released entries in the order of their release, and then the others by their time of delivery. Empty unless
    /// an entry was released or [`Group::order_by_time`] was called.
    pub fn by_time(&self) -> impl Iterator<Item = (StreamId, Pending)> {
        let ids = self.queue.iter().flat_map(|queue| &queue.entries);
        ids.filter_map(|(_, id)| Some((*id, self.pending(*id)?)))
    }

    /// The number of pending entries without a consumer.
    pub fn released_len(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.released)
    }

    /// Approximate bytes on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        let consumers: usize =
            self.consumers().map(|consumer| consumer.name.len() + consumer.pending.heap_bytes()).sum();
        let slots = self.consumers.capacity() * size_of::<Option<Consumer>>();
        // The nodes of a tree are about two thirds full.
        let queue = self.queue.as_ref().map_or(0, |queue| queue.entries.len() * size_of::<(i64, StreamId)>() * 3 / 2);
        let numbers = (self.by_name.capacity() + self.free.capacity()) * size_of::<ConsumerNumber>();
        self.pending.heap_bytes() + consumers + slots + queue + numbers
    }

    /// Approximate number of allocations.
    pub(super) fn allocations(&self) -> usize {
        self.pending.len() / 4 + self.consumers.len() * 3 + 1
    }
}
