//! The relay connects clients of a former primary to the new one. `data/request/route/relay.rs` decides which clients.
//!
//! ```text
//!   client ◄─── near ───► relay ◄─── far ───► new primary
//! ```
//!
//! The *greeting* first gives the new connection the state of the client's session: its login, protocol, database and
//! open transaction. Then the relay carries bytes in both directions and changes none of them. If the new primary
//! refuses the greeting, the client returns to its network thread, which answers it like any client of a replica.
//!
//! The network thread keeps the client and its session, as it does for Sentinels (`observers.rs`). Only the relay reads
//! and writes the connection. A client stays until either side closes it.
//!
//! When this server stops, a request must not cross the end of its connection: the client could not know its outcome, and
//! redis-py would repeat it at this address. So a connection ends in the same packet as a reply, when no other one is due.

mod exchange;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use mio::{Events, Interest, Poll, Token, Waker};
use parking_lot::Mutex;
use quorate_config::Primary;
use quorate_resp::{Reply, ReplyReader};

use self::exchange::Exchange;
use crate::control::server::Server;
use crate::data::clients::client::{Client, Socket};
use crate::data::clients::handoff::{RelayHandoff, ReturnHandoff};
use crate::data::clients::mail::Mail;
use crate::os::dial;
use crate::os::log;

const WAKE: Token = Token(usize::MAX);
/// Bytes to read at once.
const READ: usize = 16 << 10;
/// Reads in one direction before other clients have their turn.
const ROUNDS: usize = 32;
/// Time for the new primary to accept a client.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two looks at all clients while this server stops.
const LOOK: Duration = Duration::from_millis(5);
/// While this server stops, a client that is silent for this long is closed without a last reply.
const IDLE: Duration = Duration::from_millis(250);
/// A client that always has requests under way can send further ones for this long.
const LAST_CALL: Duration = Duration::from_secs(1);
/// Longest wait for the last replies when this server stops.
const FAREWELL: Duration = Duration::from_secs(2);

/// The relay, as other threads see it. Its thread starts with the first client.
#[derive(Default)]
pub struct Relay {
    thread: Mutex<Option<Handle>>,
    /// Number of clients at this moment.
    pub clients: AtomicUsize,
    /// Number of clients so far.
    pub total: AtomicU64,
    /// Number of clients that the new primary has not accepted.
    pub refused: AtomicU64,
    /// Since when this server has been stopping.
    ending_since: OnceLock<Instant>,
}

struct Handle {
    arrivals: Sender<RelayHandoff>,
    waker: Waker,
}

fn give_back(handoff: RelayHandoff, server: &Server) {
    return_client(server, &handoff.client, ReturnHandoff { input: handoff.input, out: handoff.unsent, ended: false });
}

fn return_client(server: &Server, client: &Client, back: ReturnHandoff) {
    server.relay.clients.fetch_sub(1, Ordering::Relaxed);
    server.mail(client.worker, Mail::Back { client: client.id, back });
}

impl Relay {
    /// Connects a client to the new primary.
    pub fn take(&self, server: &Arc<Server>, handoff: RelayHandoff) {
        self.clients.fetch_add(1, Ordering::Relaxed);
        self.total.fetch_add(1, Ordering::Relaxed);
        let mut thread = self.thread.lock();
        if thread.is_none() {
            match start(server) {
                Ok(handle) => *thread = Some(handle),
                Err(error) => log::warning(&format!("Can't start the relay to the new primary: {error}")),
            }
        }
        let Some(handle) = &*thread else { return give_back(handoff, server) };
        // The thread ends only with the process.
        let _ = handle.arrivals.send(handoff);
        let _ = handle.waker.wake();
    }

    /// Closes the relayed connections of a server that stops, each when it waits for no reply. Returns when all are
    /// closed, or after [`FAREWELL`].
    pub fn see_off(&self) {
        let deadline = *self.ending_since.get_or_init(Instant::now) + FAREWELL;
        while self.clients.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            if let Some(handle) = &*self.thread.lock() {
                let _ = handle.waker.wake();
            }
            std::thread::park_timeout(LOOK);
        }
    }
}

fn start(server: &Arc<Server>) -> io::Result<Handle> {
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), WAKE)?;
    let (arrivals, arriving) = unbounded();
    let server = Arc::clone(server);
    let relay = RelayThread { server, poll, arriving, clients: BTreeMap::new(), next: 0, resolved: None };
    std::thread::Builder::new().name("relay".to_owned()).spawn(move || relay.run())?;
    Ok(Handle { arrivals, waker })
}

/// How far this server is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// A connection closes as soon as its client waits for nothing.
    Ending,
    /// Also, no further request is read.
    Draining,
}

/// The next step for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Wait until one of its sockets is ready.
    Wait,
    /// Go on after the other clients.
    Yield,
    Close,
}

struct RelayThread {
    server: Arc<Server>,
    poll: Poll,
    arriving: Receiver<RelayHandoff>,
    /// The sockets of client `n` have the tokens `2n` (near) and `2n + 1` (far).
    clients: BTreeMap<usize, Relayed>,
    next: usize,
    /// The address that was found for the new primary.
    resolved: Option<(Primary, SocketAddr)>,
}

impl RelayThread {
    fn run(mut self) {
        let mut events = Events::with_capacity(256);
        while !self.server.stopping.load(Ordering::Acquire) {
            if let Err(error) = self.poll.poll(&mut events, self.timeout()) {
                assert!(error.kind() == ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
                continue;
            }
            while let Ok(handoff) = self.arriving.try_recv() {
                self.admit(handoff);
            }
            for event in events.iter().filter(|event| event.token() != WAKE) {
                self.serve(event.token().0 / 2);
            }
            self.end_the_late();
        }
    }

    fn phase(&self) -> Phase {
        match self.server.relay.ending_since.get() {
            None => Phase::Running,
            Some(since) if since.elapsed() < LAST_CALL => Phase::Ending,
            Some(_) => Phase::Draining,
        }
    }

    /// How long to wait for events. Only clients that may time out limit it.
    fn timeout(&self) -> Option<Duration> {
        self.clients.values().any(|client| !client.steps.is_empty()).then_some(TIMEOUT / 10)
    }

    fn admit(&mut self, mut handoff: RelayHandoff) {
        let number = self.next;
        self.next += 1;
        match self.connect(&mut handoff, number) {
            Ok(far) => {
                self.clients.insert(number, Relayed::new(handoff, far));
                self.serve(number);
            }
            Err(error) => {
                self.note_refusal(&error);
                // An error means that it was not registered.
                let _ = handoff.near.source().deregister(self.poll.registry());
                give_back(handoff, &self.server);
            }
        }
    }

    /// Begins to connect to the new primary, and registers both sockets with the poll.
    fn connect(&mut self, handoff: &mut RelayHandoff, number: usize) -> io::Result<Socket> {
        let config = self.server.config.load_full();
        let primary = config.replication.primary.as_ref().ok_or(ErrorKind::NotConnected)?;
        let address = self.resolve(primary)?;
        let stream = dial::begin_to_connect(address, config.network.source_address.as_ref())?;
        let mut far = self.server.outgoing(stream, config.tls.replication)?;
        let (registry, interest) = (self.poll.registry(), Interest::READABLE | Interest::WRITABLE);
        far.source().register(registry, Token(2 * number + 1), interest)?;
        handoff.near.source().register(registry, Token(2 * number), interest)?;
        Ok(far)
    }

    fn resolve(&mut self, primary: &Primary) -> io::Result<SocketAddr> {
        if let Some((_, address)) = self.resolved.as_ref().filter(|(known, _)| known == primary) {
            return Ok(*address);
        }
        let address = dial::resolve(&primary.host.to_string(), primary.port)?[0];
        self.resolved = Some((primary.clone(), address));
        Ok(address)
    }

    fn serve(&mut self, number: usize) {
        let phase = self.phase();
        let Some(client) = self.clients.get_mut(&number) else { return };
        match client.advance(phase) {
            Ok(Next::Wait) => {}
            Ok(Next::Close) => self.end(number, &ErrorKind::ConnectionAborted.into()),
            // With this, epoll reports the rest again, after the other clients.
            Ok(Next::Yield) => {
                let (registry, interest) = (self.poll.registry(), Interest::READABLE | Interest::WRITABLE);
                for (socket, token) in [(&mut client.near, 2 * number), (&mut client.far, 2 * number + 1)] {
                    socket.source().reregister(registry, Token(token), interest).expect("it is registered");
                }
            }
            Err(error) => self.end(number, &error),
        }
    }

    /// Gives up clients that the new primary does not accept in time. When this server stops, closes idle clients.
    fn end_the_late(&mut self) {
        let phase = self.phase();
        let is_over = |client: &Relayed| match client.steps.is_empty() {
            true => phase != Phase::Running && client.is_settled() && client.moved_at.elapsed() >= IDLE,
            false => client.since.elapsed() > TIMEOUT,
        };
        let over: Vec<usize> =
            self.clients.iter().filter(|(_, client)| is_over(client)).map(|(number, _)| *number).collect();
        over.into_iter().for_each(|number| self.end(number, &ErrorKind::TimedOut.into()));
    }

    /// Returns a client to its network thread: closed, or with its requests if the new primary has not accepted it.
    fn end(&mut self, number: usize, why: &io::Error) {
        let Some(mut client) = self.clients.remove(&number) else { return };
        // The network thread has a copy of the descriptor, so the poll would go on reporting it.
        let _ = client.near.source().deregister(self.poll.registry());
        client.far.shut();
        let ended = client.steps.is_empty();
        if ended {
            client.near.shut();
        } else {
            self.note_refusal(why);
        }
        let out = client.down.bytes.split_off(client.down.sent);
        return_client(&self.server, &client.client, ReturnHandoff { input: client.input, out, ended });
    }

    fn note_refusal(&self, why: &io::Error) {
        if self.server.relay.refused.fetch_add(1, Ordering::Relaxed) == 0 {
            log::warning(&format!(
                "Can't relay a client to the new primary: {why}. Such clients get READONLY errors until they connect \
                 to it. The relay logs in with masteruser and masterauth"
            ));
        }
    }
}

/// A client with its connection to the new primary.
struct Relayed {
    client: Arc<Client>,
    near: Socket,
    far: Socket,
    since: Instant,
    /// Requests that the new primary gets after the greeting.
    input: Vec<u8>,
    /// Requests of the greeting that were not answered; see [`RelayHandoff::steps`].
    steps: VecDeque<bool>,
    /// A part of the answers to the greeting.
    answers: ReplyReader,
    is_connected: bool,
    up: Flow,
    down: Flow,
    exchange: Exchange,
    /// When the last bytes were carried.
    moved_at: Instant,
}

impl Relayed {
    fn new(handoff: RelayHandoff, far: Socket) -> Relayed {
        let RelayHandoff { client, near, input, unsent, greeting, steps, has_transaction } = handoff;
        let now = Instant::now();
        Relayed {
            client,
            near,
            far,
            since: now,
            input,
            steps,
            answers: ReplyReader::default(),
            is_connected: false,
            up: Flow { bytes: greeting, sent: 0 },
            down: Flow { bytes: unsent, sent: 0 },
            exchange: Exchange::new(has_transaction),
            moved_at: now,
        }
    }

    /// Carries bytes until neither socket is ready, or until other clients must have their turn.
    fn advance(&mut self, phase: Phase) -> io::Result<Next> {
        if !self.steps.is_empty() && !self.is_accepted()? {
            return Ok(Next::Wait);
        }
        self.near.advance()?;
        self.far.advance()?;
        if phase != Phase::Running {
            self.near.set_corked(true)?;
        }
        let down = self.down.carry(&self.far, &self.near, |bytes| self.exchange.on_replies(bytes))?;
        let up = match phase == Phase::Draining && self.exchange.can_move() {
            // The client repeats later requests at the new primary.
            true => self.up.send(&self.far).map(|_| 0)?,
            false => self.up.carry(&self.near, &self.far, |bytes| self.exchange.on_requests(bytes))?,
        };
        if down + up > 0 {
            self.moved_at = Instant::now();
        }
        if phase != Phase::Running {
            if down > 0 && self.is_settled() {
                return Ok(Next::Close);
            }
            self.near.set_corked(false)?;
        }
        Ok(if down == ROUNDS || up == ROUNDS { Next::Yield } else { Next::Wait })
    }

    /// Continues with the greeting. Returns whether the new primary has accepted all of it.
    fn is_accepted(&mut self) -> io::Result<bool> {
        self.is_connected = self.is_connected || self.far.has_connected()?;
        if !self.is_connected {
            return Ok(false);
        }
        self.far.advance()?;
        self.up.send(&self.far)?;
        while let Some(is_needed) = self.steps.front().copied() {
            let reply = match self.answers.receive(&mut &self.far) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                received => received?.0,
            };
            match reply {
                Reply::Push(_) => continue,
                Reply::Error(text) if is_needed => {
                    return Err(io::Error::other(String::from_utf8_lossy(&text).into_owned()));
                }
                _ => self.steps.pop_front(),
            };
        }
        self.exchange.on_requests(&self.input);
        self.exchange.on_replies(self.answers.unread());
        self.up = Flow { bytes: std::mem::take(&mut self.input), sent: 0 };
        self.down.bytes.append(self.answers.buffer());
        self.moved_at = Instant::now();
        Ok(true)
    }

    /// Whether the client has got all that it waits for.
    fn is_settled(&self) -> bool {
        self.up.bytes.is_empty() && self.down.bytes.is_empty() && self.exchange.is_settled()
    }
}

/// Bytes on their way in one direction.
struct Flow {
    bytes: Vec<u8>,
    /// The first bytes have been sent.
    sent: usize,
}

impl Flow {
    /// Writes as much as the socket takes. Returns whether nothing is left.
    fn send(&mut self, mut to: &Socket) -> io::Result<bool> {
        while self.sent < self.bytes.len() {
            match to.write(&self.bytes[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Ok(true)
    }

    /// Carries bytes until one of the sockets is not ready, but reads at most [`ROUNDS`] times. Shows all bytes to `see`,
    /// and returns the number of reads.
    fn carry(&mut self, mut from: &Socket, to: &Socket, mut see: impl FnMut(&[u8])) -> io::Result<usize> {
        for round in 0..ROUNDS {
            if !self.send(to)? {
                return Ok(round);
            }
            self.bytes.resize(READ, 0);
            let result = from.read(&mut self.bytes);
            self.bytes.truncate(*result.as_ref().unwrap_or(&0));
            match result {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => see(&self.bytes),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(round),
                Err(error) => return Err(error),
            }
        }
        self.send(to)?;
        Ok(ROUNDS)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::data::clients::client::Peer;
    use crate::data::clients::sessions::Private;
    use quorate_stdx::Mono;

    /// A socket of the relay, and its other end.
    fn pair() -> (Socket, UnixStream) {
        let (ours, other) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        (Socket::Unix(mio::net::UnixStream::from_std(ours)), other)
    }

    /// A relayed client with the request `first`, and the other ends of its two connections.
    fn relayed() -> (Relayed, UnixStream, UnixStream) {
        let ((near, client), (far, primary)) = (pair(), pair());
        let session = Session::new(pair().0, Peer::Unix(String::new()), Mono(0));
        let owned = Private::new(session).split().0.clone();
        let (greeting, steps) = (b"greeting".to_vec(), [true, false].into());
        let (input, unsent) = (b"first".to_vec(), Vec::new());
        let handoff = RelayHandoff { client: owned, near, input, unsent, greeting, steps, has_transaction: false };
        (Relayed::new(handoff, far), client, primary)
    }

    fn read(from: &mut UnixStream, expected: &str) {
        let mut bytes = vec![0; expected.len()];
        from.read_exact(&mut bytes).unwrap();
        assert_eq!(String::from_utf8(bytes).unwrap(), expected);
    }

    #[test]
    fn requests_reach_the_new_primary_after_it_has_accepted_the_client() {
        let (mut relayed, mut client, mut primary) = relayed();
        client.write_all(b" second").unwrap();
        assert_eq!(relayed.advance(Phase::Running).unwrap(), Next::Wait);
        read(&mut primary, "greeting");
        primary.write_all(b"+PONG\r\n-ERR unknown op").unwrap();
        assert_eq!(relayed.advance(Phase::Running).unwrap(), Next::Wait);
        primary.write_all(b"tion\r\n").unwrap();
        assert_eq!(relayed.advance(Phase::Running).unwrap(), Next::Wait);
        read(&mut primary, "first second");
        primary.write_all(b"+OK\r\n").unwrap();
        assert_eq!(relayed.advance(Phase::Running).unwrap(), Next::Wait);
        read(&mut client, "+OK\r\n");
    }

    #[test]
    fn a_server_that_stops_closes_a_client_with_its_last_reply() {
        let (mut relayed, mut client, mut primary) = relayed();
        primary.write_all(b"+PONG\r\n+OK\r\n").unwrap();
        client.write_all(b"\r\nsecond\r\n").unwrap();
        assert_eq!(relayed.advance(Phase::Ending).unwrap(), Next::Wait);
        read(&mut primary, "greetingfirst\r\nsecond\r\n");
        primary.write_all(b":1\r\n").unwrap();
        client.write_all(b"third\r\n").unwrap();
        assert_eq!(relayed.advance(Phase::Draining).unwrap(), Next::Wait, "a reply is due");
        primary.write_all(b":2\r\n").unwrap();
        assert_eq!(relayed.advance(Phase::Draining).unwrap(), Next::Close);
        read(&mut client, ":1\r\n:2\r\n");
    }

    #[test]
    fn a_client_that_is_refused_keeps_its_requests() {
        let (mut relayed, _client, mut primary) = relayed();
        primary.write_all(b"-NOAUTH Authentication required.\r\n").unwrap();
        let error = relayed.advance(Phase::Running).unwrap_err();
        assert!(error.to_string().contains("NOAUTH"), "{error}");
        assert_eq!((&relayed.input[..], relayed.steps.is_empty()), (&b"first"[..], false));
    }
}
