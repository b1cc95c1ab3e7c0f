//! The clock by which keys expire (`ttl-clock`).
//!
//! The wall clock may jump. If a lock expired early because of that, it could have two holders. With `ttl-clock steady`,
//! keys expire by a monotonic clock. It approaches the wall clock by at most 0.5 percent of the elapsed time, which is
//! within the drift that locks allow for. So it follows corrections, and absorbs a jump slowly.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use quorate_config::TtlClock;
use quorate_stdx::{Mono, UnixMs};

use crate::os::clock::unix_now;
use crate::os::log;

/// The offset that stands for the wall clock itself.
const WALL: i64 = i64::MIN;
/// The steady clock gains or loses at most 1/200 of the elapsed time.
const SLEW: u64 = 200;
/// A difference of more than this number of microseconds means that the wall clock has jumped.
const JUMP: i64 = 1_000_000;

#[derive(Debug)]
pub struct Clock {
    /// Microseconds from the monotonic clock to this one.
    offset: AtomicI64,
    /// Time of the last change of `offset`, in microseconds of the monotonic clock.
    slewed_at: AtomicU64,
    /// Whether the log has reported a jump that is not absorbed yet.
    has_told: AtomicBool,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock { offset: AtomicI64::new(WALL), slewed_at: AtomicU64::new(0), has_told: AtomicBool::new(false) }
    }
}

impl Clock {
    #[inline]
    pub fn unix(&self, mono: Mono) -> UnixMs {
        match self.offset.load(Ordering::Relaxed) {
            WALL => unix_now(),
            offset => UnixMs((mono.0 as i64).saturating_add(offset) / 1000),
        }
    }

    /// Moves the steady clock towards the wall clock, as far as the time since the last call allows.
    pub fn tick(&self, clock: TtlClock, mono: Mono) {
        let wall = unix_now().0.saturating_mul(1000);
        let offset = self.offset.load(Ordering::Relaxed);
        let next = match clock {
            TtlClock::Wall => WALL,
            TtlClock::Steady if offset == WALL => wall.saturating_sub(mono.0 as i64),
            TtlClock::Steady => {
                let elapsed = mono.0.saturating_sub(self.slewed_at.load(Ordering::Relaxed));
                let behind = wall.saturating_sub((mono.0 as i64).saturating_add(offset));
                self.tell(behind);
                offset.saturating_add(slew(behind, elapsed))
            }
        };
        self.slewed_at.store(mono.0, Ordering::Relaxed);
        self.offset.store(next, Ordering::Relaxed);
    }

    fn tell(&self, behind: i64) {
        let has_jumped = behind.abs() > JUMP;
        if has_jumped && !self.has_told.swap(has_jumped, Ordering::Relaxed) {
            log::warning(&format!(
                "The wall clock has jumped by {} ms; keys expire by the steady clock, which follows slowly",
                behind / 1000
            ));
        } else if !has_jumped {
            self.has_told.store(false, Ordering::Relaxed);
        }
    }
}

/// The correction of the steady clock towards the wall clock. All values are in microseconds.
fn slew(behind: i64, elapsed: u64) -> i64 {
    let most = i64::try_from(elapsed / SLEW).unwrap_or(i64::MAX);
    behind.clamp(-most, most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steady_clock_follows_by_half_a_per_cent() {
        assert_eq!(slew(0, 1_000_000), 0);
        assert_eq!(slew(300, 100_000), 300);
        assert_eq!(slew(3_600_000_000, 1_000_000), 5_000);
        assert_eq!(slew(-3_600_000_000, 1_000_000), -5_000);
    }
}
