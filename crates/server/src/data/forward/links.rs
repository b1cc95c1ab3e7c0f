//! The links of one network thread: those of its gateway, and those that it serves as an owner.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aws_lc_rs::digest::{SHA256, digest};
use foldhash::HashMap;
use mio::Token;
use mio::event::Event;
use quorate_config::{Config, PipelineOrder, directives};
use quorate_gateway::{
    Availability, Bugs, Directive, Layout, LinkId, NodeSettings, OWN, Primary, ProxyReport, Settings, Target, Welcome,
};
use quorate_stdx::Mono;

use crate::data::clients::client::ClientId;
use crate::data::clients::client_port::{PortRemote, PortSession};
use crate::data::clients::durability::Held;
use crate::data::clients::permit::ConnectionPermit;
use crate::data::forward::login::Login;
use crate::data::forward::transport::Transport;
use crate::data::heartbeat::Heartbeat;
use crate::data::published::Published;
use crate::data::push::pubsub;
use crate::data::push::pubsub::Source;
use crate::data::state::Data;
use crate::data::txn::InDoubt;

/// The tokens of links begin here, far above the IDs of clients.
pub(super) const FIRST_OUTGOING_TOKEN: usize = 1 << 62;
const FIRST_INCOMING_TOKEN: usize = 1 << 61;

/// The socket of a link to an owner.
#[derive(Default)]
pub(super) struct Dialed {
    pub(super) transport: Transport,
    /// Set until the link is open.
    pub(super) login: Option<Box<Login>>,
    /// At a proxy: the number of the last report that the host has got.
    pub(super) report_number: u64,
}

/// The socket of a link from a gateway.
pub(super) struct Accepted {
    pub(super) transport: Transport,
    pub(super) ends: Ends,
    pub(super) is_encrypted: bool,
    /// The bytes that have come behind the login.
    pub(super) early_input: Vec<u8>,
    /// The place of a proxy among `maxclients`.
    pub(super) _permit: Option<ConnectionPermit>,
}

/// The addresses of an incoming link.
#[derive(Clone, Copy)]
pub struct Ends {
    pub own: SocketAddr,
    pub gateway: SocketAddr,
}

/// The facts about a proxy's connection on which its layout depends.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Entrance {
    pub(super) own_ip: IpAddr,
    pub(super) is_encrypted: bool,
}

#[derive(Default)]
pub struct Links {
    /// The thread has to look at the rest in each turn.
    pub is_used: bool,
    pub gateway: quorate_gateway::Links,
    /// The socket of each link of the gateway.
    pub(super) dialed: Vec<Dialed>,
    pub primary: Primary<Held>,
    /// The socket of each link of the primary's end, but for the one in memory.
    pub(super) accepted: HashMap<LinkId, Accepted>,
    /// Those of them whose sockets may hold input.
    pub(super) readable: Vec<LinkId>,
    /// The last layout for each way of proxies to this host. Their links share it.
    pub(super) layouts: HashMap<Entrance, Arc<Layout>>,
    pub(super) log_reader: Option<Arc<quorate_replog::Position>>,
    /// The one from which the gateways have their settings.
    told_config: Option<Arc<Config>>,
    pub heartbeat: Arc<Heartbeat>,
    /// While the server stops, the main thread waits until this is dropped.
    pub unfinished_drain: Option<crossbeam_channel::Sender<()>>,
    /// The requests on several shards that wait for the outcome of their decision.
    pub decisions: HashMap<ClientId, Box<InDoubt>>,
    /// This thread may have prepared a share that is still open.
    pub(super) has_shares: bool,
    /// At a proxy: its last report to the hosts.
    pub(super) own_report: ProxyReport,
}

pub(super) fn settings_of(data: &Data) -> Settings {
    let config = data.config.load();
    Settings {
        is_on: config.plain.is_on() || data.is_proxy(),
        is_clustered: data.is_clustered,
        wait_limit: config.plain.wait_limit,
        busy_threshold: config.busy_reply_threshold.0,
        order: match config.plain.order {
            PipelineOrder::Connection => quorate_gateway::PipelineOrder::Connection,
            PipelineOrder::Causal => quorate_gateway::PipelineOrder::Causal,
            PipelineOrder::Key => quorate_gateway::PipelineOrder::Key,
        },
    }
}

impl Links {
    /// Runs when the thread starts.
    pub fn configure(&mut self, data: &Data, worker: usize, now: Mono) {
        self.heartbeat = data.heartbeats.of(worker);
        let seeds = data.proxy.get().map(|proxy| proxy.seeds.clone());
        let settings = settings_of(data);
        self.gateway = quorate_gateway::Links::new(settings, seeds, Arc::clone(&data.pubsub.owner_clocks), now);
        if let Some(proxy) = data.proxy.get() {
            self.gateway.limit_buffers(proxy.buffer_limit.load(Ordering::Relaxed));
        }
        self.gateway.set_welcome(Welcome { has_feed: data.has_feed(), ..Welcome::default() });
        self.is_used = settings.is_on;
        self.primary = Primary::new(now, Arc::clone(&data.grants.incarnations), incarnation_of, Bugs::default());
        self.update_settings(data, &data.published());
    }

    /// Whether a client session or a remote session takes a message that has come through the mailbox.
    pub fn takes_message(&self, plain: &PortSession, message: &pubsub::Message) -> bool {
        let origin = match (message.source, plain) {
            (Source::Logged | Source::Unlogged | Source::Hello, PortSession::Client(_)) => return true,
            (Source::Logged | Source::Unlogged | Source::Hello, PortSession::Remote(PortRemote { remote, .. })) => {
                let carries_all = self.primary.carries_messages(remote.link());
                return carries_all || message.is_sharded || message.is_event();
            }
            (Source::RepeatedEvent, _) | (_, PortSession::Remote(_)) => return false,
            (Source::Stream, _) => self.gateway.primaries().first().cloned(),
            (Source::Bus { sender }, _) => sender.and_then(|node| self.gateway.address_of_node(node)).map(Target::At),
        };
        !message.is_sharded && origin.is_some_and(|origin| self.gateway.carries_no_messages(&origin))
    }

    /// Takes the time of slow commands out of the thread's stalls, and out of the silence of gateways.
    #[inline]
    pub fn note_busy_time(&mut self) {
        let Some(busy_for) = self.heartbeat.take_busy_time() else { return };
        self.gateway.on_busy(busy_for);
        self.primary.on_busy(busy_for);
    }

    pub fn token_of_incoming(number: u64) -> Token {
        Token(FIRST_INCOMING_TOKEN + number as usize)
    }

    /// Records an event that is for no client.
    #[cold]
    pub fn on_event(&mut self, event: &Event) {
        match event.token().0 {
            token @ FIRST_OUTGOING_TOKEN.. => {
                if let Some(link) = self.dialed.get_mut(token - FIRST_OUTGOING_TOKEN) {
                    link.transport.on_event(event);
                }
            }
            token @ FIRST_INCOMING_TOKEN.. => {
                let id = (token - FIRST_INCOMING_TOKEN) as LinkId;
                let Some(link) = self.accepted.get_mut(&id) else { return };
                let was_readable = link.transport.is_readable;
                link.transport.on_event(event);
                if !link.transport.is_readable {
                    self.primary.on_writable(id);
                } else if !was_readable {
                    self.readable.push(id);
                }
            }
            _ => {}
        }
    }

    /// Gives the primary's end the bytes of all gateways.
    pub(super) fn read_incoming(&mut self, clock: impl Fn() -> Mono, availability: impl Fn() -> Availability) {
        self.note_busy_time();
        for &id in &self.readable {
            let Some(link) = self.accepted.get_mut(&id) else { continue };
            let mut result = Ok(());
            let read = |inbox: &mut quorate_gateway::Inbox| {
                inbox.bytes.append(&mut link.early_input);
                result = link.transport.read(inbox);
            };
            self.primary.receive(id, read, &clock, &availability);
            if result.is_err() {
                self.primary.break_link(id);
            }
        }
        self.readable.retain(|id| self.accepted.get(id).is_some_and(|link| link.transport.is_readable));
    }

    /// Writes as much as the sockets of gateways take.
    pub(super) fn flush_incoming(&mut self) {
        if self.accepted.is_empty() {
            return;
        }
        let mut failed = Vec::new();
        for (id, outbox) in self.primary.outboxes_mut() {
            if let Some(link) = self.accepted.get_mut(&id)
                && link.transport.flush(outbox).is_err()
            {
                failed.push(id);
            }
        }
        for id in failed {
            self.primary.break_link(id);
        }
    }

    /// Tells the gateways of a change of this node's settings.
    pub(super) fn update_settings(&mut self, data: &Data, published: &Published) {
        let config = data.config.load_full();
        let has_same_config = self.told_config.as_ref().is_some_and(|told| Arc::ptr_eq(told, &config));
        if self.gateway.is_proxy() || (has_same_config && self.gateway.welcome().is_standby == published.is_standby) {
            return;
        }
        let welcome = Welcome {
            timeout_secs: config.network.timeout.map_or(0, |timeout| timeout.as_secs()),
            is_standby: published.is_standby,
            reported_version: config.general.reported_version.0,
            ..self.gateway.welcome()
        };
        self.gateway.set_welcome(welcome);
        let directives = directives_for_proxies(&config);
        self.primary.follow_settings(NodeSettings { welcome, directives, clock_id: data.process_tag() });
        self.told_config = Some(config);
    }

    /// Memory of the requests and replies on their way, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let outgoing: usize = self.dialed.iter().map(|link| link.transport.output_bytes).sum();
        let incoming: usize = self.accepted.values().map(|link| link.transport.output_bytes).sum();
        self.gateway.heap_bytes() + self.primary.heap_bytes() + outgoing + incoming
    }

    /// Whether there are bytes for which the next turn must follow at once.
    pub fn has_work(&self) -> bool {
        let outgoing = self.gateway.outgoing();
        let has_work = |(id, outbox)| self.accepted.get(&id).is_some_and(|link| link.transport.has_work(outbox));
        !outgoing[OWN].outbox().is_empty()
            || self.dialed.iter().zip(outgoing).any(|(dialed, link)| dialed.transport.has_work(link.outbox()))
            || !self.readable.is_empty()
            || (!self.accepted.is_empty() && self.primary.outboxes().any(has_work))
    }
}

/// The id of a proxy's incarnation with this secret.
fn incarnation_of(secret: u64) -> u64 {
    let hash = digest(&SHA256, &secret.to_le_bytes());
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
}

fn directives_for_proxies(config: &Config) -> Vec<Directive> {
    let specs = directives::all().filter(|spec| spec.applies_at_proxies());
    specs.map(|spec| Directive { name: spec.name.to_owned(), value: spec.get(config) }).collect()
}
