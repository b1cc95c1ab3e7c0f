//! Plays the runs of a profile, and reports on them. Most of a run is waiting, so a small machine has room for several at once.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

/// How a run has ended.
pub(crate) struct Verdict<R = ()> {
    pub(crate) is_good: bool,
    /// A line, and then the details of a failure.
    pub(crate) text: String,
    /// What the profile needs for its summary.
    pub(crate) result: R,
}

/// How many runs have ended well, and how many there were.
#[derive(Default)]
pub struct Score {
    good: usize,
    all: usize,
}

impl Score {
    /// Prints the program's last line, and returns its exit status.
    pub fn conclude(self) -> ExitCode {
        if self.all > 0 {
            println!("{} of {} runs ended well", self.good, self.all);
        }
        if self.good == self.all { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Plays runs on `jobs` threads, and prints the verdict of each behind its label. A run that could not be played to its end has no
/// result, and counts as failed.
pub(crate) fn play_all<T: Send, R: Send>(
    jobs: usize,
    runs: impl IntoIterator<Item = (String, T)>,
    play: impl Fn(T) -> Result<Verdict<R>, String> + Sync,
) -> (Vec<R>, Score) {
    let results = in_parallel(jobs, runs.into_iter().collect(), |(label, run)| {
        let played = catch_unwind(AssertUnwindSafe(|| play(run))).unwrap_or_else(|_| Err("with a panic".to_owned()));
        let verdict = played.inspect_err(|why| println!("{label}: FAILED {why}"));
        verdict.inspect(|verdict| println!("{label}: {}", verdict.text)).ok()
    });
    let all = results.len();
    let verdicts = Vec::from_iter(results.into_iter().flatten());
    let good = verdicts.iter().filter(|verdict| verdict.is_good).count();
    (verdicts.into_iter().map(|verdict| verdict.result).collect(), Score { good, all })
}

/// Creates the directory for the files that outlast the runs: `chosen`, or else `target/NAME`. Returns its absolute path.
pub(crate) fn directory(chosen: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    let path = chosen.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target").join(name));
    let created = std::fs::create_dir_all(&path).and_then(|()| path.canonicalize());
    created.map_err(|error| format!("{}: {error}", path.display()))
}

/// The name of a topology, a fault or a setting on the command line.
pub(crate) fn name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

/// Reads an option that is a number of seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, std::num::ParseIntError> {
    text.parse().map(Duration::from_secs)
}

/// Calls `work` for all items, on `jobs` threads. The results have the order of the items.
///
/// # Panics
/// If `work` does.
pub fn in_parallel<T: Send, R: Send>(jobs: usize, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let queue = Mutex::new(items.into_iter().enumerate());
    let next = || queue.lock().expect("no thread panics while it takes an item").next();
    let drain = |_| Vec::from_iter(std::iter::from_fn(next).map(|(place, item)| (place, work(item))));
    let mut results = Vec::from_iter(crate::side_by_side(0..jobs.max(1), drain).into_iter().flatten());
    results.sort_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_run_that_panics_fails_alone() {
        let (results, score) = play_all(1, [1, 2, 3].map(|run| (run.to_string(), run)), |run| {
            assert_ne!(run, 2);
            Ok(Verdict { is_good: true, text: String::new(), result: run })
        });
        assert_eq!((results, score.good, score.all), (vec![1, 3], 2, 3));
    }

    #[test]
    fn items_run_at_once_and_keep_their_order() {
        let together = Barrier::new(3);
        let double = |number: u32| {
            together.wait();
            2 * number
        };
        assert_eq!(in_parallel(3, (1..=6).collect(), double), [2, 4, 6, 8, 10, 12]);
    }
}
