//! Summarises the runs of a fault suite in tables.

use std::time::Duration;

use super::{Pause, Row};
use crate::harness::runs::name;
use crate::median;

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

/// The median in milliseconds, of the runs that have this time.
fn typical<R>(runs: &[R], time: fn(&R) -> Option<Duration>) -> String {
    let times = Vec::from_iter(runs.iter().filter_map(time).map(|time| time.as_millis() as f64));
    if times.is_empty() { "-".to_owned() } else { median(times).to_string() }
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
