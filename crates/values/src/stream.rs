//! Streams: entries in the order in which they were added, and the consumer groups that read them.
//!
//! A node holds up to 100 entries or 4 KiB (`stream-node-max-entries`, `-bytes`). It is a listpack as in RDB files
//! (`node`), so a stream is saved and loaded by copying its nodes. Nodes are found by the id of their first entry
//! (`nodes`). So an entry takes one search and a walk over one node, and whole nodes are trimmed without reading
//! them.
//!
//! An entry that is deleted inside a node is only marked. Its memory is freed with the node. So [`Stream::trim`] to an
//! approximate length removes whole nodes only.
//!
//! Not here: clocks (ids and times are arguments), and the replies of commands.

mod ends;
mod group;
mod id;
mod node;
mod nodes;
mod older;
mod producers;

use self::nodes::Nodes;
use self::older::Older;
use crate::limits::Limits;
use crate::listpack::Listpack;
use crate::small_map::SmallMap;

pub use ends::{Ends, SavedGroups};
pub use group::{Consumer, ConsumerNumber, Group, Owner, Pending};
pub use id::StreamId;
pub use node::EntryRef;
pub use producers::{Producers, Window};

/// Size limit of a node in bytes, whatever the configured limits are.
const NODE_BYTES_MAX: usize = 1 << 30;

/// An entry is larger than any node may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooLarge;

/// The entries that remain in a trimmed stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// This many of the last entries.
    Newest(u64),
    /// The entries from this id on.
    From(StreamId),
}

/// The precision of trimming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trim {
    /// To the exact entry.
    Exactly,
    /// By whole nodes, which together have at most this many entries; 0 is no limit.
    ByNodes(u64),
}

/// A stream.
///
/// It is as small as possible, because it lies beside its key. So after the search for the key, all data that an
/// insertion needs is in the cache, except for the node.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    nodes: Nodes,
    /// The highest id that was ever used.
    pub last_id: StreamId,
    len: u64,
}

// With a key of 16 bytes and the header before both, this takes one and a half cache lines, and never touches three.
const _: () = assert!(size_of::<Stream>() <= 72);

/// Data that only some streams have.
#[derive(Debug, Clone, Default)]
struct Rest {
    older: Older,
    /// The number of entries that were added and removed again. It is modulo 2^64, because files may contain any
    /// number.
    removed: u64,
    /// The id of the first entry, if it differs from the id of the first node.
    first_id: Option<StreamId>,
    max_deleted_id: StreamId,
    groups: Groups,
    producers: Option<Box<Producers>>,
}

type Groups = SmallMap<Box<[u8]>, Group>;

impl Stream {
    pub fn new() -> Stream {
        Stream::default()
    }

    /// Prefetches both ends of the newest node: it is read from the start, and grows at the end.
    #[inline]
    pub fn prefetch(&self) {
        self.nodes.prefetch();
    }

    /// The data that only some streams have, to be changed. It is created if it does not exist.
    fn rest_mut(&mut self) -> &mut Rest {
        self.nodes.rest.get_or_insert_default()
    }

    /// Changes one field of the data that only some streams have. `is_default` says that the new value is the default,
    /// which need not be stored.
    fn set(&mut self, is_default: bool, change: impl FnOnce(&mut Rest)) {
        if !is_default || self.nodes.rest.is_some() {
            change(self.rest_mut());
        }
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether there is no entry. Streams may be empty, unlike other collections.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The nodes with their ids, as in RDB files.
    pub fn nodes(&self) -> impl Iterator<Item = (StreamId, &Listpack)> {
        self.nodes.iter()
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Takes over a node from a file, which must stand behind all others. Returns false if it does not, or if it breaks
    /// the format.
    pub fn push_node(&mut self, base: StreamId, pack: Listpack) -> bool {
        let is_behind = self.nodes.len() == 0 || base > self.last_id;
        let Some((last, live)) = node::check(&pack, base).filter(|_| is_behind) else { return false };
        self.last_id = last;
        if live > 0 {
            self.len += live;
            self.nodes.push(base, pack);
        }
        true
    }

    // ---- Adding and removing ------------------------------------------------------------------------

    /// Adds an entry. Its id must be greater than the last one, and `pairs` are fields and values, alternating.
    ///
    /// # Errors
    /// If the entry is too large for any node. The stream has not changed then.
    pub fn append(&mut self, id: StreamId, pairs: &[&[u8]], limits: &Limits) -> Result<(), TooLarge> {
        debug_assert!(id > self.last_id && pairs.len().is_multiple_of(2));
        let bytes: usize = pairs.iter().map(|text| text.len()).sum();
        if bytes > NODE_BYTES_MAX {
            return Err(TooLarge);
        }
        let newest = self.nodes.newest_mut().map(|(base, pack)| (node::Head::of(pack), base, pack));
        match newest.filter(|(head, _, pack)| has_room(head, pack.byte_len() + bytes, limits)) {
            Some((head, base, pack)) => node::append(pack, &head, base, id, pairs),
            None => {
                // A stream that has filled one node will probably fill the next.
                let room = self.nodes.newest_mut().map_or(0, |(_, full)| full.byte_len());
                self.nodes.push(id, node::with_entry(pairs, room));
            }
        }
        if self.len == 0 {
            self.set_first_id(id);
        }
        self.len += 1;
        self.last_id = id;
        Ok(())
    }

    /// Deletes an entry, and returns whether it was there. The first id is not updated; see
    /// [`Stream::refresh_first_id`].
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some((base, pack)) = self.nodes.holding_mut(id) else { return false };
        let found = node::entries(pack, base).take_while(|entry| entry.id <= id).find(|entry| entry.id == id);
        let Some(at) = found.filter(|entry| !entry.is_deleted).map(|entry| entry.at) else { return false };
        if node::Head::of(pack).live == 1 {
            self.nodes.remove(base);
        } else {
            node::delete(pack, &[at]);
        }
        self.len -= 1;
        self.count_removed(1);
        true
    }

    /// Removes entries from the front, and returns how many it removed.
    pub fn trim(&mut self, keep: Keep, trim: Trim) -> u64 {
        let before = self.len;
        while let Some((base, first)) = self.nodes.oldest_mut() {
            let live = node::Head::of(first).live;
            let (is_done, goes_whole) = match keep {
                Keep::Newest(len) => (self.len <= len, self.len - live >= len),
                // The last entry of the node counts, even if it is deleted.
                Keep::From(id) => (false, node::entries_rev(first, base).next().is_none_or(|last| last.id < id)),
            };
            let is_too_much = matches!(trim, Trim::ByNodes(most) if most > 0 && before - self.len + live > most);
            if is_done || is_too_much {
                break;
            }
            if goes_whole {
                self.nodes.remove(base);
                self.len -= live;
                continue;
            }
            if trim == Trim::Exactly {
                let (most, from) = match keep {
                    Keep::Newest(len) => (self.len - len, StreamId::MAX),
                    Keep::From(id) => (live, id),
                };
                let doomed = node::entries(first, base).take_while(|entry| entry.id < from);
                let doomed: Vec<_> =
                    doomed.filter(|entry| !entry.is_deleted).take(most as usize).map(|entry| entry.at).collect();
                self.len -= doomed.len() as u64;
                if doomed.len() as u64 == live {
                    self.nodes.remove(base);
                } else if !doomed.is_empty() {
                    node::delete(first, &doomed);
                }
            }
            break;
        }
        let trimmed = before - self.len;
        if trimmed > 0 {
            self.count_removed(trimmed);
            self.refresh_first_id();
        }
        trimmed
    }

    fn count_removed(&mut self, count: u64) {
        let rest = self.rest_mut();
        rest.removed = rest.removed.wrapping_add(count);
    }

    /// Searches for the first entry, and stores its id.
    pub fn refresh_first_id(&mut self) {
        let first = self.range(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id);
        self.set_first_id(first.unwrap_or(StreamId::MIN));
    }

    // ---- Reading ------------------------------------------------------------------------------------

    /// The entries from `start` to `end`, both included.
    pub fn range(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = EntryRef<'_>> {
        let entries = self.nodes.from(start).flat_map(move |(base, pack)| node::entries_from(pack, base, start));
        entries
            .skip_while(move |entry| entry.id < start)
            .take_while(move |entry| entry.id <= end)
            .filter(|entry| !entry.is_deleted)
    }

    /// Like [`Stream::range`], but from the last entry to the first.
    pub fn range_rev(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = EntryRef<'_>> {
        let entries = self.nodes.back_from(end).flat_map(|(base, pack)| node::entries_rev(pack, base));
        entries
            .skip_while(move |entry| entry.id > end)
            .take_while(move |entry| entry.id >= start)
            .filter(|entry| !entry.is_deleted)
    }

    pub fn get(&self, id: StreamId) -> Option<EntryRef<'_>> {
        self.range(id, id).next()
    }

    /// The id of the last entry that is not deleted.
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.range_rev(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id)
    }

    // ---- Counting entries ---------------------------------------------------------------------------

    /// The number of entries that were ever added.
    pub fn entries_added(&self) -> u64 {
        self.len.wrapping_add(self.removed())
    }

    /// Sets the number of entries that were ever added, for XSETID and files.
    pub fn set_entries_added(&mut self, count: u64) {
        let removed = count.wrapping_sub(self.len);
        self.set(removed == 0, |rest| rest.removed = removed);
    }

    fn removed(&self) -> u64 {
        self.nodes.rest.as_ref().map_or(0, |rest| rest.removed)
    }

    /// The id of the first entry; 0-0 if there is none.
    pub fn first_id(&self) -> StreamId {
        self.nodes.rest.as_ref().and_then(|rest| rest.first_id).unwrap_or_else(|| self.nodes.first_id())
    }

    /// Sets the id of the first entry, for files.
    pub fn set_first_id(&mut self, id: StreamId) {
        let other = (id != self.nodes.first_id()).then_some(id);
        self.set(other.is_none(), |rest| rest.first_id = other);
    }

    /// The greatest id that XDEL has deleted.
    pub fn max_deleted_id(&self) -> StreamId {
        self.nodes.rest.as_ref().map_or(StreamId::MIN, |rest| rest.max_deleted_id)
    }

    pub fn set_max_deleted_id(&mut self, id: StreamId) {
        self.set(id == StreamId::MIN, |rest| rest.max_deleted_id = id);
    }

    /// Whether the entry with `id`, or any entry behind it, may have been deleted.
    pub fn may_have_holes_from(&self, id: StreamId) -> bool {
        self.len > 0 && self.max_deleted_id() != StreamId::MIN && id <= self.max_deleted_id()
    }

    /// The number of entries that were ever added up to `id`, including that one. `None` if it is unknown.
    pub fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        if self.entries_added() == 0 {
            return Some(0);
        }
        if self.len == 0 && id < self.last_id {
            return Some(self.entries_added());
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(self.entries_added());
        }
        let before_first = self.removed();
        let is_whole = self.max_deleted_id() == StreamId::MIN || self.max_deleted_id() < self.first_id();
        match id.cmp(&self.first_id()) {
            std::cmp::Ordering::Less if is_whole => Some(before_first),
            std::cmp::Ordering::Equal if is_whole => Some(before_first.wrapping_add(1)),
            _ => None,
        }
    }

    /// The number of entries that a group has not read yet; `None` if it is unknown.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        // Entries that were trimmed before the group read them don't count.
        if self.len == 0 || group.last_id.max(self.max_deleted_id()) < self.first_id() {
            return Some(self.len as i64);
        }
        let counted = group.entries_read.filter(|_| !self.may_have_holes_from(group.last_id));
        let read = counted.or_else(|| self.entries_up_to(group.last_id))?;
        Some(self.entries_added().wrapping_sub(read) as i64)
    }

    // ---- Groups -------------------------------------------------------------------------------------

    /// All groups, sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.nodes.rest.iter().flat_map(|rest| rest.groups.iter()).map(|(name, group)| (&**name, group))
    }

    pub fn group_count(&self) -> usize {
        self.nodes.rest.as_ref().map_or(0, |rest| rest.groups.len())
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.nodes.rest.as_ref()?.groups.get(name)
    }

    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.nodes.rest.as_mut()?.groups.get_mut(name)
    }

    /// Adds a group; false if there is one with this name.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        let is_new = self.group(name).is_none();
        if is_new {
            self.rest_mut().groups.insert(name.into(), group);
        }
        is_new
    }

    pub fn remove_group(&mut self, name: &[u8]) -> Option<Group> {
        self.nodes.rest.as_mut()?.groups.remove(name)
    }

    // ---- Producers ----------------------------------------------------------------------------------

    /// The ids that recognise repeated entries; `None` if no producer has used them, and the window is the default.
    pub fn producers(&self) -> Option<&Producers> {
        self.nodes.rest.as_ref()?.producers.as_deref()
    }

    /// As [`Stream::producers`], but creates them with this window if there are none.
    pub fn producers_mut(&mut self, window: Window) -> &mut Producers {
        self.rest_mut().producers.get_or_insert_with(|| Box::new(Producers::new(window)))
    }

    // ---- Costs --------------------------------------------------------------------------------------

    /// The number of entries, plus the number of pending entries of all groups.
    pub fn elements(&self) -> usize {
        self.len as usize + self.groups().map(|(_, group)| group.pending_len()).sum::<usize>()
    }

    /// Approximate number of allocations.
    pub fn allocations(&self) -> usize {
        self.nodes.len() + self.groups().map(|(_, group)| group.allocations()).sum::<usize>()
    }

    /// Approximate bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        let groups: usize = self.groups().map(|(name, group)| name.len() + group.heap_bytes()).sum();
        let rest = self.nodes.rest.as_ref().map_or(0, |rest| size_of::<Rest>() + rest.groups.heap_bytes());
        self.nodes.heap_bytes() + rest + groups + self.producers().map_or(0, Producers::heap_bytes)
    }
}

/// Whether a node has room for another entry. `head` is the node's head, and `bytes` its length with that entry.
#[inline]
fn has_room(head: &node::Head, bytes: usize, limits: &Limits) -> bool {
    let bytes_max = match limits.stream_node_max_bytes {
        0 => NODE_BYTES_MAX,
        max => max.min(NODE_BYTES_MAX),
    };
    let entries_max = limits.stream_node_max_entries as u64;
    bytes < bytes_max && (entries_max == 0 || head.live + head.deleted < entries_max)
}

#[cfg(test)]
mod tests;
