//! `cargo xtask bench counts`: compares the instructions per request with those in the repository (`counts.toml`).
//!
//! Time depends on the machine and on its other users, but the number of executed instructions hardly does. So CI compares it, for
//! every case and with the build that its tests use (`recording.rs`).
//!
//! Two things still vary. Hashes have a new seed in each process, and the thread looks after its clients ten times a second. So a case
//! that seems to have grown is counted again, and the smaller count decides. Other compilers, libraries and processors execute other
//! instructions. They are named, and then nothing is compared (`surroundings.rs`).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Parser;
use serde::Deserialize;

use super::cases::{CASES, Case};
use super::recording::Recorder;
use super::server::{Kind, Launcher};
use super::surroundings::{self, Surroundings};
use crate::workspace;

/// The file with the counts, from the repository's root.
const FILE: &str = "bench/counts.toml";
/// Writes the file anew, with a build like that of `.ci/run`.
const COMMAND: &str = "cargo xtask bench counts --write";

/// Growth of the instructions per request that is reported, as a share.
const TOLERANCE: f64 = 0.02;
/// The same for atomic instructions, as a number per request. One that is new on the path of every request exceeds it.
const MORE_ATOMICS: f64 = 0.5;
/// If more cases than these have grown, it is no accident, and none is counted again.
const MOST_AGAIN: usize = 8;
/// jemalloc trims its cache, and the server samples the rates of INFO, at fixed intervals. A slow machine would count more of both.
const TIMED_FUNCTIONS: [&str; 2] = ["tcache_gc_event", "*::Rate>::sample"];

/// Compare the instructions per request of the tests' build with those in the repository
#[derive(Parser)]
#[command(name = "cargo xtask bench counts", no_binary_name = true)]
struct Options {
    /// Replace the counts in the repository
    #[arg(long)]
    write: bool,
}

/// The user code of one request.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
struct Count {
    instructions: f64,
    /// Atomic read-modify-writes among them.
    atomics: f64,
}

/// By the name of the case.
type Counts = BTreeMap<String, Count>;

/// The content of the file.
#[derive(Debug, PartialEq, Deserialize)]
struct Stored {
    surroundings: Surroundings,
    cases: Counts,
}

/// The result of a comparison.
#[derive(Debug, Default, PartialEq)]
struct Comparison {
    /// Number of cases that have not grown.
    steady: usize,
    /// A line for each case that has grown.
    grown: Vec<String>,
    /// Why cases were not compared.
    skipped: Vec<String>,
}

/// Runs `bench counts ARGS`.
pub(super) fn run(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    // xtask has built the server.
    let server = workspace::built("release", "quorate")?;
    if options.write {
        return write(server);
    }
    let Comparison { steady, grown, skipped } = compare(server)?;
    for reason in &skipped {
        println!("SKIPPED {reason}");
    }
    for line in &grown {
        println!("{line}");
    }
    println!("{steady} cases are steady, and {} have grown", grown.len());
    if grown.is_empty() { Ok(()) } else { bail!("requests execute more instructions; accept that with {COMMAND}") }
}

/// Compares a server with the counts in the repository. The server must have been built with the environment of this process.
fn compare(server: PathBuf) -> Result<Comparison> {
    let skipped = |reason| Ok(Comparison { skipped: vec![reason], ..Comparison::default() });
    let Ok(text) = fs::read_to_string(workspace::root().join(FILE)) else {
        return skipped(format!("instructions: {FILE} is missing; write it with {COMMAND}"));
    };
    let stored: Stored = toml::from_str(&text).with_context(|| format!("can't read {FILE}"))?;
    let here = match surroundings::here() {
        Ok(here) => here,
        Err(error) => return skipped(format!("instructions: {error:#}")),
    };
    if let Some(difference) = surroundings::difference(&stored.surroundings, &here) {
        return skipped(format!("instructions on this machine: {difference}; if that is to stay, run {COMMAND}"));
    }
    let launcher = launcher(server)?;
    let mut counts = count(&launcher, |_| true)?;
    let has_grown = |(name, now): &(&String, &Count)| {
        stored.cases.get(*name).is_some_and(|before| now.growth_from(*before).is_some())
    };
    let suspects: Vec<String> = counts.iter().filter(has_grown).map(|(name, _)| name.clone()).collect();
    if (1..=MOST_AGAIN).contains(&suspects.len()) {
        for (name, again) in count(&launcher, |case| suspects.iter().any(|name| name == case.name))? {
            if let Some(count) = counts.get_mut(&name) {
                *count = count.smaller(again);
            }
        }
    }
    Ok(judge(&stored.cases, &counts))
}

fn judge(stored: &Counts, now: &Counts) -> Comparison {
    let mut comparison = Comparison::default();
    for (name, now) in now {
        match stored.get(name).map(|before| now.growth_from(*before)) {
            Some(None) => comparison.steady += 1,
            Some(Some(growth)) => comparison.grown.push(format!("{name}: {growth}")),
            None => comparison.skipped.push(format!("instructions of {name}: not in {FILE}; add them with {COMMAND}")),
        }
    }
    comparison
}

impl Count {
    /// By how much a request has grown; `None` if that is within the tolerance.
    fn growth_from(self, before: Count) -> Option<String> {
        let growth = self.instructions / before.instructions - 1.0;
        if growth > TOLERANCE {
            let now = self.instructions;
            let before = before.instructions;
            return Some(format!("{now:.0} instructions a request, {:.1} % more than {before:.0}", growth * 100.0));
        }
        (self.atomics > before.atomics + MORE_ATOMICS)
            .then(|| format!("{:.1} atomic instructions a request instead of {:.1}", self.atomics, before.atomics))
    }

    fn smaller(self, other: Count) -> Count {
        Count { instructions: self.instructions.min(other.instructions), atomics: self.atomics.min(other.atomics) }
    }
}

/// The server has one network thread, which serves all counted requests.
fn launcher(server: PathBuf) -> Result<Launcher> {
    Launcher::new(vec![(Kind::Quorate, server)], Some(1))
}

fn count(launcher: &Launcher, is_chosen: impl Fn(&Case) -> bool) -> Result<Counts> {
    let mut counts = Counts::new();
    let mut left: Vec<&Case> = CASES.iter().filter(|&case| has_count(case) && is_chosen(case)).collect();
    // Cases with the same directives share a server, because it takes seconds to start.
    while let Some(directives) = left.first().map(|case| case.directives) {
        let (now, later) = left.into_iter().partition::<Vec<_>, _>(|case| case.directives == directives);
        left = later;
        let recorder = Recorder::start(launcher, Kind::Quorate, directives, true, &TIMED_FUNCTIONS)?;
        for case in now {
            let recording = recorder.record(case).with_context(|| format!("can't count {}", case.name))?;
            let count = Count { instructions: recording.instructions, atomics: recording.atomics.values().sum() };
            counts.insert(case.name.to_owned(), count);
        }
    }
    Ok(counts)
}

/// Whether the case has a count of its own, on any machine. With `appendfsync always`, the number of turns depends on the disk.
/// `set-64k` copies its value once more in some processes than in others, and callgrind counts each byte of a long copy.
fn has_count(case: &Case) -> bool {
    !case.repeats_code && !case.directives.contains(&"always") && case.name != "set-64k"
}

/// Counts twice, shows by how much the two differ, and writes the smaller counts.
fn write(server: PathBuf) -> Result<()> {
    let surroundings = surroundings::here()?;
    let launcher = launcher(server)?;
    let mut cases = count(&launcher, |_| true)?;
    let again = count(&launcher, |_| true)?;
    let mut widest = 0.0_f64;
    for (name, first) in &mut cases {
        let second = *again.get(name).context("both runs count the same cases")?;
        let difference = (first.instructions / second.instructions - 1.0).abs();
        println!(
            "{name}: {:.0} instructions, {:.1} of them atomic, ± {:.2} %",
            first.instructions,
            first.atomics,
            difference * 100.0
        );
        widest = widest.max(difference);
        *first = first.smaller(second);
    }
    fs::write(workspace::root().join(FILE), text(&Stored { surroundings, cases }))?;
    println!("wrote {FILE}; two counts of this build differ by at most {:.2} %", widest * 100.0);
    Ok(())
}

/// The text of the file, with a line for each case.
fn text(stored: &Stored) -> String {
    let mut text =
        format!("# The user code of one request, in the build of the outside tests. To write it anew:\n# {COMMAND}\n");
    text.push_str("\n[surroundings]\n");
    for (name, value) in &stored.surroundings {
        let _ = writeln!(text, "{name:?} = {value:?}");
    }
    text.push_str("\n[cases]\n");
    for (name, Count { instructions, atomics }) in &stored.cases {
        let _ = writeln!(text, "{name} = {{ instructions = {instructions:.1}, atomics = {atomics:.1} }}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(of: &[(&str, f64, f64)]) -> Counts {
        of.iter().map(|&(name, instructions, atomics)| (name.to_owned(), Count { instructions, atomics })).collect()
    }

    #[test]
    fn growth_is_reported_beyond_the_tolerance_only() {
        let stored = counts(&[("a", 1000.0, 4.0), ("b", 1000.0, 4.0), ("c", 1000.0, 4.0), ("gone", 1.0, 1.0)]);
        let now = counts(&[("a", 1019.0, 4.4), ("b", 1021.0, 4.0), ("c", 900.0, 5.0), ("new", 1.0, 1.0)]);
        let Comparison { steady, grown, skipped } = judge(&stored, &now);
        assert_eq!(steady, 1);
        assert_eq!(
            grown,
            [
                "b: 1021 instructions a request, 2.1 % more than 1000",
                "c: 5.0 atomic instructions a request instead of 4.0"
            ]
        );
        assert!(skipped.len() == 1 && skipped[0].contains("instructions of new"), "{skipped:?}");
    }

    #[test]
    fn the_file_can_be_read_again() {
        let surroundings =
            [("C compiler", "cc \"12\""), ("clock", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let stored = Stored { surroundings: surroundings.into(), cases: counts(&[("get-p16", 1234.5, 4.0)]) };
        assert_eq!(toml::from_str::<Stored>(&text(&stored)).unwrap(), stored);
    }

    #[test]
    fn cases_that_depend_on_the_machine_are_not_counted() {
        let names: Vec<&str> = CASES.iter().filter(|case| has_count(case)).map(|case| case.name).collect();
        assert!(["get", "set-p16", "get-tls", "set-everysec-p16", "get-64k"].iter().all(|name| names.contains(name)));
        assert!(
            !["get-cold-p16", "set-always", "get-2-threads-p16", "set-64k"].iter().any(|name| names.contains(name))
        );
    }
}
