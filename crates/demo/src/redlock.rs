//! `demo redlock`: eight contenders add one to the number in a file, each under a lock that five servers grant. Meanwhile servers
//! die, hang and come back without their data.
//!
//! Each contender reads the file, waits and writes it back. If two did so at once, an addition would be lost. So the final number
//! is compared with the number of additions. Each contender also checks that no other is inside, and that its fencing token is the
//! newest.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use quorate_console::Strategy;
use quorate_redlock::RedLock;

use crate::RedlockOptions;
use crate::interrupt::{self, PROBE_PAUSE, STEP_LIMIT, during};
use crate::local::{self, Local};
use crate::node::Node;
use crate::screen::Screen;

const SERVERS: u16 = 5;
const CONTENDERS: usize = 8;
const RESOURCE: &str = "counter";
const LOCK_TTL: Duration = Duration::from_secs(1);
/// The minimum time that a contender holds the lock.
const HOLD_TIME: Duration = Duration::from_millis(5);
/// Milliseconds; longer than any lock of this demonstration.
const QUARANTINE: &str = "1100";

/// The additions of the contenders, and the violations.
#[derive(Debug, Default)]
struct Tally {
    inside: Option<usize>,
    newest: u64,
    done: [u64; CONTENDERS],
    violations: Vec<String>,
    /// The time that each acquisition took, since the part began.
    waits: Vec<Duration>,
    refused: u64,
}

#[derive(Debug)]
struct Shared {
    tally: Mutex<Tally>,
    file: PathBuf,
    stop: AtomicBool,
}

impl Shared {
    fn enter(&self, who: usize, fence: u64, wait: Duration) {
        let mut tally = self.tally.lock();
        if let Some(other) = tally.inside.replace(who) {
            tally.violations.push(format!("contenders {} and {} held the lock at the same time", other + 1, who + 1));
        }
        if fence <= tally.newest {
            let newest = tally.newest;
            tally.violations.push(format!("contender {} got token {fence}, not above {newest}", who + 1));
        }
        tally.newest = tally.newest.max(fence);
        tally.waits.push(wait);
    }

    fn leave(&self, who: usize) {
        let mut tally = self.tally.lock();
        tally.done[who] += 1;
        if tally.inside == Some(who) {
            tally.inside = None;
        }
    }

    fn number(&self) -> Result<u64> {
        let text = fs::read_to_string(&self.file).context("can't read the file with the number")?;
        text.trim().parse().with_context(|| format!("the file has no number, but {text:?}"))
    }
}

/// Adds one to the number under the lock, repeatedly, until `stop` is set.
async fn contend(who: usize, redlock: RedLock, shared: Arc<Shared>) -> Result<()> {
    while !shared.stop.load(Ordering::Relaxed) {
        let asked = Instant::now();
        let Ok(lock) = redlock.lock(RESOURCE, LOCK_TTL).await else {
            shared.tally.lock().refused += 1;
            continue;
        };
        shared.enter(who, lock.fence().unwrap_or_default(), asked.elapsed());
        let number = shared.number()?;
        tokio::time::sleep(HOLD_TIME).await;
        // Write only while the lock is valid.
        if lock.is_valid() {
            fs::write(&shared.file, (number + 1).to_string())?;
            shared.leave(who);
        } else {
            shared.tally.lock().inside = None;
        }
        lock.release().await;
    }
    Ok(())
}

/// Runs the demonstration, and returns the number of violations.
pub(crate) fn show(options: &RedlockOptions) -> Result<u64> {
    let mut story = Story::begin(options)?;
    let time = options.seconds;
    story.watch("all five servers work", time)?;
    story.nodes[0].kill()?;
    story.event(0, "is killed");
    story.watch("one is dead", time)?;
    story.nodes[1].signal(rustix::process::Signal::STOP)?;
    story.event(1, "hangs (SIGSTOP)");
    story.watch("one is dead, one hangs", time)?;
    story.nodes[0].start_again()?;
    story.nodes[0].await_ready()?;
    let remark = if story.is_ours { "; it grants no locks until the longest TTL is over" } else { "" };
    story.event(0, &format!("is started again, empty{remark}"));
    story.watch("one restarted empty, one hangs", time)?;
    story.nodes[1].signal(rustix::process::Signal::CONT)?;
    story.event(1, "continues (SIGCONT)");
    story.watch("all five servers work again", time)?;
    story.end()
}

/// A finished part of the story.
struct Part {
    name: String,
    length: Duration,
    /// The time that each acquisition took.
    waits: Vec<Duration>,
}

struct Story {
    nodes: Vec<Node>,
    shared: Arc<Shared>,
    screen: Screen,
    runtime: tokio::runtime::Runtime,
    contenders: Vec<tokio::task::JoinHandle<Result<()>>>,
    parts: Vec<Part>,
    /// Whether the servers are Quorate, which knows `--lock-quarantine`.
    is_ours: bool,
    _local: Local,
}

impl Story {
    fn begin(options: &RedlockOptions) -> Result<Story> {
        let is_ours = !options.setup.is_another();
        let mut plan = local::plan(Strategy::Redlock, SERVERS, &options.setup);
        if is_ours {
            plan.directives.extend(["--lock-quarantine", QUARANTINE].map(str::to_owned));
        }
        let mut screen = Screen::new();
        let local = Local::up(plan, &mut screen)?;
        let nodes = local.nodes(local.plan.servers());
        let file = local.file("counter");
        fs::write(&file, "0")?;
        let shared = Arc::new(Shared { tally: Mutex::default(), file, stop: AtomicBool::new(false) });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let mut story =
            Story { nodes, shared, screen, runtime, contenders: Vec::new(), parts: Vec::new(), is_ours, _local: local };
        let ports = Vec::from_iter(story.nodes.iter().map(|node| node.port.to_string()));
        story.screen.event(format!("five servers answer: ports {}", ports.join(", ")));
        story.contend()?;
        story.await_first_lock()?;
        Ok(story)
    }

    /// A server that may have lost locks grants none at first. This holds for ours right after their start.
    fn await_first_lock(&mut self) -> Result<()> {
        let deadline = Instant::now() + STEP_LIMIT;
        while self.shared.tally.lock().waits.is_empty() {
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "no contender gets the lock");
            std::thread::sleep(PROBE_PAUSE);
        }
        self.screen.event("the first contender has the lock");
        Ok(())
    }

    fn contend(&mut self) -> Result<()> {
        for who in 0..CONTENDERS {
            // Each contender has its own connections, like a separate program.
            let addresses = self.nodes.iter().map(|node| node.address().to_string());
            let redlock = RedLock::builder().nodes(addresses).fenced(true).fair(true).wait(STEP_LIMIT).build()?;
            self.contenders.push(self.runtime.spawn(contend(who, redlock, Arc::clone(&self.shared))));
        }
        self.screen.event("eight contenders add one to the number in a file, each under the lock");
        Ok(())
    }

    fn event(&mut self, index: usize, what: &str) {
        let port = self.nodes[index].port;
        self.screen.event(format!("the server on port {port} {what}"));
    }

    /// Lets the contenders work for this time, and notes how long their acquisitions take.
    fn watch(&mut self, part: &str, time: Duration) -> Result<()> {
        self.shared.tally.lock().waits.clear();
        let began = Instant::now();
        during(time, || {
            if let Some(index) = self.contenders.iter().position(tokio::task::JoinHandle::is_finished) {
                let contender = self.contenders.swap_remove(index);
                self.runtime.block_on(contender)??;
            }
            if self.screen.is_due() {
                self.show_state();
            }
            Ok(())
        })?;
        let waits = std::mem::take(&mut self.shared.tally.lock().waits);
        ensure!(!waits.is_empty(), "no contender got the lock while {part}");
        self.parts.push(Part { name: part.to_owned(), length: began.elapsed(), waits });
        Ok(())
    }

    fn show_state(&mut self) {
        let tally = self.shared.tally.lock();
        let holder = tally.inside.map_or("no contender".to_owned(), |who| format!("contender {}", who + 1));
        let done: Vec<String> = tally.done.iter().map(u64::to_string).collect();
        let lines = [
            format!("{holder} holds the lock; the newest token is {}", tally.newest),
            format!("additions by each contender: {}", done.join(" ")),
            format!("{} violations", tally.violations.len()),
        ];
        drop(tally);
        self.screen.state(&lines);
    }

    /// Stops the contenders, and counts the violations.
    fn end(mut self) -> Result<u64> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for contender in std::mem::take(&mut self.contenders) {
            self.runtime.block_on(contender)??;
        }
        let number = self.shared.number()?;
        let tally = self.shared.tally.lock();
        let made: u64 = tally.done.iter().sum();
        self.screen.event(format!("the file has the number {number} after {made} additions"));
        self.screen.tell();
        println!("\nLock rate, and waiting time of the eight contenders (in order of arrival)\n");
        println!("  {:<32} {:>8} {:>10} {:>10} {:>10}", "while", "locks/s", "median", "p99", "longest");
        for Part { name, length, waits } in &mut self.parts {
            waits.sort_unstable();
            let at = |percent: usize| format!("{:.1} ms", waits[(waits.len() - 1) * percent / 100].as_secs_f64() * 1e3);
            let rate = waits.len() as f64 / length.as_secs_f64();
            println!("  {name:<32} {rate:>8.0} {:>10} {:>10} {:>10}", at(50), at(99), at(100));
        }
        let lost = made.abs_diff(number);
        for violation in tally.violations.iter().take(10) {
            println!("  {violation}");
        }
        let violations = tally.violations.len() as u64 + lost;
        println!("\n{violations} violations ({lost} additions lost), {} requests refused", tally.refused);
        Ok(violations)
    }
}
