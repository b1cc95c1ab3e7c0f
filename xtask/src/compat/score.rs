//! Compares a run with the tests that Redis passes.
//!
//! Only these tests count. A file that does not run to its end has failed all of them: a server should not profit from tests before
//! an abort that it has caused.

use std::collections::BTreeMap;

use super::record::{Exemption, comparable, is_repeated, matches, stable};
use super::transcript::{End, Transcript};

#[derive(Debug, Default)]
pub(super) struct Score {
    /// Number of tests that Redis passes and that apply to this server.
    pub(super) applicable: usize,
    pub(super) not_applicable: usize,
    pub(super) passed: usize,
    /// Applicable tests that did not pass.
    pub(super) failed: Vec<Failed>,
    /// Failures that do not count: between tests, or in tests that Redis fails, too.
    pub(super) beside: Vec<Failed>,
    /// Exempt tests that pass.
    pub(super) needlessly_exempt: Vec<String>,
    /// Why the file was aborted, and the number of tests that had passed by then; `None` if it ran to its end.
    pub(super) aborted: Option<(String, usize)>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Failed {
    pub(super) test: String,
    /// The message of the suite; `None` if the test was not reached.
    pub(super) detail: Option<String>,
}

/// `expected` has the names of the baseline, and `exemptions` those of this file.
pub(super) fn score(transcript: &Transcript, expected: &[String], exemptions: &[&Exemption]) -> Score {
    let is_exempt = |name: &str| exemptions.iter().any(|group| group.tests.iter().any(|test| matches(test, name)));
    let mut passed = comparable(&transcript.passed);
    let mut details: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for failure in transcript.failed.iter().rev() {
        let name = failure.test.as_deref().map_or_else(|| "outside of the tests".to_owned(), stable);
        details.entry(name).or_default().push(&failure.detail);
    }
    let reached = transcript.passed.len();
    let aborted = match &transcript.end {
        End::Finished => None,
        End::Aborted(why) => Some((why.clone(), reached)),
    };
    let mut out = Score { aborted, ..Score::default() };
    for name in expected {
        let has_passed = take(&mut passed, name) && !(is_repeated(name) && details.contains_key(name));
        if is_exempt(name) {
            out.not_applicable += 1;
            details.remove(name);
            if has_passed {
                out.needlessly_exempt.push(name.clone());
            }
            continue;
        }
        out.applicable += 1;
        if has_passed && out.aborted.is_none() {
            out.passed += 1;
            continue;
        }
        let detail = details.get_mut(name).and_then(Vec::pop).map(str::to_owned);
        out.failed.push(Failed { test: name.clone(), detail });
    }
    for (test, left) in details {
        let failed = |detail: &str| Failed { test: test.clone(), detail: Some(detail.to_owned()) };
        out.beside.extend(left.into_iter().rev().map(failed));
    }
    out
}

/// Uses up one pass of `name`. Returns false if none is left.
fn take(passed: &mut Vec<String>, name: &str) -> bool {
    passed.iter().position(|test| test == name).map(|index| passed.remove(index)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::transcript::Failure;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn transcript(passed: &[&str], failed: &[(Option<&str>, &str)], end: End) -> Transcript {
        let failure = |&(test, detail): &(Option<&str>, &str)| Failure {
            test: test.map(str::to_owned),
            detail: detail.to_owned(),
        };
        Transcript { passed: names(passed), failed: failed.iter().map(failure).collect(), end }
    }

    #[test]
    fn only_tests_of_the_baseline_count_and_each_as_often_as_there() {
        let run = transcript(&["a", "a", "new"], &[(Some("b"), "why b"), (None, "odd")], End::Finished);
        let score = score(&run, &names(&["a", "a", "a", "b", "c"]), &[]);
        assert_eq!((score.applicable, score.passed), (5, 2));
        let failed: Vec<_> = score.failed.iter().map(|f| (f.test.as_str(), f.detail.as_deref())).collect();
        assert_eq!(failed, [("a", None), ("b", Some("why b")), ("c", None)]);
        assert_eq!(score.beside, [Failed { test: "outside of the tests".to_owned(), detail: Some("odd".to_owned()) }]);
    }

    #[test]
    fn a_test_that_is_repeated_at_will_passes_if_it_never_fails() {
        let name = "PSYNC2 #3899 regression: kill first replica";
        let passes = |failed: &[(Option<&str>, &str)]| {
            score(&transcript(&[name, name], failed, End::Finished), &names(&[name]), &[]).passed
        };
        assert_eq!((passes(&[]), passes(&[(Some(name), "no")])), (1, 0));
    }

    #[test]
    fn an_aborted_file_has_passed_nothing() {
        let run = transcript(&["a"], &[], End::Aborted("exception".to_owned()));
        let score = score(&run, &names(&["a", "b"]), &[]);
        assert_eq!((score.applicable, score.passed, score.failed.len()), (2, 0, 2));
        assert_eq!(score.aborted, Some(("exception".to_owned(), 1)));
    }

    #[test]
    fn exempt_tests_do_not_count_and_are_named_when_they_pass() {
        let exemption = Exemption { file: "f".to_owned(), tests: names(&["X*"]), reason: "r".to_owned() };
        let run = transcript(&["a", "XADD"], &[(Some("XLEN"), "no")], End::Finished);
        let score = score(&run, &names(&["a", "XADD", "XLEN"]), &[&exemption]);
        assert_eq!((score.applicable, score.not_applicable, score.passed), (1, 2, 1));
        assert_eq!(score.needlessly_exempt, ["XADD"]);
        assert!(score.failed.is_empty() && score.beside.is_empty());
    }
}
