//! The wall clock.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_stdx::UnixMs;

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
