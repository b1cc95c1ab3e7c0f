//! `cargo xtask check`: the checks for every edit.
//!
//! It checks the format, the house rules and the lints. Then it runs the tests of the packages whose files have changed, and a few
//! outside tests of each feature. The profile `check` in `.config/nextest.toml` selects these, and leaves out slow tests.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use crate::ci::runner::{Suite, has_nextest, run_libtest};
use crate::ci::tally::Tally;
use crate::ci::{build, steps};
use crate::{git, simulations, tidy};

pub(crate) fn run() -> Result<ExitCode> {
    let start = Instant::now();
    let mut all = std::thread::scope(|scope| {
        let rules = scope.spawn(|| {
            let mut tally = Tally::of_step("fmt", steps::check_format);
            tally.add(Tally::of_step("tidy", tidy::run));
            tally
        });
        let mut tally = Tally::of_step("clippy", steps::build_everything);
        tally.add(rules.join().expect("the checks of the sources don't panic"));
        tally
    });
    if !all.is_broken {
        all.add(Tally::of_step("test", run_tests));
    }
    println!("== check: {:.1} s", start.elapsed().as_secs_f64());
    Ok(all.conclude())
}

fn run_tests() -> Result<Tally> {
    let packages = packages_of(&git::changed_files()?);
    if !has_nextest() {
        let of =
            |package: &String| run_libtest(package, build::cargo().args(["test", "--tests", "--package", package]));
        return packages.iter().filter(|package| *package != "quorate-interop").map(of).sum();
    }
    let filter: String = packages.iter().map(|package| format!(" | package(={package})")).collect();
    Suite::named("all")?.run("check", &format!("{}{filter}", steps::OUTSIDE))
}

/// The packages to which these files belong, if they still exist.
fn packages_of(files: &[String]) -> BTreeSet<String> {
    let package = |file: &String| match file.split('/').collect::<Vec<_>>()[..] {
        ["crates", folder, _, ..] => {
            let manifest = crate::workspace::root().join("crates").join(folder).join("Cargo.toml");
            manifest.is_file().then(|| simulations::package(folder))
        }
        ["bench", ..] => Some("quorate-bench".to_owned()),
        ["xtask" | "tests", ..] => Some("xtask".to_owned()),
        _ => None,
    };
    files.iter().filter_map(package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_select_their_packages() {
        let files =
            ["README.md", "crates/server/src/a.rs", "crates/resp/Cargo.toml", "crates/gone/src/a.rs", "xtask/src/a.rs"];
        assert_eq!(Vec::from_iter(packages_of(&files.map(str::to_owned))), ["quorate", "quorate-resp", "xtask"]);
    }
}
