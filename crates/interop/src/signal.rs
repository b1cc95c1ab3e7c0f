//! Sends signals to the processes of a test.

use std::fs;
use std::process::Command;

use crate::await_that;

/// Sends a signal such as `-TERM`. After `-STOP`, it waits until the process stands still: its threads run on until the one that
/// gets the signal is scheduled, and each could still read a request or acknowledge a write.
///
/// # Panics
/// If there is no such process.
pub fn signal(pid: u32, name: &str) {
    signal_all(&[pid], name);
}

/// The same for several processes at once.
pub(crate) fn signal_all(pids: &[u32], name: &str) {
    let mut kill = Command::new("sh");
    // The shell has `kill` built in, and a minimal system lacks the program.
    kill.args(["-c", r#"for pid; do kill "$0" "$pid" || exit; done"#, name]).args(pids.iter().map(u32::to_string));
    assert!(kill.status().is_ok_and(|status| status.success()), "kill {name} {pids:?}");
    let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stands_still = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.contains("State:\tT") || status.contains("State:\tZ")
    };
    await_that("all threads stand still", || name != "-STOP" || pids.iter().flat_map(threads).all(stands_still));
}
