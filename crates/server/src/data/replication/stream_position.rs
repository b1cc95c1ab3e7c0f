//! Where a replica is in the stream of its primary, as other threads than the applying one see it.

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use quorate_keyspace::Db;

#[derive(Default)]
pub struct StreamPosition {
    db: AtomicU16,
    /// Number of bytes that were read but not applied yet.
    pub unapplied_bytes: AtomicU64,
    /// Time at which the stream last began or ended, in microseconds of the server's clock; 0 for never.
    pub changed_at: AtomicU64,
}

impl StreamPosition {
    /// The database that the stream has selected.
    pub fn db(&self) -> Db {
        Db(self.db.load(Ordering::Relaxed))
    }

    pub fn select(&self, db: Db) {
        self.db.store(db.0, Ordering::Relaxed);
    }
}
