//! Measures how long commands take with the CPU's time stamp counter (TSC). Two calls of the system's clock, fast as
//! they are, would cost a tenth of a GET.
//!
//! The TSC is used only if the system itself keeps time by it. The system does so only if the counter runs evenly and
//! agrees on all cores. Otherwise the system's clock is used.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// How long to compare the TSC with the system's clock. An error of 100 ns is then one part in ten thousand.
#[cfg(target_arch = "x86_64")]
const CALIBRATION: Duration = Duration::from_millis(1);

/// Converts a duration to nanoseconds. That suffices for five centuries.
#[inline]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A point in time, in the units of its [`Ticker`].
#[derive(Debug, Clone, Copy)]
pub struct Tick(u64);

/// A clock for durations.
#[derive(Debug, Clone, Copy)]
pub struct Ticker {
    since: Instant,
    /// Nanoseconds per tick, times 2^32; 0 if the system's clock is used, whose ticks are nanoseconds.
    scale: u64,
}

impl Ticker {
    /// Makes the best clock for this machine. The first call takes a millisecond to calibrate it.
    pub fn new() -> Ticker {
        static SCALE: OnceLock<u64> = OnceLock::new();
        Ticker { since: Instant::now(), scale: *SCALE.get_or_init(|| measured_scale().unwrap_or(0)) }
    }

    #[inline]
    pub fn now(&self) -> Tick {
        if self.scale == 0 { Tick(self.since.elapsed().as_nanos() as u64) } else { Tick(count()) }
    }

    /// Nanoseconds from `from` until now.
    #[inline]
    pub fn since(&self, from: Tick) -> u64 {
        self.between(from, self.now())
    }

    /// Nanoseconds from `from` to `to`; 0 if `to` is earlier.
    #[inline]
    pub fn between(&self, from: Tick, to: Tick) -> u64 {
        let ticks = to.0.saturating_sub(from.0);
        if self.scale == 0 { ticks } else { ((u128::from(ticks) * u128::from(self.scale)) >> 32) as u64 }
    }
}

impl Default for Ticker {
    fn default() -> Ticker {
        Ticker::new()
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn count() -> u64 {
    // SAFETY: every processor of this architecture has the instruction, and the system has not forbidden it, or it
    // would not offer its clock to programs by the same instruction.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn count() -> u64 {
    0
}

#[cfg(target_arch = "x86_64")]
fn measured_scale() -> Option<u64> {
    let source = std::fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource").ok()?;
    if source.trim() != "tsc" {
        return None;
    }
    let (began, first) = read_both();
    while began.elapsed() < CALIBRATION {
        std::hint::spin_loop();
    }
    let (ended, last) = read_both();
    let elapsed = ended - began;
    let ticks = u128::from(last.checked_sub(first)?);
    let scale = (elapsed.as_nanos() << 32).checked_div(ticks)?;
    u64::try_from(scale).ok()
}

/// The system's clock and the TSC at one moment. A thread that is preempted between the two would spoil the scale for good, so the
/// quickest of several readings counts.
#[cfg(target_arch = "x86_64")]
fn read_both() -> (Instant, u64) {
    let readings = std::iter::repeat_with(|| (count(), Instant::now(), count())).take(8);
    let quickest = readings.min_by_key(|(before, _, after)| after.wrapping_sub(*before));
    let (_, instant, ticks) = quickest.expect("there are readings");
    (instant, ticks)
}

#[cfg(not(target_arch = "x86_64"))]
fn measured_scale() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_the_system() {
        let best = Ticker::new();
        for ticker in [best, Ticker { scale: 0, ..best }] {
            let outer = Instant::now();
            let from = ticker.now();
            let inner = Instant::now();
            while inner.elapsed() < Duration::from_millis(5) {
                std::hint::spin_loop();
            }
            let inner = inner.elapsed();
            let to = ticker.now();
            let measured = Duration::from_nanos(ticker.between(from, to));
            let outer = outer.elapsed();
            // The measured time must lie between the two, with a tolerance of one percent, however busy the machine
            // was.
            assert!(measured >= inner * 99 / 100 && measured <= outer * 101 / 100, "{inner:?} {measured:?} {outer:?}");
            assert_eq!(ticker.between(to, from), 0);
        }
    }
}
