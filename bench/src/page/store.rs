//! Arranges the throughput and the latency of a store and of its peers (`../store.rs`) as tables.

use anyhow::Result;

use super::KINDS;
use super::table::Table;
use crate::options::Effort;
use crate::server::{Kind, Launcher};
use crate::store::{self, WORKLOADS, Way};

pub(super) const COLUMNS: [&str; 8] = [
    "store, at the primary",
    "store, at a replica",
    "store, through the proxy",
    "Redis",
    "Valkey",
    "Redis with WAITAOF",
    "Valkey with WAITAOF",
    "Redis with everysec",
];
/// The source of each column.
const SOURCES: [(Kind, Way); 8] = [
    (Kind::Quorate, Way::Primary),
    (Kind::Quorate, Way::Replica),
    (Kind::Quorate, Way::Proxy),
    (Kind::Redis, Way::Primary),
    (Kind::Valkey, Way::Primary),
    (Kind::Redis, Way::WaitAof),
    (Kind::Valkey, Way::WaitAof),
    (Kind::Redis, Way::EverySecond),
];
/// The workloads whose latency the page shows.
const TIMED: [&str; 4] = ["SET of one client", "SET", "GET of one client", "GET"];

pub(super) fn throughput_and_latency(launcher: &Launcher, effort: &Effort) -> Result<[Table; 2]> {
    let deployments = KINDS.iter().map(|&kind| store::filled(launcher, kind, 1, effort)).collect::<Result<Vec<_>>>()?;
    let mut throughput = Table::new("requests a second", &COLUMNS);
    let mut latency = Table::new("latency, ms", &COLUMNS);
    for workload in &WORKLOADS {
        let all = store::measure(&deployments, workload, effort)?;
        let columns = SOURCES.map(|source| all.iter().find(|series| (series.deployment.kind, series.way) == source));
        throughput.push(workload.name, columns.map(|series| series?.rate()));
        if TIMED.contains(&workload.name) {
            for (name, percent) in [("median", 50), ("p99", 99)] {
                let cells = columns.map(|series| Some(series?.round_trips.percentile(percent)));
                latency.push(format!("{}, {name}", workload.name), cells);
            }
        }
    }
    Ok([throughput, latency])
}
