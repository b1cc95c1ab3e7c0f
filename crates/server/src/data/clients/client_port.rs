//! The parts of a session that only client sessions and remote sessions have.

use std::sync::Arc;

use quorate_acl::User;
use quorate_gateway::{Address, ClientLogin, ClientSession, RemoteSession};

use crate::data::clients::permit::RemotePermit;

#[expect(clippy::large_enum_variant, reason = "it is boxed as a whole")]
pub enum PortSession {
    Client(PortClient),
    Remote(PortRemote),
}

/// The far end of a proxy's link that this node carries.
pub struct Detour {
    pub node: Address,
    /// In RESP.
    pub login_request: Vec<u8>,
}

/// A client on the client port.
#[derive(Default)]
pub struct PortClient {
    pub client_session: ClientSession,
    /// The user that its remote sessions know.
    pub profile_user: Option<Arc<User>>,
}

/// The session in which this node runs the requests of a gateway's client.
pub struct PortRemote {
    pub remote: RemoteSession,
    /// Set if its client is at a proxy.
    pub proxied: Option<ProxiedRemote>,
    pub is_monitor: bool,
}

#[derive(Default)]
pub struct ProxiedRemote {
    pub permit: Option<RemotePermit>,
    /// `Proxied::key` of its client; `None` before its first profile.
    pub key: Option<u64>,
    pub login: Option<ClientLogin>,
}

/// The wait of a request for the share of a pipeline.
pub struct ShareWait {
    pub horizon: quorate_gateway::ShareSerial,
    /// That of the session, with this try of the request.
    pub command_count: u64,
    pub since: quorate_stdx::Mono,
}
