//! Active defragmentation (`activedefrag`): moves entries to pages that are better filled.
//!
//! A thread of its own checks once a second how many bytes are wasted: free, but on pages that are still in use. If
//! there are too many, it goes through all slots once and moves their contents ([`quorate_keyspace::Relocation`]). It
//! locks one slot at a time, for a few dozen entries. It pauses after half a millisecond of work, so that it does not
//! noticeably delay clients.
//!
//! Neighbours in memory are not of the same slot. So the pages that entries leave become free only towards the end of a
//! pass. Copies must therefore not take new pages: the dataset would need twice its memory.
//!
//! The thread also keeps the resident memory near `maxmemory`, with or without `activedefrag`. When the sizes of a cache's
//! values change, new values don't fit where evicted ones were. Then it returns free pages at once, and moves entries.
//! Writes can open gaps faster than a pass closes them. So far above the limit, evictions keep step with the pass ([`Defrag::pace`]).
//! The replay of an append-only file opens the same gaps, and waits for whole passes ([`settle`]).

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use quorate_config::{Config, Defrag as Limits};
use quorate_keyspace::{Member, Moved, Record, Relocation, SLOTS, Scope, Slot, SlotSet};
use quorate_stdx::Rng;
use tikv_jemalloc_ctl::raw;

use crate::data::published::Loading;
use crate::data::state::Data;
use crate::os::allocator::{self, Allocator};
use crate::os::process;

/// Interval at which the thread checks whether there is work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Entries to move under a slot's lock before it is released.
const ENTRIES: usize = 64;
/// The next pass waits this many times as long as the last one took, unless over 10 % more is wasted by then.
const TRUST: u32 = 20;
/// Time to work without a pause.
const CYCLE: Duration = Duration::from_micros(500);
/// Free pages and the gaps between entries may together take this part of `maxmemory` beyond that limit.
const SLACK_PART: u64 = 16;
/// The least such slack, bytes. Each size class of each arena has pages that are not full.
const SLACK_MIN: u64 = 2 << 20;
/// The share of a processor's time for a pass that `maxmemory` demands, percent. It has to keep up with evictions.
const URGENT_EFFORT: u32 = 75;
/// Evictions wait for the pass while the resident memory exceeds `maxmemory` by this part of it.
const FAR_PART: u64 = 7;
/// Longest such wait of one command. A busy script may hold the pass up.
const PACE_MAX: Duration = Duration::from_millis(10);

/// State and figures of active defragmentation.
#[derive(Default)]
pub struct Defrag {
    /// `active_defrag_running`: the share of a processor's time that it uses now, percent.
    pub running: AtomicU32,
    /// Entries that were moved.
    pub moved: AtomicU64,
    /// Entries that were not moved, because they are large.
    pub left: AtomicU64,
    /// For how long too much has been wasted, milliseconds, without the current period.
    total: AtomicU64,
    since: Mutex<Option<Instant>>,
    changed: Condvar,
    /// Whether a sample has found too much resident memory since the thread last looked.
    is_alerted: AtomicBool,
    /// Whether the last sample has found far too much.
    is_far: AtomicBool,
    /// Bytes that were evicted meanwhile, since the end of the last pass.
    paced: AtomicU64,
    /// Slots that the current pass has finished.
    passed: AtomicU64,
    /// How often the thread has checked for work, and done it.
    rounds: AtomicU64,
}

impl Defrag {
    /// For how long too much has been wasted: in all, and in the current period.
    pub fn times(&self) -> (Duration, Duration) {
        let now = self.since.lock().map_or(Duration::ZERO, |since| since.elapsed());
        (Duration::from_millis(self.total.load(Ordering::Relaxed)) + now, now)
    }

    /// Resets the figures (CONFIG RESETSTAT).
    pub fn reset(&self) {
        for count in [&self.moved, &self.left, &self.total] {
            count.store(0, Ordering::Relaxed);
        }
    }

    /// Makes the thread check for work at once.
    pub fn wake(&self) {
        // The lock makes sure that the thread is not between its check and its sleep.
        let _since = self.since.lock();
        self.changed.notify_all();
    }

    /// Alerts the thread if this sample shows too much resident memory for `maxmemory`.
    pub fn on_sample(&self, maxmemory: u64, allocator: &Allocator) {
        let over = (allocator.active + allocator.free).saturating_sub(maxmemory.max(allocator.allocated));
        self.is_far.store(maxmemory > 0 && over > SLACK_MIN.max(maxmemory / FAR_PART), Ordering::Relaxed);
        if (must_purge(maxmemory, allocator) || must_move(maxmemory, allocator))
            && !self.is_alerted.swap(true, Ordering::Relaxed)
        {
            self.wake();
        }
    }

    /// Delays a thread that has evicted `bytes`, if the resident memory is far above `maxmemory`. Each evicted byte may leave a gap,
    /// so a whole pass then allows only as many as the usual slack.
    pub fn pace(&self, maxmemory: u64, bytes: u64) {
        if bytes == 0 || !self.is_far.load(Ordering::Relaxed) {
            return;
        }
        self.paced.fetch_add(bytes, Ordering::Relaxed);
        let is_ahead = || {
            let allowed = maxmemory / SLACK_PART / SLOTS as u64 * self.passed.load(Ordering::Relaxed);
            let is_working = self.is_alerted.load(Ordering::Relaxed) || self.running.load(Ordering::Relaxed) > 0;
            is_working && self.paced.load(Ordering::Relaxed) > allowed
        };
        let began = Instant::now();
        while is_ahead() && began.elapsed() < PACE_MAX {
            std::thread::sleep(CYCLE);
        }
    }

    fn note(&self, is_wasteful: bool) {
        let mut since = self.since.lock();
        match (*since, is_wasteful) {
            (None, true) => *since = Some(Instant::now()),
            (Some(began), false) => {
                self.total.fetch_add(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                *since = None;
            }
            _ => {}
        }
    }
}

/// Waits until the thread has done what `maxmemory` demands. The caller must be quiet. Returns how many bytes it may write until it
/// calls again.
pub fn settle(data: &Data) -> u64 {
    let maxmemory = data.config.load().memory.max;
    let defrag = &data.defrag;
    if maxmemory == 0 {
        return u64::MAX;
    }
    // The round that is under way may have looked too early.
    let awaited = defrag.rounds.load(Ordering::Relaxed) + 2;
    let mut is_needed = true;
    while is_needed && defrag.rounds.load(Ordering::Relaxed) < awaited && !data.stopping.load(Ordering::Acquire) {
        let allocator = Allocator::sample();
        is_needed = must_purge(maxmemory, &allocator) || must_move(maxmemory, &allocator);
        if is_needed {
            defrag.on_sample(maxmemory, &allocator);
            process::extend_timeout();
            std::thread::sleep(PACE_MAX);
        }
    }
    SLACK_MIN.max(maxmemory / SLACK_PART) / 2
}

/// Whether `spare` bytes on top of `needed` ones exceed `maxmemory` by too much.
fn exceeds(maxmemory: u64, needed: u64, spare: u64) -> bool {
    maxmemory > 0 && (needed + spare).saturating_sub(maxmemory.max(needed)) > SLACK_MIN.max(maxmemory / SLACK_PART)
}

fn must_purge(maxmemory: u64, allocator: &Allocator) -> bool {
    let gaps = allocator.active.saturating_sub(allocator.allocated);
    // A few free pages stay, or each eviction would be followed by a page fault.
    exceeds(maxmemory, allocator.allocated, gaps + allocator.free)
        && exceeds(maxmemory, allocator.active.max(maxmemory), 4 * allocator.free)
}

fn must_move(maxmemory: u64, allocator: &Allocator) -> bool {
    exceeds(maxmemory, allocator.allocated, allocator.active.saturating_sub(allocator.allocated))
}

/// The share of a processor's time that defragmentation may use, percent, for this many bytes in use and wasted. `None`
/// if there is nothing to do.
fn effort(limits: &Limits, used: u64, wasted: u64) -> Option<u32> {
    let percent = wasted.saturating_mul(100) / used.max(1);
    let lower = u64::from(limits.lower);
    let upper = u64::from(limits.upper);
    if !limits.active || wasted <= limits.ignore_bytes || percent < lower {
        return None;
    }
    let min = limits.cycle_min;
    let max = limits.cycle_max.max(limits.cycle_min);
    let along = (percent - lower).min(upper.saturating_sub(lower));
    Some(min + (u64::from(max - min) * along / upper.saturating_sub(lower).max(1)) as u32)
}

/// Starts the thread. It ends soon after the server's `stopping` is set and [`Defrag::wake`] is called.
pub fn start(data: &Arc<Data>) -> std::io::Result<JoinHandle<()>> {
    let weak = Arc::downgrade(data);
    data.on_config_change(move |change| {
        // A thread that was active sees by itself that it no longer is.
        if let Some(data) = weak.upgrade().filter(|_| change.config.defrag.active) {
            data.defrag.wake();
        }
    });
    let data = Arc::clone(data);
    std::thread::Builder::new().name("defrag".to_owned()).spawn(move || {
        process::step_back();
        keep_nothing_at_hand();
        Mover { member: data.space.join(), settled: None, arena: Cell::new(u32::MAX), data }.run();
    })
}

/// Turns off the allocator's cache for this thread. That cache would give freed memory to the next copy, so each copy
/// would lie where the original before it was.
fn keep_nothing_at_hand() {
    // SAFETY: the name ends in a zero byte, and the value is of the control's type. If the allocator refuses, less is
    // gained.
    let _ = unsafe { raw::write(b"thread.tcache.enabled\0", false) };
}

/// Makes the allocator serve this thread from the arena of `entry`; `arena` is the one it uses now. There copies fill
/// pages that are in use, and take no new ones.
fn allocate_beside(entry: &Record, arena: &Cell<u32>) {
    let mut place: *const Record = entry;
    let mut found = 0u32;
    let mut size = size_of::<u32>();
    // SAFETY: the names end in zero bytes, and the values are of the controls' types.
    unsafe {
        let name = c"arenas.lookup".as_ptr();
        let found = (&raw mut found).cast();
        let place = (&raw mut place).cast();
        if tikv_jemalloc_sys::mallctl(name, found, &raw mut size, place, size_of::<*const Record>()) != 0 {
            return;
        }
    }
    if arena.replace(found) != found {
        // SAFETY: as above.
        let _ = unsafe { raw::write(b"thread.arena\0", found) };
    }
}

struct Mover {
    data: Arc<Data>,
    member: Member,
    settled: Option<Settled>,
    /// Index of the arena that serves this thread.
    arena: Cell<u32>,
}

/// The result of the last complete pass.
#[derive(Clone, Copy)]
struct Settled {
    /// Bytes that were still wasted.
    wasted: u64,
    /// They count as unavoidable until then.
    until: Instant,
}

impl Mover {
    fn run(mut self) {
        while !self.data.stopping.load(Ordering::Acquire) {
            self.purge_if_alerted();
            if let Some(effort) = self.look() {
                self.data.defrag.running.store(effort, Ordering::Relaxed);
                let began = Instant::now();
                let is_done = self.move_all(effort);
                self.settled = is_done.then(|| Settled {
                    wasted: wasted(),
                    until: Instant::now() + TRUST * began.elapsed().max(CHECK_INTERVAL),
                });
                self.data.defrag.running.store(0, Ordering::Relaxed);
            }
            self.data.defrag.rounds.fetch_add(1, Ordering::Relaxed);
            let mut since = self.data.defrag.since.lock();
            if self.data.stopping.load(Ordering::Acquire) {
                return;
            }
            match self.data.config.load().defrag.active {
                _ if self.data.defrag.is_alerted.load(Ordering::Relaxed) => {}
                true => _ = self.data.defrag.changed.wait_for(&mut since, CHECK_INTERVAL),
                false => self.data.defrag.changed.wait(&mut since),
            }
        }
    }

    fn purge_if_alerted(&self) {
        if self.data.defrag.is_alerted.swap(false, Ordering::Relaxed)
            && must_purge(self.data.config.load().memory.max, &Allocator::sample())
        {
            allocator::purge();
        }
    }

    /// The share of a processor's time to use now, percent; `None` if there is nothing to do.
    fn look(&mut self) -> Option<u32> {
        let config = self.data.config.load();
        if !may_move(&config) {
            self.data.defrag.note(false);
            return None;
        }
        let allocator = Allocator::sample();
        let wasted = allocator.active.saturating_sub(allocator.allocated);
        let urgent = must_move(config.memory.max, &allocator).then_some(URGENT_EFFORT);
        let is_loading = self.data.published().loading != Loading::No;
        let effort = effort(&config.defrag, allocator.allocated, wasted).filter(|_| !is_loading).max(urgent);
        self.data.defrag.note(effort.is_some());
        let settled = self.settled.filter(|settled| Instant::now() < settled.until).map_or(0, |settled| settled.wasted);
        effort.filter(|_| wasted > settled + settled / 10)
    }

    /// Moves all slots' entries once. Returns false if it was told to stop.
    fn move_all(&mut self, effort: u32) -> bool {
        let data = Arc::clone(&self.data);
        let goes_on = || may_move(&data.config.load()) && !data.stopping.load(Ordering::Acquire);
        let mut cycle = Cycle { worked: Duration::ZERO, effort };
        let scope = data.published().scope(data.now().unix, Rng::new(0));
        quorate_values::dict::prepare_compaction();
        for slot in Slot::all().take_while(|_| goes_on()) {
            self.purge_if_alerted();
            let mut relocation = Relocation::new(slot);
            while !self.bite(&mut relocation, &scope, &mut cycle).finished && goes_on() {}
            data.defrag.passed.fetch_add(1, Ordering::Relaxed);
        }
        for count in &[&data.defrag.passed, &data.defrag.paced] {
            count.store(0, Ordering::Relaxed);
        }
        data.scripts.cache.relocate(|took| cycle.add(took));
        data.memory.forget_survey();
        goes_on()
    }

    fn bite(&mut self, relocation: &mut Relocation, scope: &Scope, cycle: &mut Cycle) -> Moved {
        let data = &self.data;
        let began = Instant::now();
        self.member.enter();
        let slots = SlotSet::One(relocation.slot());
        let view = self.member.view_unless(slots, scope, || data.scripts.is_busy());
        let moved =
            view.map(|mut view| view.relocate(relocation, ENTRIES, |entry| allocate_beside(entry, &self.arena)));
        self.member.leave();
        let took = began.elapsed();
        if let Some(moved) = moved {
            data.latency.note(&data.config.load(), "active-defrag-cycle", took);
            data.defrag.moved.fetch_add(moved.entries as u64, Ordering::Relaxed);
            data.defrag.left.fetch_add(moved.left as u64, Ordering::Relaxed);
        }
        cycle.add(took);
        moved.unwrap_or_default()
    }
}

fn may_move(config: &Config) -> bool {
    config.defrag.active || config.memory.max > 0
}

/// Free bytes on pages that are in use.
fn wasted() -> u64 {
    let Allocator { allocated, active, .. } = Allocator::sample();
    active.saturating_sub(allocated)
}

/// Alternates work and pauses, so that work takes `effort` percent of the time.
struct Cycle {
    worked: Duration,
    effort: u32,
}

impl Cycle {
    /// Records time spent on work, and sleeps when a pause is due. The caller must hold no lock.
    fn add(&mut self, worked: Duration) {
        self.worked += worked;
        if self.worked >= CYCLE {
            std::thread::sleep(self.worked * (100 - self.effort.min(99)) / self.effort.max(1));
            self.worked = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_pages_go_if_the_gaps_have_used_the_slack() {
        let purges = |allocated: u64, gaps: u64, free: u64| {
            let active = (allocated + gaps) << 20;
            let allocated = allocated << 20;
            let free = free << 20;
            must_purge(640 << 20, &Allocator { allocated, active, free, ..Allocator::default() })
        };
        assert_eq!([purges(640, 0, 39), purges(640, 0, 41), purges(300, 0, 300)], [false, true, false]);
        assert_eq!([purges(640, 39, 9), purges(640, 39, 11)], [false, true]);
    }

    #[test]
    fn the_effort_grows_with_what_is_wasted_and_nothing_is_done_about_little() {
        let limits = Limits { active: true, ..Limits::default() };
        let of = |used: u64, wasted: u64| effort(&limits, used << 20, wasted << 20);
        assert_eq!([of(1000, 90), of(500, 100), of(1010, 101)], [None, None, Some(1)]);
        assert_eq!(
            [of(1000, 550), of(1000, 1000), of(100, 5000), of(0, 200)],
            [Some(13), Some(25), Some(25), Some(25)]
        );
        assert_eq!(effort(&Limits::default(), 1 << 20, 1 << 40), None);
        let odd = Limits { lower: 50, upper: 20, cycle_min: 30, cycle_max: 3, ..limits };
        assert_eq!(effort(&odd, 1 << 30, 1 << 30), Some(30));
    }
}
