//! The statistics of a thread: commands, their durations, errors. Only that thread writes them; INFO adds up those of
//! all threads.

pub mod commit_waits;
pub mod histogram;
pub mod hot_keys;
pub mod latency;
pub mod member_reads;
pub mod progress;
pub mod secrets;
pub mod slot_load;
pub mod slowlog;
pub mod sync_times;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_gateway::Counter;
use quorate_keyspace::Tally;
use quorate_stdx::Mono;

use crate::data::stats::histogram::Histogram;
use crate::data::table::{Command, table};
use crate::os::process::CPU_TIME_LASTS;

/// The outcome of a command, for the statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Done,
    /// It ran and replied with an error.
    Failed,
    /// It did nothing, and will run again.
    Again,
}

#[derive(Default)]
pub struct CommandStats {
    /// Number of runs.
    pub calls: Tally,
    /// Duration of all runs, nanoseconds.
    pub nanos: Tally,
    /// Number of times it was refused before it ran.
    pub rejected: Tally,
    /// Number of runs that replied with an error.
    pub failed: Tally,
    /// Durations of its runs; filled only with `latency-tracking`.
    pub durations: Histogram,
}

/// By [`Command::index`].
struct AllCommands(Box<[CommandStats]>);

impl Default for AllCommands {
    fn default() -> AllCommands {
        AllCommands((0..table().count()).map(|_| CommandStats::default()).collect())
    }
}

#[derive(Default)]
pub struct Statistics {
    commands: AllCommands,
    /// Number of error replies by error code.
    errors: Mutex<BTreeMap<String, u64>>,
    /// Shows that the thread makes progress; see `data/stats/progress.rs`.
    pub steps: Tally,
    /// 1 while the thread waits for its clients, else 0.
    pub idles: Tally,
    /// Number of error replies.
    pub error_replies: Tally,
    /// Number of commands.
    pub processed: Tally,
    /// Number of changes to keys.
    pub dirty: Tally,
    pub bytes_in: Tally,
    pub bytes_out: Tally,
    pub reads: Tally,
    pub writes: Tally,
    /// System calls that have read or written for several clients.
    pub batches: Tally,
    /// Number of clients closed because their input exceeded `client-query-buffer-limit`.
    pub input_overflows: Tally,
    /// Number of clients closed because their output exceeded `client-output-buffer-limit`.
    pub output_overflows: Tally,
    /// Number of times that a client's replies waited for replicas (`sync-replication`).
    pub replica_waits: Tally,
    /// Duration of these waits, microseconds.
    pub replica_wait_micros: Tally,
    pub commit_waits: commit_waits::CommitWaits,
    /// Number of turns of the thread's loop. Other threads wait for it to grow, so it is never reset.
    pub turns: Tally,
    turns_at_reset: Tally,
    /// Duration of all commands, nanoseconds. Commands within a transaction or script count twice.
    pub command_nanos: Tally,
    /// CPU time of the thread, nanoseconds; see [`Statistics::note_cpu_time`].
    pub cpu_nanos: Tally,
    /// The thread's CPU clock when it was last read, nanoseconds.
    cpu_clock: Tally,
    /// When INFO has last read it, microseconds since the start.
    cpu_clock_read: Tally,
    pub gauges: Gauges,
    pub gateway: GatewayStats,
    /// The reads at this member of which its primary has not heard yet.
    pub unreported_reads: Mutex<member_reads::MemberReads>,
}

/// The figures of the client port; docs/plain-port.md explains them. All but the counters are present values.
#[derive(Default)]
pub struct GatewayStats {
    pub clients: Tally,
    pub waiting: Tally,
    pub remotes: Tally,
    pub links: Tally,
    counters: [Tally; Counter::ALL.len()],
    /// At a proxy: the primaries that it reaches through another host.
    pub detours: Tally,
    /// At a proxy: the links whose login fails.
    pub refused_links: Tally,
    /// At a proxy: 1 if the thread reaches a primary for each slot.
    pub ready_threads: Tally,
    /// At a proxy: 1 if the hosts won't accept the thread's links again.
    pub locked_out_threads: Tally,
}

impl GatewayStats {
    #[inline]
    pub fn counter(&self, counter: Counter) -> &Tally {
        &self.counters[counter as usize]
    }
}

/// Figures about the thread's clients at this moment. Each sweep updates them. `blocked` is also updated whenever a
/// client blocks or continues, and the figures about subscriptions and WATCH after the request that changes them.
#[derive(Default)]
pub struct Gauges {
    pub blocked: Tally,
    /// Blocked clients with a timeout.
    pub with_deadline: Tally,
    /// The longest input that was not run yet, bytes.
    pub longest_input: Tally,
    /// The longest output that was not sent yet, bytes.
    pub longest_output: Tally,
    /// Clients with a subscription.
    pub subscribers: Tally,
    /// Clients that watch keys.
    pub watchers: Tally,
    /// Clients whose replies wait for replicas or the disk. Each turn updates it.
    pub held: Tally,
    /// Clients whose replies wait for a replica by their own choice (CLIENT SYNC-REPLICATION).
    pub cautious: Tally,
    /// Memory of the clients, without replicas and our primary, bytes.
    pub client_bytes: Tally,
    /// The part of them that can't wait for room.
    pub loose_bytes: Tally,
    pub commands_a_second: Tally,
    pub bytes_in_a_second: Tally,
    pub bytes_out_a_second: Tally,
    pub turns_a_second: Tally,
    /// CPU time per second, microseconds.
    pub cpu_micros_a_second: Tally,
    /// The samples of the last two figures. Only the thread itself uses them.
    pub loop_rates: Mutex<[Rate; 2]>,
}

/// The growth rate of a count, averaged over the last samples.
#[derive(Default)]
pub struct Rate {
    last: i64,
    samples: [i64; RATE_SAMPLES],
    next: usize,
}

const RATE_SAMPLES: usize = 16;

impl Rate {
    /// The time that one sample stands for.
    const PERIOD: Duration = Duration::from_millis(100);

    /// Takes the present value of the count, `elapsed` after the previous one. Returns the average growth per second. A
    /// longer interval counts as several samples.
    pub fn sample(&mut self, count: i64, elapsed: Duration) -> i64 {
        // CONFIG RESETSTAT may have reset the count.
        let grown = (count - self.last).max(0);
        self.last = count;
        let periods = elapsed.as_nanos() / Rate::PERIOD.as_nanos();
        for _ in 0..periods.clamp(1, RATE_SAMPLES as u128) {
            self.samples[self.next] = (grown as f64 / elapsed.as_secs_f64().max(1e-3)).round() as i64;
            self.next = (self.next + 1) % RATE_SAMPLES;
        }
        self.samples.iter().sum::<i64>() / RATE_SAMPLES as i64
    }
}

/// The bytes that replication has read from our primary and written to our replicas. Any thread may count them.
#[derive(Default)]
pub struct Traffic {
    pub received: AtomicU64,
    pub sent: AtomicU64,
    /// The same per second.
    pub a_second: [AtomicI64; 2],
    rates: Mutex<[Rate; 2]>,
}

impl Traffic {
    /// Updates the figures per second, `elapsed` after the last update.
    pub fn sample(&self, elapsed: Duration) {
        let mut rates = self.rates.lock();
        let counts = [&self.received, &self.sent].into_iter().zip(rates.iter_mut()).zip(&self.a_second);
        for ((count, rate), a_second) in counts {
            a_second.store(rate.sample(count.load(Ordering::Relaxed) as i64, elapsed), Ordering::Relaxed);
        }
    }

    /// Starts the counts again (CONFIG RESETSTAT).
    pub fn reset(&self) {
        for count in [&self.received, &self.sent] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// The most error codes to count separately, because a script can invent codes. All others count as one.
const MOST_ERROR_CODES: usize = 128;

/// CPU time of the calling thread, in nanoseconds.
fn thread_cpu_nanos() -> i64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. The clock exists on every Linux, so the call can't fail.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

impl Statistics {
    /// Counts a command that has run, with its duration in nanoseconds.
    #[inline]
    pub fn called(&self, command: &Command, nanos: u64, verdict: Verdict) {
        let stats = &self.commands.0[command.index];
        stats.calls.add(1);
        stats.nanos.add(nanos as i64);
        self.command_nanos.add(nanos as i64);
        if verdict == Verdict::Failed {
            stats.failed.add(1);
        }
        self.processed.add(1);
    }

    /// Counts reads that a member has answered.
    pub fn called_at_member(&self, calls: &member_reads::Calls) {
        let stats = &self.commands.0[calls.command.index];
        stats.calls.add(calls.count);
        stats.nanos.add(calls.nanos);
        self.processed.add(calls.count);
    }

    /// Counts the failure of a blocked command that was served late. Its run has been counted already.
    pub fn failed_at_last(&self, command: &Command) {
        self.commands.0[command.index].failed.add(1);
    }

    /// Counts a blocked command as rejected, because its user may no longer run it. Its run has been counted already, by
    /// the same thread.
    pub fn rejected_at_last(&self, command: &Command) {
        let stats = &self.commands.0[command.index];
        // CONFIG RESETSTAT may have reset the number since.
        stats.calls.add(-i64::from(stats.calls.get() > 0));
        stats.rejected.add(1);
    }

    pub fn rejected(&self, command: &Command) {
        self.commands.0[command.index].rejected.add(1);
    }

    /// Adds the CPU time that the calling thread has used since the last call. Only the owning thread may call this. A
    /// clock that is read now and then costs requests nothing, unlike one that is read in each turn.
    pub fn note_cpu_time(&self) {
        let now = thread_cpu_nanos();
        self.cpu_nanos.add((now - self.cpu_clock.get()).max(0));
        self.cpu_clock.set(now);
    }

    /// The same, unless it was done within [`CPU_TIME_LASTS`].
    pub fn note_recent_cpu_time(&self, now: Mono) {
        if now.since(Mono(self.cpu_clock_read.get().cast_unsigned())) >= CPU_TIME_LASTS {
            self.cpu_clock_read.set(now.0.cast_signed());
            self.note_cpu_time();
        }
    }

    /// Updates the figures per second, `elapsed` after the last update. Only the owning thread may call this. `rates`
    /// are those of commands, bytes read and bytes written.
    pub fn sample(&self, rates: &mut [Rate; 3], elapsed: Duration) {
        let [commands, bytes_in, bytes_out] = rates;
        self.gauges.commands_a_second.set(commands.sample(self.processed.get(), elapsed));
        self.gauges.bytes_in_a_second.set(bytes_in.sample(self.bytes_in.get(), elapsed));
        self.gauges.bytes_out_a_second.set(bytes_out.sample(self.bytes_out.get(), elapsed));
        self.note_cpu_time();
        let [turns, cpu_micros] = &mut *self.gauges.loop_rates.lock();
        self.gauges.turns_a_second.set(turns.sample(self.turns.get(), elapsed));
        self.gauges.cpu_micros_a_second.set(cpu_micros.sample(self.cpu_nanos.get() / 1000, elapsed));
    }

    /// Counts an error reply. `text` starts with the error code.
    #[cold]
    pub fn error(&self, text: &[u8]) {
        self.error_replies.add(1);
        let code = text.split(|&byte| byte == b' ').next().unwrap_or_default();
        let code = String::from_utf8_lossy(code).into_owned();
        let mut errors = self.errors.lock();
        let code = if errors.len() < MOST_ERROR_CODES || errors.contains_key(&code) {
            code
        } else {
            "ERRORSTATS_OVERFLOW".to_owned()
        };
        *errors.entry(code).or_default() += 1;
    }

    pub fn of(&self, command: &Command) -> &CommandStats {
        &self.commands.0[command.index]
    }

    /// Adds this thread's error counts to `sum`.
    pub fn add_errors(&self, sum: &mut BTreeMap<String, u64>) {
        for (code, count) in &*self.errors.lock() {
            *sum.entry(code.clone()).or_default() += count;
        }
    }

    /// Resets the statistics (CONFIG RESETSTAT). The caller must have exclusive access.
    pub fn reset(&self) {
        for stats in &self.commands.0 {
            for tally in [&stats.calls, &stats.nanos, &stats.rejected, &stats.failed] {
                tally.add(-tally.get());
            }
            stats.durations.reset();
        }
        let of_clients = [&self.error_replies, &self.processed, &self.input_overflows, &self.output_overflows];
        let of_sockets = [&self.bytes_in, &self.bytes_out, &self.reads, &self.writes, &self.batches];
        let of_loop = [&self.replica_waits, &self.replica_wait_micros, &self.cpu_nanos, &self.command_nanos];
        let of_gateway = &self.gateway.counters;
        let of_waits = &self.commit_waits.0;
        for tally in of_clients.into_iter().chain(of_sockets).chain(of_loop).chain(of_gateway).chain(of_waits) {
            tally.add(-tally.get());
        }
        self.errors.lock().clear();
        self.turns_at_reset.set(self.turns.get());
    }

    pub fn turns_since_reset(&self) -> i64 {
        self.turns.get() - self.turns_at_reset.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_wakes_up_late_still_has_one_turn_per_second() {
        let mut rate = Rate::default();
        let rates = [1, 2, 3].map(|turns| rate.sample(turns, Duration::from_micros(1_000_300)));
        assert_eq!(rates, [0, 1, 1]);
    }

    #[test]
    fn a_reset_starts_the_turns_and_the_cpu_time_again() {
        let stats = Statistics::default();
        stats.turns.add(3);
        // The time before the reset must be far longer than the few steps after it.
        while stats.cpu_nanos.get() < 50_000_000 {
            stats.note_cpu_time();
        }
        let before = stats.cpu_nanos.get();
        stats.reset();
        assert_eq!((stats.turns_since_reset(), stats.cpu_nanos.get()), (0, 0));
        assert_eq!(stats.turns.get(), 3, "a handover waits for this count");
        stats.note_cpu_time();
        assert!(stats.cpu_nanos.get() < before, "{} of {before} ns", stats.cpu_nanos.get());
    }
}
