//! A node of a stream: consecutive entries in one listpack, in the format of RDB files.
//!
//! ```text
//! node  = live, deleted, fields, field name..., 0, entry...
//! entry = flags, ms, seq, value..., elements before                       flag 2: it has the node's field names
//!       | flags, ms, seq, fields, (name, value)..., elements before       flag 1: it is deleted
//! ```
//!
//! Ids are stored as differences to the node's id, which is that of its first entry. Most entries of a stream have the
//! same fields, so the field names of the node's first entry are stored once. A deleted entry stays until the whole
//! node is removed.
//!
//! [`check`] checks nodes from outside. All other functions trust the format afterwards.

use crate::Listpack;
use crate::listpack::{Item, Iter, Pos};
use crate::stream::StreamId;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The number of entries at a node's end that are searched before a search from its start.
const NEAR: usize = 8;

/// The first elements of a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head {
    pub(super) live: u64,
    pub(super) deleted: u64,
    fields: usize,
    /// The position of the first field name, if there is one.
    names: Pos,
}

/// The number at `at`. The element must be there and be a number.
fn number(pack: &Listpack, at: Pos) -> i64 {
    next_number(&mut pack.iter_from(at))
}

/// The number that comes next. The element must be there and be a number.
#[inline]
fn next_number(elements: &mut Iter<'_>) -> i64 {
    match elements.next() {
        Some(Item::Int(number)) => number,
        _ => unreachable!("the grammar has a number there, which was checked"),
    }
}

/// The position behind `count` elements from `at` on, which may be the end.
fn skip(pack: &Listpack, at: Pos, count: usize) -> Pos {
    (0..count).fold(at, |at, _| pack.next(at).unwrap_or(pack.end()))
}

impl Head {
    #[inline]
    pub(super) fn of(pack: &Listpack) -> Head {
        let mut elements = pack.iter();
        let mut next = || next_number(&mut elements);
        let live = next() as u64;
        let deleted = next() as u64;
        let fields = next() as usize;
        Head { live, deleted, fields, names: elements.pos() }
    }

    /// The position of the first entry, or the end.
    fn entries(&self, pack: &Listpack) -> Pos {
        skip(pack, self.names, self.fields + 1)
    }
}

/// An entry within its node.
#[derive(Debug, Clone, Copy)]
pub struct EntryRef<'a> {
    pub id: StreamId,
    pub(super) is_deleted: bool,
    /// The position of its first element.
    pub(super) at: Pos,
    pack: &'a Listpack,
    /// The number of its fields.
    fields: usize,
    /// The position of the node's field names, if the entry has the same ones.
    names: Option<Pos>,
    /// The position of its first value, or of its first field name if it has its own.
    values: Pos,
}

impl<'a> EntryRef<'a> {
    fn read(pack: &'a Listpack, base: StreamId, head: &Head, at: Pos) -> EntryRef<'a> {
        let mut elements = pack.iter_from(at);
        let [flags, ms, seq] = std::array::from_fn(|_| next_number(&mut elements));
        let id = StreamId { ms: base.ms.wrapping_add(ms as u64), seq: base.seq.wrapping_add(seq as u64) };
        let names = (flags & SAME_FIELDS != 0).then_some(head.names);
        let fields = if names.is_some() { head.fields } else { next_number(&mut elements) as usize };
        EntryRef { id, is_deleted: flags & DELETED != 0, at, pack, fields, names, values: elements.pos() }
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        self.fields
    }

    /// Whether it has no fields. This is possible only for entries from files.
    pub fn is_empty(&self) -> bool {
        self.fields == 0
    }

    /// Its fields with their values, in their order.
    pub fn fields(&self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> + use<'a> {
        let pack = self.pack;
        let mut names = self.names;
        let mut at = self.values;
        (0..self.fields).map(move |_| {
            let name = match &mut names {
                Some(names) => take(pack, names),
                None => take(pack, &mut at),
            };
            (name, take(pack, &mut at))
        })
    }

    /// The position of the next entry, or the end.
    fn behind(&self) -> Pos {
        let elements = if self.names.is_some() { self.fields } else { self.fields * 2 };
        skip(self.pack, self.values, elements + 1)
    }
}

/// The element at `at`. Moves `at` to the next element.
fn take<'a>(pack: &'a Listpack, at: &mut Pos) -> Item<'a> {
    let mut elements = pack.iter_from(*at);
    let item = elements.next().expect("the grammar has an element there, which was checked");
    *at = elements.pos();
    item
}

/// The entries from the first to the last, including deleted ones.
pub(super) fn entries(pack: &Listpack, base: StreamId) -> impl Iterator<Item = EntryRef<'_>> {
    let head = Head::of(pack);
    following(pack, base, head, head.entries(pack))
}

/// The entries from the one with the id `start` on, including deleted ones, and possibly some before it.
pub(super) fn entries_from(pack: &Listpack, base: StreamId, start: StreamId) -> impl Iterator<Item = EntryRef<'_>> {
    let head = Head::of(pack);
    // Most readers ask for the newest entries, which are found faster from the end.
    let is_last = start > base;
    let near = is_last.then(|| entries_rev(pack, base).take(NEAR).find(|entry| entry.id <= start)).flatten();
    following(pack, base, head, near.map_or_else(|| head.entries(pack), |entry| entry.at))
}

fn following(pack: &Listpack, base: StreamId, head: Head, mut at: Pos) -> impl Iterator<Item = EntryRef<'_>> {
    std::iter::from_fn(move || {
        if at == pack.end() {
            return None;
        }
        let entry = EntryRef::read(pack, base, &head, at);
        at = entry.behind();
        Some(entry)
    })
}

/// The entries from the last to the first, including deleted ones.
pub(super) fn entries_rev(pack: &Listpack, base: StreamId) -> impl Iterator<Item = EntryRef<'_>> {
    let head = Head::of(pack);
    let mut behind = pack.end();
    let first = head.entries(pack);
    std::iter::from_fn(move || {
        if behind == first {
            return None;
        }
        let count_at = pack.prev(behind).expect("an entry ends with how long it is");
        let back = |at: Pos, _| pack.prev(at).expect("an entry is as long as it says");
        let at = (0..number(pack, count_at)).fold(count_at, back);
        behind = at;
        Some(EntryRef::read(pack, base, &head, at))
    })
}

/// A node of one entry, with room for elements of `room` bytes. `pairs` are fields and values, alternating.
pub(super) fn with_entry(pairs: &[&[u8]], room: usize) -> Listpack {
    let fields = (pairs.len() / 2) as i64;
    let head = [1, 0, fields].into_iter().map(Item::Int);
    let names = pairs.iter().step_by(2).map(|name| Item::Bytes(name));
    let mut pack = Listpack::with_capacity(room);
    pack.extend(head.chain(names).chain([Item::Int(0)]).chain(same_fields([0, 0], pairs)));
    pack
}

/// Adds an entry at the end. `head` is the node's head before that.
pub(super) fn append(pack: &mut Listpack, head: &Head, base: StreamId, id: StreamId, pairs: &[&[u8]]) {
    let mut names = head.names;
    let same = head.fields == pairs.len() / 2
        && pairs.as_chunks::<2>().0.iter().all(|pair| take(pack, &mut names).is(pair[0]));
    let id = [id.ms.wrapping_sub(base.ms) as i64, id.seq.wrapping_sub(base.seq) as i64];
    if same && let &[_, value] = pairs {
        // Most entries have one field. Code for a known length writes the same elements as below in a quarter fewer
        // steps.
        let [ms, seq] = id.map(Item::Int);
        pack.extend_by([Item::Int(SAME_FIELDS), ms, seq, Item::Bytes(value), Item::Int(4)]);
    } else if same {
        pack.extend(same_fields(id, pairs));
    } else {
        let head = [0, id[0], id[1], (pairs.len() / 2) as i64].into_iter().map(Item::Int);
        let texts = pairs.iter().map(|text| Item::Bytes(text));
        pack.extend(head.chain(texts).chain([Item::Int(pairs.len() as i64 + 4)]));
    }
    let live = pack.first().expect("a node has a head");
    pack.replace(live, head.live as i64 + 1);
}

/// The elements of an entry with the node's field names. The id is the difference to the node's id.
fn same_fields<'a>([ms, seq]: [i64; 2], pairs: &[&'a [u8]]) -> impl Iterator<Item = Item<'a>> {
    let head = [SAME_FIELDS, ms, seq].into_iter().map(Item::Int);
    let values = pairs.iter().skip(1).step_by(2).map(|value| Item::Bytes(value));
    head.chain(values).chain([Item::Int((pairs.len() / 2) as i64 + 3)])
}

/// Marks entries as deleted. They must not be deleted yet, and their positions must rise.
pub(super) fn delete(pack: &mut Listpack, at: &[Pos]) {
    let head = Head::of(pack);
    // Start at the back, because a number of another length moves everything behind it.
    for at in at.iter().rev() {
        pack.replace(*at, number(pack, *at) | DELETED);
    }
    let count = at.len() as i64;
    let live = pack.first().expect("a node has a head");
    let deleted = skip(pack, live, 1);
    pack.replace(deleted, head.deleted as i64 + count);
    pack.replace(live, head.live as i64 - count);
}

/// Checks that `pack` follows the format, and that its ids rise from `base` on. Returns the last id and the number of
/// entries that are not deleted; `None` if a check fails.
pub(super) fn check(pack: &Listpack, base: StreamId) -> Option<(StreamId, u64)> {
    let mut elements = pack.iter();
    let mut next = || elements.next();
    let int = |item: Option<Item<'_>>| match item? {
        Item::Int(number) => Some(number),
        Item::Bytes(_) => None,
    };
    let live = u64::try_from(int(next())?).ok()?;
    let deleted = u64::try_from(int(next())?).ok()?;
    let node_fields = u32::try_from(int(next())?).ok()?;
    for _ in 0..node_fields {
        next().map(drop)?;
    }
    if int(next())? != 0 {
        return None;
    }
    let mut last = None;
    let mut seen_deleted = 0;
    let mut seen = 0;
    while let Some(flags) = next() {
        let flags = int(Some(flags))?;
        let ms = int(next())? as u64;
        let seq = int(next())? as u64;
        let before = if flags & SAME_FIELDS != 0 {
            for _ in 0..node_fields {
                next().map(drop)?;
            }
            i64::from(node_fields) + 3
        } else {
            let fields = u32::try_from(int(next())?).ok()?;
            for _ in 0..u64::from(fields) * 2 {
                next().map(drop)?;
            }
            i64::from(fields) * 2 + 4
        };
        let id = StreamId { ms: base.ms.wrapping_add(ms), seq: base.seq.wrapping_add(seq) };
        let rises = last.map_or(id >= base, |last| id > last);
        if int(next())? != before || flags & !(DELETED | SAME_FIELDS) != 0 || !rises {
            return None;
        }
        seen_deleted += u64::from(flags & DELETED != 0);
        seen += 1;
        last = Some(id);
    }
    let is_counted = seen_deleted == deleted && live.checked_add(deleted) == Some(seen);
    last.filter(|_| is_counted).map(|last| (last, live))
}
