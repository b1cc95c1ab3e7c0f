//! The orders that change a server's role, and their replies: REPLICAOF, FAILOVER and the orders of a cluster.

use std::time::Duration;

use quorate_stdx::ReplId;

use crate::Addr;

/// The client, or the part of the server, that gave an order. The server assigns the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// REPLICAOF host port.
    Follow {
        to: Addr,
        /// The source of the order.
        by: Authority,
    },
    /// REPLICAOF NO ONE.
    Lead,
    /// FAILOVER.
    Failover {
        /// The replica that takes over; `None` for any replica that has caught up.
        target: Option<Addr>,
        /// Hand over after the timeout even if the target hasn't caught up.
        force: bool,
        /// Time for the target to catch up; `None` waits forever.
        timeout: Option<Duration>,
    },
    /// FAILOVER HOLD: holds writes while a Sentinel promotes a replica, until this server is told to follow. If writes
    /// are held in this way already, it sets the time anew.
    Hold { timeout: Duration },
    /// FAILOVER ABORT.
    AbortFailover,
    /// FAILOVER CANCEL: like ABORT, but it is refused once the target may have taken over.
    CancelFailover,
    /// DEBUG CHANGE-REPL-ID: gives the history a new random id, so that replicas that reconnect need a full resync.
    Rename,
    /// The driver has deleted all keys without a write, as CLUSTER RESET does. The dataset is blank again.
    Forget,
    /// The sync set has learned which leader writes our branch.
    RecordTerm(quorate_stdx::TermRecord),
}

/// The source of an order to follow a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authority {
    /// An operator gave the command. A member of a sync set thereby gives up the writes that this primary lacks.
    Operator,
    /// A Sentinel gave it, or an operator with REJOIN. The writes that this primary lacks are set aside.
    Automatic,
    /// The order comes from a configuration file or from the sync set.
    Standing,
    /// The cluster gave the order.
    Cluster {
        /// The primary must be the node with this ID: its address may belong to another one by now.
        node: ReplId,
        by: OrderedBy,
    },
}

/// The one who has chosen our primary with its present dataset. See [`judge`](crate::replica::judge).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum OrderedBy {
    #[default]
    Nobody,
    Automation,
    Operator,
    /// The cluster has moved us to another shard, and the former one has all our data.
    CoveredMove,
}

/// The reply to an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The order is carried out, or has begun.
    Ok,
    /// This server already follows that primary.
    AlreadyFollowing,
    /// With the error line.
    Refused(&'static str),
}

impl Answer {
    /// The reply line, without its CRLF.
    pub fn line(&self) -> &'static str {
        match self {
            Answer::Ok => "+OK",
            Answer::AlreadyFollowing => "+OK Already connected to specified master",
            Answer::Refused(line) => line,
        }
    }
}
