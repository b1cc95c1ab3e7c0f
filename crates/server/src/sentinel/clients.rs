//! The connections that others have opened: clients, operators and other Sentinels. Also the figures of INFO stats.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::{Interest, Registry};
use quorate_acl::User;
use quorate_resp::{Limits, Parsed, Protocol, ProtocolError, ReplyWriter, RequestParser};
use quorate_stdx::Mono;
use quorate_values::{Case, glob_matches};

use super::events::token_of_client;
use crate::data::stats::Rate;
use crate::os::socket::Socket;

/// A client that doesn't read its replies is closed when more than this number of bytes waits for it.
const OUTPUT_MAX: usize = 32 << 20;
/// Maximum number of bytes of a client's input. Requests to a Sentinel are short.
const INPUT_MAX: usize = 1 << 20;

/// A client that hangs up this long after its last request has stopped waiting for the reply.
const GIVEN_UP: Duration = Duration::from_millis(400);

/// Interval at which the figures per second are updated.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A connection, and the facts that its client has sent about itself.
pub(super) struct Client {
    pub(super) id: u64,
    stream: Socket,
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
    pub(super) since: Instant,
    pub(super) last: Instant,
    parser: RequestParser,
    input: Vec<u8>,
    pub(super) out: Vec<u8>,
    pub(super) protocol: Protocol,
    pub(super) is_authenticated: bool,
    pub(super) user: Arc<User>,
    pub(super) name: Vec<u8>,
    pub(super) library: [Vec<u8>; 2],
    pub(super) channels: BTreeSet<Vec<u8>>,
    pub(super) patterns: BTreeSet<Vec<u8>>,
    /// The full name of the last command, for example `client|list`; empty if there was none.
    pub(super) command: &'static str,
    /// Number of its commands that have run.
    pub(super) commands: u64,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    /// The connection is closed as soon as all waiting replies are sent.
    pub(super) is_closing: bool,
    /// A reply waits for the disk. The next requests wait for it, so that replies keep their order.
    pub(super) awaits_answer: bool,
    /// No more input comes. The connection is closed when its requests have run.
    pub(super) has_hung_up: bool,
}

impl Client {
    pub(super) fn reply(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::new(&mut self.out, self.protocol)
    }

    /// Bytes that have arrived, and have not run.
    pub(super) fn input_len(&self) -> usize {
        self.input.len()
    }

    pub(super) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Whether the connection may be closed, once no complete request is left. With a hung disk, other Sentinels give up
    /// one connection after the other. A client that hangs up long after its request wants no reply.
    pub(super) fn is_done(&self) -> bool {
        self.has_hung_up && (!self.awaits_answer || self.last.elapsed() > GIVEN_UP || self.input.len() > INPUT_MAX)
    }

    /// Returns the next request that has arrived completely.
    pub(super) fn next_request(&mut self) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
        if self.is_closing || self.awaits_answer {
            return Ok(None);
        }
        let limits = if self.is_authenticated { Limits::authenticated(INPUT_MAX) } else { Limits::unauthenticated() };
        match self.parser.parse(&self.input, &limits) {
            Parsed::Request(length) => {
                let words = self.parser.arguments(&self.input).map(<[u8]>::to_vec).collect();
                self.parser.clear();
                self.input.drain(..length);
                Ok(Some(words))
            }
            Parsed::Incomplete(_) => Ok(None),
            Parsed::Error(error) => Err(error),
        }
    }

    /// Reads all available bytes. An error means that the connection must be closed.
    fn read(&mut self) -> io::Result<()> {
        let mut chunk = [0; 16 * 1024];
        self.stream.advance()?;
        loop {
            match (&self.stream).read(&mut chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.input.extend_from_slice(&chunk[..count]);
                    self.bytes_in += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.input.len() > INPUT_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.out.is_empty() {
            match (&self.stream).write(&self.out) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.out.drain(..sent);
                    self.bytes_out += sent as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.out.len() > OUTPUT_MAX || (self.is_closing && self.out.is_empty()) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }
}

pub(super) struct Clients {
    registry: Registry,
    open: BTreeMap<u64, Client>,
    next: u64,
    pub(super) counts: Counts,
}

impl Clients {
    pub(super) fn new(registry: Registry) -> Clients {
        Clients { registry, open: BTreeMap::new(), next: 1, counts: Counts::default() }
    }

    /// Adds a connection.
    ///
    /// # Errors
    /// The connection is already closed.
    pub(super) fn admit(&mut self, mut stream: Socket, remote: SocketAddr, default: &Arc<User>) -> io::Result<()> {
        let id = self.next;
        let tcp = stream.tcp().ok_or(io::ErrorKind::Unsupported)?;
        let now = Instant::now();
        let local = tcp.local_addr()?;
        self.registry.register(stream.source(), token_of_client(id), Interest::READABLE | Interest::WRITABLE)?;
        let client = Client {
            id,
            stream,
            remote,
            local,
            since: now,
            last: now,
            parser: RequestParser::default(),
            input: Vec::new(),
            out: Vec::new(),
            protocol: Protocol::Resp2,
            is_authenticated: default.needs_no_login(),
            user: Arc::clone(default),
            name: Vec::new(),
            library: [Vec::new(), Vec::new()],
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            command: "",
            commands: 0,
            bytes_in: 0,
            bytes_out: 0,
            is_closing: false,
            awaits_answer: false,
            has_hung_up: false,
        };
        self.open.insert(id, client);
        self.next = id + 1;
        self.counts.connections += 1;
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Client> {
        self.open.get_mut(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Client> {
        self.open.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Client> {
        self.open.values_mut()
    }

    /// Reads a client's input. After an error, the connection is closed once this input is answered.
    pub(super) fn read(&mut self, id: u64) {
        let Some(client) = self.open.get_mut(&id) else { return };
        let before = client.bytes_in;
        client.has_hung_up |= client.read().is_err();
        let count = (client.bytes_in - before) as i64;
        self.counts.bytes_in += count;
        self.counts.reads += i64::from(count > 0);
        self.counts.input_overflows += i64::from(client.input.len() > INPUT_MAX);
    }

    pub(super) fn close(&mut self, id: u64) {
        if let Some(mut client) = self.open.remove(&id) {
            // The registration ends with the descriptor anyway.
            let _ = self.registry.deregister(client.stream.source());
        }
    }

    /// The time at which the next client must be closed if it doesn't complete its TLS handshake.
    pub(super) fn first_deadline(&self, timeout: Duration) -> Option<Instant> {
        self.shaking_hands().filter_map(|client| client.since.checked_add(timeout)).min()
    }

    /// Closes the clients whose TLS handshake has taken too long.
    pub(super) fn drop_the_slow(&mut self, timeout: Duration) {
        let slow: Vec<u64> =
            self.shaking_hands().filter(|client| client.since.elapsed() >= timeout).map(|client| client.id).collect();
        for id in slow {
            self.close(id);
        }
    }

    /// Closes the client whose last request is the oldest. Subscribers go last, because they have no reason to speak.
    pub(super) fn drop_the_most_silent(&mut self) {
        if let Some(client) = self.open.values().min_by_key(|client| (client.subscriptions() > 0, client.last)) {
            self.close(client.id);
        }
    }

    fn shaking_hands(&self) -> impl Iterator<Item = &Client> {
        self.open.values().filter(|client| client.stream.is_shaking_hands())
    }

    /// Sends the waiting replies, and closes the clients for which this fails.
    pub(super) fn flush(&mut self) {
        let mut over = Vec::new();
        for client in self.open.values_mut().filter(|client| !client.out.is_empty() || client.is_closing) {
            let before = client.bytes_out;
            if client.flush().is_err() {
                over.push(client.id);
            }
            let count = (client.bytes_out - before) as i64;
            self.counts.bytes_out += count;
            self.counts.writes += i64::from(count > 0);
            self.counts.output_overflows += i64::from(client.out.len() > OUTPUT_MAX);
        }
        for id in over {
            self.close(id);
        }
    }

    /// The longest input that was not run yet and the longest output that was not sent yet, bytes.
    pub(super) fn longest_buffers(&self) -> (usize, usize) {
        let longest = |length: fn(&Client) -> usize| self.open.values().map(length).max().unwrap_or(0);
        (longest(|client| client.input.len()), longest(|client| client.out.len()))
    }

    /// Sends a message to all subscribers.
    pub(super) fn publish(&mut self, channel: &[u8], text: &[u8]) {
        for client in self.open.values_mut() {
            let mut reply = ReplyWriter::new(&mut client.out, client.protocol);
            if client.channels.contains(channel) {
                reply.push(3);
                for part in &[b"message".as_slice(), channel, text] {
                    reply.bulk(part);
                }
            }
            for pattern in client.patterns.iter().filter(|pattern| glob_matches(pattern, channel, Case::Sensitive)) {
                reply.push(4);
                for part in &[b"pmessage".as_slice(), pattern, channel, text] {
                    reply.bulk(part);
                }
            }
        }
    }
}

/// Figures per second, averaged over the last 1.6 s.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PerSecond {
    pub(super) commands: i64,
    pub(super) bytes_in: i64,
    pub(super) bytes_out: i64,
    /// Turns of the loop.
    pub(super) turns: i64,
    /// Time in which the loop did not wait, microseconds.
    pub(super) busy_micros: i64,
}

/// The figures since the start. All are numbers of events, if nothing else is said.
#[derive(Default)]
pub(super) struct Counts {
    /// Accepted connections.
    pub(super) connections: i64,
    /// Connections that were refused because of `maxclients`.
    pub(super) refused: i64,
    /// Commands that have run.
    pub(super) commands: i64,
    pub(super) error_replies: i64,
    pub(super) bytes_in: i64,
    pub(super) bytes_out: i64,
    /// Reads and writes that moved any bytes.
    pub(super) reads: i64,
    pub(super) writes: i64,
    /// Clients that were closed because they sent too much at once, or did not read their replies.
    pub(super) input_overflows: i64,
    pub(super) output_overflows: i64,
    /// Turns of the loop.
    pub(super) turns: i64,
    /// Time in which the loop did not wait.
    pub(super) busy: Duration,
    /// The part of this time in which commands ran.
    pub(super) in_commands: Duration,
    pub(super) per_second: PerSecond,
    rates: [Rate; 5],
    sampled_at: Mono,
}

impl Counts {
    /// Updates the figures per second if it is time. Called at the beginning of a turn, so that they include the time
    /// in which the loop had nothing to do.
    pub(super) fn sample(&mut self, now: Mono) {
        let elapsed = now.since(self.sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return;
        }
        self.sampled_at = now;
        let [commands, bytes_in, bytes_out, turns, busy] = &mut self.rates;
        self.per_second = PerSecond {
            commands: commands.sample(self.commands, elapsed),
            bytes_in: bytes_in.sample(self.bytes_in, elapsed),
            bytes_out: bytes_out.sample(self.bytes_out, elapsed),
            turns: turns.sample(self.turns, elapsed),
            busy_micros: busy.sample(self.busy.as_micros() as i64, elapsed),
        };
    }

    /// Counts a turn of the loop that has begun at this instant.
    pub(super) fn turned(&mut self, began: Instant) {
        self.turns += 1;
        self.busy += began.elapsed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_per_second_follow_the_counts_and_fall_when_nothing_happens() {
        let mut counts = Counts::default();
        let start = counts.sampled_at;
        for second in 1..=2 {
            counts.commands += 50;
            counts.sample(start + Duration::from_secs(second));
        }
        assert_eq!(counts.per_second.commands, 50);
        counts.sample(start + Duration::from_secs(2) + SAMPLE_INTERVAL / 2);
        assert_eq!(counts.per_second.commands, 50, "too little time has passed");
        counts.sample(start + Duration::from_secs(60));
        assert_eq!(counts.per_second.commands, 0);
    }
}
