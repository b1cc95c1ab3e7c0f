//! Counts connections against `maxclients`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A client's place within `maxclients`, released when dropped.
pub struct ConnectionPermit(Arc<AtomicUsize>);

impl ConnectionPermit {
    /// Adds a client to the counter `taken`. Returns `None` if it has reached `max`.
    pub fn take(taken: &Arc<AtomicUsize>, max: usize) -> Option<ConnectionPermit> {
        let before = taken.fetch_add(1, Ordering::Relaxed);
        let permit = ConnectionPermit(Arc::clone(taken));
        if before >= max {
            // This takes the client off the counter again.
            drop(permit);
            return None;
        }
        Some(permit)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
