//! Founds a topology on [`Hosts`] with machines of their own: writes the configuration of each process, and sends it requests.
//!
//! The hosts of the servers come first, then those of the Sentinels, then spare ones, then one for clients.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;

use super::Lan;
use super::journal::quoted;
use crate::cluster::{assemble, shares};
use crate::router::{Directory, Discovery};
use crate::sentinels::NAME;
use crate::{Hosts, await_that, is_redis_installed};

pub(crate) const SERVER_PORT: u16 = 6379;
const METRICS_PORT: u16 = 9121;
/// The distance from the normal port of a server to its client port.
pub(crate) const PLAIN_OFFSET: u16 = 21;
/// The distance between the ports of two servers on one machine.
const NEIGHBOUR_OFFSET: u16 = 100;
const SENTINEL_PORT: u16 = 26379;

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
        Program::Quorate(crate::binary().into())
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

/// It derefs to its hosts, which run the processes and suffer the faults.
pub(crate) struct Deployment {
    hosts: Hosts,
    pub(crate) layout: Layout,
}

impl Deployment {
    /// Starts all processes, and waits until they know each other.
    pub(crate) fn start(layout: Layout) -> Result<Deployment, String> {
        let mut deployment = Deployment::create(layout)?;
        for host in deployment.all() {
            // A Sentinel that starts without an ID abstains from elections for a while, because it may have lost its state.
            let id = (deployment.role(host) == Role::Sentinel).then(|| format!("sentinel myid {host:040x}\n"));
            deployment.write_config(host, 0, &id.unwrap_or_default());
            deployment.start_and_await(host);
        }
        if deployment.layout.topology == Topology::Cluster {
            let first = (deployment.address(0), SERVER_PORT + 10_000);
            let ask = |host, line: &str| deployment.say(host, line).unwrap_or_else(|why| why);
            assemble(deployment.servers().len(), &shares(3), first, ask);
        }
        deployment.await_agreement();
        Ok(deployment)
    }

    /// Creates the hosts, without processes.
    ///
    /// # Errors
    /// The reason if the hosts can't be created, or a program is missing.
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
        let mut hosts = Hosts::on_machines(lan, layout.has_names);
        hosts.nodes = roles.into_iter().map(node).enumerate().collect();
        hosts.directory = Directory::new(topology.discovery(), Vec::new()).into();
        let deployment = Deployment { hosts, layout };
        deployment.tell_clients(0);
        deployment.publish_names();
        Ok(deployment)
    }

    /// Gives a host another address. Its name leads there.
    pub(crate) fn renumber(&mut self, host: usize) -> Result<(), String> {
        self.lan.as_mut().and_then(Arc::get_mut).expect("no client holds the network").renumber(host)?;
        self.publish_names();
        Ok(())
    }

    /// Gives the present addresses of all names to the clients, and to the file that programs see as `/etc/hosts`.
    fn publish_names(&self) {
        let names = BTreeMap::from_iter((0..self.len()).map(|host| (host_name(host), self.address(host).ip())));
        // All versions have the same length, and replace each other in place. So a reader never finds the file empty.
        let text: String = names.iter().map(|(name, ip)| format!("{ip:<20} {name}\n")).collect();
        self.note(format!("printf '%s\\n' {} > hosts", quoted(names.iter().map(|(name, ip)| format!("{ip} {name}")))));
        self.directory.lock().names = names;
        let file = File::options().create(true).write(true).truncate(false).open(self.path("hosts"));
        file.and_then(|mut file| file.write_all(text.as_bytes())).expect("the file can be written");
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

    /// The hosts that have a process.
    pub(crate) fn all(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// The host on which only clients run.
    pub(crate) fn client_host(&self) -> usize {
        self.len() - 1
    }

    /// Runs `work` on that host.
    pub(crate) fn as_client<R: Send>(&self, work: impl FnOnce() -> R + Send) -> R {
        self.within(self.client_host(), work)
    }

    pub(crate) fn address(&self, host: usize) -> SocketAddr {
        let port = if self.role(host) == Role::Sentinel { SENTINEL_PORT } else { SERVER_PORT };
        SocketAddr::new(self.lan().address(host), port + self.port_offset(host))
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
        if self.lan().machine(host) == host { 0 } else { NEIGHBOUR_OFFSET }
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

    /// The configuration file of a host's process.
    pub(crate) fn file(&self, host: usize) -> PathBuf {
        self.path(&format!("host{host}.conf"))
    }

    /// Creates the directory and the configuration of a process that joins `primary`. The file ends with `lines`.
    pub(crate) fn write_config(&mut self, host: usize, primary: usize, lines: &str) {
        if self.layout.has_disks && self.role(host) == Role::Server {
            self.add_disk(host);
        }
        self.note(format!("mkdir -p data{host}"));
        fs::create_dir_all(self[host].directory()).expect("the directory can be created");
        let own = self.address(host);
        let directory = self[host].directory();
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
        fs::write(self.file(host), text).expect("the file can be written");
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

    /// Gives a host the address and the command of its role, from its next start on.
    pub(crate) fn install(&mut self, host: usize) {
        let file = self.file(host).into();
        let argv: Vec<OsString> = match self.nodes[&host].clone() {
            (Role::Sentinel, Program::Quorate(path)) => vec![path.into(), "sentinel".into(), file],
            (_, Program::Quorate(path)) => vec![path.into(), "server".into(), file],
            (Role::Sentinel, Program::Other(path)) => vec![path.into(), file, "--sentinel".into()],
            (_, Program::Other(path)) => vec![path.into(), file],
        };
        self.hosts[host].argv = argv;
        self.hosts[host].address = self.address(host);
    }

    /// Starts processes, which don't have to be ready then.
    pub(crate) fn start_processes(&mut self, hosts: &[usize]) {
        for host in hosts {
            self.install(*host);
            self.launch(*host);
        }
    }

    pub(crate) fn start_and_await(&mut self, host: usize) {
        self.start_processes(&[host]);
        await_that("a process answers", || self.call(host, &["PING"]).is_some());
    }

    /// Checks that all servers are in a sync set if writes are durable. A replica that was silent repeatedly has to wait for that.
    pub(crate) fn check_sync_sets(&self) -> Result<(), String> {
        let members = |host| self.info(host, "INFO replication").number("sync_repl_members");
        let count = || self.primaries().into_iter().filter_map(members).sum::<i64>();
        match self.layout.is_durable.then(count).filter(|count| *count != self.servers().len() as i64) {
            Some(count) => Err(format!("{count} of {} servers are in a sync set", self.servers().len())),
            None => Ok(()),
        }
    }

    /// Like [`Hosts::say`], for a command that changes something. It gets an entry in the journal.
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

impl Deref for Deployment {
    type Target = Hosts;

    fn deref(&self) -> &Hosts {
        &self.hosts
    }
}

impl DerefMut for Deployment {
    fn deref_mut(&mut self) -> &mut Hosts {
        &mut self.hosts
    }
}

fn host_name(host: usize) -> String {
    format!("n{host}.test")
}
