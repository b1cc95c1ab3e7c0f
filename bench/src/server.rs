//! Starts the servers under measurement, places them on cores, and ends them.
//!
//! Every server gets an empty temporary directory, a free port of 127.0.0.1, no persistence, and a core. It is killed when its
//! [`Server`] is dropped, or by the kernel if this process dies first. Servers that are not being measured are stopped (SIGSTOP),
//! so that only one runs at a time.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_stdx::free_port;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;

use super::cases::{Batch, Case, Reply, SET_P16, Walk};
use super::client::Client;
use super::interrupt;
use super::load::Load;
use super::transport::Endpoint;
use super::wait::until;

/// This many requests fit into a socket's buffer, even with several values each. With large values, the load waits for the server.
const FILL_PIPELINE: usize = 32;
const FILL_CLIENTS: usize = 8;
/// Number of files that the benchmark opens besides its connections.
const OTHER_FILES: u64 = 100;

/// A kind of server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Kind {
    Valkey,
    Redis,
    Kevy,
    Quorate,
}

impl Kind {
    /// In the order of the rounds and of the report.
    pub(super) const ALL: [Kind; 4] = [Kind::Valkey, Kind::Redis, Kind::Kevy, Kind::Quorate];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Valkey => "valkey",
            Kind::Redis => "redis",
            Kind::Kevy => "kevy",
            Kind::Quorate => "quorate",
        }
    }

    /// Whether it is a server of another project. The run goes on without one that fails.
    pub(super) fn is_peer(self) -> bool {
        self != Kind::Quorate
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
    /// Chooses the first two cores that this process may use. With `taskset`, these can be any two.
    fn choose() -> Result<Cores> {
        let all = sched_getaffinity(None)?;
        let mut usable = (0..CpuSet::MAX_CPU).filter(|&core| all.is_set(core));
        let (server, load) = usable.next().zip(usable.next()).context("a benchmark needs two CPU cores")?;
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
    threads: Option<u32>,
    pub(super) cores: Cores,
}

/// The options of one start.
pub(super) struct Launch<'a> {
    pub(super) kind: Kind,
    pub(super) affinity: Affinity,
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
        Launch { kind, affinity, extra: &[], threads: None, under: &[], port: None, encrypted: false }
    }
}

/// A running server; dropping it kills it.
pub(super) struct Server {
    pub(super) port: u16,
    /// The port for the load: the one for TLS if there is one.
    pub(super) endpoint: Endpoint,
    pub(super) kind: Kind,
    child: Child,
    directory: TempDir,
}

impl Launcher {
    /// Chooses the cores, and moves this thread to that of the load generator. From now on, a signal ends the run with an error.
    pub(super) fn new(programs: Vec<(Kind, PathBuf)>, threads: Option<u32>) -> Result<Launcher> {
        interrupt::watch()?;
        let cores = Cores::choose()?;
        cores.move_to(Affinity::LoadCore)?;
        Ok(Launcher { programs, threads, cores })
    }

    pub(super) fn program(&self, kind: Kind) -> Result<&Path> {
        let found = self.programs.iter().find(|(known, _)| *known == kind);
        found.map(|(_, path)| path.as_path()).with_context(|| format!("there is no program of {}", kind.name()))
    }

    /// Starts a server and waits until it answers.
    pub(super) fn start(&self, launch: &Launch<'_>) -> Result<Server> {
        let directory = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let port = launch.port.unwrap_or_else(free_port);
        let mut words = Vec::from_iter(launch.under.iter().map(|word| word.to_string()));
        words.push(self.program(launch.kind)?.display().to_string());
        words.extend(self.arguments(launch, port, directory.path()));
        let mut endpoint = Endpoint::plain(port);
        if launch.encrypted {
            let (encrypted, told) = Endpoint::encrypted(free_port(), directory.path())?;
            words.extend(told);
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
        let child = command.spawn().with_context(|| format!("can't start {}", words[0]))?;
        let mut server = Server { port, endpoint, kind: launch.kind, child, directory };
        server.wait_until_up().with_context(|| format!("{} on port {port}", launch.kind.name()))?;
        Ok(server)
    }

    fn arguments(&self, launch: &Launch<'_>, port: u16, directory: &Path) -> Vec<String> {
        let (first, directive, threads) = match launch.kind {
            Kind::Quorate => (&["server", "--save", ""][..], "--network-threads", launch.threads.or(self.threads)),
            Kind::Valkey | Kind::Redis => (&["--save", ""][..], "--io-threads", launch.threads),
            Kind::Kevy => (&["--no-aof"][..], "--threads", launch.threads.or(Some(1))),
        };
        let place = ["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir", &directory.to_string_lossy()];
        let extra = if launch.kind == Kind::Kevy { &[] } else { launch.extra };
        let mut words = Vec::from_iter([first, &place, extra].concat().into_iter().map(str::to_owned));
        if let Some(threads) = threads {
            words.extend([directive.to_owned(), threads.to_string()]);
        }
        words
    }

    /// Starts a server for a case, and fills it.
    pub(super) fn start_for(&self, case: &Case, kind: Kind, keys: u64) -> Result<Server> {
        let affinity = if case.threads.is_some() { Affinity::Anywhere } else { Affinity::ServerCore };
        let server = self.start(&Launch {
            extra: case.directives,
            threads: case.threads,
            encrypted: case.encrypted,
            ..Launch::of(kind, affinity)
        })?;
        server.fill(case, keys)?;
        Ok(server)
    }

    /// Starts a server and fills it with `keys` strings.
    pub(super) fn filled(&self, kind: Kind, affinity: Affinity, extra: &[&str], keys: u64) -> Result<Server> {
        let server = self.start(&Launch { extra, ..Launch::of(kind, affinity) })?;
        server.fill(&SET_P16, keys)?;
        Ok(server)
    }
}

/// Raises this process' limit of open files, if it is too low for this many connections. The servers inherit the limit.
pub(super) fn allow_connections(count: usize) -> Result<()> {
    let wanted = count as u64 + OTHER_FILES;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    let raised = Rlimit { current: Some(wanted), maximum: limit.maximum.map(|maximum| maximum.max(wanted)) };
    setrlimit(Resource::Nofile, raised)
        .with_context(|| format!("can't open {count} connections; allow {wanted} open files with ulimit -n"))
}

impl Server {
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn client(&self) -> Result<Client> {
        Client::connect(self.port)
    }

    /// Stores the data of a case, in a run with `keys` keys.
    pub(super) fn fill(&self, case: &Case, keys: u64) -> Result<()> {
        if case.fill.is_empty() {
            return Ok(());
        }
        self.send_to_each(case.fill, case.fill_reply, case.keys(keys), case.fill_laps).context("can't fill the server")
    }

    /// Sends this request to each of `keys` keys, `laps` times.
    pub(super) fn send_to_each(&self, request: &str, reply: Reply, keys: u64, laps: u64) -> Result<()> {
        let batch = Batch::new(request, FILL_PIPELINE, Walk::ascending(keys));
        Load::connect(&Endpoint::plain(self.port), FILL_CLIENTS, batch, reply)?.exactly(keys * laps)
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
        until("the server answers", Duration::from_millis(2), || {
            if let Some(status) = self.child.try_wait()? {
                let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                bail!(
                    "the server ended during its start, {status}:\n{}",
                    lines[lines.len().saturating_sub(2)..].join("\n")
                );
            }
            Ok(self.client().and_then(|mut client| client.call(&["PING"])).is_ok())
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // These calls only fail if the process is gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
