//! Measures the CPU time and the bus traffic of an idle cluster, for our nodes and Redis' side by side.
//!
//! Each make has its own network namespace, so its loopback device carries only traffic of the cluster. The byte count
//! includes one CLUSTER INFO request to each node, which the measurement sends. Without the privilege to create
//! namespaces, both makes share one, and the bytes are unknown.

use std::fs;
use std::time::{Duration, Instant};

use crate::Make;
use crate::cluster::{join, shares, start};
use crate::faults::Lan;
use crate::server::Server;

/// Pause between the forming of a cluster and its measurement.
const SETTLE: Duration = Duration::from_secs(20);

/// The cost of one node: the average over all nodes of its make.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub make: Make,
    /// CPU time, in microseconds per second.
    pub cpu: f64,
    /// Messages sent on the bus per second.
    pub packets: f64,
    /// Bytes sent per second, including TCP/IP headers; `None` if the makes share a namespace.
    pub bytes: Option<f64>,
    /// Proportional set size (PSS), in bytes.
    pub memory: u64,
}

/// Runs a cluster of each make at the same time, at default settings, and measures them for `time`. Each cluster has
/// `nodes` nodes, half of them replicas. Without Redis, prints a line and measures only ours.
///
/// # Panics
/// If a cluster does not form.
pub fn measure(nodes: usize, time: Duration) -> Vec<Cost> {
    let lan = Lan::create(2).inspect_err(|why| println!("SKIPPED the traffic: {why}")).ok();
    std::thread::scope(|scope| {
        let threads: Vec<_> = [Make::Ours, Make::Redis]
            .into_iter()
            .enumerate()
            .map(|(host, make)| {
                let lan = &lan;
                scope.spawn(move || {
                    if let Some(lan) = lan {
                        lan.enter(host).expect("the host exists");
                    }
                    measure_one(make, nodes, time, lan.is_some())
                })
            })
            .collect();
        threads.into_iter().filter_map(|thread| thread.join().expect("no measurement panics")).collect()
    })
}

fn measure_one(make: Make, count: usize, time: Duration, is_alone: bool) -> Option<Cost> {
    let nodes = form(make, count)?;
    std::thread::sleep(SETTLE);
    let counted = || {
        let cpu: Duration = nodes.iter().map(|node| cpu(node.pid())).sum();
        let packets: u64 = nodes.iter().map(packets).sum();
        (cpu, packets, if is_alone { traffic() } else { None })
    };
    let (begun, before) = (Instant::now(), counted());
    std::thread::sleep(time);
    let (after, spent) = (counted(), begun.elapsed());
    let each = |sum: f64| sum / spent.as_secs_f64() / count as f64;
    Some(Cost {
        make,
        cpu: each((after.0 - before.0).as_secs_f64() * 1e6),
        packets: each((after.1 - before.1) as f64),
        bytes: after.2.zip(before.2).map(|(after, before)| each((after - before) as f64)),
        memory: nodes.iter().map(|node| resident(node.pid())).sum::<u64>() / count as u64,
    })
}

/// Forms a cluster of one make, at default settings; `None` if that make is not installed.
fn form(make: Make, count: usize) -> Option<Vec<Server>> {
    let start = |_| start(make, &[]);
    Some(join((0..count).map(start).collect::<Option<_>>()?, &shares(count / 2)))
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

fn resident(pid: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok()).unwrap_or(0) * 1024
}

fn packets(node: &Server) -> u64 {
    let info = node.ask("CLUSTER INFO");
    let count = info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_sent:"));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

/// Bytes that the loopback device of the calling thread's namespace has carried.
fn traffic() -> Option<u64> {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").ok()?;
    let line = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Formats a Markdown table with one row per make.
pub fn table(costs: &[Cost]) -> String {
    let mut text = String::from(
        "| node | CPU time, µs per second | packets sent per second | bytes sent per second | memory, KiB |\n\
         |---|--:|--:|--:|--:|\n",
    );
    for Cost { make, cpu, packets, bytes, memory } in costs {
        let name = match make {
            Make::Ours => "Quorate",
            Make::Redis | Make::Redis86 | Make::Redis88 => "Redis",
            Make::Valkey => "Valkey",
        };
        let bytes = bytes.map_or("-".to_owned(), |bytes| format!("{bytes:.0}"));
        text += &format!("| {name} | {cpu:.0} | {packets:.2} | {bytes} | {} |\n", memory / 1024);
    }
    text
}
