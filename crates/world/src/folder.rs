//! The settings of a process, and the files that outlive it.

use quorate_cluster::NodesConf;
use quorate_sim::Disk;
use quorate_stdx::{Lineage, Offset, ReplId};

use crate::keys::Keys;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Persistence {
    #[default]
    None,
    /// A snapshot at a clean stop.
    Snapshot,
    /// An append-only file with `appendfsync everysec`.
    EverySecond,
    /// An append-only file with `appendfsync always`.
    Always,
}

impl Persistence {
    pub(crate) fn appends(self) -> bool {
        matches!(self, Persistence::EverySecond | Persistence::Always)
    }
}

/// The configuration file of a server. Other servers are named by their hosts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    pub(crate) replica_of: Option<usize>,
    pub(crate) persistence: Persistence,
    /// `sync-replication`
    pub(crate) is_durable: bool,
    /// `sync-witnesses`
    pub(crate) witnesses: Vec<usize>,
    /// `repl-backlog-size`, in writes.
    pub(crate) backlog: u64,
    /// Its INFO and its snapshots have no lineage, like those of Redis.
    pub(crate) hides_lineage: bool,
    /// With `cluster-enabled`.
    pub(crate) cluster: Option<quorate_cluster::Config>,
}

/// A dataset in a file or in a snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct Image {
    pub(crate) keys: Keys,
    /// The numbers of all writes that have led to these keys. Only the checks know them.
    pub(crate) writes: Keys,
    pub(crate) lineage: Option<Lineage>,
    pub(crate) position: Option<(ReplId, Offset)>,
}

/// sync-set.proof
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Record {
    /// The append-only file has every acknowledged write, and reaches at least this offset.
    Synced(Offset),
    /// The process has ended cleanly at this position.
    Stopped(ReplId, Offset),
}

#[derive(Clone, Default)]
pub(crate) struct Folder {
    pub(crate) settings: Settings,
    /// The snapshot or the append-only file.
    pub(crate) data: Disk<Option<Image>>,
    /// The writes in `set-aside/`.
    pub(crate) aside: Keys,
    /// The disk has no room for more of them.
    pub(crate) is_full: bool,
    pub(crate) nodes: Option<NodesConf>,
    /// sync-set.conf
    pub(crate) votes: Option<(ReplId, quorate_syncset::Saved)>,
    pub(crate) record: Option<Record>,
    /// primary.tenure
    pub(crate) was_confirmed: bool,
    /// sentinel.conf. With it, the process is a Sentinel.
    pub(crate) sentinel: Option<quorate_sentinel::saved::Saved>,
}

impl Folder {
    pub(crate) fn new(settings: Settings) -> Folder {
        Folder { settings, ..Folder::default() }
    }

    /// A new folder with the same configuration.
    pub(crate) fn emptied(self) -> Folder {
        Folder { sentinel: self.sentinel, ..Folder::new(self.settings) }
    }

    /// Replaces the data file, and syncs it.
    pub(crate) fn save(&mut self, image: Option<Image>) {
        self.data.write(image);
        self.data.sync();
    }

    /// Whether the record holds for the data file.
    pub(crate) fn is_intact(&self) -> bool {
        match (self.record, self.data.read().as_ref().and_then(|image| image.position)) {
            (Some(Record::Synced(least)), Some((_, end))) => self.settings.persistence.appends() && end >= least,
            (Some(Record::Stopped(id, least)), Some((history, end))) => id == history && end >= least,
            _ => false,
        }
    }
}
