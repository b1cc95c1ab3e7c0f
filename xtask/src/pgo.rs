//! `cargo xtask pgo`: builds the server with profile-guided optimization.
//!
//! Without a profile, the compiler does not know which branches are taken and which functions are called often. So it places rare
//! code between frequent code, and guesses what to inline. This command builds a server that counts, runs every case of the
//! benchmark against it (`bench/src/training.rs`), and builds again with the counts. See the rustc book, "Profile-guided Optimization".

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::bench;
use crate::workspace::{self, TUNED, succeed};

/// Build the server twice: once to record a profile under a training load, and once with that profile
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Reuse the profile of an earlier run
    #[arg(long)]
    trained: bool,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    println!("{}", build(options.trained)?.display());
    Ok(ExitCode::SUCCESS)
}

/// Returns the path of the binary that is built with the profile.
pub(crate) fn build(trained: bool) -> Result<PathBuf> {
    let host = &about_rustc("host")?;
    let place = workspace::scratch("pgo")?;
    let profile = place.join("profile");
    if !trained {
        // Found first, because a missing tool would otherwise show only after minutes.
        let merge = profdata(host, &about_rustc("LLVM version")?)?;
        let raw = workspace::scratch("pgo/raw")?;
        std::fs::remove_dir_all(&raw)?;
        let counting = compile(&place.join("counting"), host, &format!("-Cprofile-generate={}", raw.display()))?;
        succeed(bench::optimized()?.arg("train").arg(counting))?;
        succeed(Command::new(merge).args(["merge", "--output"]).arg(&profile).arg(&raw))?;
    }
    ensure!(profile.is_file(), "there is no profile yet; run without --trained first");
    compile(&place.join("trained"), host, &format!("-Cprofile-use={}", profile.display()))
}

/// A field of `rustc -vV`.
pub(crate) fn about_rustc(field: &str) -> Result<String> {
    let version = workspace::output(Command::new("rustc").arg("-vV"))?;
    let value = version.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(": "));
    value.map(str::to_owned).with_context(|| format!("rustc -vV names no {field}"))
}

/// Builds in a separate target directory, so that no artifacts of other builds are replaced.
fn compile(target: &Path, host: &str, flags: &str) -> Result<PathBuf> {
    let mut command = workspace::cargo();
    // With an explicit --target, the flags do not apply to build scripts.
    command.args(["build", "--profile", TUNED, "--locked", "--package", "quorate", "--target", host]);
    succeed(command.arg("--target-dir").arg(target).env("RUSTFLAGS", flags))?;
    Ok(target.join(host).join(TUNED).join("quorate"))
}

/// The tool that merges the counts: rustup's, or one of the same LLVM version as the compiler.
fn profdata(host: &str, llvm: &str) -> Result<PathBuf> {
    let sysroot = workspace::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let ours = Path::new(sysroot.trim()).join("lib/rustlib").join(host).join("bin/llvm-profdata");
    if ours.is_file() {
        return Ok(ours);
    }
    let major = llvm.split('.').next().unwrap_or(llvm);
    workspace::program(&format!("llvm-profdata-{major}")).with_context(|| {
        format!(
            "llvm-profdata {major} is missing; run rustup component add llvm-tools, or install the package llvm-{major}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_that_a_first_start_compiles_quickly_are_optimized_in_the_tuned_profile() {
        let manifest: toml::Table =
            std::fs::read_to_string(workspace::root().join("Cargo.toml")).unwrap().parse().unwrap();
        let packages = |profile: &str| manifest["profile"][profile]["package"].as_table().unwrap();
        assert!(!packages("release").contains_key("*"), "a new dependency must be optimized unless it is named");
        for (name, settings) in packages("release") {
            for (key, best) in [("opt-level", 3), ("codegen-units", 1)] {
                let tuned = packages(TUNED).get(name).and_then(|tuned| tuned.get(key)).or(settings.get(key));
                assert!(
                    tuned.is_none_or(|value| value.as_integer() == Some(best)),
                    "{name} inherits {key} from release"
                );
            }
        }
    }
}
