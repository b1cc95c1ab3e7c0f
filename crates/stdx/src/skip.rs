//! Tests that can't do their work on this machine.

use std::io::Write as _;

/// `cargo xtask` sets this variable, and counts a test that prints `SKIPPED` as skipped. Other runners count it as passed.
const COUNT_SKIPS: &str = "QUORATE_COUNT_SKIPS";

/// Reports that the running test can't do its work, for a reason that is no fault. The test should return afterwards.
pub fn report_skip(reason: &str) {
    if std::env::var_os(COUNT_SKIPS).is_some() {
        println!("SKIPPED {reason}");
    } else {
        // libtest would hide the output of a macro, because the test passes.
        let _ = writeln!(std::io::stderr(), "SKIPPED {reason}");
    }
}

/// Reports that the running test can't do its work without `peer`. The test should return afterwards.
///
/// # Panics
/// Unless the runner counts skips.
#[track_caller]
pub fn skip_without(peer: &str) {
    assert!(std::env::var_os(COUNT_SKIPS).is_some(), "{peer} is not installed; run cargo xtask peers");
    report_skip(&format!("{peer}: not installed (cargo xtask peers)"));
}
