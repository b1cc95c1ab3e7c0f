//! Measures for how long the failure of a host stops the writes of a deployment with `profile store`.
//!
//! Each node that survives has a client at its client port. These clients have no timeout that could help them: they wait until
//! their gateway answers, or closes the connection.

use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_client::Reply;

use super::load::Load;
use super::suite::{PACE, lost};
use super::table::pause_table;
use crate::await_that;
use crate::harness::deployment::{Deployment, Layout, Program, Topology};
use crate::harness::fault::{Fault, around};
use crate::harness::runs::{Score, Verdict, name, play_all, seconds};
use crate::router::{Directory, Discovery, Limits};
use crate::writers::{Plan, Writers};

const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(30) };
/// All keys have this hash tag.
const TAG: &str = "{pause}";
/// The duration of a fault that needs no failover, and the shortest one of any other.
const FAULT_LENGTH: Duration = Duration::from_millis(1500);
const FAILOVER: &str = "Failover election won";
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

#[derive(clap::Parser)]
pub struct Trial {
    /// Failures to play.
    #[arg(default_values = ["power-off", "freeze", "partition", "mute", "deaf", "silent-replica", "hung-disk"])]
    failures: Vec<Failure>,
    /// Use nine nodes in three shards, and not three nodes in one.
    #[arg(long = "three-shards")]
    has_three_shards: bool,
    /// Round trip between two hosts, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 0)]
    round_trip: u64,
    /// Let no client write for this time before the failure. The pause is then that of the first write.
    #[arg(long = "idle", value_name = "SECONDS", value_parser = seconds, default_value = "0")]
    idleness: Duration,
    /// Duration of busy and cpu-limit, in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "1200")]
    load_for: Duration,
    /// Number of runs of each failure.
    #[arg(long, default_value_t = 10)]
    runs: usize,
    /// Number of runs at the same time. Too many of them starve each other.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Pause {
    pub failure: Failure,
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
    let delay = Duration::from_millis(trial.round_trip) / 2;
    let deployment = Deployment::start(Layout { is_durable: true, lines, delay, ..layout })?;
    let has_voters = |host| deployment.sync_set(host) == Some((3, if trial.has_three_shards { 5 } else { 3 }));
    let is_ready = || deployment.check_sync_sets().is_ok() && deployment.primaries().into_iter().all(has_voters);
    await_that("each shard has its members and voters", is_ready);
    Ok(deployment)
}

/// Starts a client for the client port of each of these hosts.
fn start_clients(deployment: &Deployment, hosts: &[usize]) -> Writers {
    let plan = |host: &usize| {
        let gateway = Directory::new(Discovery::Pinned, vec![deployment.plain_address(*host)]);
        Plan { limits: LIMITS, pace: PACE, ..Plan::new(gateway, format!("{TAG}{host}")) }
    };
    deployment.as_client(|| Writers::start(hosts.iter().map(plan)))
}

fn owner(deployment: &Deployment) -> Result<usize, String> {
    let has_keys = |host: &usize| matches!(deployment.call(*host, &["EXISTS", TAG]), Some(Reply::Int(_)));
    deployment.primaries().into_iter().find(has_keys).ok_or_else(|| "no primary has the clients' keys".to_owned())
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
    let pids = || Vec::from_iter(deployment.running().map(crate::Server::pid));
    match failure {
        Failure::Busy => Load::busy().run_for(trial.load_for),
        Failure::CpuLimit => Load::limit(&pids())?.run_for(trial.load_for),
        Failure::LongScript => deployment.say_words(primary, &["EVAL", LONG_SCRIPT, "0"]).map(drop),
        _ => {
            std::thread::sleep(if failure == Failure::PacketLoss { Duration::from_secs(10) } else { FAULT_LENGTH });
            Ok(())
        }
    }
}

impl Trial {
    /// Plays the failures, and prints the table.
    pub(super) fn run(&self) -> Score {
        let runs_of =
            |&failure| (1..=self.runs).map(move |number| (format!("{}, run {number}", name(failure)), failure));
        let judge = |pause: Pause| Verdict { is_good: pause.lost == 0, text: format!("{pause:?}"), result: pause };
        let runs = self.failures.iter().flat_map(runs_of);
        let (pauses, score) = play_all(self.jobs, runs, |failure| self.play(failure).map(judge));
        println!("{}", pause_table(&pauses));
        score
    }

    /// Plays one failure, and measures it.
    ///
    /// # Errors
    /// The reason if this process can't create namespaces, or a request fails.
    pub fn play(&self, failure: Failure) -> Result<Pause, String> {
        let mut deployment = start(self)?;
        let primary = owner(&deployment)?;
        let replica = deployment.check_links()?.get(&primary).and_then(|replicas| replicas.first().copied());
        let victim = replica.filter(|_| failure == Failure::SilentReplica).unwrap_or(primary);
        let faults = faults(failure, victim, deployment.client_host());
        let survivors =
            Vec::from_iter(deployment.servers().into_iter().filter(|host| *host != victim || faults.is_empty()));
        let mut clients = start_clients(&deployment, &survivors);
        clients.await_more(10);
        if !self.idleness.is_zero() {
            // The numbers of the next clients begin again, so the present ones must not stand in for lost writes.
            clients.finish();
            for host in &survivors {
                deployment.say(primary, &format!("DEL {TAG}{host}"))?;
            }
        }
        // Each run hits another moment between two heartbeats.
        let phase = u64::from(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos()) % 400;
        std::thread::sleep(self.idleness + Duration::from_millis(500 + phase));
        let before = deployment.count_in_logs(FAILOVER);
        let mut since = Instant::now();
        deployment.cause_all(faults);
        if !self.idleness.is_zero() {
            since = Instant::now();
            clients = start_clients(&deployment, &survivors);
        }
        outlast(&deployment, failure, self, primary)?;
        clients.await_more(10);
        clients.finish();
        deployment.mend_noticed();
        deployment.await_agreement();
        await_that("the sync sets are whole", || deployment.check_sync_sets().is_ok());
        Ok(Pause {
            failure,
            longest: clients.longest_wait(since),
            failovers: deployment.count_in_logs(FAILOVER) - before,
            errors: clients.take_notices().values().sum(),
            lost: lost(&mut clients, &deployment)?.len(),
            acknowledged: clients.acknowledged(),
        })
    }
}
