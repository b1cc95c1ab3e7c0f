//! The driver's connections to other nodes. They are apart from the gateway's links, so that no queue of requests delays a vote.
//!
//! A message is the command `TXN number bytes...`. Its response is an array of the number and other bytes, and may overtake others.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Poll, Token};
use quorate_cluster::{NodeEndpoint, NodeId};
use quorate_gateway::{Address, address_of};
use quorate_resp::{Reply, encode_request, parse_reply};
use quorate_stdx::Mono;
use quorate_stdx::codec::Wire as _;
use quorate_txn::{Call, Peer, RequestId};

use super::query::Message;
use crate::data::forward::login::{self, Login, Next};
use crate::data::state::Data;
use crate::os::link::Link;
use crate::os::{dial, log};

/// A connection that is not logged in after this time is closed.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// So is one that owes responses and is silent for this time. A living node answers each message sooner.
const SILENCE: Duration = Duration::from_secs(8);
/// The shortest time between two warnings about refused connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const READ: usize = 64 << 10;
/// Most bytes in one argument of a message. The smallest `proto-max-bulk-len` is 1 MiB.
const CHUNK: usize = 1 << 20;

/// Says who gets the response to a message.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Call(Call),
    /// A blocked request. The number tells its waits apart.
    Wait(RequestId, u64),
}

pub(super) enum Received {
    Response(Vec<u8>),
    /// The message has not left this node.
    NotSent,
    /// The message may have arrived.
    Lost,
}

struct PendingLogin {
    login: Login,
    /// The messages that wait for its end.
    queued: Vec<u8>,
}

struct PeerNode {
    id: NodeId,
    /// As the map has it.
    ip: Arc<str>,
    address: SocketAddr,
}

struct Connection {
    link: Link,
    /// Set until the login is complete.
    login: Option<PendingLogin>,
    input: Vec<u8>,
    pending: BTreeMap<u64, Purpose>,
    heard_at: Mono,
}

pub(super) struct Links {
    poll: Poll,
    events: Events,
    /// The other nodes, by [`Peer`].
    peers: Vec<PeerNode>,
    connections: BTreeMap<Peer, Connection>,
    serial: u64,
    warned_at: Option<Mono>,
    pub(super) received: Vec<(Purpose, Received)>,
}

impl Links {
    pub(super) fn new(poll: Poll) -> Links {
        let events = Events::with_capacity(64);
        let connections = BTreeMap::new();
        Links { poll, events, peers: Vec::new(), connections, serial: 0, warned_at: None, received: Vec::new() }
    }

    /// `None` if the node's address is unknown.
    pub(super) fn peer(&mut self, node: &NodeEndpoint) -> Option<Peer> {
        let is_same =
            |known: &PeerNode| known.id == node.id && known.address.port() == node.port && known.ip == node.ip;
        if let Some(index) = self.peers.iter().position(is_same) {
            return Some(Peer(index as u32));
        }
        let Address { host: ip, port } = address_of(node)?;
        let address = SocketAddr::new(ip.parse().ok()?, port);
        self.peers.push(PeerNode { id: node.id, ip, address });
        Some(Peer(self.peers.len() as u32 - 1))
    }

    pub(super) fn address(&self, Peer(index): Peer) -> SocketAddr {
        self.peers[index as usize].address
    }

    /// Queues a message until the next [`Links::flush`]. Only one with a purpose is answered.
    pub(super) fn send(&mut self, data: &Data, to: Peer, message: &Message, purpose: Option<Purpose>) {
        if !self.connections.contains_key(&to) {
            match self.connect(data, to) {
                Ok(connection) => _ = self.connections.insert(to, connection),
                Err(_) => {
                    if let Some(purpose) = purpose {
                        self.received.push((purpose, Received::NotSent));
                    }
                    return;
                }
            }
        }
        let Connection { link, login, pending, heard_at, .. } =
            self.connections.get_mut(&to).expect("it was just added");
        self.serial += 1;
        let number = if purpose.is_some() { self.serial } else { 0 };
        if pending.is_empty() && login.is_none() {
            *heard_at = data.mono();
        }
        if let Some(purpose) = purpose {
            pending.insert(number, purpose);
        }
        let output = match login {
            Some(login) => &mut login.queued,
            None => &mut link.output,
        };
        let number = number.to_string();
        let bytes = message.encode();
        let mut words: Vec<&[u8]> = Vec::with_capacity(2 + bytes.len().div_ceil(CHUNK));
        words.push(b"TXN");
        words.push(number.as_bytes());
        words.extend(bytes.chunks(CHUNK));
        encode_request(output, &words);
    }

    fn connect(&self, data: &Data, to: Peer) -> io::Result<Connection> {
        let config = data.config.load();
        let stream = dial::begin_to_connect(self.peers[to.0 as usize].address, config.network.source_address.as_ref())?;
        let mut link =
            Link::new(data.outgoing(stream, config.tls.cluster)?, false, self.poll.registry(), Token(to.0 as usize))?;
        let login = Login::new(&config, login::Purpose::Commands);
        link.output = login.first_requests().to_vec();
        Ok(Connection {
            link,
            login: Some(PendingLogin { login, queued: Vec::new() }),
            input: Vec::new(),
            pending: BTreeMap::new(),
            heard_at: data.mono(),
        })
    }

    /// Waits for responses, or for the waker of the poll.
    pub(super) fn wait(&mut self, data: &Data, timeout: Option<Duration>) {
        if let Err(error) = self.poll.poll(&mut self.events, timeout) {
            assert!(error.kind() == ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
            return;
        }
        for peer in Vec::from_iter(self.events.iter().map(|event| Peer(event.token().0 as u32))) {
            let Some(connection) = self.connections.get_mut(&peer) else { continue };
            if let Err(error) = connection.receive(data.mono(), &mut self.received) {
                self.close(data, peer, &error);
            }
        }
    }

    /// Writes the queued messages, and closes silent connections.
    pub(super) fn flush(&mut self, data: &Data) {
        let now = data.mono();
        let mut failed = Vec::new();
        for (&peer, connection) in &mut self.connections {
            let limit = if connection.login.is_some() { LOGIN_TIMEOUT } else { SILENCE };
            let is_silent = !connection.pending.is_empty() && now.since(connection.heard_at) >= limit;
            if is_silent {
                failed.push((peer, ErrorKind::TimedOut.into()));
            } else if let Err(error) = connection.link.flush() {
                failed.push((peer, error));
            }
        }
        for (peer, error) in failed {
            self.close(data, peer, &error);
        }
    }

    fn close(&mut self, data: &Data, peer: Peer, error: &io::Error) {
        let Some(Connection { login, pending, .. }) = self.connections.remove(&peer) else { return };
        let received = || if login.is_some() { Received::NotSent } else { Received::Lost };
        self.received.extend(pending.into_values().map(|purpose| (purpose, received())));
        let now = data.mono();
        if error.kind() == ErrorKind::InvalidData && self.warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            self.warned_at = Some(now);
            let address = self.peers[peer.0 as usize].address;
            log::warning(&format!(
                "Node {address} refuses transactions over shards: {error}. Give all nodes the same version and cluster-secret"
            ));
        }
    }
}

impl Connection {
    fn receive(&mut self, now: Mono, received: &mut Vec<(Purpose, Received)>) -> io::Result<()> {
        self.link.try_open()?;
        self.link.flush()?;
        while self.link.is_open {
            self.input.reserve(READ);
            match self.link.socket.read_behind(&mut self.input) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => self.take_replies(received)?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            self.heard_at = now;
        }
        if self.input.is_empty() {
            self.input.shrink_to(2 * READ);
        }
        Ok(())
    }

    fn take_replies(&mut self, received: &mut Vec<(Purpose, Received)>) -> io::Result<()> {
        let invalid = |text: String| io::Error::new(ErrorKind::InvalidData, text);
        let mut at = 0;
        while let Some((reply, len)) = parse_reply(&self.input[at..]).map_err(|error| invalid(error.to_string()))? {
            at += len;
            if let Some(PendingLogin { login, queued }) = &mut self.login {
                match login.on_reply(&reply).map_err(invalid)? {
                    Next::Send(bytes) => self.link.output.extend(bytes),
                    Next::Wait => {}
                    Next::Done => {
                        self.link.output.append(queued);
                        self.login = None;
                    }
                }
                continue;
            }
            let response = match reply {
                Reply::Array(items) => <[Reply; 2]>::try_from(items).ok(),
                Reply::Error(text) => return Err(invalid(text.escape_ascii().to_string())),
                _ => None,
            };
            let Some([Reply::Bulk(number), Reply::Bulk(bytes)]) = response else {
                return Err(invalid("no response".to_owned()));
            };
            if let Some(number) = quorate_values::parse_u64(&number)
                && let Some(purpose) = self.pending.remove(&number)
            {
                received.push((purpose, Received::Response(bytes)));
            }
        }
        self.input.drain(..at);
        Ok(())
    }
}
