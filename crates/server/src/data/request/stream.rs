//! Applies the replication stream of our primary. A network thread runs it like the requests of a client that passes
//! every gate and gets no replies.
//!
//! Each request is applied and then appended to our replication log, as it came. No other thread gets exclusive access
//! between the two steps. So the log's end always names the state of the dataset, for a snapshot as well as for our own
//! replicas. A transaction counts when it is complete.
//!
//! A request that can't be applied is neither appended nor acknowledged. It ends the link. The replication machine
//! decides when to ask the primary for its whole dataset.

mod failure;

use std::io::{ErrorKind, Read, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_commands::Split;
use quorate_commands::{Args, CommandError, Special};
use quorate_gateway::feed::is_stored_record;
use quorate_gateway::{FENCE_TEXT, Follows, STORED_RECEIPT_MAX_BYTES, ShareRecord, follows_record};
use quorate_keyspace::Expiry;
use quorate_node::reads::RECALL_TEXT;
use quorate_replication::wire::Request as ToPrimary;
use quorate_replication::{Input, replica};
use quorate_resp::{Parsed, RequestParser};
use quorate_stdx::{Now, Rng};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::data::clients::client::{Blocked, Client, Closing, Kind, PeerSide, Session, Socket};
use crate::data::clients::sessions::Everyone;
use crate::data::clients::upstream::Upstream;
use crate::data::network::thread::Thread;
use crate::data::request::call::{Access, Local, Parts, Request};
use crate::data::request::dispatch::{self, Step};
use crate::data::request::gates;
use crate::data::state::Data;
use crate::data::table::Command;
use crate::os::log;

pub use failure::{Failure, of_reply};

/// How long to apply the rest of the stream before this server becomes primary. Emptying a socket's buffers takes far
/// less.
const DRAINS_FOR: Duration = Duration::from_secs(1);
/// If nothing arrives for this time, the stream is taken to be complete. A manual failover of a cluster needs no such
/// wait: the old primary has held its writes back, and we have its whole stream.
const DRAINED_AFTER: Duration = Duration::from_millis(50);
/// Bytes to read at once from the rest of the stream.
const PIECE_BYTES: usize = 64 << 10;
/// The least and the most bytes of the stream to read before they are applied.
const READ_AHEAD_MIN_BYTES: u64 = 1 << 20;
const READ_AHEAD_MAX_BYTES: u64 = 64 << 20;
/// They may take this part of `maxmemory`. Their buffer can be four times as large while it grows.
const READ_AHEAD_DIVISOR: u64 = 32;
/// Interval at which the replication machine hears that the stream flows.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Applies one request of the stream; `raw` is the request as it came, including blank lines. CLIENT PAUSE also pauses
/// the stream: it is still read, and applied afterwards.
pub fn request(thread: &mut Thread, client: &Arc<Client>, words: &[&[u8]], raw: &[u8]) -> Step {
    let data = &thread.data;
    let mut session = thread.presence.session(client);
    if words.is_empty() {
        append(data, &mut session, raw, Matter::Aside);
        return Step::Done;
    }
    let may_apply = ensure_array_form(data, raw, &mut session);
    if !may_apply {
        return Step::Done;
    }
    // Only the log needs receipts and messages.
    if let Some(matter) = Matter::of_head(words) {
        note_messages(data, words);
        append(data, &mut session, raw, matter);
        return Step::Done;
    }
    if let [b"PING", RECALL_TEXT] = words {
        data.read_leases.give_up(data);
    }
    let args = Args::new(words);
    match dispatch::resolve(args) {
        Ok(command) => {
            let request = Request { command, args, raw: Some(raw), place: None };
            let is_paused = gates::holds_stream(data, &thread.local.published, &session, command, args);
            // A busy script delays the stream as a pause does, but does not block the thread.
            let step = if is_paused { Step::Postponed } else { dispatch::replicated(thread, client, request) };
            if step == Step::Postponed {
                thread.presence.session(client).blocked = Some(Blocked::OnPause);
                return Step::Postponed;
            }
        }
        Err(error) => on_unresolved(data, &mut session, args, &error, raw),
    }
    if is_getack(words)
        && let Some(upstream) = &thread.presence.session(client).upstream
    {
        thread.data.drivers().submit(Input::Replica(replica::Input::AckWanted { link: upstream.link }));
    }
    Step::Done
}

/// Applies the unread rest of our primary's stream, before this server becomes primary in its place. The clients of
/// that primary were told of these writes as soon as they were on their way here. Afterwards the link is closed.
///
/// It waits for more bytes if `more_may_come`. If the primary's process is dead, its system still sends the rest as
/// soon as there is room for it here. A living primary would never stop sending, so `DRAINS_FOR` limits the whole.
pub fn drain(data: &Arc<Data>, everyone: &mut Everyone<'_, '_>, client: &Arc<Client>, more_may_come: bool) {
    let timeout = if more_may_come { DRAINED_AFTER } else { Duration::ZERO };
    let mut session = everyone.session(client);
    if session.kind != Kind::Primary || session.closing.is_some() {
        return;
    }
    let Some(upstream) = &mut session.upstream else { return };
    // The owning thread may be in the middle of these bytes. It will find that the link is closed.
    let mut input = upstream.unapplied.rest().to_vec();
    upstream.unapplied.advance(input.len());
    let published = data.published();
    let limits = session.parser_limits(&published);
    let scope = published.scope(data.now().unix, Rng::new(rand::random()));
    let workers = data.workers.get().expect("all threads are known");
    let stats = Arc::clone(&workers[client.worker].stats);
    let mut local = Local::new(published, stats, client.worker);
    let mut parser = RequestParser::default();
    let mut at = 0;
    let mut applied = 0;
    let deadline = Instant::now() + DRAINS_FOR;
    loop {
        match parser.parse(&input[at..], &limits) {
            Parsed::Request(len) => {
                let raw = &input[at..at + len];
                let words: Vec<&[u8]> = parser.arguments(raw).collect();
                let parts = Parts { data, local: &mut local, scope: &scope, now: data.now(), net: None };
                apply_exclusively(parts, everyone, client, &words, raw);
                if everyone.session(client).closing.is_some() {
                    break;
                }
                parser.clear();
                at += len;
                applied += len;
            }
            Parsed::Incomplete(_) => {
                input.drain(..at);
                at = 0;
                if Instant::now() > deadline {
                    break;
                }
                let has_read = read_more(&everyone.session(client).socket, &mut input, timeout);
                if !has_read {
                    break;
                }
            }
            Parsed::Error(error) => {
                give_up_unread(data, &mut everyone.session(client), &error);
                break;
            }
        }
    }
    if applied > 0 {
        log::notice(&format!(
            "Applied {applied} pending bytes from the previous primary, before this server becomes primary"
        ));
    }
    everyone.session(client).closing = Some(Closing::Now);
}

fn apply_exclusively(
    parts: Parts<'_>,
    everyone: &mut Everyone<'_, '_>,
    client: &Arc<Client>,
    words: &[&[u8]],
    raw: &[u8],
) {
    let data = parts.data;
    let (mut session, exclusive) = everyone.split(client);
    if words.is_empty() {
        append(data, &mut session, raw, Matter::Aside);
        return;
    }
    let may_apply = ensure_array_form(data, raw, &mut session);
    if !may_apply {
        return;
    }
    note_messages(data, words);
    let args = Args::new(words);
    match dispatch::resolve(args) {
        Ok(command) => {
            let request = Request { command, args, raw: Some(raw), place: None };
            let step = dispatch::apply(parts, client, session, Access::Exclusive(exclusive), request);
            debug_assert!(step == Step::Done, "nothing is in the way of who is alone");
        }
        Err(error) => on_unresolved(data, &mut session, args, &error, raw),
    }
}

/// Notes the arrival of a request if it is a record of messages. The log must not have it yet.
fn note_messages(data: &Data, words: &[&[u8]]) {
    if is_stored_record(words).is_some() {
        data.pubsub.recent_messages.lock().add(data.mono(), data.replog.end());
    }
}

/// Reads from the socket, and waits up to `timeout` if it is empty. Returns false if nothing more comes.
fn read_more(socket: &Socket, input: &mut Vec<u8>, timeout: Duration) -> bool {
    // The second try follows the wait.
    for _ in 0..2 {
        input.reserve(PIECE_BYTES);
        match socket.read_behind(input) {
            Ok(0) => return false,
            Ok(_) => return true,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let mut wanted = [PollFd::new(socket, PollFlags::IN)];
                let timeout = Timespec { tv_sec: 0, tv_nsec: timeout.subsec_nanos().into() };
                let ready_count = poll(&mut wanted, Some(&timeout)).unwrap_or(0);
                if ready_count == 0 {
                    return false;
                }
            }
            Err(_) => return false,
        }
    }
    false
}

/// Ends the link at a request that can't be applied. Later requests may depend on it, so none of them is applied.
#[cold]
pub fn give_up(data: &Arc<Data>, session: &mut Session, failure: Failure) {
    session.closing = Some(Closing::Now);
    let Some(upstream) = &mut session.upstream else { return };
    // The beginning of a transaction was not applied either.
    upstream.open_transaction = Vec::new();
    upstream.select_offsets = Vec::new();
    let link = upstream.link;
    let Failure { why, is_partly_done } = failure;
    data.drivers().submit(Input::Replica(replica::Input::Unapplied { link, why, partly: is_partly_done }));
}

/// Ends the link because the primary has sent bytes that are no request.
#[cold]
pub fn give_up_unread(data: &Arc<Data>, session: &mut Session, error: &impl std::fmt::Display) {
    give_up(data, session, Failure::new("(no request)", error.to_string().as_bytes()));
}

/// Handles a request that names no command, or has the wrong form for it.
#[cold]
fn on_unresolved(data: &Arc<Data>, session: &mut Session, args: Args<'_>, error: &CommandError, raw: &[u8]) {
    match failure::of_unresolved(args, error) {
        Some(failure) => give_up(data, session, failure),
        None => {
            pass_over(&String::from_utf8_lossy(args.at(0)), &error.wire());
            append(data, session, raw, Matter::Aside);
        }
    }
}

/// Logs an error that loses no data.
#[cold]
pub fn pass_over(command: &str, error: &[u8]) {
    log::warning(&format!(
        "Skipped a command from the primary that fails here and changes no data: {}",
        Failure::new(command, error).why
    ));
}

/// The kind of a request in the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Matter {
    Data,
    Select,
    /// It changes no data; only the followers of the stream need it.
    Aside,
}

impl Matter {
    /// `None` unless it is a receipt or a record of messages.
    #[inline]
    fn of_head(words: &[&[u8]]) -> Option<Matter> {
        let is_stored = match follows_record(words) {
            // The files keep the short receipts of writes, so that a restart leaves no gap between them.
            Some(follows) => follows == Follows::Effects && words[1].len() <= STORED_RECEIPT_MAX_BYTES,
            None => is_stored_record(words)?,
        };
        Some(if is_stored { Matter::Data } else { Matter::Aside })
    }

    pub fn of(command: &Command, args: Args<'_>) -> Matter {
        match command.spec.special {
            Special::Ping if args.get(1).is_some_and(is_record) => Matter::Data,
            Special::Ping if let Some(matter) = Matter::of_head(args.words()) => matter,
            Special::Ping | Special::ReplConf => Matter::Aside,
            _ if matches!(command.spec.split, Split::Message { .. }) => Matter::Aside,
            Special::Select => Matter::Select,
            _ => Matter::Data,
        }
    }
}

fn is_record(text: &[u8]) -> bool {
    quorate_txn::Record::is_text(text)
        || quorate_journal::Record::is_text(text)
        || ShareRecord::is_text(text)
        || text == FENCE_TEXT
}

fn is_getack(words: &[&[u8]]) -> bool {
    words.len() >= 2 && words[0].eq_ignore_ascii_case(b"replconf") && words[1].eq_ignore_ascii_case(b"getack")
}

/// Ends the link unless a request is an array, as every request of a primary is. Returns whether the link is still open.
/// These very bytes go into our replication log, and so into the append-only file and to our replicas, which could not
/// read another form there.
fn ensure_array_form(data: &Arc<Data>, raw: &[u8], session: &mut Session) -> bool {
    if session.closing.is_some() {
        return false;
    }
    let is_array = raw.first() == Some(&b'*');
    if !is_array {
        give_up(data, session, Failure::new("(inline)", b"a primary never sends inline requests"));
    }
    is_array
}

/// Appends a request that has been applied or queued to the replication log. No other thread may have had exclusive
/// access since it was applied.
pub fn append(data: &Data, session: &mut Session, raw: &[u8], matter: Matter) {
    let db = session.db;
    let in_transaction = session.transaction.is_some();
    let Some(upstream) = &mut session.upstream else { return };
    if in_transaction || !upstream.open_transaction.is_empty() {
        if matter == Matter::Select {
            upstream.select_offsets.push(upstream.open_transaction.len());
        }
        upstream.open_transaction.extend_from_slice(raw);
    }
    if in_transaction {
        return;
    }
    if upstream.open_transaction.is_empty() {
        match matter {
            Matter::Data => data.replog.append_raw(raw),
            Matter::Select => data.replog.append_selecting(raw, &[0], db),
            Matter::Aside => data.replog.append_aside(raw),
        };
    } else {
        data.replog.append_selecting(&upstream.open_transaction, &upstream.select_offsets, db);
        upstream.open_transaction = Vec::new();
        upstream.select_offsets = Vec::new();
    }
    data.stream.select(db);
}

/// Reads the stream from the socket until it is empty or enough is buffered. Only the thread that owns the client may call
/// this. It provides `buffer` to read into.
///
/// Returns whether enough is buffered. Then the socket may have more bytes, for which no event comes.
pub fn read_ahead(
    data: &Arc<Data>,
    session: &mut Session,
    local: &Local,
    now: Now,
    buffer: &mut [u8],
    side: PeerSide,
) -> bool {
    let Some(upstream) = &mut session.upstream else { return false };
    let max_unapplied = match local.published.memory.max {
        0 => READ_AHEAD_MAX_BYTES,
        max => (max / READ_AHEAD_DIVISOR).clamp(READ_AHEAD_MIN_BYTES, READ_AHEAD_MAX_BYTES),
    };
    let max_unapplied = upstream.unapplied.room(max_unapplied as usize);
    let mut read_len = 0;
    while !upstream.has_ended && upstream.unapplied.len() < max_unapplied {
        match (&session.socket).read(buffer) {
            Ok(count @ 1..) => {
                upstream.unapplied.push(&buffer[..count]);
                read_len += count;
                local.stats.reads.add(1);
                // A short read means that the socket is empty, and that the next bytes raise a new event. The end of
                // the connection raises none if it came together with these bytes.
                if count < buffer.len() && side == PeerSide::Open {
                    break;
                }
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Ok(0) | Err(_) => upstream.has_ended = true,
        }
    }
    if read_len > 0 {
        session.traffic.bytes_in += read_len as u64;
        session.active_at = now.mono;
        data.replicas.traffic.received.fetch_add(read_len as u64, Ordering::Relaxed);
        if now.mono.since(upstream.reported_alive_at) >= REPORT_INTERVAL {
            upstream.reported_alive_at = now.mono;
            data.drivers().submit(Input::Replica(replica::Input::Heard { link: upstream.link, read: 0 }));
        }
    }
    note_unapplied(data, upstream);
    !upstream.has_ended && upstream.unapplied.len() >= max_unapplied
}

/// Tells our primary how much of its stream we have. Its clients wait for that with `sync-replication`, so it can't wait
/// for the next regular acknowledgement.
pub fn acknowledge(data: &Data, session: &mut Session) {
    let Some(upstream) = &mut session.upstream else { return };
    let applied = data.commit_point.acknowledgeable_offset(data, data.replog.end());
    let fsynced = if data.disk.follows_log() { data.drivers().durable_offset() } else { None };
    if applied == upstream.acked_offset {
        return;
    }
    upstream.acked_offset = applied;
    let mut request = Vec::new();
    data.disk.encode(&ToPrimary::Ack { applied, fsynced }, &[], &mut request);
    let written = (&session.socket).write(&request).unwrap_or(0);
    if written != request.len() {
        // A part of a request must not stand in the stream.
        session.socket.shut();
    }
}

/// Publishes for INFO how many bytes of the stream were read and not applied yet.
pub fn note_unapplied(data: &Data, upstream: &Upstream) {
    data.stream.unapplied_bytes.store(upstream.unapplied.len() as u64, Ordering::Relaxed);
}

/// How keys expire for requests of the stream: only the primary decides that.
pub const EXPIRY: Expiry = Expiry::Ignore;
