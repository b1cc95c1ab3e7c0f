//! Runs a server under test as a process on a free port. It ends with the test.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use quorate_client::{Client, Reply};
pub use quorate_stdx::free_port;

use crate::deadline::ended_at_start;
use crate::peers::{Newer, has_program, newer_server};
pub(crate) use crate::{TIMEOUT, await_that, binary, pause};
use crate::{assert_in_time, crash};

/// Whether `QUORATE_MEASURE` is set. Tests then use their full load, and require limits of time that only an idle machine
/// can keep.
pub fn is_measurement() -> bool {
    std::env::var_os("QUORATE_MEASURE").is_some()
}

#[derive(Debug)]
pub struct Server {
    child: Child,
    port: u16,
    directory: tempfile::TempDir,
}

/// Whether Debian's Redis is installed. If not, the test is skipped.
pub fn is_redis_installed() -> bool {
    has_program("redis-server")
}

fn spawn(program: &[OsString], port: u16, options: &[&str], directory: &Path) -> Child {
    let log = std::fs::File::options().create(true).append(true).open(directory.join("log"));
    Command::new(&program[0])
        .args(&program[1..])
        .args(["--port", &port.to_string(), "--save", "", "--dir"])
        .arg(directory)
        .args(options)
        .stdin(Stdio::null())
        .stdout(log.expect("the log can be opened"))
        .spawn()
        .expect("the binary can be started")
}

fn read_log(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("log")).unwrap_or_default()
}

impl Server {
    /// Starts a server with these options, and waits until it answers.
    ///
    /// # Panics
    /// If it ends, or does not answer within 30 s.
    pub fn start(options: &[&str]) -> Server {
        let program = [binary(), "server".into()];
        Server::launch(&program, options, None)
    }

    /// Like [`Server::start`], on a port of [`free_port`].
    ///
    /// # Panics
    /// If it does not answer.
    pub fn start_at(port: u16, options: &[&str]) -> Server {
        Server::launch_at(port, &[binary(), "server".into()], options, None)
    }

    /// Like [`Server::start`], with a copy of an RDB file that the server loads.
    ///
    /// # Panics
    /// If it does not answer.
    pub fn start_with(options: &[&str], snapshot: &Path) -> Server {
        let program = [binary(), "server".into()];
        Server::launch(&program, options, Some(snapshot))
    }

    /// Starts a Redis server, with an RDB file to load if there is one. Without Redis, prints a line and returns
    /// `None`.
    ///
    /// # Panics
    /// If it does not answer.
    pub fn start_redis(options: &[&str], snapshot: Option<&Path>) -> Option<Server> {
        if !is_redis_installed() {
            return None;
        }
        Some(Server::launch(&["redis-server".into()], options, snapshot))
    }

    /// As [`Server::start_redis`], with a newer server.
    ///
    /// # Panics
    /// If it does not answer.
    pub fn start_newer(version: Newer, options: &[&str], snapshot: Option<&Path>) -> Option<Server> {
        let program = newer_server(version)?;
        Some(Server::launch(&[program.into_os_string()], options, snapshot))
    }

    /// Kills the server and starts an empty one on the same port.
    ///
    /// # Panics
    /// If the new one does not answer.
    pub fn replace(self, options: &[&str]) -> Server {
        let port = self.port;
        drop(self);
        Server::launch_at(port, &[binary(), "server".into()], options, None)
    }

    /// Kills the server and starts `program` with the same port and files.
    ///
    /// # Panics
    /// If the new process does not answer.
    pub fn kill_and_start(&mut self, program: &[OsString], options: &[&str]) {
        self.stop();
        self.child = spawn(program, self.port, options, self.directory.path());
        self.await_ready();
    }

    /// Kills the server and starts it with the same files on another port.
    ///
    /// # Panics
    /// If the new process does not answer.
    pub fn move_to(&mut self, port: u16, options: &[&str]) {
        self.port = port;
        self.kill_and_start(&[binary(), "server".into()], options);
    }

    /// Everything that the server has printed.
    pub fn log(&self) -> String {
        read_log(self.directory.path())
    }

    fn stop(&mut self) {
        crash::stop(&mut self.child, &format!("port {}", self.port), || read_log(self.directory.path()));
    }

    fn launch(program: &[OsString], options: &[&str], snapshot: Option<&Path>) -> Server {
        Server::launch_at(free_port(), program, options, snapshot)
    }

    fn launch_at(port: u16, program: &[OsString], options: &[&str], snapshot: Option<&Path>) -> Server {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        if let Some(snapshot) = snapshot {
            std::fs::copy(snapshot, directory.path().join("dump.rdb")).expect("the file can be copied");
        }
        let child = spawn(program, port, options, directory.path());
        let mut server = Server { child, port, directory };
        server.await_ready();
        server
    }

    fn await_ready(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        let is_ready = |address| {
            let mut client = Client::connect(address, TIMEOUT).ok()?;
            client.call(&["PING"]).ok().filter(|reply| *reply == Reply::Simple(b"PONG".to_vec()))
        };
        while is_ready(self.address()).is_none() {
            if !matches!(self.child.try_wait(), Ok(None)) {
                ended_at_start(self.port, &self.log());
            }
            assert_in_time!(Instant::now() < deadline, "the server does not answer");
            pause();
        }
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// The directory of its data and its log.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The most resident memory that the process has had, in bytes.
    ///
    /// # Panics
    /// If it has ended.
    pub fn peak_memory(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let kib =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok());
        kib.expect("the server runs") << 10
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// # Panics
    /// If the server refuses the connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.address(), TIMEOUT).expect("the server accepts connections")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}
