//! Runs the requests of an append-only file, as those of our primary's stream are run: no request is refused, no key
//! expires by itself, and no client gets a reply.
//!
//! A transaction counts only if it is complete. One without an end is ignored. A second thread shares the work.

mod runner;
mod second;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::Args;
use quorate_formats::aof::{Annotation, Error, Item, Reader, Request, SELECT, Verifier};
use quorate_formats::rdb;
use quorate_journal::expiry::made_absolute;
use quorate_stdx::{Evidence, Lineage, Offset, ReplId, UnixMs};
use smallvec::SmallVec;

use self::runner::Runner;
use self::second::{Second, confining_slot};
use super::zeros::filled_length;
use crate::data::memory::defrag;
use crate::data::request::ahead::{Ahead, GROUP_REQUESTS, Words};
use crate::data::request::dispatch;
use crate::data::table::Command;
use crate::os::log;
use crate::persist::Storage;
use crate::persist::delay;
use crate::persist::load::{Conflict, LoadError, Loaded, Place, load, load_exclusively};
use crate::persist::tail::Tail;

/// Requests between two checks for other work.
const BITE: u64 = 512;

/// Why a file could not be loaded.
#[derive(Debug)]
pub enum Trouble {
    /// The file ends too early.
    Truncated {
        /// Offset where the last complete request or transaction ends.
        valid: u64,
        /// Whether it ends within a transaction.
        in_transaction: bool,
    },
    /// Zeros follow the file's last request, which is complete.
    Zeros {
        /// Offset of the first one.
        start: u64,
    },
    /// The file's format is invalid.
    Malformed {
        /// Offset of the error.
        at: u64,
        /// The element that should have been there.
        expected: &'static str,
    },
    /// The file contains this unknown command.
    Unknown(String),
    /// A request fails because a limit is lower than when it was logged. The text has the error.
    BeyondLimit(String),
    /// The snapshot at its beginning can't be loaded.
    Snapshot(LoadError),
    /// The file can't be read.
    Io(io::Error),
    /// The server is stopping.
    Stopping,
}

/// Whether another server has written this request: its SELECT is spelled differently. See [`quorate_formats::aof`].
fn is_foreign(request: Request<'_>) -> bool {
    request.words().next().is_some_and(|word| word.eq_ignore_ascii_case(SELECT) && word != SELECT)
}

impl Trouble {
    /// Translates `error`. The last complete request or transaction ends at `valid`.
    fn of(error: Error, valid: u64, in_transaction: bool) -> Trouble {
        match error {
            Error::Truncated { .. } => Trouble::Truncated { valid, in_transaction },
            Error::Malformed { at, expected } => Trouble::Malformed { at, expected },
            Error::Io { source, .. } => Trouble::Io(source),
        }
    }
}

/// Is called often while files are read. Its error ends the work.
pub type Watch<'a> = &'a dyn Fn() -> io::Result<()>;

/// A file that calls a [`Watch`] before each read.
pub(super) struct Watched<'a> {
    file: File,
    watch: Watch<'a>,
}

impl<'a> Watched<'a> {
    pub(super) fn open(path: &Path, watch: Watch<'a>) -> io::Result<BufReader<Watched<'a>>> {
        Ok(BufReader::with_capacity(1 << 20, Watched { file: File::open(path)?, watch }))
    }
}

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (self.watch)()?;
        self.file.read(buffer)
    }
}

/// Loads files, one after the other.
pub struct Player<'a, 'b> {
    storage: &'a Arc<Storage>,
    place: Place<'a, 'b>,
    watch: Watch<'a>,
    /// `None` without `sync-replication`.
    verifier: Option<Verifier>,
    runner: Runner<'a>,
    /// Set while a member of the keyspace plays requests.
    second: Option<Second>,
    /// The end of the second in the file's last timestamp. Redis 6 sends its replicas expiry times that count from then.
    arrived_at: Option<UnixMs>,
    ahead: Ahead,
    pause: Duration,
    /// Bytes of the history's end to keep for the backlog.
    backlog: usize,
    /// The snapshot that the files begin with. Its position and its database move on with each complete request.
    loaded: Loaded,
    /// The last bytes of the history.
    tail: Tail,
    /// The end of the last write in that history.
    written: Offset,
    /// Bytes read from all files.
    read: u64,
}

impl<'a, 'b> Player<'a, 'b> {
    /// Creates an internal client that will run the requests.
    pub(super) fn new(
        storage: &'a Arc<Storage>,
        place: Place<'a, 'b>,
        watch: Watch<'a>,
        backlog: u64,
    ) -> io::Result<Player<'a, 'b>> {
        Ok(Player {
            storage,
            place,
            watch,
            verifier: storage.commit_point.is_on().then(Verifier::default),
            runner: Runner::new(storage)?,
            second: None,
            arrived_at: None,
            ahead: Ahead::default(),
            pause: storage.config.load().testing.key_load_delay,
            backlog: usize::try_from(backlog).unwrap_or(usize::MAX),
            loaded: Loaded::default(),
            tail: Tail::default(),
            written: Offset(0),
            read: 0,
        })
    }

    /// Ends loading, and returns its result.
    pub(super) fn finish(mut self) -> Loaded {
        self.loaded.evidence = self.verifier.as_ref().map_or(Evidence::Proven, Verifier::evidence);
        match self.loaded.evidence {
            Evidence::Proven => {}
            Evidence::Missing => {
                log::notice("A part of the append-only file has no checksum, so a full sync may follow")
            }
            Evidence::Contradicted => log::warning(
                "The append-only file does not match its checksums, so a full sync follows. If nobody has edited it, check the disk",
            ),
        }
        if let Some((_, end)) = self.loaded.replication {
            self.loaded.tail = self.tail;
            if let Some(lineage) = &mut self.loaded.lineage {
                lineage.advance(end, self.written);
            }
        }
        self.loaded
    }

    /// Loads one file, a base or an increment.
    ///
    /// # Errors
    /// The file can't be loaded completely. The part before the error is in the keyspace.
    pub fn play(&mut self, path: &Path, is_base: bool) -> Result<(), Trouble> {
        let mut input = Watched::open(path, self.watch).map_err(Trouble::Io)?;
        let before = self.read;
        self.arrived_at = None;
        let mut at = 0;
        if is_base && rdb::has_magic(input.fill_buf().map_err(Trouble::Io)?) {
            log::notice("Reading RDB base file on AOF loading...");
            at = self.play_snapshot(&mut input)?;
            if !input.fill_buf().map_err(Trouble::Io)?.is_empty() {
                log::notice("Reading the remaining AOF tail...");
                // The offsets of these requests in the snapshot's history are unknown.
                self.loaded.replication = None;
                self.loaded.lineage = None;
            }
            if let (Some(verifier), Some((_, offset))) = (&mut self.verifier, self.loaded.replication) {
                *verifier = Verifier::new(offset);
            }
        } else if is_base && path.to_string_lossy().ends_with(".base.rdb") {
            // An empty file would pass for a log without requests.
            let why = "it is no snapshot. Restore it, or move its directory away so that a replica gets all data again";
            return Err(Trouble::Io(std::io::Error::other(why)));
        }
        self.runner.restart_in(quorate_keyspace::Db(0));
        let file = &input.get_ref().file;
        let length = file.metadata().map_err(Trouble::Io)?.len();
        let filled = if is_base { length } else { filled_length(file, length).map_err(Trouble::Io)? };
        let result = self.play_requests(input.take(filled - at), at, is_base);
        self.read = before + length;
        result.and(if filled < length { Err(Trouble::Zeros { start: filled }) } else { Ok(()) })
    }

    /// Loads the snapshot at the beginning of a file. Returns its length in bytes.
    fn play_snapshot(&mut self, input: &mut impl BufRead) -> Result<u64, Trouble> {
        let storage = self.storage;
        // Expired keys are loaded too: later requests may use them, and remove them.
        let loaded = match &mut self.place {
            Place::Member(member) => load(storage, member, &mut *input, false),
            Place::Exclusive(exclusive) => {
                load_exclusively(storage, exclusive, &mut *input, false, Conflict::Refuse, Default::default())
            }
        };
        let loaded = loaded.map_err(Trouble::Snapshot)?;
        storage.libraries.set(loaded.libraries.clone());
        storage.replace_records(&loaded.records, &loaded.shares, loaded.journal.clone());
        self.loaded = loaded;
        Ok(self.loaded.bytes)
    }

    fn play_requests(&mut self, input: io::Take<impl Read>, at: u64, is_base: bool) -> Result<(), Trouble> {
        // Earlier requests would leave the backlog again.
        let kept_from = (at + input.limit()).saturating_sub(self.backlog as u64);
        let mut reader = Reader::new(BufReader::with_capacity(1 << 16, input), at);
        self.keep(self.loaded.replication, &[], 0);
        std::thread::scope(|scope| {
            if let Place::Member(_) = self.place {
                self.second = Some(Second::start(scope, self.storage).map_err(Trouble::Io)?);
            }
            self.enter();
            let result = self.play_items(&mut reader, kept_from, is_base);
            // The requests before an incomplete end count, and their trouble is the earlier one.
            let finished = self.await_second();
            self.leave();
            self.second = None;
            finished.and(result)
        })
    }

    /// Plays the rest of a file. Requests that end after byte `kept_from` also fill the backlog.
    fn play_items(
        &mut self,
        reader: &mut Reader<BufReader<impl Read>>,
        kept_from: u64,
        is_base: bool,
    ) -> Result<(), Trouble> {
        let at = reader.position();
        // End of the last complete request or transaction.
        let mut valid = at;
        let mut position = self.loaded.replication;
        let mut written = self.written;
        let mut count = 0u64;
        // The requests since then.
        let mut fresh: Vec<u8> = Vec::new();
        let mut next_settling = at;
        loop {
            if count.is_multiple_of(GROUP_REQUESTS as u64) {
                self.prefetch(reader.input().buffer());
            }
            let in_transaction = self.runner.is_in_transaction();
            let item = match reader.next() {
                Ok(Some(item)) => item,
                Ok(None) if in_transaction => return Err(Trouble::Truncated { valid, in_transaction }),
                Ok(None) => return Ok(()),
                Err(error) => return Err(Trouble::of(error, valid, in_transaction)),
            };
            if !is_base && let Some(verifier) = &mut self.verifier {
                verifier.add(item);
            }
            match item {
                Item::Annotation(Annotation::Position(id, offset)) => {
                    // A history that continues another one at the same offset has the same bytes before it.
                    if position.is_none_or(|(_, before)| before != offset) {
                        self.tail.clear();
                        fresh.clear();
                    }
                    position = Some((id, offset));
                    self.adopt(reader.take_lineage(), &mut written);
                }
                Item::Annotation(Annotation::Skipped(bytes)) => {
                    self.tail.skip(bytes, if valid > kept_from { self.backlog } else { 0 });
                    advance(&mut position, bytes);
                }
                Item::Annotation(other) => self.note(other),
                Item::Request(request) => {
                    if !is_base {
                        self.count(request, &mut position, &mut written);
                        fresh.extend_from_slice(request.bytes());
                    }
                    self.run(request)?;
                }
            }
            if !self.runner.is_in_transaction() {
                valid = reader.position();
                self.written = written;
                self.keep(position, &fresh, if valid > kept_from { self.backlog } else { 0 });
                fresh.clear();
                if reader.position() > at {
                    self.loaded.stream_db = self.runner.db().0;
                }
            }
            if reader.position() >= next_settling {
                next_settling = reader.position().saturating_add(self.settle_memory());
            }
            count += 1;
            if count.is_multiple_of(BITE) || !self.pause.is_zero() {
                self.look_around(reader.position())?;
            }
        }
    }

    /// Takes an annotation that doesn't move the position.
    fn note(&mut self, annotation: Annotation) {
        match annotation {
            Annotation::Time(second) => self.note_time(second),
            Annotation::Term(record) => self.loaded.record_term(record),
            _ => {}
        }
    }

    fn note_time(&mut self, second: i64) {
        let end = UnixMs(second.saturating_add(1).saturating_mul(1000));
        self.arrived_at = Some(end.min(self.runner.now.unix));
    }

    /// An earlier release states no lineage with a position. Then the last one no longer fits, and is discarded after the replay.
    fn adopt(&mut self, stated: Option<Lineage>, written: &mut Offset) {
        if stated.is_some() {
            self.loaded.lineage = stated;
            *written = Offset(0);
        }
    }

    /// Moves the position past a request of an increment.
    fn count(&mut self, request: Request<'_>, position: &mut Option<(ReplId, Offset)>, written: &mut Offset) {
        *position = position.filter(|_| !is_foreign(request));
        advance(position, request.bytes().len() as u64);
        match position {
            Some((_, end)) if !request.is("select") => *written = *end,
            Some(_) => {}
            None => self.loaded.lineage = None,
        }
    }

    /// Adds complete requests to the tail, which keeps `most` bytes. They end at `position`.
    fn keep(&mut self, position: Option<(ReplId, Offset)>, requests: &[u8], most: usize) {
        self.loaded.replication = position;
        if !requests.is_empty() {
            self.tail.append(requests, most);
        }
        if let Some((_, end)) = position {
            self.tail.note_database(end, self.runner.db());
        }
    }

    /// Prefetches the keys of the next requests.
    fn prefetch(&mut self, input: &[u8]) {
        let Place::Member(member) = &self.place else { return };
        self.ahead.clear();
        let is_ours =
            |place: &quorate_keyspace::Place| !self.second.as_ref().is_some_and(|second| second.has(place.slot));
        self.ahead.find(self.runner.db(), input, 0, |place| {
            if is_ours(&place) {
                member.prefetch_slot(place);
            }
        });
        let places: SmallVec<_, GROUP_REQUESTS> = self.ahead.places().iter().copied().filter(is_ours).collect();
        member.prefetch_keys(&places);
    }

    fn enter(&mut self) {
        if let Place::Member(member) = &mut self.place {
            member.enter();
        }
    }

    fn leave(&mut self) {
        if let Place::Member(member) = &mut self.place {
            member.leave();
        }
    }

    /// Waits until the resident memory fits `maxmemory`. Returns the bytes of requests after which to call it again.
    fn settle_memory(&mut self) -> u64 {
        // No other thread can move entries during exclusive access.
        let Place::Member(member) = &mut self.place else { return u64::MAX };
        member.leave();
        let bytes = defrag::settle(self.storage);
        member.enter();
        bytes
    }

    /// Updates the progress, lets other threads have their turn, and checks whether the server is stopping.
    fn look_around(&mut self, at: u64) -> Result<(), Trouble> {
        self.storage.persistence.loading.loaded.store(self.read + at, Ordering::Relaxed);
        crate::os::process::extend_timeout();
        let stops = || self.storage.stopping.load(Ordering::Acquire);
        if let Place::Member(member) = &mut self.place {
            member.pause();
        }
        if !self.pause.is_zero() {
            self.leave();
            delay(self.pause, stops);
            self.enter();
        }
        (self.watch)().map_err(Trouble::Io)?;
        self.runner.now = self.storage.now();
        if stops() { Err(Trouble::Stopping) } else { Ok(()) }
    }

    fn run(&mut self, request: Request<'_>) -> Result<(), Trouble> {
        let words: Words<'_> = request.words().collect();
        if let Some(wrapped) = quorate_commands::file_only_request(&words) {
            return match Reader::new(wrapped, 0).next() {
                Ok(Some(Item::Request(inner))) => self.run_words(&inner.words().collect::<Vec<_>>(), inner.bytes()),
                _ => Ok(()),
            };
        }
        self.run_words(&words, request.bytes())
    }

    fn run_words(&mut self, words: &[&[u8]], request: &[u8]) -> Result<(), Trouble> {
        let args = Args::new(words);
        let command = match dispatch::resolve(args) {
            Ok(command) => command,
            Err(_) if dispatch::is_known(args) => {
                // The command doesn't exist in this form, so the request never changed anything.
                return Ok(());
            }
            Err(_) => return Err(Trouble::Unknown(String::from_utf8_lossy(words[0]).into_owned())),
        };
        // Without a position, another server may have added the request long after the timestamp.
        if let Some(arrived_at) = self.arrived_at
            && self.loaded.replication.is_some()
            && let Some(changed) = made_absolute(&command.full_name, words, arrived_at)
        {
            let words = Vec::from_iter(changed.iter().map(Vec::as_slice));
            let mut request = Vec::new();
            quorate_resp::encode_request(&mut request, &words);
            return self.run_words(&words, &request);
        }
        let is_taken = self.offer_to_second(command, words, request)?;
        if is_taken { Ok(()) } else { self.runner.run(&mut self.place, command, words) }
    }

    /// Returns whether the second thread takes a request. Otherwise this thread may run it now.
    fn offer_to_second(&mut self, command: &Command, words: &[&[u8]], request: &[u8]) -> Result<bool, Trouble> {
        let (Some(second), Place::Member(member)) = (&mut self.second, &mut self.place) else { return Ok(false) };
        // A receipt touches no key, and precedes each write of a proxy.
        if quorate_gateway::follows_record(words).is_some() {
            return Ok(false);
        }
        match confining_slot(command, Args::new(words), request) {
            Some(slot) if !self.runner.is_in_transaction() => second.offer(member, self.runner.db(), slot, request),
            _ => second.finish(member).map(|()| false),
        }
    }

    fn await_second(&mut self) -> Result<(), Trouble> {
        match (&mut self.second, &mut self.place) {
            (Some(second), Place::Member(member)) => second.finish(member),
            _ => Ok(()),
        }
    }
}

fn advance(position: &mut Option<(ReplId, Offset)>, bytes: u64) {
    if let Some((_, offset)) = position {
        offset.0 = offset.0.saturating_add(bytes);
    }
}
