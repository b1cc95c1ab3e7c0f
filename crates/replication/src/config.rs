//! The settings of the machine. The server passes them at the start and after each change.

use std::time::Duration;

use quorate_stdx::ReplId;

/// The replication settings, with their directives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `repl-timeout`: maximum silence of a link, in either role.
    pub timeout: Duration,
    /// `repl-ping-replica-period`.
    pub ping_period: Duration,
    /// `repl-diskless-sync`: send a snapshot while it is taken, to replicas that can read it (`capa eof`).
    pub diskless: bool,
    /// `repl-diskless-sync-delay`; `None` starts a snapshot as soon as a replica asks.
    pub diskless_delay: Option<Duration>,
    /// `repl-diskless-sync-max-replicas`: this number of waiting replicas ends the delay; 0 for no such limit.
    pub diskless_max_replicas: usize,
    /// `repl-backlog-size` in bytes. The machine only shows it, and the log enforces it.
    pub backlog_size: u64,
    /// `repl-backlog-ttl`; zero keeps the backlog forever.
    pub backlog_ttl: Duration,
    /// `min-replicas-to-write`; 0 disables the count of good replicas.
    pub min_replicas: usize,
    /// `min-replicas-max-lag`; zero disables the count of good replicas.
    pub max_lag: Duration,
    /// `masteruser`.
    pub user: Option<String>,
    /// `masterauth`.
    pub password: Option<Secret>,
    /// The port that we announce to our primary: `replica-announce-port`, or else the port on which we listen.
    pub port: u16,
    /// `replica-announce-ip`.
    pub announce_ip: Option<String>,
    /// The version that we announce to our primary.
    pub version: String,
    /// `sync-replication`: our id in the sync set, and the id of the shard whose data we have. Our primary learns them
    /// with the other options.
    pub member: Option<(ReplId, Option<ReplId>)>,
    /// `replica-priority`, only shown.
    pub priority: u32,
    /// `replica-announced`, only shown.
    pub announced: bool,
    /// `appendonly`: our acknowledgements also report the durable offset. A primary counts its writes even without
    /// replicas.
    pub append_only: bool,
    /// `replica-refuse-empty-primary`: whether a replica may refuse a dataset that nobody has ordered.
    pub refuse_empty_primary: bool,
    /// Whether it also refuses a primary that has another dataset, or has taken writes since it has lost its data.
    pub keeps_refusing: bool,
    /// Whether writes that our primary lacks are saved before its dataset replaces ours. A cache saves none.
    pub sets_aside: bool,
    /// A deliberate bug, with which the simulation tests its checks.
    pub planted: Option<Planted>,
}

/// Bugs that the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A promotion keeps the old replication id.
    KeepsIdOnPromotion,
    /// A replica counts as up to date as soon as its snapshot is sent.
    CountsUnacknowledged,
    /// The dataset of an empty primary is loaded.
    LoadsEmptiness,
    /// PSYNC ignores where the previous history ends.
    ForgetsTheLimit,
    /// A replica claims the history of a primary that it was just told to follow.
    ClaimsForeignHistory,
    /// A replica that has applied half a transaction continues from the end of its log.
    GoesOnAfterHalf,
    /// The offset changes while writes are held for a cluster's handover.
    IgnoresHold,
    /// A replica takes over from any server that asks it to.
    TakesOverForAnybody,
    /// A member of a sync set loads the snapshot of a primary without `sync-replication`.
    TrustsPlainPrimary,
    /// A dataset is replaced without setting its writes aside.
    SkipsSetAside,
    /// A snapshot is set aside, although the log has the tail.
    IgnoresTail,
    /// The writes before a promotion are missing in the lineage.
    ForgetsWrites,
    /// A member continues although its stream goes on after the junction.
    KeepsItsTail,
}

impl Config {
    /// Whether this deliberate bug is in place. A release build contains none.
    pub(crate) fn has(&self, bug: Planted) -> bool {
        cfg!(any(test, debug_assertions)) && self.planted == Some(bug)
    }

    /// Whether our data may be the last copy of writes that a sync set has acknowledged.
    pub(crate) fn has_shard(&self) -> bool {
        matches!(self.member, Some((_, Some(_))))
    }
}

impl Default for Config {
    /// The defaults of Redis, but without a delay before diskless snapshots.
    fn default() -> Config {
        Config {
            timeout: Duration::from_secs(60),
            ping_period: Duration::from_secs(10),
            diskless: true,
            diskless_delay: None,
            diskless_max_replicas: 0,
            backlog_size: 1 << 20,
            backlog_ttl: Duration::from_secs(3600),
            min_replicas: 0,
            max_lag: Duration::from_secs(10),
            user: None,
            password: None,
            port: 6379,
            announce_ip: None,
            version: "7.2.4".into(),
            member: None,
            priority: 100,
            announced: true,
            append_only: false,
            refuse_empty_primary: true,
            keeps_refusing: false,
            sets_aside: false,
            planted: None,
        }
    }
}

/// A text that its `Debug` output hides, so that no log or trace shows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}
