//! Progress bars on the terminal, the waits that they show, and confirmations.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

const WIDTH: usize = 30;
/// The minimum time between two drawings of a bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before a wait is shown. Most waits are shorter.
const SHOW_WAIT_AFTER: Duration = Duration::from_secs(1);

/// How long to wait for the nodes to reach an expected state. A failover and its gossip end within it.
const STATE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two looks at that state. Each look may ask all nodes.
const STATE_POLL: Duration = Duration::from_millis(50);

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
        let is_fresh = self.drawn.is_some_and(|drawn| drawn.elapsed() < REDRAW_INTERVAL) && !is_last;
        let is_early = self.total.is_none() && self.begun.elapsed() < SHOW_WAIT_AFTER;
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

/// Waits until the function returns true, for at most `limit`. Returns its last answer.
pub(crate) fn await_within(limit: Duration, what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<bool> {
    let mut bar = ProgressBar::waiting(format!("waiting for {what}"));
    while !is_so()? {
        bar.at(0, "");
        if bar.begun.elapsed() > limit {
            return Ok(false);
        }
        std::thread::sleep(STATE_POLL);
    }
    Ok(true)
}

/// Waits until the function returns true.
///
/// # Errors
/// That takes more than a minute, or the function fails.
pub(crate) fn await_that(what: &str, is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let has_come = await_within(STATE_TIMEOUT, what, is_so)?;
    ensure!(has_come, "gave up after {} s of waiting for {what}", STATE_TIMEOUT.as_secs());
    Ok(())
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
