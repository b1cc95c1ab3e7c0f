//! The whole configuration as typed values.
//!
//! The server publishes an `Arc<Config>`, so every reader sees one consistent state. CONFIG SET changes a clone and
//! publishes it. Clones share their texts.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::directives::append_only::AppendOnly;
use crate::directives::clients::Clients;
use crate::directives::cluster::Cluster;
use crate::directives::dashboard::Dashboard;
use crate::directives::defrag::Defrag;
use crate::directives::encodings::Encodings;
use crate::directives::events::EventClasses;
use crate::directives::general::General;
use crate::directives::latency::Latency;
use crate::directives::lazy_free::LazyFree;
use crate::directives::locks::Locks;
use crate::directives::memory::Memory;
use crate::directives::metrics::Metrics;
use crate::directives::network::Network;
use crate::directives::plain::Plain;
use crate::directives::process::Process;
use crate::directives::replication::Replication;
use crate::directives::security::Security;
use crate::directives::shutdown::Shutdown;
use crate::directives::slow_log::SlowLog;
use crate::directives::snapshots::Snapshots;
use crate::directives::testing::Testing;
use crate::directives::tls::Tls;
use crate::text::Text;

/// The directives that have an effect, in the order of redis.conf. [`Config::default`] holds their defaults.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Config {
    pub network: Network,
    pub plain: Plain,
    pub tls: Tls,
    pub general: General,
    pub snapshots: Snapshots,
    pub replication: Replication,
    pub security: Security,
    pub clients: Clients,
    pub memory: Memory,
    pub lazy_free: LazyFree,
    pub defrag: Defrag,
    pub process: Process,
    pub append_only: AppendOnly,
    pub locks: Locks,
    pub metrics: Metrics,
    pub dashboard: Dashboard,
    pub shutdown: Shutdown,
    /// `busy-reply-threshold`: time after which a running script or function makes the server answer BUSY.
    pub busy_reply_threshold: BusyReplyThreshold,
    /// `lua-enable-deprecated-api`: whether scripts have `getfenv`, `setfenv` and `newproxy`.
    pub deprecated_script_api: bool,
    pub cluster: Cluster,
    pub slow_log: SlowLog,
    pub latency: Latency,
    /// `notify-keyspace-events`: the classes of published events.
    pub events: EventClasses,
    pub encodings: Encodings,
    /// Delays for tests.
    pub testing: Testing,
    /// Values of directives without effect, if they differ from the default.
    pub(crate) accepted: BTreeMap<&'static str, Text>,
}

/// See [`Config::busy_reply_threshold`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BusyReplyThreshold(pub Duration);

impl Default for BusyReplyThreshold {
    fn default() -> BusyReplyThreshold {
        BusyReplyThreshold(Duration::from_secs(5))
    }
}

impl Config {
    /// The defaults of a Sentinel: port 26379, and no protected mode.
    pub fn of_sentinel() -> Config {
        let mut config = Config::default();
        config.network.port = 26379;
        config.network.protected_mode = false;
        config
    }
}
