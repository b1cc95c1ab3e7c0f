//! Tracks how much memory is in use, cheaply enough to check it before every command.
//!
//! The allocator counts the bytes that each thread has allocated and freed, and a thread reads its own counters with
//! two loads. Each thread reports the difference to a shared sum in steps, so that the sum is rarely written. Some
//! memory is missing there: that of threads which don't report, and some that only the allocator's own statistics
//! count. The upkeep thread samples this rest.

pub mod active_expiry;
pub mod client_memory;
pub mod defrag;
pub mod evict;
pub mod held_locks;
pub mod lasting;
pub mod own_expiries;
pub mod room;
pub mod spanning;
pub mod ttl_clock;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tikv_jemalloc_ctl::thread;
use tikv_jemalloc_ctl::thread::ThreadLocal;

use crate::data::memory::room::Room;
use crate::data::push::trackers::Trackers;
use crate::os::allocator::{self, Allocator};
use crate::os::process;

/// Change in a thread's memory after which it reports, bytes.
const STEP: i64 = 1024;

/// A sample is repeated if it may be wrong by this much, bytes.
const DOUBT: i64 = 16 * STEP;
/// Tries for one sample. On a busy server some thread always reports meanwhile.
const ATTEMPTS: usize = 4;

/// How long a [`Survey`] stays valid while memory is at rest. It takes longer than the whole rest of INFO.
const SURVEY_LASTS: Duration = Duration::from_millis(10);

/// The figures that only the allocator and the kernel know, bytes.
#[derive(Clone, Copy)]
pub struct Survey {
    pub allocator: Allocator,
    /// Free pages that the system may take back.
    pub muzzy: i64,
    pub resident: u64,
}

/// The memory in use, as all threads together know it.
#[derive(Default)]
pub struct Memory {
    /// Bytes that threads have reported: allocated minus freed.
    told: AtomicI64,
    /// Bytes in use besides, from the samples.
    besides: AtomicI64,
    /// The part of `besides` that has lasted for a while; see [`lasting`].
    lasting_besides: AtomicI64,
    /// Bytes that network threads have set apart for the buffers of their clients; see [`Allowance`].
    of_clients: AtomicU64,
    /// The last sample, to be compared with the next regular one.
    sampled: AtomicI64,
    /// Unsent invalidation messages at the last two samples, bytes.
    waited: [AtomicU64; 2],
    /// `used_memory_peak`: the most that any sample has found, bytes.
    peak: AtomicU64,
    surveyed: Mutex<Option<Surveyed>>,
    /// Bytes of keys that were evicted since the last regular sample or [`Memory::recheck`].
    evicted: AtomicU64,
    /// Bytes in use when the server had started and held no data.
    pub at_start: AtomicU64,
    /// Bytes that the current snapshot holds: its buffer, and the names of the keys that writers have saved.
    pub snapshot: Arc<AtomicUsize>,
    pub room: Room,
}

struct Surveyed {
    at: Instant,
    /// [`Memory::told`] at that time.
    told: i64,
    survey: Survey,
}

impl Memory {
    /// `used_memory`: bytes in use now.
    #[inline]
    pub fn used(&self) -> u64 {
        let sum = self.told.load(Ordering::Relaxed) + self.besides.load(Ordering::Relaxed);
        u64::try_from(sum).unwrap_or(0)
    }

    /// Bytes of clients' buffers that don't count for `maxmemory`.
    pub fn of_clients(&self) -> u64 {
        self.of_clients.load(Ordering::Acquire)
    }

    /// Bytes in use without the buffers of clients, and without replies that are being built.
    pub fn without_clients(&self) -> u64 {
        // An allowance rises before its memory is reported, and falls afterwards. So one of the two readings covers `told`.
        let of_clients_before = self.of_clients();
        let told = self.told.load(Ordering::Acquire);
        let of_clients = self.of_clients().max(of_clients_before);
        let besides = self.besides.load(Ordering::Relaxed).min(self.lasting_besides.load(Ordering::Relaxed));
        u64::try_from(told + besides).unwrap_or(0).saturating_sub(of_clients)
    }

    /// The most memory that has been in use, bytes.
    pub fn peak(&self) -> u64 {
        self.peak.load(Ordering::Relaxed).max(self.used())
    }

    /// Unsent invalidation messages that the figure of [`Memory::used`] may include, bytes. They may have been sent
    /// since, which only the next sample shows.
    pub fn waited(&self) -> u64 {
        self.waited.iter().map(|waited| waited.load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    /// Asks the allocator how much memory is in use. That takes some tens of microseconds.
    pub fn sample(&self, trackers: &Trackers) -> Allocator {
        let (besides, allocator) = self.besides_now(trackers);
        self.sampled.store(besides, Ordering::Relaxed);
        self.besides.store(besides, Ordering::Relaxed);
        allocator
    }

    /// Takes a sample and asks the kernel, unless that was done just now and the threads have reported little since.
    pub fn survey(&self, trackers: &Trackers) -> Survey {
        let mut surveyed = self.surveyed.lock();
        let told = self.told.load(Ordering::Relaxed);
        surveyed.take_if(|last| last.at.elapsed() >= SURVEY_LASTS || (told - last.told).abs() >= DOUBT);
        let new = || {
            let allocator = self.sample(trackers);
            let survey = Survey { allocator, muzzy: allocator::muzzy_bytes(), resident: process::resident_bytes() };
            Surveyed { at: Instant::now(), told, survey }
        };
        surveyed.get_or_insert_with(new).survey
    }

    /// Makes the next survey a new one. For changes that no thread reports, as when memory only moves.
    pub fn forget_survey(&self) {
        *self.surveyed.lock() = None;
    }

    /// As [`Memory::sample`], at regular intervals. A sample counts memory twice if a thread has allocated it but not
    /// reported it yet. So the smaller one of two successive samples counts.
    pub fn sample_regularly(&self, trackers: &Trackers) -> Allocator {
        let (besides, allocator) = self.besides_now(trackers);
        self.settle(besides);
        self.evicted.store(0, Ordering::Relaxed);
        // This sample is less exact than that of a survey.
        self.forget_survey();
        allocator
    }

    /// Takes a sample that can only lower the figure. It finds memory that threads have freed without a report.
    fn recheck(&self, trackers: &Trackers) -> Allocator {
        let (besides, allocator) = self.besides_now(trackers);
        self.besides.fetch_min(besides, Ordering::Relaxed);
        self.evicted.store(0, Ordering::Relaxed);
        allocator
    }

    fn settle(&self, besides: i64) {
        let before = self.sampled.swap(besides, Ordering::Relaxed);
        self.besides.store(besides.min(before), Ordering::Relaxed);
    }

    fn besides_now(&self, trackers: &Trackers) -> (i64, Allocator) {
        let waited = trackers.unsent();
        let mut least_doubt = i64::MAX;
        let mut best_sample = (0, Allocator::default());
        for _ in 0..ATTEMPTS {
            let before = self.told.load(Ordering::Relaxed);
            // Without jemalloc (tests of the library) the allocator reports zero, and no memory counts as in use.
            let allocator = Allocator::sample();
            let allocated = allocator.allocated.saturating_sub(allocator.cached);
            self.peak.fetch_max(allocated, Ordering::Relaxed);
            let told = self.told.load(Ordering::Relaxed);
            // The allocator's answer may or may not include this.
            let doubt = (told - before).abs();
            if doubt < least_doubt {
                least_doubt = doubt;
                best_sample = (allocated as i64 - told, allocator);
            }
            if doubt < DOUBT {
                break;
            }
        }
        let [last, before] = &self.waited;
        let most_waited = waited.max(trackers.unsent()) as u64;
        let previous = last.swap(most_waited, Ordering::Relaxed);
        before.store(previous, Ordering::Relaxed);
        best_sample
    }

    /// Sets the peak to the present value (CONFIG RESETSTAT).
    pub fn reset_peak(&self) {
        self.peak.store(self.used(), Ordering::Relaxed);
    }
}

/// A network thread's part of [`Memory::of_clients`]. It changes in steps, so that the shared sum is rarely written.
#[derive(Default)]
pub struct Allowance {
    bytes: u64,
}

impl Allowance {
    const STEP: u64 = 32 << 10;

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Call it before the thread reports memory that its clients have taken.
    pub fn raise_to(&mut self, memory: &Memory, bytes: u64) {
        if bytes > self.bytes {
            let raised = bytes.next_multiple_of(Allowance::STEP);
            memory.of_clients.fetch_add(raised - self.bytes, Ordering::Release);
            self.bytes = raised;
        }
    }

    /// Call it after the thread has reported memory that its clients have freed.
    pub fn lower_to(&mut self, memory: &Memory, bytes: u64) {
        let lowered = bytes.next_multiple_of(Allowance::STEP);
        if lowered < self.bytes {
            memory.of_clients.fetch_sub(self.bytes - lowered, Ordering::Release);
            self.bytes = lowered;
        }
    }
}

/// A thread's own count. It can't be sent to another thread.
pub struct Meter {
    counters: Option<Counters>,
    told: i64,
}

/// The allocator's counters for one thread, in bytes since it started.
#[derive(Clone, Copy)]
struct Counters {
    allocated: ThreadLocal<u64>,
    freed: ThreadLocal<u64>,
}

impl Counters {
    fn of_this_thread() -> Option<Counters> {
        let allocated = thread::allocatedp::read().ok()?;
        let freed = thread::deallocatedp::read().ok()?;
        Some(Counters { allocated, freed })
    }

    #[inline]
    fn allocated(self) -> u64 {
        // SAFETY: the counters stay on their thread, and no destructor of a thread-local value reads them.
        unsafe { self.allocated.get() }
    }

    #[inline]
    fn freed(self) -> u64 {
        // SAFETY: as above.
        unsafe { self.freed.get() }
    }
}

impl Meter {
    /// The meter of the calling thread. It reports only changes from now on.
    pub fn new() -> Meter {
        let mut meter = Meter { counters: Counters::of_this_thread(), told: 0 };
        meter.told = meter.net();
        meter
    }

    /// Bytes that the thread has allocated minus those it has freed, since it started.
    #[inline]
    fn net(&self) -> i64 {
        let spare = quorate_values::dict::spare_bytes_added() as i64;
        let Some(counters) = self.counters else { return 0 };
        counters.allocated().wrapping_sub(counters.freed()) as i64 - spare
    }

    /// Bytes that the thread has freed since it started.
    pub fn freed(&self) -> u64 {
        self.counters.map_or(0, Counters::freed)
    }

    /// Reports all changes, however small. Otherwise a sample taken now would count them twice.
    pub fn tell(&mut self, memory: &Memory) {
        let untold = self.net() - self.told;
        self.told += untold;
        memory.told.fetch_add(untold, Ordering::Release);
    }

    /// Reports the changes if they exceed `STEP`. Returns the bytes that remain unreported.
    #[inline]
    pub fn tell_if_large(&mut self, memory: &Memory) -> i64 {
        let untold = self.net() - self.told;
        if untold.abs() < STEP {
            return untold;
        }
        self.told += untold;
        memory.told.fetch_add(untold, Ordering::Release);
        0
    }

    /// The same, but returns the bytes in use.
    #[inline]
    pub fn used(&mut self, memory: &Memory) -> u64 {
        let untold = self.tell_if_large(memory);
        memory.used().saturating_add_signed(untold)
    }
}

impl Default for Meter {
    fn default() -> Meter {
        Meter::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_use_is_what_was_told_and_what_was_sampled_besides() {
        let memory = Memory::default();
        memory.told.store(1000, Ordering::Relaxed);
        memory.besides.store(500, Ordering::Relaxed);
        assert_eq!((memory.used(), memory.peak()), (1500, 1500));
        memory.told.store(-1000, Ordering::Relaxed);
        assert_eq!(memory.used(), 0, "never below nothing");
    }

    #[test]
    fn a_sample_that_stands_out_counts_for_nothing() {
        let memory = Memory::default();
        let used = [100, 100, 16_484, 100, 300, 300].map(|besides| {
            memory.settle(besides);
            memory.used()
        });
        assert_eq!(used, [0, 100, 100, 100, 100, 300]);
    }
}
