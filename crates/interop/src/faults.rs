//! Tests deployments under real network faults. Each node has a host of its own, which is a network namespace. No
//! process is notified of a fault.
//!
//! `lan.rs` connects and disconnects the hosts, `hosts.rs` runs one process on each host, `hardware.rs` disturbs its
//! clock and its disk, and `written.rs` records acknowledged writes.
//!
//! `sentinel` and `cluster` use them to test the two kinds of automatic failover. Each has its
//! deployment, its clients (`writers.rs`), its faults (`cases.rs`), and a table of the results.

pub mod cluster;
mod hardware;
pub(crate) mod hosts;
mod lan;
pub mod sentinel;
mod written;

use std::time::Duration;

use quorate_client::Reply;

pub use lan::Lan;

/// Whether this process can create hosts; if not, prints the reason.
pub fn are_possible() -> bool {
    match Lan::create(2) {
        Ok(_) => true,
        Err(why) => {
            println!("SKIPPED network faults: {why}");
            false
        }
    }
}

/// The directives of a server whose replies wait for its disk.
const SYNCS_ALWAYS: &str = "appendonly yes\nappendfsync always\n";
/// The additional time of an fsync on a slow disk. Two of them fit into a client's timeout.
const SLOW_SYNC: Duration = Duration::from_millis(80);
/// The size of a clock's jump, in seconds.
const JUMP: i64 = 3600;

/// The directive for durable or asynchronous replication.
fn mode(is_durable: bool) -> &'static str {
    if is_durable { "sync-replication yes\n" } else { "" }
}

pub(crate) fn text(reply: Reply) -> Option<String> {
    match reply {
        Reply::Bulk(text) | Reply::Simple(text) => Some(String::from_utf8_lossy(&text).into_owned()),
        _ => None,
    }
}

/// The median and the maximum in milliseconds; `-` if there are no times.
fn median_and_worst(times: impl Iterator<Item = Duration>) -> (String, String) {
    let mut times: Vec<u128> = times.map(|time| time.as_millis()).collect();
    times.sort_unstable();
    let shown = |time: Option<&u128>| time.map_or("-".to_owned(), u128::to_string);
    (shown(times.get(times.len() / 2)), shown(times.last()))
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
