//! Defines the faults of a cluster, and measures each.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::super::written::{Written, count, outage, overlap};
use super::super::{JUMP, SLOW_SYNC, SYNCS_ALWAYS};
use super::writers::{Kind, lost, start};
use super::{Deployment, HOSTS, NODES, PORT, REPLICA, Row, VICTIM};

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// `cluster-node-timeout` of all faults; `None` for the value of each [`Case`].
    pub node_timeout: Option<Duration>,
    /// How long a fault lasts before it is undone.
    pub length: Duration,
    /// `sync-replication yes`
    pub is_durable: bool,
}

/// Changes a deployment, and returns the time at which the change took effect.
type Action = fn(&mut Deployment) -> Result<Instant, String>;

#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub what: &'static str,
    /// More directives for the servers.
    lines: &'static str,
    /// `cluster-node-timeout`. It is the default where the failover does not have to wait for it.
    pub node_timeout: Duration,
    inject: Action,
    /// Undoes the fault after [`Plan::length`]; `None` if the fault is over at once.
    undo: Option<Action>,
    /// Whether the replica must take over; `None` if it may.
    replaces: Option<bool>,
}

/// The fault that does not wait until the shards have found their witnesses.
const EARLY: &str = "early";
const ALL_VOTE: &str = "cluster-vote always\n";
/// A primary, and the replica of another one.
const ZONE: [usize; 2] = [VICTIM, REPLICA + 1];
const DEFAULT: Duration = Duration::from_secs(15);
const SHORT: Duration = Duration::from_secs(1);

pub const CASES: [Case; 17] = [
    Case {
        name: "kill",
        what: "kill -9 of a primary, which starts again later",
        lines: "",
        node_timeout: DEFAULT,
        inject: |deployment| {
            deployment.hosts.kill(VICTIM);
            Ok(Instant::now())
        },
        undo: Some(start_again),
        replaces: Some(true),
    },
    Case {
        name: "restart-empty",
        what: "kill -9 of a primary, which starts again at once without data",
        lines: "",
        node_timeout: DEFAULT,
        inject: |deployment| {
            deployment.hosts.kill(VICTIM);
            start_again(deployment)
        },
        undo: None,
        replaces: None,
    },
    Case {
        name: "manual",
        what: "CLUSTER FAILOVER",
        lines: "",
        node_timeout: DEFAULT,
        inject: |deployment| {
            let begun = Instant::now();
            deployment.order(REPLICA, "CLUSTER FAILOVER").map(|()| begun)
        },
        undo: None,
        replaces: Some(true),
    },
    Case {
        name: "power-off",
        what: "a primary's host disappears, and comes back later",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| {
            let cut = deployment.hosts.lan.cut(&around(VICTIM))?;
            deployment.hosts.kill(VICTIM);
            Ok(cut)
        },
        undo: Some(|deployment| {
            deployment.hosts.lan.mend(&around(VICTIM))?;
            start_again(deployment)
        }),
        replaces: Some(true),
    },
    Case {
        name: "freeze",
        what: "SIGSTOP of a primary, SIGCONT later",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.signal(VICTIM, Signal::STOP),
        undo: Some(|deployment| deployment.hosts.signal(VICTIM, Signal::CONT)),
        replaces: Some(true),
    },
    Case {
        name: "blocked",
        what: "a command that blocks a primary for 5 s",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| {
            deployment.hosts.send(VICTIM, PORT, &["DEBUG", "SLEEP", "5"])?;
            Ok(Instant::now())
        },
        undo: Some(|_| Ok(Instant::now())),
        replaces: Some(true),
    },
    Case {
        name: "partition",
        what: "a primary and the clients on its host are cut off",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&around(VICTIM)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(VICTIM))),
        replaces: Some(true),
    },
    Case {
        name: "partition-replica",
        what: "a replica is cut off",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&around(REPLICA)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(REPLICA))),
        replaces: Some(false),
    },
    Case {
        name: "deaf-cluster",
        what: "packets from a primary to other nodes are lost",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&to_nodes()),
        undo: Some(|deployment| deployment.hosts.lan.mend(&to_nodes())),
        replaces: Some(true),
    },
    Case {
        name: "deaf-replica",
        what: "packets from a primary to its replica are lost",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&[(VICTIM, REPLICA)]),
        undo: Some(|deployment| deployment.hosts.lan.mend(&[(VICTIM, REPLICA)])),
        replaces: Some(false),
    },
    Case {
        name: EARLY,
        what: "like partition, as soon as a new cluster accepts writes",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&around(VICTIM)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(VICTIM))),
        replaces: Some(true),
    },
    Case {
        name: "slow-disk",
        what: "each fsync of a primary takes 80 ms longer, with appendfsync always",
        lines: SYNCS_ALWAYS,
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.hardware.slow_disk(VICTIM, SLOW_SYNC).map(|()| Instant::now()),
        undo: Some(|deployment| deployment.hosts.hardware.mend_disk(VICTIM).map(|()| Instant::now())),
        replaces: Some(false),
    },
    Case {
        name: "clock-jump",
        what: "like partition, and the primary's clock jumps back by an hour, and that of its replica forward",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| {
            let cut = deployment.hosts.lan.cut(&around(VICTIM))?;
            deployment.hosts.jump(VICTIM, PORT, -JUMP)?;
            deployment.hosts.jump(REPLICA, PORT, JUMP).map(|()| cut)
        },
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(VICTIM))),
        replaces: Some(true),
    },
    Case {
        name: "two-faults",
        what: "like partition, and kill -9 of another shard's replica at the same time",
        lines: "",
        node_timeout: SHORT,
        inject: |deployment| {
            deployment.hosts.kill(REPLICA + 1);
            deployment.hosts.lan.cut(&around(VICTIM))
        },
        undo: Some(|deployment| {
            deployment.start_node(REPLICA + 1)?;
            deployment.hosts.lan.mend(&around(VICTIM))
        }),
        replaces: Some(true),
    },
    Case {
        name: "kill-two",
        what: "kill -9 of two of the three primaries, with cluster-vote always",
        lines: ALL_VOTE,
        node_timeout: SHORT,
        inject: |deployment| {
            (0..2).for_each(|host| deployment.hosts.kill(host));
            Ok(Instant::now())
        },
        undo: Some(|deployment| deployment.start_node(1).and_then(|()| start_again(deployment))),
        replaces: Some(true),
    },
    Case {
        name: "partition-two",
        what: "two of the three primaries are cut off together, with cluster-vote always",
        lines: ALL_VOTE,
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&around_both([0, 1])),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around_both([0, 1]))),
        replaces: Some(true),
    },
    Case {
        name: "zone",
        what: "one zone of three is cut off, with cluster-vote always",
        lines: ALL_VOTE,
        node_timeout: SHORT,
        inject: |deployment| deployment.hosts.lan.cut(&around_both(ZONE)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around_both(ZONE))),
        replaces: Some(true),
    },
];

fn start_again(deployment: &mut Deployment) -> Result<Instant, String> {
    let begun = Instant::now();
    deployment.start_node(VICTIM).map(|()| begun)
}

/// Both directions of every cable of a host. The cable to the clients comes first, so that no client gets the
/// acknowledgement of a write that the replicas can't receive any more.
fn around(host: usize) -> Vec<(usize, usize)> {
    (0..HOSTS).rev().filter(|other| *other != host).flat_map(|other| [(host, other), (other, host)]).collect()
}

/// Like [`around`], for two hosts that still reach each other.
fn around_both(hosts: [usize; 2]) -> Vec<(usize, usize)> {
    hosts.into_iter().flat_map(around).filter(|(from, to)| hosts.contains(from) != hosts.contains(to)).collect()
}

fn to_nodes() -> Vec<(usize, usize)> {
    (0..NODES).filter(|host| *host != VICTIM).map(|host| (VICTIM, host)).collect()
}

/// Plays one fault and measures it.
///
/// # Errors
/// The reason if this process can't create namespaces, or the cluster does not reach an expected state.
pub fn run(case: &Case, plan: &Plan) -> Result<Row, String> {
    let node_timeout = plan.node_timeout.unwrap_or(case.node_timeout);
    let mut deployment = Deployment::start(node_timeout, plan.is_durable, case.lines)?;
    if case.name != EARLY {
        deployment.await_voters()?;
    }
    let roaming = start(&deployment, Kind::Roaming, 4);
    let elsewhere = start(&deployment, Kind::Elsewhere, 2);
    let pinned = start(&deployment, Kind::Pinned, 2);
    let apart = start(&deployment, Kind::Apart, 2);
    deployment.hosts.await_that("clients write", || {
        let others = [(&elsewhere, 100), (&pinned, 100), (&apart, 100)];
        roaming.acknowledged() > 200 && others.iter().all(|(clients, least)| clients.acknowledged() > *least)
    })?;
    let struck = Instant::now();
    let hit = (case.inject)(&mut deployment)?;
    let done = Instant::now();
    if case.replaces == Some(true) {
        deployment.hosts.await_that("the replica leads", || deployment.leads(REPLICA))?;
    }
    let promoted = struck.elapsed();
    while done.elapsed() < plan.length && case.undo.is_some() {
        if case.replaces == Some(false) && deployment.leads(REPLICA) {
            return Err(format!("the primary was replaced without need\n{}", deployment.hosts.logs()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    if let Some(undo) = case.undo {
        undo(&mut deployment)?;
    }
    let undone = Instant::now();
    deployment.hosts.await_that("the cluster has recovered", || deployment.is_well())?;
    let healed = undone.elapsed();
    let before = roaming.acknowledged();
    deployment.hosts.await_that("clients write again", || roaming.acknowledged() > before + 100)?;
    let (roaming, elsewhere, pinned, apart) = (roaming.stop(), elsewhere.stop(), pinned.stop(), apart.stop());
    // Each client by itself: the writes of one must not hide that another waits.
    let longest = |clients: &[Written]| clients.iter().map(|client| outage([client], struck)).max().unwrap_or_default();
    let lost =
        |kind: Kind, clients: &[Written]| lost(&deployment, kind, clients).ok_or("no node returns the clients' sets");
    let (lost_roaming, lost_pinned) = (lost(Kind::Roaming, &roaming)?, lost(Kind::Pinned, &pinned)?);
    let lost_elsewhere = lost(Kind::Elsewhere, &elsewhere)?;
    let span = lost_pinned.iter().map(|at| at.saturating_duration_since(hit)).max().unwrap_or_default();
    Ok(Row {
        name: case.name,
        node_timeout,
        outage: outage(&roaming, struck),
        elsewhere: longest(&elsewhere),
        apart: longest(&apart),
        promoted: (case.replaces == Some(true)).then_some(promoted),
        lost: (lost_roaming.len() + lost_elsewhere.len(), lost_pinned.len()),
        lost_for: span,
        overlap: overlap(roaming.iter().chain(&pinned), VICTIM),
        acknowledged: (count(&roaming) + count(&elsewhere), count(&pinned)),
        healed,
    })
}
