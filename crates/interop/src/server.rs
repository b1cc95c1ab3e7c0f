//! Runs a server, a Sentinel or a proxy, ours or a peer's, as a process on a free port. It ends with the test.

use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use quorate_client::{Client, Reply};
pub use quorate_stdx::free_port;

use crate::deadline::ended_at_start;
use crate::peers::{conda_program, has_program};
use crate::talk::{Talk, field, shown};
use crate::{Process, Ran, assert_in_time, crash, quorate, tool};
pub(crate) use crate::{TIMEOUT, await_that, binary, pause};

/// Whether Debian's Redis is installed. If not, the test is skipped.
pub fn is_redis_installed() -> bool {
    has_program("redis-server")
}

/// The implementation that a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Make {
    /// Quorate.
    Ours,
    /// Redis 7.0, as Debian packages it.
    Redis,
    Redis86,
    Redis88,
    /// Valkey 9.1.
    Valkey,
}

impl Make {
    /// The program of the server. A peer's tools are in the same directory. If it is not installed, the test is skipped.
    pub fn program(self) -> Option<PathBuf> {
        match self {
            Make::Ours => Some(binary().into()),
            Make::Redis => is_redis_installed().then(|| "redis-server".into()),
            Make::Redis86 => conda_program("redis-8.6", "redis-server"),
            Make::Redis88 => conda_program("redis-8.8", "redis-server"),
            Make::Valkey => conda_program("valkey-9.1", "valkey-server"),
        }
    }

    /// The words that start a server, before its options.
    fn server(self) -> Option<Vec<OsString>> {
        let program = self.program()?.into();
        Some(if self == Make::Ours { vec![program, "server".into()] } else { vec![program] })
    }
}

/// # Panics
/// The functions that start a process panic if it ends, or does not answer within 30 s. Those that need its reply panic without one.
#[derive(Debug)]
pub struct Server {
    /// `None` while a test has killed it.
    pub(crate) process: Option<Process>,
    pub(crate) argv: Vec<OsString>,
    pub(crate) address: SocketAddr,
    pub(crate) directory: PathBuf,
    pub(crate) log: PathBuf,
    /// `None` if the directory belongs to its [`crate::Hosts`].
    temporary: Option<tempfile::TempDir>,
}

const INSTALLED: &str = "the test has looked for the program";

pub fn localhost(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Connects to a port of this machine.
///
/// # Panics
/// If nothing listens there.
pub fn connect(port: u16) -> Client {
    Client::connect(localhost(port), TIMEOUT).expect("the server accepts connections")
}

/// Like [`Talk::ask`] on a new connection, for a server that may be down. The text is empty unless all replies come.
pub fn try_ask(address: SocketAddr, requests: &str) -> String {
    let replies = || {
        let mut client = Client::connect(address, TIMEOUT).ok()?;
        let reply = |request: &str| client.call(&Vec::from_iter(request.split(' '))).ok().as_ref().map(shown);
        requests.split("; ").map(reply).collect::<Option<Vec<_>>>()
    };
    replies().unwrap_or_default().join("; ")
}

/// Starting.
impl Server {
    /// Starts our server with these options on its command line, and waits until it answers.
    pub fn start(options: &[&str]) -> Server {
        Server::prepare(localhost(free_port())).with_options(Make::Ours, options)
    }

    /// Like [`Server::start`], with another build of ours.
    pub fn of_build(program: &Path) -> Server {
        let mut server = Server::prepare(localhost(free_port()));
        server.kill_and_start(&[program.into(), "server".into()], &[]);
        server
    }

    /// Like [`Server::start`], of any make. If that is not installed, prints a line and returns `None`.
    pub fn of(make: Make, options: &[&str]) -> Option<Server> {
        make.program()?;
        Some(Server::prepare(localhost(free_port())).with_options(make, options))
    }

    /// Starts a server of each make in turn, if it is installed. The output of the test names the make.
    pub fn each(makes: &[Make], options: &[&str]) -> impl Iterator<Item = Server> {
        makes.iter().inspect(|make| println!("{make:?}")).filter_map(move |make| Server::of(*make, options))
    }

    /// Starts a primary and its replica with these options, and waits for their link.
    pub fn pair(make: Make, options: &[&str]) -> Option<[Server; 2]> {
        let options = [&["--repl-diskless-sync-delay", "0"], options].concat();
        let primary = Server::of(make, &options)?;
        let port = primary.port().to_string();
        let replica = Server::of(make, &[&options[..], &["--replicaof", "127.0.0.1", &port]].concat())?;
        replica.await_link();
        Some([primary, replica])
    }

    /// Starts any command that leads to a server or a Sentinel on a port of [`free_port`].
    pub fn launch(port: u16, words: &[impl AsRef<OsStr>]) -> Server {
        let mut server = Server::prepare(localhost(port));
        server.argv = words.iter().map(OsString::from).collect();
        server.restart();
        server
    }

    /// Starts a command that answers no requests, such as a backup. So it doesn't wait, and its address means nothing.
    pub fn background(words: Vec<OsString>) -> Server {
        let mut server = Server::prepare(localhost(free_port()));
        server.argv = words;
        server.spawn();
        server
    }

    /// Like [`Server::start`], with a copy of an RDB file that the server loads.
    pub fn start_with(options: &[&str], snapshot: &Path) -> Server {
        Server::loading(Make::Ours, options, snapshot).expect("our server is built")
    }

    /// The same of any make.
    pub fn loading(make: Make, options: &[&str], snapshot: &Path) -> Option<Server> {
        make.program()?;
        let server = Server::prepare(localhost(free_port()));
        std::fs::copy(snapshot, server.directory().join("dump.rdb")).expect("the file can be copied");
        Some(server.with_options(make, options))
    }

    /// Starts a server with `lines` in a configuration file, which it may rewrite. The make must be installed.
    pub fn configured(make: Make, lines: &str) -> Server {
        Server::configured_at(localhost(free_port()), make, lines)
    }

    /// Like [`Server::configured`], at an address of the loopback interface.
    pub fn configured_at(address: SocketAddr, make: Make, lines: &str) -> Server {
        Server::prepare(address).with_file(make.server().expect(INSTALLED), &format!("save \"\"\n{lines}"), None)
    }

    /// Starts a replica of ours with `lines` in its configuration file. It may not be linked yet.
    pub fn replica(&self, lines: &str) -> Server {
        Server::configured(Make::Ours, &format!("{lines}\n{}", self.replicaof()))
    }

    /// Starts a primary and a replica with `lines` in their configuration files, and waits for their link.
    pub fn configured_pair(lines: &str) -> [Server; 2] {
        let primary = Server::configured(Make::Ours, lines);
        let replica = primary.replica(lines);
        replica.await_link();
        [primary, replica]
    }

    /// Like [`Server::configured`], for a Sentinel.
    pub fn sentinel(make: Make, lines: &str) -> Server {
        let server = Server::prepare(localhost(free_port()));
        let program = make.program().expect(INSTALLED).into();
        match make {
            Make::Ours => server.with_file(vec![program, "sentinel".into()], lines, None),
            _ => server.with_file(vec![program], lines, Some("--sentinel")),
        }
    }

    /// Starts `quorate proxy` with a target and further options, and waits until it listens.
    pub fn proxy(line: &str) -> Server {
        let proxy = Server::launch_proxy(line);
        proxy.await_log("ready to accept connections");
        proxy
    }

    /// Doesn't wait until it listens, for which it needs a store.
    pub fn launch_proxy(line: &str) -> Server {
        let mut proxy = Server::prepare(localhost(free_port()));
        proxy.process = Some(proxy.launch_logged(&mut quorate(&format!("proxy {line} --listen {}", proxy.address))));
        proxy
    }

    /// A host with an empty directory, and no process yet.
    pub(crate) fn prepare(address: SocketAddr) -> Server {
        let temporary = tempfile::tempdir().expect("a temporary directory can be created");
        let mut server = Server::in_directory(address, temporary.path().to_owned());
        server.temporary = Some(temporary);
        server
    }

    pub(crate) fn in_directory(address: SocketAddr, directory: PathBuf) -> Server {
        Server { process: None, argv: Vec::new(), address, log: directory.join("log"), directory, temporary: None }
    }

    fn with_options(mut self, make: Make, options: &[&str]) -> Server {
        self.restart_as(make, options);
        self
    }

    fn with_file(mut self, program: Vec<OsString>, lines: &str, option: Option<&str>) -> Server {
        let text =
            format!("port {}\nbind {}\ndir {}\n{lines}\n", self.port(), self.address.ip(), self.directory().display());
        std::fs::write(self.file(), text).expect("the file can be written");
        self.argv = program.into_iter().chain([self.file().into()]).chain(option.map(OsString::from)).collect();
        self.restart();
        self
    }

    /// Kills the process if it runs, starts it with its files, and waits until it answers.
    pub fn restart(&mut self) {
        self.spawn();
        let deadline = Instant::now() + TIMEOUT;
        while self.call(&["PING"]) != Some(Reply::Simple(b"PONG".to_vec())) {
            if self.ended().is_some() {
                ended_at_start(self.port(), &self.log());
            }
            assert_in_time!(Instant::now() < deadline, "the process on port {} does not answer", self.port());
            pause();
        }
    }

    /// The same after the loss of a file in its directory.
    pub fn restart_without(&mut self, name: &str) {
        self.kill();
        std::fs::remove_file(self.directory.join(name)).expect("the server has this file");
        self.restart();
    }

    /// The same without its snapshot, if it has one.
    pub fn restart_without_snapshot(&mut self) {
        self.kill();
        let _ = std::fs::remove_file(self.directory.join("dump.rdb"));
        self.restart();
    }

    /// The same with another make or other options.
    pub fn restart_as(&mut self, make: Make, options: &[&str]) {
        self.kill_and_start(&make.server().expect(INSTALLED), options);
    }

    /// The same with any words before the options.
    pub fn kill_and_start(&mut self, program: &[OsString], options: &[&str]) {
        let own = ["--port".into(), self.port().to_string().into(), "--save".into(), "".into(), "--dir".into()];
        self.argv = [program, &own, &[self.directory().into()]].concat();
        self.argv.extend(options.iter().map(OsString::from));
        self.restart();
    }

    /// Kills the server and starts an empty one on the same port.
    pub fn replace(self, options: &[&str]) -> Server {
        let port = self.port();
        drop(self);
        Server::prepare(localhost(port)).with_options(Make::Ours, options)
    }

    /// Restarts the process, from now on with `prefix` before its command.
    #[must_use]
    pub fn under(mut self, prefix: Vec<OsString>) -> Server {
        self.argv.splice(..0, prefix);
        self.restart();
        self
    }

    /// Like [`Server::restart`], but does not wait.
    pub fn spawn(&mut self) {
        self.kill();
        self.process = Some(self.launch_logged(Command::new(&self.argv[0]).args(&self.argv[1..])));
    }

    pub(crate) fn launch_logged(&self, command: &mut Command) -> Process {
        Process::logged(command, self.log.clone())
    }
}

/// The process and its files.
impl Server {
    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Whether it has a process that the test has not killed. That may have ended by itself.
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the process has ended with success; `None` if it runs or a test has killed it.
    pub fn ended(&mut self) -> Option<bool> {
        Some(self.process.as_mut()?.try_wait().ok()??.success())
    }

    /// Waits for the end of the process. Returns whether it has succeeded.
    #[track_caller]
    pub fn await_end(&mut self) -> bool {
        self.await_exit_code() == Some(0)
    }

    /// See [`Process::await_end`].
    #[track_caller]
    pub fn await_exit_code(&mut self) -> Option<i32> {
        self.process.as_mut().expect("the test has started it").await_end()
    }

    /// Ends the process with SIGTERM. Returns whether it has succeeded.
    #[track_caller]
    pub fn shut_down(&mut self) -> bool {
        self.signal("-TERM");
        self.await_end()
    }

    /// Sends a signal, such as `-STOP`.
    pub fn signal(&self, signal: &str) {
        crate::signal(self.pid(), signal);
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the process runs").id()
    }

    /// The most resident memory that the process has had, in bytes.
    pub fn peak_memory(&self) -> u64 {
        crate::memory_of(self.pid(), "VmHWM")
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// The directory of its data and its log.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Its configuration file, if it was started with one.
    pub fn file(&self) -> PathBuf {
        self.directory().join("conf")
    }

    /// The text of a file in its directory; empty if there is none.
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory().join(name)).unwrap_or_default()
    }

    /// Changes its configuration file for the next start.
    pub fn edit(&self, change: impl FnOnce(String) -> String) {
        std::fs::write(self.file(), change(self.read("conf"))).expect("the file can be written");
    }

    /// Adds lines to its configuration file for the next start.
    pub fn configure(&self, lines: &str) {
        self.edit(|text| format!("{text}\n{lines}\n"));
    }

    /// Everything that the process has printed since its first start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    #[track_caller]
    pub fn await_log(&self, text: &str) {
        await_that(&format!("the log of port {} has {text:?}", self.port()), || self.log().contains(text));
    }
}

/// Requests, each on a new connection.
impl Server {
    pub fn connect(&self) -> Client {
        Client::connect(self.address, TIMEOUT).expect("the server accepts connections")
    }

    /// `None` if there is no reply.
    pub fn call(&self, words: &[&str]) -> Option<Reply> {
        Client::connect(self.address, TIMEOUT).ok()?.call(words).ok()
    }

    /// Connects, and sends AUTH with the words of `login`.
    pub fn log_in(&self, login: &str) -> Client {
        let mut client = self.connect();
        client.order(&format!("AUTH {login}"));
        client
    }

    /// Runs a tool. `@` among the words stands for its address.
    pub fn tool(&self, words: &str) -> Ran {
        tool(&words.replace('@', &self.address.to_string()))
    }

    /// See [`Talk::ask`].
    pub fn ask(&self, requests: &str) -> String {
        self.connect().ask(requests)
    }

    /// See [`try_ask`].
    pub fn try_ask(&self, requests: &str) -> String {
        try_ask(self.address, requests)
    }

    /// See [`Talk::ask_words`].
    pub fn ask_words(&self, words: &[&str]) -> String {
        self.connect().ask_words(words)
    }

    /// See [`Talk::order`].
    #[track_caller]
    pub fn order(&self, requests: &str) {
        self.connect().order(requests);
    }

    /// Sends requests, and returns the connection at which their replies will arrive.
    pub fn begin(&self, requests: &str) -> Client {
        let mut client = self.connect();
        client.send(requests);
        client
    }

    /// The keys in database 0.
    #[track_caller]
    pub fn key_count(&self) -> usize {
        self.ask("DBSIZE").parse().expect("the server counts its keys")
    }

    /// A field of INFO; empty if there is none, or no reply.
    pub fn info(&self, name: &str) -> String {
        field(&self.call(&["INFO", "everything"]).as_ref().map(shown).unwrap_or_default(), name).to_owned()
    }

    #[track_caller]
    pub fn await_info(&self, name: &str, value: &str) {
        await_that(&format!("{name} is {value} on port {}", self.port()), || self.info(name) == value);
    }

    /// See [`Talk::figure`].
    #[track_caller]
    pub fn figure(&self, name: &str) -> u64 {
        self.connect().figure(name)
    }

    /// How often it has run a command.
    pub fn calls(&self, command: &str) -> u64 {
        let statistics = self.info(&format!("cmdstat_{command}"));
        statistics.split(['=', ',']).nth(1).and_then(|calls| calls.parse().ok()).unwrap_or(0)
    }

    /// A field of CLUSTER INFO; empty if there is none.
    pub fn cluster_info(&self, name: &str) -> String {
        field(&self.ask("CLUSTER INFO"), name).to_owned()
    }

    pub fn is_primary(&self) -> bool {
        self.info("role") == "master"
    }

    /// The directive, and the command, that makes another server its replica.
    pub fn replicaof(&self) -> String {
        format!("replicaof {} {}", self.address.ip(), self.port())
    }

    /// Makes it a replica, and waits for its link.
    #[track_caller]
    pub fn follow(&self, primary: &Server) {
        self.connect().must(&primary.replicaof());
        self.await_link();
    }

    /// Whether it is a replica with a working link to its primary.
    pub fn is_linked(&self) -> bool {
        self.info("master_link_status") == "up"
    }

    #[track_caller]
    pub fn await_link(&self) {
        await_that("the replica is linked", || self.is_linked());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.process.is_none() && std::thread::panicking() {
            crash::show_log(&format!("port {}", self.port()), &self.log());
        }
        self.kill();
    }
}
