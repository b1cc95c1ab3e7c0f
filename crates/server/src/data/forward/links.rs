//! The links of one network thread: those of its gateway, and those that it serves as an owner.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use mio::Token;
use mio::event::Event;
use quorate_config::PipelineOrder;
use quorate_gateway::{
    BatchOutcome, Grantor, Layout, Malformed, Message, OWN, PING_STREAM, ProxyReport, Settings, StatusQuery, Target,
    Welcome, feed,
};
use quorate_stdx::{Mono, Offset};

use crate::data::clients::client::ClientId;
use crate::data::clients::client_port::PortSession;
use crate::data::clients::durability::Held;
use crate::data::clients::permit::ConnectionPermit;
use crate::data::forward::login::Login;
use crate::data::forward::wire::{Transport, Wire};
use crate::data::heartbeat::Heartbeat;
use crate::data::published::Published;
use crate::data::push::pubsub;
use crate::data::push::pubsub::Source;
use crate::data::state::Data;
use crate::data::txn::InDoubt;

/// The tokens of links begin here, far above the IDs of clients.
pub(super) const FIRST_OUTGOING_TOKEN: usize = 1 << 62;
const FIRST_INCOMING_TOKEN: usize = 1 << 61;
/// A longer report of a proxy counts as a ping, in bytes.
const REPORT_MAX_BYTES: usize = 16 << 10;

/// The socket of a link to an owner.
#[derive(Default)]
pub(super) struct Dialed {
    pub(super) transport: Transport,
    /// Set until the link is open.
    pub(super) login: Option<Box<Login>>,
    /// At a proxy: the number of the last report that the host has got.
    pub(super) report_number: u64,
}

/// A link from a gateway.
#[derive(Default)]
pub struct Incoming {
    pub wire: Wire,
    /// `None` for the link in memory.
    pub ends: Option<Ends>,
    /// The time for which this thread has listened in vain.
    pub silent_for: Duration,
    pub is_broken: bool,
    /// The remote session of each stream.
    pub remotes: HashMap<u64, ClientId>,
    /// Remote sessions whose output waits for room.
    pub stalled_remotes: Vec<ClientId>,
    /// `None` for a gateway of an earlier release.
    pub grantor: Option<Grantor>,
    /// That of `Message::Hello`; `None` for a gateway of an earlier release.
    pub key: Option<u64>,
    /// The gateway has sent `Message::CarryMessages`.
    pub carries_messages: bool,
    /// `None` for the link of a node.
    pub proxy: Option<ProxyLink>,
}

#[derive(Default)]
pub struct ProxyLink {
    /// Its place among `maxclients`.
    pub permit: Option<ConnectionPermit>,
    pub is_encrypted: bool,
    /// The last one that the proxy was sent.
    pub layout: Layout,
    pub report: Arc<ProxyReport>,
    /// The id of its present incarnation, which is the hash of `secret`.
    pub incarnation: u64,
    pub secret: u64,
}

/// A status query that this thread has to answer.
pub struct OpenQuery {
    /// Number of the incoming link.
    pub link: u64,
    pub query: StatusQuery,
    pub stage: QueryStage,
}

pub enum QueryStage {
    /// Other threads may still run its requests. `aborts` is dead when the driver of transactions has ended its attempts.
    Fencing { aborts: Weak<()> },
    /// The fence is in the log.
    Committing { held: Held, outcomes: Vec<BatchOutcome> },
}

/// The addresses of an incoming link.
#[derive(Clone, Copy)]
pub struct Ends {
    pub own: SocketAddr,
    pub gateway: SocketAddr,
}

/// A message from a gateway.
pub struct Arrived {
    /// Number of the incoming link.
    pub link: u64,
    pub stream: u64,
    pub message: Vec<u8>,
}

#[derive(Default)]
pub struct Links {
    /// The thread has to look at the rest in each turn.
    pub is_used: bool,
    pub gateway: quorate_gateway::Links,
    /// The socket of each link of the gateway.
    pub(super) dialed: Vec<Dialed>,
    pub feed_sender: FeedSender,
    pub heartbeat: Arc<Heartbeat>,
    pub incoming: HashMap<u64, Incoming>,
    /// Messages from gateways that were read and not handled yet.
    pub arrived_messages: VecDeque<Arrived>,
    /// Remote sessions whose batch may have ended.
    pub touched_remotes: Vec<ClientId>,
    pub swept_at: Option<Mono>,
    /// While the server stops, the main thread waits until this is dropped.
    pub unfinished_drain: Option<crossbeam_channel::Sender<()>>,
    /// The requests on several shards that wait for an outcome of the forwarder.
    pub decisions: HashMap<ClientId, Box<InDoubt>>,
    pub queries: Vec<OpenQuery>,
    /// The end of the log when the grants were last checked.
    pub swept_log_end: Offset,
    /// A request of another node's client waits for keys here.
    pub has_blocked_remotes: bool,
    /// At a proxy: its last report to the hosts.
    pub(super) own_report: ProxyReport,
    last_number: u64,
}

/// The feeds that this thread sends.
#[derive(Default)]
pub struct FeedSender {
    pub machine: feed::Sender,
    /// The oldest comes first.
    pub rounds: VecDeque<(feed::Round, Held)>,
    /// Keeps the part of the log that the feeds have not passed yet.
    pub reader: Option<Arc<quorate_replog::Position>>,
    pub has_more: bool,
    pub reports_positions: bool,
}

impl Incoming {
    /// Writes as much as the socket takes. An error marks the link as broken.
    pub fn flush(&mut self) {
        if self.wire.transport.flush(&mut self.wire.outbox).is_err() {
            self.is_broken = true;
        }
    }
}

pub(super) fn settings_of(data: &Data) -> Settings {
    let config = data.config.load();
    Settings {
        is_on: config.plain.is_on() || data.is_proxy(),
        is_clustered: data.is_clustered,
        wait_limit: config.plain.wait_limit,
        busy_threshold: config.busy_reply_threshold.0,
        orders_by_key: config.plain.order == PipelineOrder::Key,
    }
}

impl Links {
    /// Runs when the thread starts.
    pub fn configure(&mut self, data: &Data, worker: usize, now: Mono) {
        self.heartbeat = data.heartbeats.of(worker);
        let seeds = data.proxy.get().map(|proxy| proxy.seeds.clone());
        self.gateway = quorate_gateway::Links::new(settings_of(data), seeds, now);
        self.gateway.buffer_limit = data.proxy.get().map(|proxy| proxy.buffer_limit);
        self.gateway.welcome.has_feed = data.has_feed();
        self.gateway.welcome.reported_version = data.config.load().general.reported_version.0;
        self.is_used = self.gateway.settings.is_on;
        self.incoming.insert(OWN as u64, Incoming { grantor: Some(Grantor::new(now)), ..Incoming::default() });
    }

    /// Whether a client session or a remote session takes a message that has come through the mailbox.
    pub fn takes_message(&self, plain: &PortSession, message: &pubsub::Message) -> bool {
        let origin = match (message.source, plain) {
            (Source::Logged | Source::Unlogged | Source::Hello, PortSession::Client(_)) => return true,
            (Source::Logged | Source::Unlogged | Source::Hello, PortSession::Remote(remote)) => {
                let carries_all = self.incoming.get(&remote.link).is_some_and(|link| link.carries_messages);
                return carries_all || message.is_sharded || message.is_event();
            }
            (Source::RepeatedEvent, _) | (_, PortSession::Remote(_)) => return false,
            (Source::Stream, _) => self.gateway.topology.primaries.first().cloned(),
            (Source::Bus { sender }, _) => {
                sender.and_then(|node| self.gateway.topology.address_of_node(node)).map(Target::At)
            }
        };
        !message.is_sharded && origin.is_some_and(|origin| self.gateway.carries_no_messages(&origin))
    }

    /// Takes the time of slow commands out of the thread's stalls, and out of the silence of gateways.
    #[inline]
    pub fn note_busy_time(&mut self) {
        let Some(busy_for) = self.heartbeat.take_busy_time() else { return };
        self.gateway.lateness.on_busy(busy_for);
        for grantor in self.incoming.values_mut().filter_map(|link| link.grantor.as_mut()) {
            grantor.on_busy(busy_for);
        }
    }

    /// A number for an incoming link.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn token_of_incoming(number: u64) -> Token {
        Token(FIRST_INCOMING_TOKEN + number as usize)
    }

    /// Records an event that is for no client.
    #[cold]
    pub fn on_event(&mut self, event: &Event) {
        let wire = match event.token().0 {
            token @ FIRST_OUTGOING_TOKEN.. => {
                self.dialed.get_mut(token - FIRST_OUTGOING_TOKEN).map(|link| &mut link.transport)
            }
            token @ FIRST_INCOMING_TOKEN.. => {
                self.incoming.get_mut(&((token - FIRST_INCOMING_TOKEN) as u64)).map(|link| &mut link.wire.transport)
            }
            _ => None,
        };
        if let Some(wire) = wire
            && let Some(link) = &wire.link
        {
            let is_connecting = || !link.lock().is_open;
            wire.is_readable |= event.is_readable() || event.is_error() || is_connecting();
            wire.has_ended |= event.is_read_closed();
        }
    }

    /// Reads the links from gateways, answers their pings, and queues their other messages in `arrived_messages`.
    pub fn read_incoming(&mut self, clock: impl Fn() -> Mono, answer: impl Fn() -> Message<'static>) {
        self.note_busy_time();
        for (number, link) in &mut self.incoming {
            let len_before = link.wire.inbox.bytes.len();
            if link.wire.transport.read(&mut link.wire.inbox).is_err() {
                link.is_broken = true;
            }
            let Wire { inbox, outbox, .. } = &mut link.wire;
            if inbox.bytes.is_empty() {
                continue;
            }
            if inbox.bytes.len() > len_before {
                link.silent_for = Duration::ZERO;
                if let Some(grantor) = &mut link.grantor {
                    grantor.on_heard(clock());
                }
            }
            let drained = inbox.drain(|stream, message| {
                match stream {
                    // The first grant answers it. During a busy script, that has to wait.
                    PING_STREAM
                        if let Ok(opening @ (Message::Open | Message::Hello { .. })) = Message::decode(message) =>
                    {
                        if let Message::Hello { key } = opening {
                            link.key = Some(key);
                            outbox.send(PING_STREAM, |out| Message::Welcome(self.gateway.welcome).encode(out));
                        }
                        link.grantor = Some(Grantor::new(clock()));
                        if answer() == Message::Pong {
                            outbox.send(PING_STREAM, |out| Message::Pong.encode(out));
                        }
                    }
                    PING_STREAM if Message::decode(message) == Ok(Message::CarryMessages) => {
                        link.carries_messages = true;
                        outbox.send(PING_STREAM, |out| Message::CarryMessages.encode(out));
                    }
                    PING_STREAM
                        if let Some(proxy) = &mut link.proxy
                            && message.len() <= REPORT_MAX_BYTES
                            && let Ok(Message::Report(report)) = Message::decode(message) =>
                    {
                        proxy.report = report.into();
                    }
                    PING_STREAM => outbox.send(PING_STREAM, |out| answer().encode(out)),
                    _ => self.arrived_messages.push_back(Arrived { link: *number, stream, message: message.to_vec() }),
                }
                Ok(())
            });
            link.is_broken |= drained == Err(Malformed);
        }
    }

    /// Closes a link that its gateway has given up, so that its remote sessions count no longer.
    pub fn forget_incoming(&mut self, key: u64) {
        for link in self.incoming.values_mut() {
            link.is_broken |= link.key == Some(key);
        }
    }

    /// Tells the gateways of a change of this node's settings.
    pub fn update_welcome(&mut self, published: &Published) {
        let welcome = Welcome {
            timeout_secs: published.timeout,
            is_standby: published.is_standby,
            reported_version: published.reported_version.0,
            ..self.gateway.welcome
        };
        if !self.gateway.is_proxy() && self.gateway.welcome != welcome {
            self.gateway.welcome = welcome;
            for link in self.incoming.values_mut().filter(|link| link.key.is_some()) {
                link.wire.send(PING_STREAM, &Message::Welcome(self.gateway.welcome));
            }
        }
    }

    /// Memory of the requests and replies on their way, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let outgoing: usize = self.dialed.iter().map(|link| link.transport.output_bytes).sum();
        let incoming: usize = self.incoming.values().map(|link| link.wire.heap_bytes()).sum();
        let arrived: usize = self.arrived_messages.iter().map(|arrived| arrived.message.len()).sum();
        self.gateway.heap_bytes() + outgoing + incoming + arrived
    }

    /// Whether there are bytes or messages for which the next turn must follow at once.
    pub fn has_work(&self) -> bool {
        let has_room = |link: &Incoming| !link.stalled_remotes.is_empty() && !link.wire.outbox.is_full();
        let outgoing = &self.gateway.outgoing;
        !self.arrived_messages.is_empty()
            || self.feed_sender.has_more
            || !outgoing[OWN].outbox.is_empty()
            || self.dialed.iter().zip(outgoing).any(|(dialed, link)| dialed.transport.has_work(&link.outbox))
            || self
                .incoming
                .values()
                .any(|link| link.is_broken || link.wire.transport.has_work(&link.wire.outbox) || has_room(link))
    }
}
