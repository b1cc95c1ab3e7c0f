//! Plants anomalies in histories, and compares the verdicts with those of a search through all orders.

use std::collections::BTreeMap;

use quorate_stdx::{Rng, seeds};

use super::super::history::Outcome::{Fail, Info, Ok};
use super::super::history::{Step, Transaction, json};
use super::super::second_opinion;
use super::{Anomaly, check};
use crate::{Record, linearize};

fn append(key: u32, element: u32) -> Step {
    Step::Append { key, element }
}

fn read(key: u32, list: &[u32]) -> Step {
    Step::Read { key, list: list.to_vec() }
}

/// Reads transactions such as `20-40 ok a+3 b=12`, each of a client of its own. This one is called at 20 and returns at 40. It
/// appends 3 to the list `a`, and reads the elements 1 and 2 in `b`.
fn history(text: &str) -> Vec<Transaction> {
    let step = |word: &str| {
        let key = u32::from(word.as_bytes()[0] - b'a');
        let elements = Vec::from_iter(word.chars().filter_map(|digit| digit.to_digit(10)));
        if word.contains('+') { append(key, elements[0]) } else { read(key, &elements) }
    };
    let transaction = |(client, line): (u32, &str)| {
        let words = Vec::from_iter(line.split([' ', '-']));
        let [called, returned] = [words[0], words[1]].map(|time| time.parse().unwrap());
        let outcome = [Ok, Info, Fail].into_iter().find(|outcome| outcome.word() == words[2]).unwrap();
        Transaction { client, called, returned, outcome, steps: words[3..].iter().copied().map(step).collect() }
    };
    (0..).zip(text.split("; ")).map(transaction).collect()
}

#[test]
fn a_correct_history_has_no_anomaly() {
    // The second and the third overlap, so their order is free.
    let certain = "0-10 ok a+1; 20-40 ok a+3 a=123; 30-50 ok a=1 a+2 b+1";
    // An append whose client gave up takes effect later, and another one never does.
    let history = history(&format!("{certain}; 60-70 info a+4; 60-70 info a+5; 80-90 ok a=123; 91-99 ok a=1234 b=1"));
    assert!(check(&history).is_clean());
}

#[test]
fn each_planted_anomaly_is_found() {
    for (anomaly, text) in [
        (Anomaly::LostAppend, "0-10 ok a+1; 20-30 ok a="),
        (Anomaly::StaleRead, "0-10 ok a+1; 20-30 ok a=; 20-30 ok a=1"),
        // The append is not acknowledged before both reads are over.
        (Anomaly::BackInTime, "0-90 ok a+1; 10-20 ok a=1; 30-40 ok a="),
        (Anomaly::AbortedRead, "0-10 fail a+1; 20-30 ok a=1"),
        (Anomaly::Divergence, "0-90 info a+1; 0-90 info a+2; 0-90 ok a=12; 0-90 ok a=2"),
        (Anomaly::Duplicate, "0-90 ok a+1; 0-90 ok a=11"),
        (Anomaly::Unknown, "0-90 ok a=7"),
        (Anomaly::LostUpdate, "0-90 ok a= a+1; 0-90 ok a+2; 0-90 ok a=21"),
        (Anomaly::Incoherence, "0-90 ok a+1 a="),
        // Each of two concurrent transactions misses the append of the other.
        (Anomaly::Cycle, "0-90 ok a= b+1; 0-90 ok b= a+1; 0-99 ok a=1 b=1"),
        // The times of the appends forbid their order.
        (Anomaly::Cycle, "0-10 ok a+1; 20-30 ok a+2; 0-90 ok a=21"),
    ] {
        assert_eq!(Vec::from_iter(check(&history(text)).anomalies()), [anomaly], "{text}");
    }
}

#[test]
fn the_second_opinion_finds_planted_anomalies() {
    let judge = |rest| second_opinion::anomalies(&json(&history(&format!("0-5 ok a+1; 10-15 {rest}")))).unwrap();
    assert_eq!(judge("ok a+2; 20-25 ok a=12"), [""; 0]);
    for (name, rest) in [
        ("a lost append", "ok a+2; 20-25 ok a=2"),
        ("a stale read", "ok a+2; 20-25 ok a=1; 30-35 ok a=12"),
        ("a read that goes back in time", "info a+2; 20-25 ok a=12; 30-35 ok a=1"),
        ("a read of a failed append", "fail a+2; 20-25 ok a=12"),
        ("appends in the wrong order", "ok a+2; 20-25 ok a=21"),
        ("a duplicate", "ok a+2; 20-25 ok a=122"),
    ] {
        assert!(!judge(rest).is_empty(), "{name}");
    }
}

/// A history that a single thread has made: each transaction takes effect at one moment. Its call and its return are
/// up to `spread` moments away. A client may give up before that, and some of these transactions never take effect.
fn correct(rng: &mut Rng, count: u64, keys: u64, spread: u64) -> Vec<Transaction> {
    let mut lists: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    let mut elements = 0;
    let transaction = |index: u64| {
        let outcome = [Ok, Ok, Ok, Ok, Ok, Info, Info, Fail][rng.below(8) as usize];
        let has_effect = outcome == Ok || outcome == Info && rng.below(2) == 0;
        // The keys change, so that no list gets long.
        let first = index / 100 * keys;
        let steps = (0..=rng.below(3)).map(|_| {
            let key = (first + rng.below(keys)) as u32;
            let list = lists.entry(key).or_default();
            if rng.below(2) == 0 {
                return read(key, if outcome == Ok { list } else { &[] });
            }
            elements += 1;
            if has_effect {
                list.push(elements);
            }
            append(key, elements)
        });
        let steps = steps.collect();
        let moment = index + spread + 1;
        let called = moment - 1 - rng.below(spread);
        let begun = if outcome == Ok { moment } else { called };
        let returned = begun + 1 + rng.below(spread);
        // No two times are equal.
        let [called, returned] = [(called, 0), (returned, 1)].map(|(at, end)| (at * count + index) * 2 + end);
        Transaction { client: index as u32, called, returned, outcome, steps }
    };
    (0..count).map(transaction).collect()
}

#[test]
fn correct_histories_pass() {
    for seed in seeds(300) {
        let mut rng = Rng::new(seed);
        let keys = 1 + rng.below(5);
        let spread = 1 + rng.below(40);
        let history = correct(&mut rng, 400, keys, spread);
        let report = check(&history);
        assert!(report.is_clean(), "SIM_SEED={seed}: {report}\n{}", report.explanations().collect::<String>());
    }
}

#[test]
fn a_long_history_passes() {
    let report = check(&correct(&mut Rng::new(1), 200_000, 5, 20));
    assert!(report.is_clean(), "{report}");
}

#[test]
fn an_append_that_vanishes_is_found() {
    let mut planted = 0;
    for seed in seeds(300) {
        let mut rng = Rng::new(seed);
        let mut history = correct(&mut rng, 100, 3, 5);
        let victim = rng.below(100) as usize;
        let Step::Append { key, element } = history[victim].steps[0] else { continue };
        let ended = history[victim].returned;
        let is_missed = |one: &Transaction| {
            let reads = |step: &Step| matches!(step, Step::Read { key: other, .. } if *other == key);
            one.outcome == Ok && one.called > ended && one.steps.iter().any(reads)
        };
        if history[victim].outcome != Ok || !history.iter().any(is_missed) {
            continue;
        }
        for step in history.iter_mut().flat_map(|one| &mut one.steps) {
            if let Step::Read { key: other, list } = step
                && *other == key
            {
                list.retain(|one| *one != element);
            }
        }
        planted += 1;
        assert!(check(&history).anomalies().any(|one| one == Anomaly::LostAppend), "SIM_SEED={seed}");
    }
    assert!(planted > 0);
}

/// The lists as one object that runs whole transactions.
fn perform(mut lists: BTreeMap<u32, Vec<u32>>, steps: &[Step]) -> Option<BTreeMap<u32, Vec<u32>>> {
    for step in steps {
        match step {
            Step::Append { key, element } => lists.entry(*key).or_default().push(*element),
            Step::Read { key, list } if lists.get(key).map_or(&[][..], Vec::as_slice) != list => return None,
            Step::Read { .. } => {}
        }
    }
    Some(lists)
}

/// Whether some order explains the history, with any choice of the transactions whose outcome is unknown.
fn is_explained(history: &[Transaction]) -> bool {
    let unknown: Vec<&Transaction> = history.iter().filter(|one| one.outcome == Info).collect();
    (0..1_u64 << unknown.len()).any(|chosen| {
        let certain = history.iter().filter(|one| one.outcome == Ok);
        let certain =
            certain.map(|one| Record { called: one.called, returned: one.returned, operation: one.steps.clone() });
        let chosen = (0_u64..).zip(&unknown).filter(|(place, _)| chosen & (1 << *place) != 0);
        let chosen = chosen.map(|(place, one)| {
            let appends = one.steps.iter().filter(|step| matches!(step, Step::Append { .. })).cloned();
            // It may take effect at any time after its call.
            Record { called: one.called, returned: u64::MAX - place, operation: appends.collect() }
        });
        let records: Vec<Record<Vec<Step>>> = certain.chain(chosen).collect();
        linearize(&records, |lists, steps| perform(lists, steps)).is_ok()
    })
}

#[test]
fn verdicts_agree_with_a_search_through_all_orders() {
    let mut verdicts = [0, 0];
    for seed in seeds(1000) {
        let mut rng = Rng::new(seed);
        let mut history = correct(&mut rng, 7, 2, 4);
        let victim = &mut history[rng.below(7) as usize];
        for step in &mut victim.steps {
            if let Step::Read { list, .. } = step
                && victim.outcome == Ok
            {
                match rng.below(4) {
                    0 => list.truncate(rng.below(3) as usize),
                    1 => list.reverse(),
                    2 => list.push(1 + rng.below(8) as u32),
                    _ => {}
                }
            }
        }
        let report = check(&history);
        let expected = is_explained(&history);
        assert_eq!(report.is_clean(), expected, "SIM_SEED={seed}: {report}\n{history:#?}");
        verdicts[usize::from(expected)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 0), "{verdicts:?}");
}
