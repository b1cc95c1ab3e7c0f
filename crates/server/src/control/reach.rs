//! Tries the data ports of the other nodes again and again, for INFO, failovers and the end of the start. [`quorate_node::reach`]
//! judges the results. Each attempt has a thread of its own, so that a silent node delays no other.

pub mod login;
mod probers;
pub mod readiness;
mod service;

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::{Input, NodeId, Obstacle, PeerView, PortFault, PortState};
use quorate_config::Profile;
use quorate_gateway::{Address, address_of};
use quorate_node::reach::{
    Contact, Failure, FailureKind, Offer, PROBE_TICK, PROBE_TIMEOUT, agreed_address, check_voters,
};
use quorate_node::service::{RETURN_TICK, Verdict};
use quorate_resp::Reply;
use quorate_syncset::Addr;

use self::probers::Probers;
use crate::control::server::Server;
use crate::data::forward::login::{Credentials, Secrets};
use crate::data::forward::topology::followed;
use crate::os::{dial, log, pressure};

/// More bytes than a jumbo frame holds. A network with a wrong MTU carries only small packets.
const PADDING: &[u8] = &[b'.'; 9216];

/// Another node of the cluster. Outside of a cluster, it is the server that this one follows.
pub struct Peer {
    pub address: Address,
    /// `None` outside of a cluster.
    pub view: Option<PeerView>,
    pub data: PortState,
    /// The reason why the data port is down.
    pub failure: Option<Failure>,
    pub offer: Option<Offer>,
}

/// Other servers open no more connections than Redis does.
pub fn is_on(server: &Server) -> bool {
    let config = server.config.load();
    config.general.profile != Profile::None || (config.plain.is_on() && server.sync_set.is_some())
}

/// Starts the thread, if this server tries its peers.
///
/// # Errors
/// The operating system has no thread left.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    if !is_on(server) {
        return Ok(());
    }
    let server = Arc::clone(server);
    let mut service = service::Driver::default();
    // The first client must get the truth, too.
    service.step(&server, &peers(&server));
    let probers = Probers::new();
    let run = move || {
        while !server.stopping.load(Ordering::Acquire) {
            let peers = peers(&server);
            begin_due_attempts(&server, &peers, &probers);
            service.step(&server, &peers);
            std::thread::sleep(if server.service.verdict() == Verdict::Serves { PROBE_TICK } else { RETURN_TICK });
        }
    };
    std::thread::Builder::new().name("reach".to_owned()).spawn(run).map(drop)
}

/// The peers whose addresses are known.
pub fn peers(server: &Server) -> Vec<Peer> {
    let peer = |address: Address, view| {
        let contacts = server.contacts.lock();
        let contact = contacts.get(&address);
        let data = contact.map_or(PortState::Untried, Contact::state);
        let offer = contact.and_then(|contact| contact.offer);
        Peer { data, offer, failure: contact.and_then(Contact::failure).cloned(), address, view }
    };
    let Some(node) = server.node() else {
        return Vec::from_iter(followed(&server.config.load()).map(|address| peer(address, None)));
    };
    let views = node.look(|cluster| cluster.peer_views());
    views.into_iter().filter_map(|view| Some(peer(address_of(&view.endpoint)?, Some(view)))).collect()
}

pub fn own_offer(server: &Server) -> Offer {
    Offer {
        plain_port: server.config.load().plain.preferred_port(),
        sentinel_port: server.service.sentinel_port.load(Ordering::Relaxed),
        replica_port: server.service.replica_port.load(Ordering::Relaxed),
        serves: server.service.verdict() == Verdict::Serves,
    }
}

/// Whether this node would take over if its primary failed now. `None` unless it is a replica of a shard in a cluster.
pub fn takeover(server: &Server) -> Option<Result<(), Obstacle>> {
    let election = server.node()?.look(|cluster| cluster.takeover())?;
    let Some(view) = server.sync_set.as_ref().and_then(|set| set.view()) else { return Some(election) };
    let is_missed = |voter: &Addr| {
        let address = Address { host: voter.host.as_str().into(), port: voter.port };
        server.contacts.lock().get(&address).is_some_and(|contact| contact.state() == PortState::Down)
    };
    Some(election.and_then(|()| check_voters(&view, is_missed)))
}

/// A primary to which the gateway can't open a link. One that has failed for the whole cluster doesn't count: no other gateway
/// would serve its keys either.
pub fn unreached_primary(server: &Server) -> Option<Peer> {
    peers(server).into_iter().find(|peer| {
        let is_working_primary = peer.view.as_ref().is_none_or(|view| view.has_slots && !view.has_failed);
        is_working_primary && peer.failure.as_ref().is_some_and(|failure| failure.kind != FailureKind::WrongMasterauth)
    })
}

fn begin_due_attempts(server: &Arc<Server>, peers: &[Peer], probers: &Probers) {
    let addresses: HashSet<&Address> = peers.iter().map(|peer| &peer.address).collect();
    let is_of_other_shard = |peer: &Peer| peer.view.as_ref().is_some_and(|view| !view.is_of_our_shard);
    let other_count = peers.iter().filter(|peer| is_of_other_shard(peer)).count();
    let now = server.mono();
    let mut contacts = server.contacts.lock();
    contacts.retain(|address, _| addresses.contains(address));
    for peer in peers {
        let contact = contacts.entry(peer.address.clone()).or_default();
        let turns = if is_of_other_shard(peer) { other_count } else { 1 };
        if !contact.is_due(now, turns) {
            continue;
        }
        let server = Arc::clone(server);
        let address = peer.address.clone();
        let shard_peer = peer.view.as_ref().filter(|view| view.is_of_our_shard).map(|view| view.id);
        let run = move || {
            let result = try_port(&server, &address, shard_peer);
            if let Some(contact) = server.contacts.lock().get_mut(&address) {
                contact.on_ended(server.mono(), result);
            }
            follow_own_address(&server);
        };
        match probers.begin(Box::new(run)) {
            Ok(()) => contact.on_begun(now),
            Err(error) => log::verbose(&format!("Can't start a thread to try {}: {error}", peer.address)),
        }
    }
}

/// The IP address at which this node reaches another one now.
pub fn working_address(server: &Server, id: NodeId) -> Option<Arc<str>> {
    let is_linked = |view: &PeerView| view.id == id && view.bus == PortState::Up;
    let peer = peers(server).into_iter().find(|peer| peer.view.as_ref().is_some_and(is_linked))?;
    (peer.data == PortState::Up).then_some(peer.address.host)
}

/// Clients, proxies and tools get this node's address from the node itself, so it must be the one that works.
fn follow_own_address(server: &Arc<Server>) {
    let published = server.published();
    let (Some(node), Some(routing)) = (server.node(), &published.cluster) else { return };
    let agreed = agreed_address(server.contacts.lock().values()).map(str::to_owned);
    if let Some(ip) = agreed
        && *ip != *routing.map.own_node().ip
    {
        node.submit(server, Input::ReachedAt(ip));
    }
}

/// `shard_peer` is the ID of that node if it is in our shard. The cluster then hears of the result.
fn try_port(server: &Arc<Server>, address: &Address, shard_peer: Option<NodeId>) -> Result<(), Failure> {
    let report = |fault| {
        if let (Some(node), Some(id)) = (server.node(), shard_peer) {
            node.submit(server, Input::PortProbed { node: id, fault });
        }
    };
    match dial::connect(&server.config.load_full(), &address.host, address.port, PROBE_TIMEOUT) {
        Ok(stream) => {
            let path = pressure::tcp_path(stream.as_fd());
            if let Some(contact) = server.contacts.lock().get_mut(address) {
                contact.handshake_micros = path.round_trip_micros;
            }
            let result = try_logins(server, address, stream);
            report(result.as_ref().err().and_then(|failure| failure.kind.fault_after_connection()));
            result
        }
        Err(error) => {
            report(Some(PortFault::NoConnection));
            Err(Failure { has_connected: false, ..failure_of(&error) })
        }
    }
}

/// Logs in as a gateway does, exchanges large packets, and logs in as a replica does if that is another login.
fn try_logins(server: &Server, address: &Address, stream: TcpStream) -> Result<(), Failure> {
    let mut client = match login::log_in(server, stream, PROBE_TIMEOUT) {
        Ok(Some(client)) => client,
        Ok(None) => return Ok(()),
        // A node that runs a long script answers nothing else.
        Err(error) if error.to_string().starts_with("BUSY") => return Ok(()),
        Err(error) => return Err(failure_of(&error)),
    };
    // An earlier release answers with an error, which is no failure.
    client.call(&[b"GATEWAY", &b"ECHO"[..], PADDING]).map_err(|error| failure_of(&error))?;
    let config = server.config.load_full();
    if config.plain.sentinel_name.is_some() {
        let reply = client.call(&["GATEWAY", "PORTS"]).map_err(|error| failure_of(&error))?;
        if let Some(offer) = offer_in(&reply)
            && let Some(contact) = server.contacts.lock().get_mut(address)
        {
            contact.offer = Some(offer);
        }
    }
    if let Some(routing) = &server.published().cluster
        && config.cluster.announce_ip.is_none()
    {
        let own_id = routing.map.own_node().id.to_string();
        let reply = client.call(&["GATEWAY", "ADDRESS", &own_id]).map_err(|error| failure_of(&error))?;
        if let Some(contact) = server.contacts.lock().get_mut(address) {
            contact.reaches_us_at = reply.text().parse::<IpAddr>().ok().map(|ip| ip.to_string());
        }
    }
    let has_two_logins = config.replication.password.is_some() && !Secrets::of(&config).is_empty();
    let Some(credentials) = Credentials::of(&config).filter(|_| has_two_logins) else { return Ok(()) };
    match client.call(&credentials.request()).map_err(|error| failure_of(&error))? {
        Reply::Error(error) if error.starts_with(b"WRONGPASS") => Err(Failure {
            kind: FailureKind::WrongMasterauth,
            has_connected: true,
            text: "it refuses masterauth".to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Reads the reply of GATEWAY PORTS.
fn offer_in(reply: &Reply) -> Option<Offer> {
    let [plain_port, sentinel_port, serves, replica_port, ..] = reply.items() else { return None };
    Some(Offer {
        plain_port: plain_port.integer()?.try_into().ok()?,
        sentinel_port: sentinel_port.integer()?.try_into().ok()?,
        replica_port: replica_port.integer()?.try_into().ok()?,
        serves: serves.integer()? == 1,
    })
}

fn failure_of(error: &io::Error) -> Failure {
    let (kind, text) = match error.kind() {
        ErrorKind::ConnectionRefused => (FailureKind::Refused, "connection refused".to_owned()),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => (FailureKind::Silent, "no answer in time".to_owned()),
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => (FailureKind::Silent, "no route".to_owned()),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => {
            (FailureKind::Closed, "connection closed".to_owned())
        }
        ErrorKind::InvalidData => (FailureKind::Tls, error.to_string()),
        _ => (FailureKind::Rejected, error.to_string()),
    };
    // The text may quote the other node, and becomes a part of one field of INFO.
    let text = text.replace(|c: char| c.is_control() || c == '=' || c == ',', " ");
    Failure { kind, has_connected: true, text }
}
