//! `cargo xtask cluster idle`: measures the CPU time and the bus traffic of an idle cluster, for our nodes and Redis' side by side.
//!
//! Each make has its own network namespace, so its loopback device carries only traffic of the cluster. The byte count
//! includes one CLUSTER INFO request to each node, which the measurement sends. Without the privilege to create
//! namespaces, both makes share one, and the bytes are unknown.

use std::fs;
use std::time::{Duration, Instant};

use crate::cluster::shares;
use crate::harness::Lan;
use crate::harness::runs::{Score, in_parallel, seconds};
use crate::{Hosts, Make, Server, field};

/// Pause between the forming of a cluster and its measurement. New nodes gossip more.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Measure the CPU time and traffic of an idle cluster, for Quorate and Redis side by side.
#[derive(clap::Args)]
pub struct Options {
    /// Number of nodes in each of the two clusters; half of them are replicas.
    #[arg(long, default_value_t = 30)]
    nodes: usize,
    /// Duration of the measurement, in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "30")]
    length: Duration,
}

/// The totals of all nodes since their start.
struct Usage {
    cpu: Duration,
    packets: u64,
    /// `None` if the traffic can't be attributed to the nodes.
    bytes: Option<u64>,
}

impl Options {
    /// Runs a cluster of each make at the same time, at default settings, and prints a Markdown table. Without Redis, prints a line
    /// and measures only ours.
    ///
    /// # Panics
    /// If a cluster does not form.
    pub fn run(self) -> Score {
        let lan = Lan::create(2).inspect_err(|why| println!("SKIPPED the traffic: {why}")).ok();
        let rows = in_parallel(2, vec![(0, Make::Ours), (1, Make::Redis)], |(host, make)| match &lan {
            Some(lan) => lan.within(host, || self.measure(make, true)),
            None => self.measure(make, false),
        });
        println!("{} nodes in each cluster, idle for {} s at default settings\n", self.nodes, self.length.as_secs());
        println!("| node | CPU time, µs per second | packets sent per second | bytes sent per second | memory, KiB |");
        print!("|---|--:|--:|--:|--:|\n{}", String::from_iter(rows.into_iter().flatten()));
        Score::default()
    }

    /// The table's row with the averages over the nodes of a make; `None` if that is not installed. The bytes include the headers of
    /// TCP/IP, and the memory is the proportional set size (PSS).
    fn measure(&self, make: Make, is_alone: bool) -> Option<String> {
        let nodes = Hosts::mixed(&vec![make; self.nodes], &shares(self.nodes / 2), &[])?;
        std::thread::sleep(SETTLING_TIME);
        let counted = || {
            let cpu: Duration = nodes.iter().map(|node| cpu(node.pid())).sum();
            let packets: u64 = nodes.iter().map(packets).sum();
            Usage { cpu, packets, bytes: if is_alone { traffic() } else { None } }
        };
        let begun = Instant::now();
        let before = counted();
        std::thread::sleep(self.length);
        let after = counted();
        let spent = begun.elapsed();
        let each = |sum: f64| sum / spent.as_secs_f64() / self.nodes as f64;
        let cpu = each((after.cpu - before.cpu).as_secs_f64() * 1e6);
        let packets = each((after.packets - before.packets) as f64);
        let bytes = match (before.bytes, after.bytes) {
            (Some(before), Some(after)) => format!("{:.0}", each((after - before) as f64)),
            _ => "-".to_owned(),
        };
        let memory = nodes.iter().map(resident_kib).sum::<u64>() / self.nodes as u64;
        let name = if make == Make::Ours { "Quorate" } else { "Redis" };
        Some(format!("| {name} | {cpu:.0} | {packets:.2} | {bytes} | {memory} |\n"))
    }
}

/// CPU time of all threads of a process.
pub fn cpu(pid: u32) -> Duration {
    let mut nanos = 0;
    for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let text = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
        nanos += text.split(' ').next().and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    }
    Duration::from_nanos(nanos)
}

fn resident_kib(node: &Server) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/smaps_rollup", node.pid())).unwrap_or_default();
    field(&text, "Pss").trim_end_matches("kB").trim().parse().unwrap_or(0)
}

fn packets(node: &Server) -> u64 {
    node.cluster_info("cluster_stats_messages_sent").parse().unwrap_or(0)
}

/// Bytes that the loopback device of the calling thread's namespace has carried.
fn traffic() -> Option<u64> {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").ok()?;
    let line = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"))?;
    line.split_whitespace().next()?.parse().ok()
}
