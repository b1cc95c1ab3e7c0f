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
    // The shell has `kill` built in, and a minimal system lacks the program.
    let sent = Command::new("sh").args(["-c", &format!("kill {name} {pid}")]).status();
    assert!(sent.is_ok_and(|status| status.success()), "kill {name} {pid}");
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let is_stopped = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("status")).is_ok_and(|status| status.contains("State:\tT"))
    };
    await_that("all threads stand still", || name != "-STOP" || threads().all(is_stopped));
}
