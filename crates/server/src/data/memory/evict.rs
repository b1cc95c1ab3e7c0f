//! `maxmemory`: evicts keys until there is room for the next command.
//!
//! The choice is approximate. A few entries are drawn at random, and a small pool keeps the best candidates of all
//! draws. The best of the pool is evicted, unless it has been used since it was drawn. One thread evicts at a time, and
//! the others wait for it. It stops after the time that `maxmemory-eviction-tenacity` allows, and the upkeep thread
//! continues.
//!
//! Eviction answers only memory that it can free. An evicted key also takes memory: its copy for a snapshot, its DEL in
//! the log, its invalidation messages. If that counted, each eviction would cause the next one, until no key is left.
//! [`uncounted`] lists such memory. For the same reason, the number of bytes to free is decided once, at the beginning.
//!
//! No policy evicts a held lock or its fencing counter ([`held_locks`]).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_commands::{Class, Events};
use quorate_config::{Policy, Profile};
use quorate_gateway::feed::RecordWriter;
use quorate_keyspace::{Db, Locker, Place, Record, Scope, SlotSet};
use quorate_stdx::UnixMs;

use crate::data::clients::shared_output;
use crate::data::memory::{Meter, held_locks};
use crate::data::published::{Published, Role};
use crate::data::push::message_log;
use crate::data::push::pubsub;
use crate::data::push::tracking;
use crate::data::state::Data;

/// Candidates to keep from draw to draw.
const POOL: usize = 16;
/// Keys to evict between two checks of the time.
const BATCH: usize = 16;
/// Evictions for which one draw takes samples, while they follow each other quickly. A draw waits for memory three times,
/// however many entries it takes.
const SHARED_BY: usize = 4;
/// Draws without a victim before giving up.
const DRAWS_MAX: usize = 64;
/// A draw that finds only locks is repeated with four times the samples, up to this many.
const SAMPLES_MAX: usize = 4096;
/// The part of the limit that may be evicted before the allocator has to confirm the memory in use.
const UNCHECKED_PART: u64 = 50;
/// Least time between two such checks. Each takes some tens of microseconds.
const RECHECK_PAUSE: Duration = Duration::from_millis(1);

/// The keys that may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Among {
    AllKeys,
    /// Keys with an expiry.
    Volatile,
}

/// The order of eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    /// By the access bits: keys that were least recently used or modified, or least frequently used, come first.
    Access,
    Random,
    /// Keys that expire soonest first.
    Ttl,
}

/// Splits a policy into its parts; `None` for `noeviction`.
fn meaning(policy: Policy) -> Option<(Among, By)> {
    match policy {
        Policy::NoEviction => None,
        Policy::AllKeysLru | Policy::AllKeysLfu | Policy::AllKeysLrm => Some((Among::AllKeys, By::Access)),
        Policy::AllKeysRandom => Some((Among::AllKeys, By::Random)),
        Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileLrm => Some((Among::Volatile, By::Access)),
        Policy::VolatileRandom => Some((Among::Volatile, By::Random)),
        Policy::VolatileTtl => Some((Among::Volatile, By::Ttl)),
    }
}

/// How long eviction may delay a command; `None` is without a limit.
fn time_limit(tenacity: u32) -> Option<Duration> {
    let micros = match tenacity {
        0..=10 => 50.0 * f64::from(tenacity),
        11..=99 => 500.0 * 1.15f64.powi(tenacity as i32 - 10),
        _ => return None,
    };
    Some(Duration::from_secs_f64(micros / 1e6))
}

/// Whether there is memory for a command that needs some.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    Enough,
    /// No, but eviction continues in the background.
    Soon,
    /// No, and no key can be evicted.
    None,
}

/// The state that eviction keeps between commands.
#[derive(Default)]
pub struct Evictor {
    state: Mutex<State>,
    /// `total_eviction_exceeded_time`, microseconds, without the current period.
    exceeded_micros: AtomicU64,
}

#[derive(Default)]
struct State {
    /// Sorted: the best candidate is the last.
    pool: Vec<Candidate>,
    drawn: Option<LastDraw>,
    /// Since when memory has been over the limit.
    exceeded_since: Option<Instant>,
    rechecked_at: Option<Instant>,
}

struct LastDraw {
    at: UnixMs,
    /// Number of further evictions at that time that need no other draw.
    evictions_left: usize,
}

struct Candidate {
    score: u64,
    db: Db,
    key: Box<[u8]>,
    /// Where the entry was. That tells candidates apart more quickly than their keys, which often begin alike.
    address: usize,
    /// The value of a fencing counter at a time before its lock was found free. Each new holder raises it.
    fence: Option<i64>,
}

impl Evictor {
    /// For how long memory has been over the limit: in all, and in the current period.
    pub fn exceeded(&self) -> (Duration, Duration) {
        let current = self.state.lock().exceeded_since.map_or(Duration::ZERO, |since| since.elapsed());
        (Duration::from_micros(self.exceeded_micros.load(Ordering::Relaxed)) + current, current)
    }

    /// Resets that time (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.exceeded_micros.store(0, Ordering::Relaxed);
    }

    /// Waits until no thread evicts. A thread that finds enough room may owe it to another one, which sends its
    /// invalidation messages before this returns.
    pub fn wait(&self) {
        drop(self.state.lock());
    }

    fn note(&self, state: &mut State, exceeded: bool, began: Instant) {
        if exceeded {
            state.exceeded_since.get_or_insert(began);
        } else if let Some(since) = state.exceeded_since.take() {
            self.exceeded_micros.fetch_add(since.elapsed().as_micros() as u64, Ordering::Relaxed);
        }
    }
}

/// The state of the thread that evicts.
pub struct Caller<'a> {
    pub published: &'a Published,
    pub meter: &'a mut Meter,
    pub events: &'a mut Events,
}

/// Evicts keys until memory is within the limit. The thread must be active and hold no slot.
#[cold]
pub fn make_room(data: &Data, locker: &mut Locker, caller: &mut Caller<'_>, scope: &Scope) -> Room {
    let published = caller.published;
    if published.role != Role::Primary && published.memory.replica_ignores_max {
        return Room::Enough;
    }
    // While writes wait, nothing may change: the next primary must catch up. Commands that need memory wait too.
    if published.role == Role::Primary && published.pauses_writes() {
        return Room::Enough;
    }
    // With its clients' buffers, a full cache is always over the limit. Its readers must not queue for the mutex.
    if published.isolates_clients && data.memory.without_clients() <= published.memory.max {
        return Room::Enough;
    }
    let mut state = data.evictor.state.lock();
    let began = Instant::now();
    let time_limit = time_limit(published.memory.eviction_tenacity);
    let mut left = u64::MAX;
    let mut freed = 0;
    let room = loop {
        left = left.min(checked_excess(data, caller, &mut state));
        if left == 0 {
            break Room::Enough;
        }
        if published.memory.policy == Policy::NoEviction || published.keeps_keys() {
            break Room::None;
        }
        data.evictor.note(&mut state, true, began);
        let mut evicted = false;
        for _ in 0..BATCH {
            let Some(bytes) = evict_one(data, locker, caller, scope, &mut state) else { break };
            evicted = true;
            freed += bytes as u64;
            data.memory.evicted.fetch_add(bytes as u64, Ordering::Relaxed);
            left = left.saturating_sub(bytes as u64).min(excess(data, caller));
            if left == 0 {
                break;
            }
        }
        if !evicted && left > 0 {
            // The freeing thread may free more than was estimated.
            break if data.space.reclaim().pending() > 0 { Room::Soon } else { Room::None };
        }
        if left > 0 && time_limit.is_some_and(|time_limit| began.elapsed() >= time_limit) {
            break Room::Soon;
        }
    };
    data.evictor.note(&mut state, room != Room::Enough, began);
    // Events hold keys' names. If this thread kept them, the next one would evict keys to make up for that memory.
    if !caller.events.is_empty() {
        pubsub::publish_events(data, published, caller.events);
        caller.meter.tell(&data.memory);
    }
    tracking::pass_on(data);
    drop(state);
    data.defrag.pace(published.memory.max, freed);
    if room == Room::Soon {
        data.wake_upkeep();
    }
    room
}

/// `mem_not_counted_for_evict`: bytes in use that don't count for the limit. They become free by themselves, and evictions
/// would add to most of them.
pub fn uncounted(data: &Data, maxmemory: u64) -> u64 {
    // The backlog stays, so keys make room for it. But a large one must not displace them all.
    let mut counted_log = if maxmemory == 0 { u64::MAX } else { maxmemory / 3 };
    let profile = data.config.load().general.profile;
    if profile == Profile::Store {
        // Its backlog grows when a host fails. That must not stop writes, so it has its own part of `memory-limit`.
        counted_log = 0;
    }
    let log = data.replog.excess_bytes(counted_log);
    let snapshot = data.memory.snapshot.load(Ordering::Relaxed) as u64;
    let invalidations = data.memory.waited().max(data.trackers.unsent() as u64);
    let lazily_freed = data.space.reclaim().pending_bytes() as u64;
    let old_values = data.space.drafts().bytes() as u64;
    // Otherwise a client that connects for each request would evict keys.
    let tls_sessions = quorate_tls::session_bytes() as u64;
    let bus = if profile == Profile::None { 0 } else { data.pubsub.bus_queue.heap_bytes() as u64 };
    let messages = bus + shared_output::heap_bytes() as u64;
    log + messages + snapshot + invalidations + lazily_freed + old_values + tls_sessions + data.scripts.passing_bytes()
}

/// Bytes in use over the limit.
fn excess(data: &Data, caller: &mut Caller<'_>) -> u64 {
    let uncounted = uncounted(data, caller.published.memory.max);
    let mut used = caller.meter.used(&data.memory);
    if caller.published.isolates_clients {
        used = data.memory.without_clients();
    }
    used.saturating_sub(uncounted).saturating_sub(caller.published.memory.max)
}

/// As [`excess`], but asks the allocator before much is evicted. Background threads free the uncounted memory without a
/// report. So until the next sample, it would still seem to be in use, and would count.
fn checked_excess(data: &Data, caller: &mut Caller<'_>, state: &mut State) -> u64 {
    let bytes = excess(data, caller);
    let unchecked = data.memory.evicted.load(Ordering::Relaxed) + bytes;
    let is_much = bytes > 0 && unchecked > caller.published.memory.max / UNCHECKED_PART;
    if !is_much || state.rechecked_at.is_some_and(|at| at.elapsed() < RECHECK_PAUSE) {
        return bytes;
    }
    caller.meter.tell(&data.memory);
    data.defrag.on_sample(caller.published.memory.max, &data.memory.recheck(&data.trackers));
    state.rechecked_at = Some(Instant::now());
    excess(data, caller)
}

/// Evicts one key. Returns its size in bytes, or `None` if there is no key to evict.
fn evict_one(
    data: &Data,
    locker: &mut Locker,
    caller: &mut Caller<'_>,
    scope: &Scope,
    State { pool, drawn, .. }: &mut State,
) -> Option<usize> {
    let (among, by) = meaning(caller.published.memory.policy)?;
    // For a random choice, one entry is as good as the best of many.
    let mut samples = if by == By::Random { 1 } else { caller.published.memory.samples.max(1) as usize };
    for _ in 0..DRAWS_MAX {
        match drawn.as_mut().filter(|last| last.at == scope.now) {
            Some(recent) if recent.evictions_left > 0 && !pool.is_empty() => recent.evictions_left -= 1,
            recent => {
                let evictions = if recent.is_some() { SHARED_BY } else { 1 };
                let has_met_lock = draw(data, locker, scope, samples * evictions, among, by, pool);
                if has_met_lock && pool.is_empty() {
                    samples *= 4;
                    if samples > SAMPLES_MAX {
                        return None;
                    }
                }
                *drawn = Some(LastDraw { at: scope.now, evictions_left: evictions - 1 });
            }
        }
        while let Some(candidate) = pool.pop() {
            // Skip a slot that a busy script holds. All clients that need room wait for this thread, perhaps also the
            // one that wants to kill the script.
            let place = Place::of(candidate.db, &candidate.key);
            let Some(mut view) = locker.view_of(place.slot, scope, || data.scripts.is_busy()) else { continue };
            view.set_known_hash(&candidate.key, place);
            let still = |entry: &Record| {
                let score = score(entry, by, scope);
                score.is_some_and(|score| score >= candidate.score)
                    && (among == Among::AllKeys || entry.expiry().is_some())
                    && !held_locks::is_lock(entry)
                    && held_locks::fence_of(entry) == candidate.fence
            };
            let lazily = caller.published.lazy_eviction;
            let bytes = view.peek_raw(candidate.db, &candidate.key).map_or(0, Record::heap_bytes);
            if view.evict(candidate.db, &candidate.key, lazily, still) {
                pass_on(data, caller, candidate.db, &candidate.key);
                return Some(bytes);
            }
        }
        // Another draw makes sense only while there are keys.
        databases(data, among).next()?;
    }
    None
}

/// Reports an eviction to replicas and subscribers. The key's slot is still locked.
fn pass_on(data: &Data, caller: &mut Caller<'_>, db: Db, key: &[u8]) {
    caller.events.note(Class::EVICTED, "evicted", db, key);
    if caller.published.role == Role::Primary && data.replog.is_on() {
        let name: &[u8] = if caller.published.lazy_eviction { b"UNLINK" } else { b"DEL" };
        let mut wire = Vec::new();
        quorate_resp::encode_request(&mut wire, &[caller.published.own_removal(name), key]);
        let mut record = RecordWriter::default();
        message_log::add_events(data, caller.published, caller.events, &mut record);
        message_log::append(
            data,
            &mut record,
            &[],
            &[quorate_keyspace::Slot::of(key)],
            std::iter::once((db, &wire[..])),
        );
    }
}

/// The databases with keys that the policy covers.
fn databases(data: &Data, among: Among) -> impl Iterator<Item = Db> {
    data.space.databases_in_use(among == Among::Volatile)
}

/// Rates an entry as a victim; the highest score goes first. `None` if the policy does not cover it.
fn score(entry: &Record, by: By, scope: &Scope) -> Option<u64> {
    match by {
        By::Random => Some(0),
        By::Access => Some(scope.access.staleness(entry.access(), scope.now)),
        By::Ttl => entry.expiry().map(|UnixMs(at)| i64::MAX.abs_diff(at)),
    }
}

/// Draws random entries of each database, and puts the good ones into the pool. Returns whether it has met a lock or a counter.
fn draw(
    data: &Data,
    locker: &mut Locker,
    scope: &Scope,
    samples: usize,
    among: Among,
    by: By,
    pool: &mut Vec<Candidate>,
) -> bool {
    let mut has_met_lock = false;
    let mut counters = Vec::new();
    for db in databases(data, among) {
        let mut view = locker.view(SlotSet::None, scope);
        view.sample(
            db,
            among == Among::Volatile,
            samples,
            || data.scripts.is_busy(),
            |entry| {
                let Some(score) = score(entry, by, scope) else { return };
                if !is_good_enough(pool, score) {
                    return;
                }
                if held_locks::is_lock(entry) {
                    has_met_lock = true;
                    return;
                }
                let address = std::ptr::from_ref(entry).addr();
                let fence = held_locks::fence_of(entry);
                let candidate = Candidate { score, db, key: entry.key().into(), address, fence };
                if fence.is_some() { counters.push(candidate) } else { enter(pool, candidate) }
            },
        );
    }
    // Counters stay for a week, so those of free locks must be evictable. A new counter starts above the old one.
    for counter in counters {
        has_met_lock = true;
        if is_lock_free(data, locker, scope, &counter) && is_good_enough(pool, counter.score) {
            enter(pool, counter);
        }
    }
    has_met_lock
}

/// Whether the lock of a fencing counter is known to have no holder.
#[cold]
fn is_lock_free(data: &Data, locker: &mut Locker, scope: &Scope, counter: &Candidate) -> bool {
    let key = held_locks::lock_of(&counter.key);
    let slot = Place::of(counter.db, key).slot;
    let Some(view) = locker.view_of(slot, scope, || data.scripts.is_busy()) else { return false };
    !view.peek_raw(counter.db, key).is_some_and(held_locks::is_lock)
}

/// Whether the pool has room, or a worse candidate.
fn is_good_enough(pool: &[Candidate], score: u64) -> bool {
    pool.len() < POOL || score > pool[0].score
}

/// Adds a candidate that [`is_good_enough`] to the pool, unless it is there already.
fn enter(pool: &mut Vec<Candidate>, new: Candidate) {
    if pool.iter().any(|other| other.address == new.address && other.db == new.db && other.key == new.key) {
        return;
    }
    if pool.len() == POOL {
        pool.remove(0);
    }
    let at = pool.partition_point(|other| other.score <= new.score);
    pool.insert(at, new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_keeps_the_best_in_order_and_none_twice() {
        let mut pool = Vec::new();
        let candidate =
            |score: u64| Candidate { score, db: Db(0), key: score.to_le_bytes().into(), address: 0, fence: None };
        for score in [5, 3, 9, 9, 1] {
            enter(&mut pool, candidate(score));
        }
        let scores = |pool: &Vec<Candidate>| pool.iter().map(|candidate| candidate.score).collect::<Vec<_>>();
        assert_eq!(scores(&pool), [1, 3, 5, 9]);
        for score in 10..30 {
            enter(&mut pool, candidate(score));
        }
        assert_eq!(scores(&pool), (14..30).collect::<Vec<_>>());
        assert!(!is_good_enough(&pool, 2));
    }

    #[test]
    fn tenacity_says_how_long_a_command_may_be_held_up() {
        assert_eq!(time_limit(0), Some(Duration::ZERO));
        assert_eq!(time_limit(10), Some(Duration::from_micros(500)));
        assert!(time_limit(50).is_some_and(|time_limit| time_limit > Duration::from_millis(100)));
        assert_eq!(time_limit(100), None);
    }
}
