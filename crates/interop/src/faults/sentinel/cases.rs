//! Defines the faults of a deployment with Sentinels, and measures each.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::super::written::{Written, count, outage, overlap};
use super::super::{JUMP, SLOW_SYNC, SYNCS_ALWAYS};
use super::writers::{Kind, lost, start};
use super::{Deployment, HOSTS, Row, SENTINELS, SERVER_PORT, SERVERS};

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// `down-after-milliseconds`.
    pub down_after: Duration,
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
    inject: Action,
    /// Undoes the fault after [`Plan::length`]; `None` if the fault is over at once.
    undo: Option<Action>,
    /// Whether the primary must be replaced; `None` if it may be.
    replaces: Option<bool>,
}

pub const CASES: [Case; 15] = [
    Case {
        name: "kill",
        what: "kill -9 of the primary, which starts again later",
        lines: "",
        inject: |deployment| {
            deployment.hosts.kill(0);
            Ok(Instant::now())
        },
        undo: Some(start_again),
        replaces: Some(true),
    },
    Case {
        name: "restart-empty",
        what: "kill -9 of the primary, which starts again within 0.3 s without data",
        lines: "",
        inject: |deployment| {
            deployment.hosts.kill(0);
            start_again(deployment)
        },
        undo: None,
        replaces: None,
    },
    Case {
        name: "power-off",
        what: "the primary's host disappears, and comes back later",
        lines: "",
        inject: |deployment| {
            let cut = deployment.hosts.lan.cut(&around(0))?;
            deployment.hosts.kill(0);
            Ok(cut)
        },
        undo: Some(|deployment| {
            deployment.hosts.lan.mend(&around(0))?;
            start_again(deployment)
        }),
        replaces: Some(true),
    },
    Case {
        name: "freeze",
        what: "SIGSTOP of the primary, SIGCONT later",
        lines: "",
        inject: |deployment| deployment.hosts.signal(0, Signal::STOP),
        undo: Some(|deployment| deployment.hosts.signal(0, Signal::CONT)),
        replaces: Some(true),
    },
    Case {
        name: "partition",
        what: "the primary and the clients on its host are cut off",
        lines: "",
        inject: |deployment| deployment.hosts.lan.cut(&around(0)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(0))),
        replaces: Some(true),
    },
    Case {
        name: "early",
        what: "like partition, within 3 s after the first start of all Sentinels",
        lines: "",
        inject: |deployment| {
            deployment.renew_sentinels()?;
            deployment.hosts.lan.cut(&around(0))
        },
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(0))),
        replaces: Some(true),
    },
    Case {
        name: "partition-sentinel",
        what: "one Sentinel is cut off",
        lines: "",
        inject: |deployment| deployment.hosts.lan.cut(&around(SERVERS)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(SERVERS))),
        replaces: Some(false),
    },
    Case {
        name: "deaf-sentinels",
        what: "packets from the primary to the Sentinels are lost",
        lines: "",
        inject: |deployment| deployment.hosts.lan.cut(&to_sentinels()),
        undo: Some(|deployment| deployment.hosts.lan.mend(&to_sentinels())),
        replaces: Some(true),
    },
    Case {
        name: "deaf-replicas",
        what: "packets from the primary to its replicas are lost",
        lines: "",
        inject: |deployment| deployment.hosts.lan.cut(&[(0, 1), (0, 2)]),
        undo: Some(|deployment| deployment.hosts.lan.mend(&[(0, 1), (0, 2)])),
        replaces: Some(false),
    },
    Case {
        name: "lossy-sentinels",
        what: "10 % of the packets from the primary to the Sentinels are lost",
        lines: "",
        inject: |deployment| deployment.hosts.lan.add_loss(&to_sentinels(), LOST),
        undo: Some(|deployment| deployment.hosts.lan.remove_loss(&to_sentinels())),
        replaces: Some(false),
    },
    Case {
        name: "lossy-replicas",
        what: "10 % of the packets from the primary to its replicas are lost",
        lines: "",
        inject: |deployment| deployment.hosts.lan.add_loss(&[(0, 1), (0, 2)], LOST),
        undo: Some(|deployment| deployment.hosts.lan.remove_loss(&[(0, 1), (0, 2)])),
        replaces: Some(false),
    },
    Case {
        name: "partition-replica",
        what: "a replica is cut off",
        lines: "",
        inject: |deployment| deployment.hosts.lan.cut(&around(1)),
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(1))),
        replaces: Some(false),
    },
    Case {
        name: "slow-disk",
        what: "each fsync of the primary takes 80 ms longer, with appendfsync always",
        lines: SYNCS_ALWAYS,
        inject: |deployment| deployment.hosts.hardware.slow_disk(0, SLOW_SYNC).map(|()| Instant::now()),
        undo: Some(|deployment| deployment.hosts.hardware.mend_disk(0).map(|()| Instant::now())),
        replaces: Some(false),
    },
    Case {
        name: "clock-jump",
        what: "like partition, and the primary's clock jumps back by an hour, and those of its replicas forward",
        lines: "",
        inject: |deployment| {
            let cut = deployment.hosts.lan.cut(&around(0))?;
            for (host, seconds) in [(0, -JUMP), (1, JUMP), (2, JUMP)] {
                deployment.hosts.jump(host, SERVER_PORT, seconds)?;
            }
            Ok(cut)
        },
        undo: Some(|deployment| deployment.hosts.lan.mend(&around(0))),
        replaces: Some(true),
    },
    Case {
        name: "two-faults",
        what: "like partition, and kill -9 of a replica at the same time",
        lines: "",
        inject: |deployment| {
            deployment.hosts.kill(1);
            deployment.hosts.lan.cut(&around(0))
        },
        undo: Some(|deployment| {
            deployment.start_server(1)?;
            deployment.hosts.lan.mend(&around(0))
        }),
        replaces: Some(true),
    },
];

/// Percentage of the packets that a bad plug loses.
const LOST: u32 = 10;

fn start_again(deployment: &mut Deployment) -> Result<Instant, String> {
    let begun = Instant::now();
    deployment.start_server(0).map(|()| begun)
}

/// Both directions of every cable of a host. The cable to the clients comes first, so that no client gets the
/// acknowledgement of a write that the replicas can't receive any more.
fn around(host: usize) -> Vec<(usize, usize)> {
    (0..HOSTS).rev().filter(|other| *other != host).flat_map(|other| [(host, other), (other, host)]).collect()
}

fn to_sentinels() -> Vec<(usize, usize)> {
    (SERVERS..SERVERS + SENTINELS).map(|sentinel| (0, sentinel)).collect()
}

/// Plays one fault and measures it.
///
/// # Errors
/// The reason if this process can't create namespaces, or the deployment does not reach an expected state.
pub fn run(case: &Case, plan: &Plan) -> Result<Row, String> {
    let mut deployment = Deployment::start(plan, case.lines)?;
    let roaming = start(&deployment, Kind::Roaming, 4);
    let pinned = start(&deployment, Kind::Pinned, 2);
    deployment.hosts.await_that("clients write", || roaming.acknowledged() > 200 && pinned.acknowledged() > 100)?;
    let struck = Instant::now();
    let hit = (case.inject)(&mut deployment)?;
    let done = Instant::now();
    if case.replaces == Some(true) {
        let others = || (0..SENTINELS).all(|index| deployment.named_by(index).is_some_and(|server| server != 0));
        deployment.hosts.await_that("the primary is replaced", others)?;
    }
    let replaced = hit.elapsed();
    while done.elapsed() < plan.length && case.undo.is_some() {
        if case.replaces == Some(false)
            && (0..SENTINELS).any(|index| deployment.named_by(index).is_some_and(|server| server != 0))
        {
            return Err(format!("the primary was replaced without need\n{}", deployment.hosts.logs()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    if let Some(undo) = case.undo {
        undo(&mut deployment)?;
    }
    let undone = Instant::now();
    deployment.hosts.await_that("the deployment has recovered", || deployment.is_healed())?;
    let healed = undone.elapsed();
    let before = roaming.acknowledged();
    deployment.hosts.await_that("clients write again", || roaming.acknowledged() > before + 100)?;
    let (roaming, pinned) = (roaming.stop(), pinned.stop());
    let primary = deployment.named_by(0).ok_or("a Sentinel names no primary")?;
    let lost = |kind: Kind, clients: &[Written]| {
        lost(&deployment, primary, kind, clients).ok_or("the primary does not return the clients' sets")
    };
    let (lost_roaming, lost_pinned) = (lost(Kind::Roaming, &roaming)?, lost(Kind::Pinned, &pinned)?);
    let span = lost_pinned.iter().map(|at| at.saturating_duration_since(hit)).max().unwrap_or_default();
    Ok(Row {
        name: case.name,
        outage: outage(&roaming, struck),
        replaced: (primary != 0).then_some(replaced).filter(|_| case.replaces == Some(true)),
        lost: (lost_roaming.len(), lost_pinned.len()),
        lost_for: span,
        overlap: overlap(roaming.iter().chain(&pinned), 0),
        acknowledged: (count(&roaming), count(&pinned)),
        healed,
    })
}
