//! Measures the store of `quorate init` as applications reach it, beside three servers of each peer.
//!
//! All have TLS, a password and `appendfsync always`. The peers replicate asynchronously, and their clients are at the primary. With
//! WAITAOF behind each write or pipeline, they come nearest to our guarantee. All processes share all cores, and the deployments take
//! turns. So only the ratios mean anything.

pub(super) mod deployment;

use std::time::Duration;

use anyhow::{Context, Result};

use super::cases::{Batch, CLIENTS, Reply, Walk};
use super::load::{Bounds, Load};
use super::options::Effort;
use super::report::Figure;
use super::server::{Affinity, Kind, Launcher};
use super::stats::{Samples, millis};
use super::transport::Endpoint;
use deployment::Deployment;

const GET: &str = "GET $key";
pub(super) const SET: &str = "SET $key $value";
const LIMITER: &str = "EVAL \"local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end \
                       return n\" 1 $numbered:limit:";
const WAITAOF: &str = "WAITAOF 1 2 0";
/// Nine servers must hold them.
pub(super) const MOST_KEYS: u64 = 100_000;

pub(super) struct Workload<'a> {
    pub(super) name: &'a str,
    pub(super) clients: usize,
    pub(super) pipeline: usize,
    pub(super) request: &'a str,
    /// Takes the place of each tenth request.
    pub(super) rare_request: Option<&'a str>,
}

pub(super) const READS: Workload =
    Workload { name: "GET", clients: CLIENTS, pipeline: 1, request: GET, rare_request: None };
pub(super) const WORKLOADS: [Workload; 8] = [
    Workload { name: "SET of one client", clients: 1, request: SET, ..READS },
    Workload { name: "SET", request: SET, ..READS },
    Workload { name: "SET in pipelines of 16", pipeline: 16, request: SET, ..READS },
    Workload { name: "a rate limiter's script", request: LIMITER, ..READS },
    Workload { name: "90 % GET, 10 % SET", rare_request: Some(SET), ..READS },
    Workload { name: "GET of one client", clients: 1, ..READS },
    READS,
    Workload { name: "GET in pipelines of 16", pipeline: 16, ..READS },
];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Way {
    Primary,
    Replica,
    Proxy,
    /// At a peer's primary.
    WaitAof,
    /// The same without WAITAOF, and with `appendfsync everysec`.
    EverySecond,
}

/// The lines of the report, each with our way and that of the peers.
const LINES: [(&str, Way, Way); 4] = [
    ("at the primary", Way::Primary, Way::Primary),
    ("at a replica", Way::Replica, Way::Primary),
    ("through the proxy", Way::Proxy, Way::Primary),
    ("at the primary; peers with WAITAOF", Way::Primary, Way::WaitAof),
];

/// The measurements of one way to a deployment.
pub(super) struct Series<'d> {
    pub(super) deployment: &'d Deployment,
    pub(super) way: Way,
    /// Requests a second in each round.
    pub(super) rates: Samples,
    /// The round trips of all rounds, ms.
    pub(super) round_trips: Samples,
}

impl Series<'_> {
    pub(super) fn new(deployment: &Deployment, way: Way) -> Series<'_> {
        Series { deployment, way, rates: Samples::default(), round_trips: Samples::default() }
    }

    /// The median of the rates; `None` if most rounds have ended before the first reply.
    pub(super) fn rate(&self) -> Option<f64> {
        let median = self.rates.median();
        (median > 0.0).then_some(median)
    }

    /// Measures one more round.
    pub(super) fn extend(&mut self, workload: &Workload, effort: &Effort) -> Result<()> {
        let deployment = self.deployment;
        let endpoints = match self.way {
            Way::Primary | Way::WaitAof | Way::EverySecond => &deployment.hosts[..1],
            Way::Replica => &deployment.hosts[1..2],
            Way::Proxy => deployment.proxy.as_slice(),
        };
        if deployment.kind == Kind::Redis {
            deployment.set_appendfsync(if self.way == Way::EverySecond { "everysec" } else { "always" })?;
        }
        let mut load = connect(deployment, endpoints, workload, self.way, effort)?.timed();
        let window = load.measure(bounds(effort), || Ok(Duration::ZERO))?;
        self.rates.push((window.requests * workload.pipeline as u64) as f64 / window.elapsed.as_secs_f64());
        for &round_trip in load.round_trips() {
            self.round_trips.push(millis(round_trip));
        }
        // Asynchronous replicas must not work in the time of the next measurement.
        deployment.await_replicas()
    }
}

impl Workload<'_> {
    fn writes(&self) -> bool {
        self.request != GET || self.rare_request.is_some()
    }
}

pub(super) fn throughput(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    launcher.cores.move_to(Affinity::Anywhere)?;
    let deployments = kinds.iter().map(|&kind| filled(launcher, kind, 1, effort)).collect::<Result<Vec<_>>>()?;
    let mut figures = Vec::new();
    for workload in &WORKLOADS {
        figures.extend(compare(&deployments, workload, effort)?);
    }
    if let Some(ours) = deployments.iter().find(|deployment| deployment.kind == Kind::Quorate) {
        figures.push(primary_share(ours, effort)?);
    }
    launcher.cores.move_to(Affinity::LoadCore)?;
    Ok(figures)
}

/// Starts a deployment, and stores the keys that the workloads use.
pub(super) fn filled(launcher: &Launcher, kind: Kind, shards: u8, effort: &Effort) -> Result<Deployment> {
    let deployment = Deployment::start(launcher, kind, shards).with_context(|| kind.name())?;
    let keys = effort.keys.min(MOST_KEYS);
    let fill = Batch::new(SET, 1000, Walk::ascending(keys));
    Load::logged_in(&deployment.hosts[..1], 1, &deployment.password, fill, Reply::Ok)?.exactly(keys)?;
    Ok(deployment)
}

/// Measures a workload on each way to each deployment, in turns.
pub(super) fn measure<'d>(
    deployments: &'d [Deployment],
    workload: &Workload,
    effort: &Effort,
) -> Result<Vec<Series<'d>>> {
    let mut all = Vec::new();
    for deployment in deployments {
        let ways: &[Way] = match deployment.kind {
            Kind::Quorate => &[Way::Primary, Way::Replica, Way::Proxy],
            Kind::Redis if workload.writes() => &[Way::Primary, Way::WaitAof, Way::EverySecond],
            _ if workload.writes() => &[Way::Primary, Way::WaitAof],
            _ => &[Way::Primary],
        };
        all.extend(ways.iter().map(|&way| Series::new(deployment, way)));
    }
    for _ in 0..effort.rounds {
        all.rotate_left(1);
        for series in &mut all {
            let kind = series.deployment.kind;
            series.extend(workload, effort).with_context(|| format!("{} on {}", workload.name, kind.name()))?;
        }
    }
    Ok(all)
}

fn compare(deployments: &[Deployment], workload: &Workload, effort: &Effort) -> Result<Vec<Figure>> {
    let all = measure(deployments, workload, effort)?;
    let mut figures = Vec::new();
    for (place, ours, theirs) in LINES.into_iter().filter(|(_, _, theirs)| workload.writes() || *theirs != Way::WaitAof)
    {
        let mut figure = Figure::new(format!("{}, {place}", workload.name), "1/s");
        for series in &all {
            let kind = series.deployment.kind;
            let way = if kind == Kind::Quorate { ours } else { theirs };
            if series.way == way {
                figure.push(kind, series.rates.iter());
            }
        }
        figures.push(figure);
    }
    Ok(figures)
}

/// The load counts each pipeline as one request.
fn connect(
    deployment: &Deployment,
    endpoints: &[Endpoint],
    workload: &Workload,
    way: Way,
    effort: &Effort,
) -> Result<Load> {
    let pipeline_of = |request: &str| {
        let mut commands = vec![request; workload.pipeline];
        if way == Way::WaitAof && request != GET {
            commands.push(WAITAOF);
        }
        let keys = Walk::scattered(effort.keys.min(MOST_KEYS));
        let text = commands.join(" ; ");
        (Batch::new(&text, 1, keys), Reply::Several(text.split(" ; ").count()))
    };
    let (batch, reply) = pipeline_of(workload.request);
    let mut load = Load::logged_in(endpoints, workload.clients, &deployment.password, batch, reply)?;
    if let Some((batch, reply)) = workload.rare_request.map(pipeline_of) {
        load.mix_in(batch, reply);
    }
    Ok(load)
}

pub(super) fn bounds(effort: &Effort) -> Bounds {
    Bounds { warmup: effort.window.min(Duration::from_secs(2)) / 5, window: effort.window, requests: u64::MAX }
}

fn primary_share(deployment: &Deployment, effort: &Effort) -> Result<Figure> {
    let workload = Workload { clients: CLIENTS.next_multiple_of(deployment.hosts.len()), ..READS };
    let mut load = connect(deployment, &deployment.hosts, &workload, Way::Primary, effort)?;
    let mut shares = Vec::new();
    for _ in 0..effort.rounds {
        let before = deployment.cpu_times()?;
        load.measure(bounds(effort), || Ok(Duration::ZERO))?;
        let after = deployment.cpu_times()?;
        let used = Vec::from_iter(after.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before)));
        shares.push(100.0 * used[0].div_duration_f64(used.iter().sum()));
    }
    let mut figure = Figure::new("the primary's part of the servers' CPU time, with GET at all hosts", "%");
    figure.push(Kind::Quorate, shares);
    Ok(figure)
}
