//! `cargo xtask soak`: runs a day of a server in a short time. It has mixed load with expiry, eviction at `maxmemory`, rewrites of
//! the append-only file, snapshots, and replicas that join and leave. At the end, memory and latency must have stayed flat, and all
//! nodes must hold the same data.
//!
//! Each stretch of the run gives one sample: the memory at its end, and the latency of a separate connection during it.
//! The first quarter of the run is the warm-up. `FlatnessReport` defines *flat*.

mod flatness;
mod load;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use self::flatness::{FlatnessReport, Sample};
use self::load::Load;
use crate::deadline::comes_true;
use crate::harness::runs::{Score, Verdict, play_all};
use crate::{Make, Server, await_that};

/// Put a server under mixed load, and check that its memory and latency stay flat. The load includes expiry, eviction,
/// rewrites, snapshots, and replicas that join and leave.
#[derive(clap::Args)]
pub struct Options {
    /// Duration of the load, in minutes.
    #[arg(long, default_value_t = 20.0)]
    pub minutes: f64,
    /// `maxmemory` of the primary, in MiB.
    #[arg(long, default_value_t = 64)]
    pub memory: u64,
    /// Length of the longest value, in bytes.
    #[arg(long, default_value_t = 400)]
    pub longest: u64,
    /// Requests per second.
    #[arg(long, default_value_t = 8000)]
    pub pace: u64,
    /// Seed of all random numbers.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Parts of a run. Each gives one sample, and begins with one task of an operator.
const STRETCHES: u32 = 40;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub flatness: FlatnessReport,
    /// Requests of the load that were answered.
    answered: u64,
    /// Fields of INFO at the end. They show whether keys were evicted, snapshots taken, and so on.
    pub figures: BTreeMap<&'static str, u64>,
    /// DEBUG DIGEST of the primary, of each replica, and of the primary after a restart.
    pub digests: Vec<String>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} requests answered", self.answered)?;
        for (name, figure) in &self.figures {
            writeln!(f, "{name}: {figure}")?;
        }
        writeln!(f, "digests of the primary, two replicas, and the restarted primary: {}", self.digests.join(" "))?;
        write!(f, "equal: {}\n{}", if are_equal(&self.digests) { "yes" } else { "NO" }, self.flatness)
    }
}

/// Options of all servers. With `repl-timeout` at 60 s, replicas do not leave a busy primary.
const OF_ALL: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--repl-timeout", "60"];

fn follow(primary: &Server) -> Server {
    let replica = Server::start(OF_ALL);
    replica.order(&primary.replicaof());
    replica
}

impl Options {
    pub fn run(self) -> Score {
        let judge = |outcome: Outcome| {
            let is_good = are_equal(&outcome.digests) && outcome.flatness.is_flat;
            Verdict { is_good, text: outcome.to_string(), result: () }
        };
        let (_, score) = play_all(1, [(format!("seed {}", self.seed), ())], |()| Ok(judge(self.play())));
        score
    }

    /// Plays one run, and prints each sample at once.
    ///
    /// # Panics
    /// If a server ends or does not answer, or refuses a request of the load.
    pub fn play(&self) -> Outcome {
        let own = ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
        let limits = ["--maxmemory", &format!("{}mb", self.memory), "--maxmemory-policy", "allkeys-lru"];
        let mut primary = Server::start(&[OF_ALL, &own, &limits].concat());
        let stays = follow(&primary);
        let mut guest = None;
        let load = Load::start(&primary, self);
        let began = Instant::now();
        let stretch = Duration::from_secs_f64(self.minutes.clamp(0.1, 1e6) * 60.0) / STRETCHES;
        let mut rng = Rng::new(self.seed);
        let mut samples = Vec::new();
        for number in 0..STRETCHES {
            operate(&primary, &mut guest, number, &mut rng);
            std::thread::sleep((stretch * (number + 1)).saturating_sub(began.elapsed()));
            let memory = primary.ask("INFO memory");
            let bytes = |name| crate::field(&memory, name).parse::<u64>().expect("INFO has the figure");
            let sample = Sample {
                at: began.elapsed(),
                used: bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict")),
                resident: bytes("used_memory_rss"),
                of_replica: stays.figure("used_memory_rss"),
                keys: primary.ask("DBSIZE").parse().unwrap_or(0),
                latency: load.take_latency(),
            };
            println!("{sample}");
            samples.push(sample);
        }
        let answered = load.finish();
        let figures =
            "evicted_keys expired_keys expired_subkeys sync_full rdb_saves aof_rewrites total_commands_processed";
        let figures = figures.split(' ').map(|field| (field, primary.figure(field))).collect();
        let guest = guest.unwrap_or_else(|| follow(&primary));
        // Without a limit, the buffers of the last replica can't cause evictions. The deletions of evicted and expired keys
        // may not be in the file yet when the process is killed.
        primary.ask("CONFIG SET maxmemory 0");
        let mut digests = equal_digests(&[&primary, &stays, &guest]);
        await_that("the append-only file has the whole log", || primary.figure("aof_buffer_length") == 0);
        // The restarted server has no limit either, because the same data can take more memory after loading.
        primary.restart_as(Make::Ours, &[OF_ALL, &own].concat());
        // If a key expired just before the kill, its deletion may be missing in the file. It then expires again.
        digests.extend(equal_digests(&[&primary]));
        Outcome { flatness: FlatnessReport::of(&samples, self.memory << 20), answered, figures, digests }
    }
}

/// Runs one task of an operator: a replica joins, a rewrite, the replica leaves, a snapshot, in turn.
fn operate(primary: &Server, guest: &mut Option<Server>, number: u32, rng: &mut Rng) {
    match number % 4 {
        0 => *guest = Some(follow(primary)),
        1 => _ = primary.ask("BGREWRITEAOF"),
        2 => {
            // The replica leaves at a random moment of its work.
            std::thread::sleep(Duration::from_millis(rng.below(50)));
            *guest = None;
        }
        _ => _ = primary.ask("BGSAVE"),
    }
}

fn are_equal(digests: &[String]) -> bool {
    digests.iter().all(|digest| *digest == digests[0])
}

/// Waits up to 60 s until all nodes hold the same data, and the first has no key or field that can expire. Returns their digests.
fn equal_digests(nodes: &[&Server]) -> Vec<String> {
    let mut digests = Vec::new();
    comes_true(|| {
        // Check this first: keys that expire while the digests are computed may be in some of them.
        let keyspace = nodes[0].ask("INFO keyspace");
        let mut databases = keyspace.lines().filter(|line| line.starts_with("db"));
        let is_settled = databases.all(|line| line.contains("expires=0,") && !line.contains("subexpiry"));
        digests = nodes.iter().map(|node| node.ask("DEBUG DIGEST")).collect();
        is_settled && are_equal(&digests)
    });
    digests
}
