//! The parts of a session that only client sessions and remote sessions have.

use std::sync::Arc;

use quorate_acl::User;
use quorate_gateway::{Address, BatchKind, ClientLogin, ClientSession, Incarnation, Recorder, Span, Stop};
use quorate_keyspace::Db;
use quorate_stdx::Offset;

use crate::data::clients::permit::RemotePermit;

#[expect(clippy::large_enum_variant, reason = "it is boxed as a whole")]
pub enum PortSession {
    Client(PortClient),
    Remote(RemoteSession),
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

/// The session in which an owner runs the requests of a client.
#[derive(Default)]
pub struct RemoteSession {
    /// Number of its link, and its stream there.
    pub link: u64,
    pub stream: u64,
    /// The number by which each node finds the remote session of its client.
    pub client_key: u64,
    /// The reply to CLIENT ID at its client.
    pub client_id: u64,
    /// Set if its client is at a proxy.
    pub proxied: Option<ProxiedRemote>,
    /// It has a batch whose end was not reported yet.
    pub is_running_batch: bool,
    /// The current request was not done, and goes back to the gateway with the rest of the batch.
    pub stop: Option<Stop>,
    /// The rest of the batch goes back to the gateway, because the replies so far are long.
    pub is_cut_short: bool,
    /// Its input is a blocked request that runs again, and no longer the one that the gateway has sent.
    pub has_new_request: bool,
    /// The gateway has sent all sources of scripts that it has.
    pub has_scripts: bool,
    pub is_for_any_node: bool,
    pub batch_kind: BatchKind,
    /// Its client caches the keys that the batch reads.
    pub caches_reads: bool,
    pub coverage: u64,
    /// Number of the set of keys that it watches.
    pub watch_number: u64,
    /// All keys that its client watches, also at other nodes, if the batch is an EXEC.
    pub watched_keys: Vec<(Db, Box<[u8]>)>,
    /// Set if a request of the batch has run on several shards.
    pub span: Option<Span>,
    /// It has had a subscription, or has tracked keys.
    pub has_pushes: bool,
    /// Its gateway gets logged messages from the feed of the link.
    pub has_feed: bool,
    pub is_monitor: bool,
    /// Its output waits for room in the link.
    pub is_stalled: bool,
    /// Set while a batch with a tag can still run requests.
    pub write_right: Option<WriteRight>,
    /// Set until the end of such a batch is reported. All of its receipts are behind this offset.
    pub receipts_from: Option<Offset>,
    /// The gateway can find the outcome of the batch if the remote session closes.
    pub is_recoverable: bool,
    /// The gateway knows that the request waits for keys.
    pub has_reported_block: bool,
}

#[derive(Default)]
pub struct ProxiedRemote {
    pub permit: Option<RemotePermit>,
    /// `Proxied::key` of its client; `None` before its first profile.
    pub key: Option<u64>,
    pub login: Option<ClientLogin>,
    /// Set if its client must end with it; see `Message::Dismiss`.
    pub dismissal: Option<&'static str>,
}

/// The right of a batch to write. Each thread that may run one of its requests has a clone, so that a fence can wait for them.
#[derive(Clone)]
pub struct WriteRight {
    pub incarnation: Arc<Incarnation>,
    /// `None` without durable writes.
    pub recorder: Option<Recorder>,
}
