//! The fixture for a deployment: it owns the hosts, gives them their addresses, and waits until they agree.
//!
//! Each kind of deployment is a way to found it:
//!
//! | kind | founded by | in |
//! | --- | --- | --- |
//! | a primary with replicas | [`Hosts::replicated`] | this file |
//! | the same under Sentinels | [`Hosts::watched`] | `hosts/sentinels.rs` |
//! | a cluster that an operator forms | [`Hosts::form`], [`Hosts::cluster`], or [`Hosts::join`] for any nodes | `hosts/cluster.rs` |
//! | a cluster that forms by itself | [`Hosts::joined`] | `hosts/joining.rs` |
//! | a store of `quorate init` | [`Hosts::store`], or [`Hosts::init`] | `hosts/store.rs` |
//! | a trial of `quorate up` | [`Hosts::up`] | `hosts/trial.rs` |
//! | a topology with a namespace, a disk and a clock for each host | `Deployment::start` | `harness/deployment.rs` |

mod agreement;
pub mod cluster;
mod joining;
mod questions;
pub mod sentinels;
mod store;
mod trial;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_client::Client;

pub(crate) use self::agreement::Shards;
use self::cluster::Router;
pub use self::store::is_healthy;
use crate::harness::deployment::{Program, Role};
use crate::harness::fault::Fault;
use crate::harness::{Lan, Machines};
use crate::router::{Directory, Discovery};
use crate::signal::signal_all;
use crate::{Crew, Server, Shared, TIMEOUT, await_that, binary, free_port};

/// It derefs to its servers.
///
/// # Panics
/// The functions that found a deployment panic if it does not form. The others panic for a host that they need and that does not run.
pub struct Hosts {
    /// The faults that [`Hosts::mend`] has to undo.
    pub(crate) damage: Vec<Fault>,
    /// The thread of a CPU limit.
    pub(crate) throttle: Crew,
    /// By the number of their host. A killed one keeps its place, its address and its directory.
    pub servers: Vec<Server>,
    pub sentinels: Vec<Server>,
    /// The hosts with machines that should have a process, although a fault may have ended it.
    pub(crate) nodes: BTreeMap<usize, (Role, Program)>,
    /// How clients find the hosts, and log in.
    pub(crate) directory: Shared<Directory>,
    /// The client ports of [`Hosts::replicated`] and [`Hosts::cluster`].
    pub plain_ports: Vec<u16>,
    /// The first three numbers of the addresses in a store.
    pub network: String,
    /// It comes before `place`, because a trial needs its directory until it has ended.
    pub(crate) origin: Origin,
    /// The operator's working directory.
    pub(crate) place: tempfile::TempDir,
    /// `network-threads` of a store.
    pub network_threads: &'static str,
    /// `None` if all hosts are on the loopback interface.
    pub(crate) lan: Option<Arc<Lan>>,
    /// Keeps other tests out of the network.
    _reservation: UdpSocket,
}

/// How a host gets its process.
pub(crate) enum Origin {
    /// The founder has started each one, and a host starts again with the same words.
    Given,
    Joining(joining::Seeds),
    /// `quorate init` has written the directories.
    Store,
    Trial(trial::Trial),
    /// Like `Given`, on machines whose disks and clocks can fail.
    Machines(Machines),
}

/// A loopback network that no other test has. Only one process can bind its last address.
fn reserve_network() -> (String, UdpSocket) {
    const NETWORK_COUNT: u32 = 100 * 250;
    static TRIED: AtomicU32 = AtomicU32::new(0);
    for _ in 0..NETWORK_COUNT {
        // Servers of an ended test may still be stopping, so the next one begins elsewhere.
        let number = (std::process::id() + TRIED.fetch_add(1, Ordering::Relaxed)) % NETWORK_COUNT;
        let network = format!("127.{}.{}", 100 + number / 250, 1 + number % 250);
        if let Ok(reservation) = UdpSocket::bind(format!("{network}.254:6379")) {
            return (network, reservation);
        }
    }
    panic!("no loopback network is free");
}

/// No slow machine makes a request at a client port give up.
const PATIENT: [&str; 2] = ["--plain-wait-limit", "50000"];

/// Founding.
impl Hosts {
    /// Takes over running servers.
    pub fn of(servers: Vec<Server>) -> Hosts {
        let (network, _reservation) = reserve_network();
        let mut directory = Directory::new(Discovery::Pinned, Vec::new());
        directory.names.insert("localhost".to_owned(), Ipv4Addr::LOCALHOST.into());
        Hosts {
            nodes: BTreeMap::new(),
            directory: directory.into(),
            damage: Vec::new(),
            throttle: Crew::default(),
            servers,
            sentinels: Vec::new(),
            plain_ports: Vec::new(),
            network,
            place: tempfile::tempdir().expect("a temporary directory can be created"),
            network_threads: "1",
            origin: Origin::Given,
            lan: None,
            _reservation,
        }
    }

    /// Starts a primary and its replicas, all with client ports. The replicas find it by name.
    pub fn replicated(replicas: usize, options: &[&str]) -> Hosts {
        let plain_ports: Vec<u16> = (0..=replicas).map(|_| free_port()).collect();
        let start = |port: &u16, more: &[&str]| {
            Server::start(&[&["--plain-port", &port.to_string()], &PATIENT, options, more].concat())
        };
        let mut servers = vec![start(&plain_ports[0], &[])];
        let primary = servers[0].port().to_string();
        servers.extend(plain_ports[1..].iter().map(|port| start(port, &["--replicaof", "localhost", &primary])));
        Hosts { plain_ports, ..Hosts::of(servers) }.agreed()
    }

    pub(crate) fn agreed(self) -> Hosts {
        self.await_agreement();
        self
    }
}

/// The processes.
impl Hosts {
    #[track_caller]
    pub fn node(&self, host: usize) -> &Server {
        assert!(self.servers[host].is_started(), "host {host} has no process");
        &self.servers[host]
    }

    /// The servers that the test has started, and not killed.
    pub fn running(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.is_started())
    }

    /// Their numbers.
    pub fn hosts(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|host| self.servers[*host].is_started()).collect()
    }

    /// Starts the server of a host with its files. If it runs, it is killed first.
    pub fn start(&mut self, host: usize) {
        match self.origin {
            Origin::Given => self.servers[host].restart(),
            Origin::Joining(_) => self.start_with(host, ""),
            Origin::Store => self.start_build(host, &binary()),
            Origin::Machines(_) => self.launch(host),
            Origin::Trial(_) => panic!("only quorate chaos starts the hosts of a trial"),
        }
    }

    pub fn start_all(&mut self, hosts: impl IntoIterator<Item = usize>) {
        for host in hosts {
            self.start(host);
        }
    }

    pub fn kill(&mut self, host: usize) {
        if self.servers[host].is_started() {
            self.note(format!("signal KILL {host}; ended {host}"));
        }
        self.servers[host].kill();
    }

    /// Kills the processes of these hosts, as a power failure does. None of them notices the end of another one.
    pub fn kill_together(&mut self, hosts: &[usize]) {
        self.signal_all(hosts, "STOP");
        for host in hosts {
            self.kill(*host);
        }
    }

    /// The same for all that run.
    pub fn kill_all(&mut self) {
        self.kill_together(&self.hosts());
    }

    /// Sends a signal such as `STOP` to a server.
    pub fn signal(&self, host: usize, signal: &str) {
        self.signal_all(&[host], signal);
    }

    /// The same for several at once.
    pub(crate) fn signal_all(&self, hosts: &[usize], signal: &str) {
        for host in hosts {
            self.note(format!("signal {signal} {host}"));
        }
        signal_all(&Vec::from_iter(hosts.iter().map(|host| self.node(*host).pid())), &format!("-{signal}"));
    }

    /// Adds a line to the shell script that repeats the run. Only hosts in namespaces have one.
    pub(crate) fn note(&self, line: impl AsRef<str>) {
        if let Some(lan) = &self.lan {
            lan.journal.note(line);
        }
    }

    /// Like [`Hosts::kill_all`], and starts them again with their files.
    pub fn restart_all(&mut self) {
        let hosts = self.hosts();
        self.kill_together(&hosts);
        self.start_all(hosts);
    }

    /// The namespaces of [`Hosts::apart`], for clients that work while the test starts and kills hosts.
    pub fn lan(&self) -> Arc<Lan> {
        Arc::clone(self.lan.as_ref().expect("the hosts are apart"))
    }

    /// Runs `work` on a host. The sockets, threads and processes that it creates belong to that host.
    pub fn within<R: Send>(&self, host: usize, work: impl FnOnce() -> R + Send) -> R {
        match &self.lan {
            Some(lan) => lan.within(host, work),
            None => work(),
        }
    }
}

/// Requests.
impl Hosts {
    /// Waits until `is_so` is true for every running server.
    #[track_caller]
    pub fn await_all(&self, what: &str, is_so: impl Fn(&Server) -> bool) {
        await_that(what, || self.running().all(&is_so));
    }

    pub fn leads(&self, host: usize) -> bool {
        match self.origin {
            Origin::Store => self.reply_to_role(host).starts_with("master"),
            _ => self.info(host, "INFO replication").get("role") == Some("master"),
        }
    }

    /// The first running host that leads.
    #[track_caller]
    pub fn primary(&self) -> usize {
        self.hosts().into_iter().find(|host| self.leads(*host)).expect("a host leads")
    }

    pub fn id(&self, host: usize) -> String {
        self.node(host).id()
    }

    /// Creates a cluster client that asks this node first.
    pub fn router(&self, host: usize) -> Router {
        self.node(host).router()
    }

    pub fn plain_address(&self, host: usize) -> SocketAddr {
        SocketAddr::new(self.node(host).address().ip(), self.plain_ports[host])
    }

    /// Connects to the client port of a server.
    pub fn connect(&self, host: usize) -> Client {
        Client::connect(self.plain_address(host), TIMEOUT).expect("the client port is open")
    }

    /// A number of INFO on the normal port; 0 if there is no such field.
    pub fn figure(&self, host: usize, name: &str) -> u64 {
        self.node(host).info(name).parse().unwrap_or(0)
    }
}

impl Deref for Hosts {
    type Target = Vec<Server>;

    fn deref(&self) -> &Vec<Server> {
        &self.servers
    }
}

impl DerefMut for Hosts {
    fn deref_mut(&mut self) -> &mut Vec<Server> {
        &mut self.servers
    }
}

impl<'h> IntoIterator for &'h Hosts {
    type Item = &'h Server;
    type IntoIter = std::slice::Iter<'h, Server>;

    fn into_iter(self) -> Self::IntoIter {
        self.servers.iter()
    }
}
