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
/// The additional time of an fsync on a slow disk. Two of them fit into a client's patience.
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
