//! Reads and writes the records below `tests/compat`: the baseline, the exemptions, and the expectations.
//!
//! - `baseline.json`: for each file, the names of the tests that Redis 7.0.15 passes. A name is listed once for each pass.
//! - `not-applicable.toml`: tests that can't apply to this server, with reasons.
//! - `expected.toml`: the quick files, the tests that are known to fail, and those that depend on time.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::workspace;

/// The names of the passed tests by file, in the order of the run.
pub(super) type Baseline = BTreeMap<String, Vec<String>>;

/// Tests of one file that are an exception, all for the same reason.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Exemption {
    pub(super) file: String,
    /// Names of tests, in which `*` stands for any text.
    pub(super) tests: Vec<String>,
    pub(super) reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Exemptions {
    #[serde(default)]
    group: Vec<Exemption>,
}

impl Exemption {
    pub(super) fn is_about(&self, file: &str) -> bool {
        self.file == file || self.file == super::files::in_suite(file)
    }

    pub(super) fn covers(&self, file: &str, test: &str) -> bool {
        self.is_about(file) && self.tests.iter().any(|pattern| matches(pattern, test))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    /// The files that CI runs.
    pub(super) quick: Vec<String>,
    /// Tests that apply, but don't pass, or not dependably.
    pub(super) failing: Vec<Exemption>,
    /// Tests that assert how long something takes. Their failure counts as a missed deadline.
    pub(super) timed: Vec<Exemption>,
}

fn path(name: &str) -> PathBuf {
    workspace::root().join("tests/compat").join(name)
}

pub(super) fn baseline() -> Result<Baseline> {
    let path = path("baseline.json");
    serde_json::from_str(&fs::read_to_string(&path)?).with_context(|| format!("can't read {}", path.display()))
}

pub(super) fn write_baseline(baseline: &Baseline) -> Result<()> {
    fs::write(path("baseline.json"), serde_json::to_string_pretty(baseline)? + "\n").context("can't write the baseline")
}

/// All exemptions. Each of their patterns must match a test of the baseline.
pub(super) fn exemptions(baseline: &Baseline) -> Result<Vec<Exemption>> {
    let path = path("not-applicable.toml");
    let text = fs::read_to_string(&path).with_context(|| format!("can't read {}", path.display()))?;
    parse_exemptions(&text, baseline, &path)
}

fn parse_exemptions(text: &str, baseline: &Baseline, path: &Path) -> Result<Vec<Exemption>> {
    let parsed: Exemptions = toml::from_str(text).with_context(|| format!("can't read {}", path.display()))?;
    check_names(&parsed.group, baseline, path)?;
    Ok(parsed.group)
}

fn check_names(groups: &[Exemption], baseline: &Baseline, path: &Path) -> Result<()> {
    for Exemption { file, tests, reason } in groups {
        let names = baseline.get(file).with_context(|| format!("{}: the baseline has no {file}", path.display()))?;
        ensure!(!tests.is_empty() && !reason.trim().is_empty(), "{}: {file} has no tests or no reason", path.display());
        for pattern in tests {
            let known = names.iter().any(|name| matches(pattern, name));
            ensure!(known, "{}: {pattern:?} matches no test of {file}", path.display());
        }
    }
    Ok(())
}

/// Whether `name` matches `pattern`, in which `*` stands for any text.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == name };
    let Some(rest) = name.strip_prefix(head) else { return false };
    let mut ends = (0..=rest.len()).filter(|&at| rest.is_char_boundary(at));
    ends.any(|at| matches(tail, &rest[at..]))
}

pub(super) fn expected(baseline: &Baseline) -> Result<Expected> {
    let path = path("expected.toml");
    let text = fs::read_to_string(&path).with_context(|| format!("can't read {}", path.display()))?;
    let expected: Expected = toml::from_str(&text).with_context(|| format!("can't read {}", path.display()))?;
    check_names(&[&expected.failing[..], &expected.timed].concat(), baseline, &path)?;
    for file in &expected.quick {
        ensure!(baseline.contains_key(file), "{}: the baseline has no {file}", path.display());
    }
    Ok(expected)
}

/// Tests that the suite repeats as often as time allows, or as often as it draws a primary by chance.
const REPEATED: &[&str] =
    &["PSYNC2 #3899 regression: kill *", "Wait for slave of #N to sync", "Wait failover by #N with *"];

/// Names in a comparable form: without parts that differ between runs, and with each repeated test only once.
pub(super) fn comparable(names: &[String]) -> Vec<String> {
    let mut out: Vec<String> = Vec::with_capacity(names.len());
    for name in names {
        let name = stable(name);
        if !is_repeated(&name) || !out.contains(&name) {
            out.push(name);
        }
    }
    out
}

/// Whether a test counts once however often it runs. It only passes if it never fails.
pub(super) fn is_repeated(name: &str) -> bool {
    REPEATED.iter().any(|pattern| matches(pattern, name))
}

/// Beginnings of names that contain random numbers, with the texts before such numbers. psync2 shuffles its servers and counts its
/// writes. Sentinel's tests print the port of the elected server, and the cluster's tests choose the nodes to kill.
const VARYING: &[(&str, &[&str])] = &[
    ("PSYNC2: ", &["#", "= "]),
    ("New master ", &[":"]),
    ("Wait for slave of #", &["#"]),
    ("Wait failover by #", &["#", "epoch "]),
    ("Terminating node #", &["#"]),
    ("Restarting node #", &["#"]),
    ("Instance #", &["#"]),
];

/// Tests that print something between their name and their outcome.
const TALKATIVE: &[&str] = &[
    "slot migration is invalid from primary to replica",
    "Main db not affected when fail to diskless load",
    "Resharding all the master #0 slots away from it",
    "Resharding back some slot to master #0",
];

/// The name of a test, with an N for each number that differs between runs.
pub(super) fn stable(name: &str) -> String {
    if let Some(own) = TALKATIVE.iter().find(|own| name.starts_with(**own)) {
        return (*own).to_owned();
    }
    let Some((_, marks)) = VARYING.iter().find(|(beginning, _)| name.starts_with(beginning)) else {
        return name.to_owned();
    };
    let mut out = String::with_capacity(name.len());
    let mut is_drawn = false;
    for c in name.chars() {
        let is_digit = c.is_ascii_digit();
        if is_digit && !is_drawn && marks.iter().any(|mark| out.ends_with(mark)) {
            out.push('N');
            is_drawn = true;
        } else if !(is_digit && is_drawn) {
            out.push(c);
            is_drawn = false;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> Baseline {
        Baseline::from([("unit/a".to_owned(), vec!["SET works".to_owned(), "XADD works".to_owned()])])
    }

    fn parse(text: &str) -> Result<Vec<Exemption>> {
        parse_exemptions(text, &known(), Path::new("not-applicable.toml"))
    }

    #[test]
    fn an_exemption_that_matches_nothing_is_refused() {
        let group =
            |file, test, reason| format!("[[group]]\nfile = {file:?}\ntests = [{test:?}]\nreason = {reason:?}\n");
        assert_eq!(parse(&group("unit/a", "X*", "no streams yet")).unwrap().len(), 1);
        for (file, test, reason) in [("unit/b", "X*", "r"), ("unit/a", "Y*", "r"), ("unit/a", "X*", " ")] {
            assert!(parse(&group(file, test, reason)).is_err(), "{file} {test} {reason:?}");
        }
        assert!(parse("[[group]]\nfile = \"unit/a\"\ntests = []\nreason = \"r\"\n").is_err());
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, name) in [("a", "a"), ("*", ""), ("a*c", "abc"), ("a*c", "ac"), ("*b*", "abc"), ("a*", "aé*")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("a*c", "abd"), ("*b", "bc"), ("", "a")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn what_varies_in_a_name_is_replaced() {
        assert_eq!(stable("PSYNC2: Set #12 to replicate from #0"), "PSYNC2: Set #N to replicate from #N");
        assert_eq!(stable("PSYNC2: after load (x = 41382) in 2"), "PSYNC2: after load (x = N) in 2");
        assert_eq!(stable("New master 127.0.0.1:30003 role matches"), "New master 127.0.0.1:N role matches");
        assert_eq!(stable("Wait failover by #7 with old epoch 12"), "Wait failover by #N with old epoch N");
        assert_eq!(stable("BLPOP, issue #2473"), "BLPOP, issue #2473");
    }

    #[test]
    fn what_is_repeated_at_will_counts_once() {
        let names = ["PSYNC2 #3899 regression: kill first", "SET", "PSYNC2 #3899 regression: kill first", "SET"];
        let comparable = comparable(&names.map(str::to_owned));
        assert_eq!(comparable, ["PSYNC2 #3899 regression: kill first", "SET", "SET"]);
    }

    #[test]
    fn the_records_name_only_tests_of_the_baseline() {
        let baseline = baseline().unwrap();
        assert!(!exemptions(&baseline).unwrap().is_empty() && !expected(&baseline).unwrap().quick.is_empty());
    }
}
