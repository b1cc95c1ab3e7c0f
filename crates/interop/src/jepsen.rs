//! Proves durable writes (`sync-replication yes`) as Jepsen tests Redis: clients append to lists and read them while
//! servers fail, and the history has to be strictly serializable.
//!
//! Each server has a host of its own, which is a network namespace (`faults/deployment.rs`).
//! `operator.rs` promotes servers where no Sentinel does. `workload.rs` has the clients,
//! which reach the primary through `link.rs`, and move units between accounts in `transfer.rs`.
//! `nemesis.rs` causes the faults. `history.rs` stores the results of all
//! requests. `serializable.rs` and `second_opinion.rs` judge them, and know nothing about the servers.
//! docs/jepsen.md is the manual.

mod history;
mod link;
mod nemesis;
mod operator;
mod second_opinion;
mod serializable;
mod transfer;
mod workload;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_stdx::Rng;

pub use nemesis::Fault;
pub use serializable::{Anomaly, Report};
pub use transfer::Mistake;

use self::history::{Outcome, Step};
use self::operator::Operator;
use self::workload::Clients;
pub use crate::faults::Topology;
use crate::faults::deployment::{Deployment, Layout, Program};
use crate::router::Discovery;

/// The `plain-port` of each server, which has a host of its own.
const PLAIN_PORT: u16 = crate::faults::deployment::SERVER_PORT + crate::faults::deployment::PLAIN_OFFSET;

#[derive(Debug, Clone)]
pub struct Plan {
    pub topology: Topology,
    /// How long faults are played.
    pub length: Duration,
    /// Transactions per second, of all clients together.
    pub rate: u64,
    /// The faults to choose from.
    pub faults: Vec<Fault>,
    /// The program of another server to test, without durable writes; `None` for Quorate.
    pub server: Option<PathBuf>,
    /// Whether servers have disks that survive a power-off, and an append-only file with `appendfsync always`.
    /// Otherwise a power-off deletes a server's data.
    pub has_disks: bool,
    /// Whether clients use the plain ports of a cluster, with transactions over all shards.
    pub spans: bool,
    /// A mistake of the clients, which shows that the checks can fail.
    pub planted: Option<Mistake>,
    /// Whether the folder with configuration files and logs remains.
    pub keeps_folder: bool,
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
    pub trouble: Option<String>,
    /// The file with the history.
    pub history: PathBuf,
    /// The folder with configuration files and logs, if it remains.
    pub folder: Option<PathBuf>,
}

impl Run {
    pub fn is_good(&self) -> bool {
        self.report.is_clean() && self.second_opinion.is_empty() && self.audits.wrong == 0 && self.trouble.is_none()
    }

    /// Explains the anomalies, and lists the faults.
    pub fn details(&self) -> String {
        let mut text: String = self.report.explanations().collect();
        text += &self.faults.iter().map(|fault| format!("{fault}\n")).collect::<String>();
        text += &self.trouble.as_ref().map_or_else(String::new, |why| format!("{why}\n"));
        text + &format!("history: {}\n", self.history.display())
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ok, fail, info] = self.counts;
        let (all, faults) = (ok + fail + info, self.faults.len());
        write!(f, "{all} operations, {ok} ok, {fail} fail, {info} info, {faults} faults: {}", self.report)?;
        match self.second_opinion.is_empty() {
            true => f.write_str("; adya: valid")?,
            false => write!(f, "; adya: {}", self.second_opinion.join(", "))?,
        }
        if self.audits.count > 0 {
            write!(f, "; {}", self.audits)?;
        }
        f.write_str(if self.trouble.is_some() { "; NOT RECOVERED" } else { "" })
    }
}

/// Plays one run. The seed determines the choice of the requests and faults, but not their timing.
///
/// # Errors
/// The reason if the deployment does not start, or the history can't be stored.
pub fn run(plan: &Plan, seed: u64) -> Result<Run, String> {
    if plan.faults.contains(&Fault::PowerOffAll) && !plan.has_disks {
        return Err("power-off-all needs --disks: without them, no server would have any data afterwards".to_owned());
    }
    if plan.faults.contains(&Fault::Migration) && plan.topology != Topology::Cluster {
        return Err("migration needs --topology cluster".to_owned());
    }
    if plan.spans && (!plan.topology.is_cluster() || plan.server.is_some()) {
        return Err("--plain needs a cluster, and a server of Quorate".to_owned());
    }
    if plan.planted.is_some() && !plan.spans {
        return Err("--plant needs --plain".to_owned());
    }
    let mut rng = Rng::new(seed);
    let mut deployment = Deployment::start(layout(plan))?;
    let operator =
        (plan.topology.discovery() == Discovery::Configured).then(|| Operator::start(&deployment, rng.next_u64()));
    nemesis::await_whole(&deployment)?;
    let clients = Clients::start(&deployment, plan, rng.next_u64());
    let mut faults = Vec::new();
    let played = nemesis::play(&mut deployment, operator.as_ref(), &plan.faults, plan.length, &mut rng, &mut faults);
    let (history, audits, read) = clients.finish(&deployment);
    let file = file(&format!("{}-{seed}.json", plan.topology.name()))?;
    history::write(&history, &file).map_err(|error| format!("{}: {error}", file.display()))?;
    let count = |outcome| history.iter().filter(|one| one.outcome == outcome).count();
    let is_append = |step: &Step| matches!(step, Step::Append { .. });
    // A run without data would prove nothing.
    let has_data = history.iter().any(|one| one.outcome == Outcome::Ok && one.steps.iter().any(is_append));
    let written = if has_data { Ok(()) } else { Err("no client could append to a list".to_owned()) };
    let folder = plan.keeps_folder.then(|| deployment.hosts.path().to_owned());
    if folder.is_some() {
        deployment.hosts.keep_directory();
    }
    drop((operator, deployment));
    let stored = std::fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(Run {
        counts: [Outcome::Ok, Outcome::Fail, Outcome::Info].map(count),
        audits,
        faults,
        report: serializable::check(&history),
        second_opinion: second_opinion::anomalies(&stored)?,
        trouble: played.and(read).and(written).err(),
        history: file,
        folder,
    })
}

fn layout(plan: &Plan) -> Layout {
    let disks = if plan.has_disks { "appendonly yes\nappendfsync always\n" } else { "" };
    let plain = if plan.spans { format!("plain-port {PLAIN_PORT}\n") } else { String::new() };
    let program = plan.server.clone().map_or_else(Program::under_test, Program::Other);
    Layout {
        is_durable: plan.server.is_none(),
        has_disks: plan.has_disks,
        lines: format!("repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\nrepl-timeout 5\n{disks}{plain}"),
        failover_timeout: Duration::from_secs(3),
        ..Layout::new(plan.topology, program, Duration::from_secs(if plan.topology.has_profile() { 2 } else { 1 }))
    }
}

/// A file below `target/jepsen`.
fn file(name: &str) -> Result<PathBuf, String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/jepsen");
    std::fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let folder = folder.canonicalize().map_err(|error| error.to_string())?;
    Ok(folder.join(name))
}
