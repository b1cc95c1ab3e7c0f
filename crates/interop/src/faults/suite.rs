//! Plays one case of a fault suite while clients write, and measures what they see.

use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::cases::{Case, EARLY, REPLICA};
use super::deployment::{Deployment, Layout, Program, Role};
use super::fault::Fault;
use super::written::{self, Clients, Written, count, outage, overlap};
use crate::cluster::slot;
use crate::router::{Directory, Discovery, Limits, Router};

/// Connection attempts at a silent host add at most 20 ms to a measured outage.
const LIMITS: Limits = Limits { connect: Duration::from_millis(20), reply: Duration::from_millis(200) };
/// The spare host. In a cluster's suite, it has a separate server.
const APART: usize = 6;

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// `down-after-milliseconds` or `cluster-node-timeout`; `None` for the value of each [`Case`].
    pub timeout: Option<Duration>,
    /// How long a fault lasts before it is undone.
    pub length: Duration,
    /// `sync-replication yes`
    pub is_durable: bool,
}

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
    /// Lost writes that had been acknowledged, of clients that look for the primary and of pinned clients.
    pub lost: (usize, usize),
    /// Time from the fault to the acknowledgement of the last lost write of a pinned client; 0 if none was lost.
    pub lost_for: Duration,
    /// For how long the first primary accepted writes although another server did.
    pub overlap: Duration,
    /// Acknowledged writes of both groups.
    pub acknowledged: (usize, usize),
    /// Time from the end of the fault until every shard had one primary, and all other servers followed.
    pub healed: Duration,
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
        let key = |number: usize| {
            let primary = if self == Kind::Elsewhere { 1 + number } else { 0 };
            let slots = primary * 16384 / 3..(primary + 1) * 16384 / 3;
            let is_there = |key: &String| slots.contains(&usize::from(slot(key.as_bytes())));
            (0..16384).map(|try_| format!("{self:?}:{number}:{try_}")).find(is_there).expect("a third of all keys fits")
        };
        (0..count).map(key).collect()
    }

    fn start(self, deployment: &Deployment) -> Clients {
        let is_cluster = deployment.layout.topology.is_cluster();
        let pinned = |host| Directory::new(Discovery::Pinned, vec![deployment.address(host)]).into();
        let patient = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(1) };
        let host = if self == Kind::Pinned { 0 } else { deployment.client_host() };
        Clients::start(&deployment.hosts.lan, host, &self.keys(is_cluster), || match self {
            Kind::Roaming | Kind::Elsewhere => Router::with(deployment.directory.clone(), LIMITS),
            Kind::Pinned => Router::with(pinned(0), if is_cluster { LIMITS } else { patient }),
            Kind::Apart => Router::with(pinned(APART), LIMITS),
        })
    }

    /// When the writes were acknowledged that the deployment does not have.
    fn lost(self, deployment: &Deployment, clients: &[Written]) -> Result<Vec<Instant>, String> {
        let (primaries, mut lost) = (deployment.primaries(), Vec::new());
        for (key, written) in self.keys(deployment.layout.topology.is_cluster()).iter().zip(clients) {
            let mut replies = primaries.iter().filter_map(|host| deployment.ask(*host, &["SMEMBERS", key]));
            let members = replies.find(|reply| matches!(reply, Reply::Array(_) | Reply::Set(_)));
            lost.extend(written::lost(written, members.ok_or("no primary returns the clients' sets")?));
        }
        Ok(lost)
    }
}

fn start(case: &Case, plan: &Plan) -> Result<Deployment, String> {
    let mut deployment = Deployment::start(Layout {
        is_durable: plan.is_durable,
        lines: format!("enable-debug-command yes\n{}", case.lines),
        spare_hosts: 1,
        ..Layout::new(case.topology, Program::under_test(), plan.timeout.unwrap_or(case.timeout))
    })?;
    if case.is_for_cluster() {
        deployment.nodes.insert(APART, (Role::Separate, deployment.layout.program.clone()));
        deployment.configure(APART, APART, "")?;
        deployment.start_and_await(APART)?;
    } else {
        deployment.hosts.await_that("the Sentinels confirm the primary", || deployment.is_confirmed(0))?;
    }
    if plan.is_durable && !(case.is_for_cluster() && case.name == EARLY) {
        let has_all = |host| deployment.sync_set(host) == Some((if case.is_for_cluster() { 2 } else { 3 }, 5));
        deployment
            .hosts
            .await_that("each shard has five voters", || deployment.primaries().into_iter().all(has_all))?;
    }
    Ok(deployment)
}

/// For each Sentinel, or for the replica in a cluster, whether it says that the first primary was replaced.
fn verdicts(deployment: &Deployment) -> Vec<bool> {
    if deployment.layout.topology.is_cluster() {
        return vec![deployment.leads(REPLICA)];
    }
    deployment.sentinels().into_iter().map(|host| deployment.named_by(host).is_some_and(|server| server != 0)).collect()
}

/// Plays one case and measures it.
///
/// # Errors
/// The reason if this process can't create namespaces, or the deployment does not reach an expected state.
pub fn run(case: &Case, plan: &Plan) -> Result<Row, String> {
    let mut deployment = start(case, plan)?;
    let clients = [Kind::Roaming, Kind::Pinned, Kind::Elsewhere, Kind::Apart].map(|kind| kind.start(&deployment));
    let least: &[usize] = if case.is_for_cluster() { &[200, 100, 100, 100] } else { &[200, 100] };
    let have_written = || clients.iter().zip(least).all(|(clients, least)| clients.acknowledged() > *least);
    deployment.hosts.await_that("clients write", have_written)?;
    let (faults, struck) = ((case.faults)(), Instant::now());
    let times = faults.iter().map(|fault| fault.cause(&mut deployment)).collect::<Result<Vec<_>, _>>()?;
    let hit = times[faults.iter().position(|fault| matches!(fault, Fault::Cut(_))).unwrap_or(0)];
    let done = Instant::now();
    if case.replaces == Some(true) {
        deployment.hosts.await_that("the primary is replaced", || !verdicts(&deployment).contains(&false))?;
    }
    let replaced = hit.elapsed();
    while done.elapsed() < plan.length && faults.iter().any(Fault::lasts) {
        if case.replaces == Some(false) && verdicts(&deployment).contains(&true) {
            return Err(format!("the primary was replaced without need\n{}", deployment.hosts.logs()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    faults.iter().try_for_each(|fault| fault.undo(&mut deployment))?;
    let undone = Instant::now();
    deployment.hosts.await_that("the deployment has recovered", || deployment.check_roles().is_ok())?;
    let healed = undone.elapsed();
    let before = clients[0].acknowledged();
    deployment.hosts.await_that("clients write again", || clients[0].acknowledged() > before + 100)?;
    let [roaming, pinned, elsewhere, apart] = clients.map(Clients::stop);
    // Each client by itself: the writes of one must not hide that another waits.
    let longest = |clients: &[Written]| clients.iter().map(|client| outage([client], struck)).max().unwrap_or_default();
    let lost_roaming =
        Kind::Roaming.lost(&deployment, &roaming)?.len() + Kind::Elsewhere.lost(&deployment, &elsewhere)?.len();
    let lost_pinned = Kind::Pinned.lost(&deployment, &pinned)?;
    Ok(Row {
        name: case.name,
        timeout: deployment.layout.timeout,
        outage: outage(&roaming, struck),
        elsewhere: longest(&elsewhere),
        apart: longest(&apart),
        replaced: (case.replaces == Some(true)).then_some(replaced),
        lost: (lost_roaming, lost_pinned.len()),
        lost_for: lost_pinned.iter().map(|at| at.saturating_duration_since(hit)).max().unwrap_or_default(),
        overlap: overlap(roaming.iter().chain(&pinned), deployment.address(0)),
        acknowledged: (count(&roaming) + count(&elsewhere), count(&pinned)),
        healed,
    })
}
