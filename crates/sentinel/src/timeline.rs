//! The timeline of the last failover, or of the last failure without one, for SENTINEL EXPLAIN.
//!
//! A timeline begins with the first suspicion after a quiet time, and ends when everything is quiet again. It contains the
//! announced events, and between them the observations and decisions, each with the time since the beginning.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_stdx::{Mono, Now, UnixMs};

use crate::timers::{ENDED_TIMELINE_GAP, TIMELINE_GAP};

/// Maximum number of lines in a timeline. Beyond it, the oldest lines except the first are removed.
const LINES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    began: Option<Now>,
    last: Mono,
    /// Whether the failover has ended. Then a new timeline begins after one quiet second.
    has_ended: bool,
    lines: VecDeque<Line>,
}

#[derive(Debug)]
pub(crate) struct Line {
    /// The time since the beginning of the timeline.
    pub(crate) after: Duration,
    pub(crate) text: String,
}

impl Timeline {
    /// Begins a timeline, unless the current one continues.
    pub(crate) fn begin(&mut self, now: Now) {
        let is_over = self.has_ended && now.mono.since(self.last) > ENDED_TIMELINE_GAP;
        if self.began.is_none() || is_over || now.mono.since(self.last) > TIMELINE_GAP {
            *self = Timeline { began: Some(now), last: now.mono, ..Timeline::default() };
        }
    }

    /// Adds an observation or a decision. Begins a timeline if necessary.
    pub(crate) fn note(&mut self, now: Now, line: String) {
        self.begin(now);
        self.tell(now, line);
    }

    /// Adds a line to the current timeline, if there is one.
    pub(crate) fn tell(&mut self, now: Now, line: String) {
        let Some(began) = self.began else { return };
        if self.has_ended && now.mono.since(self.last) > TIMELINE_GAP {
            return;
        }
        if self.lines.len() == LINES_MAX {
            self.lines.remove(1);
        }
        self.last = now.mono;
        self.lines.push_back(Line { after: now.mono.since(began.mono), text: line });
    }

    /// Marks the failover as ended. Lines that follow at once still belong to this timeline.
    pub(crate) fn end(&mut self, now: Now) {
        self.has_ended = true;
        self.last = now.mono;
    }

    /// The time of each step in one line. If a step occurs several times, the first time counts.
    pub(crate) fn summary(&self) -> String {
        const STEPS: [&str; 7] = [
            "+sdown",
            "+odown",
            "+try-failover",
            "+elected-leader",
            "+selected-slave",
            "+promoted-slave",
            "+failover-end",
        ];
        let mut parts = Vec::new();
        for step in STEPS {
            if let Some(line) = self.lines.iter().find(|line| line.text.starts_with(step)) {
                parts.push(format!("{} {} ms", step.trim_start_matches('+'), line.after.as_millis()));
            }
        }
        parts.join(", ")
    }

    /// The time of the beginning, and the lines.
    pub(crate) fn lines(&self) -> Option<(UnixMs, impl Iterator<Item = &Line>)> {
        let began = self.began?;
        Some((began.unix, self.lines.iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono: Mono(seconds * 1_000_000), unix: UnixMs(0) }
    }

    fn lines(timeline: &Timeline) -> Vec<(u64, String)> {
        let told = timeline.lines().map(|(_, lines)| lines.map(|line| (line.after.as_secs(), line.text.clone())));
        told.map(Iterator::collect).unwrap_or_default()
    }

    #[test]
    fn a_timeline_is_told_until_a_quiet_time_and_the_next_replaces_it() {
        let mut timeline = Timeline::default();
        timeline.tell(at(1), "a line without a story".to_owned());
        assert_eq!(lines(&timeline), []);
        timeline.note(at(5), "a".to_owned());
        timeline.tell(at(7), "b".to_owned());
        timeline.end(at(7));
        timeline.tell(at(8), "c".to_owned());
        assert_eq!(lines(&timeline), [(0, "a".to_owned()), (2, "b".to_owned()), (3, "c".to_owned())]);
        timeline.note(at(20), "d".to_owned());
        assert_eq!(lines(&timeline), [(0, "d".to_owned())]);
        for n in 0..1000 {
            timeline.tell(at(21), n.to_string());
        }
        assert_eq!(lines(&timeline).len(), LINES_MAX);
        assert_eq!(lines(&timeline)[0], (0, "d".to_owned()));
        timeline.tell(at(22), "+odown master m".to_owned());
        assert_eq!(timeline.summary(), "odown 2000 ms");
    }
}
