//! The journal behind backups, standbys and migrations, as pure machines. docs/backup-reference.md describes it.
//!
//! ```text
//! source shards ─► recorder ─► journal ─► bucket or other site ─► player ─► target shards
//! ```
//!
//! The [`Recorder`] merges the replication streams of all shards into numbered batches, which know slots but no shards. A batch is
//! *whole* if the data after it are a consistent state of the source. A target logs each batch together with its [`Position`], so
//! each write is applied once. [`Site`] decides which of two linked sites accepts writes, and [`SiteRecord`] which process acts for a site.
//!
//! [`Identity`] decides which servers continue a journal, [`Playback`] when a standby may give up its keys, and [`Tenant`] which
//! backup has a location. [`picture`] finds the primaries, [`occupancy`] the link of a target, and [`restoration`] the steps of a restore.

#![forbid(unsafe_code)]

mod backoff;
mod batch;
mod clock;
pub mod expiry;
mod identity;
mod lease;
mod mistake;
pub mod occupancy;
pub mod picture;
mod playback;
pub mod readiness;
mod record;
mod recorder;
pub mod removal;
pub mod restoration;
#[cfg(test)]
mod sim;
mod site;
mod site_record;
mod timers;

pub use backoff::CopyBackoff;
pub use batch::{Catalog, Entry, Header, Kind};
pub use clock::SourceClock;
pub use identity::{Break, Candidate, Identity, Inheritance, Mark, Primary};
pub use lease::{Claim, Lease, Tenant};
pub use playback::{Alignment, Holdings, Playback};
pub use record::{Details, LogState, Piece, PollReply, Position, PromotionAge, Record, Registration, Service};
pub use recorder::{
    Answer, Batch, Checkpoint, Derivation, Event, OnBreak, Op, Place, Promotion, Recorder, Snapshot, StreamId,
};
pub use site::{Origin, Role, Site};
pub use site_record::{Holder, SiteRecord};
