//! Runs a day of a server in a short time: mixed load with expiry, eviction at `maxmemory`, rewrites of the append-only
//! file, snapshots, and replicas that join and leave. At the end, memory and latency must have stayed flat, and all
//! nodes must hold the same data.
//!
//! Each stretch of the run gives one sample: the memory at its end, and the latency of a separate connection during it.
//! The first quarter of the run is the warm-up. [`FlatnessReport`] defines *flat*.

mod flatness;
mod load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_stdx::Rng;

use crate::server::{Server, TIMEOUT, await_that};

pub use flatness::{FlatnessReport, Sample};
pub use load::Latency;

#[derive(Debug, Clone)]
pub struct Plan {
    /// Duration of the load.
    pub lasts: Duration,
    /// `maxmemory` of the primary, in bytes.
    pub max_memory: u64,
    /// Length of the longest value, in bytes.
    pub longest: u64,
    /// Requests per second, over all connections.
    pub pace: u64,
    /// Seed of all random numbers.
    pub seed: u64,
}

/// Parts of a run. Each gives one sample, and begins with one task of an operator.
const STRETCHES: u32 = 40;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// One for each stretch.
    pub samples: Vec<Sample>,
    pub flatness: FlatnessReport,
    /// Requests of the load that were answered.
    pub answered: u64,
    /// Fields of INFO at the end. They show whether keys were evicted, snapshots taken, and so on.
    pub figures: BTreeMap<String, u64>,
    /// DEBUG DIGEST of the primary, of each replica, and of the primary after a restart.
    pub digests: Vec<String>,
}

/// Options of all servers. With `repl-timeout` at 60 s, replicas do not leave a busy primary.
const OF_ALL: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--repl-timeout", "60"];

fn ask(server: &Server, words: &[&str]) -> String {
    match server.connect().call(words) {
        Ok(Reply::Simple(text) | Reply::Bulk(text)) => String::from_utf8_lossy(&text).into_owned(),
        other => format!("{other:?}"),
    }
}

fn follow(primary: &Server) -> Server {
    let replica = Server::start(OF_ALL);
    let port = primary.port().to_string();
    ask(&replica, &["REPLICAOF", "127.0.0.1", &port]);
    replica
}

/// Threads that work until [`LoadThreads::end`].
struct LoadThreads {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl LoadThreads {
    fn end(self) {
        self.stop.store(true, Ordering::Release);
        for thread in self.threads {
            thread.join().expect("no thread of the load panics");
        }
    }
}

/// Runs a plan, and passes each sample to `tell` at once.
///
/// # Panics
/// If a server ends or does not answer, or refuses a request of the load.
pub fn run(plan: &Plan, mut tell: impl FnMut(&Sample)) -> Outcome {
    let max_memory = plan.max_memory.to_string();
    let own = ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
    let limits = ["--maxmemory", &max_memory, "--maxmemory-policy", "allkeys-lru"];
    let mut primary = Server::start(&[OF_ALL, &own, &limits].concat());
    let stays = follow(&primary);
    let mut guest: Option<Server> = None;
    let (stop, answered) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
    let round_trips = Arc::new(load::RoundTrips::default());
    let mut threads = load::start(&primary, plan, &stop, &answered);
    threads.push(load::probe(&primary, &stop, &round_trips));
    let load_threads = LoadThreads { stop, threads };
    let (began, stretch) = (Instant::now(), plan.lasts / STRETCHES);
    let mut rng = Rng::new(plan.seed);
    let mut samples = Vec::new();
    for number in 0..STRETCHES {
        operate(&primary, &mut guest, number, &mut rng);
        let until = began + stretch * (number + 1);
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
        let memory = primary.ask("INFO memory");
        let bytes = |name| crate::field(&memory, name).parse::<u64>().expect("INFO has the figure");
        let sample = Sample {
            at: began.elapsed(),
            used: bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict")),
            resident: primary.figure("used_memory_rss"),
            of_replica: stays.figure("used_memory_rss"),
            keys: match primary.connect().call(&["DBSIZE"]) {
                Ok(Reply::Int(keys)) => u64::try_from(keys).unwrap_or(0),
                _ => 0,
            },
            latency: round_trips.take(),
        };
        tell(&sample);
        samples.push(sample);
    }
    load_threads.end();
    let figures = [
        "evicted_keys",
        "expired_keys",
        "expired_subkeys",
        "sync_full",
        "rdb_saves",
        "aof_rewrites",
        "total_commands_processed",
    ];
    let figures = figures.map(|field| (field.to_owned(), primary.figure(field))).into_iter().collect();
    let guest = guest.unwrap_or_else(|| follow(&primary));
    // Without a limit, the buffers of the last replica can't cause evictions. The deletions of evicted and expired keys
    // may not be in the file yet when the process is killed.
    ask(&primary, &["CONFIG", "SET", "maxmemory", "0"]);
    let mut digests = equal_digests(&primary, &[&stays, &guest]);
    await_that("the append-only file has the whole log", || primary.figure("aof_buffer_length") == 0);
    // The restarted server has no limit either, because the same data can take more memory after loading.
    let program = [crate::server::binary(), "server".into()];
    primary.kill_and_start(&program, &[OF_ALL, &own].concat());
    // If a key expired just before the kill, its deletion may be missing in the file. It then expires again.
    digests.extend(equal_digests(&primary, &[]));
    let flatness = FlatnessReport::of(&samples, plan.max_memory);
    Outcome { samples, flatness, answered: answered.load(Ordering::Relaxed), figures, digests }
}

/// Runs one task of an operator: a replica joins, a rewrite, the replica leaves, a snapshot, in turn.
fn operate(primary: &Server, guest: &mut Option<Server>, number: u32, rng: &mut Rng) {
    match number % 4 {
        0 => *guest = Some(follow(primary)),
        1 => _ = ask(primary, &["BGREWRITEAOF"]),
        2 => {
            // The replica leaves at a random moment of its work.
            std::thread::sleep(Duration::from_millis(rng.below(50)));
            *guest = None;
        }
        _ => _ = ask(primary, &["BGSAVE"]),
    }
}

/// Waits up to 60 s until all nodes hold the same data and no key can expire any more. Returns their digests.
fn equal_digests(primary: &Server, replicas: &[&Server]) -> Vec<String> {
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        // Check this first: keys that expire while the digests are computed may be in some of them.
        let is_settled = load::ends_by_itself(|words| ask(primary, words));
        let nodes = std::iter::once(primary).chain(replicas.iter().copied());
        let digests: Vec<String> = nodes.map(|node| ask(node, &["DEBUG", "DIGEST"])).collect();
        if (is_settled && digests.iter().all(|digest| *digest == digests[0])) || Instant::now() > deadline {
            return digests;
        }
        crate::server::pause();
    }
}
