//! `cargo xtask ci`: the checks that `cargo xtask test` leaves out, because they need other programs. `.ci/run` runs both.
//!
//! Tests of whole deployments mostly wait, and compilers and simulations only compute. So the steps run in three lanes at the same
//! time, and the lane that computes gets only the processor time that the others leave. Each step is a process of its own. A step
//! runs even if another has failed, unless it needs that one's programs.
//!
//! The end of the report lists every skip, retry and failure (`tally.rs`). The last line counts each test, also those of Redis' suite,
//! and each other check as one.

pub(crate) mod build;
mod failure;
pub(crate) mod runner;
pub(crate) mod steps;
pub(crate) mod tally;

use std::collections::HashMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::builder::PossibleValuesParser;

use self::steps::{Lane, STEPS, Step};
use self::tally::Tally;
use crate::workspace;

/// Run the checks that cargo xtask test leaves out; needs root, and installs other programs
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only these steps, and those that they need
    #[arg(value_parser = PossibleValuesParser::new(STEPS.iter().map(|step| step.name)))]
    steps: Vec<String>,
    /// Run the steps in this process, and write their result to a file
    #[arg(long, hide = true)]
    report: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let is_named = |step: &&Step| options.steps.iter().any(|name| name == step.name);
    if let Some(report) = &options.report {
        let tally: Tally = STEPS.iter().filter(is_named).map(|step| Tally::of_step(step.name, step.run)).sum();
        fs::write(report, serde_json::to_string(&tally)?)?;
        return Ok(ExitCode::SUCCESS);
    }
    let start = Instant::now();
    let chosen = if options.steps.is_empty() { STEPS.iter().collect() } else { with_needs(&options.steps) };
    let all = run_lanes(&chosen, |step| Tally::of_step(step.name, || spawn(step)));
    println!("== all: {:.1} s", start.elapsed().as_secs_f64());
    Ok(all.conclude())
}

/// The named steps and all that they need, in the order of the table.
fn with_needs(names: &[String]) -> Vec<&'static Step> {
    let mut chosen: Vec<&Step> = Vec::new();
    for step in STEPS.iter().rev() {
        if names.iter().any(|name| name == step.name) || chosen.iter().any(|later| later.needs.contains(&step.name)) {
            chosen.insert(0, step);
        }
    }
    chosen
}

/// Runs the steps of each lane in their order, and each after those that it needs.
fn run_lanes(steps: &[&Step], run: impl Fn(&Step) -> Tally + Sync) -> Tally {
    let results: HashMap<&str, OnceLock<Tally>> = steps.iter().map(|step| (step.name, OnceLock::new())).collect();
    let run_lane = |lane: Lane| {
        for step in steps.iter().filter(|step| step.lane == lane) {
            let broken = step.needs.iter().find(|need| results[**need].wait().is_broken);
            results[step.name].get_or_init(|| match broken {
                Some(need) => Tally::broken(format!("{}: not run, because {need} has failed", step.name)),
                None => run(step),
            });
        }
    };
    std::thread::scope(|scope| {
        for lane in [Lane::Main, Lane::Side, Lane::Idle] {
            scope.spawn(move || run_lane(lane));
        }
    });
    steps.iter().map(|step| results[step.name].wait().clone()).sum()
}

/// Runs a step as a process. Only the main lane prints at once; the output of the others appears when they end.
fn spawn(step: &Step) -> Result<Tally> {
    let [report, log] = ["json", "log"]
        .map(|ending| workspace::scratch("ci").map(|place| place.join(step.name).with_extension(ending)));
    let report = report?;
    let log = log?;
    let start = Instant::now();
    // A report of an earlier run may be there.
    let _ = fs::remove_file(&report);
    // The build replaces this program's file.
    let program = format!("/proc/{}/exe", std::process::id());
    // An idle process yields to each server that wakes up. With `nice`, it would finish its time slice first.
    let policy = if step.lane == Lane::Idle { "--idle" } else { "--other" };
    let mut command = Command::new("chrt");
    command.args([policy, "0", &program, "ci", step.name, "--report"]);
    command.envs(build::SETTINGS);
    let out = File::create(&log)?;
    if step.lane == Lane::Main {
        println!("== {}", step.name);
    } else {
        command.stdout(out.try_clone()?).stderr(out);
    }
    let status = command.arg(&report).status().context("can't start chrt; install util-linux")?;
    let tally = fs::read(&report).ok().and_then(|text| serde_json::from_slice::<Tally>(&text).ok());
    let verdict = if tally.as_ref().is_some_and(|tally| tally.failed.is_empty()) { "done" } else { "FAILED" };
    let printed = fs::read(&log)?;
    println!(
        "{}== {}: {verdict} in {:.1} s",
        String::from_utf8_lossy(&printed),
        step.name,
        start.elapsed().as_secs_f64()
    );
    tally.with_context(|| format!("it has ended with {status}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn a_step_needs_only_earlier_ones_so_that_no_lane_waits_forever() {
        for (index, step) in STEPS.iter().enumerate() {
            let is_earlier = |need: &&str| STEPS[..index].iter().any(|earlier| earlier.name == *need);
            assert!(step.needs.iter().all(is_earlier), "{}", step.name);
        }
    }

    #[test]
    fn a_broken_build_stops_only_the_steps_that_need_it() {
        let ran = Mutex::new(Vec::new());
        let all = run_lanes(&with_needs(&["fmt".to_owned(), "simulations".to_owned()]), |step| {
            ran.lock().unwrap().push(step.name);
            if step.name == "build" { Tally::broken("build".to_owned()) } else { Tally::of(step.name, true) }
        });
        let mut ran = ran.into_inner().unwrap();
        ran.sort_unstable();
        assert_eq!((ran, all.passed, all.failed.len()), (vec!["build", "fmt"], 1, 2));
    }
}
