//! Takes `quorate status` at its word: as soon as it reports health, one machine is cut off, and writes must go on.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::day::Step;
use super::oracles::{Oracle, Violation};
use super::site::{Done, NODE_TIMEOUT, Site};
use crate::drawing::one_of;

/// The time for the first report of health, and for the writes without the machine.
const SURVIVAL_MAX: Duration = NODE_TIMEOUT.saturating_mul(5);

impl Site {
    /// Returns whether `quorate status` has reported health. The step's other oracles find the writes that the cut has lost.
    pub(super) fn judge_survival(&mut self, step: Step) -> Done<bool> {
        self.outlast_interruption()?;
        let hosts = self.deployment.all();
        let begun = Instant::now();
        while self.status_code()? != Some(0) {
            if begun.elapsed() > SURVIVAL_MAX {
                return Ok(false);
            }
            self.sleep(Duration::from_millis(100))?;
        }
        let mut rng = Rng::new(u64::from(step.pick) << 8 | step.action as u64);
        let primaries = self.deployment.primaries();
        let victims = if rng.below(3) == 0 || primaries.is_empty() { &hosts } else { &primaries };
        let host = one_of(&mut rng, victims);
        let isolation = self.deployment.isolation(host);
        self.deployment.cause(&isolation);
        let promise = format!("writes go on without host {host}, as status has promised");
        let served = self.wait_for(SURVIVAL_MAX, &promise, Site::probe);
        self.deployment.mend();
        self.violations.extend(served.err().map(|violation| Violation { oracle: Oracle::Survival, ..violation }));
        Ok(true)
    }
}
