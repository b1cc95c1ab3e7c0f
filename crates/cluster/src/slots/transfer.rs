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

use quorate_stdx::UnixMs;

use crate::{Cluster, Event, NodeId, Slots};

/// The ID of a migration, the same on both sides.
pub type TransferId = NodeId;

/// Number of ended migrations that are remembered.
const REMEMBERED: usize = 1000;

/// A migration as CLUSTER GETSLOTMIGRATIONS shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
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

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ending {
    Success,
    Cancelled,
    /// With the reason.
    Failed(String),
}

impl Cluster {
    /// Logs the end of a migration, and remembers it.
    pub(crate) fn end_transfer(&mut self, view: TransferView, ending: Ending) {
        let (state, message) = match ending {
            Ending::Success => ("success", String::new()),
            Ending::Cancelled => ("cancelled", String::new()),
            Ending::Failed(why) => ("failed", why),
        };
        self.announce(Event::TransferEnded { id: view.id, how: state, why: message.clone() });
        self.ended.push_front(TransferView { state, message, updated: self.now.unix, ..view });
        self.ended.truncate(REMEMBERED);
        self.is_map_dirty = true;
    }
}
