//! `cargo xtask ci`: everything that must hold before a change is merged, in the order in which it fails fastest.
//!
//! Every step runs, even if another has failed, and prints how long it took. A step that can't run on this machine prints a line
//! that begins with SKIPPED. The end of the report repeats these lines. The last line counts the tests of the workspace, the tests
//! of Redis' suite, and each other check as one.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quick_junit::{Report, TestCaseStatus};

use crate::workspace::{self, cargo};
use crate::{compat, peers, tidy};

/// The result of a step.
#[derive(Debug, Default, PartialEq)]
struct Tally {
    passed: usize,
    failed: usize,
    /// Lines for the end of the report: skipped steps and tests, and tests that failed first and passed at a later try.
    skipped: Vec<String>,
}

impl Tally {
    fn of(good: bool) -> Tally {
        Tally { passed: usize::from(good), failed: usize::from(!good), skipped: Vec::new() }
    }

    fn skipped(why: String) -> Tally {
        println!("{why}");
        Tally { skipped: vec![why], ..Tally::default() }
    }

    fn add(&mut self, other: Tally) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped.extend(other.skipped);
    }
}

type Step = (&'static str, fn() -> Result<Tally>);

const STEPS: &[Step] = &[
    ("peers", provide_peers),
    ("fmt", || checked_with("cargo-fmt", cargo().args(["fmt", "--all", "--check"]))),
    ("tidy", check_rules),
    ("clippy", run_clippy),
    ("test", run_tests),
    ("seeds", play_seeds),
    ("doc", run_doc_tests),
    ("models", check_models),
    ("deny", check_licences),
    ("compat", run_suite),
    ("instructions", compare_instructions),
];

pub(crate) fn run() -> Result<ExitCode> {
    let start = Instant::now();
    let mut all = Tally::default();
    for (name, step) in STEPS {
        println!("== {name}");
        let begun = Instant::now();
        let tally = step().unwrap_or_else(|error| {
            println!("{error:#}");
            Tally::of(false)
        });
        let verdict = if tally.failed > 0 { "FAILED" } else { "done" };
        println!("== {name}: {verdict} in {:.1} s", begun.elapsed().as_secs_f64());
        all.add(tally);
    }
    println!("== all: {:.1} s", start.elapsed().as_secs_f64());
    for line in &all.skipped {
        println!("{line}");
    }
    println!("{} passed, {} failed", all.passed, all.failed);
    Ok(if all.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn provide_peers() -> Result<Tally> {
    Ok(Tally { skipped: peers::provide(true)?, ..Tally::default() })
}

fn check_rules() -> Result<Tally> {
    let violations = tidy::violations()?;
    for violation in &violations {
        println!("{violation}");
    }
    Ok(Tally::of(violations.is_empty()))
}

fn checked(command: &mut Command) -> Result<Tally> {
    Ok(Tally::of(command.status().with_context(|| format!("can't start {command:?}"))?.success()))
}

/// Runs a subcommand of cargo that may not be installed.
fn checked_with(program: &str, command: &mut Command) -> Result<Tally> {
    let name = program.trim_start_matches("cargo-");
    // rustup installs placeholders for programs that are missing.
    let answers = cargo().args([name, "--version"]).output().is_ok_and(|out| out.status.success());
    if !answers {
        return Ok(Tally::skipped(format!("SKIPPED {name}: {program} is not installed")));
    }
    checked(command)
}

/// Builds the tests and the binaries that they start in one command, so that all use the same features of dependencies. Each other
/// set of features would compile the workspace anew.
const EVERYTHING: [&str; 3] = ["build", "--workspace", "--all-targets"];

/// Clippy's compiler, once it has built everything without a warning.
static CLIPPY_DRIVER: OnceLock<PathBuf> = OnceLock::new();

/// Finds the same problems as `cargo clippy --workspace --all-targets -- -D warnings`, but builds the workspace at the same time:
/// clippy is a compiler with more checks. A separate check took a fifth of the whole time.
fn run_clippy() -> Result<Tally> {
    let sysroot = workspace::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let driver = Path::new(sysroot.trim()).join("bin/clippy-driver");
    if !driver.is_file() {
        return Ok(Tally::skipped("SKIPPED clippy: clippy-driver is not installed".to_owned()));
    }
    let tally = checked(linting(&mut cargo(), &driver).args(EVERYTHING))?;
    if tally.failed == 0 {
        CLIPPY_DRIVER.get_or_init(|| driver);
    }
    Ok(tally)
}

/// Makes cargo compile the workspace with clippy, as `cargo clippy` does.
fn linting<'c>(cargo: &'c mut Command, driver: &Path) -> &'c mut Command {
    const STRICT: &str = "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__";
    cargo.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", STRICT)
}

/// Cargo for the steps that run programs. It reuses the build of the clippy step.
fn builder() -> Command {
    let mut command = cargo();
    if let Some(driver) = CLIPPY_DRIVER.get() {
        linting(&mut command, driver);
    }
    command
}

fn run_tests() -> Result<Tally> {
    // Tests that see the server from outside start its binary.
    if !builder().args(EVERYTHING).status()?.success() {
        return Ok(Tally::of(false));
    }
    if workspace::program("cargo-nextest").is_none() {
        return count_tests(builder().args([
            "test",
            "--workspace",
            "--all-targets",
            "--no-fail-fast",
            "--",
            "--show-output",
        ]));
    }
    // The path is the same wherever cargo builds.
    let report = workspace::root().join("target/nextest/ci/junit.xml");
    let _ = fs::remove_file(&report);
    let good = builder().args(["nextest", "run", "--workspace", "--profile", "ci"]).status()?.success();
    let Ok(text) = fs::read_to_string(&report) else {
        // The tests were not built.
        return Ok(Tally::of(false));
    };
    let mut tally = read_junit(&text)?;
    tally.failed = tally.failed.max(usize::from(!good));
    for line in &tally.skipped {
        println!("{line}");
    }
    Ok(tally)
}

/// Plays the simulations with more seeds than the tests of the workspace have time for. The command names the whole workspace,
/// because a single package would be built anew with other features of its dependencies.
fn play_seeds() -> Result<Tally> {
    count_tests(builder().env("SIM_SEEDS", "4000").args(["test", "--workspace", "--lib", "nothing_breaks"]))
}

fn run_doc_tests() -> Result<Tally> {
    count_tests(builder().args(["test", "--workspace", "--doc", "--no-fail-fast"]))
}

/// Checks the locks and the log with loom, in every order of their steps.
fn check_models() -> Result<Tally> {
    let mut command = cargo();
    command.env("RUSTFLAGS", "--cfg loom").args([
        "test",
        "--package",
        "quorate-keyspace",
        "--package",
        "quorate-replog",
    ]);
    count_tests(command.arg("--target-dir").arg(workspace::scratch("loom")?).args(["--lib", "model"]))
}

/// Runs tests with libtest's own runner. Prints everything except the tests that passed.
fn count_tests(command: &mut Command) -> Result<Tally> {
    let mut child = command.stdout(Stdio::piped()).spawn().with_context(|| format!("can't start {command:?}"))?;
    let mut tally = Tally::default();
    for line in BufReader::new(child.stdout.take().context("standard output is a pipe")?).lines() {
        let line = line?;
        read_libtest(&line, &mut tally);
        if !line.is_empty() && !line.ends_with("... ok") {
            println!("{line}");
        }
    }
    let good = child.wait()?.success();
    tally.failed = tally.failed.max(usize::from(!good));
    Ok(tally)
}

/// Counts `test result: ok. 3 passed; 0 failed; ...`, and collects the lines of skipped tests.
fn read_libtest(line: &str, tally: &mut Tally) {
    if line.starts_with("SKIPPED ") {
        tally.skipped.push(line.to_owned());
    }
    let Some(counts) = line.strip_prefix("test result: ").and_then(|rest| rest.split_once(". ")) else { return };
    for count in counts.1.split("; ") {
        match count.split_once(' ').map(|(number, what)| (number.parse::<usize>(), what)) {
            Some((Ok(number), "passed")) => tally.passed += number,
            Some((Ok(number), "failed")) => tally.failed += number,
            _ => {}
        }
    }
}

/// Counts the tests in nextest's report, which includes the output of tests that passed.
fn read_junit(text: &str) -> Result<Tally> {
    let mut tally = Tally::default();
    for case in Report::deserialize_from_str(text)?.test_suites.iter().flat_map(|suite| &suite.test_cases) {
        tally.add(Tally::of(matches!(case.status, TestCaseStatus::Success { .. })));
        let lines = case.system_out.iter().flat_map(|text| text.lines());
        tally.skipped.extend(lines.filter(|line| line.starts_with("SKIPPED ")).map(str::to_owned));
    }
    Ok(tally)
}

fn check_licences() -> Result<Tally> {
    // Advisories change without the repository. Maintainers check them separately (cargo deny check advisories).
    checked_with("cargo-deny", cargo().args(["deny", "check", "licenses", "bans", "sources"]))
}

/// Runs the quick files of Redis' own suite against the build that the tests used.
fn run_suite() -> Result<Tally> {
    let built = builder().args(EVERYTHING).status()?.success();
    let server = workspace::built(&workspace::metadata()?)?.join("debug/quorate");
    if !built {
        return Ok(Tally::of(false));
    }
    if !server.is_file() {
        return Ok(Tally::skipped("SKIPPED compat: the build made no server binary".to_owned()));
    }
    if let Err(error) = compat::prepare() {
        return Ok(Tally::skipped(format!("SKIPPED compat: {error:#}")));
    }
    let outcome = compat::measure(&compat::Options::quick(server))?;
    for complaint in &outcome.below_floor {
        println!("{complaint}");
    }
    Ok(Tally { passed: outcome.total.passed, failed: outcome.below_floor.len(), skipped: Vec::new() })
}

/// Builds the server as the tests need it, and returns its path. Clippy's compiler makes slower code than rustc, so only its builds
/// can be compared with each other.
pub(crate) fn build() -> Result<PathBuf> {
    if CLIPPY_DRIVER.get().is_none() {
        run_clippy()?;
    }
    ensure!(CLIPPY_DRIVER.get().is_some(), "clippy has not built the server");
    ensure!(builder().args(EVERYTHING).status()?.success(), "the build of the server failed");
    Ok(workspace::built(&workspace::metadata()?)?.join("debug"))
}

/// Compares the instructions per request with those in the repository.
fn compare_instructions() -> Result<Tally> {
    if CLIPPY_DRIVER.get().is_none() {
        return Ok(Tally::skipped("SKIPPED instructions: clippy has not built the server".to_owned()));
    }
    checked(Command::new(build()?.join("quorate-bench")).arg("counts"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_libtest_are_counted() {
        let mut tally = Tally::default();
        for line in [
            "test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.1s",
            "test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.1s",
            "test a ... ok",
            "SKIPPED interop: no redis-server",
        ] {
            read_libtest(line, &mut tally);
        }
        let skipped = vec!["SKIPPED interop: no redis-server".to_owned()];
        assert_eq!(tally, Tally { passed: 5, failed: 1, skipped });
    }
}
