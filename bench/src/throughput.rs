//! Measures the server's CPU time per request, case by case.
//!
//! All servers of a case are started and filled first. Then they take turns of a tenth of a second, while the others are stopped.
//! So a change of the machine during the run affects all of them. This matters if other machines share its cores, because then
//! their speed can change by half within a second. Each case starts new processes, so that no case suffers from memory that another
//! one has fragmented.
//!
//! If the rounds of a case disagree about whether Quorate needs less time than another server, more rounds follow.
//!
//! A server of another project may lack a feature. Then the others go on, and the report says why it is missing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::cases::{Batch, CLIENTS, Case, Part, Reply, Supply, Walk};
use super::instructions;
use super::interrupt;
use super::load::{Bounds, Load, Window};
use super::options::Effort;
use super::pauses::take_memory_back;
use super::proc;
use super::progress;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stats::Samples;
use super::transport::Endpoint;

/// This many requests fit into a socket's buffer, even with several values each. With large values, the load waits for the server.
const FILL_PIPELINE: usize = 32;
const FILL_CLIENTS: usize = 8;

/// Approximate length of a server's turn. In shorter turns, the caches would still have the data of the other servers.
const TURN: Duration = Duration::from_millis(100);
/// Time for the caches to fill, in each turn.
const WARMUP: Duration = Duration::from_millis(20);
/// Turns with thousands of clients are this many times longer, because each one begins and ends with a request of every client.
const LONGER: u32 = 5;
/// A case in which Quorate is level with another server gets up to this many times the rounds.
const MORE_ROUNDS: usize = 10;
/// Requests on a new connection that are not measured, because the server allocates its buffers for them.
const FIRST_REQUESTS: u64 = 3;
/// Number of files that the benchmark opens besides its connections.
const OTHER_FILES: u64 = 100;

/// The figures of one server in one case.
pub(super) struct Row {
    pub(super) case: &'static str,
    pub(super) kind: Kind,
    pub(super) requests_per_second: Samples,
    pub(super) cpu_nanos_per_request: Samples,
    /// The share of time in which the server, and the load generator, used their cores.
    pub(super) busy: Samples,
    pub(super) load_busy: Samples,
    pub(super) instructions: Option<f64>,
}

struct Subject {
    kind: Kind,
    server: Server,
    /// `None` if the clients connect anew for each turn.
    load: Option<Load>,
    windows: Vec<Window>,
}

/// Measures one case on each kind of server. Adds to `skipped` why servers of other projects are left out.
pub(super) fn measure(
    launcher: &Launcher,
    case: &'static Case,
    kinds: &[Kind],
    effort: &Effort,
    count_instructions: bool,
    skipped: &mut Vec<String>,
) -> Result<Vec<Row>> {
    let kinds: Vec<Kind> = kinds.iter().copied().filter(|&kind| case.suits(kind)).collect();
    if let Err(error) = allow_connections(case.clients) {
        skipped.push(format!("{}: {error:#}", case.name));
        return Ok(Vec::new());
    }
    let mut rows = take_turns(launcher, case, &kinds, effort, skipped)?;
    if count_instructions {
        for row in &mut rows {
            match instructions::per_request(launcher, case, row.kind) {
                Ok(count) => row.instructions = Some(count),
                Err(error) => excuse(case.name, row.kind, &error, skipped)?,
            }
        }
    }
    Ok(rows)
}

/// Starts a server of each kind, and measures them in turns.
fn take_turns(
    launcher: &Launcher,
    case: &'static Case,
    kinds: &[Kind],
    effort: &Effort,
    skipped: &mut Vec<String>,
) -> Result<Vec<Row>> {
    let stays_connected = allow_connections(case.clients * kinds.len()).is_ok();
    let mut subjects = Vec::new();
    for &kind in kinds {
        match Subject::start(launcher, case, kind, effort, stays_connected) {
            Ok(subject) => subjects.push(subject),
            Err(error) => excuse(case.name, kind, &error, skipped)?,
        }
    }
    let longer = if case.clients > CLIENTS { LONGER } else { 1 };
    let turns = (effort.window.as_secs_f64() / (TURN * longer).as_secs_f64()).ceil().max(1.0) as u32;
    let bounds = Bounds {
        warmup: WARMUP * longer,
        window: effort.window / turns,
        requests: case.requests(effort.keys) / u64::from(turns),
    };
    for round in 0..effort.rounds * MORE_ROUNDS {
        if round >= effort.rounds && !is_level(&subjects) {
            break;
        }
        progress::show(&format!("{} round {}/{}", case.name, round + 1, effort.rounds));
        each(&mut subjects, case, skipped, |subject| subject.begin(case, effort, round))?;
        if case.supply != Supply::Steady {
            take_memory_back()?;
        }
        for _ in 0..turns {
            // Another server is the first in each turn.
            let step = usize::from(!subjects.is_empty());
            subjects.rotate_left(step);
            each(&mut subjects, case, skipped, |subject| subject.turn(case, effort, bounds))?;
        }
    }
    progress::clear();
    subjects.sort_by_key(|subject| kinds.iter().position(|&kind| kind == subject.kind));
    Ok(subjects.iter().map(|subject| subject.row(case.name)).collect())
}

/// Whether the rounds so far leave open if Quorate or another real server needs less time.
fn is_level(subjects: &[Subject]) -> bool {
    let Some(ours) = subjects.iter().find(|subject| subject.kind == Kind::Quorate).map(Subject::cpu) else {
        return false;
    };
    subjects.iter().any(|other| other.kind.is_peer() && ours.over(&other.cpu()).is_level())
}

/// Raises this process' limit of open files, if it is too low for this many connections. The servers inherit the limit.
fn allow_connections(count: usize) -> Result<()> {
    let wanted = count as u64 + OTHER_FILES;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    let raised = Rlimit { current: Some(wanted), maximum: limit.maximum.map(|maximum| maximum.max(wanted)) };
    setrlimit(Resource::Nofile, raised)
        .with_context(|| format!("can't open {count} connections; allow {wanted} open files with ulimit -n"))
}

/// Lets every subject act. One that fails is left out from then on, if it is of another project.
fn each(
    subjects: &mut Vec<Subject>,
    case: &Case,
    skipped: &mut Vec<String>,
    act: impl Fn(&mut Subject) -> Result<()>,
) -> Result<()> {
    for mut subject in std::mem::take(subjects) {
        match act(&mut subject) {
            Ok(()) => subjects.push(subject),
            Err(error) => excuse(case.name, subject.kind, &error, skipped)?,
        }
    }
    Ok(())
}

/// Notes why a server of another project can't take part. An error of our own server, or a signal, ends the run.
pub(super) fn excuse(what: &str, kind: Kind, error: &anyhow::Error, skipped: &mut Vec<String>) -> Result<()> {
    interrupt::check()?;
    // A server that ends at its start has logged why, in several lines.
    let reason = format!("{what} on {}: {}", kind.name(), format!("{error:#}").replace('\n', "; "));
    ensure!(kind.is_peer(), reason);
    skipped.push(reason);
    Ok(())
}

/// Fills a server with the data of the case. The floor holds none.
pub(super) fn fill(server: &Server, kind: Kind, case: &Case, keys: u64) -> Result<()> {
    if kind == Kind::Floor || case.fill.is_empty() {
        return Ok(());
    }
    send_to_each(server, case.fill, case.fill_reply, case.keys(keys), case.fill_laps)
}

/// Sends this request to each of `keys` keys, `laps` times.
pub(super) fn send_to_each(server: &Server, request: &[Part], reply: Reply, keys: u64, laps: u64) -> Result<()> {
    let batch = Batch::new(request, FILL_PIPELINE, Walk::ascending(keys));
    Load::connect(&Endpoint::plain(server.port), FILL_CLIENTS, FILL_PIPELINE, batch, reply)?.exactly(keys * laps)
}

impl Subject {
    /// Starts and fills a server. It is stopped until its first turn.
    fn start(launcher: &Launcher, case: &Case, kind: Kind, effort: &Effort, stays_connected: bool) -> Result<Subject> {
        let affinity = match case.threads {
            Some(_) if kind != Kind::Floor => Affinity::Anywhere,
            _ => Affinity::ServerCore,
        };
        let launch = Launch {
            reply: case.reply,
            extra: case.directives,
            threads: case.threads,
            encrypted: case.encrypted,
            ..Launch::of(kind, affinity)
        };
        let server = launcher.start(&launch)?;
        fill(&server, kind, case, effort.keys).context("can't fill it")?;
        let load = stays_connected.then(|| Load::of(case, &server.endpoint, case.clients, effort.keys)).transpose()?;
        server.pause()?;
        Ok(Subject { kind, server, load, windows: Vec::new() })
    }

    /// Begins a round. Restores the data if the case changes them.
    fn begin(&mut self, case: &Case, effort: &Effort, round: usize) -> Result<()> {
        self.windows.push(Window::default());
        if round > 0 && case.supply != Supply::Steady && self.kind != Kind::Floor {
            self.server.resume()?;
            self.server.client()?.call(&["FLUSHALL"])?;
            fill(&self.server, self.kind, case, effort.keys).context("can't fill it again")?;
            self.server.pause()?;
        }
        Ok(())
    }

    fn turn(&mut self, case: &Case, effort: &Effort, bounds: Bounds) -> Result<()> {
        self.server.resume()?;
        let pid = self.server.pid();
        let window = match &mut self.load {
            Some(load) => load.measure(bounds, || proc::cpu(pid))?,
            None => {
                let mut load = Load::of(case, &self.server.endpoint, case.clients, effort.keys)?;
                load.exactly(FIRST_REQUESTS * case.clients as u64)?;
                let window = load.measure(bounds, || proc::cpu(pid))?;
                load.reset()?;
                window
            }
        };
        *self.windows.last_mut().expect("a round has begun") += window;
        self.server.pause()
    }

    /// Nanoseconds of CPU time per request, in each round.
    fn cpu(&self) -> Samples {
        self.windows.iter().map(Window::cpu_nanos_per_request).collect()
    }

    fn row(&self, case: &'static str) -> Row {
        let each = |figure: fn(&Window) -> f64| self.windows.iter().map(figure).collect::<Samples>();
        Row {
            case,
            kind: self.kind,
            requests_per_second: each(|window| window.requests as f64 / window.elapsed.as_secs_f64()),
            cpu_nanos_per_request: self.cpu(),
            busy: each(|window| share(window.server_cpu, window.elapsed)),
            load_busy: each(|window| share(window.load_busy, window.elapsed)),
            instructions: None,
        }
    }
}

impl Window {
    pub(super) fn cpu_nanos_per_request(&self) -> f64 {
        self.server_cpu.as_nanos() as f64 / self.requests as f64
    }
}

fn share(cpu: Duration, elapsed: Duration) -> f64 {
    cpu.as_secs_f64() / elapsed.as_secs_f64()
}
