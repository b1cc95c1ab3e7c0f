//! The keyspace: 16384 slots with their locks and tables, entries, expiry and snapshots.
//!
//! Read in this order: `slot`, `entry` (the memory layout of a key), `space` and `exclusive` (locks and exclusive access),
//! `view` (the only access to data), `walk` (snapshots). The crate knows no sockets, no wire format and no commands.
//! Values and their encodings are in `quorate-values`.

mod access;
mod bitmap;
mod by_key;
mod counters;
mod entry;
mod exclusive;
mod extras;
mod fence;
mod intents;
mod reclaim;
mod slot;
mod slot_set;
mod space;
mod sync;
mod table;
mod tracking;
mod undo;
mod view;
mod walk;

pub use access::{AccessPolicy, decayed, from_frequency, from_idle_seconds, idle_seconds};
pub use counters::{Counters, Tally};
pub use entry::{Entry, Record, SHARED, ValueMut};
pub use exclusive::{Exclusion, Participant};
pub use extras::{Ticket, WatchFlag};
pub use fence::{HoldReason, WriteFence};
pub use intents::Intents;
pub use reclaim::{Lazy, Reclaim};
pub use slot::{SLOTS, Slot};
pub use slot_set::SlotSet;
pub use space::{Db, Exclusive, Flushed, Keyspace, Locker, Member, Place};
pub use tracking::{Holder, Stale, Tracking};
pub use undo::{Inverse, Undo};
pub use view::by_slot::place_in_walk;
pub use view::drafts::Drafts;
pub use view::{Bite, EntryMut, Expired, Expiry, KeyView, Moved, Notice, Relocation, Scope, Sweep};
pub use walk::{Sink, Step, Walk};
