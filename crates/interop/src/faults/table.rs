//! Summarises the runs of a fault suite in tables.

use std::time::Duration;

use super::Row;

/// A heading, whether only clusters have the column, and its cell for the runs of one fault.
type Column = (&'static str, bool, fn(&[&Row]) -> String);

const COLUMNS: [Column; 12] = [
    ("fault", false, |runs| runs[0].name.to_owned()),
    ("node timeout, ms", true, |runs| runs[0].timeout.as_millis().to_string()),
    ("runs", false, |runs| runs.len().to_string()),
    ("outage, ms (worst)", false, |runs| {
        format!("{} ({})", median(runs, |row| Some(row.outage)), worst(runs, |row| row.outage))
    }),
    ("worst outage of other slots, ms", true, |runs| worst(runs, |row| row.elsewhere)),
    ("worst outage of a separate server, ms", true, |runs| worst(runs, |row| row.apart)),
    ("time to replacement, ms", false, |runs| median(runs, |row| row.replaced)),
    ("lost writes of roaming clients", false, |runs| lost(runs, |row| (row.lost.0, row.acknowledged.0))),
    ("lost writes of pinned clients", false, |runs| lost(runs, |row| (row.lost.1, row.acknowledged.1))),
    ("last lost write after, ms", false, |runs| worst(runs, |row| row.lost_for)),
    ("two primaries, ms", false, |runs| worst(runs, |row| row.overlap)),
    ("recovery, ms", false, |runs| median(runs, |row| Some(row.healed))),
];

/// Formats a Markdown table with one row per fault: the medians of its runs, and the worst run for lost writes.
pub fn table(rows: &[Row], is_cluster: bool) -> String {
    let line = |cell: &dyn Fn(&Column) -> String| {
        let cells: String = COLUMNS.iter().filter(|column| is_cluster || !column.1).map(cell).collect();
        format!("|{cells}\n")
    };
    let mut text = line(&|column| format!(" {} |", column.0)) + &line(&|_| "---|".to_owned());
    if is_cluster {
        text = text.replace("replacement", "promotion");
    }
    for runs in rows.chunk_by(|one, next| one.name == next.name) {
        text += &line(&|column| format!(" {} |", column.2(&Vec::from_iter(runs))));
    }
    text
}

/// In milliseconds; `-` if no run has this time.
fn median(runs: &[&Row], time: fn(&Row) -> Option<Duration>) -> String {
    let mut times: Vec<Duration> = runs.iter().filter_map(|row| time(row)).collect();
    times.sort_unstable();
    times.get(times.len() / 2).map_or("-".to_owned(), |time| time.as_millis().to_string())
}

fn worst(runs: &[&Row], time: fn(&Row) -> Duration) -> String {
    runs.iter().map(|row| time(row)).max().unwrap_or_default().as_millis().to_string()
}

fn lost(runs: &[&Row], counts: fn(&Row) -> (usize, usize)) -> String {
    let (lost, acknowledged) = runs.iter().map(|row| counts(row)).max().unwrap_or_default();
    format!("{lost} of {acknowledged}")
}

/// Formats a Markdown table of each fault's median outage without and with durable writes. It is empty without runs of both kinds.
pub fn growth_table(asynchronous: &[(&str, Duration)], durable: &[(&str, Duration)]) -> String {
    let median = |runs: &[(&str, Duration)], name: &str| {
        let mut times: Vec<u128> = runs.iter().filter(|run| run.0 == name).map(|run| run.1.as_millis()).collect();
        times.sort_unstable();
        times.get(times.len() / 2).map(|time| *time as i128)
    };
    let mut names: Vec<&str> = durable.iter().map(|run| run.0).collect();
    names.dedup();
    let line = |name: &str| {
        let (before, after) = (median(asynchronous, name)?, median(durable, name)?);
        Some(format!("| {name} | {before} | {after} | {} |\n", after - before))
    };
    let lines: String = names.into_iter().filter_map(line).collect();
    if lines.is_empty() {
        return lines;
    }
    format!("\n| fault | asynchronous outage, ms | durable outage, ms | growth, ms |\n|---|---|---|---|\n{lines}")
}

/// Formats a Markdown table with a row for each failure and its runs.
pub fn pause_table(failures: &[(String, Vec<super::Pause>)]) -> String {
    let line = |(name, runs): &(String, Vec<super::Pause>)| {
        let mut times = Vec::from_iter(runs.iter().map(|run| run.longest.as_millis()));
        times.sort_unstable();
        let sum = |count: fn(&super::Pause) -> usize| runs.iter().map(count).sum::<usize>();
        let (median, worst) = (times.get(times.len() / 2)?, times.last()?);
        let (failovers, errors) = (sum(|run| run.failovers), sum(|run| run.errors));
        let (lost, all) = (sum(|run| run.lost), sum(|run| run.acknowledged));
        Some(format!("| {name} | {} | {median} | {worst} | {failovers} | {errors} | {lost} of {all} |\n", runs.len()))
    };
    let head = "| failure | runs | median pause, ms | worst pause, ms | failovers | errors | lost writes |";
    format!("{head}\n{}|\n", "|---".repeat(7)) + &String::from_iter(failures.iter().filter_map(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_are_compared_by_their_medians() {
        let runs = |times: [u64; 3]| times.map(|time| ("kill", Duration::from_millis(time)));
        assert!(growth_table(&runs([90, 500, 80]), &runs([70, 60, 900])).ends_with("| kill | 90 | 70 | -20 |\n"));
        assert_eq!(growth_table(&[], &runs([1, 2, 3])), "");
    }
}
