//! LATENCY: events that made clients wait, and the durations of commands.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, Flags, Outcome};

use crate::admin::command::{every, family, find};
use crate::admin::declaration::{Declaration, OPERATOR, command, container, help};
use crate::admin::reply::{Compound, error};
use crate::data::request::call::Cx;
use crate::data::stats::histogram::Sum;
use crate::data::stats::latency::{Sample, Series};
use crate::data::table::Command;
use crate::os::clock::unix_now;

/// The tips of subcommands to which each node has its own answer.
const REPORTS: &[&str] = &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];

pub(super) static COMMANDS: &[Declaration] =
    &[container(Server, "latency", SUBCOMMANDS).about("2.8.13", "A container for commands on latency.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "doctor", Exactly(2), OPERATOR, doctor).about("2.8.13", "Reports latency problems.").tips(REPORTS),
    command(Server, "graph", Exactly(3), OPERATOR, graph)
        .about("2.8.13", "Draws an event's samples.")
        .arguments("event")
        .tips(REPORTS),
    help(Server, "2.8.13", |cx, _| cx.help(HELP)),
    command(Server, "histogram", AtLeast(2), OPERATOR, histogram)
        .about("7.0.0", "Returns the durations of commands.")
        .arguments("command?*")
        .tips(REPORTS),
    command(Server, "history", Exactly(3), OPERATOR, history)
        .about("2.8.13", "Lists an event's samples.")
        .arguments("event")
        .tips(REPORTS),
    // This runs with exclusive access, so that the current commands of other threads have ended and are included.
    command(Server, "latest", Exactly(2), OPERATOR.and(Flags::EXCLUSIVE), latest)
        .about("2.8.13", "Lists each event's latest sample.")
        .tips(REPORTS),
    command(Server, "reset", AtLeast(2), OPERATOR, reset)
        .about("2.8.13", "Removes the samples of events.")
        .arguments("event?*")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
];

fn latest(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let events = cx.data.latency.events();
    let mut reply = cx.reply();
    reply.array(events.len());
    for (event, series) in events {
        let last = series.samples.back().copied().unwrap_or(Sample { at: 0, took: 0 });
        reply.array(4);
        reply.bulk(event.as_bytes());
        reply.int(last.at);
        reply.int(last.took as i64);
        reply.int(series.worst as i64);
    }
    Ok(())
}

fn history(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let samples = cx.data.latency.find(args.at(2)).unwrap_or_default().samples;
    let mut reply = cx.reply();
    reply.array(samples.len());
    for sample in samples {
        reply.array(2);
        reply.int(sample.at);
        reply.int(sample.took as i64);
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    cx.count(cx.data.latency.reset(args.from(2)))
}

fn graph(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let Some(series) = cx.data.latency.find(args.at(2)) else {
        return Err(error(format!("No samples available for event '{}'", String::from_utf8_lossy(args.at(2)))));
    };
    cx.text(draw(&String::from_utf8_lossy(args.at(2)), &series, unix_now().0 / 1000))
}

/// Draws a bar for each of the latest 80 samples. The sample's age is written below it, from top to bottom.
fn draw(event: &str, series: &Series, now: i64) -> String {
    const ROWS: u64 = 4;
    const SHADES: [char; 3] = ['_', 'o', '#'];
    let most = |pick: fn(u64, u64) -> u64, start| series.samples.iter().fold(start, |best, s| pick(best, s.took));
    let high = most(u64::max, 0);
    let low = most(u64::min, u64::MAX);
    let mut text = format!("{event} - high {high} ms, low {low} ms (all time high {} ms)\n", series.worst);
    let _ = writeln!(text, "{}", "-".repeat(80));
    let skip = series.samples.len().saturating_sub(80);
    let shown: Vec<Sample> = series.samples.iter().skip(skip).copied().collect();
    let steps = ROWS * SHADES.len() as u64;
    let height = |sample: &Sample| 1 + (sample.took - low) * (steps - 1) / (high - low).max(1);
    for row in (0..ROWS).rev() {
        let below = row * SHADES.len() as u64;
        let line: String = shown
            .iter()
            .map(|sample| match height(sample).saturating_sub(below).min(SHADES.len() as u64) {
                0 => ' ',
                step => SHADES[step as usize - 1],
            })
            .collect();
        let _ = writeln!(text, "{line}");
    }
    let ages: Vec<Vec<char>> = shown.iter().map(|sample| age(now - sample.at).chars().collect()).collect();
    for row in 0..ages.iter().map(Vec::len).max().unwrap_or(0) {
        let line: String = ages.iter().map(|age| age.get(row).copied().unwrap_or(' ')).collect();
        let _ = writeln!(text, "{line}");
    }
    text
}

fn age(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{}s", seconds.max(0)),
        60..3600 => format!("{}m", seconds / 60),
        3600..86400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86400),
    }
}

fn doctor(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let config = cx.data.config.load();
    let text = match config.latency.monitor_threshold {
        None => "Latency monitoring is off. To start it, run CONFIG SET latency-monitor-threshold <ms>.\n".to_owned(),
        Some(threshold) => report(&cx.data.latency.events(), threshold, config.slow_log.slower_than),
    };
    cx.text(text)
}

fn report(events: &BTreeMap<&'static str, Series>, threshold: Duration, slow: Option<Duration>) -> String {
    if events.is_empty() {
        return format!("No event of {} ms or longer was recorded since the last reset.\n", threshold.as_millis());
    }
    let mut text = String::from("These events have kept clients waiting:\n\n");
    for (number, (event, series)) in events.iter().enumerate() {
        let count = series.samples.len() as u64;
        let mean = series.samples.iter().map(|sample| sample.took).sum::<u64>() / count.max(1);
        let deviation = series.samples.iter().map(|sample| sample.took.abs_diff(mean)).sum::<u64>() / count.max(1);
        let _ = writeln!(
            text,
            "{}. {event}: {count} spikes (average {mean} ms, mean deviation {deviation} ms, worst {} ms).",
            number + 1,
            series.worst
        );
    }
    text.push_str("\nSuggestions:\n\n");
    if events.contains_key("command") || events.contains_key("fast-command") {
        text.push_str("- Run SLOWLOG GET to find the slow commands.\n");
        if slow.is_none_or(|slow| slow > threshold) {
            let micros = threshold.as_micros();
            let _ = writeln!(text, "- To log all of them, run CONFIG SET slowlog-log-slower-than {micros}.");
        }
        text.push_str("- Many commands are slow on large keys. Split these keys, or read them in parts (HSCAN).\n");
    }
    if events.keys().any(|event| event.starts_with("fast-command")) {
        text.push_str(
            "- Fast commands take long if the server lacks CPU time: check for swapping and for busy processes.\n",
        );
    }
    text
}

fn histogram(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let wanted: Vec<&Command> = match args.from(2) {
        [] => every().collect(),
        names => names.iter().filter_map(|name| find(name)).flat_map(family).collect(),
    };
    let mut found: Vec<(&Command, Sum)> = Vec::new();
    for command in wanted {
        let sum = Sum::of(cx.data.statistics().map(|stats| &stats.of(command).durations));
        if sum.total() > 0 && !found.iter().any(|(other, _)| other.index == command.index) {
            found.push((command, sum));
        }
    }
    let mut reply = cx.reply();
    reply.map(found.len());
    for (command, sum) in found {
        reply.field(&command.full_name).map(2);
        reply.field("calls").int(sum.total() as i64);
        let steps = sum.cumulative();
        reply.field("histogram_usec").map(steps.len());
        for (micros, count) in steps {
            reply.int(micros as i64);
            reply.int(count as i64);
        }
    }
    Ok(())
}

static HELP: &[&str] = &[
    "DOCTOR",
    "    Report latency problems, and suggest remedies.",
    "GRAPH <event>",
    "    Draw the samples of an event.",
    "HISTORY <event>",
    "    List the samples of an event: Unix time in seconds, and duration in milliseconds.",
    "LATEST",
    "    List the latest and the longest duration of each event.",
    "RESET [<event> ...]",
    "    Remove the samples of these events (default: all).",
    "HISTOGRAM [<command> ...]",
    "    Count the calls of each command that took at most 1, 2, 4 ... microseconds.",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::stats::latency::MOST_SAMPLES;

    #[test]
    fn samples_of_one_second_become_their_worst_and_old_ones_go() {
        let mut series = Series::default();
        for at in 0..200 {
            series.add(Sample { at, took: 10 });
            series.add(Sample { at, took: 30 });
            series.add(Sample { at, took: 20 });
        }
        assert_eq!(series.samples.len(), MOST_SAMPLES);
        assert_eq!(series.samples.front(), Some(&Sample { at: 40, took: 30 }));
        assert_eq!(series.worst, 30);
    }

    #[test]
    fn a_drawing_shows_the_highest_as_a_full_column() {
        let mut series = Series::default();
        series.add(Sample { at: 100, took: 5 });
        series.add(Sample { at: 160, took: 50 });
        let text = draw("command", &series, 170);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "command - high 50 ms, low 5 ms (all time high 50 ms)");
        assert_eq!(lines[2..], [" #", " #", " #", "_#", "11", "m0", " s"]);
    }
}
