//! The wall clock, and the monotonic clock of leases.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_stdx::{Mono, UnixMs};

/// The monotonic clock of a process. It begins at 0.
///
/// It counts the time for which the machine is suspended (`CLOCK_BOOTTIME`), which [`std::time::Instant`] doesn't. Other
/// machines go on meanwhile, so a lease must end in that time, too.
#[derive(Debug, Clone, Copy)]
pub struct Uptime {
    start: Duration,
}

impl Uptime {
    pub fn start() -> Uptime {
        Uptime { start: since_boot() }
    }

    /// Microseconds from the boot of the machine to the beginning of this clock.
    pub fn since_boot(&self) -> i64 {
        self.start.as_micros() as i64
    }

    #[inline]
    pub fn elapsed(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }

    #[inline]
    pub fn now(&self) -> Mono {
        Mono(self.elapsed().as_micros() as u64)
    }
}

#[inline]
fn since_boot() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The call writes only to `time`. It can't fail, because Linux has had this clock since 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// A text that stays the same as long as `CLOCK_BOOTTIME` has the same beginning; `None` if the kernel doesn't tell.
pub fn boot_id() -> Option<String> {
    let read = |path: &str| quorate_stdx::file::read_text(path.as_ref()).ok();
    // A container may have a clock of its own.
    let text =
        [read("/proc/sys/kernel/random/boot_id")?, read("/proc/self/timens_offsets").unwrap_or_default()].concat();
    Some(String::from_utf8_lossy(&text).split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The wall clock, including the offset of `wall-clock-offset`.
pub fn unix_now() -> UnixMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX).saturating_add(WALL_OFFSET.load(Ordering::Relaxed)))
}

/// Milliseconds that tests add to the wall clock (`wall-clock-offset`).
static WALL_OFFSET: AtomicI64 = AtomicI64::new(0);

/// Sets the offset of the wall clock in milliseconds.
pub(crate) fn set_wall_offset(ms: i64) {
    WALL_OFFSET.store(ms, Ordering::Relaxed);
}
