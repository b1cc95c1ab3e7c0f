//! The settings of a Sentinel: for all primaries, and for one primary.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::event::Level;
pub use crate::timers::{PERIOD_NAMES, Periods};

/// The settings for all primaries. The comments name the directives of sentinel.conf.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Globals {
    /// `announce-ip`.
    pub announce_ip: Option<String>,
    /// `announce-port`.
    pub announce_port: Option<u16>,
    /// `resolve-hostnames`: allow host names in the place of IP addresses.
    pub resolve_hostnames: bool,
    /// `announce-hostnames`: show host names to clients and other Sentinels, and not their IP addresses.
    pub announce_hostnames: bool,
    /// `sentinel-user`, for links to other Sentinels. It need not be UTF-8.
    pub user: Option<Vec<u8>>,
    /// `sentinel-pass`. If it is not set, links to other Sentinels use this Sentinel's own `requirepass`.
    pub password: Option<Secret>,
    /// `deny-scripts-reconfig no`: allow SENTINEL SET to change scripts.
    pub scripts_reconfigurable: bool,
    /// `forget-after`: remove replicas and Sentinels that have been down for this time. `None` keeps them.
    pub forget_after: Option<Duration>,
}

/// A password, which need not be UTF-8. `Debug` hides it, so that logs and traces don't show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Vec<u8>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// The settings for one primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// Number of Sentinels that must find the primary down.
    pub quorum: u32,
    /// `down-after-milliseconds`.
    pub down_after: Duration,
    /// `failover-timeout`.
    pub failover_timeout: Duration,
    /// `parallel-syncs`.
    pub parallel_syncs: u32,
    /// `auth-user`. It need not be UTF-8.
    pub user: Option<Vec<u8>>,
    /// `auth-pass`.
    pub password: Option<Secret>,
    /// `notification-script`.
    pub notification_script: Option<String>,
    /// `client-reconfig-script`.
    pub reconfig_script: Option<String>,
    /// `webhook`: the URL to which events are posted.
    pub webhook: Option<String>,
    /// `webhook-level`: the lowest level of events that are posted.
    pub webhook_level: Level,
    /// `master-reboot-down-after-period`; zero disables it.
    pub reboot_down_after: Duration,
    /// `crash-evidence`: treat a link like one that was silent for `down-after-milliseconds`, if it closes and the
    /// server refuses new connections.
    pub crash_evidence: bool,
    /// `compare-copies`: the order of copies comes before Redis' rule in the choice of a replica.
    pub compares_copies: bool,
    /// `rename-command`: the servers' names for commands. The key is the original name in capitals.
    pub renames: BTreeMap<String, String>,
}

impl Watch {
    pub fn new(quorum: u32, periods: &Periods) -> Watch {
        Watch {
            quorum,
            down_after: periods.default_down_after,
            failover_timeout: periods.default_failover_timeout,
            parallel_syncs: 1,
            user: None,
            password: None,
            notification_script: None,
            reconfig_script: None,
            webhook: None,
            webhook_level: Level::Warning,
            reboot_down_after: Duration::ZERO,
            crash_evidence: true,
            compares_copies: true,
            renames: BTreeMap::new(),
        }
    }

    /// The settings for links to other Sentinels, which know no renamed commands.
    pub(crate) fn for_sentinels(&self) -> Watch {
        Watch { renames: BTreeMap::new(), ..self.clone() }
    }
}
