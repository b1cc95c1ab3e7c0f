//! The bus thread reads and writes the sockets of the cluster bus. It decides nothing, and never blocks: another thread
//! writes nodes.conf.
//!
//! With a profile, the messages of clients have a part of `memory-limit`. Publishers wait for a node that is slow, and a node that
//! takes nothing misses messages.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token, Waker};
use quorate_cluster::packet::{self, Body, Packet};
use quorate_cluster::{CloseReason, ExportNews, Input, LinkId, NodeId, NodesConf, Output, TransferId};
use quorate_config::MemoryBudget;
use quorate_config::disk::is_out_of_space;
use quorate_replication::primary;
use quorate_stdx::{Machine as _, Offset};

use super::clock::ClockExchange;
use super::export::Go;
use super::state::{Node, Waiting};
use super::{export, import, load, seeds, settings, status};
use crate::control::replication;
use crate::control::server::Server;
use crate::data::network::listen;
use crate::data::replication::disk_watch::DiskCall;
use crate::os::link::Link;
use crate::os::process::plain;
use crate::os::socket::Socket;
use crate::os::writer::Writer;
use crate::os::{dial, log};

const WAKE: Token = Token(0);
const FIRST_LISTENER: usize = 1;
/// Token of the first link. Listeners have the tokens below it.
const FIRST_LINK: usize = 1024;
/// Bytes to read from one link before the others have their turn.
const PORTION: usize = 256 << 10;
const LONGEST_SLEEP: Duration = Duration::from_secs(1);
/// A node whose full link takes no byte for this time gets no further messages.
const HANGS_AFTER: Duration = Duration::from_secs(1);
/// A larger output buffer is freed when it is empty.
const KEPT_BYTES: usize = 1 << 20;
/// A disk that hangs delays the exit by this time.
const LAST_WRITE_WAIT: Duration = Duration::from_secs(2);

pub struct Bus {
    server: Arc<Server>,
    poll: Poll,
    listeners: Vec<TcpListener>,
    links: BTreeMap<Token, Peer>,
    tokens: HashMap<LinkId, Token>,
    /// The links with messages that were not offered to the socket yet.
    unflushed: BTreeSet<Token>,
    next_token: usize,
    next_inbound: u64,
    /// Results of name lookups, which run on threads of their own.
    resolved: Receiver<Resolved>,
    resolved_sender: Sender<Resolved>,
    /// Writes nodes.conf. Each content has the number of its `Persist`.
    file: Writer<(u64, Box<NodesConf>)>,
    /// Slots that are being sent to other nodes.
    exports: HashMap<TransferId, Sender<Go>>,
    rates: load::Rates,
}

/// The result of the name lookup for a link.
struct Resolved {
    link: LinkId,
    address: io::Result<SocketAddr>,
}

struct Peer {
    id: LinkId,
    link: Link,
    since: Instant,
    input: Vec<u8>,
    clocks: ClockExchange,
    /// When its socket last took bytes, or had all.
    progressed_at: Instant,
    misses_messages: bool,
}

/// Starts the bus thread.
///
/// # Errors
/// The operating system has no thread left.
pub fn start(mut bus: Bus) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("bus".to_owned()).spawn(move || bus.run())
}

impl Bus {
    /// Listens on the port of the cluster bus, at the addresses of `bind`.
    ///
    /// # Errors
    /// The port is too high, or an address can't be listened on; the log names it.
    pub fn open(server: &Arc<Server>) -> anyhow::Result<Bus> {
        let config = server.config.load();
        let port = config.cluster.port;
        if port == 0 && settings::client_port(&config) > u16::MAX - 10000 {
            anyhow::bail!(
                "Redis port number too high for cluster mode. Cluster bus port is 10000 more than the Redis port, which \
                 must be at most 55535, or set cluster-port."
            );
        }
        let poll = Poll::new()?;
        let mut listeners = Vec::new();
        for name in &config.network.bind {
            listeners.extend(listen::bind_name(name, settings::bus_port(&config), &config)?);
        }
        for (listener, token) in listeners.iter_mut().zip(FIRST_LISTENER..) {
            poll.registry().register(listener, Token(token), Interest::READABLE)?;
        }
        let waker = Waker::new(poll.registry(), WAKE)?;
        assert!(Bus::node(server).waker.set(waker).is_ok(), "a node has one bus");
        let writing = Arc::clone(server);
        let (resolved_sender, resolved) = unbounded();
        Ok(Bus {
            file: Writer::start("nodes-conf", move |(number, conf): (u64, Box<_>)| persist(&writing, number, &conf))?,
            server: Arc::clone(server),
            poll,
            listeners,
            links: BTreeMap::new(),
            tokens: HashMap::new(),
            unflushed: BTreeSet::new(),
            next_token: FIRST_LINK,
            next_inbound: 0,
            resolved,
            resolved_sender,
            exports: HashMap::new(),
            rates: load::Rates::default(),
        })
    }

    fn node(server: &Server) -> &Node {
        server.node().expect("the node is made before its bus")
    }

    /// Runs until the server stops.
    fn run(&mut self) {
        log::never_wait();
        let mut events = Events::with_capacity(256);
        let server = Arc::clone(&self.server);
        self.perform();
        while !server.stopping.load(Ordering::Acquire) {
            if let Err(error) = self.poll.poll(&mut events, Some(self.timeout())) {
                assert!(error.kind() == io::ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
            }
            for event in &events {
                match event.token() {
                    // Keys may change again after a pause.
                    WAKE => status::tell(&server, &mut Bus::node(&server).inner.lock()),
                    Token(index) if index < FIRST_LINK => self.accept(index - FIRST_LISTENER),
                    token => self.serve(token),
                }
            }
            while let Ok(Resolved { link, address }) = self.resolved.try_recv() {
                self.connect(link, address);
            }
            self.tick();
            import::acknowledge(&server, Bus::node(&server), server.mono());
            self.drop_the_slow();
            self.take_messages();
            self.perform();
            self.report_memory();
        }
        self.send_last_packets();
    }

    /// The notice of a stop may have come after the last turn, and may wait for nodes.conf.
    fn send_last_packets(&mut self) {
        let deadline = Instant::now() + LAST_WRITE_WAIT;
        loop {
            let node = Bus::node(&self.server);
            let is_saved = node.persisted.load(Ordering::Acquire) >= node.inner.lock().part.last_barrier();
            self.take_messages();
            self.perform();
            if (is_saved && self.server.pubsub.bus_queue.is_empty()) || Instant::now() >= deadline {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Gives the machine the next messages of our clients.
    fn take_messages(&mut self) {
        if self.server.pubsub.bus_queue.is_empty() || self.awaits_slow_node() {
            return;
        }
        for published in self.server.pubsub.bus_queue.take_portion(&self.server) {
            self.hand(Input::Publish(published));
        }
    }

    /// The output of a link that leaves no room for messages, in bytes.
    fn full_bytes(&self) -> usize {
        let config = self.server.config.load();
        let budget = MemoryBudget::of(config.memory.limit).filter(|_| config.has_profile());
        // Half of the links are those of other nodes to us.
        budget.map_or(usize::MAX, |budget| KEPT_BYTES.max(2 * budget.bus() as usize / self.links.len().max(2)))
    }

    fn awaits_slow_node(&self) -> bool {
        let full_bytes = self.full_bytes();
        self.links
            .values()
            .any(|peer| peer.link.output.len() > full_bytes && peer.progressed_at.elapsed() < HANGS_AFTER)
    }

    /// Publishes the memory of messages, which must cause no evictions.
    fn report_memory(&self) {
        let in_links: usize = self.links.values().map(|peer| peer.link.output.capacity()).sum();
        let withheld = Bus::node(&self.server).inner.lock().part.machine().withheld_bytes();
        self.server.pubsub.bus_queue.set_unsent_bytes(in_links + withheld);
    }

    /// Closes links whose TLS handshake has taken longer than its timeout.
    fn drop_the_slow(&mut self) {
        let tls = &self.server.config.load().tls;
        if tls.cluster {
            let is_slow =
                |peer: &Peer| peer.link.socket.is_shaking_hands() && peer.since.elapsed() > tls.handshake_timeout;
            let slow: Vec<Token> =
                self.links.iter().filter(|(_, link)| is_slow(link)).map(|(token, _)| *token).collect();
            for token in slow {
                self.close(token, CloseReason::Unreachable);
            }
        }
    }

    fn timeout(&self) -> Duration {
        if !self.server.pubsub.bus_queue.is_empty() && !self.awaits_slow_node() {
            return Duration::ZERO;
        }
        let inner = Bus::node(&self.server).inner.lock();
        let now = self.server.mono();
        inner.part.machine().poll_timeout().map_or(LONGEST_SLEEP, |(at, _)| at.since(now).min(LONGEST_SLEEP))
    }

    fn tick(&mut self) {
        let now = self.server.now();
        let mut inner = Bus::node(&self.server).inner.lock();
        if inner.part.machine().poll_timeout().is_some_and(|(at, _)| at <= now.mono) {
            status::tell(&self.server, &mut inner);
            inner.handle(now, Input::Timeout);
        }
    }

    /// Gives the machine an input. The bus thread performs the outputs after all inputs that have arrived. So
    /// nodes.conf is written once for all of them.
    fn hand(&mut self, input: Input) {
        let mut inner = Bus::node(&self.server).inner.lock();
        let needs_status = match &input {
            Input::Received { packet, .. } => !matches!(packet.body, Body::Publish(_)),
            Input::Closed { .. } => true,
            _ => false,
        };
        if needs_status {
            status::tell(&self.server, &mut inner);
        }
        inner.handle(self.server.now(), input);
    }

    // ---- outputs ----------------------------------------------------------------------------------------

    fn perform(&mut self) {
        loop {
            let node = Bus::node(&self.server);
            let mut inner = node.inner.lock();
            if let Some(unsaved) = inner.part.take_unsaved() {
                self.file.write(unsaved);
            }
            let output = inner.part.next_for_bus(node.persisted.load(Ordering::Acquire));
            drop(inner);
            if let Some(output) = output {
                self.perform_one(output);
            } else if let Some(token) = self.unflushed.pop_first() {
                self.flush(token);
            } else {
                break;
            }
        }
        if Bus::node(&self.server).has_tasks(&self.server) {
            self.server.control.wake();
        }
    }

    fn perform_one(&mut self, output: Output) {
        match output {
            Output::Connect { link, ip, port } => self.resolve(link, ip, port),
            Output::Disconnect { link } => self.forget(link),
            Output::Send { link, packet } => self.send(link, &packet),
            Output::Deliver { published, sender } => self.server.pubsub.deliver(&self.server, &published, sender),
            Output::StartExport { id, slots, ip, port } => {
                self.start_export(export::Job { id, me: self.me(), slots, ip, port })
            }
            Output::AskVerdict { id, slots, ip, port } => {
                export::ask_verdict(&self.server, export::Job { id, me: self.me(), slots, ip, port });
            }
            Output::Drain { id, upto } => self.tell_export(id, Go::Drain(Offset(upto))),
            Output::Grant { id, epoch } => self.tell_export(id, Go::Grant(epoch)),
            Output::FindSeeds => seeds::find(&self.server),
            // The question is an entry of the log, so the next write would wait for its fsync.
            Output::AskReplicas if self.server.replicas.acknowledge_unasked() => {}
            Output::AskReplicas => {
                replication::submit(&self.server, quorate_replication::Input::Primary(primary::Input::AcksWanted))
            }
            Output::MeasureLoad(measure, grouped) => load::report(&self.server, &mut self.rates, measure, grouped),
            Output::EndExport { id } => drop(self.exports.remove(&id)),
            Output::Announce(event) => crate::control::events::on_cluster(&self.server, &event),
            other => unreachable!("{other:?} is for a thread that is alone"),
        }
    }

    fn me(&self) -> NodeId {
        Bus::node(&self.server).inner.lock().part.machine().id()
    }

    fn start_export(&mut self, job: export::Job) {
        let id = job.id;
        match export::start(&self.server, job) {
            Ok(export) => drop(self.exports.insert(id, export)),
            Err(error) => {
                let news = ExportNews::Broken(format!("Can't start a thread: {error}"));
                self.hand(Input::ExportProgress { id, news });
            }
        }
    }

    fn tell_export(&self, id: TransferId, go: Go) {
        if let Some(export) = self.exports.get(&id) {
            // If the thread has ended, the machine knows.
            let _ = export.send(go);
        }
    }

    /// Finds the address and connects. A name is looked up by a separate thread, because that may take long.
    fn resolve(&mut self, link: LinkId, host: String, port: u16) {
        if let Ok(ip) = host.parse::<std::net::IpAddr>() {
            return self.connect(link, Ok(SocketAddr::new(ip, port)));
        }
        let answers = self.resolved_sender.clone();
        let server = Arc::clone(&self.server);
        let done = move |address| {
            // The bus may have ended meanwhile.
            let _ = answers.send(Resolved { link, address });
            Bus::node(&server).wake();
        };
        if let Err(error) = dial::resolve_in_background(host, port, done) {
            self.connect(link, Err(error));
        }
    }

    fn connect(&mut self, link: LinkId, address: io::Result<SocketAddr>) {
        let source = self.server.config.load().network.source_address.clone();
        let connected = address.and_then(|address| dial::begin_to_connect(address, source.as_ref()));
        let is_encrypted = self.server.config.load().tls.cluster;
        let connected = connected.and_then(|stream| self.server.outgoing(stream, is_encrypted));
        if let Err(error) = connected.and_then(|stream| self.add(link, stream, false)) {
            self.hand(Input::Closed { link, why: reason(&error) });
        }
    }

    fn add(&mut self, id: LinkId, socket: Socket, is_open: bool) -> io::Result<()> {
        let token = Token(self.next_token);
        self.next_token += 1;
        let link = Link::new(socket, is_open, self.poll.registry(), token)?;
        let since = Instant::now();
        let clocks = ClockExchange::default();
        let peer = Peer { id, link, since, input: Vec::new(), clocks, progressed_at: since, misses_messages: false };
        self.links.insert(token, peer);
        self.tokens.insert(id, token);
        Ok(())
    }

    fn forget(&mut self, link: LinkId) {
        if self.tokens.remove(&link).and_then(|token| self.links.remove(&token)).is_some() {
            Bus::node(&self.server).links.waiting.lock().remove(&link);
        }
    }

    fn send(&mut self, link: LinkId, packet: &Packet) {
        let Some(token) = self.tokens.get(&link).copied() else { return };
        let full_bytes = self.full_bytes();
        let Some(Peer { link, clocks, progressed_at, misses_messages, .. }) = self.links.get_mut(&token) else {
            return;
        };
        let start = link.output.len();
        if start == 0 {
            *progressed_at = Instant::now();
        }
        if matches!(packet.body, Body::Publish(_)) && start > full_bytes && progressed_at.elapsed() >= HANGS_AFTER {
            if !std::mem::replace(misses_messages, true) {
                log::warning("A node reads nothing from the cluster bus, so its data port misses Pub/Sub messages");
            }
            return;
        }
        clocks.on_send(&self.server, packet).as_ref().unwrap_or(packet).encode(&mut link.output);
        Bus::node(&self.server).authenticator.load().put(&mut link.output[start..]);
        let limit = self.server.config.load().cluster.link_limit;
        if limit > 0 && link.unsent() as u64 > limit {
            Bus::node(&self.server).links.closed.fetch_add(1, Ordering::Relaxed);
            log::warning("Freeing outbound cluster link: its output is above cluster-link-sendbuf-limit");
            return self.close(token, CloseReason::Unreachable);
        }
        // Messages share a system call. With a limit they don't, because a portion alone could exceed it.
        if matches!(packet.body, Body::Publish(_)) && limit == 0 {
            self.unflushed.insert(token);
        } else {
            self.flush(token);
        }
    }

    /// Writes as much as the socket takes, and records the size of the rest.
    fn flush(&mut self, token: Token) {
        let Some(Peer { id, link, progressed_at, misses_messages, .. }) = self.links.get_mut(&token) else { return };
        let unsent_before = link.unsent();
        if link.flush().is_err() {
            return self.close(token, CloseReason::Broken);
        }
        if link.unsent() < unsent_before {
            *progressed_at = Instant::now();
        }
        if link.unsent() == 0 {
            link.output.shrink_to(KEPT_BYTES);
            *misses_messages = false;
        }
        let waiting = Waiting { allocated: link.output.capacity(), used: link.unsent() };
        Bus::node(&self.server).links.waiting.lock().insert(*id, waiting);
    }

    /// Closes a link, and tells the machine why.
    fn close(&mut self, token: Token, why: CloseReason) {
        let Some(link) = self.links.get(&token).map(|link| link.id) else { return };
        self.forget(link);
        self.hand(Input::Closed { link, why });
    }

    // ---- inputs -----------------------------------------------------------------------------------------

    fn accept(&mut self, index: usize) {
        loop {
            let (stream, from) = match self.listeners[index].accept() {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => return log::verbose(&format!("Error accepting cluster node: {}", plain(&error))),
            };
            let local = stream.local_addr().unwrap_or(from);
            self.next_inbound += 1;
            let link = LinkId::From(self.next_inbound);
            let is_encrypted = self.server.config.load().tls.cluster;
            let accepted = self.server.incoming(stream, is_encrypted);
            if accepted.and_then(|stream| self.add(link, stream, true)).is_ok() {
                self.hand(Input::Accepted { link, from: text(from), local: text(local) });
            }
        }
    }

    fn serve(&mut self, token: Token) {
        let Some(peer) = self.links.get_mut(&token) else { return };
        match (peer.id, peer.link.try_open()) {
            (link, Ok(Some(local))) => self.hand(Input::Connected { link, local: text(local) }),
            (_, Ok(None)) => {}
            (_, Err(error)) => return self.close(token, reason(&error)),
        }
        self.flush(token);
        let mut read = 0;
        while let Some(peer) = self.links.get_mut(&token).filter(|peer| peer.link.is_open) {
            let start = peer.input.len();
            peer.input.resize(start + (16 << 10), 0);
            let outcome = (&peer.link.socket).read(&mut peer.input[start..]);
            peer.input.truncate(start + outcome.as_ref().copied().unwrap_or(0));
            match outcome {
                Ok(0) => return self.close(token, CloseReason::Broken),
                Ok(count) => {
                    read += count;
                    self.take_packets(token);
                    if read >= PORTION {
                        // With this, epoll reports the rest again, after the other links.
                        return self.announce_again(token);
                    }
                }
                // The handshake may just have ended, so output that waited for it can be sent.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.flush(token),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    if error.kind() == io::ErrorKind::InvalidData {
                        log::verbose(&format!("TLS error on the cluster bus: {error}"));
                    }
                    return self.close(token, CloseReason::Broken);
                }
            }
        }
    }

    fn announce_again(&mut self, token: Token) {
        if let Some(peer) = self.links.get_mut(&token) {
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().reregister(peer.link.socket.source(), token, interest).expect("it is registered");
        }
    }

    /// Gives the machine every complete packet that has arrived.
    fn take_packets(&mut self, token: Token) {
        let mut at = 0;
        loop {
            let Some(peer) = self.links.get_mut(&token) else { return };
            let rest = &peer.input[at..];
            let decoded = match packet::length(rest) {
                Ok(Some(length)) if length <= rest.len() => {
                    let proof = Bus::node(&self.server).authenticator.load().check(&rest[..length]);
                    Packet::decode(&rest[..length]).map(|packet| (length, packet.map(|packet| packet.proven(proof))))
                }
                Ok(_) => {
                    peer.input.drain(..at);
                    return;
                }
                Err(error) => Err(error),
            };
            match decoded {
                Ok((length, packet)) => {
                    let kind = packet::kind(&peer.input[at..]).map(i64::from);
                    let dropped = Bus::node(&self.server).dropped_type.load(Ordering::Relaxed);
                    let is_dropped = dropped == -2 || kind == Some(dropped);
                    at += length;
                    let link = peer.id;
                    if let Some(packet) = packet.filter(|_| !is_dropped) {
                        peer.clocks.on_received(&self.server, &packet);
                        self.hand(Input::Received { link, packet });
                    }
                }
                Err(error) => {
                    let word = packet::word(&peer.input[at..]);
                    let from = peer.link.socket.tcp().and_then(|stream| stream.peer_addr().ok());
                    let from = from.map(|from| from.to_string()).unwrap_or_default();
                    log::warning(&format!("Bad message of the cluster bus from {from}, closing the link: {error}"));
                    return self.close(token, CloseReason::Malformed(word));
                }
            }
        }
    }
}

/// Writes nodes.conf, and lets the outputs go on that have waited for it.
fn persist(server: &Server, number: u64, conf: &NodesConf) {
    let node = Bus::node(server);
    let text = conf.to_text(server.config.load().tls.cluster);
    if let Err(error) = server.disk.watch.during(DiskCall::Save, || write_when_there_is_room(server, &text)) {
        // A vote must be on disk before it is given, so a node that can't write must stop.
        log::warning(&format!("Fatal: can't update cluster config file: {}", plain(&error)));
        std::process::exit(1);
    }
    node.note_persisted(number);
}

/// Votes wait meanwhile, as they do for a disk that hangs.
fn write_when_there_is_room(server: &Server, text: &str) -> io::Result<()> {
    const RETRY: Duration = Duration::from_millis(100);
    let write = || Bus::node(server).saved.lock().write(text);
    let mut result = write();
    if result.as_ref().is_err_and(is_out_of_space) {
        log::warning("Can't update the cluster config file: the disk is full. This node can't vote until it has room");
    }
    while result.as_ref().is_err_and(is_out_of_space) && !server.stopping.load(Ordering::Acquire) {
        std::thread::sleep(RETRY);
        result = write();
    }
    result
}

fn reason(error: &io::Error) -> CloseReason {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => CloseReason::Refused,
        _ => CloseReason::Unreachable,
    }
}

fn text(address: SocketAddr) -> String {
    address.ip().to_canonical().to_string()
}
