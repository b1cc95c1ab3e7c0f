//! Progress bars on the terminal, and confirmations.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

const WIDTH: usize = 30;
/// The minimum time between two drawings of a bar.
const REFRESH: Duration = Duration::from_millis(100);

/// The delay before a wait is shown. Most waits are shorter.
const DELAY: Duration = Duration::from_secs(1);

/// A progress bar with an estimate, or a line that names a wait. It appears only if standard error is a terminal.
#[derive(Debug)]
pub struct ProgressBar {
    what: String,
    /// The number of steps; None for a wait of unknown length.
    total: Option<usize>,
    begun: Instant,
    drawn: Option<Instant>,
    is_shown: bool,
}

impl ProgressBar {
    /// A bar for `total` steps.
    pub fn new(what: String, total: usize) -> ProgressBar {
        ProgressBar::of(what, Some(total))
    }

    /// A line for a wait of unknown length.
    pub fn waiting(what: String) -> ProgressBar {
        ProgressBar::of(what, None)
    }

    fn of(what: String, total: Option<usize>) -> ProgressBar {
        ProgressBar { what, total, begun: Instant::now(), drawn: None, is_shown: std::io::stderr().is_terminal() }
    }

    /// Shows that `done` steps are done, with a note, which may be empty.
    pub fn at(&mut self, done: usize, note: &str) {
        let is_last = self.total.is_some_and(|total| done >= total);
        let is_fresh = self.drawn.is_some_and(|drawn| drawn.elapsed() < REFRESH) && !is_last;
        let is_early = self.total.is_none() && self.begun.elapsed() < DELAY;
        if !self.is_shown || is_fresh || is_early {
            return;
        }
        self.drawn = Some(Instant::now());
        let spent = self.begun.elapsed();
        let line = match self.total {
            Some(total) => line(&self.what, done, total, spent, note),
            None => waiting(&self.what, spent, note),
        };
        // Progress is only for display, so a failed write doesn't matter.
        let _ = write!(std::io::stderr(), "\r{}\x1b[K", quorate_stdx::printable::line(&line));
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn line(what: &str, done: usize, total: usize, spent: Duration, note: &str) -> String {
    let part = if total == 0 { 1.0 } else { done as f64 / total as f64 };
    let filled = (part * WIDTH as f64) as usize;
    let bar = "#".repeat(filled) + &".".repeat(WIDTH - filled);
    let left = match done {
        0 => String::new(),
        _ => format!(", {} s left", (spent.as_secs_f64() * (1.0 - part) / part).round()),
    };
    let note = if note.is_empty() { String::new() } else { format!(", {note}") };
    format!("{what} [{bar}] {done}/{total}{left}{note}")
}

fn waiting(what: &str, spent: Duration, note: &str) -> String {
    let note = if note.is_empty() { String::new() } else { format!(": {note}") };
    format!("{what}, for {} s{note}", spent.as_secs())
}

/// Asks whether to go on. False if standard input is no terminal.
pub(crate) fn confirm(question: &str) -> bool {
    if !std::io::stdin().is_terminal() {
        println!("{question} (standard input is no terminal; confirm with --yes)");
        return false;
    }
    print!("{question} (type 'yes' to accept): ");
    let mut answer = String::new();
    std::io::stdout().flush().is_ok() && std::io::stdin().read_line(&mut answer).is_ok() && answer.trim() == "yes"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_tells_how_far_it_is_and_how_long_it_will_take() {
        let shown = line("moving", 25, 100, Duration::from_secs(10), "");
        assert_eq!(shown, format!("moving [{}{}] 25/100, 30 s left", "#".repeat(7), ".".repeat(23)));
        assert!(line("moving", 0, 0, Duration::ZERO, "").ends_with("0/0"));
        assert_eq!(waiting("waiting", Duration::from_secs(3), "2 of 3"), "waiting, for 3 s: 2 of 3");
    }
}
