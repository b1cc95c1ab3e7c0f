//! `cargo xtask fuzz`: tests the decoders and whole connections with libFuzzer.
//!
//! The targets are in `fuzz/`, a workspace of its own. Only a nightly compiler has a flag for the fuzzer's coverage. But the stable
//! one has LLVM's pass for it, and libFuzzer needs nothing else; so cargo-fuzz is not needed either. The sanitizers are left out,
//! because the decoders are safe Rust: the fuzzer looks for panics, failed assertions and overflows. Its corpus stays below
//! `target/fuzz-corpus`, and its findings below `target/fuzz-findings`.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::pgo::about_rustc;
use crate::workspace;

/// Run the fuzz targets, one after the other
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Targets to run, such as rdb (default: all)
    targets: Vec<String>,
    /// Time for each target, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u32,
}

/// Records the coverage of every edge, and the operands of comparisons.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing";
/// Limits of one input: 10 s, and 2048 MiB of memory for the process.
const LIMITS: [&str; 2] = ["-timeout=10", "-rss_limit_mb=2048"];

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let known = targets()?;
    for target in &options.targets {
        ensure!(known.contains(target), "there is no target {target}; choose one of {}", known.join(", "));
    }
    let chosen = if options.targets.is_empty() { &known } else { &options.targets };
    let place = build(chosen)?;
    let mut found = Vec::new();
    for target in chosen {
        println!("== {target}");
        let corpus = workspace::scratch("fuzz-corpus")?.join(target);
        std::fs::create_dir_all(&corpus)?;
        let findings = workspace::scratch("fuzz-findings")?;
        let mut command = Command::new(place.join(target));
        command.arg(&corpus).args(LIMITS).args(["-print_final_stats=1", "-verbosity=0"]);
        command.arg(format!("-max_total_time={}", options.seconds));
        command.arg(format!("-artifact_prefix={}/{target}-", findings.display()));
        if !command.status().with_context(|| format!("can't start {command:?}"))?.success() {
            found.push(target.as_str());
        }
    }
    for target in &found {
        println!("{target} failed; see the saved input in {}", workspace::scratch("fuzz-findings")?.display());
    }
    Ok(if found.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The names of the targets, in the order of the manifest.
fn targets() -> Result<Vec<String>> {
    let text = std::fs::read_to_string(workspace::root().join("fuzz/Cargo.toml"))?;
    let manifest: toml::Table = text.parse().context("can't read fuzz/Cargo.toml")?;
    let targets = manifest.get("bin").and_then(toml::Value::as_array).context("fuzz/Cargo.toml lists no targets")?;
    let name = |target: &toml::Value| target.get("name").and_then(toml::Value::as_str).map(str::to_owned);
    targets.iter().map(|target| name(target).context("a target has no name")).collect()
}

/// Builds the targets. Returns their directory.
fn build(targets: &[String]) -> Result<PathBuf> {
    let host = about_rustc("host")?;
    let place = workspace::scratch("fuzz")?;
    // With an explicit --target, the flags do not apply to build scripts.
    let mut command = workspace::cargo();
    command.args(["build", "--release", "--manifest-path", "fuzz/Cargo.toml", "--target", &host]);
    for target in targets {
        let has_feature = ["connection", "journal"].contains(&target.as_str());
        command.args(["--bin", target]).args(["--features", target].iter().filter(|_| has_feature));
    }
    workspace::succeed(command.arg("--target-dir").arg(&place).env("RUSTFLAGS", COVERAGE))?;
    Ok(place.join(host).join("release"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_of_the_manifest_has_its_file_and_the_other_way_round() {
        let mut named = targets().unwrap();
        let mut files: Vec<String> = std::fs::read_dir(workspace::root().join("fuzz/fuzz_targets"))
            .unwrap()
            .map(|entry| entry.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned())
            .collect();
        named.sort();
        files.sort();
        assert_eq!(named, files);
    }
}
