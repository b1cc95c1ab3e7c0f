//! Chooses the figures of the README's table and chart from the tables of the page.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use super::chart::{Bar, Panel};
use super::failovers::{self, Fault};
use super::store;
use super::table::Table;

/// Tables by the names of their markers.
pub(super) type Tables = BTreeMap<&'static str, Table>;

pub(super) const TRIAL: &str = "**These figures are from a trial with `--quick`, and mean nothing.**\n";

/// The rows of the README's table.
const WORKLOADS: [&str; 3] = ["SET", "90 % GET, 10 % SET", "GET"];

pub(super) fn table(tables: &Tables) -> Result<Table> {
    let throughput = named(tables, "throughput")?;
    let mut table = Table::new("requests a second", &store::COLUMNS);
    for workload in WORKLOADS {
        let cells = store::COLUMNS.iter().map(|column| throughput.cell(workload, column));
        table.push(format!("[{workload}](docs/performance.md#durable-writes)"), cells.collect::<Result<Vec<_>>>()?);
    }
    Ok(table)
}

pub(super) fn panels(tables: &Tables) -> Result<[Panel; 2]> {
    let writes = bars(named(tables, "throughput")?, "SET", &store::COLUMNS)?;
    let pauses = bars(named(tables, "pauses")?, Fault::PrimaryFreezes.name(), &failovers::MEDIANS)?;
    Ok([
        Panel { title: "SETs a second of 50 clients (more is better)", bars: writes },
        Panel { title: "Pause of writes when the primary freezes, in ms (less is better)", bars: pauses },
    ])
}

fn named<'t>(tables: &'t Tables, name: &str) -> Result<&'t Table> {
    tables.get(name).with_context(|| format!("no table {name:?}"))
}

fn bars(table: &Table, row: &str, columns: &[&'static str]) -> Result<Vec<Bar>> {
    let mut bars = Vec::new();
    for &label in columns {
        if let Some(figure) = table.cell(row, label)? {
            bars.push(Bar { label, figure, is_ours: label.starts_with("store") });
        }
    }
    Ok(bars)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_finds_its_figures_among_those_that_a_run_measures() {
        let mut throughput = Table::new("", &store::COLUMNS);
        for workload in &crate::store::WORKLOADS {
            throughput.push(workload.name, store::COLUMNS.map(|_| Some(workload.clients as f64)));
        }
        let mut pauses = Table::new("", &failovers::MEDIANS);
        pauses.push(Fault::PrimaryFreezes.name(), [Some(1.0), Some(2.0), None, Some(4.0)]);
        let tables = Tables::from([("throughput", throughput), ("pauses", pauses)]);
        let text = table(&tables).unwrap().to_string();
        assert!(text.contains("\n| [GET](docs/performance.md#durable-writes) | 50 |"), "{text}");
        let [writes, pauses] = panels(&tables).unwrap();
        assert_eq!(writes.bars.iter().filter(|bar| bar.is_ours).count(), 3);
        assert_eq!(Vec::from_iter(pauses.bars.iter().map(|bar| bar.figure)), [1.0, 2.0, 4.0]);
    }
}
