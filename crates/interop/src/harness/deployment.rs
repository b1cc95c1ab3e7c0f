//! Starts the servers and Sentinels of a topology, each on a host of its own, and sends them requests.
//!
//! The hosts of the servers come first, then those of the Sentinels, then spare ones, then one for clients.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use quorate_client::{Client, Reply};

use super::Lan;
use super::disk::Disk;
use super::fault::Fault;
use super::hardware::Hardware;
use super::journal::quoted;
use crate::cluster::{assemble, shares};
use crate::router::{Directory, Discovery, Limits, text};
use crate::sentinels::NAME;
use crate::{Crew, Process, Shared, binary, is_redis_installed};

pub(crate) const SERVER_PORT: u16 = 6379;
const METRICS_PORT: u16 = 9121;
/// The distance from the normal port of a server to its client port.
pub(crate) const PLAIN_OFFSET: u16 = 21;
/// The distance between the ports of two servers on one machine.
const NEIGHBOUR_OFFSET: u16 = 100;
const SENTINEL_PORT: u16 = 26379;
/// Time limits for questions to a process.
const LIMITS: Limits = Limits::of(Duration::from_secs(5));
/// Maximum time until new Sentinels must be able to handle a fault.
const SENTINELS_START_MAX: Duration = Duration::from_secs(3);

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
    /// Two servers, and a third one that only votes. The test promotes them, as an operator does.
    Witness,
    /// Six nodes that form a cluster with `cluster-join`, and balance it.
    JoinedCluster,
    /// A cluster of a primary, a voting replica and a witness, with `cluster-join`.
    SmallCluster,
    /// Three nodes with `profile store`.
    Store,
    /// Nine such nodes in three shards.
    StoreShards,
    /// Six such nodes in two shards, with two on each machine. The next two also share a machine.
    StorePairs,
}

impl Topology {
    /// The roles of the first hosts.
    fn roles(self) -> Vec<Role> {
        let (servers, others): (usize, &[Role]) = match self {
            Topology::Replication | Topology::Store => (3, &[]),
            Topology::StoreShards => (9, &[]),
            Topology::Sentinel | Topology::RedisSentinel => (3, &[Role::Sentinel; 3]),
            Topology::TwoNodes => (2, &[Role::Sentinel]),
            Topology::Cluster | Topology::JoinedCluster | Topology::StorePairs => (6, &[]),
            Topology::Witness => (2, &[Role::Separate]),
            Topology::SmallCluster => (2, &[Role::Witness]),
        };
        [&vec![Role::Server; servers], others].concat()
    }

    pub(crate) fn discovery(self) -> Discovery {
        match self {
            Topology::Replication | Topology::Witness => Discovery::Configured,
            Topology::Sentinel | Topology::RedisSentinel | Topology::TwoNodes => Discovery::Sentinels,
            Topology::Cluster | Topology::JoinedCluster | Topology::SmallCluster => Discovery::Nodes,
            Topology::Store | Topology::StoreShards | Topology::StorePairs => Discovery::Nodes,
        }
    }

    pub(crate) fn forms_itself(self) -> bool {
        matches!(self, Topology::JoinedCluster | Topology::SmallCluster) || self.has_profile()
    }

    pub fn has_profile(self) -> bool {
        matches!(self, Topology::Store | Topology::StoreShards | Topology::StorePairs)
    }

    pub(crate) fn is_cluster(self) -> bool {
        self.discovery() == Discovery::Nodes
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A primary or a replica.
    Server,
    Sentinel,
    /// A node of a cluster that only votes.
    Witness,
    /// A server that neither has the deployment's data nor belongs to its cluster.
    Separate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Program {
    Quorate(PathBuf),
    /// Redis or Valkey.
    Other(PathBuf),
}

impl Program {
    pub(crate) fn under_test() -> Program {
        Program::Quorate(binary().into())
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) topology: Topology,
    /// The program of all processes, except for the Sentinels of Redis.
    pub(crate) program: Program,
    /// `sync-replication yes`
    pub(crate) is_durable: bool,
    /// Whether servers have disks that survive a power-off. Otherwise a power-off deletes their data.
    pub(crate) has_disks: bool,
    /// Whether processes know each other by host names.
    pub(crate) has_names: bool,
    pub(crate) has_ipv6: bool,
    /// More directives for the servers.
    pub(crate) lines: String,
    /// `down-after-milliseconds`, or `cluster-node-timeout`.
    pub(crate) timeout: Duration,
    pub(crate) failover_timeout: Duration,
    /// The time that each packet between two servers or Sentinels takes.
    pub(crate) delay: Duration,
    /// Hosts without a process at the start.
    pub(crate) spare_hosts: usize,
}

impl Layout {
    pub(crate) fn new(topology: Topology, program: Program, timeout: Duration) -> Layout {
        Layout {
            topology,
            program,
            is_durable: false,
            has_disks: false,
            has_names: false,
            has_ipv6: false,
            lines: String::new(),
            timeout,
            failover_timeout: Duration::from_secs(20),
            delay: Duration::ZERO,
            spare_hosts: 0,
        }
    }
}

pub(crate) struct Deployment {
    pub(crate) layout: Layout,
    /// The hosts that have a process, although a fault may have ended it.
    pub(crate) nodes: BTreeMap<usize, (Role, Program)>,
    /// They end before their hosts and their files.
    pub(super) processes: BTreeMap<usize, Process>,
    pub(crate) lan: Lan,
    pub(crate) hardware: Vec<Hardware>,
    /// The thread of a CPU limit.
    pub(super) throttle: Crew,
    pub(super) place: tempfile::TempDir,
    pub(crate) directory: Shared<Directory>,
    /// The faults that have to be undone.
    pub(crate) damage: Vec<Fault>,
    disks: BTreeMap<usize, Disk>,
}

impl Deployment {
    /// Starts all processes, and waits until they know each other.
    ///
    /// # Errors
    /// The reason if the hosts can't be created, a program is missing, or the deployment does not work within 60 s.
    pub(crate) fn start(layout: Layout) -> Result<Deployment, String> {
        let mut deployment = Deployment::create(layout)?;
        for host in deployment.all() {
            // A Sentinel that starts without an ID abstains from elections for a while, because it may have lost its state.
            let id = (deployment.role(host) == Role::Sentinel).then(|| format!("sentinel myid {host:040x}\n"));
            deployment.configure(host, 0, &id.unwrap_or_default())?;
            deployment.start_and_await(host)?;
        }
        if deployment.layout.topology == Topology::Cluster {
            let first = (deployment.address(0), SERVER_PORT + 10_000);
            let ask = |host, line: &str| deployment.say(host, line).unwrap_or_else(|why| why);
            let wait = |what: &str, holds: &dyn Fn() -> bool| deployment.await_that(what, holds);
            assemble(deployment.servers().len(), &shares(3), first, ask, wait)?;
        }
        let is_ready = || deployment.check_sentinels().and_then(|()| deployment.check_roles()).is_ok();
        deployment.await_that("the servers and Sentinels know each other", is_ready)?;
        Ok(deployment)
    }

    /// Creates the hosts, without processes.
    pub(crate) fn create(layout: Layout) -> Result<Deployment, String> {
        let topology = layout.topology;
        let roles = layout.topology.roles();
        if topology == Topology::RedisSentinel && !is_redis_installed() {
            return Err("redis-sentinel is not installed; cargo xtask peers installs it".to_owned());
        }
        let client_host = roles.len() + layout.spare_hosts;
        let mut lan = Lan::create(client_host + 1)?;
        if topology == Topology::StorePairs {
            let pairs = [(3, 0), (4, 1), (5, 2), (7, 6)].into_iter().filter(|(host, _)| *host < client_host);
            for (host, machine) in pairs {
                lan.share(host, machine);
            }
        }
        if layout.has_ipv6 {
            lan.use_ipv6()?;
        }
        if !layout.delay.is_zero() {
            lan.delay(client_host, layout.delay)?;
        }
        let node = |role| match (topology, role) {
            (Topology::RedisSentinel, Role::Sentinel) => (role, Program::Other("redis-server".into())),
            _ => (role, layout.program.clone()),
        };
        let place = tempfile::tempdir().map_err(|error| error.to_string())?;
        lan.journal.abbreviate(place.path().display(), "$D");
        let deployment = Deployment {
            nodes: roles.into_iter().map(node).enumerate().collect(),
            layout,
            processes: BTreeMap::new(),
            lan,
            hardware: (0..client_host).map(|_| Hardware::create()).collect::<Result<_, _>>()?,
            throttle: Crew::default(),
            place,
            directory: Directory::new(topology.discovery(), Vec::new()).into(),
            damage: Vec::new(),
            disks: BTreeMap::new(),
        };
        deployment.tell_clients(0);
        deployment.publish_names().map(|()| deployment)
    }

    /// Gives a host another address. Its name leads there.
    pub(crate) fn renumber(&mut self, host: usize) -> Result<(), String> {
        self.lan.renumber(host)?;
        self.publish_names()
    }

    /// Gives the clients the present addresses. `primary` counts only if they can't ask for it.
    pub(crate) fn tell_clients(&self, primary: usize) {
        let seeds = match self.layout.topology.discovery() {
            Discovery::Pinned | Discovery::Configured => vec![primary],
            Discovery::Sentinels => self.sentinels(),
            Discovery::Nodes => self.servers(),
        };
        self.directory.lock().seeds = seeds.into_iter().map(|host| self.address(host)).collect();
    }

    pub(crate) fn role(&self, host: usize) -> Role {
        self.nodes.get(&host).map_or(Role::Separate, |(role, _)| *role)
    }

    /// The hosts that have a process.
    pub(crate) fn all(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn servers(&self) -> Vec<usize> {
        self.nodes.keys().copied().filter(|host| self.role(*host) == Role::Server).collect()
    }

    pub(crate) fn sentinels(&self) -> Vec<usize> {
        self.nodes.keys().copied().filter(|host| self.role(*host) == Role::Sentinel).collect()
    }

    /// The host on which only clients run.
    pub(crate) fn client_host(&self) -> usize {
        self.lan.size() - 1
    }

    /// Runs `work` on that host.
    pub(crate) fn as_client<R: Send>(&self, work: impl FnOnce() -> R + Send) -> Result<R, String> {
        self.lan.within(self.client_host(), work)
    }

    pub(crate) fn address(&self, host: usize) -> SocketAddr {
        let port = if self.role(host) == Role::Sentinel { SENTINEL_PORT } else { SERVER_PORT };
        SocketAddr::new(self.lan.address(host), port + self.port_offset(host))
    }

    /// The address of a server's client port.
    pub(crate) fn plain_address(&self, host: usize) -> SocketAddr {
        SocketAddr::new(self.address(host).ip(), self.address(host).port() + PLAIN_OFFSET)
    }

    /// The address at which a store's host serves its metrics.
    pub(crate) fn metrics_address(&self, host: usize) -> SocketAddr {
        SocketAddr::new(self.address(host).ip(), METRICS_PORT + self.port_offset(host))
    }

    fn port_offset(&self, host: usize) -> u16 {
        if self.lan.machine(host) == host { 0 } else { NEIGHBOUR_OFFSET }
    }

    /// How configuration files name a host.
    pub(crate) fn name(&self, host: usize) -> String {
        if self.layout.has_names { host_name(host) } else { self.address(host).ip().to_string() }
    }

    /// How tools name a process: HOST:PORT.
    pub(crate) fn endpoint(&self, host: usize) -> String {
        let address = self.address(host);
        if self.layout.has_names { format!("{}:{}", host_name(host), address.port()) } else { address.to_string() }
    }

    /// The same for several processes, with spaces between them.
    pub(crate) fn endpoints(&self, hosts: &[usize]) -> String {
        Vec::from_iter(hosts.iter().map(|host| self.endpoint(*host))).join(" ")
    }

    /// The directory with a process's data. Its configuration is elsewhere.
    pub(crate) fn data(&self, host: usize) -> PathBuf {
        self.disks.get(&host).map_or_else(|| self.path().join(format!("data{host}")), Disk::path)
    }

    /// Creates the directory and the configuration of a process that joins `primary`. The file ends with `lines`.
    pub(crate) fn configure(&mut self, host: usize, primary: usize, lines: &str) -> Result<(), String> {
        if self.layout.has_disks && self.role(host) == Role::Server && !self.disks.contains_key(&host) {
            self.disks.insert(host, Disk::create()?);
            self.lan.journal.abbreviate(self.data(host).display(), &format!("$D/data{host}"));
            self.note(format!("disk {host}"));
        }
        self.note(format!("mkdir -p data{host}"));
        std::fs::create_dir_all(self.data(host)).map_err(|error| error.to_string())?;
        let own = self.address(host);
        let directory = self.data(host);
        let layout = &self.layout;
        let mut text =
            format!("port {}\nbind {}\nprotected-mode no\ndir {}\n", own.port(), own.ip(), directory.display());
        let leader = self.name(primary);
        let timeout = layout.timeout.as_millis();
        match self.role(host) {
            Role::Separate => text += "save \"\"\n",
            Role::Sentinel => {
                let quorum = self.sentinels().len() / 2 + 1;
                let failover = layout.failover_timeout.as_millis();
                text += if layout.has_names { "sentinel resolve-hostnames yes\n" } else { "" };
                text += &format!(
                    "sentinel monitor {NAME} {leader} {SERVER_PORT} {quorum}\n\
                     sentinel down-after-milliseconds {NAME} {timeout}\nsentinel failover-timeout {NAME} {failover}\n"
                );
            }
            Role::Server | Role::Witness => {
                text += if layout.is_durable { "save \"\"\nsync-replication yes\n" } else { "save \"\"\n" };
                if layout.topology.is_cluster() {
                    text += &format!("cluster-enabled yes\ncluster-node-timeout {timeout}\n");
                } else if host != primary {
                    text += &format!("replicaof {leader} {SERVER_PORT}\n");
                }
                text += &(self.lines_of_voters(host) + &layout.lines);
            }
        }
        text += lines;
        self.note(format!("cat > host{host}.conf <<END\n{text}END"));
        std::fs::write(self.file(host), text).map_err(|error| error.to_string())
    }

    /// The directives that name the other members of a topology with a witness, or with `cluster-join`, and its profile.
    fn lines_of_voters(&self, host: usize) -> String {
        let seeds = self.endpoints(&Vec::from_iter(self.all().into_iter().take(3)));
        let join = format!("cluster-join {seeds}\ncluster-replicas 1\ncluster-balance yes\ncluster-shards");
        let profile = |shards| {
            let plain = self.plain_address(host).port();
            let metrics = self.metrics_address(host);
            format!(
                "profile store\ncluster-join {seeds}\ncluster-shards {shards}\nplain-port {plain}\n\
                 metrics-port {}\nmetrics-bind {}\n",
                metrics.port(),
                metrics.ip()
            )
        };
        match (self.layout.topology, self.role(host)) {
            (Topology::Store, _) => profile(1),
            (Topology::StorePairs, _) => profile(2),
            (Topology::StoreShards, _) => profile(3),
            (Topology::Witness, _) => format!("sync-witnesses {}\n", self.endpoint(2)),
            (Topology::JoinedCluster, _) => format!("{join} 3\n"),
            (Topology::SmallCluster, Role::Witness) => format!("{join} 1\ncluster-vote witness\n"),
            (Topology::SmallCluster, _) => format!("{join} 1\ncluster-vote always\n"),
            _ => String::new(),
        }
    }

    /// Starts the process of a host, which does not have to be ready then.
    pub(crate) fn start_process(&mut self, host: usize) -> Result<(), String> {
        match self.nodes.get(&host).cloned().ok_or("the host has no process")? {
            (Role::Sentinel, Program::Quorate(path)) => self.launch(host, &[path.into(), "sentinel".into()], &[]),
            (_, Program::Quorate(path)) => self.launch(host, &[path.into(), "server".into()], &[]),
            (Role::Sentinel, Program::Other(path)) => self.launch(host, &[path.into()], &["--sentinel"]),
            (_, Program::Other(path)) => self.launch(host, &[path.into()], &[]),
        }
    }

    pub(crate) fn start_processes(&mut self, hosts: &[usize]) -> Result<(), String> {
        for host in hosts {
            self.start_process(*host)?;
        }
        Ok(())
    }

    pub(crate) fn start_and_await(&mut self, host: usize) -> Result<(), String> {
        self.start_process(host)?;
        self.await_that("a process answers", || self.ask(host, &["PING"]).is_some())
    }

    /// Replaces all Sentinels by new ones, and waits until all of these take part in elections. Without an ID, each
    /// first has to hear from all others, because it may have lost a vote.
    pub(super) fn renew_sentinels(&mut self) -> Result<(), String> {
        let sentinels = self.sentinels();
        for host in &sentinels {
            self.kill(*host);
        }
        let begun = Instant::now();
        for host in &sentinels {
            self.configure(*host, 0, "").and_then(|()| self.start_process(*host))?;
        }
        let can_vote = |host: &usize| {
            self.say(*host, &format!("SENTINEL CKQUORUM {NAME}")).is_ok_and(|told| told.starts_with("OK 3 usable"))
        };
        let are_ready = || sentinels.iter().all(can_vote) && self.check_sentinels().is_ok() && self.is_confirmed(0);
        self.await_that("the new Sentinels guard the primary", are_ready)?;
        let time = begun.elapsed();
        if time > SENTINELS_START_MAX {
            Err(format!("new Sentinels need {time:?} to guard the primary"))
        } else {
            Ok(())
        }
    }

    /// Removes what a power-off takes from a server's disk. Its process must have ended.
    pub(super) fn lose_power(&self, host: usize) -> Result<(), String> {
        self.note(format!("# Left out: the disk of host {host} loses what was not synced."));
        // Without nodes.conf, a node would be a new one, which an operator has to add.
        self.disks.get(&host).map_or_else(|| self.remove_files(host, |name| name != "nodes.conf"), Disk::lose_power)
    }

    pub(super) fn set_disk_full(&self, host: usize, is_full: bool) -> Result<(), String> {
        let command = if is_full { "cat /dev/zero >" } else { "rm" };
        self.note(format!("{command} data{host}/filler"));
        self.disks.get(&host).ok_or("the server has no disk of its own")?.set_full(is_full)
    }

    /// Removes the entries of a server's directory whose names are chosen.
    pub(crate) fn remove_files(&self, host: usize, is_chosen: impl Fn(&str) -> bool) -> Result<(), String> {
        let data = self.data(host);
        let entries = std::fs::read_dir(&data).map_err(|error| format!("{}: {error}", data.display()))?;
        for entry in entries.flatten().filter(|entry| is_chosen(&entry.file_name().to_string_lossy())) {
            let path = entry.path();
            self.note(format!("rm -rf {}", path.display()));
            let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.map_err(|error| format!("{}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// Connects to a process from its own host, which no partition prevents. `None` if it does not answer.
    pub(crate) fn with_client<R: Send>(
        &self,
        host: usize,
        work: impl FnOnce(&mut Client) -> io::Result<R> + Send,
    ) -> Option<R> {
        let directory = self.directory.get();
        let address = self.address(host);
        let connect = if self.role(host) == Role::Sentinel { Directory::connect_sentinel } else { Directory::connect };
        self.lan.within(host, || work(&mut connect(&directory, address, LIMITS)?)).ok()?.ok()
    }

    pub(crate) fn ask(&self, host: usize, words: &[&str]) -> Option<Reply> {
        self.with_client(host, |client| client.call(words))
    }

    /// Sends the words of `line`, and returns the text of the reply, or the error.
    pub(crate) fn say(&self, host: usize, line: &str) -> Result<String, String> {
        self.say_words(host, &line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn say_words(&self, host: usize, words: &[&str]) -> Result<String, String> {
        let reply = self.ask(host, words).ok_or_else(|| format!("host {host} does not answer"))?;
        match reply.error() {
            Some(error) => Err(format!("host {host} answers {} with {error}", words.join(" "))),
            None => Ok(text(reply).unwrap_or_default()),
        }
    }

    /// Like [`Deployment::say`], for a command that changes something. It gets an entry in the journal.
    pub(crate) fn order(&self, host: usize, line: &str) -> Result<(), String> {
        self.order_words(host, &line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn order_words(&self, host: usize, words: &[&str]) -> Result<(), String> {
        self.note(format!("{} {}", self.cli(host), quoted(words)));
        self.say_words(host, words).map(drop)
    }

    /// How the journal's commands to a process begin.
    pub(crate) fn cli(&self, host: usize) -> String {
        format!("{} {host}", if self.role(host) == Role::Sentinel { "sentinel" } else { "cli" })
    }
}

pub(super) fn host_name(host: usize) -> String {
    format!("n{host}.test")
}
