//! The header and the entries of a batch. Backups store both, so their form must never change.

use quorate_stdx::codec::Wire;
use quorate_stdx::{SLOTS, Slots, UnixMs, wire};

use crate::mistake::Mistake;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Header {
    /// By the source's clock. A whole batch completes all writes that were acknowledged before this time.
    pub time: UnixMs,
    /// No write up to a whole batch began more than this many milliseconds after its time.
    pub spread_ms: u32,
    pub kind: Kind,
    /// The slots that FLUSHALL or FLUSHDB empties in this batch, or whose shard has lost its data.
    pub flushed_slots: Slots,
    /// The number of databases that a target needs for the entries.
    pub database_count: u32,
    /// Whether a command uses several slots, and is no [`Derivation`](crate::Derivation). Only a target with one shard can run it.
    pub spans_slots: bool,
    /// Set if it may have changed.
    pub catalog: Option<Catalog>,
}

wire!(struct Header { time, spread_ms, kind, flushed_slots, database_count, spans_slots, catalog });

impl Header {
    /// Whether a restore to the time `at` may end with this batch.
    pub fn is_instant_until(&self, at: UnixMs) -> bool {
        let spread_ms = if Mistake::NoSpread.is_planted() { 0 } else { self.spread_ms };
        self.kind == Kind::Whole && self.time.0.saturating_add(spread_ms.into()) <= at.0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// Writes. The data after them are a consistent state of the source.
    Whole,
    /// Writes that need later batches to be consistent.
    #[default]
    Partial,
    /// Removes all keys, and so needs no earlier batch. Copies of all shards follow.
    Base,
    /// A part of the copy of a shard.
    Copy,
    /// Begins the copy of a shard that doesn't continue the recorded history.
    Loss,
}

wire!(enum Kind { 1 => Whole {}, 2 => Partial {}, 3 => Base {}, 4 => Copy {}, 5 => Loss {} });

impl Kind {
    pub fn is_copy(self) -> bool {
        matches!(self, Kind::Base | Kind::Copy | Kind::Loss)
    }
}

/// The state that belongs to no slot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    /// The sources of all function libraries, sorted.
    pub functions: Vec<Vec<u8>>,
    /// The lines of ACL LIST, sorted.
    pub users: Vec<Vec<u8>>,
}

wire!(struct Catalog { functions, users });

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A request in RESP, as a replica gets it.
    Write { slot: u16, db: u16, request: &'a [u8] },
    /// Removes the keys of these slots from one database, or from all.
    Clear { slots: Slots, db: Option<u16> },
    /// Swaps two databases in all slots.
    Swap { dbs: (u16, u16) },
}

// The first byte of a stored entry.
const WRITE: u8 = 1;
const CLEAR: u8 = 2;
const SWAP: u8 = 3;

impl<'a> Entry<'a> {
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Entry::Write { slot, db, request } => {
                let length = u32::try_from(request.len()).expect("the recorder refuses longer requests");
                out.push(WRITE);
                slot.put(out);
                db.put(out);
                length.put(out);
                out.extend_from_slice(request);
            }
            Entry::Clear { slots, db } => {
                out.push(CLEAR);
                slots.put(out);
                db.put(out);
            }
            Entry::Swap { dbs } => {
                out.push(SWAP);
                dbs.put(out);
            }
        }
    }

    /// All entries of a batch; `None` if one is malformed.
    pub fn parse_all(mut input: &'a [u8]) -> Option<Vec<Entry<'a>>> {
        let mut entries = Vec::new();
        while !input.is_empty() {
            entries.push(Entry::take(&mut input)?);
        }
        Some(entries)
    }

    fn take(input: &mut &'a [u8]) -> Option<Entry<'a>> {
        Some(match u8::take(input)? {
            WRITE => {
                let slot = u16::take(input).filter(|slot| *slot < SLOTS)?;
                let db = u16::take(input)?;
                let length = u32::take(input)? as usize;
                Entry::Write { slot, db, request: input.split_off(..length)? }
            }
            CLEAR => Entry::Clear { slots: Wire::take(input)?, db: Wire::take(input)? },
            SWAP => Entry::Swap { dbs: Wire::take(input)? },
            _ => return None,
        })
    }

    /// The number of databases that a target needs for it. A database that doesn't exist is clear already.
    pub fn databases(&self) -> u32 {
        match *self {
            Entry::Write { db, .. } => u32::from(db) + 1,
            Entry::Clear { .. } => 0,
            Entry::Swap { dbs: (first, second) } => u32::from(first.max(second)) + 1,
        }
    }
}
