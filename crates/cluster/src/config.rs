//! The settings of the machine. The server fills them in and passes on changes.

use std::sync::Arc;
use std::time::Duration;

use crate::{BalanceSettings, ClientAddress};

/// `cluster-vote`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VotePolicy {
    /// This node votes while it has slots, as in Redis.
    #[default]
    Primary,
    /// It votes as a replica, too.
    Always,
    /// It votes, and takes neither slots nor a primary.
    Witness,
}

/// The cluster's settings. Names in quotes are directives of redis.conf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `cluster-node-timeout`: silence after which this node suspects another one.
    pub node_timeout: Duration,
    /// `cluster-replica-validity-factor`: greatest age of a candidate's data, in node timeouts; 0 for any age.
    pub validity_factor: u32,
    /// `cluster-migration-barrier`: replicas that a primary keeps when one of them moves away.
    pub migration_barrier: u32,
    /// `cluster-allow-replica-migration`
    pub replica_migration: bool,
    /// `cluster-require-full-coverage`
    pub full_coverage: bool,
    /// `cluster-replica-no-failover`
    pub no_failover: bool,
    /// `max-unreplicated-age`: for how long a replica may lack a write before this node must show that it is not cut
    /// off. Zero never holds writes back.
    pub unreplicated_max: Duration,
    /// `repl-ping-replica-period`: even a healthy replication link may be silent for this long.
    pub replica_ping_period: Duration,
    /// Replicas connect to the `second_port` of their primary, because either replication or the bus uses TLS, but not both.
    pub follows_otherwise: bool,
    /// `tls-cluster`: the nodes use TLS among themselves, so the first port of each is the one for TLS.
    pub encrypted: bool,
    /// `cluster-secret` is set. The driver authenticates packets with it, and reports by
    /// [`proof`](crate::bus::packet::Identity::proof) whether a sender knows it.
    pub has_secret: bool,
    /// Number of words in `cluster-join`. The driver resolves them for [`crate::Output::FindSeeds`]. With 0, this node
    /// waits for an operator to join it to others.
    pub seeds: usize,
    /// With a profile, a cluster is founded only when all planned nodes are there. A missing one may have the data of an earlier one.
    pub founds_with_all: bool,
    /// `cluster-shards`: number of primaries in a new cluster.
    pub shards: usize,
    /// `cluster-replicas`: number of replicas of each primary in a new cluster.
    pub replicas: usize,
    /// `sync-replication`: imported slots wait until their source knows the new owner.
    pub is_durable: bool,
    /// `sync-require-second-copy`: a replica has all acknowledged writes, even if it is cut off.
    pub requires_second_copy: bool,
    /// `sync-accept-loss`: a replica with old data or none may replace a primary that stays away.
    pub accepts_loss: bool,
    /// `cluster-crash-evidence`: see `failover/crash.rs` and `failover/restart.rs`.
    pub crash_evidence: bool,
    /// `cluster-quick-failover`: with durable writes, a silent primary is suspected long before the node timeout.
    pub quick_failover: bool,
    pub vote_policy: VotePolicy,
    /// `cluster-balance`; `None` if it is off.
    pub balance: Option<BalanceSettings>,
    pub announce: Announce,
    /// A deliberate bug, which proves that the simulation's checkers work.
    pub planted: Option<Planted>,
}

/// The addresses and names that this node announces to others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announce {
    /// `cluster-announce-ip`. If `None`, other nodes use the address that this node connects from.
    pub ip: Option<Arc<str>>,
    /// Port for clients: the TLS port if the bus uses TLS.
    pub port: u16,
    /// The other port for clients, with or without TLS; 0 if there is none.
    pub second_port: u16,
    pub bus_port: u16,
    /// `cluster-announce-client-ipv4`, `-ipv6`, `-port` and `-tls-port`
    pub client: ClientAddress,
    /// `cluster-announce-hostname`
    pub hostname: String,
    /// `cluster-announce-human-nodename`
    pub human_name: String,
    /// `availability-zone`; may be empty.
    pub zone: String,
    /// `machine-name`; may be empty.
    pub machine: String,
}

/// Deliberate bugs that the simulation's checkers must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A voter may vote more than once in an epoch.
    VotesTwice,
    /// A candidate wins with one vote.
    WinsWithOneVote,
    /// Clients can write to slots while these are handed over.
    HoldsNothing,
    /// The source of a migration accepts writes to granted slots again before it knows whether the target has taken them.
    WritesInDoubt,
    /// The source of a migration forgets its grants in a crash.
    ForgetsGrants,
    /// The target of a migration forgets its unconfirmed claims in a crash, and accepts writes to those slots at once.
    ForgetsClaims,
    /// The latest claim to a slot wins, whatever its epoch.
    BelievesOldClaims,
    /// A new primary deletes all keys in slots of other nodes, even those that were moved to it one by one.
    DeletesStrays,
    /// A replica that has not synced with its new primary yet compares its old offset with those of synced replicas.
    ComparesHistories,
    /// A primary accepts writes while its replicas and the other primaries are silent.
    IgnoresSilence,
    /// A primary that stood still accepts writes at once.
    IgnoresStandstill,
    /// A node processes packets of other clusters.
    TrustsStrangers,
    /// An ID moves to any process that claims it.
    FollowsRivals,
    /// Half of the expected nodes can found a cluster.
    FoundsWithHalf,
    /// A replica begins to vote although it is cut off from the majority.
    TakesVoteInMinority,
    /// A primary that has restarted leads with whatever it has.
    LeadsAfterRestart,
    /// A replica keeps the data of another shard rather than copy an empty primary.
    MovesWithoutConsent,
    /// A replica moves to another shard although it may have the last copy of its own.
    MovesLastCopy,
    /// Dead nodes keep their votes.
    KeepsDeadVoters,
    /// The members of a working cluster don't greet their seeds.
    IgnoresSeeds,
    /// Heartbeats don't report failed nodes, so a node that has missed the FAIL message never learns of the failure.
    TellsFailuresOnce,
    /// A node counts its own standstill as the silence of a primary.
    AccusesAfterPause,
    /// Needless failovers don't make the nodes more patient.
    NeverWaitsLonger,
    /// A node that hears a suspected primary again says so only in its next heartbeats.
    KeepsOldReports,
    /// A primary that answers on the bus stays, although its data port is blocked.
    TrustsBus,
}

impl Default for Config {
    /// The defaults of redis.conf.
    fn default() -> Config {
        Config {
            node_timeout: Duration::from_secs(15),
            validity_factor: 10,
            migration_barrier: 1,
            replica_migration: true,
            full_coverage: true,
            no_failover: false,
            unreplicated_max: Duration::from_millis(100),
            replica_ping_period: Duration::from_secs(10),
            follows_otherwise: false,
            encrypted: false,
            has_secret: false,
            seeds: 0,
            founds_with_all: false,
            shards: 3,
            replicas: 1,
            is_durable: false,
            requires_second_copy: false,
            accepts_loss: false,
            crash_evidence: true,
            quick_failover: false,
            vote_policy: VotePolicy::Primary,
            balance: None,
            announce: Announce {
                ip: None,
                port: 6379,
                second_port: 0,
                bus_port: 16379,
                client: ClientAddress::default(),
                hostname: String::new(),
                human_name: String::new(),
                zone: String::new(),
                machine: String::new(),
            },
            planted: None,
        }
    }
}

impl Config {
    /// Whether this deliberate bug is in place. A release build contains none.
    pub(crate) fn has(&self, bug: Planted) -> bool {
        cfg!(any(test, debug_assertions)) && self.planted == Some(bug)
    }

    pub(crate) fn is_quick(&self) -> bool {
        self.quick_failover && self.is_durable
    }
}
