//! Starts the servers under measurement, places them on cores, and ends them.
//!
//! Every server gets an empty temporary directory, a free port of 127.0.0.1, no persistence, and a core. It is killed when its
//! [`Server`] is dropped, or by the kernel if this process dies first. Servers that are not being measured are stopped (SIGSTOP),
//! so that only one runs at a time.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_stdx::free_port;
use rustix::process::{Pid, Signal};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;

use super::cases::Reply;
use super::client::Client;
use super::interrupt;
use super::options::Append;
use super::stalls::until;
use super::transport::Endpoint;

/// Time limit until a server accepts connections. It is long because the server may run under an emulator.
const START: Duration = Duration::from_secs(30);

/// A kind of server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Kind {
    Floor,
    Valkey,
    Redis,
    Kevy,
    Quorate,
}

impl Kind {
    /// In the order of the rounds and of the report.
    pub(super) const ALL: [Kind; 5] = [Kind::Floor, Kind::Valkey, Kind::Redis, Kind::Kevy, Kind::Quorate];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Floor => "floor",
            Kind::Valkey => "valkey",
            Kind::Redis => "redis",
            Kind::Kevy => "kevy",
            Kind::Quorate => "quorate",
        }
    }

    /// Whether it is a server of another project. The run goes on without one that fails.
    pub(super) fn is_peer(self) -> bool {
        matches!(self, Kind::Valkey | Kind::Redis | Kind::Kevy)
    }

    /// Whether it has Redis' directives, replication and snapshots.
    pub(super) fn is_like_redis(self) -> bool {
        matches!(self, Kind::Valkey | Kind::Redis | Kind::Quorate)
    }
}

/// The cores that a process may use.
#[derive(Clone, Copy)]
pub(super) enum Affinity {
    /// The core for the measured server.
    ServerCore,
    /// The core of the load generator.
    LoadCore,
    /// On any core.
    Anywhere,
}

/// The cores of a run.
pub(super) struct Cores {
    server: usize,
    load: usize,
    all: CpuSet,
}

impl Cores {
    /// Chooses the two named cores, or the first two that this process may use.
    pub(super) fn choose(named: Option<(usize, usize)>) -> Result<Cores> {
        let all = sched_getaffinity(None)?;
        let mut usable = (0..CpuSet::MAX_CPU).filter(|&core| all.is_set(core));
        let (server, load) = match named {
            Some(named) => named,
            None => usable.next().zip(usable.next()).context("a benchmark needs two CPU cores")?,
        };
        if server == load || !all.is_set(server) || !all.is_set(load) {
            bail!("can't use cores {server} and {load}: name two different cores that this process may use");
        }
        Ok(Cores { server, load, all })
    }

    pub(super) fn count(&self) -> u32 {
        self.all.count()
    }

    /// A set for each core alone.
    pub(super) fn each(&self) -> impl Iterator<Item = CpuSet> {
        (0..CpuSet::MAX_CPU).filter(|&core| self.all.is_set(core)).map(only)
    }

    /// Moves the calling thread. The threads that it starts later use the same cores.
    pub(super) fn move_to(&self, affinity: Affinity) -> Result<()> {
        Ok(sched_setaffinity(None, &self.set(affinity))?)
    }

    pub(super) fn set(&self, affinity: Affinity) -> CpuSet {
        let core = match affinity {
            Affinity::ServerCore => self.server,
            Affinity::LoadCore => self.load,
            Affinity::Anywhere => return self.all,
        };
        only(core)
    }
}

fn only(core: usize) -> CpuSet {
    let mut set = CpuSet::new();
    set.set(core);
    set
}

/// Starts servers of each kind.
pub(super) struct Launcher {
    /// The program of each kind that can be started.
    pub(super) programs: Vec<(Kind, PathBuf)>,
    /// Number of network threads of our server; `None` for its default.
    pub(super) threads: Option<u32>,
    pub(super) append: Append,
    pub(super) cores: Cores,
}

/// The options of one start.
pub(super) struct Launch<'a> {
    pub(super) kind: Kind,
    pub(super) affinity: Affinity,
    /// The floor's reply to each request.
    pub(super) reply: Reply,
    /// Additional arguments for servers with Redis' directives.
    pub(super) extra: &'a [&'a str],
    /// Number of threads that serve clients; `None` for the default.
    pub(super) threads: Option<u32>,
    /// A program that runs the server, such as valgrind, with its arguments.
    pub(super) under: &'a [&'a str],
    /// `None` for any free port.
    pub(super) port: Option<u16>,
    /// Whether the server also listens for TLS connections.
    pub(super) encrypted: bool,
}

impl Launch<'_> {
    pub(super) fn of(kind: Kind, affinity: Affinity) -> Launch<'static> {
        Launch { kind, affinity, reply: Reply::Ok, extra: &[], threads: None, under: &[], port: None, encrypted: false }
    }
}

/// A running server; dropping it kills it.
pub(super) struct Server {
    pub(super) port: u16,
    /// The port for the load: the one for TLS if there is one.
    pub(super) endpoint: Endpoint,
    kind: Kind,
    child: Child,
    directory: TempDir,
}

impl Launcher {
    pub(super) fn program(&self, kind: Kind) -> Result<&Path> {
        let found = self.programs.iter().find(|program| program.0 == kind);
        found.map(|program| program.1.as_path()).with_context(|| format!("there is no program of {}", kind.name()))
    }

    /// Starts a server and waits until it answers.
    pub(super) fn start(&self, launch: &Launch<'_>) -> Result<Server> {
        let directory = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let port = launch.port.unwrap_or_else(free_port);
        let mut words: Vec<OsString> = launch.under.iter().map(OsString::from).collect();
        words.push(self.program(launch.kind)?.into());
        match launch.kind {
            Kind::Floor => {
                words.push("floor".into());
                words.extend([port.to_string().into(), launch.reply.to_string().into()]);
            }
            Kind::Kevy => {
                words.extend(["--bind", "127.0.0.1", "--no-aof", "--port"].map(OsString::from));
                words.extend([port.to_string().into(), "--dir".into(), directory.path().into()]);
                words.extend(["--threads".into(), launch.threads.unwrap_or(1).to_string().into()]);
            }
            Kind::Valkey | Kind::Redis | Kind::Quorate => {
                words.extend(self.directives(launch, port, directory.path()));
            }
        }
        let mut endpoint = Endpoint::plain(port);
        if launch.encrypted {
            let (encrypted, told) = Endpoint::encrypted(free_port(), directory.path())?;
            words.extend(told.into_iter().map(OsString::from));
            endpoint = encrypted;
        }
        let log = File::create(directory.path().join("log"))?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).current_dir(directory.path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let set = self.cores.set(launch.affinity);
        // SAFETY: the closure runs between fork and exec; it makes two system calls, allocates nothing and takes no
        // lock.
        unsafe {
            command.pre_exec(move || {
                rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
                Ok(sched_setaffinity(None, &set)?)
            });
        }
        let child = command.spawn().with_context(|| format!("can't start {}", words[0].display()))?;
        let mut server = Server { port, endpoint, kind: launch.kind, child, directory };
        server.wait_until_up().with_context(|| format!("{} on port {port}", launch.kind.name()))?;
        Ok(server)
    }

    /// The arguments of a server with Redis' directives.
    fn directives(&self, launch: &Launch<'_>, port: u16, directory: &Path) -> Vec<OsString> {
        let mut words: Vec<OsString> = Vec::new();
        if launch.kind == Kind::Quorate {
            words.push("server".into());
        }
        words.extend(["--bind", "127.0.0.1", "--port"].map(OsString::from));
        words.push(port.to_string().into());
        words.extend(self.append.arguments().iter().map(OsString::from));
        words.extend(["--save", "", "--dir"].map(OsString::from));
        words.push(directory.into());
        words.extend(launch.extra.iter().map(OsString::from));
        let (directive, threads) = match launch.kind {
            Kind::Quorate => ("--network-threads", launch.threads.or(self.threads)),
            _ => ("--io-threads", launch.threads),
        };
        if let Some(threads) = threads {
            words.extend([directive.into(), threads.to_string().into()]);
        }
        words
    }
}

impl Server {
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn client(&self) -> Result<Client> {
        Client::connect(self.port)
    }

    pub(super) fn pause(&self) -> Result<()> {
        // kevy may end if a signal interrupts its wait for io_uring. It sleeps by itself while it has no requests.
        if self.kind == Kind::Kevy {
            return Ok(());
        }
        Ok(rustix::process::kill_process(Pid::from_child(&self.child), Signal::STOP)?)
    }

    pub(super) fn resume(&self) -> Result<()> {
        Ok(rustix::process::kill_process(Pid::from_child(&self.child), Signal::CONT)?)
    }

    /// Lets the server shut down by itself, so that it can write its profile.
    pub(super) fn end(mut self) -> Result<()> {
        // The server closes the connection instead of a reply.
        let _ = self.client()?.call(&["SHUTDOWN", "NOSAVE"]);
        until("the server has ended", Duration::from_millis(5), || Ok(self.child.try_wait()?.is_some()))
    }

    fn wait_until_up(&mut self) -> Result<()> {
        let deadline = Instant::now() + START;
        loop {
            interrupt::check()?;
            if let Some(status) = self.child.try_wait()? {
                let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                bail!(
                    "the server ended during its start, {status}:\n{}",
                    lines[lines.len().saturating_sub(2)..].join("\n")
                );
            }
            let answers = match self.kind {
                Kind::Floor => TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_ok(),
                _ => self.client().and_then(|mut client| client.call(&["PING"])).is_ok(),
            };
            if answers {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("the server did not answer within {START:?}");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // These calls only fail if the process is gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
