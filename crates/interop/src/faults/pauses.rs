//! Measures for how long the failure of a host stops the writes of a deployment with `profile store`.
//!
//! Each node that survives has a client at its plain port. These clients have no timeout that could help them: they wait until
//! their gateway answers, or closes the connection.

use std::net::SocketAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_client::Reply;

use super::deployment::{Deployment, Layout, PLAIN_OFFSET, Program, Topology};
use super::fault::{Fault, around};
use super::load::Load;
use super::written::{self, Clients, Written, count, outage};
use crate::router::{Directory, Discovery, Limits, Router};

const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(30) };
/// All keys have this hash tag.
const TAG: &str = "{pause}";
/// The duration of a fault that needs no failover, and the shortest one of any other.
const LENGTH: Duration = Duration::from_millis(1500);
const LONG_SCRIPT: &str = "local ends = os.clock() + 3; while os.clock() < ends do end";

/// A failure to play. Most of them strike the primary that has the clients' keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Failure {
    /// Its host disappears.
    PowerOff,
    /// SIGSTOP.
    Freeze,
    /// All packets from and to its host are lost.
    Partition,
    /// The packets from its host are lost.
    Mute,
    /// The packets to its host are lost.
    Deaf,
    /// All packets from and to the host of a replica are lost.
    SilentReplica,
    /// No fsync ends.
    HungDisk,
    /// A fifth of the packets from and to its host are lost, for 10 s.
    PacketLoss,
    /// Its network threads sleep for 5 s.
    StuckThreads,
    /// It runs a script for 3 s. That must cause no failover.
    LongScript,
    /// Twice as many busy processes as cores run beside all nodes.
    Busy,
    /// Each node has a cgroup that limits its processor time, and shares it with a busy process.
    CpuLimit,
}

#[derive(Debug, Clone, Copy)]
pub struct Trial {
    pub has_three_shards: bool,
    pub round_trip: Duration,
    /// No client writes for this time before the failure. The pause is then that of the first write.
    pub idleness: Duration,
    /// The duration of [`Failure::Busy`] and [`Failure::CpuLimit`].
    pub load_for: Duration,
}

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Pause {
    /// The longest time that any one client had no acknowledged write.
    pub longest: Duration,
    pub failovers: usize,
    /// Requests that got an error or no reply.
    pub errors: usize,
    pub lost: usize,
    pub acknowledged: usize,
}

fn start(trial: &Trial) -> Result<Deployment, String> {
    let topology = if trial.has_three_shards { Topology::StoreShards } else { Topology::Store };
    let layout = Layout::new(topology, Program::under_test(), Duration::from_secs(2));
    let lines = "enable-debug-command yes\n".to_owned();
    let deployment = Deployment::start(Layout { is_durable: true, lines, delay: trial.round_trip / 2, ..layout })?;
    let has_voters = |host| deployment.sync_set(host) == Some((3, if trial.has_three_shards { 5 } else { 3 }));
    let is_ready = || deployment.check_members().is_ok() && deployment.primaries().into_iter().all(has_voters);
    deployment.hosts.await_that("each shard has its members and voters", is_ready)?;
    Ok(deployment)
}

fn key(host: usize) -> String {
    format!("{TAG}{host}")
}

fn start_clients(deployment: &Deployment, hosts: &[usize]) -> Vec<Clients> {
    let start = |host: &usize| {
        let address = deployment.address(*host);
        let gateway =
            Directory::new(Discovery::Pinned, vec![SocketAddr::new(address.ip(), address.port() + PLAIN_OFFSET)]);
        Clients::start(&deployment.hosts.lan, deployment.client_host(), &[key(*host)], || {
            Router::with(gateway.clone().into(), LIMITS)
        })
    };
    hosts.iter().map(start).collect()
}

fn await_writes(deployment: &Deployment, clients: &[Clients]) -> Result<(), String> {
    let before = Vec::from_iter(clients.iter().map(Clients::acknowledged));
    let have_written = || clients.iter().zip(&before).all(|(clients, before)| clients.acknowledged() > before + 10);
    deployment.hosts.await_that("all clients write", have_written)
}

fn owner(deployment: &Deployment) -> Result<usize, String> {
    let has_keys = |host: &usize| matches!(deployment.ask(*host, &["EXISTS", TAG]), Some(Reply::Int(_)));
    deployment.primaries().into_iter().find(has_keys).ok_or_else(|| "no primary has the clients' keys".to_owned())
}

fn failovers(deployment: &Deployment) -> usize {
    deployment
        .servers()
        .into_iter()
        .map(|host| deployment.hosts.log(host).matches("Failover election won").count())
        .sum()
}

fn faults(failure: Failure, victim: usize, clients: usize) -> Vec<Fault> {
    let ends = around(&[victim], clients);
    let one_way = |is_outward: bool| ends.iter().copied().filter(|(from, _)| (*from == victim) == is_outward).collect();
    match failure {
        Failure::PowerOff => vec![Fault::Cut(ends), Fault::Kill(victim)],
        Failure::Freeze => vec![Fault::Pause(victim)],
        Failure::Partition | Failure::SilentReplica => vec![Fault::Cut(ends)],
        Failure::Mute => vec![Fault::Cut(one_way(true))],
        Failure::Deaf => vec![Fault::Cut(one_way(false))],
        Failure::HungDisk => vec![Fault::HungDisk(victim)],
        Failure::PacketLoss => vec![Fault::Lossy(ends, 20)],
        Failure::StuckThreads => vec![Fault::Block(victim)],
        Failure::LongScript | Failure::Busy | Failure::CpuLimit => Vec::new(),
    }
}

/// Waits for as long as a failure lasts beyond the clients' first writes.
fn outlast(deployment: &Deployment, failure: Failure, trial: &Trial, primary: usize) -> Result<(), String> {
    let pids = || deployment.servers().into_iter().filter_map(|host| deployment.hosts.pid(host)).collect::<Vec<_>>();
    match failure {
        Failure::Busy => Load::busy()?.run_for(trial.load_for),
        Failure::CpuLimit => Load::limit(&pids())?.run_for(trial.load_for),
        Failure::LongScript => deployment.say_words(primary, &["EVAL", LONG_SCRIPT, "0"]).map(drop),
        _ => {
            std::thread::sleep(if failure == Failure::PacketLoss { Duration::from_secs(10) } else { LENGTH });
            Ok(())
        }
    }
}

/// Plays one failure, and measures it.
///
/// # Errors
/// The reason if this process can't create namespaces, or the deployment does not recover.
pub fn measure_pause(failure: Failure, trial: &Trial) -> Result<Pause, String> {
    let mut deployment = start(trial)?;
    let primary = owner(&deployment)?;
    let replica = deployment.check_links()?.get(&primary).and_then(|replicas| replicas.first().copied());
    let victim = replica.filter(|_| failure == Failure::SilentReplica).unwrap_or(primary);
    let faults = faults(failure, victim, deployment.client_host());
    let survivors =
        Vec::from_iter(deployment.servers().into_iter().filter(|host| *host != victim || faults.is_empty()));
    let mut clients = start_clients(&deployment, &survivors);
    await_writes(&deployment, &clients)?;
    if !trial.idleness.is_zero() {
        clients.drain(..).for_each(|clients| drop(clients.stop()));
        // The numbers of the next clients begin again, so the present ones must not stand in for lost writes.
        survivors.iter().try_for_each(|host| deployment.say(primary, &format!("DEL {}", key(*host))).map(drop))?;
    }
    // Each run hits another moment between two heartbeats.
    std::thread::sleep(
        trial.idleness
            + Duration::from_millis(500 + u64::from(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos()) % 400),
    );
    let (before, struck) = (failovers(&deployment), Instant::now());
    faults.iter().try_for_each(|fault| fault.cause(&mut deployment).map(drop))?;
    let resumed = clients.is_empty().then(Instant::now);
    if resumed.is_some() {
        clients = start_clients(&deployment, &survivors);
    }
    outlast(&deployment, failure, trial, primary)?;
    await_writes(&deployment, &clients)?;
    let errors = clients.iter().map(Clients::errors).sum();
    let written: Vec<Written> = clients.into_iter().flat_map(Clients::stop).collect();
    faults.iter().try_for_each(|fault| fault.undo(&mut deployment))?;
    let is_whole = || deployment.check_roles().and_then(|_| deployment.check_members()).is_ok();
    deployment.hosts.await_that("the deployment has recovered", is_whole)?;
    let (owner, mut lost) = (owner(&deployment)?, 0);
    for (host, written) in survivors.iter().zip(&written) {
        lost += written::lost(
            written,
            deployment.ask(owner, &["SMEMBERS", &key(*host)]).ok_or("the primary does not answer")?,
        )
        .len();
    }
    let pause = |client: &Written| {
        outage([client], struck).max(resumed.map_or(Duration::ZERO, |at| written::first_after(client, at)))
    };
    let longest = written.iter().map(pause).max().unwrap_or_default();
    Ok(Pause { longest, failovers: failovers(&deployment) - before, errors, lost, acknowledged: count(&written) })
}
