//! Runs tests with cargo-nextest, and gives those a second try that `failure.rs` excuses.
//!
//! nextest's own retries would repeat any failure, so they stay off.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quick_junit::{Report, TestCase, TestCaseStatus};

use super::failure;
use super::tally::Tally;
use crate::workspace::{self, output};

/// If more tests than these are late, it is no accident, and none is repeated.
const MOST_RETRIES: usize = 10;
/// Tells `quorate_stdx::skip_without` that a skip will not be counted as a pass.
const COUNT_SKIPS: &str = "QUORATE_COUNT_SKIPS";

/// The version that `cargo xtask peers` installs.
fn nextest_path() -> PathBuf {
    workspace::root().join("target/peers/tools/bin/cargo-nextest")
}

pub(crate) fn has_nextest() -> bool {
    nextest_path().is_file()
}

/// Test programs that are built. Cargo is not needed to run them, so another step may build meanwhile.
pub(crate) struct Suite {
    root: PathBuf,
    /// nextest's list of the programs.
    programs: PathBuf,
    /// The output of `cargo metadata`.
    packages: PathBuf,
}

impl Suite {
    /// The tests that see the binary from outside.
    pub(crate) fn outside() -> Result<Suite> {
        Ok(Suite::at(workspace::root(), &workspace::scratch("ci")?.join("outside")))
    }

    fn at(root: &Path, stem: &Path) -> Suite {
        let [programs, packages] = ["programs.json", "packages.json"].map(|ending| stem.with_extension(ending));
        Suite { root: root.to_owned(), programs, packages }
    }

    fn nextest(&self) -> Result<Command> {
        ensure!(has_nextest(), "cargo-nextest is not installed; run cargo xtask peers");
        let mut nextest = Command::new(nextest_path());
        // A test under nextest inherits a profile that this workspace may not have.
        nextest.arg("nextest").current_dir(&self.root).env_remove("NEXTEST_PROFILE");
        Ok(nextest)
    }

    /// Lists the test programs among these targets.
    pub(crate) fn record(&self, targets: &[&str]) -> Result<()> {
        let list = ["list", "--workspace", "--list-type", "binaries-only", "--message-format", "json"];
        fs::write(&self.programs, output(self.nextest()?.args(list).args(targets))?)?;
        let metadata = ["metadata", "--format-version", "1", "--no-deps"];
        Ok(fs::write(&self.packages, output(workspace::cargo().current_dir(&self.root).args(metadata))?)?)
    }

    /// Runs the tests that a filterset selects, with a profile of `.config/nextest.toml`.
    pub(crate) fn run(&self, profile: &str, filter: &str) -> Result<Tally> {
        let mut tally = Tally::default();
        let mut late = Vec::new();
        for case in self.attempt(profile, filter)? {
            match excuse(&case) {
                Some(reason) => late.push((case, reason)),
                None => tally.add(count(&case)),
            }
        }
        if late.is_empty() || late.len() > MOST_RETRIES {
            tally.failed.extend(late.iter().map(|(case, _)| name(case)));
            return Ok(tally);
        }
        tally.retried.extend(late.iter().map(|(case, reason)| format!("{}: {reason}", name(case))));
        let only = |(case, _): &(TestCase, _)| format!("(binary_id(={}) & test(={}))", program(case), &*case.name);
        let again = self.attempt(profile, &late.iter().map(only).collect::<Vec<_>>().join(" | "))?;
        ensure!(again.len() == late.len(), "nextest has repeated {} of {} tests", again.len(), late.len());
        tally.add(again.iter().map(count).sum());
        Ok(tally)
    }

    fn attempt(&self, profile: &str, filter: &str) -> Result<Vec<TestCase>> {
        // The path is the same wherever cargo builds.
        let report = self.root.join("target/nextest").join(profile).join("junit.xml");
        // It stays for a look at the times of the first try.
        let _ = fs::rename(&report, report.with_file_name("previous.xml"));
        let mut nextest = self.nextest()?;
        nextest.env(COUNT_SKIPS, "1");
        nextest.args(["run", "--retries", "0", "--profile", profile, "--filterset", filter]);
        nextest.arg("--binaries-metadata").arg(&self.programs).arg("--cargo-metadata").arg(&self.packages);
        let status = nextest.status().context("can't start cargo-nextest")?;
        // 100 means that tests have failed.
        ensure!(matches!(status.code(), Some(0 | 100)), "cargo-nextest has ended with {status}");
        let text = fs::read_to_string(&report).with_context(|| format!("can't read {}", report.display()))?;
        let cases = Report::deserialize_from_str(&text)?.test_suites.into_iter().flat_map(|suite| suite.test_cases);
        let cases: Vec<TestCase> =
            cases.filter(|case| !matches!(case.status, TestCaseStatus::Skipped { .. })).collect();
        ensure!(status.success() != cases.iter().any(has_failed), "the report of nextest contradicts its {status}");
        Ok(cases)
    }
}

fn program(case: &TestCase) -> &str {
    case.classname.as_deref().unwrap_or_default()
}

fn name(case: &TestCase) -> String {
    format!("{} {}", program(case), &*case.name)
}

fn printed(case: &TestCase) -> String {
    [&case.system_out, &case.system_err].map(|text| text.as_deref().unwrap_or_default()).join("\n")
}

fn has_failed(case: &TestCase) -> bool {
    matches!(case.status, TestCaseStatus::NonSuccess { .. })
}

fn count(case: &TestCase) -> Tally {
    let output = printed(case);
    if !has_failed(case) {
        return Tally::of_output(&name(case), &output);
    }
    let panic = failure::first_panic(&output).map(|panic| format!("{} at {panic}", name(case)));
    Tally { panics: Vec::from_iter(panic), ..Tally::of(&name(case), false) }
}

/// Why a test gets a second try. A test that has hung or aborted gets none.
fn excuse(case: &TestCase) -> Option<String> {
    let TestCaseStatus::NonSuccess { ty: Some(kind), .. } = &case.status else { return None };
    failure::reason_to_retry(&printed(case)).filter(|_| kind.starts_with("test failure")).map(str::to_owned)
}

/// Runs `cargo test` with libtest's own runner. Prints the output of a test program only if it has failed.
pub(crate) fn run_libtest(name: &str, cargo_test: &mut Command) -> Result<Tally> {
    count_tests(name, with_outputs(cargo_test), |text| print!("{text}"))
}

fn with_outputs(cargo_test: &mut Command) -> &mut Command {
    cargo_test.env(COUNT_SKIPS, "1").args(["--no-fail-fast", "--", "--show-output"])
}

/// The same for the examples in comments. With `--show-output`, rustdoc would compile each by itself.
pub(crate) fn run_examples() -> Result<Tally> {
    // Only their names have this text. `--doc` would also read all crates with `doctest = false`.
    count_tests("examples", workspace::cargo().args(["test", "--no-fail-fast", "--", "(line"]), |text| print!("{text}"))
}

fn count_tests(name: &str, cargo_test: &mut Command, show_failure: fn(&str)) -> Result<Tally> {
    let ended = cargo_test.stderr(std::process::Stdio::inherit()).output().context("can't start cargo")?;
    let text = String::from_utf8_lossy(&ended.stdout);
    let mut tally = Tally::default();
    for program in outputs_of_programs(&text) {
        let mut counted = read_libtest(&program);
        let has_crashed = !program.contains("\ntest result: ");
        if !ended.status.success() && has_crashed {
            counted.failed.push(format!("{name}: a test program has ended without its result"));
        }
        if !counted.failed.is_empty() {
            show_failure(&program);
        }
        tally.add(counted);
    }
    if !ended.status.success() && tally.failed.is_empty() {
        show_failure(&text);
        tally.failed.push(format!("{name}: cargo has ended with {}", ended.status));
    }
    Ok(tally)
}

/// Splits the output of `cargo test` before each line `running 7 tests`. Tests of different programs may have the same name.
fn outputs_of_programs(text: &str) -> Vec<String> {
    let mut outputs = Vec::new();
    for line in text.split_inclusive('\n') {
        if matches!(Vec::from_iter(line.split_whitespace())[..], ["running", _, "test" | "tests"]) {
            outputs.push(String::new());
        }
        if let Some(output) = outputs.last_mut() {
            output.push_str(line);
        }
    }
    outputs
}

/// Reads the lines `test NAME ... ok`, and the outputs below `---- NAME stdout ----`.
fn read_libtest(text: &str) -> Tally {
    let count = |(name, verdict): (&str, &str)| {
        let section = text.split_once(&format!("\n---- {name} stdout ----\n")).map_or("", |(_, rest)| rest);
        match verdict {
            "ok" => Some(Tally::of_output(name, section.split("\n---- ").next().unwrap_or_default())),
            "FAILED" => Some(Tally::of(name, false)),
            _ => None,
        }
    };
    text.lines().filter_map(|line| line.strip_prefix("test ")?.rsplit_once(" ... ")).filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_libtest_are_counted() {
        let text = "test a ... ok\ntest b ... FAILED\ntest c ... ok\n\n---- a stdout ----\nfine\n\n\
                    ---- c stdout ----\nSKIPPED haproxy: missing\n\ntest result: FAILED. 2 passed; 1 failed\n";
        let skipped = vec![("c".to_owned(), vec!["haproxy: missing".to_owned()])];
        assert_eq!(read_libtest(text), Tally { passed: 1, failed: vec!["b".to_owned()], skipped, ..Tally::default() });
    }

    #[test]
    fn the_total_has_the_tests_behind_a_failure_and_a_crash_and_a_skip_is_no_pass() {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join("Cargo.toml"), "[package]\nname = 'p'\nedition = '2024'\n[workspace]\n").unwrap();
        fs::create_dir(place.path().join("tests")).unwrap();
        for (program, body) in
            [("a", "panic!()"), ("b", "std::process::exit(3)"), ("c", "println!(\"SKIPPED x\")"), ("d", "")]
        {
            fs::write(place.path().join(format!("tests/{program}.rs")), format!("#[test] fn t() {{ {body} }}"))
                .unwrap();
        }
        let mut cargo = workspace::cargo();
        cargo.current_dir(&place).args(["test", "--tests"]);
        // The runner of this test would count the failures that it prints.
        let tally = count_tests("p", with_outputs(&mut cargo), |_| ()).unwrap();
        assert_eq!((tally.passed, tally.failed.len(), tally.skipped.len()), (1, 2, 1), "{tally:?}");
    }

    /// A package with the tests of `xtask/planted.rs`, which use the real fixtures.
    fn planted(place: &Path) -> Suite {
        fs::create_dir_all(place.join(".config")).unwrap();
        let manifest = "[package]\nname = \"planted\"\nedition = \"2024\"\n[lib]\npath = \"planted.rs\"\n[workspace]\n";
        fs::write(place.join("Cargo.toml"), manifest).unwrap();
        let profile = "[profile.planted]\nfail-fast = false\nstatus-level = 'none'\nfinal-status-level = 'none'\n\
                       failure-output = 'never'\njunit = { path = 'junit.xml', store-success-output = true }\n";
        fs::write(place.join(".config/nextest.toml"), profile).unwrap();
        for file in [
            "xtask/planted.rs",
            "crates/interop/src/deadline.rs",
            "crates/interop/src/crash.rs",
            "crates/stdx/src/skip.rs",
        ] {
            let source = workspace::root().join(file);
            fs::copy(&source, place.join(source.file_name().unwrap())).unwrap();
        }
        let suite = Suite::at(place, &place.join("suite"));
        suite.record(&["--lib"]).unwrap();
        suite
    }

    #[test]
    fn a_lost_write_fails_each_run_in_which_it_occurs_and_only_lateness_is_retried() {
        if !has_nextest() {
            return println!("SKIPPED cargo-nextest: not installed");
        }
        let place = tempfile::tempdir().unwrap();
        let suite = planted(place.path());
        let tries = |test: &str| fs::read(place.path().join(test)).unwrap().len();
        let failures: Vec<usize> = (0..6).map(|_| suite.run("planted", "test(=race)").unwrap().failed.len()).collect();
        assert_eq!((failures, tries("race")), (vec![1, 0, 0, 1, 0, 0], 6));

        let tally = suite.run("planted", "not test(=race)").unwrap();
        for (test, is_retried, fails) in [
            ("late_once", true, false),
            ("late_once_in_a_thread", true, false),
            ("no_reply_once", true, false),
            ("port_taken_once", true, false),
            ("always_late", true, true),
            ("late_and_then_wrong", true, true),
            ("late_beside_a_wrong_reply", false, true),
            ("late_after_a_crash", false, true),
            ("crash_that_nothing_notices", false, true),
            ("server_that_refuses_its_files", false, true),
        ] {
            let is_listed = tally.retried.iter().any(|line| line.starts_with(&format!("planted {test}: ")));
            let seen = (tries(test), is_listed, tally.failed.contains(&format!("planted {test}")));
            assert_eq!(seen, (1 + usize::from(is_retried), is_retried, fails), "{test}");
        }
        assert_eq!((tally.passed, tally.skipped.len()), (4, 1));
        let is_named =
            |line: &String| line.starts_with("planted always_late at planted.rs:") && line.contains("MISSED");
        assert!(tally.panics.iter().any(is_named), "{:?}", tally.panics);
    }
}
