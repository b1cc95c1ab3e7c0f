//! Deadlines, and the only failures that CI tries a second time.
//!
//! A busy machine can make a correct server late, and another program can take its port. A panic from this module begins with
//! [`MISSED_DEADLINE`] or [`FAILED_SETUP`]. `cargo xtask ci` repeats a test once if all of its panics do
//! (`xtask/src/ci/failure.rs`). Any other panic fails the run.
//!
//! A write that never arrives looks like a late one. So a wait for data uses [`await_data`], which is never repeated.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Time limit for an operation that normally ends at once.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(2);
/// Whether a test has run a program to its end since the last poll.
pub(crate) static HAS_RUN_PROGRAM: AtomicBool = AtomicBool::new(false);

/// Begins the message of a panic because something took too long.
pub const MISSED_DEADLINE: &str = "MISSED DEADLINE: ";
/// Begins the message of a panic because the machine kept a test from starting.
pub const FAILED_SETUP: &str = "FAILED SET-UP: ";

/// Like `assert!`, for a condition that only limits time, such as `Instant::now() < deadline`. It must not judge data or replies.
#[macro_export]
macro_rules! assert_in_time {
    ($is_in_time:expr, $($message:tt)+) => {
        assert!($is_in_time, "{}{}", $crate::deadline::MISSED_DEADLINE, format_args!($($message)+))
    };
}

/// Waits 2 ms between two polls. A test that polls without a pause takes the processor from the servers.
pub fn pause() {
    std::thread::park_timeout(PAUSE);
}

/// Waits until `holds` returns true. For keys and values, use [`await_data`].
///
/// # Panics
/// If that takes more than 60 s.
#[track_caller]
pub fn await_that(what: &str, holds: impl FnMut() -> bool) {
    assert_in_time!(comes_true(holds), "timed out after 60 s waiting until {what}");
}

/// Repeats `ask` until its result fits, and returns that result.
///
/// # Panics
/// Like [`await_that`]. The message has the last result.
#[track_caller]
pub fn await_result<T: Debug>(what: &str, mut ask: impl FnMut() -> T, mut fits: impl FnMut(&T) -> bool) -> T {
    let mut last = None;
    let is_in_time = comes_true(|| fits(last.insert(ask())));
    assert_in_time!(is_in_time, "timed out after 60 s waiting until {what}: {last:?}");
    last.expect("it has asked")
}

/// Like [`await_that`], for a condition that stays false if a write is lost: a replica has a key, or two datasets are equal.
///
/// # Panics
/// If that takes more than 60 s. CI does not repeat the test then.
#[track_caller]
pub fn await_data(what: &str, holds: impl FnMut() -> bool) {
    assert!(comes_true(holds), "the data are wrong after 60 s of waiting until {what}");
}

pub(crate) fn comes_true(mut holds: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !holds() {
        let waited = start.elapsed();
        if waited > 2 * TIMEOUT {
            return false;
        }
        // Most polls connect to several servers, so a long wait polls less often. A program costs ten times as much.
        let cost = if HAS_RUN_PROGRAM.swap(false, Relaxed) { 10 } else { 1 };
        std::thread::park_timeout((cost * waited / 50).clamp(PAUSE, cost * 10 * PAUSE));
    }
    true
}

/// Fails the test, because a server has ended at its start with this log. Only a port that another program has taken is the fault
/// of the machine. A server that refuses its own files is not.
///
/// # Panics
/// Always.
#[track_caller]
pub fn ended_at_start(port: u16, log: &str) -> ! {
    let is_taken = log.lines().rev().take(5).any(|line| line.contains("Address already in use"));
    let mark = if is_taken { FAILED_SETUP } else { "" };
    panic!("{mark}the server on port {port} has ended at its start");
}
