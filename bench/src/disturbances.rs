//! The background work of a server that may delay its clients: how to cause it, and how to see that it is over.
//!
//! `stalls.rs` measures the latency meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cases::{Batch, CLIENTS, EVERYSEC, Reply, SET_P16, Walk};
use super::client::Client;
use super::load::Load;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::wait::until;

/// Without this, Redis first waits for more replicas.
const NO_DELAY: &[&str] = &["--repl-diskless-sync-delay", "0"];
/// Defragmentation starts at once, with the most CPU time that it gets by default.
const EAGER_DEFRAG: &[&str] = &["--active-defrag-ignore-bytes", "1mb", "--active-defrag-cycle-min", "25"];
/// Requests for the keys that only a disturbance uses.
const SET_OTHER: &str = "SET $numbered:other:00 $value";
const DEL_OTHER: &str = "DEL $numbered:other:00";
/// Time between two questions whether the work is over. More questions would be a load of their own.
const PROGRESS_CHECKS: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Disturbance {
    /// A new replica gets all keys.
    FullSync,
    Bgsave,
    /// The append-only file is rewritten.
    Rewrite,
    /// Three of four other keys were deleted, and the server moves the rest together.
    Defrag,
    /// As many other keys have all expired.
    Expiry,
    /// The slots move to another node.
    Migration,
}

impl Disturbance {
    /// With their names for `--case`.
    pub(super) const ALL: [(&str, Disturbance); 6] = [
        ("sync", Disturbance::FullSync),
        ("bgsave", Disturbance::Bgsave),
        ("rewrite", Disturbance::Rewrite),
        ("defrag", Disturbance::Defrag),
        ("expiry", Disturbance::Expiry),
        ("migration", Disturbance::Migration),
    ];
}

/// The servers of a disturbance, which can be repeated.
pub(super) struct Scene<'a> {
    launcher: &'a Launcher,
    disturbance: Disturbance,
    keys: u64,
    /// It has the keys.
    pub(super) server: Server,
    /// The new replica, or the node to which the slots move.
    pub(super) other: Option<Server>,
}

impl<'a> Scene<'a> {
    /// Starts a server with `keys` strings.
    pub(super) fn start(launcher: &'a Launcher, kind: Kind, disturbance: Disturbance, keys: u64) -> Result<Scene<'a>> {
        let alone = |extra| launcher.filled(kind, Affinity::Anywhere, extra, keys).map(|server| (server, None));
        let (server, other) = match disturbance {
            Disturbance::FullSync | Disturbance::Bgsave => alone(NO_DELAY)?,
            Disturbance::Rewrite => alone(EVERYSEC)?,
            Disturbance::Defrag => alone(EAGER_DEFRAG)?,
            Disturbance::Expiry => alone(&["--enable-debug-command", "yes"])?,
            Disturbance::Migration => two_nodes(launcher, kind, keys).map(|(first, second)| (first, Some(second)))?,
        };
        Ok(Scene { launcher, disturbance, keys, server, other })
    }

    /// Does what must happen before each repetition, and is no part of the disturbance.
    pub(super) fn prepare(&mut self) -> Result<()> {
        let Scene { server, keys, .. } = &*self;
        match self.disturbance {
            Disturbance::FullSync => {
                self.other = None;
                self.other = Some(self.launcher.start(&Launch::of(self.server.kind, Affinity::LoadCore))?);
            }
            Disturbance::Defrag => {
                // The keys that were left last time lie close together now.
                server.send_to_each(DEL_OTHER, Reply::Integer, *keys, 1)?;
                server.send_to_each(SET_OTHER, Reply::Ok, *keys, 1)?;
                let batch = Batch::new(DEL_OTHER, SET_P16.pipeline, Walk::scattered(*keys));
                Load::connect(&server.endpoint, CLIENTS, batch, Reply::Integer)?.exactly(keys / 4 * 3)?;
            }
            Disturbance::Expiry => {
                server.client()?.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"])?;
                server.send_to_each(&format!("{SET_OTHER} PX 1"), Reply::Ok, *keys, 1)?;
            }
            Disturbance::Bgsave | Disturbance::Rewrite | Disturbance::Migration => {}
        }
        Ok(())
    }

    /// Causes the work, and waits for its end. Returns its duration.
    pub(super) fn disturb(&mut self) -> Result<Duration> {
        let mut client = self.server.client()?;
        match (self.disturbance, &mut self.other) {
            (Disturbance::FullSync, Some(replica)) => {
                let took = follow(replica, &self.server)?;
                ensure!(holds(&mut replica.client()?, self.keys)?, "the replica's link is up, but it lacks keys");
                Ok(took)
            }
            (Disturbance::Bgsave, _) => save(&mut client),
            (Disturbance::Rewrite, _) => {
                persist(&mut client, "BGREWRITEAOF", "aof_rewrite_in_progress", "aof_last_bgrewrite_status")
            }
            (Disturbance::Defrag, _) => defragment(&mut client),
            (Disturbance::Expiry, _) => expire(&mut client, self.keys),
            (Disturbance::Migration, Some(target)) => {
                let took = migrate(&mut client, &mut target.client()?, self.keys)?;
                std::mem::swap(&mut self.server, target);
                Ok(took)
            }
            (Disturbance::FullSync | Disturbance::Migration, None) => unreachable!("they have a second server"),
        }
    }
}

/// Starts a cluster of two primaries. The first has all slots and all keys.
fn two_nodes(launcher: &Launcher, kind: Kind, keys: u64) -> Result<(Server, Server)> {
    let node = || -> Result<(Server, String)> {
        let bus = quorate_stdx::free_port().to_string();
        // A node that has lost its last slot stays a primary, so that the slots can move back.
        let extra = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-allow-replica-migration", "no"];
        Ok((launcher.start(&Launch { extra: &extra, ..Launch::of(kind, Affinity::Anywhere) })?, bus))
    };
    let (first, _) = node()?;
    let (second, bus) = node()?;
    first.client()?.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    first.client()?.call(&["CLUSTER", "MEET", "127.0.0.1", &second.port.to_string(), &bus])?;
    for server in [&first, &second] {
        let mut client = server.client()?;
        until("the nodes form a cluster", PROGRESS_CHECKS, || {
            let info = client.call(&["CLUSTER", "INFO"])?;
            Ok(info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:2"))
        })?;
    }
    first.fill(&SET_P16, keys)?;
    Ok((first, second))
}

/// Makes `replica` follow `primary`. Returns the time until its link is up.
pub(super) fn follow(replica: &Server, primary: &Server) -> Result<Duration> {
    let mut client = replica.client()?;
    let start = Instant::now();
    client.call(&["REPLICAOF", "127.0.0.1", &primary.port.to_string()])?;
    until("the replica's link is up", Duration::from_millis(1), || {
        Ok(client.info("replication", "master_link_status")? == "up")
    })?;
    Ok(start.elapsed())
}

/// Runs one BGSAVE. Returns its duration.
pub(super) fn save(client: &mut Client) -> Result<Duration> {
    persist(client, "BGSAVE", "rdb_bgsave_in_progress", "rdb_last_bgsave_status")
}

/// Runs a command that writes a file in the background. The fields of INFO tell its progress and its result.
fn persist(client: &mut Client, command: &str, progress: &str, status: &str) -> Result<Duration> {
    let start = Instant::now();
    client.call(&[command])?;
    until(&format!("{command} is done"), PROGRESS_CHECKS, || Ok(client.info("persistence", progress)? == "0"))?;
    ensure!(client.info("persistence", status)? == "ok", "{command} failed");
    Ok(start.elapsed())
}

fn defragment(client: &mut Client) -> Result<Duration> {
    let is_running = |client: &mut Client| Ok(client.info("memory", "active_defrag_running")? != "0");
    client.call(&["CONFIG", "SET", "activedefrag", "yes"])?;
    until("defragmentation has begun", PROGRESS_CHECKS, || is_running(client))?;
    let start = Instant::now();
    until("defragmentation is done", PROGRESS_CHECKS, || Ok(!is_running(client)?))?;
    client.call(&["CONFIG", "SET", "activedefrag", "no"])?;
    Ok(start.elapsed())
}

/// Lets the server remove the expired keys, until `keys` keys are left.
fn expire(client: &mut Client, keys: u64) -> Result<Duration> {
    ensure!(holds(client, 2 * keys)?, "keys have expired too early");
    let start = Instant::now();
    client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "1"])?;
    until("the expired keys are gone", PROGRESS_CHECKS, || holds(client, keys))?;
    Ok(start.elapsed())
}

/// Moves all slots but the first: a node that loses all at once becomes a replica. That ends when the source has deleted
/// its keys.
fn migrate(source: &mut Client, target: &mut Client, keys: u64) -> Result<Duration> {
    let id = target.call(&["CLUSTER", "MYID"])?;
    let staying: u64 = source.call(&["CLUSTER", "COUNTKEYSINSLOT", "0"])?.parse()?;
    let start = Instant::now();
    source.call(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "1", "16383", "NODE", &id])?;
    until("the keys have moved", PROGRESS_CHECKS, || Ok(holds(source, staying)? && holds(target, keys - staying)?))?;
    Ok(start.elapsed())
}

/// Whether the server has exactly this many keys.
fn holds(client: &mut Client, keys: u64) -> Result<bool> {
    Ok(client.call(&["DBSIZE"])? == keys.to_string())
}
