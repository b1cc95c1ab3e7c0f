//! Shrinks a failed day to the fewest steps and settings that still fail.
//!
//! Each attempt plays a whole day. Most parts of a day have nothing to do with its failure, so large groups are dropped first.

use super::day::Day;
use super::model;

/// A part of a day that can be dropped. The numbers are indices in the first day.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Step(usize),
    Accident(usize),
    Setting(super::Setting),
}

fn assemble(first: &Day, parts: &[Part]) -> Day {
    let mut day = first.clone();
    day.settings.retain(|setting| parts.contains(&Part::Setting(*setting)));
    let steps = first.steps.iter().enumerate().filter(|(index, _)| parts.contains(&Part::Step(*index)));
    let step = |(index, step): (usize, &super::Step)| super::Step {
        accident: step.accident.filter(|_| parts.contains(&Part::Accident(index))),
        ..*step
    };
    day.steps = steps.map(step).collect();
    day
}

/// Returns the smallest day found for which `fails` is true. It asks `fails` at most `attempts` times, and only about
/// possible days.
pub(super) fn shrink(first: &Day, attempts: usize, mut fails: impl FnMut(&Day) -> bool) -> Day {
    let steps = 0..first.steps.len();
    let accidents = steps.clone().filter(|index| first.steps[*index].accident.is_some()).map(Part::Accident);
    let settings = first.settings.iter().copied().map(Part::Setting);
    let mut parts: Vec<Part> = steps.map(Part::Step).chain(accidents).chain(settings).collect();
    let mut tried = vec![first.clone()];
    let mut size = parts.len().div_ceil(3).max(1);
    loop {
        let before = parts.len();
        let mut start = 0;
        while start < parts.len() && tried.len() <= attempts {
            let mut fewer = parts.clone();
            fewer.drain(start..parts.len().min(start + size));
            let day = assemble(first, &fewer);
            // Dropping the accident of a dropped step changes nothing.
            let mut is_kept = day == assemble(first, &parts);
            if !tried.contains(&day) && model::check(&day).is_ok() {
                is_kept = fails(&day);
                tried.push(day);
            }
            if is_kept {
                parts = fewer;
            } else {
                start += size;
            }
        }
        if size == 1 && parts.len() == before {
            return assemble(first, &parts);
        }
        size = size.div_ceil(2);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Action, Setting};
    use super::*;

    const LONG: &str =
        "cluster durable,always,tls,names,scans kill:3,add-node:1+pause,handover:2,remove-node:9+kill,restart:0";

    #[test]
    fn only_the_causes_and_what_they_need_remain() {
        let fails = |day: &Day| {
            assert_eq!(model::check(day), Ok(()));
            day.settings.contains(&Setting::Durable) && day.has_action(Action::RemoveNode)
        };
        assert_eq!(shrink(&LONG.parse().unwrap(), 100, fails).to_string(), "cluster durable add-node:1,remove-node:9");
    }

    #[test]
    fn a_day_that_does_not_fail_again_stays_whole_after_few_attempts() {
        let mut attempts = 0;
        let shrunk = shrink(&LONG.parse().unwrap(), 5, |_| {
            attempts += 1;
            false
        });
        assert_eq!((shrunk.to_string(), attempts), (LONG.to_owned(), 5));
    }
}
