//! Detects whether the data plane makes progress.
//!
//! Each network thread counts its *steps*: turns of its loop, and the checks during a script. A thread takes none while
//! it sleeps in a system call, waits for a slot, or is stuck in one command. A thread that *idles* waits for its
//! clients, and would take a step if they sent a request. The data plane makes progress as long as any thread takes
//! steps or idles. After [`HUNG_AFTER`] without that it hangs, and this server no longer claims to be healthy.
//!
//! A long script takes steps, but they count only for [`SCRIPT_MAX`].

use std::time::Duration;

use quorate_stdx::Mono;

/// Time without a step after which the data plane hangs.
pub const HUNG_AFTER: Duration = Duration::from_secs(1);
/// Time after which a script's steps no longer count. While a script runs with exclusive access, no other client is
/// served. A server that serves none for this long is as good as down.
pub const SCRIPT_MAX: Duration = Duration::from_secs(60);
/// Time without a step after which a thread gets no new connections, if another thread makes progress.
const PASSED_OVER_AFTER: Duration = Duration::from_millis(500);
/// A process computes if it uses one in so many parts of the time. It may have to share its processor.
pub const COMPUTING_SHARE: u32 = 16;
/// How often to check while a thread is at work.
const CHECK_AT_WORK: Duration = Duration::from_millis(100);
/// How often to check while all threads idle.
const CHECK_WHILE_IDLE: Duration = Duration::from_millis(500);
/// If the last check was longer ago, the checking thread stood still itself. Then a missing step proves nothing.
pub const LOOKED_AWAY: Duration = Duration::from_millis(900);

/// The counters of a thread.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// Number of steps taken.
    pub steps: i64,
    /// The thread waits for its clients.
    pub idles: bool,
}

/// The last observation of a thread.
#[derive(Debug, Clone, Copy, Default)]
struct Thread {
    steps: i64,
    idles: bool,
    moved_at: Mono,
    idled_at: Mono,
}

/// The observations of all threads.
#[derive(Debug, Default)]
pub struct Progress {
    threads: Vec<Thread>,
    looked_at: Mono,
    /// When the process was last seen to compute while no thread took a step, and its processor time then.
    computed: Option<ProcessorUse>,
}

#[derive(Debug, Clone, Copy)]
struct ProcessorUse {
    at: Mono,
    used: Duration,
}

impl Progress {
    /// Records the counters of all threads. Call it at least as often as [`Progress::timeout`] says.
    pub fn look(&mut self, now: Mono, threads: impl Iterator<Item = Pace>) {
        let looked_away = now.since(self.looked_at) > LOOKED_AWAY;
        for (index, Pace { steps, idles }) in threads.enumerate() {
            let idled_at = match self.threads.get(index) {
                Some(thread) if !idles => thread.idled_at,
                _ => now,
            };
            let seen = Thread { steps, idles, moved_at: now, idled_at };
            match self.threads.get_mut(index) {
                Some(thread) if thread.steps == steps && !idles && !looked_away => thread.idles = false,
                Some(thread) => *thread = seen,
                None => self.threads.push(seen),
            }
        }
        self.looked_at = now;
    }

    /// How soon the next check is due.
    pub fn timeout(&self) -> Duration {
        if self.threads.iter().all(|thread| thread.idles) { CHECK_WHILE_IDLE } else { CHECK_AT_WORK }
    }

    /// Time since any thread was last seen to take a step or to idle.
    pub fn rests_for(&self, now: Mono) -> Duration {
        self.threads.iter().map(|thread| now.since(thread.moved_at)).min().unwrap_or_default()
    }

    /// Like [`Progress::rests_for`], but a long command that computes counts as progress, for up to [`SCRIPT_MAX`].
    pub fn is_stuck_for(&mut self, now: Mono, processor_time: impl FnOnce() -> Duration) -> Duration {
        let rest = self.rests_for(now);
        if rest < CHECK_AT_WORK || rest >= SCRIPT_MAX {
            self.computed = None;
            return rest;
        }
        let used = processor_time();
        let before = *self.computed.get_or_insert(ProcessorUse { at: now, used });
        let elapsed = now.since(before.at);
        if used.saturating_sub(before.used) >= elapsed.max(CHECK_AT_WORK) / COMPUTING_SHARE {
            self.computed = Some(ProcessorUse { at: now, used });
            return Duration::ZERO;
        }
        elapsed
    }

    /// Whether a thread has worked without a break for so long that a new client may time out.
    pub fn has_busy_thread(&self, now: Mono) -> bool {
        self.threads.iter().any(|thread| now.since(thread.idled_at) >= HUNG_AFTER)
    }

    pub fn hangs(&self, now: Mono) -> bool {
        self.rests_for(now) >= HUNG_AFTER
    }

    /// The next thread after `last`, going round, that makes progress; simply the next one if none does.
    pub fn next_thread(&self, last: usize, count: usize, now: Mono) -> usize {
        let takes_steps = |index: &usize| {
            self.threads.get(*index).is_none_or(|thread| now.since(thread.moved_at) < PASSED_OVER_AFTER)
        };
        let round = (1..=count).map(|step| (last + step) % count.max(1));
        round.clone().find(takes_steps).or_else(|| round.clone().next()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_computes_is_not_stuck_and_one_that_sleeps_is() {
        for (percent, expected) in [(30, false), (1, true)] {
            let mut progress = Progress::default();
            let mut longest = Duration::ZERO;
            for tenth in 0..30 {
                let now = Mono(tenth * 100_000);
                progress.look(now, [Pace { steps: 1, idles: false }].into_iter());
                longest = longest.max(progress.is_stuck_for(now, || Duration::from_millis(tenth * percent)));
            }
            assert_eq!(longest >= HUNG_AFTER, expected, "{percent} %");
        }
    }

    fn at(millis: u64) -> Mono {
        Mono(millis * 1000)
    }

    /// Threads at work with these numbers of steps.
    fn steps<const N: usize>(steps: [i64; N]) -> impl Iterator<Item = Pace> {
        steps.into_iter().map(|steps| Pace { steps, idles: false })
    }

    #[test]
    fn it_hangs_when_no_step_was_taken_for_a_second() {
        let mut progress = Progress::default();
        for millis in (0..2000).step_by(100) {
            progress.look(at(millis), steps([7, (millis / 1000) as i64]));
            assert!(!progress.hangs(at(millis)), "{millis}");
        }
        progress.look(at(2000), steps([7, 1]));
        assert!(progress.hangs(at(2000)));
        progress.look(at(2100), steps([7, 2]));
        assert!(!progress.hangs(at(2100)) && progress.rests_for(at(2150)) == Duration::from_millis(50));
    }

    #[test]
    fn who_stood_still_itself_blames_nobody() {
        let mut progress = Progress::default();
        progress.look(at(100), steps([1]));
        progress.look(at(20_000), steps([1]));
        assert!(!progress.hangs(at(20_000)));
    }

    #[test]
    fn who_waits_for_clients_gets_on_and_needs_no_steps_for_it() {
        let mut progress = Progress::default();
        for millis in (0..3000).step_by(500) {
            progress.look(at(millis), [Pace { steps: 3, idles: true }].into_iter());
            assert_eq!((progress.hangs(at(millis)), progress.timeout()), (false, CHECK_WHILE_IDLE), "{millis}");
        }
        progress.look(at(3000), steps([4]));
        assert_eq!(progress.timeout(), CHECK_AT_WORK);
        for millis in (3100..=4000).step_by(100) {
            progress.look(at(millis), steps([4]));
        }
        assert!(progress.hangs(at(4000)));
    }

    #[test]
    fn newcomers_go_round_the_threads_that_get_on() {
        let mut progress = Progress::default();
        assert_eq!([0, 1, 2].map(|last| progress.next_thread(last, 3, at(0))), [1, 2, 0]);
        for step in 0..10 {
            progress.look(at(step * 100), steps([step as i64, 1, step as i64]));
        }
        assert_eq!([0, 1, 2].map(|last| progress.next_thread(last, 3, at(950))), [2, 2, 0]);
        assert_eq!([0, 1, 2].map(|last| progress.next_thread(last, 3, at(9000))), [1, 2, 0], "none is better");
        assert_eq!(progress.next_thread(0, 1, at(9000)), 0);
    }
}
