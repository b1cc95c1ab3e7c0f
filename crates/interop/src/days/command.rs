//! Chooses and plays the days of a command line. Prints a line for each, the failures, and what was drawn.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::draw::tally;
use super::shrink::shrink;
use super::{Builds, Census, Day, Outcome, Restrictions, Setting, draw, play, seed_of_commit};
use crate::harness::are_possible;
use crate::harness::runs::{Score, Verdict, directory, play_all};
use crate::{Make, binary};

/// Draw deployments and the steps of their operators from seeds, play them with real processes, and check what the
/// manual promises. Each process gets a temporary network namespace, which needs root.
#[derive(clap::Args)]
pub struct Options {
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
    /// Directory for the logs and scripts of failed days (default: target/days).
    #[arg(long, value_name = "DIRECTORY")]
    logs: Option<PathBuf>,
    /// Print the days without playing them.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    restrictions: Restrictions,
}

impl Options {
    /// # Errors
    /// A program or a privilege is missing, or no day fits the options.
    pub fn run(mut self) -> Result<Score, String> {
        let existing = |path: &PathBuf| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
        let builds = Builds {
            server: existing(&self.server.clone().unwrap_or_else(|| binary().into()))?,
            release: self.release.as_ref().map(existing).transpose()?,
        };
        let days = self.choose()?;
        if self.list {
            for (label, day) in &days {
                println!("{label}: {day}");
            }
            print!("\n{}", tally(&Vec::from_iter(days.into_iter().map(|(_, day)| day))));
            return Ok(Score::default());
        }
        if !are_possible() {
            return Err("days need network namespaces".to_owned());
        }
        let logs = directory(self.logs, "days")?;
        let runs =
            days.into_iter().map(|(label, day)| (format!("{label}: {day}"), (day, logs.join(label.replace(' ', "-")))));
        let (results, score) =
            play_all(self.jobs, runs, |(day, directory)| report(&day, &builds, &directory, self.shrink));
        let mut played = Vec::new();
        let mut census = Census::default();
        for (day, watched) in results {
            played.push(day);
            census.add(watched);
        }
        print!("\n{}", tally(&played));
        if played.iter().any(|day| day.settings.contains(&Setting::Prometheus)) {
            print!("{census}");
        }
        Ok(score)
    }

    /// The days that the options name, each with a label.
    fn choose(&mut self) -> Result<Vec<(String, Day)>, String> {
        if !self.day.is_empty() {
            return Ok((1..).zip(&self.day).map(|(number, day)| (format!("day {number}"), day.clone())).collect());
        }
        let needs = [
            (self.release.clone(), &[Setting::SomeReleased, Setting::AllReleased][..], "--release"),
            (Make::Redis.program(), &[Setting::SomeRedis], "redis-server"),
            (Make::Valkey.program(), &[Setting::SomeValkey], "valkey-server"),
        ];
        for (_, settings, what) in needs.into_iter().filter(|need| need.0.is_none()) {
            if settings.iter().any(|setting| self.restrictions.with.contains(setting)) {
                return Err(format!("these days need {what}"));
            }
            println!("days that need {what} are not drawn");
            self.restrictions.without.extend(settings);
        }
        let first = if self.seed_from_commit { seed_of_commit()? } else { self.seed };
        let seeds = first..first.saturating_add(self.days);
        seeds.map(|seed| Ok((format!("seed {seed}"), draw(seed, &self.restrictions)?))).collect()
    }
}

/// Plays a day, and shrinks it if it fails. The result is the part of the day that was played, with its census.
fn report(day: &Day, builds: &Builds, directory: &Path, attempts: usize) -> Result<Verdict<(Day, Census)>, String> {
    let begun = Instant::now();
    // An earlier run may have left its logs.
    let _ = std::fs::remove_dir_all(directory);
    let outcome = play(day, builds, directory)?;
    let played = Day { steps: day.steps[..outcome.steps].to_vec(), ..day.clone() };
    let result = (played, outcome.census.clone());
    let Some(first) = outcome.findings.first().cloned() else {
        let help = if outcome.has_needed_operator { ", with the operator" } else { "" };
        let text = format!("ok, {} writes in {} s{help}", outcome.writes, begun.elapsed().as_secs());
        return Ok(Verdict { is_good: true, text, result });
    };
    let mut text = format!("FAILED after {} s\n", begun.elapsed().as_secs());
    for finding in &outcome.findings {
        text += &format!("  {finding}\n");
    }
    let steps = first.step.map_or(outcome.steps, |(index, _)| index + 1);
    let mut smallest: (Outcome, PathBuf) = (outcome, directory.to_owned());
    let shrunk = shrink(&Day { steps: day.steps[..steps].to_vec(), ..day.clone() }, attempts, |smaller| {
        let attempt = directory.join("attempt");
        let kept = directory.join("shrunk");
        let outcome = play(smaller, builds, &attempt).ok();
        let again = outcome.filter(|outcome| outcome.findings.iter().any(|finding| finding.resembles(&first)));
        // Neither directory has to exist.
        let _ = std::fs::remove_dir_all(if again.is_some() { &kept } else { &attempt });
        again.filter(|_| std::fs::rename(&attempt, &kept).is_ok()).map(|outcome| smallest = (outcome, kept)).is_some()
    });
    let (outcome, directory) = smallest;
    text += &format!("  again: cargo xtask days --day '{shrunk}'\n  logs and script: {}/day.sh\n", directory.display());
    for line in outcome.commands.lines() {
        text += &format!("    {line}\n");
    }
    Ok(Verdict { is_good: false, text, result })
}
