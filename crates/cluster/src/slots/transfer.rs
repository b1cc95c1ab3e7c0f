//! Atomic slot migration (CLUSTER MIGRATESLOTS): moves slots with all their keys to another primary while clients continue.
//!
//! ```text
//!  source                                             target
//!   Connecting ── ESTABLISH ────────────────────────► Receiving: only this connection may write to the slots
//!   Copying    ── the keys, and clients' writes ────►
//!   Following  ── clients' writes ──────────────────►
//!   Holding       (writes to these slots wait)
//!   Draining   ── the last writes, all confirmed ───►
//!   Granted    ── TAKE with an epoch ───────────────► Taken: claims the slots with that epoch on the bus
//!   (the claim) ◄────────────────────────────────────
//! ```
//!
//! **The epochs decide at every moment which node owns the slots.** The source chooses the epoch of the target's claim. So it also
//! knows the greater epoch with which it can take the offer back.
//!
//! - Before the grant, either side may give up. The target then deletes the keys that it has received.
//! - After the grant, only the target knows whether it has taken the slots. The source holds writes back until it knows, too: it
//!   sees the claim, or it asks (VERDICT). A target that answers no never takes the slots.
//! - If a majority marks the target as failed, one of its replicas may take over, with the claim if there was one. The source gives
//!   it time for that, and then takes the offer back.
//!
//! `export` is the source's side, `import` the target's.

use quorate_stdx::{Mono, UnixMs};

use crate::{Epoch, NodeId, Slots};

/// The ID of a migration, the same on both sides.
pub type TransferId = NodeId;

/// The state of a migration that an operator has ended.
pub(crate) const CANCELLED: &str = "cancelled";

/// A migration as CLUSTER GETSLOTMIGRATIONS shows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransferView {
    pub id: TransferId,
    /// Whether this node is the source.
    pub exports: bool,
    pub slots: Slots,
    pub source: NodeId,
    pub target: NodeId,
    pub created: UnixMs,
    pub updated: UnixMs,
    /// When the other node was last heard; for an import, when it began.
    pub heard: UnixMs,
    pub state: &'static str,
    /// Why the migration failed; otherwise empty.
    pub message: String,
    /// Bytes of the log that the target has not confirmed.
    pub behind: u64,
}

impl TransferView {
    /// The state in the words of CLUSTER MIGRATION STATUS; `None` while it runs.
    pub fn outcome(&self) -> Option<&'static str> {
        match self.state {
            "success" => Some("completed"),
            "failed" => Some("failed"),
            CANCELLED => Some("canceled"),
            _ => None,
        }
    }

    /// A migration that begins now.
    pub(crate) fn new(id: TransferId, slots: Slots, source: NodeId, target: NodeId, now: UnixMs) -> TransferView {
        TransferView { id, slots, source, target, created: now, updated: now, heard: now, ..TransferView::default() }
    }
}

/// A migration for which the target has asked, until the source connects.
#[derive(Debug)]
pub(crate) struct Requested {
    pub(crate) view: TransferView,
    pub(crate) since: Mono,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ending {
    Success,
    Cancelled,
    /// With the reason.
    Failed(String),
}

/// The progress of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportNews {
    /// The target accepts the migration.
    Accepted,
    /// All keys have been sent. From now on, the target gets clients' writes.
    Copied,
    /// Number of bytes in the log that the target has not confirmed.
    Behind(u64),
    /// Writes to a large value in this slot keep spoiling its copy, so they have to wait. `None` when that has ended.
    Contended(Option<u16>),
    /// The target has confirmed everything that [`crate::Output::Drain`] asked for, up to this offset in the log, in bytes.
    Drained(u64),
    /// The target knows of this epoch, so it can't claim slots with the smaller one that it was granted.
    Outdated(Epoch),
    /// The target refuses the slots, for this reason.
    Refused(String),
    /// The connection is closed or can't be made, for this reason.
    Broken(String),
    /// Whether the target has taken the slots. If not, it never will.
    Verdict(bool),
}
