//! Defines the cases of the two fault suites. Host 0 has the primary that they are about.

use std::time::Duration;

use crate::harness::Topology;
use crate::harness::fault::Fault::{self, Block, Clock, Cut, Failover, Kill, Lossy, Pause, Restart, SlowDisk};
use crate::harness::fault::{Ends, around};

#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub(super) what: &'static str,
    pub(super) topology: Topology,
    /// More directives for the servers.
    pub(super) lines: &'static str,
    /// `down-after-milliseconds` or `cluster-node-timeout`.
    pub(super) timeout: Duration,
    pub(super) faults: fn() -> Vec<Fault>,
    /// Whether the primary must be replaced; `None` if it may be.
    pub(super) replaces: Option<bool>,
}

impl Case {
    pub(super) fn is_for_cluster(&self) -> bool {
        self.topology.is_cluster()
    }

    const fn keeps_primary(self) -> Case {
        Case { replaces: Some(false), ..self }
    }

    const fn may_keep_primary(self) -> Case {
        Case { replaces: None, ..self }
    }

    /// For a failover that does not have to wait for the node timeout, which then has its default.
    const fn is_seen_at_once(self) -> Case {
        Case { timeout: Duration::from_secs(15), ..self }
    }

    const fn with(self, lines: &'static str) -> Case {
        Case { lines, ..self }
    }
}

const fn sentinel(name: &'static str, what: &'static str, faults: fn() -> Vec<Fault>) -> Case {
    let topology = Topology::Sentinel;
    let timeout = Duration::from_secs(1);
    Case { name, what, topology, lines: "", timeout, faults, replaces: Some(true) }
}

const fn cluster(name: &'static str, what: &'static str, faults: fn() -> Vec<Fault>) -> Case {
    Case { topology: Topology::Cluster, ..sentinel(name, what, faults) }
}

/// The case that begins with new Sentinels, or before the shards of a cluster have found their witnesses.
pub(super) const EARLY: &str = "early";
/// In a cluster, the replica of the first primary. Those of the other primaries follow.
pub(super) const REPLICA: usize = 3;
/// Both suites have six hosts for the deployment, a spare one, and this one for clients.
const CLIENTS: usize = 7;
/// The size of a clock's jump, in seconds.
const JUMP: i64 = 3600;
/// Two such delays fit into a client's timeout.
const SLOW_SYNC: Duration = Duration::from_millis(80);
const SYNCS_ALWAYS: &str = "appendonly yes\nappendfsync always\n";
const ALL_VOTE: &str = "cluster-vote always\n";

fn isolate(hosts: &[usize]) -> Fault {
    Cut(around(hosts, CLIENTS))
}

fn from_primary(hosts: std::ops::Range<usize>) -> Ends {
    hosts.map(|host| (0, host)).collect()
}

/// The replicas are on hosts 1 and 2, and the Sentinels on 3 to 5.
pub const SENTINEL_CASES: [Case; 15] = [
    sentinel("kill", "kill -9 of the primary, which starts again later", || vec![Kill(0)]),
    sentinel("restart-empty", "kill -9 of the primary, which starts again within 0.3 s without data", || {
        vec![Restart(0)]
    })
    .may_keep_primary(),
    sentinel("power-off", "the primary's host disappears, and comes back later", || vec![isolate(&[0]), Kill(0)]),
    sentinel("freeze", "SIGSTOP of the primary, SIGCONT later", || vec![Pause(0)]),
    sentinel("partition", "the primary and the clients on its host are cut off", || vec![isolate(&[0])]),
    sentinel(EARLY, "like partition, within 3 s after the first start of all Sentinels", || vec![isolate(&[0])]),
    sentinel("partition-sentinel", "one Sentinel is cut off", || vec![isolate(&[3])]).keeps_primary(),
    sentinel("deaf-sentinels", "packets from the primary to the Sentinels are lost", || vec![Cut(from_primary(3..6))]),
    sentinel("deaf-replicas", "packets from the primary to its replicas are lost", || vec![Cut(from_primary(1..3))])
        .keeps_primary(),
    sentinel("lossy-sentinels", "10 % of the packets from the primary to the Sentinels are lost", || {
        vec![Lossy(from_primary(3..6), 10)]
    })
    .keeps_primary(),
    sentinel("lossy-replicas", "10 % of the packets from the primary to its replicas are lost", || {
        vec![Lossy(from_primary(1..3), 10)]
    })
    .keeps_primary(),
    sentinel("partition-replica", "a replica is cut off", || vec![isolate(&[1])]).keeps_primary(),
    sentinel("slow-disk", "each fsync of the primary takes 80 ms longer, with appendfsync always", || {
        vec![SlowDisk(0, SLOW_SYNC)]
    })
    .with(SYNCS_ALWAYS)
    .keeps_primary(),
    sentinel(
        "clock-jump",
        "like partition, and the primary's clock jumps back by an hour, and those of its replicas forward",
        || vec![isolate(&[0]), Clock(0, -JUMP), Clock(1, JUMP), Clock(2, JUMP)],
    ),
    sentinel("two-faults", "like partition, and kill -9 of a replica at the same time", || {
        vec![Kill(1), isolate(&[0])]
    }),
];

/// The primaries are on hosts 0 to 2.
pub const CLUSTER_CASES: [Case; 17] = [
    cluster("kill", "kill -9 of a primary, which starts again later", || vec![Kill(0)]).is_seen_at_once(),
    cluster("restart-empty", "kill -9 of a primary, which starts again at once without data", || vec![Restart(0)])
        .is_seen_at_once()
        .may_keep_primary(),
    cluster("manual", "CLUSTER FAILOVER", || vec![Failover(REPLICA)]).is_seen_at_once(),
    cluster("power-off", "a primary's host disappears, and comes back later", || vec![isolate(&[0]), Kill(0)]),
    cluster("freeze", "SIGSTOP of a primary, SIGCONT later", || vec![Pause(0)]),
    cluster("blocked", "a command that blocks a primary for 5 s", || vec![Block(0)]),
    cluster("partition", "a primary and the clients on its host are cut off", || vec![isolate(&[0])]),
    cluster("partition-replica", "a replica is cut off", || vec![isolate(&[REPLICA])]).keeps_primary(),
    cluster("deaf-cluster", "packets from a primary to other nodes are lost", || vec![Cut(from_primary(1..6))]),
    cluster("deaf-replica", "packets from a primary to its replica are lost", || vec![Cut(vec![(0, REPLICA)])])
        .keeps_primary(),
    cluster(EARLY, "like partition, as soon as a new cluster accepts writes", || vec![isolate(&[0])]),
    cluster("slow-disk", "each fsync of a primary takes 80 ms longer, with appendfsync always", || {
        vec![SlowDisk(0, SLOW_SYNC)]
    })
    .with(SYNCS_ALWAYS)
    .keeps_primary(),
    cluster(
        "clock-jump",
        "like partition, and the primary's clock jumps back by an hour, and that of its replica forward",
        || vec![isolate(&[0]), Clock(0, -JUMP), Clock(REPLICA, JUMP)],
    ),
    cluster("two-faults", "like partition, and kill -9 of another shard's replica at the same time", || {
        vec![Kill(REPLICA + 1), isolate(&[0])]
    }),
    cluster("kill-two", "kill -9 of two of the three primaries, with cluster-vote always", || vec![Kill(0), Kill(1)])
        .with(ALL_VOTE),
    cluster("partition-two", "two of the three primaries are cut off together, with cluster-vote always", || {
        vec![isolate(&[0, 1])]
    })
    .with(ALL_VOTE),
    // A zone has a primary, and the replica of another one.
    cluster("zone", "one zone of three is cut off, with cluster-vote always", || vec![isolate(&[0, REPLICA + 1])])
        .with(ALL_VOTE),
];
