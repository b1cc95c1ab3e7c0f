//! INFO commandstats, errorstats and latencystats.

use std::collections::BTreeMap;

use super::{Lines, Subject};
use crate::admin::command::every;
use crate::data::stats::CommandStats;
use crate::data::stats::histogram::Sum;

pub(super) fn commandstats(lines: &mut Lines, subject: &Subject<'_>) {
    lines.section("Commandstats");
    for command in every() {
        let sum = |pick: fn(&CommandStats) -> i64| subject.sum(|stats| pick(stats.of(command)));
        let calls = sum(|stats| stats.calls.get());
        let nanos = sum(|stats| stats.nanos.get());
        let rejected = sum(|stats| stats.rejected.get());
        let failed = sum(|stats| stats.failed.get());
        if calls == 0 && rejected == 0 && failed == 0 {
            continue;
        }
        let micros = nanos / 1000;
        let per_call = if calls == 0 { 0.0 } else { micros as f64 / calls as f64 };
        lines.named(
            format_args!("cmdstat_{}", command.full_name),
            format_args!(
                "calls={calls},usec={micros},usec_per_call={per_call:.2},rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

pub(super) fn errorstats(lines: &mut Lines, subject: &Subject<'_>) {
    lines.section("Errorstats");
    let mut errors = BTreeMap::new();
    for stats in &subject.threads {
        stats.add_errors(&mut errors);
    }
    for (code, count) in errors {
        // A script can choose an error code that would break the line.
        let code: String = code.chars().map(|c| if c.is_control() || c == ':' { '_' } else { c }).collect();
        lines.named(format_args!("errorstat_{code}"), format_args!("count={count}"));
    }
}

pub(super) fn latencystats(lines: &mut Lines, subject: &Subject<'_>) {
    lines.section("Latencystats");
    let config = &subject.config;
    if !config.latency.tracking {
        return;
    }
    for command in every() {
        if subject.sum(|stats| stats.of(command).calls.get()) == 0 {
            continue;
        }
        let durations = Sum::of(subject.threads.iter().map(|stats| &stats.of(command).durations));
        if durations.total() == 0 {
            continue;
        }
        let show = |percent: &f64| format!("p{percent}={:.3}", durations.percentile(*percent) as f64 / 1000.0);
        let shown = Vec::from_iter(config.latency.percentiles.iter().map(show));
        lines.named(format_args!("latency_percentiles_usec_{}", command.full_name), shown.join(","));
    }
}
