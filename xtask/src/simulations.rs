//! `cargo xtask sim`: plays the simulations of `tests/simulations.toml`.
//!
//! A simulation is a unit test that takes its seeds from `quorate_stdx::seeds`. CI plays the fixed seeds of each, and some more that
//! follow from the commit. So each commit tries new seeds, and a second run of it gives the same result.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::ci::build;
use crate::ci::tally::Tally;
use crate::git::git;
use crate::workspace::{self, output};

pub(crate) const TABLE: &str = "tests/simulations.toml";
/// The seeds of commits begin here, above those that `cargo xtask long` plays.
const FRESH: u64 = 1 << 32;

/// Play simulations with the seeds of CI or with others, or print the trace of one seed
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Play only the simulations with this text in their name, such as world:: (default: all)
    #[arg(default_value = "", hide_default_value = true)]
    name: String,
    /// Play this many seeds instead of those of CI
    #[arg(long)]
    seeds: Option<u64>,
    /// The first of these seeds
    #[arg(long, default_value_t = 0, requires = "seeds")]
    first: u64,
    /// Print every event of this seed
    #[arg(long, value_name = "SEED", conflicts_with = "seeds")]
    trace: Option<u64>,
}

/// The numbers of seeds of a simulation. The table explains them.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seeds {
    fixed: u64,
    fresh: u64,
    pub(crate) long: u64,
}

pub(crate) struct Simulation {
    /// The folder of its package below `crates/`.
    pub(crate) folder: String,
    /// The name of its test, without the modules.
    pub(crate) test: String,
    pub(crate) seeds: Seeds,
}

pub(crate) fn parse(text: &str) -> Result<Vec<Simulation>> {
    let table: BTreeMap<String, BTreeMap<String, Seeds>> = toml::from_str(text)?;
    let rows = table.into_iter().flat_map(|(folder, tests)| {
        tests.into_iter().map(move |(test, seeds)| Simulation { folder: folder.clone(), test, seeds })
    });
    Ok(rows.collect())
}

pub(crate) fn all() -> Result<Vec<Simulation>> {
    parse(&fs::read_to_string(workspace::root().join(TABLE))?).with_context(|| format!("can't read {TABLE}"))
}

/// The name of the package in a folder of `crates/`.
pub(crate) fn package(folder: &str) -> String {
    if folder == "server" { "quorate".to_owned() } else { format!("quorate-{folder}") }
}

/// The tests of all simulations, as a filterset of nextest.
pub(crate) fn filterset() -> Result<String> {
    let one = |one: &Simulation| format!("(binary_id(={}) & test(/(^|::){}$/))", package(&one.folder), one.test);
    Ok(format!("({})", all()?.iter().map(one).collect::<Vec<_>>().join(" | ")))
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let mut chosen = all()?;
    let exists = chosen.iter().any(|one| one.name() == options.name);
    chosen.retain(|one| if exists { one.name() == options.name } else { one.name().contains(&options.name) });
    ensure!(!chosen.is_empty(), "{TABLE} has no simulation with {:?} in its name", options.name);
    let mut tally = Tally::default();
    let first = first_of_commit()?;
    for one in &chosen {
        let built = build::build_of(&package(&one.folder))?;
        if let Some(seed) = options.trace {
            tally.add(Tally::of(
                &one.name(),
                one.command(&built)?.env("SIM_TRACE", seed.to_string()).status()?.success(),
            ));
            continue;
        }
        let given = options.seeds.map(|count| options.first..options.first.saturating_add(count));
        tally.add(one.play(&built, &given.map_or_else(|| one.ranges(first).to_vec(), |range| vec![range]))?);
    }
    Ok(tally.conclude())
}

/// The step of CI.
pub(crate) fn play_for_commit() -> Result<Tally> {
    let built = build::build(build::EVERYTHING)?.unit_tests;
    let first = first_of_commit()?;
    all()?.iter().map(|one| one.play(&built, &one.ranges(first))).sum()
}

fn first_of_commit() -> Result<u64> {
    Ok(FRESH + u64::from_str_radix(&git(&["rev-parse", "HEAD"])?[..8], 16)?)
}

impl Simulation {
    pub(crate) fn name(&self) -> String {
        format!("{}::{}", self.folder, self.test)
    }

    fn ranges(&self, first_of_commit: u64) -> [Range<u64>; 2] {
        [0..self.seeds.fixed, first_of_commit..first_of_commit + self.seeds.fresh]
    }

    /// The command that runs exactly its test.
    fn command(&self, built: &[(PathBuf, PathBuf)]) -> Result<Command> {
        let found = built.iter().find(|(folder, _)| folder.ends_with(&self.folder));
        let (folder, program) = found.with_context(|| format!("{} has no unit tests", self.folder))?;
        let listed = output(Command::new(program).args(["--list", &self.test]))?;
        let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        let tests: Vec<&str> = tests.filter(|test| test.rsplit("::").next() == Some(&self.test)).collect();
        ensure!(!tests.is_empty(), "there is no test {}", self.name());
        let mut command = Command::new(program);
        command.current_dir(folder).env_remove("SIM_TRACE").args(["--exact", "--nocapture"]).args(tests);
        Ok(command)
    }

    fn play(&self, built: &[(PathBuf, PathBuf)], ranges: &[Range<u64>]) -> Result<Tally> {
        let name = self.name();
        let start = Instant::now();
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            let first = range.start;
            let count = range.end - range.start;
            let mut command = self.command(built)?;
            let ended = command.env("SIM_SEED", first.to_string()).env("SIM_SEEDS", count.to_string()).output()?;
            if !ended.status.success() {
                print!("{}", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()));
                return Ok(Tally::of(&format!("cargo xtask sim {name} --first {first} --seeds {count}"), false));
            }
        }
        println!("{:>6.1} s  {name} {ranges:?}", start.elapsed().as_secs_f64());
        Ok(Tally::of(&name, true))
    }
}
