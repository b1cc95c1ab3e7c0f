//! Measures the latency of clients while the server works in the background (`disturbances.rs`).
//!
//! Each disturbance is repeated. The probe's round trips during it are shown beside those of an equally long period
//! just before. In that period all cores are busy, too, but with threads that do not use the server and have the lowest priority.
//! So it shows the noise of the machine itself: without an idle core, a process has to wait for the kernel's own threads.
//!
//! If a second server fills up during the disturbance, another thread takes as much memory before it. This matters because a virtual
//! machine can stand still for milliseconds until its host has found a page, whichever process needs it.
//!
//! The server may use every core here. With a single core, a forked child would compete with its parent. The replica stays on the
//! load generator's core.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use memmap2::{Advice, MmapMut};
use rustix::thread::{CpuSet, sched_setaffinity};

use super::cases::SET_P16;
use super::disturbances::{Disturbance, NO_DELAY, Scene, follow, holds};
use super::interrupt;
use super::options::Effort;
use super::pauses::take_memory_back;
use super::probe::{Background, Latency, Probe, Rate, Writers};
use super::progress;
use super::report::{Figure, Unit};
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stats::Samples;
use super::throughput;

/// Longer than any copy of a few gigabytes takes.
const COPIED_WITHIN: Duration = Duration::from_secs(120);
/// 20,000 SETs per second, far below the limit of any server.
const MODERATE: Rate = Rate::Batches(1000);

/// Starts a server and fills it with `keys` strings.
pub(super) fn filled(launcher: &Launcher, kind: Kind, affinity: Affinity, extra: &[&str], keys: u64) -> Result<Server> {
    let server = launcher.start(&Launch { extra, ..Launch::of(kind, affinity) })?;
    throughput::fill(&server, kind, &SET_P16, keys)?;
    Ok(server)
}

/// Measures how long a full sync takes, with default settings and without Redis' fixed delay.
pub(super) fn sync_times(launcher: &Launcher, kinds: &[Kind], keys: u64, repeats: usize) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (name, extra) in [("default settings", &[][..]), ("repl-diskless-sync-delay 0", NO_DELAY)] {
        let mut figure = Figure::new(format!("full sync, REPLICAOF to link up, {name}"), Unit::Millis);
        for &kind in kinds {
            progress::show(&format!("full sync of {} {name}", kind.name()));
            let server = filled(launcher, kind, Affinity::Anywhere, extra, keys)?;
            let times: Result<Samples> =
                (0..repeats).map(|_| Ok(millis(sync(launcher, kind, &server, keys)?))).collect();
            figure.push(kind, times.with_context(|| format!("full sync of {}", kind.name()))?);
            progress::clear();
        }
        figures.push(figure);
    }
    Ok(figures)
}

/// Measures the latency before and during a disturbance. Adds to `skipped` why servers of other projects are left out.
pub(super) fn latencies(
    launcher: &Launcher,
    kinds: &[Kind],
    effort: &Effort,
    disturbance: Disturbance,
    skipped: &mut Vec<String>,
) -> Result<Vec<Figure>> {
    let mut all = Vec::new();
    for (writes, rate) in [("no other load", None), ("20k SET/s beside", Some(MODERATE))] {
        // Only the probe follows redirections.
        if rate.is_some() && disturbance == Disturbance::Migration {
            continue;
        }
        let what = format!("{}, {writes}", disturbance.name());
        let mut figures = FIGURES.map(|(name, _)| Figure::new(format!("{name} {what}"), Unit::Millis));
        for &kind in kinds {
            progress::show(&format!("latency of {} during {what}", kind.name()));
            match repeat(launcher, kind, effort, disturbance, rate) {
                Ok(trials) => {
                    for (figure, (_, time)) in figures.iter_mut().zip(FIGURES) {
                        figure.push(kind, trials.iter().map(|trial| millis(time(trial))).collect());
                    }
                }
                Err(error) => throughput::excuse(&what, kind, &error, skipped)?,
            }
            progress::clear();
        }
        all.extend(figures);
    }
    Ok(all)
}

/// One repetition of a disturbance.
struct Trial {
    before: Latency,
    during: Latency,
    took: Duration,
}

/// The beginning of a figure's name, and its value in a trial.
type Reading = (&'static str, fn(&Trial) -> Duration);

const FIGURES: [Reading; 5] = [
    ("p99.9 latency, before", |trial| trial.before.p999),
    ("p99.9 latency, during", |trial| trial.during.p999),
    ("worst latency, before", |trial| trial.before.worst),
    ("worst latency, during", |trial| trial.during.worst),
    ("duration of", |trial| trial.took),
];

fn repeat(
    launcher: &Launcher,
    kind: Kind,
    effort: &Effort,
    disturbance: Disturbance,
    rate: Option<Rate>,
) -> Result<Vec<Trial>> {
    let keys = effort.keys;
    let mut scene = Scene::start(launcher, kind, disturbance, keys)?;
    let writers = rate.map(|rate| Writers::start(scene.server.port, keys, rate));
    let ports: Vec<u16> = [&scene.server].into_iter().chain(&scene.other).map(|server| server.port).collect();
    let mut trials = Vec::new();
    // The first disturbance is a rehearsal. It shows how long the period before the others must be.
    let mut length = Duration::ZERO;
    for _ in 0..=effort.rounds {
        scene.prepare()?;
        let probe = Probe::start(&ports, keys, &launcher.cores)?;
        take_memory_back()?;
        let mut neighbours: Vec<Background> = launcher.cores.each().map(busy_neighbour).collect();
        if scene.other.is_some() {
            neighbours.push(growing_neighbour(launcher.cores.set(Affinity::LoadCore), kind, keys, length));
        }
        probe.take()?;
        sleep(length)?;
        let before = probe.take()?;
        drop(neighbours);
        take_memory_back()?;
        probe.take()?;
        let took = scene.disturb()?;
        let during = probe.take()?;
        probe.finish()?;
        if length > Duration::ZERO {
            trials.push(Trial { before, during, took });
        }
        length = took;
    }
    writers.map(Writers::finish).transpose()?;
    Ok(trials)
}

/// Keeps a core busy with the lowest priority.
fn busy_neighbour(core: CpuSet) -> Background {
    Background::start(move |stop| {
        sched_setaffinity(None, &core)?;
        rustix::process::setpriority_process(None, 19)?;
        while !stop.load(Ordering::Relaxed) {
            std::hint::spin_loop();
        }
        Ok(())
    })
}

/// Takes as much memory as a replica with these keys, in the same time and in pages of the same kind.
fn growing_neighbour(core: CpuSet, kind: Kind, keys: u64, time: Duration) -> Background {
    const BYTES_PER_KEY: u64 = 128;
    /// Bytes that are taken at once.
    const PIECE: usize = 64 << 10;
    Background::start(move |stop| {
        sched_setaffinity(None, &core)?;
        rustix::process::setpriority_process(None, 19)?;
        let mut memory = MmapMut::map_anon((keys * BYTES_PER_KEY) as usize).context("can't take a replica's memory")?;
        // A kernel without huge pages refuses this, and keeps no pages apart.
        let _ = memory.advise(if kind == Kind::Quorate { Advice::HugePage } else { Advice::NoHugePage });
        let pieces = memory.len().div_ceil(PIECE) as u32;
        let start = Instant::now();
        for (number, piece) in memory.chunks_mut(PIECE).enumerate() {
            while start.elapsed() < time * number as u32 / pieces {
                if stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
                std::hint::spin_loop();
            }
            piece.fill(1);
        }
        Ok(())
    })
}

/// Starts a new replica of `primary`. Returns the duration of its first sync.
fn sync(launcher: &Launcher, kind: Kind, primary: &Server, keys: u64) -> Result<Duration> {
    let replica = launcher.start(&Launch::of(kind, Affinity::LoadCore))?;
    take_memory_back()?;
    let took = follow(&replica, primary)?;
    ensure!(holds(&mut replica.client()?, keys)?, "the replica's link is up, but it lacks keys");
    Ok(took)
}

/// Checks the condition after every `pause` until it holds.
pub(super) fn until(what: &str, pause: Duration, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + COPIED_WITHIN;
    while !condition()? {
        interrupt::check()?;
        ensure!(Instant::now() < deadline, "timed out after {COPIED_WITHIN:?} waiting until {what}");
        std::thread::sleep(pause);
    }
    Ok(())
}

/// Sleeps in short steps, so that an interrupt can end it.
pub(super) fn sleep(mut time: Duration) -> Result<()> {
    while !time.is_zero() {
        interrupt::check()?;
        let piece = time.min(Duration::from_millis(50));
        std::thread::sleep(piece);
        time -= piece;
    }
    Ok(())
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
