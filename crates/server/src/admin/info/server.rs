//! INFO server and clients.

use std::path::Path;
use std::sync::LazyLock;

use quorate_config::Config;
use quorate_replication::clock::Trust;
use quorate_stdx::{Mono, UnixMs};
use rustix::system::uname;

use super::parts::{Own, Part};
use super::{Lines, Subject};
use crate::control::cluster::state::Node;
use crate::data::published::Published;
use crate::os::clock::unix_now;
use crate::os::process::Supervisor;

/// A process, as INFO server describes it.
pub(crate) struct Identity<'a> {
    /// `standalone`, `cluster` or `sentinel`.
    pub(crate) mode: &'static str,
    pub(crate) run_id: &'a str,
    pub(crate) uptime: Mono,
    /// Empty if there is none.
    pub(crate) config_file: &'a Path,
}

/// Writes the result of the check of the certificates, for a server or a Sentinel.
pub(crate) fn certificates(lines: &mut Lines, contexts: &quorate_tls::Contexts) {
    let report = contexts.report();
    let problems = report.problems();
    if let Some(first) = report.first_to_expire {
        lines.field("tls_server_cert_expires_in_seconds", first.seconds_left());
        lines.field("tls_first_to_expire", first.subject.replace(char::is_control, " "));
    }
    lines.field("tls_certificate_problems", problems.len());
    for (number, text) in problems.iter().enumerate() {
        lines.named(format!("tls_problem{number}"), text.replace(char::is_control, " "));
    }
}

/// Writes the fields that a server and a Sentinel have in common.
pub(crate) fn identity(lines: &mut Lines, config: &Config, process: &Identity<'_>) {
    static SYSTEM: LazyLock<String> = LazyLock::new(|| {
        let system = uname();
        [system.sysname(), system.release(), system.machine()].map(|word| word.to_string_lossy()).join(" ")
    });
    static PROGRAM: LazyLock<String> =
        LazyLock::new(|| std::env::current_exe().unwrap_or_default().display().to_string());
    static PID: LazyLock<u32> = LazyLock::new(std::process::id);
    let uptime = process.uptime.since(Mono(0)).as_secs();
    let now = unix_now();
    lines.field("redis_version", config.general.reported_version);
    lines.word("redis_git_sha1", "00000000");
    lines.flag("redis_git_dirty", false);
    lines.word("redis_build_id", "0000000000000000");
    lines.word("server_name", "quorate");
    lines.word("quorate_version", crate::VERSION);
    lines.word("quorate_commit", crate::executable::get().commit);
    lines.word("redis_mode", process.mode);
    lines.word("os", &SYSTEM);
    lines.field("arch_bits", usize::BITS);
    lines.word("monotonic_clock", "POSIX clock_gettime");
    lines.word("multiplexing_api", "epoll");
    lines.word("atomicvar_api", "rust");
    lines.word("gcc_version", "0.0.0");
    lines.field("process_id", *PID);
    lines.word("process_supervised", Supervisor::current().word());
    lines.field("run_id", process.run_id);
    lines.field("tcp_port", if config.network.port > 0 { config.network.port } else { config.tls.port });
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    lines.field("server_time_usec", since.as_micros());
    lines.field("uptime_in_seconds", uptime);
    lines.field("uptime_in_days", uptime / 86400);
    lines.field("hz", config.general.timer_frequency);
    lines.field("configured_hz", config.general.timer_frequency);
    lines.field("lru_clock", now.seconds() & 0xff_ffff);
    lines.word("executable", &PROGRAM);
    lines.field("config_file", &*process.config_file.to_string_lossy());
}

pub(super) fn server(lines: &mut Lines, &Subject { server, ref config, now: moment, .. }: &Subject<'_>) {
    let process = Identity {
        mode: if server.is_clustered { "cluster" } else { "standalone" },
        run_id: server.run_id.as_str(),
        uptime: moment,
        config_file: server.config_file.as_deref().unwrap_or(Path::new("")),
    };
    lines.section("Server");
    identity(lines, config, &process);
    for (index, seed) in server.proxy.get().into_iter().flat_map(|proxy| &proxy.seeds).enumerate() {
        lines.named(format!("proxy_seed{index}"), format!("ip={},port={}", seed.host, seed.port));
    }
    let progress = server.progress();
    lines.word("data_plane", if progress.hangs(moment) { "hangs" } else { "ok" });
    lines.field("data_plane_rests_ms", progress.rests_for(moment).as_millis());
    drop(progress);
    if server.scripts.is_busy() {
        lines.field("script_busy", 1);
    }
    let trust = match server.ttl_clock.trust() {
        Trust::Alone => "alone",
        Trust::Member => "group",
        Trust::Waiting | Trust::Guessing => "unconfirmed",
    };
    lines.field("last_event", server.events.last_number());
    lines.word("clock_source", trust);
    lines.field("clock_skew_ms", server.ttl_clock.skew(moment));
    if !config.general.machine_name.is_empty() {
        lines.field("machine_name", config.general.machine_name.to_string());
    }
    if !config.general.availability_zone.is_empty() {
        lines.field("availability_zone", config.general.availability_zone.to_string());
    }
    if let Some(contexts) = server.tls.load().as_ref() {
        certificates(lines, contexts);
    }
    let refused = server.shared.waiting().into_iter();
    let refused = refused.map(|setting| {
        format!("it can't apply {}, as changed on the client port. Its log has the reason", setting.subject)
    });
    for (number, text) in config.idle_directives().into_iter().chain(refused).enumerate() {
        lines.named(format!("config_warning{number}"), text);
    }
    lines.flag("io_threads_active", server.workers.get().is_some_and(|workers| workers.len() > 1));
    if let Some(shutdown) = &*server.shutdown.lock() {
        lines.field("shutdown_in_milliseconds", shutdown.time_left().as_millis());
    }
    listeners(lines, config);
}

pub(crate) fn listeners(lines: &mut Lines, config: &Config) {
    let binds = Binds(config);
    // Redis numbers the types of listeners, not the listeners that exist.
    if config.network.port > 0 {
        lines.field("listener0", ((Own("name=tcp,"), &binds), (Own("port="), config.network.port)));
    }
    if let Some(path) = &config.network.unix_socket {
        lines.field("listener1", format_args!("name=unix,bind={path}"));
    }
    if config.tls.port > 0 {
        lines.field("listener2", ((Own("name=tls,"), &binds), (Own("port="), config.tls.port)));
    }
}

/// The addresses of a listener.
struct Binds<'a>(&'a Config);

impl Part for Binds<'_> {
    fn append_to(&self, text: &mut Vec<u8>) {
        for name in &self.0.network.bind {
            ((Own("bind="), &*String::from_utf8_lossy(name.as_bytes())), Own(",")).append_to(text);
        }
    }
}

pub(super) fn clients(lines: &mut Lines, subject: &Subject<'_>) {
    let server = subject.server;
    let replicas = server.replicas.all().len();
    let remotes = subject.sum(|stats| stats.gateway.remotes.get()) as usize;
    let connected = server.clients.count().saturating_sub(replicas + remotes);
    let largest = |pick: fn(&crate::data::stats::Gauges) -> &quorate_keyspace::Tally| {
        let workers = server.workers.get().into_iter().flatten();
        workers.map(|worker| pick(&worker.stats.gauges).get()).max().unwrap_or(0)
    };
    lines.section("Clients");
    lines.field("connected_clients", connected);
    let links = |node: &Node| node.look(|machine| machine.link_views(server.now()).len());
    lines.field("cluster_connections", server.node().map_or(0, links));
    lines.field("maxclients", subject.config.clients.max);
    if crate::data::network::listen::refuses_applications(server, &subject.config) {
        lines.field("maxclients_reached", 1);
    }
    lines.field("client_recent_max_input_buffer", largest(|gauges| &gauges.longest_input));
    lines.field("client_recent_max_output_buffer", largest(|gauges| &gauges.longest_output));
    lines.field("blocked_clients", subject.sum(|stats| stats.gauges.blocked.get()).max(0));
    if server.memory.room.limit() > 0 {
        lines.field("memory_waiting_clients", server.memory.room.waiting_count());
    }
    lines.field("tracking_clients", server.trackers.count());
    lines.field("maintenance_clients", server.maintenance.listeners());
    lines.field("pubsub_clients", subject.sum(|stats| stats.gauges.subscribers.get()));
    lines.field("watching_clients", subject.sum(|stats| stats.gauges.watchers.get()));
    lines.field("clients_in_timeout_table", subject.sum(|stats| stats.gauges.with_deadline.get()));
    let [watched, awaited] = server.space.sums(|all| [&all.watched, &all.awaited]);
    lines.field("total_watched_keys", watched);
    lines.field("total_blocking_keys", awaited);
    lines.field("total_blocking_keys_on_nokey", server.waiters.keys_not_to_lose());
    let (reason, actions, left) = pause(&server.published());
    lines.word("paused_reason", reason);
    lines.word("paused_actions", actions);
    lines.field("paused_timeout_milliseconds", left);
}

/// The reason for which clients wait, the requests that wait, and the milliseconds left, in the words of Valkey.
fn pause(published: &Published) -> (&'static str, &'static str, i64) {
    match published.pause.map(|pause| (pause, unix_now())).filter(|(pause, now)| *now < pause.until) {
        Some((pause, now)) => {
            // A shutdown pauses writes without a limit.
            let reason = if pause.until == UnixMs(i64::MAX) { "shutdown_in_progress" } else { "client_pause" };
            (reason, if pause.all { "all" } else { "write" }, pause.until - now)
        }
        None if published.handover => ("failover_in_progress", "write", 0),
        None => ("none", "none", 0),
    }
}
