//! The settings of a process, and the files that outlive it.

use std::collections::VecDeque;

use quorate_cluster::NodesConf;
use quorate_sim::Disk;
use quorate_stdx::{Lineage, Offset, ReplId};
use quorate_syncset::{Policy, Saved};

use crate::env::{Env, Timer};
use crate::keys::{Key, Keys};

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
    pub(crate) policy: Policy,
    /// Like a node of a cluster, it follows only orders, and not the leader that its sync set names.
    pub(crate) is_directed: bool,
    /// The duration of an fsync, as the group commit measures it. With zero, each write is sent at once.
    pub(crate) fsync_time: std::time::Duration,
    /// The longest turn of a network thread, as the sync set hears of it.
    pub(crate) busy_time: std::time::Duration,
    /// `sync-witnesses`
    pub(crate) witnesses: Vec<usize>,
    /// `repl-backlog-size`, in writes.
    pub(crate) backlog: u64,
    /// Its INFO and its snapshots have no lineage, like those of Redis.
    pub(crate) hides_lineage: bool,
    /// Like that of Redis, its INFO counts changes, and has the offset of a replica that has never synced.
    pub(crate) mimics_redis: bool,
    /// Its INFO offers Sentinels no lease.
    pub(crate) hides_lease: bool,
    /// The other directives of replication; `None` for the usual ones.
    pub(crate) replication: Option<quorate_replication::Config>,
    /// Only a node of a cluster can have one.
    pub(crate) has_client_port: bool,
    /// With `cluster-enabled`.
    pub(crate) cluster: Option<quorate_cluster::Config>,
}

/// A dataset in a file or in a snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct Image {
    pub(crate) keys: Keys,
    /// The numbers of all writes that have led to these keys. Only the checks know them.
    pub(crate) writes: Keys,
    /// A hash of all entries that have led to these keys, in their order. Only the checks know it.
    pub(crate) digest: u64,
    pub(crate) lineage: Option<Lineage>,
    pub(crate) position: Option<(ReplId, Offset)>,
    /// The entries since the last rewrite of an append-only file.
    pub(crate) increment: Vec<Undo>,
}

/// The offset and the digest before an entry, and the key that it has created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Undo {
    pub(crate) from: Offset,
    pub(crate) digest: u64,
    pub(crate) key: Option<Key>,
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
pub(crate) struct Directory {
    pub(crate) settings: Settings,
    /// The snapshot or the append-only file.
    pub(crate) data: Disk<Option<Image>>,
    /// The writes in `set-aside/`.
    pub(crate) aside: Keys,
    /// The disk has no room for more of them.
    pub(crate) is_full: bool,
    pub(crate) nodes: Option<NodesConf>,
    /// sync-set.conf
    pub(crate) votes: Option<(ReplId, Saved)>,
    /// Its next states, which are on their way to a slow disk.
    pub(crate) unwritten: VecDeque<(ReplId, Saved)>,
    /// The number of states that have arrived there.
    pub(crate) written: usize,
    pub(crate) record: Option<Record>,
    /// primary.tenure
    pub(crate) was_confirmed: bool,
    /// sentinel.conf. With it, the process is a Sentinel.
    pub(crate) sentinel: Option<quorate_sentinel::saved::Saved>,
}

impl Directory {
    pub(crate) fn new(settings: Settings) -> Directory {
        Directory { settings, ..Directory::default() }
    }

    /// A new directory with the same configuration.
    pub(crate) fn emptied(self) -> Directory {
        Directory { sentinel: self.sentinel, ..Directory::new(self.settings) }
    }

    /// Replaces the data file, and syncs it.
    pub(crate) fn save(&mut self, image: Option<Image>) {
        self.data.write(image);
        self.data.sync();
    }

    /// Begins to write sync-set.conf. On a slow disk, [`Timer::VotesWritten`] follows.
    pub(crate) fn write_votes(&mut self, env: &mut Env, id: ReplId, saved: Saved) {
        self.unwritten.push_back((id, saved));
        match self.unwritten.len() {
            1 if env.hardware[env.host].disk == 0 => self.on_votes_written(env),
            1 => begin_write(env),
            _ => {}
        }
    }

    pub(crate) fn on_votes_written(&mut self, env: &mut Env) {
        self.votes = self.unwritten.pop_front();
        self.written += 1;
        if !self.unwritten.is_empty() {
            begin_write(env);
        }
    }

    /// The value of `written` when the disk has caught up.
    pub(crate) fn last_write(&self) -> usize {
        self.written + self.unwritten.len()
    }

    /// The process has ended. A write that it has begun may have reached the disk.
    pub(crate) fn interrupt(&mut self, env: &mut Env) {
        if let Some(votes) = std::mem::take(&mut self.unwritten).pop_front().filter(|_| env.one_in(2)) {
            self.votes = Some(votes);
        }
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

fn begin_write(env: &mut Env) {
    let usual = env.hardware[env.host].disk;
    let time = usual / 2 + env.dice.below(usual + 1);
    env.after(time, Timer::VotesWritten);
}
