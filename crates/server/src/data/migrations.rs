//! Connections that MIGRATE keeps for the next transfer to the same server.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::Client;

/// How long an unused connection is kept, and the most that are kept.
const KEPT_FOR: Duration = Duration::from_secs(10);
const MOST_KEPT: usize = 64;

/// A connection to another server, without credentials.
pub struct Connection {
    pub client: Client,
    pub host: Box<[u8]>,
    pub port: Box<[u8]>,
    /// The database that is selected there; `None` if it is unknown.
    pub db: Option<i64>,
}

struct Kept {
    connection: Connection,
    used_at: Instant,
}

/// The connections that are kept for the next MIGRATE.
#[derive(Default)]
pub struct Migrations(Mutex<Vec<Kept>>);

impl Migrations {
    /// Number of connections (`migrate_cached_sockets`).
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Closes connections that have not been used for 10 seconds.
    pub fn close_idle(&self) {
        self.0.lock().retain(|kept| kept.used_at.elapsed() < KEPT_FOR);
    }

    pub fn take(&self, host: &[u8], port: &[u8]) -> Option<Connection> {
        let mut kept = self.0.lock();
        let at =
            kept.iter().position(|Kept { connection, .. }| *connection.host == *host && *connection.port == *port)?;
        Some(kept.swap_remove(at).connection)
    }

    /// Keeps a connection, unless there are too many.
    pub fn keep(&self, connection: Connection) {
        let mut kept = self.0.lock();
        if kept.len() < MOST_KEPT {
            kept.push(Kept { connection, used_at: Instant::now() });
        }
    }
}
