//! Starts three servers for each shard on loopback addresses, with the certificates and the password of `quorate init`.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_stdx::free_port;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::Client;
use crate::server::{Kind, Launcher};
use crate::transport::Endpoint;
use crate::wait::until;
use crate::{proc, workspace};

/// Number of hosts of each shard.
const COPIES: u8 = 3;
/// A hash tag of each shard of a peer's cluster. Its first hosts are their primaries.
pub(crate) const SHARD_TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
const SLOT_COUNT: usize = 16384;
const CLIENT_PORT: u16 = 6379;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The working directory of all processes. It has the output of `quorate init` in `shop`.
pub(crate) struct Directory {
    place: TempDir,
    quorate: PathBuf,
    password: String,
}

impl Directory {
    fn write(quorate: &Path, hosts: &[IpAddr]) -> Result<Directory> {
        let place = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let mut init = Command::new(quorate);
        init.args(["init", "shop", "--hosts"]).args(hosts.iter().map(IpAddr::to_string)).current_dir(&place);
        workspace::output(&mut init)?;
        let password = fs::read_to_string(place.path().join("shop/password"))?.trim().to_owned();
        Ok(Directory { place, quorate: quorate.to_owned(), password })
    }

    pub(crate) fn run(&self, program: &Path, words: &str) -> Result<Process> {
        let mut command = Command::new(program);
        command.args(words.split_whitespace()).current_dir(&self.place).stdout(Stdio::null());
        Ok(Process(command.spawn()?))
    }

    /// A port with the TLS of this deployment.
    pub(crate) fn endpoint(&self, host: IpAddr, port: u16) -> Result<Endpoint> {
        Endpoint::certified(host, port, &self.place.path().join("shop/ca.crt"))
    }

    /// Writes the config file of a peer's server or Sentinel, with these further lines. Returns its path.
    pub(crate) fn configure_peer(&self, host: IpAddr, port: u16, lines: &str) -> Result<String> {
        let directory = format!("{host}-{port}");
        fs::create_dir(self.place.path().join(&directory))?;
        let password = &self.password;
        let text = format!(
            "dir {directory}\nbind {host}\ntls-port {port}\ntls-cert-file ../shop/{host}/node.crt\n\
             tls-key-file ../shop/{host}/node.key\ntls-ca-cert-file ../shop/ca.crt\ntls-auth-clients no\ntls-replication yes\n\
             requirepass {password}\n{lines}"
        );
        let path = format!("{directory}/redis.conf");
        fs::write(self.place.path().join(&path), text)?;
        Ok(path)
    }

    /// Writes the config file of a peer's server, with the lines for its `role`. Returns its path.
    fn configure_server(&self, host: IpAddr, port: u16, role: &str) -> Result<String> {
        let lines = format!(
            "masterauth {}\nreplica-announce-ip {host}\nappendonly yes\nappendfsync always\nsave \"\"\n\
             repl-diskless-sync-delay 0\nclient-output-buffer-limit replica 0 0 0\n{role}\n",
            self.password
        );
        self.configure_peer(host, port, &lines)
    }
}

/// A running process; dropping it kills it.
pub(crate) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // These calls only fail if the process is gone already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Node {
    process: Process,
    /// A further port without TLS, only for INFO.
    address: SocketAddr,
}

impl Node {
    fn log_in(&self, password: &str) -> Result<Client> {
        let mut client = Client::connect_to(self.address)?;
        client.call(&["AUTH", password])?;
        Ok(client)
    }

    fn info(&self, password: &str, field: &str) -> Result<String> {
        self.log_in(password)?.info("replication", field)
    }
}

pub(crate) struct Deployment {
    pub(crate) kind: Kind,
    pub(crate) password: String,
    /// The ports for applications. A primary comes first, as in `nodes`.
    pub(crate) hosts: Vec<Endpoint>,
    pub(crate) proxy: Option<Endpoint>,
    nodes: Vec<Node>,
    proxy_process: Option<Process>,
    /// The last field, so that the processes end before their files go.
    pub(crate) directory: Directory,
}

impl Deployment {
    /// A peer has one shard or three. Each number of shards has its own addresses, so such stores can run side by side.
    pub(crate) fn start(launcher: &Launcher, kind: Kind, shards: u8) -> Result<Deployment> {
        let addresses = (1..=shards * COPIES).map(|host| IpAddr::from(Ipv4Addr::new(127, 0, 85 + shards, host)));
        let addresses = Vec::from_iter(addresses);
        let directory = Directory::write(launcher.program(Kind::Quorate)?, &addresses)?;
        let program = launcher.program(kind)?;
        let is_ours = kind == Kind::Quorate;
        let port = if is_ours { CLIENT_PORT } else { free_port() };
        let bus_port = free_port();
        let mut nodes = Vec::new();
        let mut hosts = Vec::new();
        for &host in &addresses {
            let start = if is_ours {
                format!("server shop/{host}/quorate.conf --cluster-shards {shards}")
            } else if shards > 1 {
                let role =
                    format!("cluster-enabled yes\ntls-cluster yes\ncluster-port {bus_port}\nbind-source-addr {host}");
                directory.configure_server(host, port, &role)?
            } else if host == addresses[0] {
                directory.configure_server(host, port, "")?
            } else {
                directory.configure_server(host, port, &format!("replicaof {} {port}", addresses[0]))?
            };
            let address = SocketAddr::from((host, free_port()));
            let process = directory.run(program, &format!("{start} --port {}", address.port()))?;
            nodes.push(Node { process, address });
            hosts.push(directory.endpoint(host, port)?);
        }
        let password = directory.password.clone();
        let mut deployment = Deployment { kind, password, hosts, proxy: None, nodes, proxy_process: None, directory };
        if deployment.is_redis_cluster() {
            deployment.form_cluster(port, bus_port)?;
        }
        deployment.settle()?;
        if is_ours {
            deployment.start_proxy(program)?;
        }
        Ok(deployment)
    }

    pub(crate) fn is_redis_cluster(&self) -> bool {
        self.kind != Kind::Quorate && self.shards() > 1
    }

    fn form_cluster(&self, port: u16, bus_port: u16) -> Result<()> {
        let shard_count = self.shards();
        let first_host = self.nodes[0].address.ip().to_string();
        let mut clients = Vec::new();
        for node in &self.nodes {
            until("the server answers", POLL_INTERVAL, || Ok(node.log_in(&self.password).is_ok()))?;
            let mut client = node.log_in(&self.password)?;
            client.call(&["CLUSTER", "MEET", &first_host, &port.to_string(), &bus_port.to_string()])?;
            clients.push(client);
        }
        let mut primary_ids = Vec::new();
        for (shard, client) in clients[..shard_count].iter_mut().enumerate() {
            let first = shard * SLOT_COUNT / shard_count;
            let last = (shard + 1) * SLOT_COUNT / shard_count - 1;
            client.call(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
            primary_ids.push(client.call(&["CLUSTER", "MYID"])?);
        }
        for (client, id) in clients[shard_count..].iter_mut().zip(primary_ids.iter().cycle()) {
            until("the node knows its primary", POLL_INTERVAL, || {
                Ok(client.call(&["CLUSTER", "REPLICATE", id]).is_ok())
            })?;
        }
        for client in &mut clients {
            until("the cluster serves", POLL_INTERVAL, || Ok(client.call(&["CLUSTER", "INFO"])?.contains("state:ok")))?;
        }
        Ok(())
    }

    /// Waits until each primary has two replicas that have caught up. Moves a primary to the front.
    pub(crate) fn settle(&mut self) -> Result<()> {
        let (field, wanted) =
            if self.kind == Kind::Quorate { ("sync_repl_members", "3") } else { ("connected_slaves", "2") };
        let mut primaries = Vec::new();
        until("each primary has two replicas", POLL_INTERVAL, || {
            primaries.clear();
            for (index, node) in self.nodes.iter_mut().enumerate() {
                ensure!(node.process.0.try_wait()?.is_none(), "the server at {} has ended", node.address);
                let has = |field, wanted| node.info(&self.password, field).is_ok_and(|value| value == wanted);
                if has("role", "master") && has(field, wanted) {
                    primaries.push(index);
                }
            }
            Ok(primaries.len() == self.shards())
        })?;
        self.nodes.swap(0, primaries[0]);
        self.hosts.swap(0, primaries[0]);
        self.await_replicas()
    }

    pub(crate) fn shards(&self) -> usize {
        self.nodes.len() / usize::from(COPIES)
    }

    fn start_proxy(&mut self, program: &Path) -> Result<()> {
        let port = free_port();
        self.proxy_process = Some(self.directory.run(program, &format!("proxy shop --listen 127.0.0.1:{port}"))?);
        self.proxy = Some(Endpoint::plain(port));
        let write = || {
            let mut client = Client::connect(port)?;
            client.call(&["AUTH", &self.password])?;
            client.call(&["SET", "ready", "1"])
        };
        until("the proxy takes writes", POLL_INTERVAL, || Ok(write().is_ok()))
    }

    pub(crate) fn set_appendfsync(&self, policy: &str) -> Result<()> {
        for node in &self.nodes {
            node.log_in(&self.password)?.call(&["CONFIG", "SET", "appendfsync", policy])?;
        }
        Ok(())
    }

    pub(crate) fn await_replicas(&self) -> Result<()> {
        let password = &self.password;
        ensure!(self.nodes[0].info(password, "role")? == "master", "another server has become the primary");
        // Only a store has several shards, and its replicas have each acknowledged write.
        if self.shards() > 1 {
            return Ok(());
        }
        let written: u64 = self.nodes[0].info(password, "master_repl_offset")?.parse()?;
        for replica in &self.nodes[1..] {
            until("the replica has caught up", POLL_INTERVAL, || {
                let is_linked = replica.info(password, "master_link_status")? == "up";
                Ok(is_linked && replica.info(password, "slave_repl_offset")?.parse::<u64>()? >= written)
            })?;
        }
        Ok(())
    }

    /// The port that the manual recommends to applications: the proxy, or a peer's primary.
    pub(crate) fn entrance(&self) -> &Endpoint {
        self.proxy.as_ref().unwrap_or(&self.hosts[0])
    }

    /// Sends a signal to the server at this index of `hosts`.
    pub(crate) fn signal(&self, host: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.nodes[host].process.0), signal)?)
    }

    /// Runs `quorate handover` to its end.
    pub(crate) fn hand_over(&self) -> Result<()> {
        let mut command = Command::new(&self.directory.quorate);
        command.args(["handover", "shop"]).current_dir(&self.directory.place);
        workspace::output(&mut command).context("the handover has failed")?;
        Ok(())
    }

    pub(crate) fn cpu_times(&self) -> Result<Vec<Duration>> {
        self.nodes.iter().map(|node| proc::cpu(node.process.0.id())).collect()
    }
}
