//! Chooses some figures of a single server, and arranges them as tables: CPU time (`../throughput.rs`) and memory (`../memory.rs`).

use anyhow::Result;

use super::KINDS;
use super::table::Table;
use crate::options::Effort;
use crate::report::Figure;
use crate::server::Launcher;
use crate::stats::Samples;
use crate::{cases, memory, store, throughput};

pub(super) const COLUMNS: [&str; 3] = ["Quorate", "Redis", "Valkey"];

/// The name of each case, and its label on the page.
const CASES: [(&str, &str); 7] = [
    ("get", "GET"),
    ("set", "SET"),
    ("get-tls", "GET with TLS"),
    ("get-p16", "GET in pipelines of 16"),
    ("set-p16", "SET in pipelines of 16"),
    ("transaction-p16", "MULTI with two writes, in pipelines of 16"),
    ("eval-limiter-p16", "a rate limiter's script, in pipelines of 16"),
];

/// The names in `../memory.rs`.
pub(super) const CONTENTS: [&str; 5] = [
    "key (16-byte key, 64-byte value)",
    "key with an expiry",
    "string of 1,000 bytes",
    "hash (10 fields and values of 7 bytes)",
    "member of a large sorted set (16 bytes)",
];

pub(super) fn cpu_times(launcher: &Launcher, effort: &Effort) -> Result<Table> {
    let effort = Effort { keys: effort.keys.min(store::MOST_KEYS), ..*effort };
    let mut table = Table::new("CPU time of a request, µs", &COLUMNS);
    for (case, label) in CASES {
        let figure = throughput::measure_up_to(launcher, cases::find(case)?, &KINDS, &effort, effort.rounds)?;
        table.push(label, medians(&figure));
    }
    Ok(table)
}

pub(super) fn memory(launcher: &Launcher, contents: &[&str], effort: &Effort) -> Result<Table> {
    let mut table = Table::new("resident memory", &COLUMNS).of_sizes();
    for name in contents {
        table.push(format!("bytes per {name}"), medians(&memory::per_element_of(launcher, &KINDS, effort, name)?));
    }
    for figure in memory::during_snapshot(launcher, &KINDS, effort)? {
        table.push("peak of a BGSAVE under full write load, as a multiple of the size before", medians(&figure));
    }
    Ok(table)
}

fn medians(figure: &Figure) -> [Option<f64>; 3] {
    KINDS.map(|kind| figure.samples(kind).map(Samples::median))
}
