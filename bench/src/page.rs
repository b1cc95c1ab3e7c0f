//! `cargo xtask bench page`: measures all figures of `docs/performance.md` in one run, and writes them there and into the README.
//!
//! A run may take at most 25 minutes on two cores, so that people repeat it. It prints each table when it is known, and writes the
//! files only at the end. So a page never mixes two runs.

mod busiest_host;
mod chart;
mod conditions;
mod document;
mod failovers;
mod light_client;
mod neighbours;
mod restarts;
mod sentinels;
mod session;
mod shards;
mod single;
mod store;
mod summary;
mod table;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;

use self::document::Blocks;
use self::failovers::Fault;
use self::table::Table;
use crate::options::{Effort, PageOptions};
use crate::server::{Affinity, Kind, Launcher};
use crate::workspace;

const PAGE: &str = "docs/performance.md";
const README: &str = "README.md";
const CHART: &str = "docs/performance.svg";

/// The servers, in the order of the columns.
const KINDS: [Kind; 3] = [Kind::Quorate, Kind::Redis, Kind::Valkey];

/// How much a run measures.
struct Scale {
    effort: Effort,
    faults: &'static [Fault],
    /// The kinds of data whose memory it measures.
    contents: &'static [&'static str],
}

const FULL: Scale = Scale {
    effort: Effort { rounds: 3, window: Duration::from_secs(2), keys: 1_000_000 },
    faults: &Fault::ALL,
    contents: &single::CONTENTS,
};
/// It leaves out rows that mostly wait, and so take seconds with any effort.
const QUICK: Scale = Scale {
    effort: Effort { rounds: 1, window: Duration::from_millis(20), keys: 10_000 },
    faults: &[Fault::PrimaryFreezes],
    contents: &[single::CONTENTS[0]],
};

/// A section of the page.
#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub(crate) enum Part {
    Failovers,
    Store,
    Neighbours,
    Cpu,
    Memory,
    Restarts,
    Shards,
}

impl Part {
    /// The names of its tables in the page's markers, in the order in which it returns them.
    fn tables(self) -> &'static [&'static str] {
        match self {
            Part::Failovers => &["pauses"],
            Part::Store => &["throughput", "latency"],
            Part::Neighbours => &["neighbours"],
            Part::Cpu => &["cpu"],
            Part::Memory => &["memory"],
            Part::Restarts => &["restarts"],
            Part::Shards => &["shards", "busiest-host"],
        }
    }

    fn measure(self, launcher: &Launcher, scale: &Scale) -> Result<Vec<Table>> {
        let effort = &scale.effort;
        // The servers of a deployment inherit the cores of this thread.
        let has_own_core = matches!(self, Part::Cpu | Part::Memory);
        launcher.cores.move_to(if has_own_core { Affinity::LoadCore } else { Affinity::Anywhere })?;
        Ok(match self {
            Part::Failovers => vec![failovers::pauses(launcher, scale.faults, effort)?],
            Part::Store => store::throughput_and_latency(launcher, effort)?.into(),
            Part::Neighbours => vec![neighbours::longest_waits(launcher, effort)?],
            Part::Cpu => vec![single::cpu_times(launcher, effort)?],
            Part::Memory => vec![single::memory(launcher, scale.contents, effort)?],
            Part::Restarts => vec![restarts::load_times(launcher, effort)?],
            Part::Shards => {
                vec![shards::one_against_three(launcher, effort)?, busiest_host::cpu_times(launcher, effort)?]
            }
        })
    }
}

pub(crate) fn run(options: &PageOptions) -> Result<()> {
    // A wrong marker must not cost a whole run.
    documents(&empty_blocks())?;
    let launcher = Launcher::new(options.programs()?, None)?;
    let scale = if options.quick { &QUICK } else { &FULL };
    let mut conditions = conditions::describe(&launcher, &scale.effort)?;
    if options.quick {
        conditions = format!("{}\n{conditions}", summary::TRIAL);
    }
    println!("{conditions}");
    let mut blocks = Blocks::from([("conditions", conditions)]);
    let mut tables = summary::Tables::new();
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    for part in parts {
        let began = Instant::now();
        let measured = part.measure(&launcher, scale).with_context(|| format!("{part:?}"))?;
        println!("{part:?}, in {:.0?}:\n", began.elapsed());
        for (&name, table) in part.tables().iter().zip(measured) {
            println!("{table}");
            blocks.insert(name, table.to_string());
            tables.insert(name, table);
        }
    }
    if !options.parts.is_empty() {
        return Ok(());
    }
    let mut figures = summary::table(&tables)?.to_string();
    if options.quick {
        figures = format!("{}\n{figures}", summary::TRIAL);
    }
    blocks.insert("summary", figures);
    let mut files = documents(&blocks)?;
    files.push((CHART, chart::draw(&summary::panels(&tables)?)));
    write(options.out.as_deref().unwrap_or(workspace::root()), &files)
}

fn empty_blocks() -> Blocks {
    let tables = Part::value_variants().iter().flat_map(|part| part.tables()).copied();
    tables.chain(["conditions", "summary"]).map(|name| (name, String::new())).collect()
}

/// The paths and texts of the repository's page and README, with these blocks.
fn documents(blocks: &Blocks) -> Result<Vec<(&'static str, String)>> {
    let mut of_page = blocks.clone();
    let of_readme = Blocks::from_iter(of_page.remove_entry("summary"));
    let mut files = Vec::new();
    for (path, blocks) in [(PAGE, of_page), (README, of_readme)] {
        let text = fs::read_to_string(workspace::root().join(path)).with_context(|| format!("can't read {path}"))?;
        files.push((path, document::fill(&text, &blocks).context(path)?));
    }
    Ok(files)
}

fn write(root: &Path, files: &[(&str, String)]) -> Result<()> {
    fs::create_dir_all(root.join("docs")).with_context(|| format!("can't create docs in {}", root.display()))?;
    for (path, text) in files {
        let path = root.join(path);
        fs::write(&path, text).with_context(|| format!("can't write {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_and_the_readme_have_a_marker_for_each_block() {
        documents(&empty_blocks()).unwrap();
    }
}
