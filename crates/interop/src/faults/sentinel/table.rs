//! Summarises the runs in a table.

use std::fmt::Write as _;
use std::time::Duration;

use super::super::median_and_worst;

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Row {
    pub name: &'static str,
    /// The longest time without an acknowledged write of any roaming client.
    pub outage: Duration,
    /// Time from the fault until all Sentinels named another primary; `None` if the fault does not require that.
    pub replaced: Option<Duration>,
    /// Lost writes that had been acknowledged, of roaming and of pinned clients.
    pub lost: (usize, usize),
    /// Time from the fault to the acknowledgement of the last lost write of a pinned client; 0 if none was lost.
    pub lost_for: Duration,
    /// For how long the first primary accepted writes although another server did.
    pub overlap: Duration,
    /// Acknowledged writes of roaming and of pinned clients.
    pub acknowledged: (usize, usize),
    /// Time from the end of the fault until one server led and all others followed.
    pub healed: Duration,
}

/// Formats a Markdown table with one row per fault: the medians of its runs, and the worst run for lost writes.
pub fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "| fault | runs | outage, ms (worst) | time to replacement, ms | lost writes of roaming clients \
         | lost writes of pinned clients | last lost write after, ms | two primaries, ms | recovery, ms |\n\
         |---|---|---|---|---|---|---|---|---|\n",
    );
    let mut names: Vec<&str> = rows.iter().map(|row| row.name).collect();
    names.dedup();
    for name in names {
        let runs: Vec<&Row> = rows.iter().filter(|row| row.name == name).collect();
        let millis =
            |pick: &dyn Fn(&Row) -> Option<Duration>| median_and_worst(runs.iter().filter_map(|row| pick(row)));
        let (outage, worst) = millis(&|row| Some(row.outage));
        let lost = |pick: fn(&Row) -> (usize, usize)| {
            let worst = runs.iter().map(|row| pick(row)).max().unwrap_or_default();
            format!("{} of {}", worst.0, worst.1)
        };
        let written = writeln!(
            text,
            "| {name} | {} | {} ({}) | {} | {} | {} | {} | {} | {} |",
            runs.len(),
            outage,
            worst,
            millis(&|row| row.replaced).0,
            lost(|row| (row.lost.0, row.acknowledged.0)),
            lost(|row| (row.lost.1, row.acknowledged.1)),
            millis(&|row| Some(row.lost_for)).1,
            millis(&|row| Some(row.overlap)).1,
            millis(&|row| Some(row.healed)).0,
        );
        written.expect("strings accept all text");
    }
    text
}
