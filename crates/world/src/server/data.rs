//! The state of a server besides its parts: the dataset, the log, the files and the published state.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::SlotStates;
use quorate_node::replication::Host;
use quorate_node::{LinkState, Role, State};
use quorate_replication::lease::{self, Lease};
use quorate_replication::{Config, History, Writes};
use quorate_stdx::{Lineage, Machine as _, Mono, Now, Offset, ReplId};
use quorate_syncset as syncset;

use super::commit_point::CommitPoint;
use crate::directory::{Directory, Image, Persistence, Record, Undo};
use crate::env::{Env, PORT, ip_of, planted};
use crate::keys::{Key, Keys};

/// Without a change of a key for this time, a server is idle.
const IDLE: Duration = Duration::from_millis(200);
/// `repl-backlog-ttl`
const BACKLOG_TTL: Duration = Duration::from_secs(2);
/// `appendfsync everysec`
const SYNC: Duration = Duration::from_secs(1);

/// A command in the replication log. Each advances the offset by one.
#[derive(Debug, Clone)]
pub(crate) enum Entry {
    Set(Key),
    /// The key has moved to another shard.
    Delete(Key),
    /// The expiry of a key; FLUSHALL without one. The write has a number of its own.
    Remove {
        number: Key,
        key: Option<Key>,
    },
    /// Also stands for a Sentinel's hello.
    Ping,
    GetAck,
    /// Ends the read leases.
    Recall,
    /// A receipt or a seal of the client port, in RESP. It counts as a write.
    Record(Arc<[u8]>),
    SlotStates(Box<SlotStates>),
}

impl Entry {
    /// The number of the write.
    pub(super) fn number(&self) -> Option<Key> {
        if let Entry::Set(number) | Entry::Remove { number, .. } = self { Some(*number) } else { None }
    }

    /// The digest of a dataset after this entry, which ends at the offset `end`.
    fn mix(&self, digest: u64, end: Offset) -> u64 {
        let word = self.number().map_or(0, |number| u64::from(number) + 1) ^ end.0 << 32;
        (digest ^ word).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(23)
    }
}

pub(super) struct Log {
    pub(super) start: Offset,
    /// Each with the digest of the dataset after it.
    pub(super) entries: Vec<(Entry, u64)>,
}

pub(super) struct Data {
    pub(super) directory: Directory,
    pub(super) keys: Keys,
    /// See [`Image::writes`].
    pub(super) writes: Keys,
    /// See [`Image::digest`].
    pub(super) digest: u64,
    /// See [`Image::increment`].
    pub(super) increment: Vec<Undo>,
    pub(super) changes: u64,
    /// An operator has told this durable server to follow, and no stream has begun since.
    pub(super) is_given_up: bool,
    /// It has started as a primary, and waits for its Sentinels.
    awaits_sentinels: bool,
    pub(super) log: Option<Log>,
    pub(super) history: History,
    pub(super) state: State,
    /// The host of our primary.
    pub(super) primary: Option<usize>,
    /// The end of the last write in the log, and its time.
    pub(super) written: Offset,
    changed_at: Mono,
    synced_at: Mono,
    pub(super) run_id: ReplId,
    /// `rdb_last_load_keys_loaded`
    pub(super) loaded_keys: u64,
    pub(super) commit_point: CommitPoint,
    pub(super) leases: super::commit_point::Leases,
    /// The inputs for the sync set that must not get lost.
    pub(super) orders: VecDeque<syncset::Input>,
    /// This replica acknowledges nothing, because its files don't have its data yet.
    withholds_acks: bool,
    pub(super) lease: Lease,
    /// The leader lease holds writes back.
    pub(super) is_unconfirmed: bool,
}

impl Data {
    pub(super) fn new(env: &mut Env, mut directory: Directory, identity: Option<(ReplId, Option<ReplId>)>) -> Data {
        let primary = directory.settings.replica_of;
        let is_clustered = directory.settings.cluster.is_some();
        let role = if primary.is_none() { Role::Primary } else { Role::Replica(LinkState::default()) };
        let mut commit_point = CommitPoint::new(identity, primary.is_none(), planted!(env, Node));
        if let Some((_, saved)) = &directory.votes {
            commit_point.leadership.note_membership(saved);
        }
        directory.was_confirmed &= primary.is_none();
        let wait = directory.was_confirmed.then_some(lease::HEARING);
        let mut lease = Lease::new(primary.is_none(), true, wait, Mono(0));
        Data {
            keys: Keys::default(),
            writes: Keys::default(),
            digest: 0,
            increment: Vec::new(),
            changes: 0,
            is_given_up: false,
            awaits_sentinels: wait.is_some(),
            log: None,
            history: History::new(ReplId::NONE),
            state: State { role, is_loading: true, hands_over: false, is_clustered },
            primary,
            written: Offset(0),
            changed_at: Mono(0),
            synced_at: Mono(0),
            run_id: ReplId::random(&mut env.dice),
            loaded_keys: 0,
            commit_point,
            leases: Default::default(),
            orders: VecDeque::new(),
            withholds_acks: false,
            is_unconfirmed: lease.poll_output() == Some(lease::Output::Hold),
            lease,
            directory,
        }
    }

    pub(super) fn replication_config(&self, env: &Env) -> Config {
        let member = self.commit_point.leadership.identity();
        let backlog_ttl = if member.is_some() { Duration::ZERO } else { BACKLOG_TTL };
        let config = self.directory.settings.replication.clone();
        let config = config.unwrap_or_else(|| Config { backlog_ttl, ..Config::default() });
        Config {
            port: PORT,
            keeps_refusing: config.keeps_refusing || member.is_some(),
            announce_ip: member.map(|_| ip_of(env.host)),
            member,
            append_only: self.directory.settings.persistence.appends(),
            sets_aside: self.sets_aside(),
            planted: planted!(env, Link).or(planted!(env, Replication)),
            ..config
        }
    }

    // ---- the log ----------------------------------------------------------------------------------------

    pub(super) fn backlog(&self) -> Option<Range<Offset>> {
        let log = self.log.as_ref()?;
        let end = log.start.advance(log.entries.len());
        Some(log.start.max(Offset(end.0.saturating_sub(self.directory.settings.backlog)))..end)
    }

    pub(super) fn end(&self) -> Offset {
        self.log.as_ref().map_or(Offset(0), |log| log.start.advance(log.entries.len()))
    }

    /// Runs a command, and appends it to the log if that is open.
    pub(super) fn apply(&mut self, env: &mut Env, entry: Entry) {
        let now = env.mono();
        if now.since(self.synced_at) >= SYNC {
            self.write_file(now);
        }
        self.note_undo(&entry);
        match entry {
            Entry::Set(key) => self.keys.set(key, true),
            Entry::Delete(key) | Entry::Remove { key: Some(key), .. } => self.keys.set(key, false),
            Entry::Remove { key: None, .. } => self.keys = Keys::default(),
            _ => {}
        }
        if matches!(entry, Entry::Set(_) | Entry::Delete(_) | Entry::Remove { .. } | Entry::Record(_)) {
            if let Some(number) = entry.number() {
                self.writes.set(number, true);
            }
            self.written = self.end().advance(1);
            self.changed_at = now;
            self.changes += 1;
        }
        self.digest = entry.mix(self.digest, self.end().advance(1));
        if let Some(audit) = &mut env.audit {
            audit.on_applied(env.host, env.now, self.digest, entry.number());
        }
        if let Some(log) = &mut self.log {
            log.entries.push((entry, self.digest));
        }
    }

    pub(super) fn is_idle(&self, now: Mono) -> bool {
        now.since(self.changed_at) >= IDLE
    }

    // ---- files ------------------------------------------------------------------------------------------

    pub(super) fn image(&self) -> Image {
        Image {
            keys: self.keys.clone(),
            writes: self.writes.clone(),
            digest: self.digest,
            lineage: (!self.directory.settings.hides_lineage).then(|| self.lineage()),
            position: self.log.as_ref().map(|_| (self.history.id(), self.end())),
            increment: self.increment.clone(),
        }
    }

    fn last_writes(&self) -> Writes {
        Writes { written: if self.log.is_some() { self.written } else { Offset(0) }, changes: self.changes }
    }

    pub(super) fn lineage(&self) -> Lineage {
        self.history.lineage(self.end(), self.last_writes()).holding(!self.keys.is_empty())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.awaits_sentinels || self.commit_point.leadership.closed().is_some()
    }

    pub(super) fn waits_for_disk(&self) -> bool {
        self.directory.settings.persistence == Persistence::Always
    }

    /// Brings the append-only file up to date. A real one always is, so this must precede each look at it.
    pub(super) fn write_file(&mut self, now: Mono) {
        if self.directory.settings.persistence.appends() && self.log.is_some() {
            self.directory.data.write(Some(self.image()));
            if self.waits_for_disk() || now.since(self.synced_at) >= SYNC {
                self.directory.data.sync();
                self.synced_at = now;
            }
        }
    }

    /// Loads the dataset at the start, and takes the record of the last process.
    pub(super) fn load(&mut self) -> Lineage {
        Image { keys: self.keys, writes: self.writes, digest: self.digest, increment: self.increment, .. } =
            self.directory.data.read().clone().unwrap_or_default();
        self.loaded_keys = self.keys.len();
        self.state.is_loading = false;
        let is_intact = self.directory.is_intact();
        let stays = is_intact && self.waits_for_disk() && matches!(self.directory.record, Some(Record::Synced(_)));
        self.directory.record.take_if(|_| !stays);
        self.withholds_acks = self.waits_for_disk();
        let lineage = self.directory.data.read().as_ref().and_then(|image| image.lineage.clone()).unwrap_or_default();
        self.tell_sync_set(syncset::Input::Loaded { is_intact, lineage: lineage.clone() });
        lineage.holding(!self.keys.is_empty())
    }

    /// The files no longer follow the dataset.
    pub(super) fn close_log(&mut self, now: Mono) {
        self.write_file(now);
        self.withholds_acks = self.waits_for_disk();
        self.log = None;
        self.increment.clear();
        self.directory.record = None;
    }

    /// Writes the record when it has become true.
    pub(super) fn tend_record(&mut self) {
        if self.waits_for_disk() && self.log.is_some() && self.directory.record.is_none() {
            self.directory.record = Some(Record::Synced(self.end()));
        }
        self.withholds_acks &= self.waits_for_disk() && self.directory.record.is_none();
    }

    pub(super) fn acknowledgeable(&self, applied: Offset) -> Offset {
        if self.withholds_acks && self.commit_point.is_on() { Offset(0) } else { applied }
    }

    // ---- the other machines -----------------------------------------------------------------------------

    pub(super) fn tell_sync_set(&mut self, input: syncset::Input) {
        if self.commit_point.is_on() {
            self.orders.push_back(input);
        }
    }

    pub(super) fn submit_to_lease(&mut self, now: Now, input: lease::Input) {
        self.lease.handle(now, input);
        while let Some(output) = self.lease.poll_output() {
            match output {
                lease::Output::Hold | lease::Output::Release => {
                    self.is_unconfirmed = output == lease::Output::Hold;
                    self.awaits_sentinels &= self.is_unconfirmed;
                }
                lease::Output::Remember | lease::Output::Forget => {
                    self.directory.was_confirmed = output == lease::Output::Remember
                }
            }
        }
    }
}

/// The server as the replication part sees it.
pub(super) struct Moment<'a> {
    pub(super) data: &'a mut Data,
    pub(super) now: Now,
}

impl Host for Moment<'_> {
    fn now(&self) -> Now {
        self.now
    }

    fn state(&self) -> State {
        self.data.state
    }

    fn backlog(&self) -> Option<Range<Offset>> {
        self.data.backlog()
    }

    fn writes(&self) -> Writes {
        self.data.last_writes()
    }

    fn is_closed(&self) -> bool {
        self.data.is_closed()
    }

    fn acknowledgeable(&self, applied: Offset) -> Offset {
        self.data.acknowledgeable(applied)
    }

    fn outdates(&self, primary: &quorate_replication::wire::Origin) -> bool {
        self.data.commit_point.leadership.outdates(primary)
    }

    fn tell_lease(&mut self, input: lease::Input) {
        self.data.submit_to_lease(self.now, input);
    }

    fn tell_sync_set(&mut self, input: syncset::Input) {
        self.data.tell_sync_set(input);
    }

    fn tell_commit_point(&mut self, leads: bool) {
        let has_changed = self.data.state.leads() != leads;
        let end = self.data.end();
        self.data.leases.held.end(self.now.mono);
        self.data.commit_point.on_role(leads, has_changed, end, self.now.mono);
    }
}
