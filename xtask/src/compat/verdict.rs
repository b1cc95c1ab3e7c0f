//! Judges the run of a file by the names of its tests, with the rules of our own tests: only lateness gets a second try.

use super::record::Expected;
use super::score::{Failed, Score};

/// The sandbox adds this to the message of a wait that has timed out, unless it has waited for data.
pub(super) const LATE: &str = "(a wait has timed out)";

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Good,
    /// These tests have missed a deadline, and nothing else has failed.
    Late(Vec<String>),
    Bad(Vec<String>),
}

pub(super) fn verdict(file: &str, score: &Score, has_crashed: bool, expected: &Expected) -> Verdict {
    if has_crashed {
        return Verdict::Bad(vec!["a server has panicked".to_owned()]);
    }
    if let Some((why, _)) = &score.aborted {
        return Verdict::Bad(vec![format!("aborted: {}", why.lines().next().unwrap_or_default())]);
    }
    let is_required = |failed: &&Failed| !expected.failing.iter().any(|group| group.covers(file, &failed.test));
    let required: Vec<&Failed> = score.failed.iter().filter(is_required).collect();
    // After a failure, the frameworks of Sentinel and Cluster don't reach the other tests of the file.
    let reached: Vec<&Failed> = required.iter().copied().filter(|failed| failed.detail.is_some()).collect();
    let is_late = |failed: &&Failed| {
        failed.detail.as_ref().is_some_and(|detail| detail.contains(LATE))
            || expected.timed.iter().any(|group| group.covers(file, &failed.test))
    };
    let names = |tests: &[&Failed]| tests.iter().map(|failed| failed.test.clone()).collect();
    match (&required[..], &reached[..]) {
        ([], _) => Verdict::Good,
        (_, [_, ..]) if reached.iter().all(is_late) => Verdict::Late(names(&reached)),
        _ => Verdict::Bad(names(&required)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::record::Exemption;
    use crate::compat::score::score;
    use crate::compat::transcript::{End, Failure, Transcript};

    fn judged(passed: &[&str], failed: &[(&str, &str)], has_crashed: bool) -> Verdict {
        let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        let failure =
            |&(test, detail): &(&str, &str)| Failure { test: Some(test.to_owned()), detail: detail.to_owned() };
        let run =
            Transcript { passed: names(passed), failed: failed.iter().map(failure).collect(), end: End::Finished };
        let group = |test| vec![Exemption { file: "f".to_owned(), tests: names(&[test]), reason: "r".to_owned() }];
        let expected = Expected { quick: Vec::new(), failing: group("known"), timed: group("timed") };
        verdict("f", &score(&run, &names(&["a", "known", "timed"]), &[]), has_crashed, &expected)
    }

    #[test]
    fn a_test_that_begins_to_pass_does_not_make_up_for_one_that_fails() {
        assert_eq!(judged(&["a", "timed"], &[("known", "wrong")], false), Verdict::Good);
        assert_eq!(judged(&["known", "timed"], &[("a", "wrong")], false), Verdict::Bad(vec!["a".to_owned()]));
        assert_eq!(judged(&["known", "timed"], &[], false), Verdict::Bad(vec!["a".to_owned()]));
    }

    #[test]
    fn only_lateness_alone_gets_a_second_try() {
        assert_eq!(judged(&[], &[("a", LATE)], false), Verdict::Late(vec!["a".to_owned()]));
        assert_eq!(judged(&["a"], &[("timed", "slow")], false), Verdict::Late(vec!["timed".to_owned()]));
        assert!(matches!(judged(&[], &[("a", "wrong"), ("timed", "slow")], false), Verdict::Bad(_)));
        assert!(matches!(judged(&["timed"], &[("a", LATE)], true), Verdict::Bad(_)));
    }
}
