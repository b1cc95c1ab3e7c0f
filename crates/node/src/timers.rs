//! All durations with which the node joins its machines.

use std::time::Duration;

// ---- a primary that may not lead ------------------------------------------------------------------------

/// After this time, a reply that still waits becomes an error, so that clients learn that the outcome is unknown.
pub const UNKNOWN_AFTER: Duration = Duration::from_secs(5);
/// Requests wait for this time while no write can be accepted. Later ones are refused. Pauses of the process don't count, up to
/// [`UNKNOWN_AFTER`].
pub(crate) const REFUSED_AFTER: Duration = Duration::from_secs(1);
/// The same for the election after a promotion. Over new connections with TLS and a login, it takes about ten round trips.
pub(crate) const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Writes wait for this time while no replica can store a second copy. Later ones are refused.
pub(crate) const SECOND_COPY_WAIT: Duration = Duration::from_secs(3);
/// The time in which Redis' Sentinels notice a promotion, and send the other replicas to the new primary.
pub(crate) const REDIRECTION_WAIT: Duration = Duration::from_secs(15);

// ---- replicas that ask to follow ------------------------------------------------------------------------

/// A refused replica counts as an applicant for this time. It asks again within a second.
pub(crate) const APPLICANT_VALIDITY: Duration = Duration::from_millis(1500);
/// A refused replica of another shard has gone if it has not asked again for this time.
pub(crate) const FOREIGNER_VALIDITY: Duration = Duration::from_secs(5);
/// A replica that lives acknowledges something within this time.
pub const LONGEST_ACK_GAP: Duration = Duration::from_secs(3);

// ---- the sync set ---------------------------------------------------------------------------------------

/// An operator has this time to stop a server that was retired.
pub(crate) const RETIRED_FOR: Duration = Duration::from_secs(60);
/// The same for a node that the cluster has forgotten. One that has only stood still joins the cluster again within seconds.
pub(crate) const FORGOTTEN_FOR: Duration = Duration::from_secs(10);
/// A primary grants no read lease for this time after it has answered an uncommitted write. A member that still lacks it then is stalled.
pub(crate) const UNCONFIRMED_WRITER_FOR: Duration = Duration::from_secs(10);
/// The backlog shrinks in steps of this length, and keeps one more than inquiries need.
pub(crate) const RETENTION_STEP: Duration = Duration::from_secs(1);
/// A gateway that is silent for this long may miss messages. It pings each second.
pub const GAP_AFTER: Duration = Duration::from_secs(2);
/// The lease counts as unused after this time.
pub(crate) const UNUSED_AFTER: Duration = Duration::from_millis(500);
/// How often to look for witnesses. In a cluster, each look goes through all nodes.
pub(crate) const WITNESS_SEARCH_PERIOD: Duration = Duration::from_millis(200);

// ---- the data ports of other nodes ----------------------------------------------------------------------

/// How often a node looks for new peers and due attempts.
pub const PROBE_TICK: Duration = Duration::from_millis(250);
/// The pause after an attempt that has worked. Each costs both ends a TLS handshake.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// The pause after a failure that the other node may have logged.
pub(crate) const PROBE_RETRY: Duration = Duration::from_secs(1);
/// The limit of each step of an attempt. It leaves time to repeat a lost SYN.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A port that has worked is down when attempts have failed for this time. A failover ends sooner.
pub(crate) const PROBE_DOWN_AFTER: Duration = Duration::from_secs(3);

// ---- a client port that can't serve ----------------------------------------------------------------------

/// It keeps its clients for at least this time. A failover, or the load of a small dataset, ends sooner.
pub(crate) const SHORTEST_NOTICE: Duration = Duration::from_secs(1);
/// How often it looks whether it can serve again. After an outage, all clients wait for that.
pub const RETURN_TICK: Duration = Duration::from_millis(10);

// ---- the end of the start -------------------------------------------------------------------------------

/// The wait for a node whose port refuses connections, or for the first news of a cluster.
pub(crate) const STOPPED_PEER_WAIT: Duration = Duration::from_secs(2);
/// The wait for a silent node. After a reboot, our own network may need some seconds.
pub(crate) const SILENT_PEER_WAIT: Duration = Duration::from_secs(20);
/// The balancer gives a new node its shard within this time.
pub(crate) const SHARD_WAIT: Duration = Duration::from_secs(15);

// ---- group commit ---------------------------------------------------------------------------------------

/// A silent member keeps writes from the others for at most this time. It is far below the timeouts of the sync set.
pub(crate) const LONGEST_GROUP_DELAY: Duration = Duration::from_millis(5);

// ---- the search for our IDs -----------------------------------------------------------------------------

/// A silent peer delays an ordinary restart by this time.
pub(crate) const HOME_ROUND: Duration = Duration::from_millis(250);
/// The wait for the answers of any other round. It covers a TLS handshake between continents.
pub(crate) const MOVED_ROUND: Duration = Duration::from_secs(1);
/// The time between two rounds of a process that is no member yet.
pub(crate) const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// The time between two rounds of a member that has moved, or that no peer has answered yet.
pub(crate) const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// A process at a new address looks for its original for this time, because the two may have been started together.
pub(crate) const MOVE_GRACE: Duration = Duration::from_millis(1500);
/// It waits this long for a first answer if a peer accepts connections.
pub(crate) const SLOW_PEER_WAIT: Duration = Duration::from_secs(10);
/// A member that has moved counts as this much later. So it yields to an original that has started before the peers knew of the move.
pub(crate) const HEAD_START: Duration = Duration::from_secs(5);
/// A mere sign of an original delays a start by at most this time. A host reboots within it.
pub(crate) const COPY_MEMORY: Duration = Duration::from_secs(120);
