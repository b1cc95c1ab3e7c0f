//! `cargo xtask profile CASE`: shows where a server spends its time or its instructions in one case.
//!
//! perf samples the running server if it works on this machine. Otherwise, or on request, callgrind counts the instructions of user
//! code. It also finds the atomic instructions, which tell how well the server can scale (`atomics.rs`).

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cases::{self, CLIENTS, Case, Supply};
use super::instructions;
use super::load::{Bounds, Load};
use super::options::ProfileOptions;
use super::pauses::take_memory_back;
use super::proc;
use super::recording::Recorder;
use super::server::{Affinity, Launch, Launcher};
use super::throughput;

/// Samples per second. A prime number avoids a common rhythm with periodic work.
const FREQUENCY: &str = "997";

pub(super) fn run(launcher: &Launcher, options: &ProfileOptions) -> Result<()> {
    let case = cases::find(&options.case)?;
    ensure!(case.suits(options.on), "{} can't run the case {}", options.on.name(), case.name);
    if options.atomics {
        return list_atomics(launcher, case, options);
    }
    let scratch = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
    if !options.callgrind && perf_records(scratch.path()) {
        return sample(launcher, case, options, scratch.path());
    }
    instructions::run_in_callgrind(launcher, case, options.on, scratch.path())?;
    for entry in fs::read_dir(scratch.path())? {
        let output = Command::new("callgrind_annotate").arg(entry?.path()).output().context("no callgrind_annotate")?;
        print_rows(&output.stdout, options.top, |line| line.contains('%'));
    }
    Ok(())
}

fn list_atomics(launcher: &Launcher, case: &Case, options: &ProfileOptions) -> Result<()> {
    let recorder = Recorder::start(launcher, options.on, case.directives, case.encrypted)?;
    let recording = recorder.record(case)?;
    let mut functions: Vec<_> = recording.atomics.into_iter().collect();
    functions.sort_by(|a, b| b.1.total_cmp(&a.1));
    let total: f64 = functions.iter().map(|(_, count)| count).sum();
    println!("{} on {}: {total:.2} atomic instructions a request", case.name, options.on.name());
    for (function, count) in functions.iter().take(options.top) {
        println!("{count:6.2} {function}");
    }
    Ok(())
}

fn perf_records(scratch: &Path) -> bool {
    let mut perf = Command::new("perf");
    perf.args(["record", "-q", "-F", FREQUENCY, "-o"]).arg(scratch.join("trial")).arg("true");
    perf.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

fn sample(launcher: &Launcher, case: &Case, options: &ProfileOptions, scratch: &Path) -> Result<()> {
    let launch = Launch {
        reply: case.reply,
        extra: case.directives,
        encrypted: case.encrypted,
        ..Launch::of(options.on, Affinity::ServerCore)
    };
    let server = launcher.start(&launch)?;
    throughput::fill(&server, options.on, case, options.keys)?;
    let mut load = Load::of(case, &server.endpoint, CLIENTS, options.keys)?;
    let data = options.keep.clone().unwrap_or_else(|| scratch.join("data"));
    if case.supply != Supply::Steady {
        take_memory_back()?;
    }
    let mut perf = Command::new("perf");
    perf.args(["record", "-q", "-F", FREQUENCY, "-p", &server.pid().to_string(), "-o"]).arg(&data);
    perf.args(["--", "sleep", &options.seconds.to_string()]).stdout(Stdio::null());
    let mut perf = perf.spawn().context("can't start perf")?;
    let requests = case.requests(options.keys);
    let window = Duration::try_from_secs_f64(options.seconds).context("invalid --seconds")?;
    let pid = server.pid();
    let measured = load.measure(Bounds { warmup: Duration::from_millis(100), window, requests }, || proc::cpu(pid))?;
    ensure!(perf.wait()?.success(), "perf record failed");
    println!("{} on {}: {:.0} CPU ns/request", case.name, options.on.name(), measured.cpu_nanos_per_request());
    let mut report = Command::new("perf");
    report.args(["report", "--stdio", "--no-children", "-F", "overhead,dso,symbol", "-i"]).arg(&data);
    let output = report.stderr(Stdio::null()).output().context("can't start perf report")?;
    print_rows(&output.stdout, options.top, |line| !line.trim().is_empty() && !line.starts_with('#'));
    Ok(())
}

fn print_rows(output: &[u8], top: usize, is_row: fn(&str) -> bool) {
    for row in String::from_utf8_lossy(output).lines().filter(|line| is_row(line)).take(top) {
        println!("{}", row.trim_end());
    }
}
