//! `cargo xtask jepsen`: proves durable writes (`sync-replication yes`) as Jepsen tests Redis. Clients append to lists and read
//! them while servers fail, and the history has to be strictly serializable.
//!
//! `operator.rs` promotes servers where no Sentinel does. `workload.rs` has the clients,
//! which reach the primary through `link.rs`, and move units between accounts in `transfer.rs`.
//! `nemesis.rs` causes the faults. `history.rs` stores the results of all
//! requests. `serializable.rs` and `second_opinion.rs` judge them, and know nothing about the servers.
//! docs/internals/jepsen.md is the manual.

mod history;
mod link;
mod nemesis;
mod operator;
mod second_opinion;
mod serializable;
mod transfer;
mod workload;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_stdx::Rng;

use self::history::{Outcome, Step};
use self::nemesis::{Kind, Nemesis};
use self::operator::Operator;
pub use self::serializable::{Anomaly, Report};
use self::transfer::Mistake;
use self::workload::Clients;
use crate::harness::deployment::{Deployment, Layout, PLAIN_OFFSET, Program, SERVER_PORT};
use crate::harness::runs::{Score, Verdict, directory, name, play_all, seconds};
use crate::harness::{Topology, are_possible};
use crate::router::Discovery;

/// The `plain-port` of each server, which has a host of its own.
const PLAIN_PORT: u16 = SERVER_PORT + PLAIN_OFFSET;

/// Append to lists and read them while servers fail, and check that the history is strictly serializable. Each server
/// gets a temporary network namespace, which needs root.
#[derive(clap::Parser)]
pub struct Options {
    /// Servers and Sentinels to test.
    #[arg(long, value_parser = topologies(), default_value = "sentinel")]
    topology: Topology,
    /// Duration of the faults in each run, in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "60")]
    length: Duration,
    /// Most transactions per second, of all clients together.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Number of runs.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Seed of the first run. Each other run has the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Faults to play (default: all that the other options allow).
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Use `appendfsync always`, and keep fsynced data in a power-off. Otherwise a power-off deletes the server's data.
    #[arg(long = "disks")]
    has_disks: bool,
    /// Program of another server, such as valkey-server. It is tested without durable writes.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Use the client ports of a cluster, with transactions and transfers over all shards.
    #[arg(long = "plain", conflicts_with = "server")]
    spans: bool,
    /// Let the clients of --plain make this mistake, to see that the run fails.
    #[arg(long = "plant", value_name = "MISTAKE", requires = "spans")]
    planted: Option<Mistake>,
    /// Keep the directory with configuration files and logs.
    #[arg(long = "keep")]
    keeps_directory: bool,
}

/// The other topologies are those of the operator days.
fn topologies() -> impl TypedValueParser<Value = Topology> {
    let names = ["replication", "sentinel", "redis-sentinel", "two-nodes", "cluster", "store", "store-shards"];
    PossibleValuesParser::new(names).try_map(|name| Topology::from_str(&name, false))
}

/// The result of a run.
#[derive(Debug)]
pub struct Run {
    /// Transactions that took effect, that did not, and that have an unknown outcome.
    pub counts: [usize; 3],
    pub audits: transfer::Audits,
    /// A line for each fault.
    pub faults: Vec<String>,
    pub report: Report,
    /// The anomalies that the crate `adya` finds.
    pub second_opinion: Vec<String>,
    /// The reason if the deployment did not recover.
    trouble: Option<String>,
    /// The file with the history.
    history: PathBuf,
    /// The directory with configuration files and logs, if it remains.
    directory: Option<PathBuf>,
}

impl Run {
    pub fn is_good(&self) -> bool {
        self.report.is_clean() && self.second_opinion.is_empty() && self.audits.wrong == 0 && self.trouble.is_none()
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ok, fail, info] = self.counts;
        let all = ok + fail + info;
        let faults = self.faults.len();
        write!(f, "{all} operations, {ok} ok, {fail} fail, {info} info, {faults} faults: {}", self.report)?;
        match self.second_opinion.is_empty() {
            true => f.write_str("; adya: valid")?,
            false => write!(f, "; adya: {}", self.second_opinion.join(", "))?,
        }
        if self.audits.count > 0 {
            write!(f, "; {}", self.audits)?;
        }
        if let Some(why) = &self.trouble {
            write!(f, "; NOT RECOVERED\n{why}")?;
        }
        if !self.is_good() {
            let anomalies = self.report.explanations().collect::<String>();
            let faults = self.faults.join("\n");
            write!(f, "\n{anomalies}{faults}\nhistory: {}", self.history.display())?;
        }
        if let Some(directory) = &self.directory {
            write!(f, "\nconfiguration files and logs: {}", directory.display())?;
        }
        Ok(())
    }
}

impl Options {
    /// # Errors
    /// This process can't create hosts.
    pub fn run(self) -> Result<Score, String> {
        if !are_possible() {
            return Err("the Jepsen test needs network namespaces".to_owned());
        }
        let seeds = self.seed..self.seed.saturating_add(self.runs);
        let runs = seeds.map(|seed| (format!("{}, seed {seed}", name(self.topology)), seed));
        let judge = |run: Run| Verdict { is_good: run.is_good(), text: run.to_string(), result: () };
        let (_, score) = play_all(self.jobs, runs, |seed| self.play(seed).map(judge));
        Ok(score)
    }

    /// The kinds of faults to play.
    fn kinds(&self) -> Result<Vec<Kind>, String> {
        let obstacle = |kind: &Kind| match kind {
            Kind::PowerOffAll if !self.has_disks => {
                Some("power-off-all needs --disks: without them, no server would have any data afterwards")
            }
            Kind::Migration if self.topology != Topology::Cluster => Some("migration needs --topology cluster"),
            _ => None,
        };
        if self.faults.is_empty() {
            return Ok(Kind::value_variants().iter().copied().filter(|kind| obstacle(kind).is_none()).collect());
        }
        self.faults.iter().find_map(obstacle).map_or_else(|| Ok(self.faults.clone()), |why| Err(why.to_owned()))
    }

    /// Plays one run. The seed determines the choice of the requests and faults, but not their timing.
    ///
    /// # Errors
    /// The reason if the options don't fit together, the deployment does not start, or the history can't be stored.
    pub fn play(&self, seed: u64) -> Result<Run, String> {
        let kinds = self.kinds()?;
        let mut rng = Rng::new(seed);
        if self.spans && !self.topology.is_cluster() {
            return Err("--plain needs a cluster".to_owned());
        }
        let mut deployment = Deployment::start(self.layout(seed))?;
        let needs_operator = self.topology.discovery() == Discovery::Configured;
        let operator = needs_operator.then(|| Operator::start(&deployment, rng.next_u64()));
        nemesis::await_whole(&deployment)?;
        let clients = Clients::start(&deployment, self, rng.next_u64());
        let mut faults = Vec::new();
        let mut nemesis = Nemesis { deployment: &mut deployment, operator: operator.as_ref(), rng };
        let played = nemesis.play(&kinds, self.length, &mut faults);
        let (history, audits, read) = clients.finish(&deployment);
        let file = directory(None, "jepsen")?.join(format!("{}-{seed}.json", name(self.topology)));
        let stored = history::json(&history);
        std::fs::write(&file, &stored).map_err(|error| format!("{}: {error}", file.display()))?;
        let count = |outcome| history.iter().filter(|one| one.outcome == outcome).count();
        let is_append = |step: &Step| matches!(step, Step::Append { .. });
        // A run without data would prove nothing.
        let has_data = history.iter().any(|one| one.outcome == Outcome::Ok && one.steps.iter().any(is_append));
        let written = if has_data { Ok(()) } else { Err("no client could append to a list".to_owned()) };
        deployment.place.disable_cleanup(self.keeps_directory);
        let directory = self.keeps_directory.then(|| deployment.place().to_owned());
        drop((operator, deployment));
        Ok(Run {
            counts: [Outcome::Ok, Outcome::Fail, Outcome::Info].map(count),
            audits,
            faults,
            report: serializable::check(&history),
            second_opinion: second_opinion::anomalies(&stored)?,
            trouble: played.and(read).and(written).err(),
            history: file,
            directory,
        })
    }

    fn layout(&self, seed: u64) -> Layout {
        let disks = if self.has_disks { "appendonly yes\nappendfsync always\n" } else { "" };
        let order = if seed % 2 == 1 || self.topology.has_profile() { "causal" } else { "connection" };
        let plain = format!("plain-port {PLAIN_PORT}\nplain-pipeline-order {order}\n");
        let plain = if self.spans { plain } else { String::new() };
        let program = self.server.clone().map_or_else(Program::under_test, Program::Other);
        Layout {
            is_durable: self.server.is_none(),
            has_disks: self.has_disks,
            lines: format!("repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\nrepl-timeout 5\n{disks}{plain}"),
            failover_timeout: Duration::from_secs(3),
            ..Layout::new(self.topology, program, Duration::from_secs(if self.topology.has_profile() { 2 } else { 1 }))
        }
    }
}
