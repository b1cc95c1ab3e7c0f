//! The journal behind backups, standbys and migrations, as pure machines. docs/journal.md describes it.
//!
//! ```text
//! source shards ─► recorder ─► journal ─► bucket or other site ─► player ─► target shards
//! ```
//!
//! The [`Recorder`] merges the replication streams of all shards into numbered batches, which know slots but no shards. A batch is
//! *whole* if the data after it are a consistent state of the source. A target logs each batch together with its [`Position`], so
//! each write is applied once. [`Site`] decides which of two linked sites accepts writes.

mod batch;
mod mistake;
mod record;
mod recorder;
#[cfg(test)]
mod sim;
mod site;
mod timers;

pub use batch::{Catalog, Entry, Header, Kind};
pub use record::{LogState, PollReply, Position, PromotionAge, Record, Registration, Service};
pub use recorder::{Answer, Batch, Checkpoint, Event, Op, Place, Promotion, Recorder, Snapshot, StreamId};
pub use site::{Origin, Role, Site};
