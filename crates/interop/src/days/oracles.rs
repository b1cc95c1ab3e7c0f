//! Judges what was observed during a day. Each function returns the violation, if there is one.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::dataset::CACHE_BYTES;
use super::model::{Loss, Promise};
use crate::writers::ledger::{Notice, Write};

/// Limits for one process, far above the needs of a day's data and clients.
const MEMORY_MAX: u64 = 400 << 20;
const DESCRIPTORS_MAX: usize = 250;
/// Bytes that a process may log at its start.
const LOG_MAX_AT_START: u64 = 100_000;
/// Bytes that it may log in each further second.
const LOG_MAX_PER_SECOND: u64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Oracle {
    /// Nothing is lost that the manual promises to keep.
    Loss,
    /// After each step, the deployment accepts writes and has its replicas again.
    Healing,
    /// Clients don't notice planned steps.
    Disturbance,
    /// All copies end equal.
    Copies,
    /// `quorate status` tells the truth.
    Status,
    /// The shipped rules page while `quorate status` says down, and not while it says healthy.
    Alerts,
    /// `quorate events` has each failover and each restart, and no other.
    Events,
    /// While `quorate status` reports health, writes go on without any one machine.
    Survival,
    /// During a shared or partial fault, a store serves the requests that the fault leaves possible.
    Service,
    /// Shared slowness changes no role and no sync set, and a restart needs no full sync.
    Stability,
    /// No process crashes, and none grows without bounds.
    Process,
    /// A cache evicts only what its writes need, and `maxmemory` bounds its resident memory.
    Cache,
    /// The backup is intact, and its restore equals the deployment.
    Backup,
    /// The standby equals the deployment and refuses writes, also after a switch.
    Standby,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub oracle: Oracle,
    pub text: String,
}

/// A command that fails, or a condition that never holds, keeps the deployment from healing.
impl From<String> for Violation {
    fn from(text: String) -> Violation {
        Violation { oracle: Oracle::Healing, text }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", format!("{:?}", self.oracle).to_lowercase(), self.text)
    }
}

fn violated(oracle: Oracle, text: String) -> Option<Violation> {
    Some(Violation { oracle, text })
}

/// Judges the writes that are missing after a step that has `begun` at this time, and the changed keys of the dataset.
pub(super) fn loss(promise: Promise, begun: Instant, missing: &[Write], changed: &[String]) -> Option<Violation> {
    let is_promised = |write: &&Write| match promise.loss {
        Loss::Nothing => write.is_acknowledged || promise.is_durable,
        Loss::Recent => write.is_acknowledged && write.at < begun,
        Loss::Everything => false,
    };
    let (acknowledged, seen): (Vec<&Write>, Vec<&Write>) =
        missing.iter().filter(is_promised).partition(|write| write.is_acknowledged);
    let earlier = acknowledged.iter().filter(|write| write.at < begun).count();
    match (acknowledged.len(), seen.len(), changed.first().filter(|_| promise.loss < Loss::Everything)) {
        (0, 0, None) => None,
        (0, 0, Some(first)) => {
            violated(Oracle::Loss, format!("{} items of the dataset differ: {first}", changed.len()))
        }
        (0, seen, _) => violated(Oracle::Loss, format!("{seen} writes that a reader or subscriber has seen are lost")),
        (all, ..) => violated(
            Oracle::Loss,
            format!("{all} acknowledged writes are lost, {earlier} of them from before the step"),
        ),
    }
}

/// Whether a read of the dataset has its earlier reply. MIGRATE sends the time that a key has left, so the moment at which
/// it expires may shift by the duration of a request.
pub(super) fn is_same(read: &Reply, earlier: &Reply) -> bool {
    const UNIX_MS_MIN: i64 = 1_000_000_000_000;
    match (read, earlier) {
        (Reply::Int(read), Reply::Int(earlier)) if *earlier >= UNIX_MS_MIN => read.abs_diff(*earlier) < 5000,
        _ => read == earlier,
    }
}

/// Judges what clients have noticed during a step, and how often.
pub(super) fn disturbance(promise: Promise, notices: &BTreeMap<Notice, usize>) -> Option<Violation> {
    // maintenance.md: an old primary that doesn't relay a client answers its reads as a replica.
    let may_be_stale = promise.may_refuse && !promise.is_durable;
    if let Some(count) = notices.get(&Notice::StaleRead).filter(|_| promise.loss == Loss::Nothing && !may_be_stale) {
        return violated(Oracle::Loss, format!("{count} reads lacked a write that was acknowledged before"));
    }
    if let Some(count) = notices.get(&Notice::LostJob).filter(|_| promise.is_unnoticed) {
        return violated(Oracle::Loss, format!("{count} jobs were popped, but did not reach their workers"));
    }
    let is_allowed = |notice: &Notice| match notice {
        Notice::HalfTransaction => false,
        _ if !promise.is_unnoticed => true,
        Notice::ClosedConnection => promise.may_close_connections,
        Notice::Error(text) => promise.may_refuse && ["READONLY", "UNBLOCKED"].iter().any(|code| text.contains(code)),
        Notice::IncompleteScan => promise.may_break_scans,
        Notice::StaleRead => may_be_stale,
        Notice::Timeout | Notice::Unsent | Notice::LostJob => false,
    };
    let seen = notices.iter().filter(|(notice, _)| !is_allowed(notice));
    let seen: Vec<String> = seen.take(4).map(|(notice, count)| format!("{count} × {notice:?}")).collect();
    violated(Oracle::Disturbance, format!("clients saw {}", seen.join(", "))).filter(|_| !seen.is_empty())
}

/// An event that leaves a shard with fewer copies for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Upheaval {
    Failover,
    /// A server that was outside of the sync set is a member again.
    Readmission,
    FullSync,
}

impl Upheaval {
    /// Logs outlast a restart, and counters don't.
    pub(super) fn log_line(self) -> &'static str {
        match self {
            Upheaval::Failover => "Failover election won",
            Upheaval::Readmission => "is in the sync set from now on",
            Upheaval::FullSync => "Full resync from master",
        }
    }
}

/// What a server holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Copy {
    pub(super) host: usize,
    pub(super) digest: String,
    pub(super) libraries: usize,
    /// The times at which some keys expire.
    pub(super) expiries: Vec<i64>,
}

/// Compares the servers of each shard with the first, and the functions of all servers.
pub(super) fn copies(shards: &[Vec<Copy>]) -> Option<Violation> {
    let libraries = shards.iter().flatten().map(|copy| copy.libraries).max();
    shards.iter().flat_map(|shard| shard.iter().map(move |copy| (&shard[0], copy))).find_map(|(first, copy)| {
        let differences = [
            (copy.digest != first.digest, "keys"),
            (copy.expiries != first.expiries, "expiries"),
            (Some(copy.libraries) != libraries, "functions"),
        ];
        let (_, what) = differences.into_iter().find(|difference| difference.0)?;
        violated(Oracle::Copies, format!("the server on host {} has other {what} than its peers", copy.host))
    })
}

/// The state of a deployment, as the other oracles see it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Truth<'a> {
    Healthy,
    /// With the flaw.
    Broken(&'a str),
    /// A process is dead. It has this address and this name.
    Lacks([&'a str; 2]),
}

/// Judges the exit status of `quorate status`, and the problems that it lists.
pub(super) fn status(truth: Truth<'_>, code: Option<i32>, problems: &[String]) -> Option<Violation> {
    let names = |dead: [&str; 2]| problems.iter().any(|problem| dead.iter().any(|name| problem.contains(name)));
    let text = match (truth, code) {
        (Truth::Healthy, Some(0)) => return None,
        (Truth::Healthy, _) => format!("the deployment works, but status reports {problems:?}"),
        (Truth::Broken(flaw), Some(0)) => format!("status reports health, but {flaw}"),
        (Truth::Lacks([dead, _]), Some(0)) => format!("status reports health, but {dead} is dead"),
        _ if problems.is_empty() => "status reports no health, and no reason".to_owned(),
        (Truth::Lacks(dead), _) if !names(dead) => format!("status does not name the dead {}: {problems:?}", dead[0]),
        _ => return None,
    };
    violated(Oracle::Status, text)
}

/// What a process uses.
#[derive(Debug, Clone, Default)]
pub(super) struct Usage {
    /// The peak of resident memory in bytes, without the pages of files.
    pub(super) memory: u64,
    pub(super) descriptors: usize,
    /// All that the host's processes have printed during the day.
    pub(super) log: String,
}

/// Judges a process after this much of the day.
pub(super) fn process(name: &str, usage: &Usage, age: Duration) -> Option<Violation> {
    let text = match usage.log.lines().find(|line| line.contains("panicked at")) {
        Some(line) => format!("has a panic in its log: {line}"),
        None if usage.memory > MEMORY_MAX => format!("uses {} MiB", usage.memory >> 20),
        None if usage.descriptors > DESCRIPTORS_MAX => format!("has {} descriptors", usage.descriptors),
        None if usage.log.len() as u64 > LOG_MAX_AT_START + LOG_MAX_PER_SECOND * age.as_secs() => {
            format!("has logged {} bytes in {} s", usage.log.len(), age.as_secs())
        }
        None => return None,
    };
    violated(Oracle::Process, format!("{name} {text}"))
}

/// Judges the peak of a server's resident memory, in bytes, in a day with a cache.
pub(super) fn resident(host: usize, memory: u64) -> Option<Violation> {
    let factor = memory as f64 / CACHE_BYTES as f64;
    violated(Oracle::Cache, format!("the resident memory on host {host} has reached {factor:.2} × maxmemory"))
        .filter(|_| factor >= 1.3)
}

/// Judges the bytes of data in a cache that was full. They stay the same if each write evicts as much as it adds.
pub(super) fn evictions(data: u64, evicted_keys: u64) -> Option<Violation> {
    // The backlog and the buffers take about a fifth of a full cache.
    let percent = data * 100 / CACHE_BYTES;
    violated(Oracle::Cache, format!("the data fill only {percent} % of maxmemory, after {evicted_keys} evictions"))
        .filter(|_| percent < 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: Promise = Promise {
        loss: Loss::Nothing,
        is_durable: false,
        is_unnoticed: true,
        may_close_connections: false,
        may_refuse: false,
        may_break_scans: false,
    };

    fn oracle(violation: Option<Violation>) -> Option<Oracle> {
        violation.map(|violation| violation.oracle)
    }

    #[test]
    fn a_missing_write_is_a_violation_exactly_if_it_was_promised() {
        let early = Instant::now();
        let begun = early + Duration::from_secs(1);
        let late = early + Duration::from_secs(2);
        let fails = |loss_allowed, is_durable, at, is_acknowledged| {
            let promise = Promise { loss: loss_allowed, is_durable, ..STRICT };
            loss(promise, begun, &[Write { number: 1, sent: None, at, is_acknowledged }], &[]).is_some()
        };
        assert!(fails(Loss::Nothing, false, late, true) && fails(Loss::Recent, false, early, true));
        assert!(!fails(Loss::Recent, false, late, true) && !fails(Loss::Everything, false, early, true));
        assert!(fails(Loss::Nothing, true, late, false) && !fails(Loss::Nothing, false, late, false));
        let changed = ["GET k".to_owned()];
        assert_eq!(oracle(loss(Promise { loss: Loss::Recent, ..STRICT }, begun, &[], &changed)), Some(Oracle::Loss));
        assert_eq!(loss(Promise { loss: Loss::Everything, ..STRICT }, begun, &[], &changed), None);
    }

    #[test]
    fn only_the_time_of_an_expiry_may_shift_and_only_a_little() {
        let same = |read, earlier| is_same(&Reply::Int(read), &Reply::Int(earlier));
        let time = 1_800_000_000_000;
        assert!(same(time + 20, time) && same(300, 300));
        assert!(!same(time + 60_000, time) && !same(-1, time) && !same(299, 300));
    }

    #[test]
    fn clients_may_notice_only_what_the_promise_allows() {
        let judge = |promise, notice| oracle(disturbance(promise, &BTreeMap::from([(notice, 1)])));
        let error = |text: &str| Notice::Error(text.to_owned());
        let lenient = Promise { may_close_connections: true, may_refuse: true, ..STRICT };
        let accident = Promise { is_unnoticed: false, loss: Loss::Recent, ..STRICT };
        for notice in [Notice::ClosedConnection, error("READONLY no")] {
            assert_eq!((judge(STRICT, notice.clone()), judge(lenient, notice)), (Some(Oracle::Disturbance), None));
        }
        for notice in [Notice::Timeout, Notice::IncompleteScan, error("UNCOMMITTED")] {
            assert_eq!((judge(lenient, notice.clone()), judge(accident, notice)), (Some(Oracle::Disturbance), None));
        }
        assert_eq!(judge(accident, Notice::HalfTransaction), Some(Oracle::Disturbance));
        assert_eq!((judge(STRICT, Notice::StaleRead), judge(accident, Notice::StaleRead)), (Some(Oracle::Loss), None));
        assert_eq!((judge(lenient, Notice::LostJob), judge(accident, Notice::LostJob)), (Some(Oracle::Loss), None));
    }

    #[test]
    fn copies_differ_by_keys_expiries_or_functions() {
        let copy = |digest: &str| Copy { host: 0, digest: digest.to_owned(), libraries: 1, expiries: vec![7] };
        let judge = |replica| copies(&[vec![copy("a"), replica], vec![copy("b")]]).map(|violation| violation.text);
        assert_eq!(judge(copy("a")), None);
        assert!(judge(copy("c")).unwrap().contains("keys"));
        assert!(judge(Copy { expiries: vec![8], ..copy("a") }).unwrap().contains("expiries"));
        assert!(
            copies(&[vec![copy("a")], vec![Copy { libraries: 0, ..copy("b") }]]).unwrap().text.contains("functions")
        );
    }

    #[test]
    fn status_must_agree_with_the_truth_and_give_a_reason() {
        let dead = Truth::Lacks(["10.0.0.1:6379", "n0.test"]);
        let problem = ["n0.test:6379 does not answer".to_owned()];
        assert_eq!((status(Truth::Healthy, Some(0), &[]), status(dead, Some(1), &problem)), (None, None));
        assert_eq!(status(Truth::Broken("no link"), Some(2), &problem), None);
        for wrong in [
            status(Truth::Healthy, Some(1), &problem),
            status(Truth::Broken("no link"), Some(0), &[]),
            status(Truth::Broken("no link"), Some(1), &[]),
            status(dead, Some(0), &[]),
            status(dead, Some(1), &["something is missing".to_owned()]),
        ] {
            assert_eq!(oracle(wrong), Some(Oracle::Status));
        }
    }

    #[test]
    fn a_cache_must_stay_full_and_near_its_limit() {
        let part = |percent: u64| CACHE_BYTES * percent / 100;
        assert_eq!((resident(0, part(129)), evictions(part(75), 5000)), (None, None));
        assert_eq!([resident(0, part(131)), evictions(part(50), 5000)].map(oracle), [Some(Oracle::Cache); 2]);
    }

    #[test]
    fn a_panic_and_growth_are_violations() {
        let judge = |usage| oracle(process("backup", &usage, Duration::from_secs(10)));
        assert_eq!(judge(Usage::default()), None);
        for usage in [
            Usage { memory: 1 << 30, ..Usage::default() },
            Usage { descriptors: 1000, ..Usage::default() },
            Usage { log: "again\n".repeat(50_000), ..Usage::default() },
            Usage { log: "thread 'net' panicked at x.rs".to_owned(), ..Usage::default() },
        ] {
            assert_eq!(judge(usage), Some(Oracle::Process));
        }
    }
}
