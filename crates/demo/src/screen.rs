//! The output of a demonstration: the timeline, and the current state below it.
//!
//! A terminal shows the state in place, every 100 ms. Other outputs get a line every second.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// The time between two displays of the state, on a terminal (`FRAME_INTERVAL`) and elsewhere (`LINE_INTERVAL`).
const FRAME_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Screen {
    start: Instant,
    is_terminal: bool,
    /// The number of lines of the state that are on the terminal now.
    drawn: usize,
    shown: Option<Instant>,
    timeline: Vec<String>,
}

impl Screen {
    pub(crate) fn new() -> Screen {
        let is_terminal = io::stdout().is_terminal();
        Screen { start: Instant::now(), is_terminal, drawn: 0, shown: None, timeline: Vec::new() }
    }

    /// Adds an event to the timeline.
    pub(crate) fn event(&mut self, text: impl Into<String>) {
        let line = format!("{}  {}", clock(self.start.elapsed()), text.into());
        self.clear();
        println!("{line}");
        self.timeline.push(line);
    }

    /// Whether it is time to show the state again.
    pub(crate) fn is_due(&self) -> bool {
        let period = if self.is_terminal { FRAME_INTERVAL } else { LINE_INTERVAL };
        self.shown.is_none_or(|shown| shown.elapsed() >= period)
    }

    pub(crate) fn state(&mut self, lines: &[String]) {
        self.shown = Some(Instant::now());
        if self.is_terminal {
            self.clear();
            for line in lines {
                println!("  {line}");
            }
            self.drawn = lines.len();
            // If the terminal is gone, the demonstration notices it at its end.
            let _ = io::stdout().flush();
        } else {
            println!("{}  {}", clock(self.start.elapsed()), lines.join(" | "));
        }
    }

    fn clear(&mut self) {
        if self.drawn > 0 {
            print!("\x1b[{}A\x1b[J", self.drawn);
            self.drawn = 0;
        }
    }

    /// Prints the timeline again, without the states in between.
    pub(crate) fn tell(&mut self) {
        self.clear();
        println!("\nTimeline\n{}", self.timeline.join("\n"));
    }
}

fn clock(at: Duration) -> String {
    format!("{:8.3} s", at.as_secs_f64())
}
