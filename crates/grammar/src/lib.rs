//! The rules that the command lines of all tools share: units, targets, and the exit status for wrong arguments. docs/targets.md states
//! them for users.

#![forbid(unsafe_code)]

mod targets;
mod units;

pub use targets::{is_url, without_passwords};
pub use units::{answer_limit, duration, duration_or_seconds, size, step_limit};

use std::ffi::OsString;
use std::io::Write as _;

/// The exit status for wrong arguments, as in sysexits.h.
pub const USAGE: u8 = 64;

/// These tools were released with the exit status 2 for wrong arguments.
const WITH_STATUS_2: [&str; 2] = ["quorate cluster", "quorate lock"];

/// Parses the words behind `name`, such as `quorate backup`. Ends the process after `--help`, or if the words are wrong.
pub fn parse<T: clap::Parser>(name: &str, words: &[OsString]) -> T {
    let line = [&[name.into()], words].concat();
    let error = match targets::matches(&T::command(), &line).and_then(|matches| T::from_arg_matches(&matches)) {
        Ok(options) => return options,
        Err(error) => error,
    };
    let text = error.to_string();
    let hidden = without_passwords(&text, words);
    // If this can't be printed, there is no other way to report it.
    let _ = if hidden == text || !error.use_stderr() {
        error.print()
    } else {
        std::io::stderr().write_all(hidden.as_bytes())
    };
    let status = if error.use_stderr() { usage_status(name) } else { 0 };
    std::process::exit(status.into())
}

fn usage_status(name: &str) -> u8 {
    if WITH_STATUS_2.iter().any(|tool| name.starts_with(tool)) { 2 } else { USAGE }
}
