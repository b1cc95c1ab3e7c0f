//! Counts what has passed, failed, was skipped or needed a second try, and gives the verdict of a run.

use std::process::ExitCode;

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// Begins the line by which a test or step says that it can't do its work, and why.
pub(crate) const SKIPPED: &str = "SKIPPED ";

/// The beginnings of the only skips that a run with `CI=true` accepts, with reasons.
const ALLOWED_SKIPS: &[(&str, &str)] = &[
    ("instructions on this machine:", "other processors, compilers and libraries execute other instructions"),
    ("io_uring:", "container runtimes forbid it, and the server then uses epoll alone"),
    ("DEBUG DROP-FROM:", "containers may forbid filters on TCP sockets even to root"),
    ("mount:", "containers may forbid mounts even to root"),
];

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) passed: usize,
    /// The names of the failed tests and checks.
    pub(crate) failed: Vec<String>,
    /// The first panic of each failed outside test. In its own output, that stands behind the long logs of its servers.
    pub(crate) panics: Vec<String>,
    /// The name of each skipped test or check, with its reasons.
    pub(crate) skipped: Vec<(String, Vec<String>)>,
    /// A line for each test that got a second try. The result of that try is counted.
    pub(crate) retried: Vec<String>,
    /// Whether a step has ended with an error, so that its programs may be missing.
    pub(crate) is_broken: bool,
}

impl Tally {
    /// The result of a single check.
    pub(crate) fn of(name: &str, is_good: bool) -> Tally {
        let failed = if is_good { Vec::new() } else { vec![name.to_owned()] };
        Tally { passed: usize::from(is_good), failed, ..Tally::default() }
    }

    /// The result of a test or check that has not failed. It is skipped if its output says so.
    pub(crate) fn of_output(name: &str, output: &str) -> Tally {
        // libtest may have printed the test's name on the same line.
        let lines = output.lines().map(|line| line.split_once(" ... ").map_or(line, |(_, rest)| rest));
        let mut reasons: Vec<String> = lines.filter_map(|line| Some(line.strip_prefix(SKIPPED)?.to_owned())).collect();
        reasons.dedup();
        if reasons.is_empty() {
            return Tally::of(name, true);
        }
        Tally { skipped: vec![(name.to_owned(), reasons)], ..Tally::default() }
    }

    pub(crate) fn skipped(name: &str, reason: &str) -> Tally {
        Tally::of_output(name, &format!("{SKIPPED}{reason}"))
    }

    pub(crate) fn broken(line: String) -> Tally {
        Tally { is_broken: true, ..Tally::of(&line, false) }
    }

    pub(crate) fn of_step(name: &str, run: impl FnOnce() -> Result<Tally>) -> Tally {
        run().unwrap_or_else(|error| Tally::broken(format!("{name}: {error:#}")))
    }

    pub(crate) fn add(&mut self, other: Tally) {
        self.passed += other.passed;
        self.failed.extend(other.failed);
        self.panics.extend(other.panics);
        self.skipped.extend(other.skipped);
        self.retried.extend(other.retried);
        self.is_broken |= other.is_broken;
    }

    /// Prints the end of the report.
    pub(crate) fn conclude(self) -> ExitCode {
        let all = if std::env::var("CI").is_ok_and(|value| value == "true") { self.strict() } else { self };
        for (name, reasons) in &all.skipped {
            println!("{SKIPPED}{name}: {}", reasons.join("; "));
        }
        for line in &all.retried {
            println!("RETRIED {line}");
        }
        for line in &all.panics {
            println!("PANIC {line}");
        }
        for line in &all.failed {
            println!("FAILED {line}");
        }
        let skipped = all.skipped.len();
        let retried = all.retried.len();
        let failed = all.failed.len();
        println!("{} passed, {failed} failed, {skipped} skipped, {retried} retried", all.passed);
        if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Turns the skips that are not allowed into failures.
    fn strict(mut self) -> Tally {
        let is_allowed = |reason: &String| ALLOWED_SKIPS.iter().any(|(start, _)| reason.starts_with(start));
        for (name, reasons) in self.skipped.extract_if(.., |(_, reasons)| !reasons.iter().all(is_allowed)) {
            self.failed.push(format!("{name}: CI=true allows no such skip: {}", reasons.join("; ")));
        }
        self
    }
}

impl std::iter::Sum for Tally {
    fn sum<I: Iterator<Item = Tally>>(parts: I) -> Tally {
        let mut all = Tally::default();
        for part in parts {
            all.add(part);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_is_no_pass_and_fails_a_strict_run_unless_each_reason_is_allowed() {
        let all: Tally = [
            Tally::of_output("a", "nothing was SKIPPED here\n"),
            Tally::of_output("b", "test b ... SKIPPED io_uring: forbidden\n"),
            Tally::of_output("c", "SKIPPED io_uring: forbidden\nSKIPPED haproxy: not installed\n"),
        ]
        .into_iter()
        .sum();
        assert_eq!((all.passed, all.skipped.len(), all.failed.len()), (1, 2, 0));
        let all = all.strict();
        assert_eq!(all.skipped, [("b".to_owned(), vec!["io_uring: forbidden".to_owned()])]);
        assert!(matches!(&all.failed[..], [line] if line.starts_with("c: ")), "{:?}", all.failed);
    }
}
