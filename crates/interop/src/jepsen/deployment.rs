//! The servers and Sentinels under test, each on a host of its own.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use quorate_client::Reply;
use quorate_stdx::Rng;

use super::Plan;
use super::disk::Disk;
use super::link::Directory;
use super::operator::Operator;
use crate::faults::cluster::formation;
use crate::faults::hosts::Hosts;
use crate::faults::sentinel::{address, field};
use crate::faults::{Lan, text};
use crate::is_redis_installed;

pub(super) const SERVER_PORT: u16 = 6379;
pub(super) const SENTINEL_PORT: u16 = 26379;
/// The name by which the Sentinels know the primary.
pub(super) const NAME: &str = "lists";
/// The deployment must have been whole for this time before the next fault. Otherwise a fault could hit a server whose
/// replicas are linked, but not yet in the sync set. Then the loss of its memory may lose writes.
const SETTLED: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Topology {
    /// A primary and two replicas. The test promotes them, as an operator does.
    Replication,
    /// Three servers and three Sentinels.
    Sentinel,
    /// Three servers and three Sentinels of Redis.
    RedisSentinel,
    /// Two servers, and a Sentinel as the third voter.
    TwoNodes,
    /// A cluster of three shards with two servers each.
    Cluster,
}

impl Topology {
    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    fn servers(self) -> usize {
        match self {
            Topology::Replication | Topology::Sentinel | Topology::RedisSentinel => 3,
            Topology::TwoNodes => 2,
            Topology::Cluster => 6,
        }
    }

    fn sentinels(self) -> usize {
        match self {
            Topology::Replication | Topology::Cluster => 0,
            Topology::Sentinel | Topology::RedisSentinel => 3,
            Topology::TwoNodes => 1,
        }
    }
}

/// The hosts of the servers come first, then those of the Sentinels, then one for clients.
pub(super) struct Deployment {
    pub(super) topology: Topology,
    /// Only servers without Sentinels have one.
    pub(super) operator: Option<Operator>,
    pub(super) hosts: Hosts,
    pub(super) directory: Directory,
    /// The servers' disks; empty if a power-off deletes their data.
    disks: Vec<Disk>,
    /// The program of another server under test.
    other: Option<PathBuf>,
}

impl Deployment {
    /// Starts all processes, and waits until they work together.
    ///
    /// # Errors
    /// The reason if the hosts can't be created, a program is missing, or the deployment does not work within 60 s.
    pub(super) fn start(plan: &Plan, rng: &mut Rng) -> Result<Deployment, String> {
        let topology = plan.topology;
        if topology == Topology::RedisSentinel && !is_redis_installed() {
            return Err("redis-sentinel is not installed; cargo xtask peers installs it".to_owned());
        }
        let (servers, sentinels) = (topology.servers(), topology.sentinels());
        let hosts = Hosts::create(servers + sentinels + 1)?;
        let disks = (0..if plan.has_disks { servers } else { 0 }).map(|_| Disk::create());
        let disks = disks.collect::<Result<Vec<_>, _>>()?;
        let primary = Arc::new(AtomicUsize::new(0));
        let directory = match topology {
            Topology::Replication => Directory::Configured(Arc::clone(&primary)),
            Topology::Cluster => Directory::Nodes(0..servers),
            _ => Directory::Sentinels(servers..servers + sentinels),
        };
        let other = plan.server.clone();
        let mut deployment = Deployment { topology, operator: None, hosts, directory, disks, other };
        for host in deployment.servers() {
            std::fs::create_dir_all(deployment.data(host)).map_err(|error| error.to_string())?;
            deployment.hosts.configure(host, &deployment.server_lines(host))?;
            deployment.start_process(host)?;
            let is_up = || deployment.hosts.ask(host, SERVER_PORT, &["PING"]).and_then(text).is_some();
            deployment.hosts.await_that("a server answers", is_up)?;
        }
        for host in deployment.sentinels() {
            deployment.hosts.configure(host, &deployment.sentinel_lines(host))?;
            deployment.start_process(host)?;
        }
        match topology {
            Topology::Replication => {
                let (lan, at) = (&deployment.hosts.lan, deployment.client_host());
                let operator = Operator::start(lan, at, 0..servers, primary, Rng::new(rng.next_u64()));
                deployment.operator = Some(operator);
            }
            Topology::Cluster => formation::form(&deployment.hosts)?,
            _ => deployment.hosts.await_that("the Sentinels know all others", || deployment.is_discovered())?,
        }
        deployment.await_whole()?;
        Ok(deployment)
    }

    /// The hosts of the servers.
    pub(super) fn servers(&self) -> Range<usize> {
        0..self.topology.servers()
    }

    /// The hosts of the Sentinels.
    pub(super) fn sentinels(&self) -> Range<usize> {
        let first = self.topology.servers();
        first..first + self.topology.sentinels()
    }

    pub(super) fn has_our_sentinels(&self) -> bool {
        self.other.is_none() && matches!(self.topology, Topology::Sentinel | Topology::TwoNodes)
    }

    /// The host on which only clients run.
    pub(super) fn client_host(&self) -> usize {
        self.sentinels().end
    }

    /// The folder with a server's data. Its configuration is elsewhere.
    fn data(&self, host: usize) -> PathBuf {
        self.disks.get(host).map_or_else(|| self.hosts.path().join(format!("data{host}")), Disk::path)
    }

    fn server_lines(&self, host: usize) -> String {
        let mut text = format!(
            "port {SERVER_PORT}\nbind {}\nprotected-mode no\nsave \"\"\ndir {}\nrepl-diskless-sync-delay 0\n\
             repl-ping-replica-period 1\nrepl-timeout 5\n",
            Lan::ip(host),
            self.data(host).display()
        );
        if self.other.is_none() {
            text += "sync-replication yes\n";
        }
        if !self.disks.is_empty() {
            text += "appendonly yes\nappendfsync always\n";
        }
        if self.topology == Topology::Cluster {
            text += "cluster-enabled yes\ncluster-config-file nodes.conf\ncluster-node-timeout 1000\n";
        } else if host > 0 {
            text += &format!("replicaof {} {SERVER_PORT}\n", Lan::ip(0));
        }
        text
    }

    fn sentinel_lines(&self, host: usize) -> String {
        // A Sentinel that starts without an ID abstains from elections for a while, because it may have lost its state.
        format!(
            "port {SENTINEL_PORT}\nbind {}\nprotected-mode no\ndir {}\nsentinel myid {host:040x}\n\
             sentinel monitor {NAME} {} {SERVER_PORT} {}\nsentinel down-after-milliseconds {NAME} 1000\n\
             sentinel failover-timeout {NAME} 3000\n",
            Lan::ip(host),
            self.hosts.directory(),
            Lan::ip(0),
            self.topology.sentinels() / 2 + 1
        )
    }

    /// Starts the process of a host, which does not have to be ready then.
    pub(super) fn start_process(&mut self, host: usize) -> Result<(), String> {
        let is_sentinel = self.sentinels().contains(&host);
        match &self.other {
            _ if is_sentinel && self.topology == Topology::RedisSentinel => {
                self.hosts.launch(host, &["redis-sentinel".into()], &[])
            }
            Some(other) => {
                let options: &[&str] = if is_sentinel { &["--sentinel"] } else { &[] };
                self.hosts.launch(host, &[other.clone().into_os_string()], options)
            }
            None => self.hosts.start(host, if is_sentinel { "sentinel" } else { "server" }),
        }
    }

    /// Removes what a power-off takes from a server's disk. Its process must have ended.
    pub(super) fn lose_power(&self, host: usize) -> Result<(), String> {
        if let Some(disk) = self.disks.get(host) {
            return disk.lose_power();
        }
        let data = self.data(host);
        let entries = std::fs::read_dir(&data).map_err(|error| format!("{}: {error}", data.display()))?;
        for path in entries.flatten().map(|entry| entry.path()) {
            // Without it, a node would be a new one, which an operator has to add.
            if path.file_name().is_some_and(|name| name == "nodes.conf") {
                continue;
            }
            let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.map_err(|error| format!("{}: {error}", path.display()))?;
        }
        Ok(())
    }

    fn info(&self, host: usize, name: &str) -> Option<String> {
        self.hosts.info(host, SERVER_PORT, "replication", name)
    }

    /// The servers that say that they are primaries.
    pub(super) fn primaries(&self) -> Vec<usize> {
        self.servers().filter(|host| self.info(*host, "role").as_deref() == Some("master")).collect()
    }

    fn is_discovered(&self) -> bool {
        let others = [("num-other-sentinels", self.topology.sentinels()), ("num-slaves", self.topology.servers())];
        self.sentinels().all(|host| {
            let knows = |(name, count): &(&str, usize)| {
                let reply = self.hosts.ask(host, SENTINEL_PORT, &["SENTINEL", "MASTER", NAME]);
                reply.and_then(|reply| field(reply, name)) == Some((count - 1).to_string())
            };
            others.iter().all(knows)
        })
    }

    /// Waits until one server leads all others in each shard, everyone agrees on it, and it accepts writes.
    pub(super) fn await_whole(&self) -> Result<(), String> {
        let mut since = None;
        self.hosts.await_that("one server leads all others and takes writes", || {
            // The questions must not take the processor from the servers.
            std::thread::sleep(Duration::from_millis(100));
            if !self.is_whole() || !self.are_all_members() {
                since = None;
                return false;
            }
            since.get_or_insert_with(Instant::now).elapsed() >= SETTLED
        })
    }

    /// Whether all servers are in a sync set. A replica that was silent repeatedly has to wait for that.
    fn are_all_members(&self) -> bool {
        let members = |host| self.info(host, "sync_repl_members")?.parse::<usize>().ok();
        self.other.is_some() || self.primaries().into_iter().filter_map(members).sum::<usize>() == self.servers().len()
    }

    fn is_whole(&self) -> bool {
        if self.topology == Topology::Cluster {
            return formation::is_well(&self.hosts);
        }
        let [primary] = self.primaries()[..] else { return false };
        let ip = Lan::ip(primary);
        let follows = |host: usize| {
            self.info(host, "master_host") == Some(ip.to_string())
                && self.info(host, "master_link_status").as_deref() == Some("up")
        };
        let is_known = match &self.directory {
            Directory::Configured(named) => named.load(Ordering::Relaxed) == primary,
            Directory::Sentinels(hosts) => {
                let words = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME];
                let named = |host| self.hosts.ask(host, SENTINEL_PORT, &words).and_then(|reply| address(&reply));
                // A Sentinel of Redis that ends its failover after a newer one takes the new epoch for its own choice.
                // It disagrees until the next failover.
                let tolerated = usize::from(self.topology == Topology::RedisSentinel);
                hosts.clone().filter(|host| named(*host) != Some(ip)).count() <= tolerated
            }
            Directory::Nodes(_) => true,
        };
        let accepts = || self.hosts.ask(primary, SERVER_PORT, &["SET", "test", "works"]);
        is_known
            && self.servers().filter(|host| *host != primary).all(follows)
            && matches!(accepts(), Some(Reply::Simple(_)))
    }
}
