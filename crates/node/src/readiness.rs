//! Decides when the start of a node is over for its service manager, which may then stop the next host.
//!
//! A node is ready when it is in the sync set, and reaches the nodes that a failover needs on both ports. But the manager may also be
//! waiting to *start* the next host: at the first start, and after an outage. So a node gives up waiting if one of those nodes doesn't
//! run, or if it has no shard. It never gives up while all of them run, or while it catches up with a leader.

use std::time::Duration;

use quorate_cluster::PortState;
use quorate_stdx::Mono;

use crate::reach::FailureKind;
use crate::timers::{SHARD_WAIT, SILENT_PEER_WAIT, STOPPED_PEER_WAIT};

/// The part that this node has in the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// No known node has slots.
    NoCluster,
    /// It is a new node, a spare or a witness, or its primary has no sync set.
    NoShard,
    /// No leader has confirmed its place yet.
    Unconfirmed,
    /// It gets the data of a leader, and is no member yet.
    CatchesUp,
    Member,
}

/// The signs of life of a voter or of a node of our shard. Of several, the greatest decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Reached,
    /// Its process runs, but a port or the login doesn't work.
    Obstructed,
    Stopped,
    /// Its host may be off, or this one cut off.
    Silent,
}

impl Presence {
    pub fn of(bus: PortState, data: PortState, failure: Option<FailureKind>) -> Presence {
        match (bus, data, failure) {
            (PortState::Up, PortState::Up, _) => Presence::Reached,
            (PortState::Up, ..) | (_, PortState::Up, _) => Presence::Obstructed,
            (.., Some(FailureKind::Tls | FailureKind::Rejected | FailureKind::WrongMasterauth)) => Presence::Obstructed,
            (.., Some(FailureKind::Refused)) => Presence::Stopped,
            (.., Some(FailureKind::Silent | FailureKind::Closed) | None) => Presence::Silent,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    pub is_ready: bool,
    /// For the operator.
    pub text: &'static str,
}

#[derive(Debug, Default)]
pub struct Readiness {
    /// Since when the node waits with a time limit.
    limited_since: Option<Mono>,
}

impl Readiness {
    pub fn judge(&mut self, now: Mono, standing: Standing, peers: Presence) -> Verdict {
        const MISSES_NODES: &str = "Other nodes don't answer. Start them, and stop no host";
        match (standing, peers) {
            (Standing::Member, Presence::Reached) => Verdict { is_ready: true, text: "Ready to accept connections" },
            (Standing::CatchesUp, _) => self.wait("Catching up with the primary"),
            (Standing::NoCluster, _) => self.wait_for(now, STOPPED_PEER_WAIT, "Waiting for the cluster to form"),
            (_, Presence::Stopped) => self.wait_for(now, STOPPED_PEER_WAIT, MISSES_NODES),
            (_, Presence::Silent) => self.wait_for(now, SILENT_PEER_WAIT, MISSES_NODES),
            (_, Presence::Obstructed) => self.wait("Trying the other nodes' ports. If that lasts, run quorate status"),
            (Standing::NoShard, _) => self.wait_for(now, SHARD_WAIT, "Running without a place in a sync set"),
            (Standing::Unconfirmed, _) => self.wait("Waiting for the sync set. If that lasts, run quorate status"),
        }
    }

    fn wait(&mut self, text: &'static str) -> Verdict {
        self.limited_since = None;
        Verdict { is_ready: false, text }
    }

    fn wait_for(&mut self, now: Mono, limit: Duration, text: &'static str) -> Verdict {
        let since = *self.limited_since.get_or_insert(now);
        Verdict { is_ready: now.since(since) >= limit, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gives_up_waiting_only_if_it_may_hold_up_the_start_of_another() {
        for (standing, peers, seconds) in [
            (Standing::Member, Presence::Reached, Some(0)),
            (Standing::Member, Presence::Obstructed, None),
            (Standing::Member, Presence::Stopped, Some(2)),
            (Standing::CatchesUp, Presence::Stopped, None),
            (Standing::Unconfirmed, Presence::Reached, None),
            (Standing::Unconfirmed, Presence::Stopped, Some(2)),
            (Standing::Unconfirmed, Presence::Silent, Some(20)),
            (Standing::NoShard, Presence::Reached, Some(15)),
            (Standing::NoCluster, Presence::Reached, Some(2)),
        ] {
            let mut readiness = Readiness::default();
            let at = |second: u64| Mono(0) + Duration::from_secs(second);
            let ready_after = (0..1000).find(|second| readiness.judge(at(*second), standing, peers).is_ready);
            assert_eq!(ready_after, seconds, "{standing:?} {peers:?}");
        }
    }
}
