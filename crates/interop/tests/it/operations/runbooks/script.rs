//! Draws a runbook. Host 0 is the primary, 1 and 2 are its replicas, and the others are Sentinels or the primaries of other shards.

use std::time::Duration;

use quorate_interop::harness::fault::Fault::{self, Kill, Pause};
use quorate_stdx::Rng;

use self::Step::*;

pub(super) const COPIES: usize = 3;
/// `down-after-milliseconds` and `cluster-node-timeout`. A primary returns well before this time, long after it, or never.
pub(super) const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a runbook that waits for several of them.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const NO_FILES: &str = "save \"\"";
pub(super) const LOG: &str = "appendonly yes";
pub(super) const SNAPSHOTS: &str = "save 3600 1";
/// Covers the phases of the timers, and a cache's second attempt to sync.
pub(super) const TOLERANCE: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Strategy {
    Replicas,
    Sentinels,
    Cluster,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Writes one key at the first primary.
    Write,
    /// Writes one key if any server leads.
    TryWrite,
    /// The same while the primary has the wrong data. The operator's repair may take this key out of service.
    StrayWrite,
    Stop(usize),
    /// No step resumes a paused host.
    Cause(Fault),
    Start(usize),
    BreakLink(usize),
    MendLink(usize),
    Detach(usize),
    Attach(usize),
    /// The others forget a stopped replica.
    Forget(usize),
    Save,
    BackUp,
    Flush,
    /// Takes the snapshot of another system as the backup.
    FetchForeignDump,
    /// Puts the backup in the place of the first primary's snapshot.
    Restore,
    /// The first primary starts with a dump that is cut off, and ends after it has loaded for seconds.
    FailToLoad,
    /// Copies the first primary's whole directory.
    BackUpDirectory,
    /// Puts that copy in the place of the directory.
    RestoreDirectory,
    /// Gives the first primary a new directory, with only its configuration.
    EmptyDirectory,
    /// From now on, the operator expects only the keys of the backup.
    ExpectBackup,
    /// SENTINEL FAILOVER.
    FailOver,
    /// A tool writes the config file of a stopped host from its template.
    Rewrite(usize),
    DeleteDump(usize),
    Wait(Duration),
}

pub(super) fn wait(millis: u64) -> Step {
    Wait(Duration::from_millis(millis))
}

#[derive(Debug)]
pub(super) struct Runbook {
    pub(super) strategy: Strategy,
    pub(super) persistence: &'static str,
    /// Only for [`Strategy::Sentinels`].
    pub(super) sentinels: usize,
    pub(super) failure_timeout: Duration,
    pub(super) steps: Vec<Step>,
}

fn take_any<T>(rng: &mut Rng, items: &mut Vec<T>) -> Option<T> {
    if items.is_empty() { None } else { Some(items.remove(rng.below(items.len() as u64) as usize)) }
}

impl Runbook {
    pub(super) fn new(strategy: Strategy, persistence: &'static str, steps: Vec<Step>) -> Runbook {
        Runbook { strategy, persistence, sentinels: 3, failure_timeout: FAILURE_TIMEOUT, steps }
    }

    pub(super) fn draw(seed: u64) -> Runbook {
        let mut rng = Rng::new(seed);
        let strategy = [Strategy::Cluster, Strategy::Sentinels, Strategy::Replicas][(seed % 3) as usize];
        let persistence = [LOG, SNAPSHOTS, NO_FILES][rng.below(3) as usize];
        let mut runbook = Runbook::new(strategy, persistence, vec![Write]);
        runbook.sentinels = [1, 2, 3, 3][rng.below(4) as usize];
        if seed % 5 >= 3 {
            runbook.repair_mistake(&mut rng);
            return runbook;
        }
        if persistence == SNAPSHOTS {
            match rng.below(3) {
                0 => runbook.steps.push(FetchForeignDump),
                _ if seed % 2 == 1 => runbook.steps.extend([BackUp, BackUpDirectory]),
                _ => runbook.steps.push(BackUp),
            }
            runbook.steps.push(Write);
        }
        let mut repairs = match rng.below(9) {
            0 | 1 if strategy == Strategy::Sentinels && persistence != NO_FILES => runbook.rewrite_files(&mut rng),
            2 if strategy == Strategy::Sentinels => runbook.silence_sentinels(&mut rng),
            3 if persistence != NO_FILES => runbook.start_late(),
            0..5 => runbook.stop_all(&mut rng),
            _ => runbook.suffer_faults(&mut rng),
        };
        while let Some(repair) = take_any(&mut rng, &mut repairs) {
            runbook.steps.extend([wait(rng.below(3) * 500), repair]);
        }
        runbook
    }

    pub(super) fn host_count(&self) -> usize {
        match self.strategy {
            Strategy::Replicas => COPIES,
            Strategy::Sentinels => COPIES + self.sentinels,
            Strategy::Cluster => COPIES + 2,
        }
    }

    /// The primary starts with the wrong data. The operator notices that, and starts it with the right ones.
    fn repair_mistake(&mut self, rng: &mut Rng) {
        let kind = rng.below(5);
        // The first two replace the whole directory. In the others, an append-only file would hide the restored dump.
        if kind >= 2 || self.persistence == NO_FILES {
            self.persistence = SNAPSHOTS;
        }
        let mistake: &[Step] = match kind {
            // A volume is mounted late.
            0 => &[Stop(0), BackUpDirectory, EmptyDirectory],
            // Another directory has a forgotten dump.
            1 => &[FetchForeignDump, Stop(0), BackUpDirectory, EmptyDirectory, Restore],
            // The dump of another system is restored.
            2 => &[FetchForeignDump, Stop(0), BackUpDirectory, Restore],
            // The first restore takes a backup that is too old.
            3 => &[BackUp, Write, Stop(0), BackUpDirectory, Restore],
            // It takes one from after the FLUSHALL that it should undo.
            _ => &[BackUp, Flush, Write, Save, BackUpDirectory, Write, Stop(0), RestoreDirectory],
        };
        self.steps.extend_from_slice(mistake);
        self.steps.push(Start(0));
        for _ in 0..2 {
            self.steps.push(wait(rng.below(3000)));
            if rng.below(3) == 0 {
                self.steps.push(StrayWrite);
            }
        }
        if kind == 4 {
            // After a crash, rule 3 would undo this restore of older data.
            self.steps.extend([Stop(0), Restore, ExpectBackup]);
        } else {
            // Sentinels and clusters replace a killed primary at once, as rule 3 would.
            let is_killed = rng.below(2) == 0 && self.strategy == Strategy::Replicas;
            self.steps.extend([if is_killed { Cause(Kill(0)) } else { Stop(0) }, RestoreDirectory]);
        }
        self.steps.push(Start(0));
    }

    pub(super) fn has_files(&self) -> bool {
        self.persistence != NO_FILES
    }

    /// Stops the copies or all hosts in any order, perhaps to undo a FLUSHALL. Returns the repairs.
    fn stop_all(&mut self, rng: &mut Rng) -> Vec<Step> {
        let restores = self.persistence == SNAPSHOTS && rng.below(4) > 0;
        if restores {
            self.steps.push(Flush);
            self.steps.extend(vec![Write; rng.below(3) as usize]);
        }
        let mut running = Vec::from_iter(0..if rng.below(2) == 0 { COPIES } else { self.host_count() });
        let mut repairs = Vec::new();
        while let Some(host) = take_any(rng, &mut running) {
            self.steps.push(if rng.below(4) == 0 { Cause(Kill(host)) } else { Stop(host) });
            if self.steps.last() == Some(&Stop(0)) && self.persistence != NO_FILES {
                self.steps.extend([wait(1000), TryWrite]);
            }
            let stays_away = (1..COPIES).contains(&host) && !restores && rng.below(3) == 0;
            if !stays_away {
                repairs.push(Start(host));
            }
        }
        if restores {
            let has_copy = self.steps.contains(&BackUpDirectory);
            if !has_copy && rng.below(3) == 0 {
                self.steps.push(EmptyDirectory);
            }
            let restore = if has_copy { RestoreDirectory } else { Restore };
            self.steps.extend([restore, ExpectBackup]);
            // After a crash, no program can tell a restore from a loss.
            if self.steps.contains(&Cause(Kill(0))) || rng.below(4) == 0 {
                self.steps.extend([DeleteDump(1), DeleteDump(2)]);
            }
        }
        repairs
    }

    /// The replicas miss writes, and then the primary ends. Returns the repairs.
    fn suffer_faults(&mut self, rng: &mut Rng) -> Vec<Step> {
        let is_manual = self.strategy == Strategy::Replicas;
        let mut repairs = Vec::new();
        for replica in 1..COPIES {
            let (faults, repair) = match rng.below(9) {
                0 => (vec![Stop(replica)], Some(Start(replica))),
                1 => (vec![Cause(Kill(replica))], Some(Start(replica))),
                2 => (vec![BreakLink(replica)], Some(MendLink(replica))),
                3 => (vec![Detach(replica)], is_manual.then_some(Attach(replica))),
                4 => (vec![Stop(replica)], None),
                5 => (vec![Stop(replica), Forget(replica)], None),
                6 => (vec![Cause(Pause(replica))], None),
                _ => continue,
            };
            self.steps.extend(faults);
            self.steps.push(Write);
            repairs.extend(repair);
        }
        let shrinks = self.strategy == Strategy::Sentinels && rng.below(5) == 0;
        if shrinks {
            self.steps.extend((COPIES + 1..self.host_count()).map(Kill).map(Cause));
        }
        self.steps.extend([Write, wait(rng.below(1500))]);
        let is_clean = rng.below(2) == 0;
        self.steps.push(if is_clean { Stop(0) } else { Cause(Kill(0)) });
        // A crash may leave an old snapshot, but no foreign one.
        let may_restore = is_clean || self.steps.contains(&BackUp);
        if is_manual || shrinks || rng.below(4) > 0 {
            repairs.push(Start(0));
            if self.persistence == SNAPSHOTS && may_restore && rng.below(2) == 0 {
                self.steps.push(Restore);
                if is_clean {
                    self.steps.push(ExpectBackup);
                }
            }
        }
        repairs
    }

    /// A playbook runs again after a failover: first for the servers, and then perhaps for the Sentinels. It leaves no repairs.
    fn rewrite_files(&mut self, rng: &mut Rng) -> Vec<Step> {
        self.steps.extend([FailOver, TryWrite]);
        let groups = [0..COPIES, COPIES..self.host_count()];
        for hosts in &groups[..if rng.below(4) == 0 { 1 } else { 2 }] {
            for host in hosts.clone() {
                self.steps.extend([Stop(host), Rewrite(host)]);
                if host == 0 && rng.below(2) == 0 {
                    self.steps.push(TryWrite);
                }
            }
            self.steps.extend(hosts.clone().map(Start));
            self.steps.push(wait(rng.below(3000)));
        }
        Vec::new()
    }

    /// The hosts of all Sentinels hang, perhaps after the end of a replica, and nobody repairs them.
    fn silence_sentinels(&mut self, rng: &mut Rng) -> Vec<Step> {
        if rng.below(2) == 0 {
            self.steps.extend([Stop(2), wait(2000)]);
        }
        self.steps.extend((COPIES..self.host_count()).map(Pause).map(Cause));
        self.steps.push(wait(1000));
        Vec::new()
    }

    /// All hosts stop, the replicas first, and the primary starts long after the others. Returns that start.
    fn start_late(&mut self) -> Vec<Step> {
        self.failure_timeout = SHORT_TIMEOUT;
        self.steps.extend([Stop(1), Stop(2), Write, Stop(0)]);
        self.steps.extend((COPIES..self.host_count()).map(Stop));
        self.steps.extend((1..self.host_count()).map(Start));
        self.steps.push(Wait(6 * SHORT_TIMEOUT));
        vec![Start(0)]
    }
}
