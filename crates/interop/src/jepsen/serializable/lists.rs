//! Infers the order of the appends to each key, and reports reads that fit no order.

use std::collections::HashMap;

use super::super::history::{Outcome, Step, Transaction, shown};
use super::{Anomaly, Report};

/// The appends to one key and its reads.
#[derive(Debug, Default)]
pub(super) struct List<'h> {
    /// The elements in the order of their appends: the longest list that a client has read.
    pub(super) order: &'h [u32],
    /// The first transaction that has read all of them.
    reader: usize,
    /// The transaction that appended each of them.
    pub(super) writers: Vec<usize>,
    /// Transactions whose append no read shows. Those that may never have taken effect are left out.
    pub(super) unseen: Vec<usize>,
    /// The successful reads: the transaction and the length that it saw.
    pub(super) reads: Vec<(usize, usize)>,
}

pub(super) fn infer<'h>(history: &'h [Transaction], report: &mut Report) -> Vec<List<'h>> {
    let mut lists: Vec<List<'h>> = Vec::new();
    // The transaction of each append that has no place in an order yet.
    let mut appends: HashMap<(u32, u32), usize> = HashMap::new();
    for (index, transaction) in history.iter().enumerate() {
        for step in &transaction.steps {
            let (Step::Append { key, .. } | Step::Read { key, .. }) = step;
            if lists.len() <= *key as usize {
                lists.resize_with(*key as usize + 1, List::default);
            }
            match step {
                Step::Append { key, element } => _ = appends.insert((*key, *element), index),
                Step::Read { key, list } if transaction.outcome == Outcome::Ok => {
                    let known = &mut lists[*key as usize];
                    known.reads.push((index, list.len()));
                    if list.len() > known.order.len() {
                        known.order = list;
                        known.reader = index;
                    }
                }
                Step::Read { .. } => {}
            }
        }
    }
    let mut has_effect = vec![false; history.len()];
    for (key, list) in (0..).zip(&mut lists) {
        find_writers(key, list, &mut appends, history, report);
        for writer in &list.writers {
            has_effect[*writer] = true;
        }
    }
    let mut unseen: Vec<(u32, usize)> = appends.into_iter().map(|((key, _), index)| (key, index)).collect();
    unseen.sort_unstable();
    for (key, index) in unseen {
        match history[index].outcome {
            Outcome::Ok => lists[key as usize].unseen.push(index),
            Outcome::Info if has_effect[index] => lists[key as usize].unseen.push(index),
            Outcome::Info | Outcome::Fail => {}
        }
    }
    for index in (0..history.len()).filter(|index| history[*index].outcome == Outcome::Ok) {
        compare_reads(index, &lists, history, report);
        judge_own_steps(index, &lists, history, report);
    }
    lists
}

/// Finds the transaction of each element, and takes it out of `appends`.
fn find_writers(
    key: u32,
    list: &mut List<'_>,
    appends: &mut HashMap<(u32, u32), usize>,
    history: &[Transaction],
    report: &mut Report,
) {
    // By transaction: the number of its appends to this list that have a place.
    let mut placed: HashMap<usize, usize> = HashMap::new();
    for (place, element) in list.order.iter().enumerate() {
        let Some(writer) = appends.remove(&(key, *element)) else {
            let (anomaly, why) = if list.order[..place].contains(element) {
                (Anomaly::Duplicate, "more than once")
            } else {
                (Anomaly::Unknown, "although no client appended it")
            };
            report.note(anomaly, history, &[list.reader], || format!("list {key} has {element} {why}"));
            continue;
        };
        if history[writer].outcome == Outcome::Fail {
            let why = || format!("T1 reads {element} in list {key}, and T2, which appended it, has failed");
            report.note(Anomaly::AbortedRead, history, &[list.reader, writer], why);
        }
        let mut own = history[writer].steps.iter().filter_map(|step| match step {
            Step::Append { key: other, element } if *other == key => Some(element),
            Step::Append { .. } | Step::Read { .. } => None,
        });
        let place = placed.entry(writer).or_default();
        if own.nth(*place) != Some(element) {
            let why = || format!("list {key} has the appends of T1 in another order");
            report.note(Anomaly::Incoherence, history, &[writer], why);
        }
        *place += 1;
        list.writers.push(writer);
    }
}

/// Reports reads that are not the beginning of the longest one.
fn compare_reads(index: usize, lists: &[List<'_>], history: &[Transaction], report: &mut Report) {
    for step in &history[index].steps {
        let Step::Read { key, list } = step else { continue };
        let known = &lists[*key as usize];
        if known.order.starts_with(list) {
            continue;
        }
        let place = list.iter().zip(known.order).take_while(|(one, other)| one == other).count();
        let why = || {
            let [one, other] = [list.as_slice(), known.order].map(|list| shown(&list[..=place]));
            format!("list {key} begins with {one} for T1 and with {other} for T2")
        };
        report.note(Anomaly::Divergence, history, &[index, known.reader], why);
    }
}

/// Compares each step with the earlier steps of the same transaction.
fn judge_own_steps(index: usize, lists: &[List<'_>], history: &[Transaction], report: &mut Report) {
    for (at, step) in history[index].steps.iter().enumerate() {
        let Step::Read { key, list } = step else { continue };
        let is_own = |later: &Step| matches!(later, Step::Append { key: other, element } if other == key && list.contains(element));
        if history[index].steps[at + 1..].iter().any(is_own) {
            let why = || format!("T1 reads an element of list {key} before it appends it");
            report.note(Anomaly::Incoherence, history, &[index], why);
        }
    }
    for (at, step) in history[index].steps.iter().enumerate().skip(1) {
        let (Step::Append { key, .. } | Step::Read { key, .. }) = step;
        // The last read of this key before the step, and the own appends since then.
        let mut before = None;
        let mut own = Vec::new();
        for earlier in &history[index].steps[..at] {
            match earlier {
                Step::Append { key: other, element } if other == key => own.push(*element),
                Step::Read { key: other, list } if other == key => {
                    before = Some(list.len());
                    own.clear();
                }
                Step::Append { .. } | Step::Read { .. } => {}
            }
        }
        let place = before.map(|length| length + own.len());
        match step {
            Step::Read { list, .. } if !list.ends_with(&own) || place.is_some_and(|place| place != list.len()) => {
                let why = || format!("T1 contradicts itself about list {key}");
                report.note(Anomaly::Incoherence, history, &[index], why);
            }
            Step::Append { element, .. } => {
                let list = &lists[*key as usize];
                let Some(place) = place.filter(|place| list.order.get(*place).is_some_and(|other| other != element))
                else {
                    continue;
                };
                let other = list.order[place];
                let why = || format!("{other} is in list {key} where T1 appended {element} right after its read");
                report.note(Anomaly::LostUpdate, history, &[index], why);
            }
            Step::Read { .. } => {}
        }
    }
}
