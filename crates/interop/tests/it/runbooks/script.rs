//! Draws a runbook. Host 0 is the primary, 1 and 2 are its replicas, and the others are Sentinels or the primaries of other shards.

use std::time::Duration;

use quorate_stdx::Rng;

pub(super) const COPIES: usize = 3;
/// `down-after-milliseconds` and `cluster-node-timeout`. Each runbook brings its primary back before this time, or never.
pub(super) const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);
const NO_FILES: &str = "save \"\"";
const SNAPSHOTS: &str = "save 3600 1";
/// Covers the phases of the timers, and a cache's second attempt to sync.
const TOLERANCE: Duration = Duration::from_secs(6);
/// The wait for absent Sentinels, and for the absent replica of an empty primary.
const SENTINEL_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Strategy {
    Replicas,
    Sentinels,
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Step {
    /// Writes one key at the first primary.
    Write,
    /// Writes one key if any server leads.
    TryWrite,
    Stop(usize),
    Kill(usize),
    Start(usize),
    /// The host falls silent for good.
    Freeze(usize),
    BreakLink(usize),
    MendLink(usize),
    Detach(usize),
    Attach(usize),
    /// The others forget a stopped replica.
    Forget(usize),
    BackUp,
    Flush,
    Restore,
    DeleteDump(usize),
    Pause(Duration),
}

#[derive(Debug)]
pub(super) struct Runbook {
    pub(super) strategy: Strategy,
    pub(super) persistence: &'static str,
    pub(super) steps: Vec<Step>,
}

fn take_any<T>(rng: &mut Rng, items: &mut Vec<T>) -> Option<T> {
    if items.is_empty() { None } else { Some(items.remove(rng.below(items.len() as u64) as usize)) }
}

impl Runbook {
    pub(super) fn draw(seed: u64) -> Runbook {
        let mut rng = Rng::new(seed);
        let strategy = [Strategy::Cluster, Strategy::Sentinels, Strategy::Replicas][(seed % 3) as usize];
        let persistence = ["appendonly yes", SNAPSHOTS, NO_FILES][rng.below(3) as usize];
        let mut runbook = Runbook { strategy, persistence, steps: vec![Step::Write] };
        if persistence == SNAPSHOTS {
            runbook.steps.extend([Step::BackUp, Step::Write]);
        }
        let mut repairs = if rng.below(3) == 0 { runbook.stop_all(&mut rng) } else { runbook.suffer_faults(&mut rng) };
        while let Some(repair) = take_any(&mut rng, &mut repairs) {
            runbook.steps.extend([Step::Pause(Duration::from_millis(rng.below(3) * 500)), repair]);
        }
        runbook
    }

    pub(super) fn host_count(&self) -> usize {
        match self.strategy {
            Strategy::Replicas => COPIES,
            Strategy::Sentinels => COPIES + 3,
            Strategy::Cluster => COPIES + 2,
        }
    }

    /// Stops the copies or all hosts in any order, perhaps to undo a FLUSHALL. Returns the repairs.
    fn stop_all(&mut self, rng: &mut Rng) -> Vec<Step> {
        let restores = self.persistence == SNAPSHOTS && rng.below(2) == 0;
        if restores {
            self.steps.push(Step::Flush);
        }
        let mut running = Vec::from_iter(0..if rng.below(2) == 0 { COPIES } else { self.host_count() });
        let mut repairs = Vec::new();
        while let Some(host) = take_any(rng, &mut running) {
            self.steps.push(if rng.below(4) == 0 { Step::Kill(host) } else { Step::Stop(host) });
            if self.steps.last() == Some(&Step::Stop(0)) && self.persistence != NO_FILES {
                self.steps.extend([Step::Pause(Duration::from_secs(1)), Step::TryWrite]);
            }
            let stays_away = (1..COPIES).contains(&host) && !restores && rng.below(3) == 0;
            if !stays_away {
                repairs.push(Step::Start(host));
            }
        }
        if restores {
            self.steps.extend([Step::Restore, Step::DeleteDump(1), Step::DeleteDump(2)]);
        }
        repairs
    }

    /// The replicas miss writes, and then the primary ends. Returns the repairs.
    fn suffer_faults(&mut self, rng: &mut Rng) -> Vec<Step> {
        let is_manual = self.strategy == Strategy::Replicas;
        let mut repairs = Vec::new();
        for replica in 1..COPIES {
            let (faults, repair) = match rng.below(9) {
                0 => (vec![Step::Stop(replica)], Some(Step::Start(replica))),
                1 => (vec![Step::Kill(replica)], Some(Step::Start(replica))),
                2 => (vec![Step::BreakLink(replica)], Some(Step::MendLink(replica))),
                3 => (vec![Step::Detach(replica)], is_manual.then_some(Step::Attach(replica))),
                4 => (vec![Step::Stop(replica)], None),
                5 => (vec![Step::Stop(replica), Step::Forget(replica)], None),
                6 => (vec![Step::Freeze(replica)], None),
                _ => continue,
            };
            self.steps.extend(faults);
            self.steps.push(Step::Write);
            repairs.extend(repair);
        }
        let shrinks = self.strategy == Strategy::Sentinels && rng.below(5) == 0;
        if shrinks {
            self.steps.extend([Step::Kill(COPIES + 1), Step::Kill(COPIES + 2)]);
        }
        self.steps.extend([Step::Write, Step::Pause(Duration::from_millis(rng.below(1500)))]);
        self.steps.push(if rng.below(2) == 0 { Step::Stop(0) } else { Step::Kill(0) });
        if self.persistence == SNAPSHOTS && rng.below(2) == 0 {
            self.steps.push(Step::Restore);
        }
        if is_manual || shrinks || rng.below(4) > 0 {
            repairs.push(Step::Start(0));
        }
        repairs
    }

    /// The index of the step that takes a host away.
    fn end_of(&self, host: usize) -> Option<usize> {
        self.steps.iter().position(|step| [Step::Stop(host), Step::Kill(host), Step::Freeze(host)].contains(step))
    }

    fn stays_away(&self, host: usize) -> bool {
        self.end_of(host).is_some() && !self.steps.contains(&Step::Start(host))
    }

    /// Whether Quorate plays with the directives that switch early failovers off. A crashed primary and a cache are replaced
    /// before Redis' timeout on purpose, so the loss of their successor is a second failure that Redis doesn't have.
    pub(super) fn forbids_early_failover(&self) -> bool {
        let is_replaced_early = self.steps.contains(&Step::Kill(0)) || self.persistence == NO_FILES;
        let is_lost_successor = |host| self.stays_away(host) && self.end_of(host) > self.end_of(0);
        self.strategy != Strategy::Replicas && is_replaced_early && (1..COPIES).any(is_lost_successor)
    }

    /// Includes the waits in the table of docs/differences-operation.md.
    pub(super) fn tolerance(&self) -> Duration {
        let mut tolerance = TOLERANCE;
        if self.stays_away(COPIES + 2) {
            tolerance += SENTINEL_WAIT;
        }
        let may_be_empty = self.strategy == Strategy::Sentinels && self.persistence == NO_FILES;
        if may_be_empty && (1..COPIES).any(|host| self.stays_away(host)) {
            tolerance += SENTINEL_WAIT;
        }
        tolerance
    }
}
