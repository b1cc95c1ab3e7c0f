//! Measures the CPU time that an attached replica adds to each write at its primary, and the time that it takes itself.
//!
//! Two servers of each kind serve the same SETs in turn. One is alone, and the other has a replica on the load generator's core.
//! The next round only begins when the replica has caught up.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cases::{CLIENTS, SET_P16};
use super::disturbances::follow;
use super::load::{Bounds, Load};
use super::options::Effort;
use super::pauses::take_memory_back;
use super::proc;
use super::progress;
use super::report::{Figure, Unit};
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stalls::{filled, until};
use super::stats::Samples;

/// A replica that shares its core with the load generator may fall behind. The primary must not drop it for that.
pub(super) const LONG_TIMEOUTS: &[&str] =
    &["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0", "--repl-timeout", "600"];

struct Primary {
    server: Server,
    replica: Option<Server>,
    load: Load,
    cpu: Vec<f64>,
    replica_cpu: Vec<f64>,
}

pub(super) fn cost(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let mut alone = Figure::new("CPU per SET at pipeline 16, alone".to_owned(), Unit::Nanos);
    let mut attached = Figure::new("CPU per SET at pipeline 16, with a replica".to_owned(), Unit::Nanos);
    let mut ratio = Figure::new("with a replica / alone".to_owned(), Unit::Times);
    let mut applied = Figure::new("CPU of the replica per SET".to_owned(), Unit::Nanos);
    let mut pairs = Vec::new();
    for &kind in kinds {
        pairs.push((
            kind,
            [Primary::start(launcher, kind, effort, false)?, Primary::start(launcher, kind, effort, true)?],
        ));
    }
    for round in 0..effort.rounds {
        progress::show(&format!("replica round {}/{}", round + 1, effort.rounds));
        for (kind, pair) in &mut pairs {
            // The first server finds other caches than the second one, so the order changes in each round.
            pair.rotate_left(round % 2);
            for primary in &mut *pair {
                primary.round(effort).with_context(|| format!("replica of {}", kind.name()))?;
            }
            pair.rotate_left(round % 2);
        }
    }
    progress::clear();
    for (kind, pair) in pairs {
        applied.push(kind, pair[1].replica_cpu.iter().copied().collect());
        let [without, with] = pair.map(|primary| primary.cpu.into_iter().collect::<Samples>());
        ratio.push(kind, with.over(&without));
        alone.push(kind, without);
        attached.push(kind, with);
    }
    Ok(vec![alone, attached, ratio, applied])
}

impl Primary {
    fn start(launcher: &Launcher, kind: Kind, effort: &Effort, with_replica: bool) -> Result<Primary> {
        let server = filled(launcher, kind, Affinity::ServerCore, LONG_TIMEOUTS, effort.keys)?;
        let replica = match with_replica {
            true => {
                let replica =
                    launcher.start(&Launch { extra: LONG_TIMEOUTS, ..Launch::of(kind, Affinity::LoadCore) })?;
                follow(&replica, &server)?;
                Some(replica)
            }
            false => None,
        };
        let load =
            Load::connect(&server.endpoint, CLIENTS, SET_P16.pipeline, SET_P16.batch(effort.keys), SET_P16.reply)?;
        let primary = Primary { server, replica, load, cpu: Vec::new(), replica_cpu: Vec::new() };
        primary.each(Server::pause)?;
        Ok(primary)
    }

    fn round(&mut self, effort: &Effort) -> Result<()> {
        self.each(Server::resume)?;
        take_memory_back()?;
        let bounds = Bounds { warmup: effort.warmup, window: effort.window, requests: u64::MAX };
        let (pid, answered) = (self.server.pid(), self.load.answered());
        let before = self.replica.as_ref().map(|replica| proc::cpu(replica.pid())).transpose()?.unwrap_or_default();
        self.cpu.push(self.load.measure(bounds, || proc::cpu(pid))?.cpu_nanos_per_request());
        if let Some(replica) = &self.replica {
            caught_up(&self.server, replica)?;
            let used = proc::cpu(replica.pid())?.saturating_sub(before);
            self.replica_cpu.push(used.as_nanos() as f64 / (self.load.answered() - answered) as f64);
        }
        self.each(Server::pause)
    }

    fn each(&self, act: fn(&Server) -> Result<()>) -> Result<()> {
        act(&self.server)?;
        self.replica.as_ref().map_or(Ok(()), act)
    }
}

pub(super) fn caught_up(primary: &Server, replica: &Server) -> Result<()> {
    let (mut primary, mut replica) = (primary.client()?, replica.client()?);
    until("the replica has caught up", Duration::from_millis(10), || {
        ensure!(replica.info("replication", "master_link_status")? == "up", "the replica lost its link");
        let written: u64 = primary.info("replication", "master_repl_offset")?.parse()?;
        let applied: u64 = replica.info("replication", "slave_repl_offset")?.parse()?;
        Ok(applied >= written)
    })
}
