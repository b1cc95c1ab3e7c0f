//! A snapshot as a stream of bytes: the dataset exactly as it was at one moment, while clients write.
//!
//! ```text
//!   walker ──────────┐ entries, slot by slot          ┌──► take(): a file, or replicas' sockets
//!                    ├──► buffer, up to its bound ────┤
//!   writers ─────────┘ old values, before the change  └──  checksum
//! ```
//!
//! The walker and the writers add to the buffer under a slot's lock. The thread that called [`Snapshot::run`] empties
//! it, and holds no lock meanwhile. The walker stops when the buffer holds a few megabytes. Writers save each key's
//! value at most once. If the buffer still gets full, because the disk is slower than they are, they wait for room. If
//! nothing is taken for 5 s while a writer waits, the snapshot fails and the writers continue. So an unusable
//! disk costs the snapshot, not the service. Memory is bounded by a tenth of `maxmemory`, the data being taken, and one value
//! for each writer. It does not count for `maxmemory`, because each evicted key may add to it.
//!
//! A large value is not encoded under its slot's lock. It is [frozen](quorate_values::Frozen) there, and the taking thread encodes it
//! piece by piece.

mod pipe;

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_config::{Config, Policy};
use quorate_formats::Digest;
use quorate_formats::rdb::{self, Access, Preamble, Spill, Version, WriteOptions};
use quorate_keyspace::{AccessPolicy, Db, Exclusive, Member, Record, Sink, Step, Walk, decayed, idle_seconds};
use quorate_stdx::{Rng, UnixMs};
use quorate_values::{Frozen, ValueRef};

pub(super) use self::pipe::PIECE;
use self::pipe::{BATCH, FrozenEntry, Pipe, ROOM, SOUND, Taken};
use super::file::Pending;
use super::{delay, replication, write_options};
use crate::data::published::Published;
use crate::os::clock::unix_now;
use crate::os::process::{self, Yielder};
use crate::persist::Storage;

/// Entries in a step of the walk: few enough that a slot is never locked for long.
const BITE: usize = 64;
/// Most bytes of a value that may be encoded under the pipe's lock.
const SMALL: usize = 4 << 10;
/// Bytes of memory from which a value is frozen. A smaller one is encoded under its slot's lock, in about 10 ms at most.
const LARGE: usize = 4 << 20;
/// Elements whose size is measured for that.
const SAMPLES: usize = 8;

/// A snapshot that is under way.
pub struct Snapshot {
    walk: Arc<Walk>,
    pipe: Arc<Pipe>,
    checksum: bool,
    form: Form,
    /// The beginning of the file.
    head: Vec<u8>,
    progress: Arc<Progress>,
    key_delay: Duration,
}

/// Progress of a snapshot, for INFO.
#[derive(Default)]
pub struct Progress {
    keys: AtomicU64,
    keys_total: u64,
    old_bytes: AtomicU64,
}

impl Progress {
    /// Number of keys saved so far.
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// Number of keys at the snapshot's moment.
    pub fn keys_total(&self) -> u64 {
        self.keys_total
    }

    /// Bytes of old values that writers have saved.
    pub fn old_bytes(&self) -> u64 {
        self.old_bytes.load(Ordering::Relaxed)
    }

    /// Percentage of keys saved.
    pub fn percent(&self) -> f64 {
        if self.keys_total == 0 { 0.0 } else { self.keys() as f64 * 100.0 / self.keys_total as f64 }
    }
}

/// The number of entries, at most `most`, that take about [`BATCH`] bytes on average.
fn entries_in_batch(storage: &Storage, most: usize) -> usize {
    let mean = storage.memory.used() / storage.keys().max(1);
    (BATCH / mean.max(1) as usize).clamp(1, most)
}

/// Receives the entries of the walk, and old values from writers.
struct Collector {
    pipe: Arc<Pipe>,
    progress: Arc<Progress>,
    form: Form,
    /// The walker's own data. No other thread locks it.
    walked: Mutex<Walked>,
}

/// Data that the walker has collected since it last added a piece to the pipe.
#[derive(Default)]
struct Walked {
    bytes: Vec<u8>,
    db: Option<Db>,
    /// Number of keys in the current step.
    keys: u64,
}

/// The format of an append-only file's base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Base {
    Snapshot,
    Requests,
}

impl Base {
    pub(super) fn of(config: &Config) -> Base {
        if config.append_only.snapshot_first { Base::Snapshot } else { Base::Requests }
    }
}

/// An entry as a snapshot shows it.
#[derive(Clone, Copy)]
pub(super) struct Saved<'a> {
    pub(super) db: Db,
    pub(super) key: &'a [u8],
    pub(super) value: ValueRef<'a>,
    pub(super) expiry: Option<UnixMs>,
    access: u32,
}

/// The format of entries.
#[derive(Clone, Copy)]
struct Form {
    /// Whether to write requests instead of RDB records.
    spelled: bool,
    options: WriteOptions,
    /// The access data to write, if the eviction policy needs them.
    access: Option<AccessPolicy>,
    now: UnixMs,
}

impl Form {
    fn new(published: &Published, options: WriteOptions, now: UnixMs, base: Option<Base>) -> Form {
        let access = match published.access {
            AccessPolicy::Lru if !matches!(published.memory.policy, Policy::AllKeysLru | Policy::VolatileLru) => None,
            policy => Some(policy),
        };
        Form { spelled: base == Some(Base::Requests), options, access, now }
    }

    #[inline]
    fn append(&self, out: &mut Vec<u8>, selected: &mut Option<Db>, db: Db, entry: &Record, spill: &mut impl Spill) {
        let saved =
            Saved { db, key: entry.key(), value: entry.value(), expiry: entry.expiry(), access: entry.access() };
        self.append_saved(out, selected, saved, spill);
    }

    fn write_frozen(&self, entry: &FrozenEntry, put: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let FrozenEntry { db, expiry, access, .. } = *entry;
        let saved = Saved { db, key: &entry.key, value: entry.value.value(), expiry, access };
        let mut output = PieceOutput::new(put);
        let mut bytes = Vec::new();
        self.append_saved(&mut bytes, &mut None, saved, &mut |bytes| output.take_piece(bytes));
        output.take_all(&mut bytes)
    }

    fn append_saved(&self, out: &mut Vec<u8>, selected: &mut Option<Db>, entry: Saved<'_>, spill: &mut impl Spill) {
        if self.spelled {
            return super::aof::as_commands::entry(out, selected, entry, spill);
        }
        let db = entry.db;
        if *selected != Some(db) {
            *selected = Some(db);
            rdb::write_select_db(out, u32::from(db.0));
        }
        let access = self.access.map(|policy| match policy {
            AccessPolicy::Lru | AccessPolicy::Lrm => Access::Idle { seconds: idle_seconds(entry.access, self.now) },
            AccessPolicy::Lfu { decay_minutes, .. } => {
                Access::Frequency(decayed(entry.access, self.now, decay_minutes) as u8)
            }
        });
        rdb::write_entry(out, entry.key, entry.value, entry.expiry, access, &self.options, spill);
    }
}

/// Passes bytes on while a value is being encoded. The encoder can't stop, so an error waits for its end.
struct PieceOutput<P> {
    put: P,
    error: Option<io::Error>,
}

impl<P: FnMut(&[u8]) -> io::Result<()>> PieceOutput<P> {
    fn new(put: P) -> Self {
        PieceOutput { put, error: None }
    }

    #[inline]
    fn take_piece(&mut self, bytes: &mut Vec<u8>) {
        if bytes.len() >= PIECE {
            self.error = self.take_all(bytes).err();
        }
    }

    fn take_all(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let result = self.error.take().map_or_else(|| (self.put)(bytes), Err);
        bytes.clear();
        result
    }
}

impl Sink for Collector {
    fn entry(&self, db: Db, entry: &Record) {
        let mut walked = self.walked.lock().expect(SOUND);
        let Walked { bytes, db: selected, keys } = &mut *walked;
        if self.freeze(db, entry).is_none() {
            self.form.append(bytes, selected, db, entry, &mut |_| {});
        }
        *keys += 1;
    }

    fn bitten(&self, step: Step) {
        let mut walked = self.walked.lock().expect(SOUND);
        self.progress.keys.fetch_add(std::mem::take(&mut walked.keys), Ordering::Relaxed);
        let rest = step != Step::More && !walked.bytes.is_empty();
        if walked.bytes.len() < PIECE && !rest {
            return;
        }
        let next = if step == Step::More { Vec::with_capacity(ROOM) } else { Vec::new() };
        let piece = std::mem::replace(&mut walked.bytes, next);
        walked.db = None;
        self.pipe.add_piece(piece);
    }

    fn old(&self, db: Db, entry: &Record) {
        self.progress.keys.fetch_add(1, Ordering::Relaxed);
        let count = |bytes: usize| _ = self.progress.old_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(bytes) = self.freeze(db, entry) {
            self.pipe.await_room_for_frozen();
            return count(bytes);
        }
        let encode = |piece: &mut Vec<u8>, selected: &mut Option<Db>| {
            let before = piece.len();
            self.form.append(piece, selected, db, entry, &mut |_| {});
            count(piece.len() - before);
        };
        let mut encoded = Vec::new();
        if entry.weight() > SMALL {
            encode(&mut encoded, &mut None);
        }
        self.pipe.add_old(encoded, encode);
    }
}

impl Collector {
    /// Leaves a large entry to the taking thread. Returns its size in bytes, or `None` if the caller must encode it.
    #[inline]
    fn freeze(&self, db: Db, entry: &Record) -> Option<usize> {
        let string = entry.share();
        if string.is_none() && !entry.is_collection() {
            return None;
        }
        let bytes = entry.sampled_bytes(SAMPLES);
        if bytes < LARGE {
            return None;
        }
        let value = match string {
            Some(string) => Frozen::of_string(string),
            None => Frozen::of_collection(entry.value())?,
        };
        let key = entry.key().into();
        self.pipe.add_frozen(FrozenEntry { db, key, value, expiry: entry.expiry(), access: entry.access(), bytes });
        Some(bytes)
    }
}

/// The beginning of a file for the current dataset.
fn head(storage: &Storage, options: &WriteOptions, base: Option<Base>) -> Vec<u8> {
    if base == Some(Base::Requests) {
        return super::aof::as_commands::head(storage);
    }
    let mut head = preamble(storage, options, base.is_some());
    for number in 0..storage.space.databases() {
        let db = Db(number as u16);
        let keys = storage.space.len(db);
        if keys > 0 {
            rdb::write_select_db(&mut head, u32::from(db.0));
            rdb::write_resize_db(&mut head, keys as u64, storage.space.volatile(db) as u64);
        }
    }
    head
}

/// The part of an RDB file before the keys.
fn preamble(storage: &Storage, options: &WriteOptions, aof_base: bool) -> Vec<u8> {
    // The position and the lineage must end at the same offset.
    let _hold = storage.hold_log();
    let mut head = Vec::new();
    rdb::write_header(&mut head, options.version);
    rdb::write_preamble(
        &mut head,
        &Preamble {
            // Readers of a file care about its format, which does not follow `reported-version`.
            redis_version: "7.2.4",
            created: unix_now(),
            used_memory: storage.memory.used(),
            replication: replication::point(storage),
            aof_base,
        },
    );
    let lineage = storage.lineage();
    rdb::write_aux(&mut head, rdb::LINEAGE, lineage.to_string().as_bytes());
    if let Some(record) = lineage.term_record() {
        rdb::write_aux(&mut head, rdb::TERM, record.to_string().as_bytes());
    }
    storage.txn.with_ledger(|ledger| {
        for record in ledger.records() {
            rdb::write_aux(&mut head, "quorate-txn", &record.to_text());
        }
    });
    for record in storage.shares.lock().shares.records() {
        rdb::write_aux(&mut head, quorate_gateway::ShareRecord::FIELD, &record.to_text());
    }
    for record in storage.journal.lock().logged.records() {
        rdb::write_aux(&mut head, quorate_journal::Record::FIELD, &record.to_text());
    }
    for library in storage.libraries.library_set().libraries() {
        rdb::write_function(&mut head, &library.source, options);
    }
    head
}

impl Snapshot {
    /// Fixes the dataset at this moment. [`Snapshot::run`] writes it.
    ///
    /// # Panics
    /// If another snapshot is under way: see [`super::Persistence::is_walking`].
    pub fn begin(storage: &Storage, exclusive: &mut Exclusive<'_>) -> Snapshot {
        Snapshot::begin_as(storage, exclusive, WriteOptions::default().version, None)
    }

    /// Like [`Snapshot::begin`], for replicas that read this version of the format.
    pub fn begin_for_replicas(storage: &Storage, exclusive: &mut Exclusive<'_>, version: Version) -> Snapshot {
        Snapshot::begin_as(storage, exclusive, version, None)
    }

    /// Like [`Snapshot::begin`], for the base of an append-only file.
    pub fn begin_base(storage: &Storage, exclusive: &mut Exclusive<'_>, base: Base) -> Snapshot {
        Snapshot::begin_as(storage, exclusive, WriteOptions::default().version, Some(base))
    }

    fn begin_as(storage: &Storage, exclusive: &mut Exclusive<'_>, version: Version, base: Option<Base>) -> Snapshot {
        let config = storage.config.load();
        let options = WriteOptions { version, ..write_options(&config) };
        let gauge = &storage.memory.snapshot;
        let pipe = Arc::new(Pipe::new(config.memory.max, Arc::clone(gauge)));
        let progress = Arc::new(Progress { keys_total: storage.keys(), ..Progress::default() });
        let form = Form::new(&storage.published(), options, storage.now().unix, base);
        let sink =
            Collector { pipe: Arc::clone(&pipe), progress: Arc::clone(&progress), form, walked: Mutex::default() };
        let walk = Walk::begin(exclusive, Box::new(sink), Arc::clone(gauge));
        storage.persistence.walking.store(true, Ordering::Release);
        Snapshot {
            walk,
            pipe,
            checksum: options.checksum,
            form,
            head: head(storage, &options, base),
            progress,
            key_delay: config.testing.key_save_delay,
        }
    }

    /// The walk, so that it can be cancelled.
    pub fn walk(&self) -> &Arc<Walk> {
        &self.walk
    }

    pub fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// Makes writers wait while more than `bound` bytes are collected and not taken. After `timeout` the snapshot
    /// fails. With a `timeout` of zero no writer waits, and slow replicas lose the snapshot instead.
    pub fn bound(&mut self, bound: usize, timeout: Duration) {
        self.pipe.set_bound(bound, timeout);
    }

    /// Walks to the end on a separate thread, while `take` gets the file's bytes on this one, piece by piece. The
    /// caller is a quiet member, and `take` may wait for anything but the keyspace. The walk has ended when this
    /// returns, also after an error.
    pub fn run(
        self,
        storage: &Storage,
        member: &mut Member,
        take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let result = std::thread::scope(|scope| {
            let walker = std::thread::Builder::new()
                .name("snapshot".to_owned())
                .spawn_scoped(scope, || self.walk_through(storage, &mut *member));
            let taken = match walker {
                Ok(_) => self.hand_out(take),
                Err(error) => Err(error),
            };
            if taken.is_err() {
                self.walk.cancel();
                self.pipe.close();
            }
            taken
        });
        // The walker has ended. Others may keep the walk, and with it the buffers for writers.
        self.pipe.close();
        member.exclusively(|exclusive| {
            Walk::end(exclusive);
            storage.persistence.walking.store(false, Ordering::Release);
        });
        if self.walk.is_cancelled() && result.is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::Interrupted,
                "the dataset was replaced, or the snapshot is no longer needed",
            ));
        }
        result
    }

    /// Like [`Snapshot::run`], into a file. The walk is ended even if the file could not be created. `check` sees each piece first.
    pub(super) fn run_into(
        self,
        storage: &Storage,
        member: &mut Member,
        mut file: io::Result<Pending>,
        mut check: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Pending> {
        self.run(storage, member, &mut |bytes| {
            check(bytes)?;
            file.as_mut().map_err(|error| io::Error::new(error.kind(), error.to_string()))?.write_all(bytes)
        })?;
        file
    }

    fn hand_out(&self, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut digest = (self.checksum && !self.form.spelled).then(Digest::new);
        let mut yielder = Yielder::begin();
        let mut hand = |bytes: &[u8]| -> io::Result<()> {
            // Long values are split, because the kernel may finish a piece before it lets another thread run.
            for piece in bytes.chunks(PIECE) {
                if let Some(digest) = &mut digest {
                    digest.update(piece);
                }
                take(piece)?;
                yielder.take();
            }
            Ok(())
        };
        hand(&self.head)?;
        loop {
            match self.pipe.take()? {
                Taken::Pieces(pieces) => {
                    for piece in &pieces {
                        hand(piece)?;
                    }
                }
                Taken::Frozen(entry) => self.form.write_frozen(&entry, &mut hand)?,
                Taken::End => break,
            }
        }
        if self.walk.is_cancelled() || self.form.spelled {
            // A cancelled snapshot gets no end, so it can't be mistaken for a complete one.
            return Ok(());
        }
        let mut tail = Vec::new();
        rdb::write_end(&mut tail, digest);
        take(&tail)
    }

    /// The work of the walking thread.
    fn walk_through(&self, storage: &Storage, member: &mut Member) {
        let scope = storage.published().scope(storage.now().unix, Rng::new(0));
        let bite = if self.key_delay.is_zero() { entries_in_batch(storage, BITE) } else { 1 };
        let mut yielder = Yielder::begin();
        loop {
            storage.replog.provide();
            if !self.pipe.await_room() || storage.stopping.load(Ordering::Acquire) {
                self.walk.cancel();
            }
            member.enter();
            let step = self.walk.step(member, &scope, bite);
            member.leave();
            if step != Step::More {
                return self.pipe.complete();
            }
            yielder.take();
            if !self.key_delay.is_zero() {
                delay(self.key_delay, || self.walk.is_cancelled() || storage.stopping.load(Ordering::Acquire));
            }
        }
    }
}

/// An RDB file with the function libraries and no keys, for replicas that read this version of the format.
pub fn without_keys(storage: &Storage, version: Version) -> Vec<u8> {
    let options = WriteOptions { version, ..write_options(&storage.config.load()) };
    let mut bytes = preamble(storage, &options, false);
    let mut digest = options.checksum.then(Digest::new);
    if let Some(digest) = &mut digest {
        digest.update(&bytes);
    }
    rdb::write_end(&mut bytes, digest);
    bytes
}

/// Writes the whole dataset to a file at once, with exclusive access. `base` is the format for a base of the append-only file; `None` for
/// an RDB file.
pub(super) fn write_file(
    storage: &Storage,
    exclusive: &mut Exclusive<'_>,
    file: Pending,
    base: Option<Base>,
) -> io::Result<()> {
    let mut file = io::BufWriter::with_capacity(1 << 20, file);
    write_exclusively(storage, exclusive, &mut file, base)?;
    file.into_inner().map_err(io::IntoInnerError::into_error)?.finish()
}

/// Like [`write_file`], for any output.
pub(super) fn write_exclusively(
    storage: &Storage,
    exclusive: &mut Exclusive<'_>,
    output: &mut dyn Write,
    base: Option<Base>,
) -> io::Result<()> {
    let config = storage.config.load();
    let options = write_options(&config);
    let pause = config.testing.key_save_delay;
    let mut digest = options.checksum.then(Digest::new);
    let mut pieces = PieceOutput::new(|bytes: &[u8]| {
        if let Some(digest) = &mut digest {
            digest.update(bytes);
        }
        process::extend_timeout();
        output.write_all(bytes)
    });
    exclusive.drop_drafts();
    pieces.take_all(&mut head(storage, &options, base))?;
    let published = storage.published();
    let scope = published.scope(storage.now().unix, Rng::new(0));
    let form = Form::new(&published, options, scope.now, base);
    let mut bytes = Vec::new();
    let batch = entries_in_batch(storage, 1024);
    for number in 0..storage.space.databases() as u16 {
        let db = Db(number);
        let mut selected = None;
        let mut cursor = 0;
        loop {
            cursor = exclusive.view(&scope).scan_raw(db, cursor, batch, |entry| {
                form.append(&mut bytes, &mut selected, db, entry, &mut |bytes| pieces.take_piece(bytes));
                if !pause.is_zero() {
                    delay(pause, || storage.stopping.load(Ordering::Acquire));
                }
            });
            pieces.take_all(&mut bytes)?;
            if cursor == 0 {
                break;
            }
        }
    }
    drop(pieces);
    if form.spelled {
        return Ok(());
    }
    rdb::write_end(&mut bytes, digest);
    output.write_all(&bytes)
}
