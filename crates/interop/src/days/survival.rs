//! Takes `quorate status` at its word: as soon as it reports health, one machine is cut off, and writes must go on.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::day::Step;
use super::oracles::{Oracle, Violation};
use super::site::{Done, Site, TIMEOUT};
use crate::faults::fault::{Fault, around};

/// The time for the first report of health, and for the writes without the machine.
const LIMIT: Duration = TIMEOUT.saturating_mul(5);

impl Site {
    /// Returns whether `quorate status` has reported health. The step's other oracles find the writes that the cut has lost.
    pub(super) fn judge_survival(&mut self, step: Step) -> Done<bool> {
        self.outlast_interruption()?;
        let hosts: Vec<usize> = self.deployment.nodes.keys().copied().collect();
        let entries = Vec::from_iter(hosts.iter().map(|host| self.deployment.endpoint(*host))).join(" ");
        let begun = Instant::now();
        while self.run_tool(&format!("status {entries}"))?.0 != Some(0) {
            if begun.elapsed() > LIMIT {
                return Ok(false);
            }
            self.sleep(Duration::from_millis(100))?;
        }
        let (mut rng, primaries) =
            (Rng::new(u64::from(step.pick) << 8 | step.action as u64), self.deployment.primaries());
        let victims = if rng.below(3) == 0 || primaries.is_empty() { &hosts } else { &primaries };
        let host = victims[rng.below(victims.len() as u64) as usize];
        let cut = Fault::Cut(around(&[host], self.deployment.client_host()));
        cut.cause(&mut self.deployment)?;
        let served =
            self.wait_for(LIMIT, &format!("writes go on without host {host}, as status has promised"), Site::probe);
        cut.undo(&mut self.deployment)?;
        self.violations.extend(served.err().map(|violation| Violation { oracle: Oracle::Survival, ..violation }));
        Ok(true)
    }
}
