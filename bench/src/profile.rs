//! `cargo xtask profile CASE`: shows where a server spends its time or its instructions in one case.
//!
//! perf samples the running server if it works on this machine. Otherwise, or on request, callgrind counts the instructions of user
//! code. It also finds the atomic instructions, which tell how well the server can scale (`atomics.rs`).

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cases::{self, Case, Supply};
use super::load::{Bounds, Load};
use super::options::ProfileOptions;
use super::pauses::take_memory_back;
use super::proc;
use super::recording::Recorder;
use super::server::{Launcher, allow_connections};

/// Samples per second. A prime number avoids a common rhythm with periodic work.
const FREQUENCY: &str = "997";

pub(super) fn run(options: &ProfileOptions) -> Result<()> {
    let case = cases::find(&options.case)?;
    ensure!(case.suits(options.on), "{} can't run the case {}", options.on.name(), case.name);
    let launcher = Launcher::new(vec![(options.on, options.binaries.program(options.on)?)], options.binaries.threads)?;
    let scratch = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
    if options.atomics || options.callgrind || !perf_records(scratch.path()) {
        count(&launcher, case, options)
    } else {
        sample(&launcher, case, options, scratch.path())
    }
}

fn count(launcher: &Launcher, case: &Case, options: &ProfileOptions) -> Result<()> {
    let recording = Recorder::start(launcher, options.on, case.directives, case.encrypted, &[])?.record(case)?;
    let instructions = recording.instructions;
    let atomics = recording.atomics.values().sum::<f64>();
    println!(
        "{} on {}: {instructions:.0} instructions a request, {atomics:.2} of them atomic",
        case.name,
        options.on.name()
    );
    let mut functions = Vec::from_iter(if options.atomics { recording.atomics } else { recording.functions });
    functions.sort_by(|(_, left), (_, right)| right.total_cmp(left));
    for (function, count) in functions.iter().take(options.top) {
        println!("{count:9.2} {function}");
    }
    Ok(())
}

fn perf_records(scratch: &Path) -> bool {
    let mut perf = Command::new("perf");
    perf.args(["record", "-q", "-F", FREQUENCY, "-o"]).arg(scratch.join("trial")).arg("true");
    perf.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

fn sample(launcher: &Launcher, case: &Case, options: &ProfileOptions, scratch: &Path) -> Result<()> {
    allow_connections(case.clients)?;
    let server = launcher.start_for(case, options.on, options.keys)?;
    let mut load = Load::of(case, &server.endpoint, case.clients, options.keys)?;
    let data = options.keep.clone().unwrap_or_else(|| scratch.join("data"));
    if case.supply != Supply::Steady {
        take_memory_back()?;
    }
    let mut perf = Command::new("perf");
    perf.args(["record", "-q", "-F", FREQUENCY, "-p", &server.pid().to_string(), "-o"]).arg(&data);
    perf.args(["--", "sleep", &options.seconds.as_secs_f64().to_string()]).stdout(Stdio::null());
    let mut perf = perf.spawn().context("can't start perf")?;
    let bounds =
        Bounds { warmup: Duration::from_millis(100), window: options.seconds, requests: case.requests(options.keys) };
    let measured = load.measure(bounds, || proc::cpu(server.pid()))?;
    ensure!(perf.wait()?.success(), "perf record failed");
    println!("{} on {}: {:.2} µs of CPU a request", case.name, options.on.name(), measured.cpu_micros_per_request());
    let mut report = Command::new("perf");
    report.args(["report", "--stdio", "--no-children", "-F", "overhead,dso,symbol", "-i"]).arg(&data);
    let output = report.stderr(Stdio::null()).output().context("can't start perf report")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rows = text.lines().map(str::trim_end).filter(|line| !line.is_empty() && !line.starts_with('#'));
    for row in rows.take(options.top) {
        println!("{row}");
    }
    Ok(())
}
