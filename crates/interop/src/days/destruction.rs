//! Destroys one machine with its disk, at a drawn moment of a step.
//!
//! The machine stays away until the step's own fault has ended and the others take writes. So these must have all acknowledged writes.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::day::{Action, Step};
use super::shared_faults::write;
use super::site::{Done, Site};
use crate::drawing::one_of;

/// `hosts` are the nodes of one machine.
pub(super) enum Destruction {
    None,
    Due { hosts: Vec<usize>, at: Instant },
    Done { hosts: Vec<usize> },
}

impl Site {
    /// Draws a machine and a moment within `span`, if the step destroys one. A step that ends earlier destroys it at its end.
    pub(super) fn schedule_destruction(&mut self, step: Step, span: Duration) -> Done {
        if !step.destroys() {
            return Ok(());
        }
        let mut rng = Rng::new(u64::from(step.pick) << 24 | step.action as u64);
        let mut hosts = self.deployment.all();
        let victim = match step.action {
            Action::Destroy => self.target(step, true)?,
            _ if rng.below(2) == 0 => self.primary(step)?,
            _ => one_of(&mut rng, &hosts),
        };
        let lan = self.deployment.lan();
        hosts.retain(|host| lan.machine(*host) == lan.machine(victim));
        let at = Instant::now() + span * rng.below(100) as u32 / 100;
        self.destruction = Destruction::Due { hosts, at };
        Ok(())
    }

    pub(super) fn destroy_if_due(&mut self) {
        if matches!(self.destruction, Destruction::Due { at, .. } if Instant::now() >= at) {
            self.destroy_now();
        }
    }

    /// Does nothing unless a destruction is scheduled.
    pub(super) fn destroy_now(&mut self) {
        if let Destruction::Due { hosts, .. } = &self.destruction {
            self.deployment.destroy(hosts);
            self.destruction = Destruction::Done { hosts: hosts.clone() };
            // The table in an old directory would name a node that is gone.
            self.old_directories.clear();
        }
    }

    pub(super) fn destroyed(&self) -> &[usize] {
        match &self.destruction {
            Destruction::Done { hosts } => hosts,
            _ => &[],
        }
    }

    pub(super) fn survivors(&self) -> Vec<usize> {
        self.deployment.servers().into_iter().filter(|host| !self.destroyed().contains(host)).collect()
    }

    /// hosts.md: a host that has lost its disk only has to be started.
    pub(super) fn replace_destroyed(&mut self) -> Done {
        self.destroy_now();
        let hosts = self.destroyed().to_vec();
        let goal = format!("writes go on without the destroyed hosts {hosts:?}");
        self.note("sleep 3");
        self.wait(&goal, |site| site.check_plain_ports(&site.survivors(), write))?;
        self.destruction = Destruction::None;
        self.deployment.reconnect(&hosts);
        self.start(&hosts)
    }
}
