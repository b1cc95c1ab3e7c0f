//! Whether the disks have room for more of the log. The gates read this, and `persist/aof/space.rs` writes it.
//!
//! A reply waits until all earlier writes are on disk. So one write that is applied and doesn't fit would stop all reads, and it has to be
//! refused before it runs.

use quorate_commands::CommandError;

/// The error for a request that is larger than the room that is left.
pub const DOES_NOT_FIT: CommandError = CommandError::text(
    "MISCONF Errors writing to the AOF file: No space left on device for this request. Nothing was done. Free disk space",
);
pub const DISK_FULL: CommandError = CommandError::text(
    "MISCONF Errors writing to the AOF file: No space left on device. Nothing was done. Writes resume when the disk has room",
);
const REPLICAS_FULL: CommandError = CommandError::text(
    "MISCONF The disks of the replicas are full. Nothing was done. Writes resume when they have room. To go on with one copy, \
     send SYNCSET ALONE to the primary",
);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRoom {
    Ample,
    /// A single request may be too large, so the gates measure each write.
    Scarce,
    /// Only the reserve is left.
    Full,
    /// The same holds for the replicas without which no write commits.
    ReplicasFull,
}

impl DiskRoom {
    pub fn stops_writes(self) -> bool {
        matches!(self, DiskRoom::Full | DiskRoom::ReplicasFull)
    }

    /// The error for all writes.
    pub fn refusal(self) -> Option<CommandError> {
        match self {
            DiskRoom::Ample | DiskRoom::Scarce => None,
            DiskRoom::Full => Some(DISK_FULL),
            DiskRoom::ReplicasFull => Some(REPLICAS_FULL),
        }
    }
}
