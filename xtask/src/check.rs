//! `cargo xtask check`: the checks for every edit.
//!
//! It checks the format, the house rules and the lints. Then it runs a few outside tests of each feature, which the profile `check`
//! in `.config/nextest.toml` selects, and the tests of the changed packages and of all that depend on them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::ci::runner::{Suite, has_nextest, run_libtest};
use crate::ci::tally::Tally;
use crate::ci::{build, steps};
use crate::{git, tidy, workspace};

pub(crate) fn run() -> Result<ExitCode> {
    let start = Instant::now();
    let mut all = std::thread::scope(|scope| {
        let rules = scope.spawn(|| {
            let mut tally = Tally::of_step("fmt", steps::check_format);
            tally.add(Tally::of_step("tidy", tidy::run));
            tally
        });
        let mut tally = Tally::of_step("clippy", build::lint);
        tally.add(rules.join().expect("the checks of the sources don't panic"));
        tally
    });
    all.add(Tally::of_step("build", || steps::build_programs("dev")));
    if !all.is_broken {
        all.add(Tally::of_step("outside", run_quick_outside_tests));
        all.add(Tally::of_step("test", run_unit_tests));
    }
    println!("== check: {:.1} s", start.elapsed().as_secs_f64());
    Ok(all.conclude())
}

fn run_quick_outside_tests() -> Result<Tally> {
    if !has_nextest() {
        return Ok(Tally::skipped("outside", "cargo-nextest is not installed"));
    }
    steps::list_outside_tests()?;
    Suite::outside()?.run("check", "all()")
}

fn run_unit_tests() -> Result<Tally> {
    let affected = affected_by(&git::changed_files()?, &members()?);
    if affected.is_empty() {
        return Ok(Tally::default());
    }
    let mut cargo_test = workspace::cargo();
    cargo_test.args(["test", "--tests"]);
    for package in &affected {
        cargo_test.args(["--package", package]);
    }
    run_libtest("test", &mut cargo_test)
}

/// A member of the workspace, as `cargo metadata` describes it.
#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// `dev` if only the tests use it.
    kind: Option<String>,
}

fn members() -> Result<Vec<Package>> {
    serde_json::from_value(workspace::metadata()?["packages"].take()).context("can't read the output of cargo metadata")
}

impl Package {
    fn is_made_of(&self, file: &str) -> bool {
        matches!(file, "Cargo.toml" | "Cargo.lock")
            || workspace::root().join(file).starts_with(self.manifest_path.with_file_name(""))
            || (self.name == "xtask" && file.starts_with("tests/"))
    }
}

/// The packages whose tests a change of these files can break.
fn affected_by(files: &[String], packages: &[Package]) -> BTreeSet<String> {
    let mut changed =
        Vec::from_iter(packages.iter().filter(|package| files.iter().any(|file| package.is_made_of(file))));
    let mut affected = BTreeSet::new();
    let mut rebuilt = BTreeSet::new();
    while let Some(Package { name, .. }) = changed.pop() {
        affected.insert(name.clone());
        if !rebuilt.insert(name) {
            continue;
        }
        for user in packages {
            for dependency in user.dependencies.iter().filter(|dependency| dependency.name == *name) {
                if dependency.kind.as_deref() == Some("dev") {
                    affected.insert(user.name.clone());
                } else {
                    changed.push(user);
                }
            }
        }
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_selects_its_package_and_all_that_depend_on_it() {
        let packages = members().unwrap();
        let affected = |file: &str| affected_by(&[file.to_owned()], &packages);
        for machine in ["gateway", "syncset", "sentinel"] {
            let affected = affected(&format!("crates/{machine}/src/lib.rs"));
            for package in [&format!("quorate-{machine}"), "quorate-world", "quorate-server", "quorate"] {
                assert!(affected.contains(package), "{machine}: {package}");
            }
            assert!(!affected.contains("quorate-values"), "{machine}");
        }
        // Only tests use the simulator, so its change ends at these.
        let of_sim = affected("crates/sim/src/lib.rs");
        assert!(of_sim.contains("quorate-redlock") && !of_sim.contains("quorate-lock"), "{of_sim:?}");
        assert_eq!(Vec::from_iter(affected("tests/long.toml")), ["xtask"]);
        assert_eq!(affected("Cargo.lock").len(), packages.len());
        assert!(affected("README.md").is_empty() && affected("crates/gone/src/a.rs").is_empty());
    }
}
