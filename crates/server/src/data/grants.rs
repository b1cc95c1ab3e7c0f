//! The grants of the client port as all threads share them: those that this node has given, and those that it has got.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_gateway::{Incarnations, LogPosition};
use quorate_stdx::Mono;

/// After this time, another process may have the address of a position. A gateway hears each primary every 1 to 2 s.
const POSITION_LIFE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Grants {
    pub incarnations: Arc<Incarnations>,
    positions: Mutex<HashMap<SocketAddr, Heard>>,
}

struct Heard {
    position: Option<LogPosition>,
    at: Mono,
}

impl Grants {
    pub fn note_position(&self, node: SocketAddr, position: Option<LogPosition>, now: Mono) {
        let mut positions = self.positions.lock();
        let is_new = positions.insert(node, Heard { position, at: now }).is_none();
        if is_new {
            positions.retain(|_, heard| now.since(heard.at) < POSITION_LIFE);
        }
    }

    /// A position that precedes all future writes of a node; `None` unless that node is known to log receipts.
    pub fn position_of(&self, node: SocketAddr, now: Mono) -> Option<LogPosition> {
        let positions = self.positions.lock();
        let heard = positions.get(&node)?;
        if now.since(heard.at) < POSITION_LIFE { heard.position } else { None }
    }
}
