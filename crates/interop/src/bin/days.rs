//! `cargo xtask days`: plays operator days, and prints a line for each, the failures, and what was drawn.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use quorate_interop::days::{Builds, Day, Outcome, Restrictions, Setting, draw, play, seed_of_commit, shrink, tally};
use quorate_interop::faults::are_possible;
use quorate_interop::jobs::in_parallel;
use quorate_interop::{Make, binary, is_redis_installed};

/// Draw deployments and the steps of their operators from seeds, play them with real processes, and check what the
/// manual promises. Each process gets a temporary network namespace, which needs root.
#[derive(Parser)]
#[command(name = "cargo xtask days")]
struct Options {
    /// Number of days.
    #[arg(long, default_value_t = 10)]
    days: u64,
    /// Seed of the first day. Each other day has the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Take the first seed from the present commit.
    #[arg(long, conflicts_with = "seed")]
    seed_from_commit: bool,
    /// Play this day instead of drawn ones, such as "sentinel durable,always handover:0,kill:4"; can be repeated.
    #[arg(long, value_name = "DAY", conflicts_with_all = ["days", "seed", "seed_from_commit"])]
    day: Vec<Day>,
    /// Number of days at the same time.
    #[arg(long, default_value_t = 4)]
    jobs: usize,
    /// Binary to test (default: a debug build of this checkout).
    #[arg(long, value_name = "BIN")]
    server: Option<PathBuf>,
    /// Binary of the last release, for days with mixed builds and for upgrades.
    #[arg(long, value_name = "BIN")]
    release: Option<PathBuf>,
    /// Most days to play for shrinking each failed one; 0 shrinks nothing.
    #[arg(long, value_name = "ATTEMPTS", default_value_t = 20)]
    shrink: usize,
    /// Folder for the logs and scripts of failed days (default: target/days).
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
    /// Print the days without playing them.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    restrictions: Restrictions,
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("days: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all days have ended well.
fn run(mut options: Options) -> Result<bool, String> {
    let existing = |path: &PathBuf| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
    let builds = Builds {
        server: existing(&options.server.clone().unwrap_or_else(|| binary().into()))?,
        release: options.release.as_ref().map(existing).transpose()?,
        redis: is_redis_installed().then(|| "redis-server".into()),
        valkey: Make::Valkey.program(),
    };
    let days = choose(&mut options, &builds)?;
    let all: Vec<Day> = days.iter().map(|(_, day)| day.clone()).collect();
    if options.list {
        days.iter().for_each(|(label, day)| println!("{label}: {day}"));
        print!("\n{}", tally(&all));
        return Ok(true);
    }
    if !are_possible() {
        return Ok(false);
    }
    let logs = options.logs.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/days"));
    std::fs::create_dir_all(&logs).map_err(|error| format!("{}: {error}", logs.display()))?;
    let logs = existing(&logs)?;
    let results = in_parallel(options.jobs, days, |(label, day)| {
        let (report, played, is_good) = report(&day, &builds, &logs.join(label.replace(' ', "-")), options.shrink);
        print!("{label}: {day}: {report}");
        (played, is_good)
    });
    let (played, are_good): (Vec<Day>, Vec<bool>) = results.into_iter().unzip();
    let good = are_good.iter().filter(|is_good| **is_good).count();
    print!("\n{}{good} of {} days ended well\n", tally(&played), played.len());
    Ok(good == played.len())
}

/// The days that the options name, each with a label.
fn choose(options: &mut Options, builds: &Builds) -> Result<Vec<(String, Day)>, String> {
    if !options.day.is_empty() {
        return Ok((1..).zip(&options.day).map(|(number, day)| (format!("day {number}"), day.clone())).collect());
    }
    let needs = [
        (&builds.release, &[Setting::SomeReleased, Setting::AllReleased][..], "--release"),
        (&builds.redis, &[Setting::SomeRedis], "redis-server"),
        (&builds.valkey, &[Setting::SomeValkey], "valkey-server"),
    ];
    for (_, settings, what) in needs.into_iter().filter(|need| need.0.is_none()) {
        if settings.iter().any(|setting| options.restrictions.with.contains(setting)) {
            return Err(format!("these days need {what}"));
        }
        println!("days that need {what} are not drawn");
        options.restrictions.without.extend(settings);
    }
    let first = if options.seed_from_commit { seed_of_commit()? } else { options.seed };
    let seeds = first..first.saturating_add(options.days);
    seeds.map(|seed| Ok((format!("seed {seed}"), draw(seed, &options.restrictions)?))).collect()
}

/// Plays a day, and shrinks it if it fails. Returns the report, the part of the day that was played, and whether it has
/// ended well.
fn report(day: &Day, builds: &Builds, folder: &Path, attempts: usize) -> (String, Day, bool) {
    let begun = Instant::now();
    // An earlier run may have left its logs.
    let _ = std::fs::remove_dir_all(folder);
    let outcome = match play(day, builds, folder) {
        Ok(outcome) => outcome,
        Err(why) => return (format!("NOT PLAYED {why}\n"), Day { steps: Vec::new(), ..day.clone() }, false),
    };
    let played = Day { steps: day.steps[..outcome.steps].to_vec(), ..day.clone() };
    let Some(first) = outcome.findings.first().cloned() else {
        let help = if outcome.has_needed_operator { ", with the operator" } else { "" };
        return (format!("ok, {} writes in {} s{help}\n", outcome.writes, begun.elapsed().as_secs()), played, true);
    };
    let mut text = format!("FAILED after {} s\n", begun.elapsed().as_secs());
    outcome.findings.iter().for_each(|finding| text += &format!("  {finding}\n"));
    let steps = first.step.map_or(outcome.steps, |(index, _)| index + 1);
    let mut smallest: (Outcome, PathBuf) = (outcome, folder.to_owned());
    let shrunk = shrink(&Day { steps: day.steps[..steps].to_vec(), ..day.clone() }, attempts, |smaller| {
        let (attempt, kept) = (folder.join("attempt"), folder.join("shrunk"));
        let outcome = play(smaller, builds, &attempt).ok();
        let again = outcome.filter(|outcome| outcome.findings.iter().any(|finding| finding.resembles(&first)));
        // Neither folder has to exist.
        let _ = std::fs::remove_dir_all(if again.is_some() { &kept } else { &attempt });
        again.filter(|_| std::fs::rename(&attempt, &kept).is_ok()).map(|outcome| smallest = (outcome, kept)).is_some()
    });
    let (outcome, folder) = smallest;
    let commands: String = outcome.commands.lines().map(|line| format!("    {line}\n")).collect();
    write!(
        text,
        "  again: cargo xtask days --day '{shrunk}'\n  logs and script: {}/day.sh\n{commands}\n",
        folder.display()
    )
    .expect("strings accept all text");
    (text, played, false)
}
