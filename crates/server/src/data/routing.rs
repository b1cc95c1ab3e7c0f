//! The slot map as network threads see it, and the redirections that follow from it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_cluster::{Address, Map, NodeEndpoint, Route};
use quorate_commands::CommandError;
use quorate_config::{Config, EndpointKind};

use crate::os::socket::Socket;

/// The slot map, with the settings for its use.
#[derive(Debug)]
pub struct Routing {
    pub map: Arc<Map>,
    /// This node has every slot, and none is moving.
    pub has_all: bool,
    pub reads_when_down: bool,
    pub pubsub_when_down: bool,
    endpoint: EndpointKind,
    has_profile: bool,
    /// `cluster-balance`. Imports then end before they fill the memory, because no operator may be watching.
    pub is_balanced: bool,
    /// Nodes use TLS among themselves. The first port in each address is then the one for TLS.
    pub encrypted: bool,
    /// Set after CLUSTER RESET.
    former: Option<FormerMap>,
}

/// The last map of a cluster that this node has left.
#[derive(Debug, Clone)]
struct FormerMap {
    map: Arc<Map>,
    /// The node redirects by this map until then.
    until: Instant,
}

pub const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";

/// Time for clients to learn that a node has left its cluster.
const AFTER_RESET: Duration = Duration::from_secs(60);

impl Routing {
    pub fn new(map: Arc<Map>, config: &Config) -> Routing {
        let is_settled = !map.has_moving() && !map.holds_any();
        let has_all = is_settled && (0..quorate_cluster::SLOTS).all(|slot| map.is_ours(slot));
        Routing {
            has_all,
            map,
            reads_when_down: config.cluster.reads_when_down,
            is_balanced: config.cluster.balance,
            pubsub_when_down: config.cluster.pubsub_when_down,
            endpoint: config.cluster.endpoint,
            has_profile: config.has_profile(),
            encrypted: config.tls.cluster,
            former: None,
        }
    }

    /// Makes this routing the successor of `before`.
    pub fn after(mut self, before: Option<&Routing>) -> Routing {
        if let Some(before) = before
            && self.map.is_blank()
        {
            self.former = if before.map.is_ok {
                Some(FormerMap { map: Arc::clone(&before.map), until: Instant::now() + AFTER_RESET })
            } else {
                before.former.clone()
            };
        }
        self
    }

    /// The error for a slot without an owner. `other_port` is [`Routing::speaks_otherwise`].
    #[cold]
    pub fn unserved(&self, slot: u16, other_port: bool) -> CommandError {
        let former = self.former.as_ref().filter(|former| !former.map.is_ours(slot) && Instant::now() < former.until);
        match former.and_then(|former| former.map.owner(slot)) {
            Some(owner) => error(self, slot, Route::Moved(owner), other_port),
            None => CommandError::text("CLUSTERDOWN Hash slot not served"),
        }
    }

    /// The host that redirections name (`cluster-preferred-endpoint-type`).
    pub fn endpoint<'p>(&self, node: &'p NodeEndpoint) -> &'p str {
        match self.endpoint_kind(&node.hostname) {
            EndpointKind::Ip => &node.ip,
            EndpointKind::Hostname if node.hostname.is_empty() => "?",
            EndpointKind::Hostname => &node.hostname,
            EndpointKind::Unknown => "",
        }
    }

    /// The address of a node in redirections, for clients with or without TLS.
    pub fn address_for(&self, node: &NodeEndpoint, uses_tls: bool) -> String {
        format!("{}:{}", self.endpoint(node), node.port_for(uses_tls != self.encrypted))
    }

    /// Whether the client uses TLS and the cluster's nodes don't, or the other way round. Then redirections name the
    /// other port.
    pub fn speaks_otherwise(&self, socket: &Socket) -> bool {
        socket.is_encrypted() != self.encrypted
    }

    /// The ports of a node: without TLS, and with TLS. 0 means that there is none.
    pub fn ports(&self, address: &Address) -> (u16, u16) {
        let Address { port, second_port, .. } = *address;
        if self.encrypted { (second_port, port) } else { (port, second_port) }
    }

    /// The kind for a node with this host name. With a profile, hosts with and without names may be mixed.
    pub fn endpoint_kind(&self, hostname: &str) -> EndpointKind {
        match self.endpoint {
            EndpointKind::Hostname if self.has_profile && hostname.is_empty() => EndpointKind::Ip,
            kind => kind,
        }
    }
}

/// The error for a request that may not run here. `other_port` is [`Routing::speaks_otherwise`].
pub fn error(routing: &Routing, slot: u16, route: Route<'_>, other_port: bool) -> CommandError {
    let redirection = |word: &str, node: &NodeEndpoint| {
        let text = format!("{word} {slot} {}:{}", routing.endpoint(node), node.port_for(other_port));
        CommandError::Text(Cow::Owned(text))
    };
    match route {
        Route::Moved(node) => redirection("MOVED", node),
        Route::Ask(node) => redirection("ASK", node),
        Route::TryAgain => CommandError::text(TRY_AGAIN),
        Route::Unserved => CommandError::text("CLUSTERDOWN Hash slot not served"),
        Route::Here | Route::HereIfPresent => unreachable!("a request that runs here needs no redirection"),
    }
}
