//! Runs a deployment with Sentinels. Its servers and Sentinels, ours or Redis', are processes that tests kill, freeze
//! and restart.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use quorate_client::{Client, Reply};

use crate::peers::{Newer, newer_server};
use crate::server::{TIMEOUT, await_that, binary, free_port, is_redis_installed, pause};

/// The implementation that a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Make {
    /// Quorate.
    Ours,
    /// Redis, as Debian packages it.
    Redis,
    /// Valkey 9.1, which must be installed.
    Valkey,
}

fn valkey() -> OsString {
    newer_server(Newer::Valkey9).expect("the test has looked for Valkey").into_os_string()
}

fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))
}

/// The name by which the Sentinels know the primary.
pub const NAME: &str = "mymaster";

/// A server or a Sentinel with its own configuration file, which it may rewrite.
#[derive(Debug)]
pub struct Process {
    child: Option<Child>,
    argv: Vec<OsString>,
    address: SocketAddr,
    directory: tempfile::TempDir,
}

impl Process {
    /// Starts a server with `lines` in its configuration.
    ///
    /// # Panics
    /// If it does not answer.
    pub fn server(make: Make, lines: &str) -> Process {
        Process::server_at(free_address(), make, lines)
    }

    /// Like [`Process::server`], at an address of the loopback interface.
    pub fn server_at(address: SocketAddr, make: Make, lines: &str) -> Process {
        let program = match make {
            Make::Ours => vec![binary(), "server".into()],
            Make::Redis => vec!["redis-server".into()],
            Make::Valkey => vec![valkey()],
        };
        Process::launch(address, program, &format!("save \"\"\n{lines}"))
    }

    /// Starts a Sentinel with `lines` in its configuration.
    ///
    /// # Panics
    /// If it does not answer.
    pub fn sentinel(make: Make, lines: &str) -> Process {
        let program = match make {
            Make::Ours => vec![binary(), "sentinel".into()],
            Make::Redis => vec!["redis-sentinel".into()],
            Make::Valkey => return Process::sentinel_of(valkey(), lines),
        };
        Process::launch(free_address(), program, lines)
    }

    /// Like [`Process::sentinel`], with the program of a Redis or Valkey server.
    pub fn sentinel_of(server: OsString, lines: &str) -> Process {
        let program = vec!["sh".into(), "-c".into(), r#"exec "$0" "$1" --sentinel"#.into(), server];
        Process::launch(free_address(), program, lines)
    }

    fn launch(address: SocketAddr, program: Vec<OsString>, lines: &str) -> Process {
        let (ip, port) = (address.ip(), address.port());
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let file = directory.path().join("conf");
        let text = format!("port {port}\nbind {ip}\ndir {}\n{lines}\n", directory.path().display());
        std::fs::write(&file, text).expect("the file can be written");
        let argv = program.into_iter().chain([file.into_os_string()]).collect();
        let mut process = Process { child: None, argv, address, directory };
        process.start();
        process
    }

    /// Starts the process, or restarts it with its current configuration file, and waits until it answers.
    ///
    /// # Panics
    /// If it ends, or does not answer within 30 s.
    pub fn start(&mut self) {
        self.spawn();
        let deadline = Instant::now() + TIMEOUT;
        while self.call(&["PING"]) != Some(Reply::Simple(b"PONG".to_vec())) {
            let ended = self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
            if ended {
                crate::deadline::ended_at_start(self.port(), &self.log());
            }
            crate::assert_in_time!(Instant::now() < deadline, "the process on port {} does not answer", self.port());
            pause();
        }
    }

    /// Starts the process, and does not wait until it answers.
    ///
    /// # Panics
    /// If the program can't be started.
    pub fn spawn(&mut self) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.directory.path().join("log"));
        let log = log.expect("the log can be opened");
        let errors = log.try_clone().expect("a descriptor can be duplicated");
        let mut command = Command::new(&self.argv[0]);
        command.args(&self.argv[1..]).stdin(Stdio::null()).stdout(log).stderr(errors);
        self.child = Some(command.spawn().expect("the program can be started"));
    }

    /// Restarts the process, from now on with `prefix` before its command.
    #[must_use]
    pub fn under(mut self, prefix: Vec<OsString>) -> Process {
        self.kill();
        self.argv.splice(..0, prefix);
        self.start();
        self
    }

    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            crate::crash::stop(&mut child, &format!("port {}", self.port()), || self.log());
        }
    }

    /// Whether the process has ended with success; `None` if it runs or a test has killed it.
    pub fn ended(&mut self) -> Option<bool> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        Some(status.success())
    }

    /// Sends a signal, such as `-STOP`.
    ///
    /// # Panics
    /// If the process was killed, or there is no `kill`.
    pub fn signal(&self, signal: &str) {
        crate::signal(self.child.as_ref().expect("the process runs").id(), signal);
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn file(&self) -> std::path::PathBuf {
        self.directory.path().join("conf")
    }

    /// Everything that the process has printed since its first start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// Sends a request on a new connection; `None` if there is no reply.
    pub fn call(&self, words: &[&str]) -> Option<Reply> {
        Client::connect(self.address(), TIMEOUT).ok()?.call(words).ok()
    }

    pub fn info(&self, section: &str, field: &str) -> Option<String> {
        let Some(Reply::Bulk(text)) = self.call(&["INFO", section]) else { return None };
        let text = String::from_utf8_lossy(&text).into_owned();
        text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':').map(|value| value.trim().to_owned()))
    }

    /// The port of the primary that this Sentinel names.
    pub fn named_primary(&self) -> Option<u16> {
        let Some(Reply::Array(items)) = self.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]) else { return None };
        let [_, Reply::Bulk(port)] = &items[..] else { return None };
        std::str::from_utf8(port).ok()?.parse().ok()
    }

    /// Reads a field of this Sentinel's reply to SENTINEL MASTER.
    pub fn field(&self, name: &str) -> Option<String> {
        let Some(Reply::Array(items)) = self.call(&["SENTINEL", "MASTER", NAME]) else { return None };
        let texts: Vec<String> = items
            .into_iter()
            .filter_map(|item| match item {
                Reply::Bulk(text) => Some(String::from_utf8_lossy(&text).into_owned()),
                _ => None,
            })
            .collect();
        texts.chunks(2).find(|pair| pair[0] == name).map(|pair| pair[1].clone())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.is_some() && self.ended().is_none() {
            // A test may have stopped the process: it continues before it is killed.
            self.signal("-CONT");
        }
        if self.child.is_none() && std::thread::panicking() {
            crate::crash::show_log(&format!("port {}", self.port()), &self.log());
        }
        self.kill();
    }
}

#[derive(Debug)]
pub struct Deployment {
    /// The first one is the primary at the beginning.
    pub servers: Vec<Process>,
    pub sentinels: Vec<Process>,
}

impl Deployment {
    /// Starts a deployment, and waits until all processes know each other. Each Sentinel gets `lines` in its
    /// configuration. If this needs Redis and it is not installed, prints a line and returns `None`.
    ///
    /// # Panics
    /// If the processes do not find each other.
    pub fn start(servers: &[Make], sentinels: &[Make], lines: &str) -> Option<Deployment> {
        Deployment::start_with(servers, "", sentinels, lines)
    }

    /// Like [`Deployment::start`], with `server_lines` in the configuration of each server.
    ///
    /// # Panics
    /// If the processes do not find each other.
    pub fn start_with(servers: &[Make], server_lines: &str, sentinels: &[Make], lines: &str) -> Option<Deployment> {
        if servers.iter().chain(sentinels).any(|make| *make == Make::Redis) && !is_redis_installed() {
            return None;
        }
        let options = format!("repl-diskless-sync-delay 0\nenable-debug-command yes\n{server_lines}");
        let mut all: Vec<Process> = vec![Process::server(servers[0], &options)];
        let port = all[0].port();
        for make in &servers[1..] {
            all.push(Process::server(*make, &format!("{options}\nreplicaof 127.0.0.1 {port}")));
        }
        let quorum = sentinels.len() / 2 + 1;
        let mut text = String::new();
        write!(text, "sentinel monitor {NAME} 127.0.0.1 {port} {quorum}\n{lines}").expect("strings accept all text");
        // A Sentinel of ours that starts without an ID abstains from elections for a while, because it may have lost
        // its state.
        let id = |number: usize| format!("{:040x}", u128::from(port) << 8 | number as u128);
        let start =
            |(number, make): (usize, &Make)| Process::sentinel(*make, &format!("sentinel myid {}\n{text}", id(number)));
        let sentinels = sentinels.iter().enumerate().map(start).collect();
        let deployment = Deployment { servers: all, sentinels };
        deployment.await_discovery();
        Some(deployment)
    }

    /// Waits until every Sentinel knows all others and all replicas, and the replicas are linked.
    ///
    /// # Panics
    /// If a step takes more than 60 s.
    pub fn await_discovery(&self) {
        let (others, replicas) = ((self.sentinels.len() - 1).to_string(), (self.servers.len() - 1).to_string());
        for sentinel in &self.sentinels {
            await_that("the Sentinels know each other", || {
                let field = |name| sentinel.field(name);
                (field("num-other-sentinels"), field("num-slaves")) == (Some(others.clone()), Some(replicas.clone()))
                    && field("flags").as_deref() == Some("master")
                    && matches!(sentinel.call(&["SENTINEL", "CKQUORUM", NAME]), Some(Reply::Simple(_)))
            });
        }
        self.await_links();
    }

    /// Waits until all servers but one are linked replicas.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_links(&self) {
        let is_linked = |server: &&Process| server.info("replication", "master_link_status").as_deref() == Some("up");
        let wanted = self.servers.len() - 1;
        await_that("the replicas are linked", || self.servers.iter().filter(is_linked).count() == wanted);
    }

    /// Waits until all Sentinels name the same new primary, and that server leads. `old` is the port of the old one.
    /// Returns the new one's index in `servers`.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_successor(&self, old: u16) -> usize {
        let mut found = None;
        await_that("all Sentinels name the same new primary", || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Process::named_primary).collect();
            named.dedup();
            let [Some(port)] = named[..] else { return false };
            found = self.servers.iter().position(|server| server.port() == port);
            let leads = |index: usize| self.servers[index].info("replication", "role").as_deref() == Some("master");
            port != old && found.is_some_and(leads)
        });
        found.expect("the primary was found")
    }

    /// Waits until all Sentinels name the same primary, and all other servers follow it. Returns its index in
    /// `servers`.
    ///
    /// # Panics
    /// If a step takes more than 60 s.
    pub fn await_stable_roles(&self) -> usize {
        let mut found = None;
        let replicas = (self.servers.len() - 1).to_string();
        await_that("one server leads all others, and all Sentinels name it", || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Process::named_primary).collect();
            named.dedup();
            let [Some(port)] = named[..] else { return false };
            found = self.servers.iter().position(|server| server.port() == port);
            let leads = |index: usize| {
                let info = |field| self.servers[index].info("replication", field);
                info("role").as_deref() == Some("master") && info("connected_slaves").as_ref() == Some(&replicas)
            };
            found.is_some_and(leads)
        });
        self.await_links();
        found.expect("the primary was found")
    }
}
