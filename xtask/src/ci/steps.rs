//! The steps of `cargo xtask ci`.

use std::process::Command;

use anyhow::{Context, Result};

use super::build;
use super::runner::{Suite, run_libtest};
use super::tally::Tally;
use crate::workspace::{self, cargo};
use crate::{compat, peers, simulations, tidy};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Lane {
    /// The build, and then the steps that depend on time. They must not disturb each other.
    Main,
    /// Short steps beside the build.
    Side,
    /// Steps that only compute, with the lowest priority.
    Idle,
}

pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) lane: Lane,
    pub(crate) needs: &'static [&'static str],
    pub(crate) run: fn() -> Result<Tally>,
}

const fn step(name: &'static str, lane: Lane, needs: &'static [&'static str], run: fn() -> Result<Tally>) -> Step {
    Step { name, lane, needs, run }
}

/// docs/internals/testing.md describes them.
pub(crate) const STEPS: &[Step] = &[
    step("fmt", Lane::Side, &[], check_format),
    step("tidy", Lane::Side, &[], tidy::run),
    step("peers", Lane::Side, &[], provide_peers),
    step("lint", Lane::Side, &["peers"], lint_scripts),
    step("deny", Lane::Side, &["peers"], check_licences),
    step("build", Lane::Main, &[], || build_programs("release")),
    step("list", Lane::Main, &["peers", "build"], list_outside_tests),
    step("models", Lane::Idle, &[], check_models),
    step("clippy", Lane::Idle, &["list"], build::lint),
    step("simulations", Lane::Idle, &["build"], simulations::play_for_commit),
    step("doc", Lane::Idle, &["list"], check_documentation),
    step("outside", Lane::Main, &["list"], run_outside_tests),
    step("compat", Lane::Main, &["peers", "build"], || compat::run_quick(build::server()?)),
    step("instructions", Lane::Main, &["peers", "build"], compare_instructions),
    step("redlock", Lane::Main, &["peers"], run_locks_on_redis),
    step("tools", Lane::Main, &["peers"], run_tests_of_tools),
];

fn checked(name: &str, command: &mut Command) -> Result<Tally> {
    let status = command.current_dir(workspace::root()).status();
    Ok(Tally::of(name, status.with_context(|| format!("can't start {command:?}"))?.success()))
}

/// Runs a program below `target/peers`.
fn checked_by_peer(path: &str, words: &[&str]) -> Result<Tally> {
    let program = workspace::scratch("peers")?.join(path);
    let name = path.rsplit('/').next().unwrap_or(path);
    if !program.is_file() {
        return Ok(Tally::skipped(name, "not installed (cargo xtask peers)"));
    }
    checked(name, Command::new(program).args(words))
}

pub(crate) fn check_format() -> Result<Tally> {
    // rustup installs placeholders for programs that are missing.
    if workspace::output(cargo().args(["fmt", "--version"])).is_err() {
        return Ok(Tally::skipped("fmt", "not installed (rustup component add rustfmt)"));
    }
    checked("fmt", cargo().args(["fmt", "--all", "--check"]))
}

fn provide_peers() -> Result<Tally> {
    let tally = Tally::of_output("peers", &peers::provide(true)?.join("\n"));
    // The step that needs the suite reports it if this fails, and tries again.
    let _ = compat::prepare();
    Ok(tally)
}

fn lint_scripts() -> Result<Tally> {
    let mut tally = checked_by_peer("py/bin/ruff", &["check", "--no-cache", "--config", ".config/ruff.toml"])?;
    tally.add(checked_by_peer("tools/bin/oxlint", &["--deny-warnings", "crates"])?);
    tally.add(checked_by_peer("tools/bin/actionlint", &[".github/workflows/release.yml"])?);
    tally.add(lint_go()?);
    tally.add(lint_java()?);
    Ok(tally)
}

fn lint_go() -> Result<Tally> {
    let peers = workspace::scratch("peers")?;
    if !peers.join("go-modules/go.sum").is_file() {
        return Ok(Tally::skipped("go vet", "not installed (cargo xtask peers)"));
    }
    let mut gofmt = Command::new("gofmt");
    let unformatted = workspace::output(gofmt.arg("-l").arg(workspace::root().join("examples/go")))?;
    print!("{unformatted}");
    let mut tally = Tally::of("gofmt", unformatted.is_empty());
    let status = peers::go()?.args(["vet", "./..."]).status().context("can't start go")?;
    tally.add(Tally::of("go vet", status.success()));
    Ok(tally)
}

fn lint_java() -> Result<Tally> {
    let place = workspace::scratch("peers")?.join("java");
    if !place.join("pom.xml").is_file() {
        return Ok(Tally::skipped("javac", "not installed (cargo xtask peers)"));
    }
    let mut javac = Command::new("javac");
    javac.args(["-Xlint:all", "-Werror", "-proc:none", "-cp"]).arg(place.join("lib/*"));
    javac.arg("-d").arg(workspace::scratch("java")?);
    for source in std::fs::read_dir(workspace::root().join("examples/java/src/main/java/example"))? {
        javac.arg(source?.path());
    }
    checked("javac", &mut javac)
}

fn check_documentation() -> Result<Tally> {
    checked("doc", cargo().env("RUSTDOCFLAGS", "--deny warnings").args(["doc", "--quiet", "--workspace", "--no-deps"]))
}

fn check_licences() -> Result<Tally> {
    // Advisories change without the repository. `cargo xtask long` checks them.
    checked_by_peer("tools/bin/cargo-deny", &["check", "--allow", "duplicate", "licenses", "bans", "sources"])
}

pub(crate) fn build_programs(profile: &str) -> Result<Tally> {
    build::programs(profile)?;
    Ok(Tally::default())
}

/// A step of its own, because it needs cargo, and would otherwise wait until clippy has ended.
pub(crate) fn list_outside_tests() -> Result<Tally> {
    Suite::outside()?.record(&["--test", "it"])?;
    Ok(Tally::default())
}

fn run_outside_tests() -> Result<Tally> {
    Suite::outside()?.run("outside", "all()")
}

/// Checks that the crate for locks works with Redis. `cargo test` checks it with our own server.
fn run_locks_on_redis() -> Result<Tally> {
    let mut tally = Tally::default();
    for selection in [["--test", "driver"], ["--lib", "driver::conformance"]] {
        tally.add(run_libtest("redlock", cargo().env("QUORATE_BINARY", "redis-server").arg("test").args(selection))?);
    }
    Ok(tally)
}

/// Runs the unit tests of xtask and of the benchmark. Some need git or cargo-nextest.
fn run_tests_of_tools() -> Result<Tally> {
    run_libtest("tools", cargo().args(["test", "--workspace", "--bin", "xtask", "--bin", "quorate-bench"]))
}

/// Checks the locks and the log with loom, in every order of their steps.
fn check_models() -> Result<Tally> {
    let mut command = cargo();
    command.env("RUSTFLAGS", "--cfg loom");
    command.args(["test", "--package", "quorate-keyspace", "--package", "quorate-replog"]);
    run_libtest("models", command.arg("--target-dir").arg(workspace::scratch("loom")?).args(["--lib", "model"]))
}

/// Compares the instructions per request with those in the repository.
fn compare_instructions() -> Result<Tally> {
    let mut counts = Command::new(build::benchmark()?);
    let ended =
        counts.arg("counts").stderr(std::process::Stdio::inherit()).output().context("can't start the benchmark")?;
    let text = String::from_utf8_lossy(&ended.stdout);
    print!("{text}");
    Ok(if ended.status.success() { Tally::of_output("instructions", &text) } else { Tally::of("instructions", false) })
}
