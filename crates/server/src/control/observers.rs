//! Serves the connections of Sentinels (*observers*) on a separate thread.
//!
//! A Sentinel regularly asks whether this server is alive, and for its state. If the answer had to wait for the data
//! plane, a long script or a stuck thread would look like a dead server and cause a failover. So a connection with the
//! name of a Sentinel's ([`is_name`]) is *set aside* as soon as it is idle. Its network thread stops reading it, and
//! this thread answers (`admin/observed.rs`) the requests that need neither keys nor a stopped data plane.
//!
//! ```text
//!   network thread ──── Observe ─────────► observers     PING INFO ROLE PUBLISH of a hello, SCRIPT KILL, messages
//!     owns client    ◄─── Back ───────────   a copy of the descriptor
//! ```
//!
//! The network thread still owns the client, and only it touches the session. This thread has a copy of the descriptor
//! and the few parts of the session that the answers depend on. For any other request, the connection goes back to its
//! network thread, which runs the request as usual. Afterwards the connection is set aside again.
//!
//! This thread also watches the data plane ([`crate::data::stats::progress`]) and the disk ([`disk_watch`]). While either
//! keeps writes from being answered, PING returns an error.

use std::cell::Cell;
use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use quorate_commands::Args;
use quorate_replication::lease;
use quorate_resp::{Limits, Parsed, Protocol, ReplyWriter, RequestParser};
use quorate_stdx::ReplId;
use smallvec::SmallVec;

use crate::control::server::Server;
use crate::data::clients::client::{Client, ClientId, Socket};
use crate::data::clients::handoff::{ObserverHandoff, ReturnHandoff};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;
use crate::data::push::pubsub::Message;
use crate::data::replication::disk_watch::{self, DiskState};
use crate::data::state::WorkerHandle;
use crate::data::stats::Statistics;
use crate::os::log;

/// How often to check the data plane while connections are set aside.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes to read at a time.
const READ: usize = 16 << 10;
/// Bytes of unread output above which a Sentinel is disconnected.
const UNREAD_MAX: usize = 8 << 20;

/// Whether a connection name is a Sentinel's. Quorate's and Redis' Sentinels both use these names.
pub fn is_name(name: &[u8]) -> bool {
    name.strip_prefix(b"sentinel-").is_some_and(|rest| rest.ends_with(b"-cmd") || rest.ends_with(b"-pubsub"))
}

/// Starts the thread. It ends soon after the server's `stopping` is set.
///
/// # Errors
/// The system has no descriptor or no thread left.
pub fn start(server: &Arc<Server>, answer: Answer) -> std::io::Result<JoinHandle<()>> {
    let (poll, mailbox) = Worker::prepare()?;
    let handle = WorkerHandle { mailbox, stats: Arc::new(Statistics::default()), sleep: None };
    assert!(server.observers.set(handle).is_ok(), "the thread is started once");
    let server = Arc::clone(server);
    let run = move || Observers { server, poll, answer, connections: HashMap::new(), disk_hangs: false }.run();
    std::thread::Builder::new().name("observers".to_owned()).spawn(run)
}

/// The connection that asks, and its state.
pub struct Asked<'a> {
    pub server: &'a Arc<Server>,
    pub stats: &'a Statistics,
    pub client: &'a Client,
    pub protocol: Protocol,
    pub is_subscriber: bool,
    /// `None` for the host of this server.
    pub host: Option<std::net::IpAddr>,
    /// ID of the Sentinel that confirms our leader lease (`tenure`) on this connection.
    pub sentinel: &'a Cell<Option<ReplId>>,
}

/// Answers a request of an observer. Returns false, and does nothing, if a network thread has to run it.
pub type Answer = fn(&Asked<'_>, Args<'_>, &mut Vec<u8>) -> bool;

/// A connection that is set aside.
struct Connection {
    client: Arc<Client>,
    socket: Socket,
    parser: RequestParser,
    input: Vec<u8>,
    out: Vec<u8>,
    protocol: Protocol,
    is_subscriber: bool,
    host: Option<std::net::IpAddr>,
    write_blocked: bool,
    /// ID of the Sentinel that confirms our leader lease on this connection.
    sentinel: Cell<Option<ReplId>>,
}

/// The next step for a connection that was served.
enum Next {
    /// Keep it.
    Stays,
    /// Return it to its network thread, which has to run a request.
    Back,
    /// Close it.
    Ended,
}

struct Observers {
    server: Arc<Server>,
    poll: Poll,
    answer: Answer,
    connections: HashMap<ClientId, Connection>,
    /// The log says that the disk hangs.
    disk_hangs: bool,
}

impl Observers {
    fn run(mut self) {
        log::never_wait();
        let mut events = Events::with_capacity(256);
        while !self.server.stopping.load(Ordering::Acquire) {
            if let Err(error) = self.poll.poll(&mut events, Some(self.timeout())) {
                assert!(error.kind() == ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
                continue;
            }
            drop(self.server.progress());
            self.watch_disk();
            self.tend_lease();
            self.take_message();
            for event in &events {
                let id = ClientId(event.token().0 as u64);
                if event.is_writable()
                    && let Some(connection) = self.connections.get_mut(&id)
                {
                    connection.write_blocked = false;
                }
                self.serve(id);
            }
        }
        // The farewell to the Sentinels may have come after the last turn.
        self.take_message();
    }

    fn watch_disk(&mut self) {
        let hangs = self.server.disk.state(self.server.mono()) != DiskState::Works;
        match (std::mem::replace(&mut self.disk_hangs, hangs), hangs) {
            (false, true) => log::warning(&format!(
                "The disk has not ended a write for {} s. Check the device and the kernel's log",
                disk_watch::HUNG_AFTER.as_secs()
            )),
            (true, false) => log::notice("The disk works again"),
            _ => {}
        }
    }

    /// How long the thread may sleep. It checks the data plane more often while Sentinels are connected.
    fn timeout(&self) -> Duration {
        let longest =
            if self.connections.is_empty() { self.server.progress().timeout() } else { PROGRESS_CHECK_INTERVAL };
        let due = self.server.lease.poll_timeout().map(|(at, _)| at.since(self.server.mono()));
        due.map_or(longest, |due| due.min(longest).max(Duration::from_millis(1)))
    }

    fn tend_lease(&self) {
        let server = &self.server;
        match server.lease.poll_timeout().filter(|(at, _)| *at <= server.mono()) {
            Some((_, lease::Timer::Probe)) => {
                let view = server.control.view(server);
                server.lease.submit(server, lease::Input::probed(&view, view.offset));
                let question = quorate_replication::primary::Input::AcksWanted;
                crate::control::replication::submit(server, quorate_replication::Input::Primary(question));
            }
            Some(_) => server.lease.submit(server, lease::Input::Timeout),
            None => {}
        }
    }

    fn take_message(&mut self) {
        while let Some(message) = self.server.observers.get().and_then(|own| own.mailbox.take()) {
            match message {
                ThreadMessage::Observe(handoff) => self.admit(Connection::new(*handoff)),
                ThreadMessage::Message { clients, message } => {
                    for client in clients {
                        self.tell(client, &message);
                    }
                }
                ThreadMessage::ResetStatistics => self.stats().reset(),
                // Connections that are set aside get no other messages.
                _ => {}
            }
        }
    }

    fn stats(&self) -> Arc<Statistics> {
        Arc::clone(&self.server.observers.get().expect("it was set before the thread was started").stats)
    }

    fn admit(&mut self, mut connection: Connection) {
        let id = connection.client.id;
        let token = Token(id.0 as usize);
        let registered =
            connection.socket.source().register(self.poll.registry(), token, Interest::READABLE | Interest::WRITABLE);
        self.connections.insert(id, connection);
        match registered {
            Ok(()) => self.serve(id),
            Err(_) => self.give_back(id, false),
        }
    }

    /// Writes a message to a subscriber.
    fn tell(&mut self, client: ClientId, message: &Message) {
        let Some(connection) = self.connections.get_mut(&client) else { return };
        message.write(&mut connection.out, connection.protocol);
        self.serve(client);
    }

    /// Reads, answers and writes.
    fn serve(&mut self, id: ClientId) {
        let stats = self.stats();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.serve(&self.server, &stats, self.answer).unwrap_or(Next::Ended) {
            Next::Stays => {}
            Next::Back => self.give_back(id, false),
            Next::Ended => self.give_back(id, true),
        }
    }

    /// Returns a connection to its network thread, with unanswered requests and unsent replies.
    fn give_back(&mut self, id: ClientId, ended: bool) {
        let Some(mut connection) = self.connections.remove(&id) else { return };
        // An error means that the socket was never registered.
        let _ = connection.socket.source().deregister(self.poll.registry());
        if ended {
            connection.socket.shut();
            if let Some(by) = connection.sentinel.get() {
                self.server.lease.submit(&self.server, lease::Input::Closed { by });
            }
        }
        let back = ReturnHandoff { input: connection.input, out: connection.out, has_ended: ended };
        self.server.send_to_worker(connection.client.worker, ThreadMessage::Back { client: id, back });
    }
}

impl Connection {
    fn new(handoff: ObserverHandoff) -> Connection {
        let ObserverHandoff { client, socket, protocol, is_subscriber, host } = handoff;
        let input = Vec::new();
        let out = Vec::new();
        let parser = RequestParser::default();
        Connection {
            client,
            socket,
            parser,
            input,
            out,
            protocol,
            is_subscriber,
            host,
            write_blocked: false,
            sentinel: Cell::new(None),
        }
    }

    fn serve(&mut self, server: &Arc<Server>, stats: &Statistics, answer: Answer) -> std::io::Result<Next> {
        loop {
            let count = match self.read() {
                Ok(0) => return Ok(Next::Ended),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                Err(error) => return Err(error),
            };
            stats.bytes_in.add(count as i64);
            let all_answered = self.answer(server, stats, answer);
            self.write(stats)?;
            if !all_answered {
                return Ok(Next::Back);
            }
            if self.out.len() > UNREAD_MAX {
                return Ok(Next::Ended);
            }
            if count == 0 {
                return Ok(Next::Stays);
            }
        }
    }

    fn read(&mut self) -> std::io::Result<usize> {
        let before = self.input.len();
        self.input.resize(before + READ, 0);
        let result = loop {
            match (&self.socket).read(&mut self.input[before..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result,
            }
        };
        self.input.truncate(before + *result.as_ref().unwrap_or(&0));
        result
    }

    /// Answers the requests that have arrived. Returns false if one can't be answered here; it remains in `input`.
    fn answer(&mut self, server: &Arc<Server>, stats: &Statistics, answer: Answer) -> bool {
        let input = std::mem::take(&mut self.input);
        let mut used = 0;
        let mut all_answered = true;
        while all_answered && used < input.len() {
            let len = match self.parser.parse(&input[used..], &Limits::unauthenticated()) {
                Parsed::Request(len) => len,
                Parsed::Incomplete(_) if input.len() - used < READ => break,
                // A network thread accepts larger requests, and reports protocol errors.
                Parsed::Incomplete(_) | Parsed::Error(_) => {
                    all_answered = false;
                    break;
                }
            };
            let words: SmallVec<&[u8], 8> = self.parser.arguments(&input[used..]).collect();
            let asked = Asked {
                server,
                stats,
                client: &self.client,
                protocol: self.protocol,
                is_subscriber: self.is_subscriber,
                host: self.host,
                sentinel: &self.sentinel,
            };
            all_answered = words.is_empty() || answer(&asked, Args::new(&words), &mut self.out);
            drop(words);
            self.parser.clear();
            used += if all_answered { len } else { 0 };
        }
        self.input = input;
        self.input.drain(..used);
        if !all_answered {
            self.parser = RequestParser::default();
        }
        all_answered
    }

    fn write(&mut self, stats: &Statistics) -> std::io::Result<()> {
        let mut sent = 0;
        while sent < self.out.len() && !self.write_blocked {
            match (&self.socket).write(&self.out[sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.write_blocked = true,
                Err(error) => return Err(error),
            }
        }
        stats.bytes_out.add(sent as i64);
        self.out.drain(..sent);
        Ok(())
    }
}

/// Replies with an error in the client's protocol, and counts it.
pub fn refuse(out: &mut Vec<u8>, protocol: Protocol, stats: &Statistics, text: &[u8]) {
    stats.error(text);
    ReplyWriter::new(out, protocol).error(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentinels_are_known_by_the_names_of_their_connections() {
        for name in ["sentinel-0a1b2c3d-cmd", "sentinel-0a1b2c3d-pubsub"] {
            assert!(is_name(name.as_bytes()), "{name}");
        }
        for name in ["", "sentinel-", "sentinel-0a1b2c3d", "my-sentinel-0a1b2c3d-cmd", "sentinel_exporter"] {
            assert!(!is_name(name.as_bytes()), "{name}");
        }
    }
}
