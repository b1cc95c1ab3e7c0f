//! Summarises the runs of a fault suite in tables.

use std::time::Duration;

use super::{Pause, Row};
use crate::harness::runs::name;

/// A heading, and the cell below it for the runs of one fault.
type Column<R> = (&'static str, fn(&[R]) -> String);

/// Formats a Markdown table with a line for the runs of each fault.
fn markdown<'a, R: 'a>(columns: &[Column<R>], faults: impl Iterator<Item = &'a [R]>) -> String {
    let line = |cell: &dyn Fn(&Column<R>) -> String| format!("|{}\n", String::from_iter(columns.iter().map(cell)));
    let head = line(&|(heading, _)| format!(" {heading} |")) + &line(&|_| "---|".to_owned());
    head + &String::from_iter(faults.map(|runs| line(&|(_, cell)| format!(" {} |", cell(runs)))))
}

/// The table of a suite: the medians of each fault's runs, and the worst run for lost writes.
pub(super) fn table(rows: &[Row], is_cluster: bool) -> String {
    let in_cluster = |column: Column<Row>| is_cluster.then_some(column);
    let replacement = if is_cluster { "time to promotion, ms" } else { "time to replacement, ms" };
    let columns: [Option<Column<Row>>; 12] = [
        Some(("fault", |runs| runs[0].name.to_owned())),
        in_cluster(("node timeout, ms", |runs| runs[0].timeout.as_millis().to_string())),
        Some(("runs", |runs| runs.len().to_string())),
        Some(("outage, ms (worst)", |runs| {
            format!("{} ({})", typical(runs, |row| Some(row.outage)), worst(runs, |row| row.outage))
        })),
        in_cluster(("worst outage of other slots, ms", |runs| worst(runs, |row| row.elsewhere))),
        in_cluster(("worst outage of a separate server, ms", |runs| worst(runs, |row| row.apart))),
        Some((replacement, |runs| typical(runs, |row| row.replaced))),
        Some(("lost writes of roaming clients", |runs| lost(runs, |row| (row.lost.roaming, row.acknowledged.roaming)))),
        Some(("lost writes of pinned clients", |runs| lost(runs, |row| (row.lost.pinned, row.acknowledged.pinned)))),
        Some(("last lost write after, ms", |runs| worst(runs, |row| row.lost_for))),
        Some(("two primaries, ms", |runs| worst(runs, |row| row.overlap))),
        Some(("recovery, ms", |runs| typical(runs, |row| Some(row.healed)))),
    ];
    markdown(&Vec::from_iter(columns.into_iter().flatten()), rows.chunk_by(|one, next| one.name == next.name))
}

/// The table of a deployment with a profile.
pub(super) fn pause_table(pauses: &[Pause]) -> String {
    let columns: [Column<Pause>; 7] = [
        ("failure", |runs| name(runs[0].failure)),
        ("runs", |runs| runs.len().to_string()),
        ("median pause, ms", |runs| typical(runs, |run| Some(run.longest))),
        ("worst pause, ms", |runs| worst(runs, |run| run.longest)),
        ("failovers", |runs| sum(runs, |run| run.failovers)),
        ("errors", |runs| sum(runs, |run| run.errors)),
        ("lost writes", |runs| format!("{} of {}", sum(runs, |run| run.lost), sum(runs, |run| run.acknowledged))),
    ];
    markdown(&columns, pauses.chunk_by(|one, next| one.failure == next.failure))
}

/// The table of each fault's median outage without and with durable writes. It is empty without runs of both kinds.
pub(super) fn growth_table(asynchronous: &[(&str, Duration)], durable: &[(&str, Duration)]) -> String {
    let line = |runs: &[(&str, Duration)]| {
        let (name, _) = runs[0];
        let outage = |&(fault, outage): &(&str, Duration)| (fault == name).then_some(outage);
        let before = median(asynchronous, outage)?;
        let after = median(runs, outage)?;
        Some(format!("| {name} | {before} | {after} | {} |\n", after - before))
    };
    let lines: String = durable.chunk_by(|(fault, _), (next_fault, _)| fault == next_fault).filter_map(line).collect();
    if lines.is_empty() {
        return lines;
    }
    format!("\n| fault | asynchronous outage, ms | durable outage, ms | growth, ms |\n|---|---|---|---|\n{lines}")
}

/// In milliseconds; `None` if no run has this time.
fn median<R>(runs: &[R], time: impl Fn(&R) -> Option<Duration>) -> Option<i128> {
    let mut times: Vec<Duration> = runs.iter().filter_map(time).collect();
    times.sort_unstable();
    times.get(times.len() / 2).map(|time| time.as_millis() as i128)
}

/// The cell for a median.
fn typical<R>(runs: &[R], time: fn(&R) -> Option<Duration>) -> String {
    median(runs, time).map_or("-".to_owned(), |time| time.to_string())
}

fn worst<R>(runs: &[R], time: fn(&R) -> Duration) -> String {
    runs.iter().map(time).max().unwrap_or_default().as_millis().to_string()
}

fn sum(runs: &[Pause], count: fn(&Pause) -> usize) -> String {
    runs.iter().map(count).sum::<usize>().to_string()
}

fn lost(runs: &[Row], counts: fn(&Row) -> (usize, usize)) -> String {
    let (lost, acknowledged) = runs.iter().map(counts).max().unwrap_or_default();
    format!("{lost} of {acknowledged}")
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
