//! Detects pauses of a virtual machine, in which its host does not run one or all of its cores.
//!
//! Such pauses last for milliseconds. They happen when the machine takes memory back that the host has given to others, for example
//! while a replica is filled. They also happen when the machine has used up its share of the host's CPU time, for example while a
//! server works in the background. No server can avoid them, so the probe does not count these times.
//!
//! On each core, a thread with a higher priority than the probe sleeps and checks whether it wakes up in time. The kernel may also
//! be the cause of a delay, with work that a server has asked for. So the probe never leaves out more time than the kernel reports
//! as stolen from that core.
//!
//! Memory that is free for a few seconds is lent to the host. The next process that needs it waits for the host page by page. On
//! such machines, huge pages were touched at 0.5 GB/s instead of 4 GB/s, and single page faults took 4 ms instead of 0.3 ms. So the
//! benchmark takes free memory back before each measurement in which a server grows.

use std::fs;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use memmap2::{Advice, MmapMut};
use rustix::thread::{CpuSet, sched_setaffinity};

use super::probe::{Background, Priority, become_realtime};

/// How long each watcher sleeps. Shorter pauses are not noticed.
const BEAT: Duration = Duration::from_micros(500);

/// Makes the host return free memory: as much as a server needs in one measurement.
pub(super) fn take_memory_back() -> Result<()> {
    const BYTES: usize = 512 << 20;
    // The kernel keeps huge and small pages apart, and each server uses only one kind. All pages are free again when this returns.
    let mut taken = Vec::new();
    for size in [Advice::HugePage, Advice::NoHugePage] {
        let mut memory = MmapMut::map_anon(BYTES).context("can't take free memory")?;
        // A kernel without huge pages refuses this, and keeps no pages apart.
        let _ = memory.advise(size);
        memory.fill(1);
        taken.push(memory);
    }
    Ok(())
}

/// Watches the cores until it is dropped.
pub(super) struct Pauses(Vec<(Arc<Mutex<Beats>>, Background)>);

/// The observations of one core's watcher.
struct Beats {
    last: Instant,
    /// From the time at which the watcher should have woken up until it did, if the host was the cause.
    paused: Vec<(Instant, Instant)>,
    steal: StealTime,
}

/// The time that the host has taken from a core, as the kernel reports it.
struct StealTime {
    before: Duration,
    /// Delays that the watcher has attributed to the host.
    explained: Duration,
}

impl StealTime {
    /// The kernel counts stolen time in clock ticks, and one tick late.
    const STEP: Duration = Duration::from_millis(10);

    /// Whether the host can be the cause of the delay `late`. `total` is the stolen time since the machine started.
    fn explains(&mut self, late: Duration, total: Duration) -> bool {
        let possible = !total.is_zero() && self.explained <= total - self.before + StealTime::STEP;
        self.explained += if possible { late } else { Duration::ZERO };
        possible
    }
}

impl Pauses {
    /// Starts a watcher on each of these cores.
    ///
    /// # Errors
    /// If the kernel does not report stolen time.
    pub(super) fn watch(cores: impl Iterator<Item = CpuSet>) -> Result<Pauses> {
        let watcher = |core: CpuSet| {
            let steal = StealTime { before: stolen(&core)?, explained: Duration::ZERO };
            let beats = Arc::new(Mutex::new(Beats { last: Instant::now(), paused: Vec::new(), steal }));
            let ours = Arc::clone(&beats);
            let background = Background::start(move |stop| {
                sched_setaffinity(None, &core)?;
                // With normal priority it would be late whenever other threads are busy.
                while become_realtime(Priority::Watcher) && !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    beat(&ours, &core)?;
                }
                Ok(())
            });
            Ok((beats, background))
        };
        cores.map(watcher).collect::<Result<_>>().map(Pauses)
    }

    /// How long a core was paused in this period, which must just have ended.
    pub(super) fn within(&self, start: Instant, end: Instant) -> Duration {
        let mut paused = Vec::new();
        for (beats, _) in &self.0 {
            // A paused watcher reports its pause only afterwards. A watcher without real-time priority reports nothing, so nothing
            // is left out.
            let deadline = Instant::now() + 20 * BEAT;
            while beats.lock().expect("no watcher panics").last < end && Instant::now() < deadline {
                std::thread::sleep(BEAT / 5);
            }
            paused.extend_from_slice(&beats.lock().expect("no watcher panics").paused);
        }
        covered(paused, start, end)
    }
}

fn beat(beats: &Mutex<Beats>, core: &CpuSet) -> Result<()> {
    let due = Instant::now() + BEAT;
    std::thread::sleep(BEAT);
    let now = Instant::now();
    let late = now.saturating_duration_since(due);
    let total = if late > BEAT { stolen(core)? } else { Duration::ZERO };
    let mut beats = beats.lock().expect("no reader panics");
    if late > BEAT && beats.steal.explains(late, total) {
        beats.paused.push((due, now));
    }
    beats.last = now;
    Ok(())
}

/// How long the host has kept a core from running since the machine started.
fn stolen(core: &CpuSet) -> Result<Duration> {
    let number = (0..CpuSet::MAX_CPU).find(|&number| core.is_set(number)).context("a watcher has a core")?;
    let name = format!("cpu{number} ");
    let text = fs::read_to_string("/proc/stat").context("can't read /proc/stat")?;
    // User, nice, system, idle, iowait, irq, softirq, steal.
    let ticks = text.lines().find_map(|line| line.strip_prefix(&name)?.split(' ').nth(7)?.parse().ok());
    Ok(StealTime::STEP * ticks.with_context(|| format!("/proc/stat has no stolen time of core {number}"))?)
}

/// How much of the time from `start` to `end` these periods cover. They may overlap.
fn covered(mut times: Vec<(Instant, Instant)>, start: Instant, end: Instant) -> Duration {
    times.sort_unstable();
    let mut reached = start;
    let mut sum = Duration::ZERO;
    for (from, to) in times {
        let from = from.max(reached);
        let to = to.min(end);
        sum += to.saturating_duration_since(from);
        reached = reached.max(to);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_cores_have_missed_counts_once() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let times = vec![(at(8), at(9)), (at(1), at(5)), (at(2), at(3)), (at(4), at(7))];
        assert_eq!(covered(times.clone(), at(0), at(10)), Duration::from_millis(7));
        assert_eq!(covered(times, at(3), at(6)), Duration::from_millis(3));
        assert_eq!(covered(Vec::new(), at(0), at(10)), Duration::ZERO);
    }

    #[test]
    fn no_more_is_left_out_than_was_stolen() {
        let millis = Duration::from_millis;
        let mut steal = StealTime { before: millis(500), explained: Duration::ZERO };
        assert!(steal.explains(millis(8), millis(500)) && steal.explains(millis(8), millis(500)));
        assert!(!steal.explains(millis(1), millis(500)), "the kernel reports no stolen time");
        assert!(steal.explains(millis(1), millis(510)));
        let mut machine = StealTime { before: Duration::ZERO, explained: Duration::ZERO };
        assert!(!machine.explains(millis(1), Duration::ZERO), "there is no host");
    }
}
