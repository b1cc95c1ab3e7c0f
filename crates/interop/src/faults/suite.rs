//! Plays one case of a fault suite while clients write, and measures what they see.

use std::time::{Duration, Instant};

use super::cases::{Case, EARLY, REPLICA};
use crate::await_that;
use crate::harness::deployment::{Deployment, Layout, Program, Role};
use crate::harness::fault::Fault;
use crate::router::{Directory, Discovery, Limits};
use crate::sentinels::NAME;
use crate::writers::ledger::{Write, outage};
use crate::writers::{Pace, Plan, Writers, overlap};

/// Connection attempts at a silent host add at most 20 ms to a measured outage.
const LIMITS: Limits = Limits { connect: Duration::from_millis(20), reply: Duration::from_millis(200) };
pub(super) const PACE: Pace = Pace::Pause(Duration::from_millis(5));
/// The spare host. In a cluster's suite, it has a separate server.
const APART: usize = 6;
/// Maximum time until new Sentinels must be able to handle a fault.
const SENTINELS_START_MAX: Duration = Duration::from_secs(3);

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Row {
    pub name: &'static str,
    pub timeout: Duration,
    /// The longest time without an acknowledged write of any roaming client.
    pub outage: Duration,
    /// In a cluster, the longest time that one client had no acknowledged write to a slot of another primary.
    pub elsewhere: Duration,
    /// The same for a server outside the cluster. This much delay came from the machine itself.
    pub apart: Duration,
    /// Time from the fault until the replica led, or all Sentinels named it; `None` if the fault does not require that.
    pub replaced: Option<Duration>,
    /// Lost writes that had been acknowledged.
    pub lost: WriteCounts,
    /// Time from the fault to the acknowledgement of the last lost write of a pinned client; 0 if none was lost.
    pub lost_for: Duration,
    /// For how long the first primary accepted writes although another server did.
    pub overlap: Duration,
    pub acknowledged: WriteCounts,
    /// Time from the end of the fault until every shard had one primary, and all other servers followed.
    pub healed: Duration,
}

/// A number of writes for each group of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteCounts {
    /// Of the clients that look for the primary.
    pub roaming: usize,
    /// Of the clients that stay with one server.
    pub pinned: usize,
}

impl WriteCounts {
    pub fn total(self) -> usize {
        self.roaming + self.pinned
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A client on a host of its own, which writes to the first primary's slots.
    Roaming,
    /// A client on the first primary's host, which writes only to that server.
    Pinned,
    /// A client like the roaming ones, which writes to the slots of the other primaries of a cluster.
    Elsewhere,
    /// A client of a server outside the cluster.
    Apart,
}

impl Kind {
    /// The key of each client of this kind.
    fn keys(self, is_cluster: bool) -> Vec<String> {
        let count = match self {
            Kind::Roaming => 4,
            Kind::Elsewhere | Kind::Apart if !is_cluster => 0,
            _ => 2,
        };
        // The three primaries own these hash tags.
        let tags = if self == Kind::Elsewhere { ["{c}", "{a}"] } else { ["{b}"; 2] };
        (0..count).map(|number| format!("{}{self:?}:{number}", tags[number % 2])).collect()
    }

    fn start(self, deployment: &Deployment) -> Writers {
        let is_cluster = deployment.layout.topology.is_cluster();
        let pinned = |host| Directory::new(Discovery::Pinned, vec![deployment.address(host)]).into();
        let patient = Limits::of(Duration::from_secs(1));
        let host = if self == Kind::Pinned { 0 } else { deployment.client_host() };
        let (directory, limits) = match self {
            Kind::Roaming | Kind::Elsewhere => (deployment.directory.clone(), LIMITS),
            Kind::Pinned => (pinned(0), if is_cluster { LIMITS } else { patient }),
            Kind::Apart => (pinned(APART), LIMITS),
        };
        let plan = |key| Plan { limits, pace: PACE, ..Plan::new(directory.clone(), key) };
        deployment.within(host, || Writers::start(self.keys(is_cluster).into_iter().map(plan)))
    }
}

/// The writes that no primary has.
pub(super) fn lost(clients: &mut Writers, deployment: &Deployment) -> Result<Vec<Write>, String> {
    let primaries = deployment.primaries();
    clients.lost_by(|key| {
        primaries
            .iter()
            .filter_map(|host| deployment.call(*host, &["SMEMBERS", key]))
            .find(|reply| reply.error().is_none())
    })
}

fn start(case: &Case, is_durable: bool) -> Result<Deployment, String> {
    let mut deployment = Deployment::start(Layout {
        is_durable,
        lines: format!("enable-debug-command yes\n{}", case.lines),
        spare_hosts: 1,
        ..Layout::new(case.topology, Program::under_test(), case.timeout)
    })?;
    if case.is_for_cluster() {
        deployment.nodes.insert(APART, (Role::Separate, Program::under_test()));
        deployment.write_config(APART, APART, "");
        deployment.start_and_await(APART);
    } else {
        await_that("the Sentinels confirm the primary", || deployment.is_confirmed(0));
    }
    if is_durable && !(case.is_for_cluster() && case.name == EARLY) {
        let has_all = |host| deployment.sync_set(host) == Some((if case.is_for_cluster() { 2 } else { 3 }, 5));
        await_that("all shards have five voters", || deployment.primaries().into_iter().all(has_all));
    }
    Ok(deployment)
}

/// Replaces all Sentinels by new ones, and waits until all of these take part in elections. Without an ID, each
/// first has to hear from all others, because it may have lost a vote.
fn renew_sentinels(deployment: &mut Deployment) {
    let sentinels = deployment.sentinels();
    deployment.kill_together(&sentinels);
    let begun = Instant::now();
    for host in &sentinels {
        deployment.write_config(*host, 0, "");
    }
    deployment.start_processes(&sentinels);
    let can_vote = |host: &usize| {
        deployment.say(*host, &format!("SENTINEL CKQUORUM {NAME}")).is_ok_and(|told| told.starts_with("OK 3 usable"))
    };
    await_that("the new Sentinels guard the primary", || {
        sentinels.iter().all(can_vote) && deployment.check_agreement().is_ok() && deployment.is_confirmed(0)
    });
    let time = begun.elapsed();
    assert!(time <= SENTINELS_START_MAX, "new Sentinels need {time:?} to guard the primary");
}

/// For each Sentinel, or for the replica in a cluster, whether it says that the first primary was replaced.
fn verdicts(deployment: &Deployment) -> Vec<bool> {
    if deployment.layout.topology.is_cluster() {
        return vec![deployment.leads(REPLICA)];
    }
    deployment.sentinels().into_iter().map(|host| deployment.named_by(host).is_some_and(|server| server != 0)).collect()
}

impl Case {
    /// Plays the case and measures it. A fault that is undone later lasts for `length`.
    ///
    /// # Errors
    /// The reason if this process can't create namespaces, or no primary returns a client's set.
    pub fn play(&self, length: Duration, is_durable: bool) -> Result<Row, String> {
        let mut deployment = start(self, is_durable)?;
        let mut clients =
            [Kind::Roaming, Kind::Pinned, Kind::Elsewhere, Kind::Apart].map(|kind| kind.start(&deployment));
        await_that("clients write", || clients.iter().all(|group| group.have_written(50)));
        let faults = (self.faults)();
        let struck = Instant::now();
        if self.name == EARLY && !self.is_for_cluster() {
            renew_sentinels(&mut deployment);
        }
        let times = Vec::from_iter(faults.iter().map(|fault| deployment.cause_timed(fault)));
        let hit = times[faults.iter().position(|fault| matches!(fault, Fault::Cut(_))).unwrap_or(0)];
        let done = Instant::now();
        if self.replaces == Some(true) {
            await_that("the primary is replaced", || !verdicts(&deployment).contains(&false));
        }
        let replaced = hit.elapsed();
        while done.elapsed() < length && !deployment.damage.is_empty() {
            let is_needless = self.replaces == Some(false) && verdicts(&deployment).contains(&true);
            assert!(!is_needless, "the primary was replaced without need");
            std::thread::sleep(Duration::from_millis(100));
        }
        deployment.mend_noticed();
        let undone = Instant::now();
        await_that("the deployment has recovered", || deployment.check_roles().is_ok());
        let healed = undone.elapsed();
        clients[0].await_more(25);
        for group in &mut clients {
            group.finish();
        }
        let [mut roaming, mut pinned, mut elsewhere, apart] = clients;
        let lost_roaming = lost(&mut roaming, &deployment)?.len() + lost(&mut elsewhere, &deployment)?.len();
        let lost_pinned = lost(&mut pinned, &deployment)?;
        Ok(Row {
            name: self.name,
            timeout: self.timeout,
            outage: outage(&roaming.writes(), struck),
            elsewhere: elsewhere.longest_wait(struck),
            apart: apart.longest_wait(struck),
            replaced: (self.replaces == Some(true)).then_some(replaced),
            lost: WriteCounts { roaming: lost_roaming, pinned: lost_pinned.len() },
            lost_for: lost_pinned.iter().map(|write| write.at.saturating_duration_since(hit)).max().unwrap_or_default(),
            overlap: overlap(&[roaming.writes(), pinned.writes()].concat(), deployment.address(0)),
            acknowledged: WriteCounts {
                roaming: roaming.acknowledged() + elsewhere.acknowledged(),
                pinned: pinned.acknowledged(),
            },
            healed,
        })
    }
}
