//! The link to our primary until its stream flows: a thread connects, reads lines, receives a snapshot and loads it.
//! Then a network thread gets the socket and applies the stream as it runs any client's requests (`data/request/stream.rs`),
//! and this thread ends.
//!
//! ```text
//!   connect ─► lines ───────────────────────────────► +CONTINUE ─► Go::Stream ─► a network thread
//!                └─► $len, $EOF ─► Go::Receive ─► Go::Load ──────────┘
//! ```
//!
//! The thread reports to the machine what it reads, and waits where the machine has to decide. Ending the link closes
//! the channel and the socket, and this ends the thread wherever it is.

mod dry_run;
mod rewind;

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use quorate_config::{DisklessLoad, disk};
use quorate_formats::rdb;
use quorate_keyspace::{Db, Keyspace, Member};
use quorate_replication::wire::{Framing, Origin, PsyncReply, Reply, Request};
use quorate_replication::{Addr, Input, LinkId, replica};
use rustix::event::{PollFd, PollFlags};

use super::link::{Go, Upstream};
use super::{PROGRESS_INTERVAL, clock};
use crate::control::server::Server;
use crate::data::clients::client::Socket;
use crate::data::published::Loading;

use crate::data::stats::Traffic;
use crate::os::{allocator, log, process};
use crate::persist::load;
use crate::persist::peek::{self, Head};

/// Most bytes of a line in the handshake, and of a reply to INFO.
const LINE_MAX: usize = 64 << 10;
const INFO_MAX: usize = 4 << 20;
/// Timeout for connecting to our primary, and then for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a snapshot to read at a time.
const PIECE: usize = 256 << 10;

/// Starts the thread of a link.
///
/// # Errors
/// The operating system has no thread left.
pub(super) fn connect(server: &Arc<Server>, link: LinkId, to: Addr) -> io::Result<Arc<Upstream>> {
    let (go, orders) = unbounded();
    let upstream = Arc::new(Upstream::new(link, go));
    let server = Arc::clone(server);
    let shared = Arc::clone(&upstream);
    let work = move || {
        if let Err(error) = run(&server, &shared, &orders, &to)
            && !shared.has_ended()
        {
            tell(&server, replica::Input::LinkDown { link, why: error.to_string() });
        }
    };
    std::thread::Builder::new().name("upstream".to_owned()).spawn(work)?;
    Ok(upstream)
}

fn tell(server: &Arc<Server>, input: replica::Input) {
    super::submit(server, Input::Replica(input));
}

/// The context of the link's thread.
struct Job<'a> {
    server: &'a Arc<Server>,
    upstream: &'a Arc<Upstream>,
    /// The snapshot has all writes of the dataset that it replaces.
    is_covered: Cell<bool>,
}

impl Job<'_> {
    fn check_link(&self) -> io::Result<()> {
        if self.upstream.has_ended() { Err(io::Error::other("the link was closed")) } else { Ok(()) }
    }

    /// Needs exclusive access, as a promotion does. After one, the dataset belongs to our clients, and the link has ended.
    fn begin_loading(&self, length: u64, loading: Loading) -> io::Result<()> {
        self.check_link()?;
        self.server.begin_loading(length, loading);
        Ok(())
    }
}

/// The work of the link's thread. An error means that the link is down.
fn run(server: &Arc<Server>, upstream: &Arc<Upstream>, orders: &Receiver<Go>, to: &Addr) -> io::Result<()> {
    let link = upstream.link;
    let socket = dial(server, to)?;
    // Only this thread sets it. The control plane reads it.
    let _ = upstream.socket.set(socket.try_clone()?);
    if let Socket::Tls(stream, tls) = &socket
        && !upstream.has_ended()
    {
        tls.shake_hands(stream, CONNECT_TIMEOUT)?;
    }
    if upstream.has_ended() {
        return Ok(());
    }
    tell(server, replica::Input::LinkUp { link });
    let traffic = Arc::clone(&server.replicas.traffic);
    let mut input = BufReader::with_capacity(PIECE, Waiting { socket, traffic });
    let job = Job { server, upstream, is_covered: Cell::new(true) };
    let mut related = false;
    loop {
        let reply = read_reply(&mut input, upstream)?;
        if let PsyncReply::FullResync { id, .. } = PsyncReply::parse(&reply) {
            related = server.history.load().knows(id);
        }
        let offers_clock = matches!(&reply, Reply::Status(text) if text == clock::OFFER);
        if offers_clock && upstream.clock.get().is_none() {
            start_clock(server, upstream)?;
        }
        let needs_order = match &reply {
            Reply::Snapshot(_) => true,
            Reply::Status(text) => text.starts_with("CONTINUE"),
            other => PsyncReply::parse(other) == PsyncReply::Rewind,
        };
        tell(server, replica::Input::Replied { link, reply });
        if !needs_order {
            continue;
        }
        // The sender is dropped when the link is ended.
        match orders.recv() {
            Ok(Go::Stream) => break,
            Ok(Go::Receive(framing)) => match synchronise(&job, orders, &mut input, framing, related) {
                Ok(true) => match orders.recv() {
                    Ok(Go::Stream) => break,
                    _ => return Ok(()),
                },
                Err(error) if !upstream.has_ended() => {
                    let why = error.to_string();
                    let lasting = !is_of_link(&error);
                    tell(server, replica::Input::LoadFailed { link, why, lasting });
                    if disk::is_out_of_space(&error) {
                        server.aof.await_room_for_sync(server);
                    }
                    return Ok(());
                }
                Ok(false) | Err(_) => return Ok(()),
            },
            Ok(Go::Rewind(to)) => {
                rewind::run(&job, orders, to);
                return Ok(());
            }
            Ok(Go::SetAside(_) | Go::Load { .. }) | Err(_) => return Ok(()),
        }
    }
    // After a crash, the old RDB file would bring back a past that our primary doesn't have.
    if !job.is_covered.get() && !server.config.load().snapshots.save.is_empty() {
        server.persistence.schedule();
    }
    let early = input.buffer().to_vec();
    server.follow(input.into_inner().socket, early, Arc::clone(&upstream.handle))
}

/// Starts the thread that compares clocks with the primary while this link lasts.
fn start_clock(server: &Server, upstream: &Arc<Upstream>) -> io::Result<()> {
    let weak = Arc::downgrade(upstream);
    let link = move || {
        let upstream = weak.upgrade().filter(|upstream| !upstream.has_ended())?;
        Some(clock::PrimaryLink { address: upstream.address()?, streams: upstream.streams() })
    };
    let thread = clock::start(&server.data, link)?;
    // Only the link's thread sets it.
    let _ = upstream.clock.set(thread);
    Ok(())
}

/// Whether a snapshot failed because the connection was lost.
fn is_of_link(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::BrokenPipe
            | ErrorKind::TimedOut
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::NetworkDown
    )
}

/// Connects to our primary, from `bind-source-addr` if that is set. With `tls-replication` the TLS handshake is still
/// to come.
fn dial(server: &Server, to: &Addr) -> io::Result<Socket> {
    let config = server.config.load();
    let socket = crate::os::dial::connect(&config, &to.host, to.port, CONNECT_TIMEOUT)?;
    socket.set_nonblocking(true)?;
    server.outgoing(mio::net::TcpStream::from_std(socket), config.tls.replication)
}

/// A non-blocking socket whose reads block, and are counted.
struct Waiting {
    socket: Socket,
    traffic: Arc<Traffic>,
}

impl Read for Waiting {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (&self.socket).read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // The result doesn't matter: the next read reports the socket's state.
                    let _ = rustix::event::poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], None);
                }
                Err(error) => return Err(error),
                Ok(count) => {
                    self.traffic.received.fetch_add(count as u64, Ordering::Relaxed);
                    return Ok(count);
                }
            }
        }
    }
}

fn read_reply(input: &mut impl BufRead, upstream: &Upstream) -> io::Result<Reply> {
    let mut line = Vec::new();
    input.take(LINE_MAX as u64).read_until(b'\n', &mut line)?;
    if line.last() != Some(&b'\n') {
        return Err(match line.len() {
            LINE_MAX => io::Error::new(ErrorKind::InvalidData, format!("a handshake line exceeds {LINE_MAX} bytes")),
            _ => ErrorKind::UnexpectedEof.into(),
        });
    }
    if line.trim_ascii().is_empty() {
        return Ok(Reply::parse(&line));
    }
    let awaits_info = upstream.awaits_info.swap(false, Ordering::AcqRel);
    if !awaits_info {
        return Ok(Reply::parse(&line));
    }
    let digits = line.strip_prefix(b"$").and_then(|digits| std::str::from_utf8(digits.trim_ascii()).ok());
    let length: Option<usize> = digits.and_then(|digits| digits.parse().ok());
    match length {
        None => Ok(Reply::parse(&line)),
        Some(length) if length > INFO_MAX => {
            Err(io::Error::new(ErrorKind::InvalidData, format!("the reply to INFO exceeds {INFO_MAX} bytes")))
        }
        Some(length) => {
            let mut info = vec![0; length + 2];
            input.read_exact(&mut info)?;
            Ok(Reply::Info(Origin::parse(&info)))
        }
    }
}

/// Receives a snapshot, lets the machine judge it, and loads it. Returns false if the machine doesn't want it.
fn synchronise(
    job: &Job<'_>,
    orders: &Receiver<Go>,
    input: &mut impl BufRead,
    framing: Framing,
    related: bool,
) -> io::Result<bool> {
    let _alone = job.server.control.full_sync.lock();
    if job.upstream.has_ended() {
        return Ok(false);
    }
    let server = job.server;
    let ours = job.server.keys();
    let loaded = match server.config.load().replication.diskless_load {
        DisklessLoad::SwapDb => load_beside(job, orders, input, framing, related)?,
        DisklessLoad::FlushBeforeLoad => load_directly(job, orders, input, framing)?,
        DisklessLoad::OnEmptyDb if ours == 0 => load_directly(job, orders, input, framing)?,
        DisklessLoad::OnEmptyDb | DisklessLoad::Disabled => load_from_file(job, orders, input, framing)?,
    };
    let Some(loaded) = loaded else { return Ok(false) };
    server.took_over(&loaded);
    server.stream.select(Db(loaded.stream_db));
    tell(
        server,
        replica::Input::Loaded { link: job.upstream.link, has_keys: loaded.keys > 0, lineage: loaded.lineage },
    );
    Ok(true)
}

/// Describes a snapshot to the machine, and returns whether the machine wants it loaded.
fn offer(job: &Job<'_>, orders: &Receiver<Go>, Head { keys, lineage }: Head) -> bool {
    let server = job.server;
    let link = job.upstream.link;
    tell(server, replica::Input::Offered { link, theirs: keys, ours: server.keys(), lineage });
    let mut order = orders.recv();
    if let Ok(Go::SetAside(tail)) = order {
        let mut told = Instant::now();
        let saved = server.set_aside.save(server, tail, &mut || {
            if told.elapsed() >= PROGRESS_INTERVAL && !job.upstream.has_ended() {
                told = Instant::now();
                job.upstream.send(&Request::KeepAlive);
                tell(server, replica::Input::Heard { link, read: 0 });
            }
        });
        if let Ok(Some(event)) = &saved {
            server.record(quorate_topology::RecordKind::Trouble, event);
        }
        tell(
            server,
            replica::Input::SetAside { link, result: saved.map(drop).map_err(|error| process::plain(&error)) },
        );
        order = orders.recv();
    }
    let Ok(Go::Load { is_covered }) = order else { return false };
    job.is_covered.set(is_covered);
    true
}

/// Stores the snapshot in a file first, so that our data survive if the link breaks half-way.
fn load_from_file(
    job: &Job<'_>,
    orders: &Receiver<Go>,
    input: &mut impl BufRead,
    framing: Framing,
) -> io::Result<Option<load::Loaded>> {
    let mut received = Received::create()?;
    receive(job, input, framing, &mut received.file)?;
    received.file.rewind()?;
    let mut head = peek::head(BufReader::new(&received.file)).map_err(unreadable)?;
    if job.server.keys() > 0 {
        received.file.rewind()?;
        let source = Watched::new(job, BufReader::with_capacity(PIECE, &received.file));
        head.keys = Some(dry_run::check(job, source).map_err(unreadable)?);
    }
    let is_wanted = offer(job, orders, head);
    if !is_wanted {
        return Ok(None);
    }
    received.file.rewind()?;
    let length = received.file.metadata()?.len();
    let mut source = Watched::new(job, BufReader::with_capacity(PIECE, &received.file));
    replace(job, length, |member| load::load(job.server, member, &mut source, false).map_err(corrupt)).map(Some)
}

/// Replaces our dataset by the snapshot while that arrives.
fn load_directly(
    job: &Job<'_>,
    orders: &Receiver<Go>,
    input: &mut impl BufRead,
    framing: Framing,
) -> io::Result<Option<load::Loaded>> {
    let mut source = Watched::new(job, input);
    // A replica without keys has nothing to lose, and begins to load at once.
    let (head, taken) = match job.server.keys() {
        0 => Default::default(),
        _ => peek::arriving_head(&mut source).map_err(unreadable)?,
    };
    let is_wanted = offer(job, orders, head);
    if !is_wanted {
        return Ok(None);
    }
    let mut source = io::Cursor::new(taken).chain(source);
    let length = total(framing);
    replace(job, length, |member| load_arriving(job.server, member, &mut source, framing).map_err(cut_off)).map(Some)
}

/// Loads the snapshot beside our dataset while it arrives, and exchanges the two when it is complete. Until then
/// clients can read our dataset, if both belong to the same history.
fn load_beside(
    job: &Job<'_>,
    orders: &Receiver<Go>,
    input: &mut impl BufRead,
    framing: Framing,
    related: bool,
) -> io::Result<Option<load::Loaded>> {
    let server = job.server;
    let mut member = server.space.join();
    log::notice("MASTER <-> REPLICA sync: Loading DB in memory, beside the current dataset");
    let loading = if related { Loading::Async } else { Loading::Blocking };
    member.exclusively(|_| job.begin_loading(total(framing), loading))?;
    let staging = Arc::new(Keyspace::new(server.space.databases()));
    let mut builder = staging.join();
    let mut source = Watched::new(job, input);
    let result = load_arriving(server, &mut builder, &mut source, framing).map_err(cut_off);
    let loaded = match result {
        Ok(loaded) => {
            let head = Head { keys: Some(loaded.keys), lineage: loaded.lineage.clone() };
            let is_wanted = offer(job, orders, head);
            Ok(is_wanted.then_some(loaded))
        }
        Err(error) => Err(error),
    };
    builder.exclusively(|fresh| {
        member.exclusively(|exclusive| {
            // A promotion may have come since the machine has accepted the snapshot.
            let loaded = loaded.and_then(|loaded| job.check_link().map(|()| loaded));
            if let Ok(Some(_)) = loaded {
                exclusive.exchange(fresh);
            }
            end_loading(server);
            loaded
        })
    })
}

/// Loads a snapshot while it arrives, and checks that it ends where it should.
fn load_arriving(
    server: &Server,
    member: &mut Member,
    source: &mut impl BufRead,
    framing: Framing,
) -> Result<load::Loaded, load::LoadError> {
    let loaded = load::load(server, member, &mut *source, false)?;
    let at = loaded.bytes;
    let end = match framing {
        Framing::Length(length) if length == at => Ok(()),
        Framing::Length(length) => Err(format!("the snapshot ends here, but {length} bytes were announced")),
        Framing::Mark(mark) => {
            let mut end = [0; 40];
            match source.read_exact(&mut end) {
                Ok(()) if end == mark => Ok(()),
                Ok(()) => Err("the end mark is missing".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        }
    };
    end.map_err(|why| load::LoadError::End { at, why })?;
    Ok(loaded)
}

fn total(framing: Framing) -> u64 {
    match framing {
        Framing::Length(bytes) => bytes,
        Framing::Mark(_) => 0,
    }
}

fn corrupt(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("Internal error in RDB: {error}"))
}

/// Like `corrupt`, for a snapshot that is loaded while it arrives: the connection may have ended.
fn cut_off(error: load::LoadError) -> io::Error {
    let kind = match &error {
        load::LoadError::Rdb(rdb::Error::Io { source, .. }) => source.kind(),
        load::LoadError::Rdb(rdb::Error::Truncated { .. }) => ErrorKind::UnexpectedEof,
        _ => ErrorKind::InvalidData,
    };
    io::Error::new(kind, corrupt(error))
}

/// Like `corrupt`, before any key has changed.
fn unreadable(error: impl std::fmt::Display) -> io::Error {
    corrupt(format!("{error}; this replica keeps its data"))
}

/// Empties the keyspace and loads into it. If that fails, the keyspace is emptied again, because half a dataset is
/// useless.
fn replace(
    job: &Job<'_>,
    length: u64,
    load: impl FnOnce(&mut Member) -> io::Result<load::Loaded>,
) -> io::Result<load::Loaded> {
    let server = job.server;
    let mut member = server.space.join();
    let flushed = member.exclusively(|exclusive| {
        job.begin_loading(length, Loading::Blocking)?;
        io::Result::Ok(flush_all(server, exclusive))
    })?;
    drop(flushed);
    if server.config.load().memory.max > 0 {
        // This thread may allocate from another arena, which can't use the pages of the old dataset.
        allocator::purge();
    }
    server.libraries.flush();
    server.replace_records(&[], &[], Default::default());
    let result = load(&mut member);
    let flushed = member.exclusively(|exclusive| {
        let flushed = if result.is_err() { flush_all(server, exclusive) } else { Vec::new() };
        end_loading(server);
        flushed
    });
    drop(flushed);
    result
}

/// Publishes that loading is over. The caller has exclusive access.
fn end_loading(server: &Server) {
    server.end_loading();
    server.own_expiries.clear();
}

fn flush_all(server: &Server, exclusive: &mut quorate_keyspace::Exclusive<'_>) -> Vec<quorate_keyspace::Flushed> {
    (0..server.space.databases()).map(|number| exclusive.flush(Db(number as u16))).collect()
}

fn receive(job: &Job<'_>, input: &mut impl BufRead, framing: Framing, output: &mut impl Write) -> io::Result<()> {
    let mut input = Watched::new(job, input);
    let mut end = End::of(framing);
    let mut finished = matches!(end, End::After(0));
    while !finished {
        let available = input.fill_buf()?;
        if available.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (used, is_complete) = end.take(available, output).map_err(storage_error)?;
        input.consume(used);
        finished = is_complete;
    }
    Ok(())
}

fn storage_error(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("can't store the snapshot: {error}"))
}

/// How to find the end of a snapshot.
enum End {
    /// After this many more bytes.
    After(u64),
    Mark {
        finder: Box<memchr::memmem::Finder<'static>>,
        /// Bytes that may be the beginning of the mark.
        held: Vec<u8>,
    },
}

impl End {
    fn of(framing: Framing) -> End {
        match framing {
            Framing::Length(bytes) => End::After(bytes),
            Framing::Mark(mark) => {
                let finder = Box::new(memchr::memmem::Finder::new(&mark).into_owned());
                End::Mark { finder, held: Vec::new() }
            }
        }
    }

    /// Stores the part of `available` that belongs to the snapshot. Returns the number of bytes used, and whether the
    /// snapshot is complete.
    fn take(&mut self, available: &[u8], output: &mut impl Write) -> io::Result<(usize, bool)> {
        match self {
            End::After(left) => {
                let used = usize::try_from(*left).unwrap_or(usize::MAX).min(available.len());
                output.write_all(&available[..used])?;
                *left -= used as u64;
                Ok((used, *left == 0))
            }
            End::Mark { finder, held } => {
                let before = held.len();
                held.extend_from_slice(available);
                if let Some(at) = finder.find(held) {
                    output.write_all(&held[..at])?;
                    return Ok((at + finder.needle().len() - before, true));
                }
                let sure = (held.len() + 1).saturating_sub(finder.needle().len());
                output.write_all(&held[..sure])?;
                held.drain(..sure);
                Ok((available.len(), false))
            }
        }
    }
}

/// A temporary file that is removed when it is dropped.
struct Received {
    file: std::fs::File,
    path: PathBuf,
}

impl Received {
    fn create() -> io::Result<Received> {
        let path = PathBuf::from(format!("./temp-{}-{}.rdb", std::process::id(), rand::random::<u32>()));
        let file =
            std::fs::File::options().read(true).write(true).create_new(true).open(&path).map_err(storage_error)?;
        Ok(Received { file, path })
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        // If it can't be removed, its name shows that it is temporary.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Reads a snapshot, reports progress to the machine, and fails when the link is ended.
struct Watched<'a, R> {
    input: R,
    job: &'a Job<'a>,
    read: u64,
    told: Instant,
}

impl<'a, R> Watched<'a, R> {
    fn new(job: &'a Job<'a>, input: R) -> Watched<'a, R> {
        Watched { input, job, read: 0, told: Instant::now() }
    }
}

impl<R: BufRead> Read for Watched<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for Watched<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.job.check_link()?;
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.input.consume(count);
        self.read += count as u64;
        if self.told.elapsed() >= PROGRESS_INTERVAL {
            self.told = Instant::now();
            tell(self.job.server, replica::Input::Heard { link: self.job.upstream.link, read: self.read });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(framing: Framing, pieces: &[&[u8]]) -> (Vec<u8>, Vec<u8>, bool) {
        let mut end = End::of(framing);
        let mut snapshot = Vec::new();
        let mut rest = Vec::new();
        let mut finished = false;
        for piece in pieces {
            let mut piece = *piece;
            while !piece.is_empty() && !finished {
                let (used, over) = end.take(piece, &mut snapshot).unwrap();
                piece = &piece[used..];
                finished = over;
            }
            rest.extend_from_slice(piece);
        }
        (snapshot, rest, finished)
    }

    #[test]
    fn a_mark_is_found_wherever_reads_are_cut() {
        let mark = *b"0123456789abcdef0123456789abcdef01234567";
        let mut whole = b"the snapshot 0123456789abcdef, nearly a mark".to_vec();
        let length = whole.len();
        whole.extend_from_slice(&mark);
        whole.extend_from_slice(b"and the stream");
        for cut in 1..whole.len() {
            let (snapshot, rest, finished) = split(Framing::Mark(mark), &[&whole[..cut], &whole[cut..]]);
            assert!(finished);
            assert_eq!((&snapshot[..], &rest[..]), (&whole[..length], &b"and the stream"[..]), "cut at {cut}");
        }
        let bytes: Vec<&[u8]> = whole.chunks(1).collect();
        assert_eq!(split(Framing::Mark(mark), &bytes).0, &whole[..length]);
    }

    #[test]
    fn a_length_ends_exactly_there() {
        let (snapshot, rest, finished) = split(Framing::Length(5), &[b"abc", b"defg"]);
        assert_eq!((&snapshot[..], &rest[..], finished), (&b"abcde"[..], &b"fg"[..], true));
    }
}
