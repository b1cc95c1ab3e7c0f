//! A snapshot for replicas, from its start to its end. `snapshots.rs` takes and sends it.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_keyspace::Walk;

use crate::data::replication::replicas::Link;
use crate::persist::{Snapshot, Storage};
use quorate_replog::Position;

/// A snapshot that is being taken or sent.
pub(super) struct Taking {
    /// The snapshot's content, until its thread has started.
    pub(super) begun: Option<Begun>,
    /// The replicas that get the snapshot while it is taken, and the mark that ends it.
    pub(super) live: Vec<Arc<Link>>,
    pub(super) mark: [u8; 40],
    /// The file of a snapshot that is taken to disk. It has no name.
    pub(super) file: Option<Arc<File>>,
    pub(super) cancelled: Arc<AtomicBool>,
    /// The walk, so that it can be cancelled.
    pub(super) walk: Option<Arc<Walk>>,
    /// Holds the log from the snapshot's offset.
    pub(super) hold: Option<Arc<Position>>,
}

/// The content of a snapshot, for its thread.
pub(super) enum Begun {
    /// The dataset at the moment when this walk began.
    Walk(Snapshot),
    /// An RDB file without keys, which needs no walk.
    WithoutKeys(Vec<u8>),
}

impl Begun {
    pub(super) fn walk(&self) -> Option<Arc<Walk>> {
        match self {
            Begun::Walk(snapshot) => Some(Arc::clone(snapshot.walk())),
            Begun::WithoutKeys(_) => None,
        }
    }

    /// See [`Snapshot::bound`].
    pub(super) fn bound(&mut self, bound: usize, timeout: Duration) {
        if let Begun::Walk(snapshot) = self {
            snapshot.bound(bound, timeout);
        }
    }

    /// Passes the bytes to `take`, piece by piece. A walk has ended when this returns.
    pub(super) fn run(self, storage: &Storage, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        match self {
            Begun::Walk(snapshot) => snapshot.run(storage, &mut storage.space.join(), take),
            Begun::WithoutKeys(bytes) => take(&bytes),
        }
    }
}
