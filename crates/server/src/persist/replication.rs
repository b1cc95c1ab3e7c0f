//! The position in the replication history that a snapshot records.

use quorate_formats::rdb::ReplicationPoint;

use crate::data::published::Role;
use crate::persist::Storage;

/// The dataset's current position in the replication history; call it with exclusive access. `None` without a history
/// that a replica could continue.
pub fn point(storage: &Storage) -> Option<ReplicationPoint> {
    let (id, offset) = storage.position()?;
    let selected = match storage.published().role {
        // A primary's next write begins with a SELECT if it needs one.
        Role::Primary => storage.replog.selected().unwrap_or_default(),
        Role::Replica(_) => storage.stream_db(),
    };
    Some(ReplicationPoint { selected_db: u32::from(selected.0), id, offset })
}
