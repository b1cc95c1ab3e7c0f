//! Follows one primary as a replica does: PSYNC, a snapshot if there is no other way, and then the stream.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use crossbeam_channel::{Receiver, Sender};
use quorate_access::{Closer, refusal};
use quorate_formats::rdb::{self, Item, ReadOptions, Sanitize};
use quorate_gateway::ShareRecord;
use quorate_journal::{
    Answer, Candidate, Details, Event, Inheritance, Mark, Op, Place, Primary, Record, Registration, Snapshot,
};
use quorate_resp::encode_request;
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Lineage, Offset, ReplId, Slots};
use quorate_tls::Connection;
use quorate_topology::Info;

use super::copy::{Copier, PIECE_BYTES, snapshot_error};
use super::decoder::{Decoder, SourceKind};
use super::poller::{Poller, Question};
use super::records::ops_of;
use crate::connection::bytes;
use crate::deployment::{Deployment, Facts, branches_in};
use crate::process::spawn;
use crate::timing::{HEARTBEAT, LastingError, POLL_INTERVAL, SILENCE_LIMIT, TIMEOUT, pause};

/// Bytes to read at a time.
const READ_BYTES: usize = 256 << 10;
const MAX_LINE_BYTES: u64 = 1024;
/// Offset 0 keeps a server without `capa journal` from counting us for WAIT.
const ACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n";

const UNREADABLE_REMEDY: &str = "Stop such writes, and delete their keys. A new copy is tried within ten minutes";

pub(super) enum News {
    Connected(Closer),
    /// The follower goes on when the driver answers.
    Candidate(Box<Candidate>, Sender<()>),
    Continued(ReplId),
    Snapshot(Box<Snapshot>),
    Keys(Vec<Op>),
    Copied,
    Events(Vec<Event>),
    /// The stream has changed a function library.
    Functions,
    Answer(Box<Answer>),
    /// It precedes `Unreadable` if the unknown command may have removed all keys.
    UnknownFlush,
    /// Only a new copy gets past this part of the stream.
    Unreadable(anyhow::Error),
    Failed(anyhow::Error),
}

pub(super) type Tell = Arc<dyn Fn(News) -> Result<()> + Send + Sync>;

pub(super) struct Follower {
    pub(super) source: Arc<Deployment>,
    pub(super) primary: Arc<Facts>,
    pub(super) registration: Registration,
    pub(super) skips_copy: bool,
    /// That of the spool.
    pub(super) directory: PathBuf,
    pub(super) tell: Tell,
}

/// Runs `work` on a thread of its own, and tells its error.
fn start_thread(tell: Tell, work: impl FnOnce() -> Result<()> + Send + 'static) {
    spawn(move || {
        if let Err(error) = work() {
            // If the driver is gone, nobody needs the error.
            let _ = tell(News::Failed(error));
        }
    });
}

pub(super) fn start(follower: Follower, place: Option<Place>, questions: Receiver<Question>) {
    start_thread(Arc::clone(&follower.tell), move || follower.run(place, questions));
}

impl Follower {
    fn run(&self, place: Option<Place>, questions: Receiver<Question>) -> Result<()> {
        // A wrong role or a missing right must show before the primary takes a snapshot.
        let probe = Poller::connect(&self.source, &self.primary, &self.tell)?.probe()?;
        let mut connection = self.source.connect(&self.primary, TIMEOUT)?;
        (self.tell)(News::Connected(connection.closer()?))?;
        let Details { leaving_slots, inherited, renamed } = Follower::read_details(&self.primary, &mut connection)?;
        let mut candidate =
            Candidate { leaving_slots, inherited, ..self.identify(&mut connection, probe.service.serves)? };
        if place.is_none() {
            candidate.migrations = self.read_migrations()?;
        }
        let (admit, admitted) = crossbeam_channel::bounded(1);
        (self.tell)(News::Candidate(Box::new(candidate.clone()), admit))?;
        admitted.recv()?;
        if probe.logs_owned_slots {
            candidate.primary.slots = Slots::none();
        }
        let connection = self.ask_for_stream(connection, place)?;
        let mut input = BufReader::with_capacity(READ_BYTES, connection);
        let address = &self.primary.address;
        let answer = read_line(&mut input).context("PSYNC got no answer")?;
        let history = |word: &str| ReplId::parse(word.as_bytes()).context("PSYNC names an invalid replication ID");
        let words = Vec::from_iter(answer.split(' '));
        let place = match (words.as_slice(), place) {
            (["+CONTINUE", history_id], Some(place)) => {
                (self.tell)(News::Continued(history(history_id)?))?;
                Place { history: history(history_id)?, ..place }
            }
            (["+FULLRESYNC", history_id, offset], _) => {
                let place = Place { history: history(history_id)?, offset: Offset(offset.parse()?), db: 0 };
                self.read_snapshot(&mut input, place, candidate).with_context(|| format!("can't copy {address}"))?
            }
            _ => {
                return Err(refusal(
                    &format!("{address} answers"),
                    answer.trim_start_matches('-'),
                    self.source.login.variable,
                ));
            }
        };
        let source = Arc::clone(&self.source);
        let primary = Arc::clone(&self.primary);
        let tell = Arc::clone(&self.tell);
        start_thread(Arc::clone(&tell), move || {
            Poller::connect(&source, &primary, &tell)?.run(place.history, &questions, &tell)
        });
        let is_clustered = self.primary.cluster.is_some();
        let kind = SourceKind { is_clustered, has_few_derivations: self.primary.has_journal_command };
        let decoder = Decoder::new(place, kind, renamed);
        self.follow_stream(input, decoder).with_context(|| format!("the stream of {address} has ended"))
    }

    fn read_migrations(&self) -> Result<Vec<Inheritance>> {
        let mut migrations = Vec::new();
        for other in self.source.primaries() {
            if self.primary.has_journal_command && other.run_id != self.primary.run_id && !other.slots.is_empty() {
                let mut connection = self.source.connect(&other, SILENCE_LIMIT)?;
                migrations.extend(Follower::read_details(&other, &mut connection)?.inherited);
            }
        }
        Ok(migrations)
    }

    fn read_details(primary: &Facts, connection: &mut quorate_access::Connection) -> Result<Details> {
        if !primary.has_journal_command {
            return Ok(Details::default());
        }
        let reply = connection.ask(&["JOURNAL", "POLL", "DETAILS"])?;
        // Version 0.2.0 takes no argument.
        if reply.error().is_some_and(|error| error.starts_with("ERR wrong number")) {
            return Ok(Details::default());
        }
        Details::decode(&bytes(connection.require_success(reply)?)).context("JOURNAL POLL has an unknown form")
    }

    /// Asks on the connection of the stream, because the address may lead to another server at any moment.
    fn identify(&self, connection: &mut quorate_access::Connection, slots: Slots) -> Result<Candidate> {
        let info = Info::read(&connection.call(&["INFO"])?);
        let is_same = ["run_id", "master_replid"].iter().all(|field| info.get(field) == self.primary.info.get(field));
        ensure!(is_same && info.is_primary(), "{} has another role or process now", connection.address);
        let is_original = !self.primary.has_journal_command && info.says("total_net_repl_input_bytes", "0");
        let process = if is_original { ReplId::parse(self.primary.run_id.as_bytes()) } else { None };
        let primary = Primary { slots, branches: branches_in(&info) };
        Ok(Candidate { primary, process, neighbours: self.source.neighbours_of(&self.primary), ..Candidate::default() })
    }

    fn ask_for_stream(&self, mut connection: quorate_access::Connection, place: Option<Place>) -> Result<Connection> {
        if self.primary.has_journal_command {
            self.source.register_at(&mut connection, &self.registration)?;
        }
        connection.call(&["REPLCONF", "capa", "eof", "capa", "psync2", "capa", "journal"])?;
        // Valkey chooses the format of its snapshot by this. Redis refuses it.
        connection.ask(&["REPLCONF", "version", "9.0.0"])?;
        if self.skips_copy {
            connection.call(&["REPLCONF", "rdb-filter-only", "functions"])?;
        }
        let history_id = place.map_or("?".to_owned(), |place| place.history.to_string());
        let next_offset = place.map_or(-1, |place| place.offset.0 as i64 + 1);
        let mut request = Vec::new();
        let mut connection = connection.client.into_connection();
        encode_request(&mut request, &["PSYNC", &history_id, &next_offset.to_string()]);
        connection.write_all(&request)?;
        Ok(connection)
    }

    /// Reads the snapshot. Returns the place at which the stream begins.
    fn read_snapshot(&self, input: &mut impl BufRead, mut place: Place, mut candidate: Candidate) -> Result<Place> {
        let framing = read_line(input)?;
        ensure!(framing.starts_with('$'), "it answers {framing}");
        let options = ReadOptions { sanitize: Sanitize::No, ..ReadOptions::default() };
        let mut reader = rdb::Reader::new(&mut *input, options).map_err(snapshot_error)?.in_pieces(PIECE_BYTES);
        let mut last_write = None;
        let mut ledger = Vec::new();
        let mut item = reader.next().map_err(snapshot_error)?;
        while let Item::Aux { key, value } = item {
            match Op::of_record(&value) {
                Some(Op::Owns(slots)) => candidate.primary.slots = slots,
                None if key == b"quorate-lineage" => last_write = Lineage::parse(&value).and_then(|it| it.last_write()),
                None if key == b"repl-stream-db" => place.db = String::from_utf8_lossy(&value).parse().unwrap_or(0),
                Some(record) => ledger.push(record),
                None if key == ShareRecord::FIELD.as_bytes() => ledger.extend(ops_of(&value)),
                None => {
                    if let Some(Record::Inherit { inheritance }) = Record::parse(&value) {
                        candidate.inherited.push(inheritance);
                    }
                }
            }
            item = reader.next().map_err(snapshot_error)?;
        }
        let last_write = last_write.map(|(history, offset)| Mark { history, offset });
        candidate.neighbours = self.source.neighbours_of(&self.primary);
        let key_count = if self.skips_copy { None } else { Some(self.primary.info.keys()) };
        (self.tell)(News::Snapshot(Box::new(Snapshot { place, last_write, candidate, ledger, key_count })))?;
        let mut copier = Copier::new(&self.directory, |writes| (self.tell)(News::Keys(writes)));
        while !matches!(item, Item::End { .. }) {
            copier.add(item)?;
            copier.add_pieces(&mut reader)?;
            item = reader.next().map_err(snapshot_error)?;
        }
        if let Some(mark) = framing.strip_prefix("$EOF:") {
            input.read_exact(&mut vec![0; mark.len()])?;
        }
        copier.finish()?;
        (self.tell)(News::Copied)?;
        Ok(place)
    }

    fn follow_stream(&self, input: BufReader<Connection>, mut decoder: Decoder) -> Result<()> {
        let mut piece = input.buffer().to_vec();
        let mut read_bytes = input.buffer().len();
        let mut connection = input.into_inner();
        let mut acknowledged_at: Option<Instant> = None;
        let mut heard_at = Instant::now();
        piece.resize(READ_BYTES, 0);
        loop {
            if acknowledged_at.is_none_or(|at| at.elapsed() >= HEARTBEAT) {
                connection.write_all(ACK)?;
                acknowledged_at = Some(Instant::now());
            }
            let events = match decoder.read(&piece[..read_bytes], self.source.time()) {
                Ok(events) => events,
                Err(why) => {
                    if decoder.may_have_flushed {
                        (self.tell)(News::UnknownFlush)?;
                    }
                    let error = LastingError(format!("{} has sent {why}. {UNREADABLE_REMEDY}", self.primary.address));
                    (self.tell)(News::Unreadable(error.into()))?;
                    return Ok(());
                }
            };
            if decoder.is_ack_wanted && !self.primary.has_journal_command {
                decoder.is_ack_wanted = false;
                self.source.refresh_topology_soon();
            }
            if decoder.has_changed_functions {
                decoder.has_changed_functions = false;
                (self.tell)(News::Functions)?;
            }
            if !events.is_empty() {
                (self.tell)(News::Events(events))?;
                // Each wake-up of this thread costs the primary, so bytes may gather for a moment.
                if read_bytes < READ_BYTES / 16 {
                    pause(POLL_INTERVAL / 5);
                }
            }
            read_bytes = match connection.read_within(&mut piece, HEARTBEAT)? {
                Some(0) => bail!("the connection is closed"),
                None if heard_at.elapsed() > TIMEOUT => bail!("it is silent"),
                None => 0,
                Some(read_bytes) => {
                    heard_at = Instant::now();
                    read_bytes
                }
            };
        }
    }
}

/// Skips the empty lines with which a primary shows that it is alive.
pub(crate) fn read_line(input: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    while line.trim().is_empty() {
        line.clear();
        let read_bytes = input.take(MAX_LINE_BYTES).read_line(&mut line)?;
        ensure!(read_bytes > 0, "the connection is closed");
    }
    Ok(line.trim().to_owned())
}
