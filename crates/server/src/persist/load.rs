//! Reads a snapshot into the keyspace, in batches of entries.
//!
//! Entries are created without any lock, because reading may wait for a disk or a primary. Meanwhile a second thread inserts
//! the full batches under the locks of their slots, one slot after the other.

use std::io::BufRead;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use quorate_formats::rdb::{self, Access, Checksums, Item, ReadOptions, Reader, Sanitize};
use quorate_keyspace::{
    Db, Entry, Exclusive, Expiry, KeyView, Member, Scope, Slot, SlotSet, from_frequency, from_idle_seconds,
};
use quorate_stdx::{Evidence, Lineage, Offset, ReplId, Rng, TermRecord, UnixMs};

use super::delay;
use crate::data::scripts::functions::{self, LibrarySet};
use crate::os::log;
use crate::os::process::Yielder;
use crate::persist::Storage;
use crate::persist::tail::Tail;

/// Entries that are inserted together.
const BATCH: usize = 1024;
/// Most batches that wait for the inserting thread.
const BATCHES_AHEAD: usize = 8;

/// Most empty keys that the log names; there may be millions.
const EMPTY_KEYS_NAMED: u64 = 10;

/// The content of a snapshot, apart from its entries.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Loaded {
    pub keys: u64,
    /// Number of expired keys that were left out.
    pub expired: u64,
    /// The same keys by name, if the snapshot belongs to a history. Replicas that continue it must delete them.
    pub left_out: Vec<(Db, Box<[u8]>)>,
    /// Number of keys that were left out because their value was empty.
    pub empty: u64,
    /// The snapshot's position in a replication history.
    pub replication: Option<(ReplId, Offset)>,
    /// Whether an append-only file proves that position. Only a member of a sync set checks it.
    pub evidence: Evidence,
    /// The lineage that it states.
    pub lineage: Option<Lineage>,
    /// The database in which the stream continues after the snapshot.
    pub stream_db: u16,
    /// The version of Redis or Valkey that the snapshot names as its writer.
    pub writer: String,
    /// When the snapshot was written, if it says so.
    pub created: Option<UnixMs>,
    /// Length of the snapshot in bytes.
    pub bytes: u64,
    /// The last bytes of the history before that position, as far as they are known.
    pub tail: Tail,
    /// The snapshot's function libraries. The caller decides whether to use them.
    pub libraries: LibrarySet,
    /// The open records of transactions over shards.
    pub records: Vec<quorate_txn::Record>,
    pub shares: Vec<quorate_gateway::ShareRecord>,
    pub journal: quorate_journal::LogState,
}

impl Loaded {
    pub(super) fn record_term(&mut self, record: TermRecord) {
        if let Some(lineage) = &mut self.lineage {
            lineage.record_term(record);
        }
    }
}

/// Why a snapshot could not be loaded. Entries that were inserted before the error remain.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It is not a valid snapshot, or can't be read.
    #[error(transparent)]
    Rdb(#[from] rdb::Error),
    /// It uses a database that does not exist; see `databases`.
    #[error(
        "byte {at}: database {number} does not exist, because 'databases' (in a cluster, 'cluster-databases') is {databases}"
    )]
    Database {
        /// Offset where this was found.
        at: u64,
        /// Number of the database.
        number: u32,
        /// Number of databases that exist.
        databases: usize,
    },
    /// A key already exists.
    #[error("byte {at}: the key '{key}' already exists")]
    Duplicate {
        /// Offset of the key, or up to a batch of entries after it.
        at: u64,
        /// The key's name.
        key: String,
    },
    /// A function library can't be loaded.
    #[error("byte {at}: {why}")]
    Function {
        /// Offset of the library.
        at: u64,
        /// The error.
        why: String,
    },
    /// It does not end as its primary has announced.
    #[error("byte {at}: {why}")]
    End {
        /// Offset where it ended.
        at: u64,
        /// The error.
        why: String,
    },
    #[error("can't start a thread: {0}. Raise the limit on processes")]
    Thread(std::io::Error),
    /// The server is stopping.
    #[error("the server is shutting down")]
    Stopping,
}

/// The treatment of keys and libraries that already exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// Fail: no server writes a key twice.
    Refuse,
    /// Replace them.
    Replace,
}

/// The access that loading has to the keyspace.
pub(super) enum Place<'a, 'b> {
    /// As a member, which is quiet.
    Member(&'a mut Member),
    Exclusive(&'a mut Exclusive<'b>),
}

/// Loads a snapshot into a keyspace that no other thread writes to. `drop_expired` leaves out expired keys; a replica
/// keeps them until its primary removes them. The member is quiet.
pub fn load<R: BufRead>(
    storage: &Storage,
    member: &mut Member,
    input: R,
    drop_expired: bool,
) -> Result<Loaded, LoadError> {
    let (sender, batches) = sync_channel(BATCHES_AHEAD);
    let insert_all = move || {
        let mut inserter = Inserter::new(storage, Conflict::Refuse);
        for batch in batches {
            inserter.insert(member, batch)?;
        }
        Ok(())
    };
    std::thread::scope(move |scope| {
        let thread = std::thread::Builder::new().name("load-insert".to_owned()).spawn_scoped(scope, insert_all);
        let thread = thread.map_err(LoadError::Thread)?;
        // That thread ends early only with an error, which replaces this one.
        let send = move |batch| sender.send(batch).map_err(|_| LoadError::Stopping);
        let loaded = Loader::new(storage, Conflict::Refuse, send).run(input, drop_expired);
        thread.join().expect("a panic ends the process").and(loaded)
    })
}

/// Like [`load`], with exclusive access. It adds to the existing `libraries`.
pub fn load_exclusively<R: BufRead>(
    storage: &Storage,
    exclusive: &mut Exclusive<'_>,
    input: R,
    drop_expired: bool,
    conflict: Conflict,
    libraries: LibrarySet,
) -> Result<Loaded, LoadError> {
    let inserter = Inserter::new(storage, conflict);
    let mut loader = Loader::new(storage, conflict, |batch| inserter.insert_exclusively(exclusive, batch));
    loader.loaded.libraries = libraries;
    loader.run(input, drop_expired)
}

struct Loader<'a, F> {
    storage: &'a Storage,
    /// Gets each batch into the keyspace.
    insert: F,
    conflict: Conflict,
    now: UnixMs,
    pause: Duration,
    loaded: Loaded,
    /// The replication ID, until its offset is read.
    history: Option<ReplId>,
    db: Db,
    batch: Vec<Batched>,
}

struct Batch {
    entries: Vec<Batched>,
    /// Offset in the snapshot, for errors.
    at: u64,
}

/// An entry that was read and is not inserted yet.
struct Batched {
    db: Db,
    slot: Slot,
    entry: Entry,
}

impl<'a, F: FnMut(Batch) -> Result<(), LoadError>> Loader<'a, F> {
    fn new(storage: &'a Storage, conflict: Conflict, insert: F) -> Loader<'a, F> {
        Loader {
            storage,
            insert,
            conflict,
            now: storage.now().unix,
            pause: storage.config.load().testing.key_load_delay,
            loaded: Loaded::default(),
            history: None,
            db: Db(0),
            batch: Vec::with_capacity(BATCH),
        }
    }

    fn run<R: BufRead>(mut self, input: R, drop_expired: bool) -> Result<Loaded, LoadError> {
        let storage = self.storage;
        let skip = !storage.config.load().snapshots.checksum || storage.knobs.skip_checksums.load(Ordering::Relaxed);
        let options = ReadOptions {
            limits: storage.published().settings.limits,
            sanitize: Sanitize::No,
            checksums: if skip { Checksums::Ignore } else { Checksums::Verify },
        };
        let mut reader = Reader::new(input, options)?;
        if reader.is_newer() {
            log::warning(&format!(
                "The snapshot has RDB version {}, which is newer than this server. It is loaded if all its types are known",
                reader.version()
            ));
        }
        let mut libraries = functions::Reader::new(functions::options(&storage.config.load()));
        loop {
            let at = reader.position();
            match reader.next()? {
                Item::Aux { key, value } => self.note(&key, &value),
                Item::SelectDb(number) => self.db = self.database(number, at)?,
                // The writes of an open transaction must meet the keys that it has read. So must those of a journal.
                Item::Entry(entry)
                    if drop_expired
                        && self.loaded.records.is_empty()
                        && !self.loaded.journal.has_positions()
                        && entry.expire_at.is_some_and(|at| at <= self.now) =>
                {
                    self.loaded.expired += 1;
                    if self.loaded.replication.is_some() {
                        self.loaded.left_out.push((self.db, entry.key.into()));
                    }
                }
                Item::Entry(entry) => {
                    let slot = Slot::of(entry.key);
                    self.batch.push(Batched { db: self.db, slot, entry: make(entry, self.now) });
                    if self.batch.len() == BATCH || !self.pause.is_zero() {
                        self.put(at)?;
                    }
                }
                Item::EmptyKey { key } => {
                    self.loaded.empty += 1;
                    if self.loaded.empty <= EMPTY_KEYS_NAMED {
                        log::notice(&format!("skipping empty key: {}", key.escape_ascii()));
                    }
                }
                Item::Function(code) => self.take_library(&mut libraries, &code, at)?,
                Item::ModuleAux(module) => log::warning(&format!(
                    "Dropped the data that the module '{module}' has saved beside the keys, such as definitions of \
                     search indexes. Modules are not supported, so keep the original snapshot if you need these data"
                )),
                Item::ResizeDb { .. } => {}
                Item::End { .. } => break,
            }
        }
        if let keys @ 1.. = reader.keys_with_module_data() {
            log::warning(&format!(
                "Dropped the data that modules have attached to {keys} keys. Modules are not supported"
            ));
        }
        self.loaded.bytes = reader.position();
        self.put(self.loaded.bytes)?;
        Ok(self.loaded)
    }

    fn take_library(&mut self, reader: &mut functions::Reader, code: &[u8], at: u64) -> Result<(), LoadError> {
        let failed = |why: String| LoadError::Function { at, why };
        let library = reader.read(code).map_err(|error| failed(error.to_string()))?;
        self.loaded
            .libraries
            .add(library, self.conflict == Conflict::Replace)
            .map_err(|taken| failed(taken.to_string()))
    }

    fn note(&mut self, key: &[u8], value: &[u8]) {
        let number = || std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
        let loaded = &mut self.loaded;
        match key {
            b"redis-ver" | b"valkey-ver" => loaded.writer = String::from_utf8_lossy(value).into_owned(),
            b"ctime" => loaded.created = number().and_then(|s| i64::try_from(s.saturating_mul(1000)).ok()).map(UnixMs),
            b"repl-id" => self.history = ReplId::parse(value),
            b"repl-offset" => {
                if let (Some(id), Some(offset)) = (self.history, number()) {
                    loaded.replication = Some((id, Offset(offset)));
                }
            }
            _ if key == rdb::LINEAGE.as_bytes() => loaded.lineage = Lineage::parse(value),
            _ if key == rdb::TERM.as_bytes() => {
                if let Some(record) = TermRecord::parse(value) {
                    loaded.record_term(record);
                }
            }
            b"quorate-txn" => {
                if let Some(record) = quorate_txn::Record::parse(value) {
                    loaded.records.push(record);
                }
            }
            _ if key == quorate_gateway::ShareRecord::FIELD.as_bytes() => {
                loaded.shares.extend(quorate_gateway::ShareRecord::parse(value));
            }
            _ if key == quorate_journal::Record::FIELD.as_bytes() => {
                if let Some(record) = quorate_journal::Record::parse(value) {
                    loaded.journal.follow(&record);
                }
            }
            b"repl-stream-db" => loaded.stream_db = number().and_then(|n| u16::try_from(n).ok()).unwrap_or(0),
            _ => {}
        }
    }

    fn database(&self, number: u32, at: u64) -> Result<Db, LoadError> {
        let databases = self.storage.space.databases();
        let found = u16::try_from(number).ok().filter(|number| usize::from(*number) < databases);
        found.map(Db).ok_or(LoadError::Database { at, number, databases })
    }

    /// Hands the batch on.
    fn put(&mut self, at: u64) -> Result<(), LoadError> {
        let storage = self.storage;
        self.loaded.keys += self.batch.len() as u64;
        storage.persistence.loading.loaded.store(at, Ordering::Relaxed);
        crate::os::process::extend_timeout();
        if storage.stopping.load(Ordering::Acquire) {
            return Err(LoadError::Stopping);
        }
        if !self.pause.is_zero() {
            delay(self.pause, || storage.stopping.load(Ordering::Acquire));
        }
        let entries = std::mem::replace(&mut self.batch, Vec::with_capacity(BATCH));
        (self.insert)(Batch { entries, at })
    }
}

struct Inserter {
    conflict: Conflict,
    scope: Scope,
    yielder: Yielder,
}

impl Inserter {
    fn new(storage: &Storage, conflict: Conflict) -> Inserter {
        let mut scope = storage.published().scope(storage.now().unix, Rng::new(0));
        scope.expiry = Expiry::Ignore;
        Inserter { conflict, scope, yielder: Yielder::begin() }
    }

    fn insert(&mut self, member: &mut Member, batch: Batch) -> Result<(), LoadError> {
        member.enter();
        let result = self.insert_by_slots(member, batch);
        member.leave();
        self.yielder.take();
        result
    }

    fn insert_by_slots(&self, member: &mut Member, Batch { entries, at }: Batch) -> Result<(), LoadError> {
        let mut entries = entries.into_iter();
        while let Some(&Batched { db, slot, .. }) = entries.as_slice().first() {
            member.pause();
            let mut view = member.view(SlotSet::One(slot), &self.scope);
            // In snapshots that Quorate has written, the entries of a slot are together.
            let together = entries.as_slice().iter().take_while(|next| next.db == db && next.slot == slot).count();
            view.expect(db, slot, together);
            for batched in entries.by_ref().take(together) {
                self.insert_one(&mut view, batched, at)?;
            }
        }
        Ok(())
    }

    fn insert_exclusively(&self, exclusive: &mut Exclusive<'_>, Batch { entries, at }: Batch) -> Result<(), LoadError> {
        let mut view = exclusive.view(&self.scope);
        for batched in entries {
            self.insert_one(&mut view, batched, at)?;
        }
        Ok(())
    }

    fn insert_one(&self, view: &mut KeyView<'_>, Batched { db, entry, .. }: Batched, at: u64) -> Result<(), LoadError> {
        if self.conflict == Conflict::Replace {
            view.insert(db, entry);
            return Ok(());
        }
        let duplicate =
            |entry: Entry| LoadError::Duplicate { at, key: String::from_utf8_lossy(entry.key()).into_owned() };
        view.add(db, entry).map_err(duplicate)
    }
}

fn make(item: rdb::Entry<'_>, now: UnixMs) -> Entry {
    let mut entry = Entry::new(item.key, item.value);
    if let Some(at) = item.expire_at {
        entry.set_expiry(Some(at));
    }
    match item.access {
        Some(Access::Idle { seconds }) => entry.set_access(from_idle_seconds(seconds, now)),
        Some(Access::Frequency(counter)) => entry.set_access(from_frequency(counter, now)),
        None => {}
    }
    entry
}
