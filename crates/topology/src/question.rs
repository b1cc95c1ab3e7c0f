//! The questions to nodes, and the subscriptions.

/// The name of connections that only observe. A Quorate server keeps their questions out of its slow log.
pub const OBSERVER: &str = "quorate-observer";

/// A read-only request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Question {
    /// The default sections of INFO.
    Info,
    /// Whether a primary refuses all writes: then its answer is an error that begins with MISCONF.
    Ping,
    /// The number of subscribers to the hellos of Sentinels. If there are any, Sentinels watch this server.
    Listeners,
    /// The numbers of commands by their duration. Servers before Redis 7 don't know this command.
    Durations,
    /// The recorded events behind the one with this number.
    Records(String),
    /// The nodes of the cluster, as this node sees them.
    ClusterNodes,
    /// The state of the cluster.
    ClusterInfo,
    /// The primaries that a Sentinel watches.
    SentinelMasters,
    /// The replicas of the primary with this name.
    SentinelReplicas(String),
    /// The other Sentinels that watch this primary.
    SentinelSentinels(String),
    /// Whether the Sentinels could authorize a failover of this primary.
    SentinelQuorum(String),
    /// The explanation of its last failover. Only our Sentinels know this command.
    SentinelExplain(String),
}

impl Question {
    /// The words of the request.
    pub fn words(&self) -> Vec<&str> {
        match self {
            Question::Info => vec!["INFO"],
            Question::Ping => vec!["PING"],
            Question::Records(after) => vec!["EVENTLOG", after],
            Question::Listeners => vec!["PUBSUB", "NUMSUB", HELLO],
            Question::Durations => vec!["LATENCY", "HISTOGRAM"],
            Question::ClusterNodes => vec!["CLUSTER", "NODES"],
            Question::ClusterInfo => vec!["CLUSTER", "INFO"],
            Question::SentinelMasters => vec!["SENTINEL", "MASTERS"],
            Question::SentinelReplicas(name) => vec!["SENTINEL", "SLAVES", name],
            Question::SentinelSentinels(name) => vec!["SENTINEL", "SENTINELS", name],
            Question::SentinelQuorum(name) => vec!["SENTINEL", "CKQUORUM", name],
            Question::SentinelExplain(name) => vec!["SENTINEL", "EXPLAIN", name],
        }
    }
}

/// The channel on which Sentinels introduce themselves to each other, on the servers that they watch.
pub const HELLO: &str = "__sentinel__:hello";

/// The channels to subscribe to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channels {
    /// On a server: the hellos of Sentinels.
    Hellos,
    /// On a Sentinel: all its messages.
    Announcements,
}

impl Channels {
    /// The words of the subscription.
    pub fn words(self) -> [&'static str; 2] {
        match self {
            Channels::Hellos => ["SUBSCRIBE", HELLO],
            Channels::Announcements => ["PSUBSCRIBE", "*"],
        }
    }
}
