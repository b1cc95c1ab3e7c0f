//! Tests that need a program which is not installed.

/// Reports that the running test can't do its work without `peer`. The test should return afterwards.
///
/// # Panics
/// Unless `QUORATE_COUNT_SKIPS` is set. `cargo xtask` sets it and counts the test as skipped. Other runners would count the test
/// as passed.
#[track_caller]
pub fn skip_without(peer: &str) {
    assert!(std::env::var_os("QUORATE_COUNT_SKIPS").is_some(), "{peer} is not installed; run cargo xtask peers");
    println!("SKIPPED {peer}: not installed (cargo xtask peers)");
}
