//! Shares the limit on open files between clients and everything else.
//!
//! `maxclients` is at most the limit minus a reserve, which `reserve` computes from the configuration. Links to other nodes may
//! exceed their part of it. So [`is_for_clients`] also keeps clients from the last descriptors, whatever holds the others.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_config::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::os::log;

/// For short-lived use: snapshots, rewrites, the log, name lookups, and the refusal of a client.
const SHORT_LIVED: u64 = 16;
/// Signals, the event loops of the acceptor and of the observers, the append-only file, and the link to a primary.
const OF_EVERY_PROCESS: u64 = 24;
/// An epoll instance, its copy for other threads, an eventfd and an io_uring.
const OF_A_NETWORK_THREAD: u64 = 4;
/// The event loop of the bus, and two links to each of 14 nodes.
const OF_A_CLUSTER_NODE: u64 = 32;
/// The file of votes, and the links to the other voters.
const OF_A_SYNC_SET: u64 = 8;
/// An event loop, a listener, and the 16 connections that it accepts.
const OF_THE_METRICS: u64 = 24;
/// An event loop, a listener, links to the nodes, and a few browsers.
const OF_THE_DASHBOARD: u64 = 48;
/// Two links to each server and one to each other Sentinel, for a few primaries.
const OF_A_SENTINEL: u64 = 32;
/// The links of the network threads to the primaries, and those of other nodes to this one.
const OF_THE_PLAIN_PORT: u64 = 256;
/// Two links to each node of the largest cluster.
const OF_THE_LARGEST_CLUSTER: u64 = 2000;

/// The part of the reserve that is known at the start: inherited descriptors, and those of the threads.
static AT_START: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
pub enum Process {
    Server { network_threads: usize },
    Sentinel,
}

/// The number of descriptors that clients must leave.
fn reserve(config: &Config) -> u64 {
    let ports = [
        config.network.port > 0,
        config.tls.port > 0,
        config.cluster.enabled,
        config.plain.port > 0,
        config.plain.tls_port > 0,
    ];
    let listeners = config.network.bind.len() * ports.iter().filter(|is_open| **is_open).count() + 1;
    let features = [
        (config.cluster.enabled, OF_A_CLUSTER_NODE),
        (config.replication.sync, OF_A_SYNC_SET),
        (config.plain.is_on(), OF_THE_PLAIN_PORT),
        (config.metrics.port > 0, OF_THE_METRICS),
        (config.dashboard.port > 0, OF_THE_DASHBOARD),
    ];
    let of_features: u64 = features.iter().filter(|(is_on, _)| *is_on).map(|(_, count)| count).sum();
    AT_START.load(Ordering::Relaxed) + SHORT_LIVED + OF_EVERY_PROCESS + listeners as u64 + of_features
}

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Whether a client may keep this connection. The kernel gives out the lowest free number, so a high one means that few are left.
pub fn is_for_clients(connection: &impl AsRawFd) -> bool {
    let limit = limit();
    u64::from(connection.as_raw_fd().cast_unsigned()) < limit - SHORT_LIVED.min(limit / 4)
}

/// As [`is_for_clients`], but further descriptors must be left for nodes and tools that connect later.
pub fn leaves_some_for_nodes(connection: &impl AsRawFd) -> bool {
    let limit = limit();
    u64::from(connection.as_raw_fd().cast_unsigned()) < limit - OF_THE_PLAIN_PORT.min(limit / 4)
}

/// Raises the limit on open files for `maxclients`. Returns the number of clients that fit.
pub fn make_room_for_clients(config: &Config) -> u32 {
    let clients = config.clients.max;
    let reserve = reserve(config);
    let before = limit();
    let needed = u64::from(clients) + reserve;
    // After a handover, the relay opens a connection for each client.
    let ample = needed + u64::from(clients) + OF_THE_LARGEST_CLUSTER;
    let hard = getrlimit(Resource::Nofile).maximum;
    let raise = |wanted: u64| {
        let raised = Rlimit { current: Some(wanted), maximum: hard.map(|hard| hard.max(wanted)) };
        wanted <= before || setrlimit(Resource::Nofile, raised).is_ok()
    };
    // Only a privileged process may exceed the hard limit.
    let allowed = hard.unwrap_or(u64::MAX);
    let attempts = [ample.min(allowed).max(needed), needed, needed.min(allowed)];
    let reached = attempts.into_iter().find(|wanted| raise(*wanted)).unwrap_or(before).max(before);
    if before < needed && reached > before {
        log::notice(&format!(
            "Increased maximum number of open files to {reached} (it was originally set to {before})."
        ));
    }
    u32::try_from(reached.saturating_sub(reserve)).unwrap_or(clients).min(clients)
}

/// Like [`make_room_for_clients`], but for the start: if not all clients fit, it logs this and reduces `maxclients`.
pub fn fit_clients(config: &mut Config, process: Process) {
    // The standard streams are there, even if /proc is not.
    let inherited = std::fs::read_dir("/proc/self/fd").map_or(3, Iterator::count) as u64;
    let own = match process {
        Process::Server { network_threads } => network_threads as u64 * OF_A_NETWORK_THREAD,
        Process::Sentinel => OF_A_SENTINEL,
    };
    AT_START.store(inherited + own, Ordering::Relaxed);
    let wanted = config.clients.max;
    let fitting = make_room_for_clients(config).max(1);
    if fitting < wanted {
        let needed = u64::from(wanted) + reserve(config);
        log::warning(&format!(
            "You requested maxclients of {wanted} requiring at least {needed} max file descriptors. Current maximum open \
             files is {}. maxclients has been reduced to {fitting} to compensate for low ulimit. If you need higher \
             maxclients increase 'ulimit -n'.",
            limit()
        ));
        config.clients.max = fitting;
    }
}
