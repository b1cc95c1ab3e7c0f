//! The load generator: one thread, one epoll instance, N connections, and P requests at a time on each.
//!
//! Each connection sends a whole batch, waits for all of its replies, and sends the next batch. The load generator must never be
//! the bottleneck. So it overwrites requests in place (see [`Batch`]), and only checks the first byte and the length of replies.
//!
//! Short batches of several connections share their system calls, through io_uring. With a read and a write for each, the load
//! generator is slower than a fast server. That server then makes more turns with fewer requests, and seems to be just as slow.
//!
//! It polls instead of sleeping. A server that writes to a sleeping peer pays for the wakeup, which takes microseconds on virtual
//! machines. Only slow servers would pay, because a fast one keeps the load generator awake. Over a real network, no server pays
//! for this.
//!
//! On demand it times each batch. That includes the wait behind its other connections; `probe.rs` times a single client.

use std::io::{self, ErrorKind};
use std::ops::AddAssign;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll;

use super::cases::{Batch, Case, Reply, Walk};
use super::interrupt;
use super::ring::{BATCH_OPERATIONS, Ring};
use super::transport::{Endpoint, Transport};

/// Bytes of the inbox for each connection that the ring reads. With a power of two, all would compete for the same cache lines.
const SHARE: usize = 16_000;
const INBOX: usize = BATCH_OPERATIONS * SHARE;
/// A server that answers nothing for this long counts as hanging.
const HANGS_AFTER: Duration = Duration::from_secs(20);
/// How long it polls for replies before its caller can do other work.
const LONGEST_POLL: Duration = Duration::from_millis(10);
const RARE_PERIOD: u64 = 10;

pub(super) struct Load {
    epoll: OwnedFd,
    /// `None` with TLS, and where io_uring is forbidden.
    ring: Option<Ring>,
    /// The index is the epoll token.
    connections: Vec<Connection>,
    batch: Batch,
    reply: Reply,
    rare: Option<Rare>,
    /// Number of requests that may still be sent.
    budget: u64,
    /// Number of replies that have arrived.
    answered: u64,
    /// Number of nil replies in place of a value.
    misses: u64,
    inbox: Vec<u8>,
    /// The requests that the ring writes.
    outbox: Vec<u8>,
    events: Vec<epoll::Event>,
    last_progress: Instant,
    /// How long one look for replies may sleep.
    nap: Timespec,
    /// The time from each batch to its last reply, since the warm-up; `None` unless the load is [timed](Load::timed).
    round_trips: Option<Vec<Duration>>,
}

/// A batch that takes the place of one in [`RARE_PERIOD`].
struct Rare {
    batch: Batch,
    reply: Reply,
    /// Number of batches of both kinds so far.
    count: u64,
}

struct Connection {
    transport: Transport,
    /// Set while it waits for the rare batch.
    rare_reply: Option<Reply>,
    /// Number of requests without a reply.
    outstanding: usize,
    /// The beginning of an incomplete reply.
    partial: Vec<u8>,
    /// The start of its last batch, if the load is timed.
    sent: Option<Instant>,
}

impl Connection {
    fn socket(&self) -> RawFd {
        self.transport.socket().as_raw_fd()
    }
}

/// The limits of a measurement.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) warmup: Duration,
    pub(super) window: Duration,
    /// Ends the window early when this many requests were sent, including those of the warm-up.
    pub(super) requests: u64,
}

/// The difference between the two ends of a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    pub(super) requests: u64,
    pub(super) elapsed: Duration,
    /// CPU time of the measured process.
    pub(super) server_cpu: Duration,
}

impl AddAssign for Window {
    fn add_assign(&mut self, other: Window) {
        self.requests += other.requests;
        self.elapsed += other.elapsed;
        self.server_cpu += other.server_cpu;
    }
}

impl Window {
    pub(super) fn cpu_micros_per_request(&self) -> f64 {
        self.server_cpu.as_secs_f64() * 1e6 / self.requests as f64
    }
}

impl Load {
    pub(super) fn connect(endpoint: &Endpoint, clients: usize, batch: Batch, reply: Reply) -> Result<Load> {
        Load::spread(std::slice::from_ref(endpoint), clients, batch, reply)
    }

    fn spread(endpoints: &[Endpoint], clients: usize, batch: Batch, reply: Reply) -> Result<Load> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut connections = Vec::with_capacity(clients);
        for token in 0..clients {
            let transport = Transport::connect(&endpoints[token % endpoints.len()])?;
            epoll::add(&epoll, transport.socket(), epoll::EventData::new_u64(token as u64), epoll::EventFlags::IN)?;
            connections.push(Connection {
                transport,
                rare_reply: None,
                outstanding: 0,
                partial: Vec::new(),
                sent: None,
            });
        }
        let is_plain = connections.iter().all(|connection| matches!(connection.transport, Transport::Plain(_)));
        Ok(Load {
            epoll,
            ring: Ring::open().ok().filter(|_| is_plain),
            connections,
            batch,
            reply,
            rare: None,
            budget: 0,
            answered: 0,
            misses: 0,
            inbox: vec![0; INBOX],
            outbox: Vec::new(),
            events: Vec::with_capacity(clients.max(1)),
            last_progress: Instant::now(),
            nap: Timespec { tv_sec: 0, tv_nsec: 0 },
            round_trips: None,
        })
    }

    /// The load of a case with this many clients, in a run with `keys` keys.
    pub(super) fn of(case: &Case, endpoint: &Endpoint, clients: usize, keys: u64) -> Result<Load> {
        let greeting = Batch::new(case.greeting, 1, Walk::ascending(1));
        let mut load = Load::connect(endpoint, clients, greeting, Reply::Ok)?;
        if !case.greeting.is_empty() {
            // The first batch of each connection uses the whole budget.
            load.exactly(clients as u64)?;
        }
        Ok(Load { batch: case.batch(keys), reply: case.reply, ..load })
    }

    /// A load with a password, for servers that share its core. Each request has system calls of its own, as with TLS.
    pub(super) fn logged_in(
        endpoints: &[Endpoint],
        clients: usize,
        password: &str,
        batch: Batch,
        reply: Reply,
    ) -> Result<Load> {
        let login = Batch::new(&format!("AUTH {password}"), 1, Walk::ascending(1));
        let mut load = Load::spread(endpoints, clients, login, Reply::Ok)?.sleeping();
        load.exactly(clients as u64)?;
        Ok(Load { batch, reply, ring: None, ..load })
    }

    /// Replaces each tenth batch by this one, which has the same number of requests.
    pub(super) fn mix_in(&mut self, batch: Batch, reply: Reply) {
        self.ring = None;
        self.rare = Some(Rare { batch, reply, count: 0 });
    }

    /// Makes it sleep while it waits for replies, for servers that share its core.
    pub(super) fn sleeping(self) -> Load {
        Load { nap: Timespec { tv_sec: 0, tv_nsec: LONGEST_POLL.subsec_nanos().into() }, ..self }
    }

    /// Makes it keep the round trip of each batch.
    pub(super) fn timed(self) -> Load {
        Load { round_trips: Some(Vec::new()), ..self }
    }

    /// The round trips that have ended after the last warm-up.
    pub(super) fn round_trips(&self) -> &[Duration] {
        self.round_trips.as_deref().unwrap_or_default()
    }

    /// Ends all connections so that their ports are free at once.
    pub(super) fn reset(self) -> Result<()> {
        for connection in self.connections {
            rustix::net::sockopt::set_socket_linger(connection.transport.socket(), Some(Duration::ZERO))?;
        }
        Ok(())
    }

    /// Sends exactly `requests` requests and waits for their replies.
    pub(super) fn exactly(&mut self, requests: u64) -> Result<()> {
        self.start(requests)?;
        while self.budget > 0 {
            self.pump()?;
        }
        self.settle()
    }

    /// Runs for a warm-up and a window, and returns the figures of the window. Calls `server_cpu` at both ends of it. When this
    /// returns, no request is open, so the server may be stopped.
    pub(super) fn measure(&mut self, bounds: Bounds, server_cpu: impl Fn() -> Result<Duration>) -> Result<Window> {
        self.start(bounds.requests)?;
        self.pump_until(Instant::now() + bounds.warmup)?;
        ensure!(self.budget > 0, "the warm-up used all {} requests; raise --keys", bounds.requests);
        if let Some(round_trips) = &mut self.round_trips {
            round_trips.clear();
        }
        let began = Instant::now();
        let answered = self.answered;
        let cpu = server_cpu()?;
        self.pump_until(began + bounds.window)?;
        let window = Window {
            requests: self.answered - answered,
            elapsed: began.elapsed(),
            server_cpu: server_cpu()?.saturating_sub(cpu),
        };
        self.settle()?;
        ensure!(self.misses * 1000 <= self.answered, "{} of {} replies were nil", self.misses, self.answered);
        Ok(window)
    }

    fn start(&mut self, requests: u64) -> Result<()> {
        self.budget = requests;
        self.last_progress = Instant::now();
        for index in 0..self.connections.len() {
            self.send(index)?;
        }
        Ok(())
    }

    fn pump_until(&mut self, deadline: Instant) -> Result<()> {
        while self.budget > 0 && Instant::now() < deadline {
            self.pump()?;
        }
        Ok(())
    }

    /// Stops sending, and waits for the open replies.
    fn settle(&mut self) -> Result<()> {
        self.budget = 0;
        while self.connections.iter().any(|connection| connection.outstanding > 0) {
            self.pump()?;
        }
        Ok(())
    }

    /// Waits for replies, processes them, and sends the next batch on each connection without open requests.
    fn pump(&mut self) -> Result<()> {
        interrupt::check()?;
        let since = Instant::now();
        while !self.look()? && since.elapsed() < LONGEST_POLL {
            std::hint::spin_loop();
        }
        if self.events.is_empty() {
            ensure!(self.last_progress.elapsed() < HANGS_AFTER, "the server has not replied for {HANGS_AFTER:?}");
            return Ok(());
        }
        self.last_progress = Instant::now();
        // Put back afterwards, because room for thousands of events would take long to allocate.
        let mut events = std::mem::take(&mut self.events);
        let reply_len = if let Reply::Bulk(len) = self.reply { len } else { 0 };
        let fits_share = self.batch.pipeline() * self.batch.request_len().max(reply_len) <= SHARE;
        for group in events.chunks(BATCH_OPERATIONS) {
            let group = group.iter().map(|event| event.data.u64() as usize);
            // A reply that is longer than expected would be parsed again after each share.
            let is_short = fits_share && group.clone().all(|index| self.connections[index].partial.len() < SHARE);
            if self.ring.is_some() && is_short && group.len() > 1 {
                self.serve_together(group)?;
            } else {
                for index in group {
                    self.serve(index)?;
                }
            }
        }
        events.clear();
        self.events = events;
        Ok(())
    }

    /// Reads the replies of a connection, and sends its next batch if they are complete.
    fn serve(&mut self, index: usize) -> Result<()> {
        let read = self.connections[index].transport.read(&mut self.inbox);
        self.on_read(index, 0, read)?;
        self.send(index)
    }

    /// The same for several connections, with one system call for all reads and one for all writes.
    fn serve_together(&mut self, group: impl Iterator<Item = usize> + Clone) -> Result<()> {
        let mut ring = self.ring.take().context("there is no ring")?;
        let sockets = group.clone().map(|index| self.connections[index].socket());
        let reads = ring
            .receive(sockets.zip(self.inbox.as_chunks_mut::<SHARE>().0.iter_mut().map(|share| share.as_mut_slice())));
        let mut writes = Vec::with_capacity(BATCH_OPERATIONS);
        self.outbox.clear();
        for (place, index) in group.enumerate() {
            self.on_read(index, place * SHARE, reads.get(place))?;
            if let Some(requests) = self.begin_batch(index) {
                let start = self.outbox.len();
                self.outbox.extend_from_slice(self.batch.next(requests));
                writes.push((index, start..self.outbox.len()));
            }
        }
        let bytes =
            writes.iter().map(|(index, range)| (self.connections[*index].socket(), &self.outbox[range.clone()]));
        let written = ring.send(bytes);
        self.ring = Some(ring);
        for (place, (index, range)) in writes.into_iter().enumerate() {
            // After an error, the next write meets it again.
            let rest = &self.outbox[range][written.get(place).unwrap_or(0)..];
            if !rest.is_empty() {
                self.connections[index].transport.write_all(rest, HANGS_AFTER)?;
            }
        }
        Ok(())
    }

    /// Whether there are replies now.
    fn look(&mut self) -> Result<bool> {
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&self.nap)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(!self.events.is_empty()),
            Err(error) => Err(error).context("can't wait for replies"),
        }
    }

    fn send(&mut self, index: usize) -> Result<()> {
        let Some(requests) = self.begin_batch(index) else { return Ok(()) };
        let connection = &mut self.connections[index];
        let mut batch = &mut self.batch;
        connection.rare_reply = None;
        if let Some(rare) = &mut self.rare {
            rare.count += 1;
            if rare.count.is_multiple_of(RARE_PERIOD) {
                batch = &mut rare.batch;
                connection.rare_reply = Some(rare.reply);
            }
        }
        connection.transport.write_all(batch.next(requests), HANGS_AFTER)
    }

    /// Takes the requests of a connection's next batch from the budget. `None` if there are none, or if it waits for replies.
    fn begin_batch(&mut self, index: usize) -> Option<usize> {
        let connection = &mut self.connections[index];
        if connection.outstanding > 0 || self.budget == 0 {
            return None;
        }
        connection.outstanding = self.batch.pipeline().min(usize::try_from(self.budget).unwrap_or(usize::MAX));
        self.budget -= connection.outstanding as u64;
        if self.round_trips.is_some() {
            connection.sent = Some(Instant::now());
        }
        Some(connection.outstanding)
    }

    /// Counts the replies that a read has put into the inbox, at `from`.
    fn on_read(&mut self, index: usize, from: usize, read: io::Result<usize>) -> Result<()> {
        let connection = &mut self.connections[index];
        let read = match read {
            Ok(0) => bail!("the server closed a connection"),
            Ok(read) => read,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(()),
            Err(error) => return Err(error).context("can't read replies"),
        };
        let expected = connection.rare_reply.unwrap_or(self.reply);
        let fresh = &self.inbox[from..from + read];
        let replies = if connection.partial.is_empty() {
            let replies = whole_replies(fresh, expected)?;
            connection.partial.extend_from_slice(&fresh[replies.end..]);
            replies
        } else {
            connection.partial.extend_from_slice(fresh);
            let replies = whole_replies(&connection.partial, expected)?;
            connection.partial.drain(..replies.end);
            replies
        };
        let outstanding = connection.outstanding.checked_sub(replies.count);
        connection.outstanding = outstanding.context("the server sent more replies than it got requests")?;
        if connection.outstanding == 0
            && let Some(round_trips) = &mut self.round_trips
            && let Some(sent) = connection.sent.take()
        {
            round_trips.push(sent.elapsed());
        }
        self.answered += replies.count as u64;
        self.misses += replies.nils as u64;
        Ok(())
    }
}

/// The complete replies at the start of a buffer.
#[derive(Debug, Default, PartialEq)]
struct Replies {
    count: usize,
    nils: usize,
    end: usize,
}

fn whole_replies(bytes: &[u8], expected: Reply) -> Result<Replies> {
    let mut found = Replies::default();
    while let Some(len) = reply_len(&bytes[found.end..], expected)? {
        let start = &bytes[found.end..];
        found.nils += usize::from(start.starts_with(b"$-1") || start.starts_with(b"*-1") || start[0] == b'_');
        found.end += len;
        found.count += 1;
    }
    Ok(found)
}

/// The length of the reply at the start of `bytes`; `None` if it is incomplete. A reply of another kind or size than expected is an
/// error.
pub(super) fn reply_len(bytes: &[u8], expected: Reply) -> Result<Option<usize>> {
    let Some(feed) = bytes.iter().take(64 * 1024).position(|&byte| byte == b'\n') else { return Ok(None) };
    let line_len = feed + 1;
    let whole = match expected {
        Reply::Ok if bytes.starts_with(b"+OK\r") => line_len,
        Reply::Integer if bytes[0] == b':' => line_len,
        Reply::Bulk(_) if bytes.starts_with(b"$-1\r") || bytes[0] == b'_' => line_len,
        Reply::Bulk(len) if bytes[0] == b'$' && number(&bytes[1..feed]) == Some(len) => line_len + len + 2,
        Reply::AnyBulk if bytes[0] == b'$' => match number(&bytes[1..feed]) {
            Some(len) => line_len + len + 2,
            None => line_len,
        },
        Reply::Array if bytes[0] == b'*' || bytes[0] == b'_' => return Ok(nested_len(bytes, 1)),
        Reply::Transaction(commands) if bytes.starts_with(b"+OK\r") => return Ok(nested_len(bytes, commands + 2)),
        Reply::Several(count) => return len_without_errors(bytes, count),
        _ => bail!("{expected:?} was expected, not {:?}", bytes[..line_len].escape_ascii().to_string()),
    };
    Ok((whole <= bytes.len()).then_some(whole))
}

fn len_without_errors(bytes: &[u8], count: usize) -> Result<Option<usize>> {
    let mut end = 0;
    for _ in 0..count {
        let Some(len) = nested_len(&bytes[end..], 1) else { return Ok(None) };
        ensure!(bytes[end] != b'-', "the server has replied {}", bytes[end..end + len].escape_ascii());
        end += len;
    }
    Ok(Some(end))
}

/// The length of `count` replies of any kind and depth; `None` if they are incomplete.
fn nested_len(bytes: &[u8], count: usize) -> Option<usize> {
    let mut at = 0;
    let mut open = count;
    while open > 0 {
        let rest = bytes.get(at..)?;
        let feed = rest.iter().position(|&byte| byte == b'\n')?;
        let count = number(&rest[1..feed]).unwrap_or(0);
        at += feed + 1;
        open -= 1;
        match rest[0] {
            b'*' | b'~' | b'>' => open += count,
            b'%' => open += 2 * count,
            // Nil has no body and no length.
            b'$' if rest[1] != b'-' => at += count + 2,
            _ => {}
        }
    }
    (at <= bytes.len()).then_some(at)
}

/// The number in `line`, which must end in a carriage return.
fn number(line: &[u8]) -> Option<usize> {
    let (b'\r', digits) = line.split_last()? else { return None };
    digits.iter().try_fold(0_usize, |value, &digit| {
        let digit = digit.is_ascii_digit().then(|| usize::from(digit - b'0'))?;
        value.checked_mul(10)?.checked_add(digit)
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener};

    use super::super::cases::SET_P16;
    use super::*;

    /// A load of 3 connections at pipeline 7, against a server that answers each request with `reply`.
    fn load_answered_with(reply: &'static [u8]) -> Load {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let batch = Batch::new(SET_P16.request, 7, Walk::scattered(1000));
        let request = vec![0; batch.request_len()];
        let load = Load::connect(&Endpoint::plain(listener.local_addr().unwrap().port()), 3, batch, Reply::Ok).unwrap();
        for stream in listener.incoming().take(3) {
            let mut stream = stream.unwrap();
            let mut request = request.clone();
            stream.set_nodelay(true).unwrap();
            std::thread::spawn(
                move || while stream.read_exact(&mut request).is_ok() && stream.write_all(reply).is_ok() {},
            );
        }
        load
    }

    #[test]
    fn exactly_the_requests_that_were_asked_for_are_sent_and_answered() {
        let mut load = load_answered_with(b"+OK\r\n");
        for requests in [1, 20, 21, 22, 10_000] {
            let before = load.answered;
            load.exactly(requests).unwrap();
            assert_eq!(load.answered - before, requests);
        }
    }

    #[test]
    fn a_window_ends_with_its_requests_and_leaves_nothing_on_its_way() {
        let mut load = load_answered_with(b"+OK\r\n");
        let bounds = Bounds { warmup: Duration::ZERO, window: HANGS_AFTER, requests: 5000 };
        let window = load.measure(bounds, || Ok(Duration::ZERO)).unwrap();
        assert_eq!(load.answered, 5000);
        assert!(window.requests <= 5000 && window.requests > 4900, "{}", window.requests);
        assert!(window.elapsed < HANGS_AFTER);
    }

    #[test]
    fn a_timed_load_has_one_round_trip_for_each_batch() {
        let mut load = load_answered_with(b"+OK\r\n").timed();
        load.exactly(70).unwrap();
        assert_eq!(load.round_trips().len(), 10);
    }

    #[test]
    fn a_wrong_reply_ends_the_load() {
        let error = load_answered_with(b":1\r\n").exactly(10).unwrap_err();
        assert!(error.to_string().contains("Ok was expected"), "{error}");
    }

    #[test]
    fn replies_are_counted_when_whole() {
        let bytes = b"$3\r\nabc\r\n$-1\r\n$3\r\na\r\n\r\n$3\r\nab";
        let found = whole_replies(bytes, Reply::Bulk(3)).unwrap();
        assert_eq!(found, Replies { count: 3, nils: 1, end: bytes.len() - 6 });
        let found = whole_replies(b":1\r\n:100001\r\n:7", Reply::Integer).unwrap();
        assert_eq!(found, Replies { count: 2, nils: 0, end: 13 });
    }

    #[test]
    fn an_array_counts_when_its_last_element_is_there() {
        let bytes = b"*2\r\n$1\r\nk\r\n*2\r\n*2\r\n$3\r\n1-1\r\n$-1\r\n:7\r\n*-1\r\n*0\r\n";
        let first = bytes.len() - b"*-1\r\n*0\r\n".len();
        assert_eq!(whole_replies(bytes, Reply::Array).unwrap().count, 3);
        for cut in 0..first {
            assert_eq!(reply_len(&bytes[..cut], Reply::Array).unwrap(), None, "cut at {cut}");
        }
        assert_eq!(reply_len(bytes, Reply::Array).unwrap(), Some(first));
        assert_eq!(reply_len(b"$15\r\n1764200000000-0\r\n", Reply::AnyBulk).unwrap(), Some(22));
    }

    #[test]
    fn a_reply_of_another_kind_or_size_is_an_error() {
        for (bytes, expected) in [
            (&b"-ERR no\r\n"[..], Reply::Ok),
            (b":1\r\n", Reply::Ok),
            (b"+OK\r\n", Reply::Integer),
            (b"$4\r\nabcd\r\n", Reply::Bulk(3)),
            (b"$x\r\n", Reply::Bulk(3)),
            (b"$1\r\na\r\n", Reply::Array),
            (b"*0\r\n", Reply::AnyBulk),
        ] {
            assert!(whole_replies(bytes, expected).is_err(), "{:?}", bytes.escape_ascii().to_string());
        }
    }
}
