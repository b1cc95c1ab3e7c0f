//! Plants anomalies in histories, and compares the verdicts with those of a search through all orders.

use std::collections::BTreeMap;

use quorate_stdx::{Rng, seeds};

use super::super::history::{Outcome, Step, Transaction};
use super::{Anomaly, check};
use crate::{Record, linearize};

fn append(key: u32, element: u32) -> Step {
    Step::Append { key, element }
}

fn read(key: u32, list: &[u32]) -> Step {
    Step::Read { key, list: list.to_vec() }
}

/// The anomalies of a history. Each transaction has its times, its outcome and its steps, and a client of its own.
fn anomalies(history: Vec<(u64, u64, Outcome, Vec<Step>)>) -> Vec<Anomaly> {
    let transaction =
        |(client, (called, returned, outcome, steps))| Transaction { client, called, returned, outcome, steps };
    let history: Vec<Transaction> = (0..).zip(history).map(transaction).collect();
    let report = check(&history);
    println!("{report}\n{}", report.explanations().collect::<String>());
    report.anomalies().collect()
}

use Outcome::{Fail, Info, Ok};

#[test]
fn a_correct_history_has_no_anomaly() {
    let history = vec![
        (0, 10, Ok, vec![append(0, 1)]),
        // These two overlap, so their order is free.
        (20, 40, Ok, vec![append(0, 3), read(0, &[1, 2, 3])]),
        (30, 50, Ok, vec![read(0, &[1]), append(0, 2), append(1, 1)]),
        // An append whose client gave up takes effect later, and another one never does.
        (60, 70, Info, vec![append(0, 4)]),
        (60, 70, Info, vec![append(0, 5)]),
        (80, 90, Ok, vec![read(0, &[1, 2, 3])]),
        (91, 99, Ok, vec![read(0, &[1, 2, 3, 4]), read(1, &[1])]),
    ];
    assert!(anomalies(history).is_empty());
}

#[test]
fn a_lost_append_is_found() {
    let history = vec![(0, 10, Ok, vec![append(0, 1)]), (20, 30, Ok, vec![read(0, &[])])];
    assert_eq!(anomalies(history), [Anomaly::LostAppend]);
}

#[test]
fn a_stale_read_is_found() {
    let history =
        vec![(0, 10, Ok, vec![append(0, 1)]), (20, 30, Ok, vec![read(0, &[])]), (20, 30, Ok, vec![read(0, &[1])])];
    assert_eq!(anomalies(history), [Anomaly::StaleRead]);
}

#[test]
fn a_read_that_goes_back_in_time_is_found() {
    // The append is not acknowledged before both reads are over.
    let history =
        vec![(0, 90, Ok, vec![append(0, 1)]), (10, 20, Ok, vec![read(0, &[1])]), (30, 40, Ok, vec![read(0, &[])])];
    assert_eq!(anomalies(history), [Anomaly::BackInTime]);
}

#[test]
fn a_read_of_a_failed_append_is_found() {
    let history = vec![(0, 10, Fail, vec![append(0, 1)]), (20, 30, Ok, vec![read(0, &[1])])];
    assert_eq!(anomalies(history), [Anomaly::AbortedRead]);
}

#[test]
fn reads_with_different_beginnings_are_found() {
    let history = vec![
        (0, 90, Info, vec![append(0, 1)]),
        (0, 90, Info, vec![append(0, 2)]),
        (0, 90, Ok, vec![read(0, &[1, 2])]),
        (0, 90, Ok, vec![read(0, &[2])]),
    ];
    assert_eq!(anomalies(history), [Anomaly::Divergence]);
}

#[test]
fn elements_that_appear_twice_or_from_nowhere_are_found() {
    let history = vec![(0, 90, Ok, vec![append(0, 1)]), (0, 90, Ok, vec![read(0, &[1, 1])])];
    assert_eq!(anomalies(history), [Anomaly::Duplicate]);
    assert_eq!(anomalies(vec![(0, 90, Ok, vec![read(0, &[7])])]), [Anomaly::Unknown]);
}

#[test]
fn an_append_between_the_steps_of_a_transaction_is_found() {
    let history = vec![
        (0, 90, Ok, vec![read(0, &[]), append(0, 1)]),
        (0, 90, Ok, vec![append(0, 2)]),
        (0, 90, Ok, vec![read(0, &[2, 1])]),
    ];
    assert_eq!(anomalies(history), [Anomaly::LostUpdate]);
    let history = vec![(0, 90, Ok, vec![append(0, 1), read(0, &[])])];
    assert_eq!(anomalies(history), [Anomaly::Incoherence]);
}

#[test]
fn a_cycle_over_two_keys_is_found() {
    // Each of two concurrent transactions misses the append of the other.
    let history = vec![
        (0, 90, Ok, vec![read(0, &[]), append(1, 1)]),
        (0, 90, Ok, vec![read(1, &[]), append(0, 1)]),
        (0, 99, Ok, vec![read(0, &[1]), read(1, &[1])]),
    ];
    assert_eq!(anomalies(history), [Anomaly::Cycle]);
}

#[test]
fn appends_in_an_order_that_their_times_forbid_are_found() {
    let history =
        vec![(0, 10, Ok, vec![append(0, 1)]), (20, 30, Ok, vec![append(0, 2)]), (0, 90, Ok, vec![read(0, &[2, 1])])];
    assert_eq!(anomalies(history), [Anomaly::Cycle]);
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
