//! The source's side of a slot migration: a thread copies the slots to another node, and then forwards their changes
//! from the log.
//!
//! ```text
//!   slots, batch by batch, under their locks ────────────┐
//!                                                        ├─► requests ─► the target, which confirms marks among them
//!   the log, up to where it stood at each batch ─────────┘
//! ```
//!
//! The thread copies a batch of keys (`BITE`) under their slot's lock, and reads the log's end under the same lock. It
//! forwards the log up to there before it sends the batch. So each key goes through the same states at the target as
//! here; `tail` selects the requests to forward. Only clients that need the slot during a batch wait for this thread.
//! It holds no lock while it waits for its socket.
//!
//! It decides nothing: it reports its progress to the machine, and follows the machine's orders.
//!
//! A target of Valkey has a protocol of its own (`valkey`), with the same order of events.

mod copy;
mod database;
mod journal;
mod libraries;
mod list;
pub(super) mod piece;
mod stream;
mod tail;
mod valkey;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};
use quorate_cluster::{Epoch, ExportNews, Input, NodeId, Slots, TransferId, is_temporary_refusal};
use quorate_formats::rdb::{Version, WriteOptions};
use quorate_keyspace::{Db, Expiry, KeyView, Member, Scope, Slot, SlotSet};
use quorate_resp::{Reply, ReplyReader, encode_request};
use quorate_stdx::{Offset, Rng};
use quorate_tls::Connection;

use copy::{Pace, Partial};
use database::Selection;
use libraries::Libraries;
use tail::{Progress, Tail, Unmovable};
use valkey::Stage;

use crate::control::cluster::state::Export;
use crate::control::server::Server;
use crate::data::forward::login::Credentials;
use crate::os::log;
use crate::os::process::{self, Yielder};

/// Most steps of a batch's scan, and bytes after which the batch ends.
const BITE: usize = 64;
const BITE_BYTES: usize = 64 << 10;
/// Most bytes that may be unconfirmed. The target's other clients may have to wait for these, and during the handover
/// also ours.
const WINDOW: u64 = 1 << 20;
/// Bytes after which the target is asked to confirm.
const STRIDE: u64 = 64 << 10;
/// An unfinished large value counts as this many bytes that the target lacks. That is too far for the machine to hold writes for the
/// handover, and too near to throttle them.
const UNFINISHED_BYTES: u64 = 512 << 10;
/// How often to report progress to the machine.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for the target when there is nothing to send.
const IDLE_WAIT: Duration = Duration::from_millis(1);
/// Longest time between two marks, which show the target that this node is alive.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// Timeout for connecting, and for an answer of the target.
const TARGET_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to retry while the target still deletes keys of an earlier migration, or has yet to hear that the slots are
/// ours.
const TIDY_UP: Duration = Duration::from_secs(30);

/// An order of the machine.
pub(super) enum Go {
    Drain(Offset),
    Grant(Epoch),
}

/// The slots to move, and the target's address.
pub(super) struct Job {
    pub(super) id: TransferId,
    pub(super) me: NodeId,
    pub(super) slots: Slots,
    pub(super) ip: String,
    pub(super) port: u16,
}

/// Begins an export, and returns the way for its orders. Dropping that ends the thread.
///
/// # Errors
/// The operating system has no thread left.
pub(super) fn start(server: &Arc<Server>, job: Job) -> io::Result<Sender<Go>> {
    let (orders, received) = unbounded();
    let server = Arc::clone(server);
    std::thread::Builder::new().name("export".to_owned()).spawn(move || {
        // Clients' writes wait while the slots change hands.
        process::step_forward();
        let id = job.id;
        match run(&server, job, &received) {
            Ok(()) | Err(End::Unwanted) => {}
            Err(End::Closed) => tell(&server, id, ExportNews::Broken(String::new())),
            Err(End::Failed(news)) => {
                if let ExportNews::Broken(why) = &news {
                    log::notice(&format!("Migration {id}: {why}"));
                }
                tell(&server, id, news);
            }
        }
    })?;
    Ok(orders)
}

/// Asks the target once whether it has taken the slots. Without an answer the machine gets no news.
pub(super) fn ask_verdict(server: &Arc<Server>, job: Job) {
    let server = Arc::clone(server);
    let ask = move || {
        let Ok(mut pipe) = Pipe::open(&server, &job) else { return };
        match pipe.call(&job.request(&[b"VERDICT", &job.id.digits(), &job.me.digits()])) {
            Ok(word) if word == "TAKEN" => tell(&server, job.id, ExportNews::Verdict(true)),
            Ok(word) if word == "NEVER" => tell(&server, job.id, ExportNews::Verdict(false)),
            Err(error) if valkey::is_unknown_syntax(&error) => {
                let mut ask = |subcommand: &[u8]| pipe.ask(&[b"CLUSTER", subcommand]);
                if let (Ok(migrations), Ok(nodes)) = (ask(b"GETSLOTMIGRATIONS"), ask(b"NODES"))
                    && valkey::has_refused(&migrations, &nodes, &job)
                {
                    tell(&server, job.id, ExportNews::Verdict(false));
                }
            }
            _ => {}
        }
    };
    if let Err(error) = std::thread::Builder::new().name("verdict".to_owned()).spawn(ask) {
        log::warning(&format!("Can't ask the target of a migration: {error}")); // The machine asks again.
    }
}

fn tell(server: &Arc<Server>, id: TransferId, news: ExportNews) {
    server.node().expect("only a node moves slots").submit(server, Input::ExportProgress { id, news });
}

/// Why the thread ends.
enum End {
    /// The machine has ended the export, or the server stops.
    Unwanted,
    /// A Valkey node has closed the connection after the grant. It does so when it has taken the slots, and when it
    /// dies.
    Closed,
    /// The export has failed; the machine gets this news.
    Failed(ExportNews),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        End::Failed(ExportNews::Broken(format!("The connection to the target node was lost: {error}")))
    }
}

impl From<Unmovable> for End {
    fn from(Unmovable(why): Unmovable) -> End {
        End::Failed(ExportNews::Broken(why))
    }
}

impl Job {
    /// CLUSTER SYNCSLOTS with these arguments, followed by SLOTSRANGE and the slots.
    fn request(&self, arguments: &[&[u8]]) -> Vec<Vec<u8>> {
        let head = [&[b"CLUSTER".as_slice(), b"SYNCSLOTS"], arguments, &[b"SLOTSRANGE"]].concat();
        let mut words = Vec::from_iter(head.into_iter().map(<[u8]>::to_vec));
        for (first, last) in self.slots.ranges() {
            words.push(first.to_string().into_bytes());
            words.push(last.to_string().into_bytes());
        }
        words
    }
}

// ---- the connection -------------------------------------------------------------------------------------------

/// A point in the stream that the target must confirm.
struct Mark {
    /// Bytes sent up to it.
    bytes: u64,
    /// The offset in the log that it stands for.
    offset: Offset,
}

/// The connection to the target.
struct Pipe {
    socket: Connection,
    /// A copy of the socket below `socket`.
    raw_socket: TcpStream,
    input: ReplyReader,
    out: Vec<u8>,
    /// Total bytes sent, and how many of them the target has confirmed.
    sent: u64,
    confirmed: u64,
    /// Unconfirmed marks.
    marks: VecDeque<Mark>,
    /// Offset in the log up to which the target has confirmed.
    reached: Offset,
    /// The newer epoch that the target knows; set if the target has refused the granted epoch.
    outdated: Option<Epoch>,
    /// Set if the target is a Valkey node. Then there are no marks, and nothing is confirmed.
    valkey: Option<Stage>,
    heard: Instant,
    marked: Instant,
}

impl Pipe {
    fn open(server: &Server, job: &Job) -> io::Result<Pipe> {
        let config = server.config.load();
        let socket = crate::os::dial::connect(&config, &job.ip, job.port, TARGET_TIMEOUT)?;
        let raw_socket = socket.try_clone()?;
        let tls = server.tls.load();
        let tls = tls.as_ref().filter(|_| config.tls.cluster).map(|contexts| contexts.outgoing());
        let socket = Connection::over(socket, tls, TARGET_TIMEOUT)?;
        let now = Instant::now();
        let mut pipe = Pipe {
            socket,
            raw_socket,
            input: ReplyReader::default(),
            out: Vec::new(),
            sent: 0,
            confirmed: 0,
            marks: VecDeque::new(),
            reached: Offset(0),
            outdated: None,
            valkey: None,
            heard: now,
            marked: now,
        };
        if let Some(credentials) = Credentials::of(&config) {
            pipe.call(&credentials.request())?;
        }
        Ok(pipe)
    }

    /// Sends a request and waits for its reply, a single line.
    fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<String> {
        line_of(self.ask(words)?).map_err(|error| io::Error::other(error.trim_start_matches("ERR ")))
    }

    /// Sends a request and waits for its reply, which may have any form.
    fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        encode_request(&mut self.out, words);
        self.flush()?;
        let (reply, _) = self.input.receive(&mut self.socket)?;
        self.heard = Instant::now();
        Ok(reply)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.out)?;
        self.sent += self.out.len() as u64;
        self.out.clear();
        Ok(())
    }

    /// Asks the target to confirm everything sent so far, which covers the log up to `offset`.
    fn mark(&mut self, offset: Offset) {
        self.say("MARK");
        self.marks.push_back(Mark { bytes: self.sent + self.out.len() as u64, offset });
    }

    /// Adds a CLUSTER SYNCSLOTS without further arguments.
    fn say(&mut self, subcommand: &str) {
        encode_request(&mut self.out, &[b"CLUSTER".as_slice(), b"SYNCSLOTS", subcommand.as_bytes()]);
        self.marked = Instant::now();
    }

    /// Waits for the target's replies for at most `timeout`, and processes them.
    fn listen(&mut self, timeout: Duration) -> Result<(), End> {
        let mut chunk = [0; 4096];
        if let Some(count) = self.socket.read_within(&mut chunk, timeout)? {
            self.input.read_from(&mut &chunk[..count])?;
            self.heard = Instant::now();
        } else if (self.valkey.is_some() || !self.marks.is_empty()) && self.heard.elapsed() > TARGET_TIMEOUT {
            return Err(io::Error::from(ErrorKind::TimedOut).into());
        }
        while let Some((reply, _)) = self.input.take()? {
            let line = match line_of(reply).map_err(|error| refusal(&error)) {
                Ok(line) => line,
                // The machine grants a newer epoch, over this connection.
                Err(ExportNews::Outdated(epoch)) => {
                    self.outdated = Some(epoch);
                    continue;
                }
                Err(news) => return Err(End::Failed(news)),
            };
            self.valkey = self.valkey.map(|stage| stage.after(&line));
            if let Some(Mark { bytes, offset }) = self.marks.pop_front() {
                self.confirmed = bytes;
                self.reached = offset;
            }
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.valkey.is_none() && self.sent + self.out.len() as u64 > self.confirmed + WINDOW
    }
}

/// The text of a reply or of an error. A Valkey node also sends requests, of which the last word counts.
fn line_of(reply: Reply) -> Result<String, String> {
    match reply {
        Reply::Error(text) => Err(String::from_utf8_lossy(&text).into_owned()),
        Reply::Simple(text) | Reply::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Reply::Array(mut words) => words.pop().map_or(Ok(String::new()), line_of),
        _ => Ok(String::new()),
    }
}

/// Translates an error of the target.
fn refusal(error: &str) -> ExportNews {
    let mut words = error.split(' ');
    match (words.next(), words.next().and_then(|epoch| epoch.parse().ok())) {
        (Some("EPOCH"), Some(epoch)) => ExportNews::Outdated(Epoch(epoch)),
        _ => refused(error.trim_start_matches("ERR ")),
    }
}

fn refused(error: &str) -> ExportNews {
    ExportNews::Refused(format!("The target node refuses: {error}{}", remedy(error)))
}

/// A sentence to append to an error of the target; may be empty.
fn remedy(error: &str) -> &'static str {
    match error.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => " Set masterauth, and masteruser if needed, at every node",
        Some("NOPERM") => ". Give the user in masteruser all rights",
        Some("OOM") => " (raise its maxmemory, or add nodes)",
        _ => "",
    }
}

// ---- the work -------------------------------------------------------------------------------------------------

struct Work<'a> {
    server: &'a Arc<Server>,
    job: Job,
    member: Member,
    progress: Progress,
    pipe: Pipe,
    tail: Tail,
    libraries: Libraries,
    /// The slot that the machine was last told to hold.
    contended: Option<Slot>,
    options: WriteOptions,
    payload: Vec<u8>,
    drain: Option<Offset>,
    /// The target has been sent the records of the journal.
    is_marked: bool,
    /// The target may own the slots, and then refuses further requests for them.
    is_granted: bool,
    said: Instant,
    /// The machine has been told that the copy is complete.
    is_copied: bool,
    /// The bytes that were sent when the target had been sent all that the present drain needs; `None` before that.
    drained_bytes: Option<u64>,
}

fn run(server: &Arc<Server>, job: Job, orders: &Receiver<Go>) -> Result<(), End> {
    let broken = |error: io::Error| {
        let why = format!("Can't connect to the target node: {error}{}", remedy(&error.to_string()));
        End::Failed(ExportNews::Broken(why))
    };
    let mut pipe = Pipe::open(server, &job).map_err(broken)?;
    let libraries = Libraries::send(server, &mut pipe)?;
    let selection = Selection::of(&mut pipe, server.space.databases())?;
    establish(&mut pipe, &job, orders)?;
    tell(server, job.id, ExportNews::Accepted);
    let socket = pipe.raw_socket.try_clone()?;
    let from = server.replog.end();
    let Some(position) = server.replog.read_from(from) else {
        let why = "The replication log was discarded before the migration could read it";
        return Err(End::Failed(ExportNews::Broken(why.to_owned())));
    };
    if server.space.databases() > 1 {
        // Requests before the next SELECT don't matter, because no key is copied yet.
        server.replog.force_select();
    }
    let exports = &server.node().expect("only a cluster node moves slots").exports;
    exports.lock().insert(job.id, Export { position: Arc::clone(&position), socket });
    pipe.reached = from;
    let mut options = WriteOptions { compress: false, ..crate::persist::write_options(&server.config.load()) };
    if pipe.valkey.is_some() {
        options.version = Version::Eleven;
    }
    let mut work = Work {
        server,
        member: server.space.join(),
        progress: Progress::new(job.slots.clone(), selection),
        job,
        pipe,
        tail: Tail::new(position),
        libraries,
        contended: None,
        options,
        payload: Vec::new(),
        drain: None,
        is_marked: false,
        is_granted: false,
        said: Instant::now(),
        is_copied: false,
        drained_bytes: None,
    };
    let ended = work.run(orders);
    exports.lock().remove(&work.job.id);
    server.replog.forget(&work.tail.position);
    match ended {
        Err(End::Failed(ExportNews::Broken(_))) if work.pipe.valkey == Some(Stage::Granted) => Err(End::Closed),
        ended => ended,
    }
}

/// Asks the target to take the slots. Retries for up to `TIDY_UP` while the refusal is temporary.
fn establish(pipe: &mut Pipe, job: &Job, orders: &Receiver<Go>) -> Result<(), End> {
    let mut words = job.request(&[b"ESTABLISH", &job.id.digits(), &job.me.digits()]);
    let begun = Instant::now();
    loop {
        match pipe.call(&words) {
            Ok(_) if pipe.valkey.is_some() => {
                // The target waits for this.
                pipe.say("ACK");
                return Ok(());
            }
            Ok(_) => return Ok(()),
            Err(error) if pipe.valkey.is_none() && valkey::is_unknown_syntax(&error) => {
                pipe.valkey = Some(Stage::Copying);
                words = valkey::offer(job);
            }
            Err(error) if is_temporary_refusal(&error.to_string()) && begun.elapsed() < TIDY_UP => {
                match orders.recv_timeout(Duration::from_millis(20)) {
                    Err(crossbeam_channel::RecvTimeoutError::Disconnected) => return Err(End::Unwanted),
                    _ => continue,
                }
            }
            Err(error) if error.kind() == ErrorKind::Other => {
                return Err(End::Failed(refused(&error.to_string())));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

impl Work<'_> {
    fn run(&mut self, orders: &Receiver<Go>) -> Result<(), End> {
        let mut yielder = Yielder::begin();
        loop {
            match orders.try_recv() {
                Ok(Go::Drain(upto)) => {
                    self.drain = Some(upto);
                    self.drained_bytes = None;
                }
                Ok(Go::Grant(epoch)) => self.grant(epoch)?,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Err(End::Unwanted),
            }
            if self.server.stopping.load(std::sync::atomic::Ordering::Acquire) {
                return Err(End::Unwanted);
            }
            self.libraries.send_changes(self.server, &self.job)?;
            if self.pipe.is_full() {
                self.mark_if_due();
                self.pipe.flush()?;
                self.pipe.listen(REPORT_INTERVAL)?;
            } else {
                self.advance()?;
            }
            self.report();
            yielder.take();
        }
    }

    /// Takes one step: copies a batch, or forwards new parts of the log.
    fn advance(&mut self) -> Result<(), End> {
        let before = (self.pipe.sent + self.pipe.out.len() as u64, self.tail.position.get());
        if self.progress.partial.is_some() || !self.progress.behind.is_empty() {
            self.copy_behind()?;
        } else if let Some((slot, db, cursor)) = self.progress.next() {
            self.copy_bite(slot, db, cursor)?;
        } else if self.is_granted {
            // Only expiry changes held slots, and their new owner does that itself.
            self.tail.position.set(self.server.replog.end());
        } else {
            self.follow_log(self.server.replog.end())?;
            self.end_drain();
        }
        self.mark_if_due();
        if !self.pipe.out.is_empty() {
            self.pipe.flush()?;
        }
        // An empty slot is no reason to wait while other slots remain.
        let is_idle = self.progress.is_complete() && before == (self.pipe.sent, self.tail.position.get());
        self.pipe.listen(if is_idle { IDLE_WAIT } else { Duration::ZERO })
    }

    fn mark_if_due(&mut self) {
        if let Some(stage) = self.pipe.valkey {
            return self.say_if_due(stage);
        }
        let pipe = &mut self.pipe;
        let marked = pipe.marks.back().map_or(pipe.confirmed, |mark| mark.bytes);
        let unmarked = pipe.sent + pipe.out.len() as u64 - marked;
        let here = self.tail.position.get();
        // Progress in the log without new requests for the target is confirmed only every `REPORT_INTERVAL`, or at once during a
        // drain.
        let hurries = self.drain.is_some() || pipe.marked.elapsed() > REPORT_INTERVAL;
        let is_news = pipe.marks.is_empty() && (unmarked > 0 || (hurries && here != pipe.reached));
        if unmarked >= STRIDE || is_news || pipe.marked.elapsed() > HEARTBEAT {
            pipe.mark(here);
        }
    }

    /// Sends the next request of Valkey's protocol, if one is due.
    fn say_if_due(&mut self, stage: Stage) {
        if let Some((subcommand, next)) = stage.next(self.progress.is_complete(), self.is_drained()) {
            // Valkey's own writes begin in database 0 after the copy, so a target may expect that.
            self.progress.selection.reset(&mut self.pipe.out);
            self.pipe.say(subcommand);
            self.pipe.valkey = Some(next);
        } else if self.pipe.marked.elapsed() > HEARTBEAT {
            self.pipe.say("ACK");
        }
    }

    /// Whether the target has been sent all writes up to the drain. The last of them may have left a key to be copied again.
    fn is_drained(&self) -> bool {
        self.drain.is_some_and(|upto| self.tail.position.get() >= upto) && self.progress.is_complete()
    }

    /// Sends the journal's records behind the last write. The target must confirm them like the copy.
    fn end_drain(&mut self) {
        if !self.is_drained() || self.drained_bytes.is_some() {
            return;
        }
        if self.pipe.valkey.is_none() && !self.is_marked {
            self.is_marked = true;
            journal::give(self.server, &mut self.member, self.job.id, &self.job.slots, &mut self.pipe.out);
        }
        self.drained_bytes = Some(self.pipe.sent + self.pipe.out.len() as u64);
    }

    fn report(&mut self) {
        // A Valkey node confirms no offset, but it is ready for each step in its turn.
        let (reached, may_follow, may_take) = match self.pipe.valkey {
            Some(stage) => {
                (self.tail.position.get(), stage >= Stage::Following, stage >= Stage::Asked && self.is_drained())
            }
            // Without writes, the offset is reached from the start. The target's replicas must have the copy, too.
            None => (self.pipe.reached, true, self.drained_bytes.is_some_and(|bytes| self.pipe.confirmed >= bytes)),
        };
        if may_follow && self.progress.is_complete() && !self.is_copied {
            self.is_copied = true;
            self.say(ExportNews::Copied);
        }
        if let Some(epoch) = self.pipe.outdated.take() {
            self.say(ExportNews::Outdated(epoch));
        }
        if let Some(upto) = self.drain.filter(|upto| may_take && reached >= *upto && self.may_give(*upto)) {
            self.drain = None;
            self.say(ExportNews::Drained(upto.0));
        }
        let contended = self.progress.contended();
        if std::mem::replace(&mut self.contended, contended) != contended {
            self.say(ExportNews::Contended(contended.map(|slot| slot.index() as u16)));
        }
        if self.said.elapsed() >= REPORT_INTERVAL {
            let backlog = self.progress.partial.as_ref().map_or(0, |partial| partial.backlog + UNFINISHED_BYTES);
            self.say(ExportNews::Behind(self.server.replog.end().0.saturating_sub(reached.0) + backlog));
        }
    }

    /// With `sync-replication`, only a leader has all acknowledged writes, and the target may show only committed ones.
    fn may_give(&self, upto: Offset) -> bool {
        !self.server.commit_point.is_on() || self.server.commit_point.may_show_log(self.server, upto)
    }

    fn say(&mut self, news: ExportNews) {
        self.said = Instant::now();
        tell(self.server, self.job.id, news);
    }

    fn grant(&mut self, epoch: Epoch) -> io::Result<()> {
        self.is_granted = true;
        if self.pipe.valkey.is_some() {
            self.pipe.say("FAILOVER-GRANTED");
            self.pipe.valkey = Some(Stage::Granted);
            return self.pipe.flush();
        }
        let epoch = epoch.to_string();
        let words: [&[u8]; 5] = [b"CLUSTER", b"SYNCSLOTS", b"TAKE", &self.job.id.digits(), epoch.as_bytes()];
        encode_request(&mut self.pipe.out, &words);
        self.pipe.flush()
    }

    /// Copies a batch of a slot's keys, after forwarding the log up to that moment.
    fn copy_bite(&mut self, slot: Slot, db: Db, cursor: u64) -> Result<(), End> {
        let to_valkey = self.pipe.valkey.is_some();
        let Work { server, member, options, payload, .. } = self;
        let mut bytes = Vec::new();
        let mut large: Vec<Box<[u8]>> = Vec::new();
        let scope = scope(server);
        member.enter();
        let mut view = committed(member, slot, &scope);
        let mut next = cursor;
        // The scan takes one step at a time, because a step can't end early when the batch has enough bytes.
        for _ in 0..BITE {
            next = view.scan_slot(db, slot, next, 1, |entry| {
                if copy::is_in_pieces(entry.value(), to_valkey) {
                    large.push(entry.key().into());
                } else {
                    copy::whole(&mut bytes, entry.key(), entry, options, payload);
                }
            });
            if next == 0 || bytes.len() >= BITE_BYTES {
                break;
            }
        }
        let end = server.replog.end();
        let next_db = view.next_database(slot, db.index() + 1);
        drop(view);
        member.leave();
        self.follow_log(end)?;
        self.progress.selection.write(db, &bytes, &mut self.pipe.out)?;
        self.progress.advance(next, next_db);
        self.progress.behind.extend(large.into_iter().map(|key| (db, key)));
        Ok(())
    }

    /// Copies a key that is still to be copied (`behind`), or the next piece of a large one.
    fn copy_behind(&mut self) -> Result<(), End> {
        let Some((db, key)) = self.progress.partial.as_ref().map(|partial| (partial.db, partial.key.clone())) else {
            return self.copy_one_behind();
        };
        // Where the next piece begins depends on all requests before it. Most of them are read before the slot is locked.
        self.follow_log(self.server.replog.end())?;
        let Work { server, member, tail, progress, pipe, .. } = self;
        let scope = scope(server);
        member.enter();
        let view = committed(member, Slot::of(&key), &scope);
        let followed = tail.follow(&server.replog, server.replog.end(), progress, &mut pipe.out);
        let followed = followed.and_then(|()| progress.selection.select(db, &mut pipe.out));
        // A request in the log may have spoiled the copy.
        let pace = progress.partial.as_mut().map(|partial| partial.step(view.peek_raw(db, &key), &mut pipe.out));
        drop(view);
        member.leave();
        match pace {
            Some(Pace::Done) => progress.partial = None,
            Some(Pace::Spoiled) => progress.spoil(),
            Some(Pace::More) | None => {}
        }
        Ok(followed?)
    }

    fn copy_one_behind(&mut self) -> Result<(), End> {
        let (db, key) = self.progress.behind.first().expect("the caller has looked").clone();
        let to_valkey = self.pipe.valkey.is_some();
        let mut bytes = Vec::new();
        let scope = scope(self.server);
        self.member.enter();
        let view = committed(&mut self.member, Slot::of(&key), &scope);
        let partial = match view.peek_raw(db, &key) {
            Some(entry) if !copy::is_in_pieces(entry.value(), to_valkey) => {
                copy::whole(&mut bytes, entry.key(), entry, &self.options, &mut self.payload);
                None
            }
            // The key is gone, or its large value follows in pieces. Either way the target must not keep an old value.
            entry => {
                encode_request(&mut bytes, &[b"DEL".as_slice(), &key]);
                entry.map(|entry| Partial::begin(db, entry))
            }
        };
        let end = self.server.replog.end();
        drop(view);
        self.member.leave();
        self.follow_log(end)?;
        self.progress.selection.write(db, &bytes, &mut self.pipe.out)?;
        self.progress.behind.remove(&(db, key));
        self.progress.partial = partial;
        Ok(())
    }

    /// Forwards the requests in the log that concern our slots, up to `end`.
    fn follow_log(&mut self, end: Offset) -> Result<(), End> {
        Ok(self.tail.follow(&self.server.replog, end, &mut self.progress, &mut self.pipe.out)?)
    }
}

/// A view of a slot without the changes of an open transaction. These reach the target through the log, if they are committed.
fn committed<'v>(member: &'v mut Member, slot: Slot, scope: &'v Scope) -> KeyView<'v> {
    let mut view = member.view(SlotSet::One(slot), scope);
    view.drop_draft(slot);
    view
}

/// Expired entries are copied too: when they are removed, the log says so.
fn scope(server: &Server) -> Scope {
    let scope = server.published().scope(server.now().unix, Rng::new(0));
    Scope { expiry: Expiry::Ignore, ..scope }
}
