//! Plays drawn runbooks for a primary with two replicas, with Redis 8.8 and with Quorate at the same time. Quorate must lose no more
//! acknowledged writes, and must not be down or stale for longer.
//!
//! `QUORATE_RUNBOOKS` sets their number, and `QUORATE_SEED` the first seed.

use std::time::{Duration, Instant};

use quorate_interop::deployment::{Deployment, NAME};
use quorate_interop::{Make, Server, await_that, setting};
use quorate_stdx::Rng;

const NO_FILES: &str = "save \"\"";
/// Covers the phases of the timers, and a cache's second attempt to sync.
const TOLERANCE: Duration = Duration::from_secs(6);
/// docs/differences.md lists two waits of this length: for absent Sentinels, and for the absent replica of an empty primary.
const DELIBERATE_WAIT: Duration = Duration::from_secs(10);
/// Each runbook brings its primary back long before this time, or never.
const DOWN_AFTER: Duration = Duration::from_secs(15);
/// A measurement ends after this time.
const LIMIT: Duration = Duration::from_secs(40);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    /// Writes one key at the first primary.
    Write,
    Stop(usize),
    Kill(usize),
    Start(usize),
    BreakLink(usize),
    MendLink(usize),
    Detach(usize),
    Attach(usize),
    BackUp,
    Restore,
    StopSentinel(usize),
    Pause(Duration),
}

#[derive(Debug)]
struct Runbook {
    has_sentinels: bool,
    persistence: &'static str,
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Outcome {
    lost: usize,
    /// The time from the last step until a write succeeds.
    down: Duration,
    /// The time from the last step until all running servers have that write.
    stale: Duration,
}

impl Runbook {
    fn draw(seed: u64) -> Runbook {
        let mut rng = Rng::new(seed);
        let has_sentinels = rng.below(3) > 0;
        let persistence = ["appendonly yes", "save 3600 1", NO_FILES][rng.below(3) as usize];
        let mut steps = vec![Step::Write];
        if persistence == "save 3600 1" {
            steps.push(Step::BackUp);
        }
        let mut repairs = Vec::new();
        for replica in [1, 2] {
            let (fault, repair) = match rng.below(6) {
                0 => (Step::Stop(replica), Some(Step::Start(replica))),
                1 => (Step::Kill(replica), Some(Step::Start(replica))),
                2 => (Step::BreakLink(replica), Some(Step::MendLink(replica))),
                3 if has_sentinels => (Step::Detach(replica), None),
                3 => (Step::Detach(replica), Some(Step::Attach(replica))),
                4 => (Step::Stop(replica), None),
                _ => continue,
            };
            steps.extend([fault, Step::Write]);
            repairs.extend(repair);
        }
        let shrinks = has_sentinels && rng.below(5) == 0;
        if shrinks {
            steps.extend([Step::StopSentinel(1), Step::StopSentinel(2)]);
        }
        steps.extend([Step::Write, Step::Pause(Duration::from_millis(rng.below(1500)))]);
        steps.push(if rng.below(2) == 0 { Step::Stop(0) } else { Step::Kill(0) });
        if steps.contains(&Step::BackUp) && rng.below(2) == 0 {
            steps.push(Step::Restore);
        }
        if !has_sentinels || shrinks || rng.below(4) > 0 {
            repairs.push(Step::Start(0));
        }
        while !repairs.is_empty() {
            steps.push(Step::Pause(Duration::from_millis(rng.below(3) * 500)));
            steps.push(repairs.remove(rng.below(repairs.len() as u64) as usize));
        }
        Runbook { has_sentinels, persistence, steps }
    }

    fn tolerance(&self) -> Duration {
        let lacks_majority = self.steps.contains(&Step::StopSentinel(2));
        let is_absent = |host| self.steps.contains(&Step::Stop(host)) && !self.steps.contains(&Step::Start(host));
        let may_be_empty = self.has_sentinels && self.persistence == NO_FILES;
        let awaits_replica = may_be_empty && (is_absent(1) || is_absent(2));
        TOLERANCE + DELIBERATE_WAIT * (u32::from(lacks_majority) + u32::from(awaits_replica))
    }

    fn play(&self, make: Make) -> Outcome {
        let sentinels = vec![make; if self.has_sentinels { 3 } else { 0 }];
        let lines = format!("sentinel down-after-milliseconds {NAME} {}", DOWN_AFTER.as_millis());
        let mut deployment = Deployment::start_with(&[make; 3], self.persistence, &sentinels, &lines).unwrap();
        let mut keys = Vec::new();
        for step in &self.steps {
            perform(&mut deployment, *step, &mut keys);
        }
        let began = Instant::now();
        let takes_write = || primary_of(&deployment).is_some_and(|primary| primary.try_ask("SET last 1") == "OK");
        let down = time_until(began, takes_write);
        let is_fresh = |server: &Server| server.try_ask("GET last") != "nil";
        let stale = time_until(began, || deployment.servers.iter().all(is_fresh));
        let has_key = |key| primary_of(&deployment).is_some_and(|it| it.try_ask(&format!("GET {key}")) == "1");
        Outcome { lost: keys.iter().filter(|key| !has_key(*key)).count(), down, stale }
    }
}

fn perform(deployment: &mut Deployment, step: Step, keys: &mut Vec<String>) {
    let servers = &mut deployment.servers;
    let dump = servers[0].directory().join("dump.rdb");
    match step {
        Step::Write => {
            let key = format!("key{}", keys.len());
            servers[0].order(&format!("SET {key} 1"));
            let has_key = |replica: &Server| !replica.is_linked() || replica.try_ask(&format!("GET {key}")) == "1";
            await_that("the linked replicas have the key", || servers[1..].iter().all(has_key));
            keys.push(key);
        }
        Step::Stop(host) => {
            // Redis refuses to stop while it writes its first append-only file.
            servers[host].await_info("aof_rewrite_in_progress", "0");
            assert!(servers[host].shut_down());
        }
        Step::Kill(host) => servers[host].kill(),
        Step::Start(host) => servers[host].restart(),
        Step::BreakLink(host) => {
            servers[host].order("CONFIG SET masteruser nobody masterauth wrong");
            servers[host].ask("CLIENT KILL TYPE master");
        }
        Step::MendLink(host) => {
            await_that("the replica has its login", || servers[host].try_ask("CONFIG SET masteruser default") == "OK")
        }
        Step::Detach(host) => servers[host].order("REPLICAOF NO ONE"),
        Step::Attach(host) => servers[host].order(&servers[0].replicaof()),
        Step::BackUp => {
            await_that("the primary saves", || servers[0].ask("SAVE") == "OK");
            std::fs::copy(&dump, dump.with_extension("old")).unwrap();
        }
        Step::Restore => std::fs::rename(dump.with_extension("old"), &dump).unwrap(),
        Step::StopSentinel(host) => deployment.sentinels[host].kill(),
        Step::Pause(time) => {
            let began = Instant::now();
            await_that("the operator goes on", || began.elapsed() >= time);
        }
    }
}

fn primary_of(deployment: &Deployment) -> Option<&Server> {
    let Some(sentinel) = deployment.sentinels.first() else { return deployment.servers.first() };
    let port = sentinel.named_primary()?;
    deployment.servers.iter().find(|server| server.port() == port)
}

fn time_until(began: Instant, mut holds: impl FnMut() -> bool) -> Duration {
    await_that("the measurement ends", || began.elapsed() >= LIMIT || holds());
    began.elapsed().min(LIMIT)
}

#[test]
fn no_runbook_ends_worse_than_with_redis() {
    if Make::Redis88.program().is_none() {
        return;
    }
    let first: u64 = setting("QUORATE_SEED", 0);
    for seed in first..first + setting("QUORATE_RUNBOOKS", 2) {
        let runbook = Runbook::draw(seed);
        let (ours, theirs) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| runbook.play(Make::Redis88));
            (runbook.play(Make::Ours), theirs.join().unwrap())
        });
        println!("seed {seed}: {runbook:?}\n  Quorate {ours:.1?}\n  Redis   {theirs:.1?}");
        let tolerance = runbook.tolerance();
        assert!(ours.lost <= theirs.lost, "seed {seed} loses more writes");
        quorate_interop::assert_in_time!(ours.down <= theirs.down + tolerance, "seed {seed} is down for longer");
        quorate_interop::assert_in_time!(ours.stale <= theirs.stale + tolerance, "seed {seed} is stale for longer");
    }
}
