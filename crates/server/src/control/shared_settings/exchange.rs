//! The thread that compares the shared settings with those of other nodes. It sends nothing while all are known to agree.
//!
//! Outside of a cluster, settings only go from a primary to its replicas. So REPLICAOF never changes the passwords of another deployment.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_cluster::NodeId;
use quorate_config::shared::{Setting, SharedSettings};
use quorate_gateway::{Address, address_of};
use quorate_replication::Acceptance;
use quorate_resp::Reply;
use quorate_stdx::Mono;

use crate::control::reach::login::{connect, is_unknown};
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::sessions::Everyone;
use crate::data::forward::topology::followed;
use crate::data::published::{Loading, Role};
use crate::os::log;

/// The thread looks for new nodes and changes at this interval.
const PEER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Both that interval and the pause after a failure, while this node admits no client.
const BLANK_RETRY: Duration = Duration::from_millis(100);
/// The limit of each step of an exchange, and the pause after one has failed.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The gateway sends a change to all nodes that it reaches. They check each other this much later, once for a whole series of changes.
const CHECK_DELAY: Duration = Duration::from_secs(3);
/// The interval between attempts to apply a setting that this node has refused.
const APPLY_RETRY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Peer {
    address: Address,
    /// Tells a new node from an earlier one at its address.
    id: Option<NodeId>,
    /// It gets our settings.
    takes: bool,
    /// We get its settings.
    gives: bool,
}

/// The state of the exchange with one peer.
#[derive(Default)]
struct Contact {
    /// Our digest at the last exchange that succeeded.
    agreed: Option<u64>,
    due: Option<Mono>,
}

pub(super) fn run(server: &Arc<Server>) {
    let mut contacts = HashMap::<Peer, Contact>::new();
    let mut retry_at = Mono(0);
    while !server.stopping.load(Ordering::Acquire) {
        let peers = peers(server);
        contacts.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            let digest = server.shared.lock(server).settings.digest();
            let contact = contacts.entry(peer.clone()).or_default();
            let delay = if contact.agreed.is_some() { CHECK_DELAY } else { Duration::ZERO };
            if contact.agreed == Some(digest) || *contact.due.get_or_insert(server.mono() + delay) > server.mono() {
                continue;
            }
            match exchange(server, &peer, digest) {
                Ok(()) => *contact = Contact { agreed: Some(digest), due: None },
                Err(error) => {
                    log::verbose(&format!("Can't compare the shared settings with {}: {error}", peer.address));
                    let pause = if server.shared.is_blank(server) { BLANK_RETRY } else { STEP_TIMEOUT };
                    contact.due = Some(server.mono() + pause);
                }
            }
        }
        if contacts.values().any(|contact| contact.agreed.is_some()) {
            server.shared.on_compared();
        }
        if server.published().loading != Loading::No {
            // Some directives are refused only now.
            retry_at = Mono(0);
        } else if server.mono() >= retry_at {
            adopt(server, &server.shared.waiting());
            retry_at = server.mono() + APPLY_RETRY;
        }
        std::thread::sleep(if server.shared.is_blank(server) { BLANK_RETRY } else { PEER_CHECK_INTERVAL });
    }
}

fn peers(server: &Arc<Server>) -> Vec<Peer> {
    if server.is_clustered {
        let published = server.published();
        // New nodes that have only met each other know nothing about the users.
        let has_cluster = server.node().is_some_and(|node| node.look(|cluster| cluster.cluster_id().is_some()));
        if !has_cluster && server.shared.is_blank(server) {
            return Vec::new();
        }
        let nodes = published.cluster.iter().flat_map(|routing| routing.map.other_nodes());
        return nodes
            .filter_map(|node| Some(Peer { address: address_of(node)?, id: Some(node.id), takes: true, gives: true }))
            .collect();
    }
    let peer = |address, is_replica| Peer { address, id: None, takes: is_replica, gives: !is_replica };
    let replicas = server.drivers().replica_addresses().into_iter().map(|address| peer(address, true));
    let mut peers = Vec::from_iter(replicas);
    // A server at the address of our primary may belong to another deployment.
    if let Role::Replica(following) = &server.published().role
        && matches!(following.accepted, Acceptance::Process(_) | Acceptance::Unnamed)
    {
        peers.extend(followed(&server.config.load()).map(|address| peer(address, false)));
    }
    peers
}

fn adopt(server: &Arc<Server>, settings: &[Setting]) {
    if !settings.is_empty() {
        // The log has the refusals.
        let _ = Everyone::run(&mut server.space.join(), |everyone| {
            server.shared.adopt(server, everyone, ClientId(0), settings)
        });
    }
}

fn exchange(server: &Arc<Server>, peer: &Peer, digest: u64) -> io::Result<()> {
    if digest == SharedSettings::default().digest() && !peer.gives {
        return Ok(());
    }
    let Some(mut client) = connect(server, &peer.address, STEP_TIMEOUT)? else { return Ok(()) };
    let lines = match client.call(&["GATEWAY", "SETTINGS", &digest.to_string()])? {
        Reply::Array(lines) => lines,
        Reply::Error(error) if !is_unknown(&error) => return Err(io::Error::other(String::from_utf8_lossy(&error))),
        _ => return Ok(()),
    };
    let parse = |line: &Reply| if let Reply::Bulk(line) = line { Setting::parse(line) } else { None };
    let settings = Vec::from_iter(lines.iter().filter_map(parse));
    let mut theirs = SharedSettings::default();
    for setting in &settings {
        let _ = theirs.merge(setting);
    }
    let (wanted, missing) = {
        let ours = &server.shared.lock(server).settings;
        let missing = ours.offered().filter(|setting| peer.takes && theirs.lacks(setting)).map(Setting::line);
        (
            Vec::from_iter(settings.into_iter().filter(|setting| peer.gives && ours.lacks(setting))),
            Vec::from_iter(missing),
        )
    };
    adopt(server, &wanted);
    if missing.is_empty() {
        return Ok(());
    }
    match client.call(&[vec![b"GATEWAY".to_vec(), b"ADOPT".to_vec()], missing].concat())? {
        // With other errors, the node has kept the settings, and tries them again by itself.
        Reply::Error(error) if error.starts_with(b"BUSY") => Err(io::Error::other("it runs a script")),
        _ => Ok(()),
    }
}
