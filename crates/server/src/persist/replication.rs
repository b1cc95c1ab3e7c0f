//! The position in the replication history that a snapshot records.

use quorate_formats::rdb::ReplicationPoint;

use crate::control::server::{Role, Server};

/// The dataset's current position in the replication history; call it with exclusive access. `None` without a history
/// that a replica could continue.
pub fn point(server: &Server) -> Option<ReplicationPoint> {
    let (id, offset) = server.control.position(server)?;
    let selected = match server.published().role {
        // A primary's next write begins with a SELECT if it needs one.
        Role::Primary => server.replog.selected().unwrap_or_default(),
        Role::Replica(_) => server.stream_db(),
    };
    Some(ReplicationPoint { selected_db: u32::from(selected.0), id, offset })
}
