//! Ends the processes of a test, and fails the test if one of them has crashed.
//!
//! A deployment survives the crash of a server, so the test itself may notice nothing, or only a missed deadline.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Child;

/// SIGILL, SIGABRT, SIGBUS, SIGFPE and SIGSEGV. A panic of the server ends in SIGABRT.
const FATAL_SIGNALS: [i32; 5] = [4, 6, 7, 8, 11];
/// The exit code of a tool after a panic.
const PANICKED: i32 = 101;
/// Number of lines of a log that a failed test shows.
const SHOWN: usize = 60;

/// Kills a process and waits for it. If the process had crashed or the test is failing, prints the end of `log`.
///
/// # Panics
/// If the process had crashed.
pub fn stop(child: &mut Child, name: &str, log: impl FnOnce() -> String) {
    // The process may have ended already.
    let _ = child.kill();
    let crash = child.wait().ok().filter(|status| {
        status.code() == Some(PANICKED) || status.signal().is_some_and(|signal| FATAL_SIGNALS.contains(&signal))
    });
    if crash.is_some() || std::thread::panicking() {
        show_log(name, &log());
    }
    if let Some(status) = crash {
        report(&format!("{name} ended with {status}"));
    }
}

/// Fails the test if the log of a process that is not its child reports a panic.
///
/// # Panics
/// If it does.
pub fn check_log(name: &str, log: &str) {
    if log.contains("panicked at ") {
        show_log(name, log);
        report(&format!("{name} has panicked"));
    }
}

/// Prints the end of a log.
pub fn show_log(name: &str, log: &str) {
    let lines: Vec<&str> = log.lines().collect();
    if !lines.is_empty() {
        println!("---- the end of the log of {name}\n{}", lines[lines.len().saturating_sub(SHOWN)..].join("\n"));
    }
}

fn report(crash: &str) {
    // A second panic would abort the test, and leave its other processes running. This line forbids a retry, too.
    eprintln!("CRASHED {crash}");
    assert!(std::thread::panicking(), "{crash}");
}
