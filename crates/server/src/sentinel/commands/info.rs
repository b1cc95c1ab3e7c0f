//! INFO and ROLE of a Sentinel. INFO has the sections and fields of Redis' Sentinel, in its order.

use std::collections::BTreeSet;

use super::{Cx, Outcome};
use crate::admin::info::{Identity, Lines, certificates, cpu, denials, identity, is_asked_for, kilobytes, listeners};
use crate::admin::reply::Compound;

type Section = (&'static str, fn(&mut Lines, &Cx<'_>));

static SECTIONS: [Section; 5] = [
    ("server", server),
    ("clients", clients),
    ("stats", stats),
    ("cpu", |lines, _| cpu(lines, crate::os::process::cpu_time(true))),
    ("sentinel", sentinel),
];

pub(super) fn role(cx: &mut Cx<'_>) -> Outcome {
    let names: Vec<String> = cx.shell.machine.names().map(str::to_owned).collect();
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.strings(&names);
    Ok(())
}

pub(super) fn info(cx: &mut Cx<'_>) -> Outcome {
    let mut lines = Lines::default();
    for (name, write) in &SECTIONS {
        if is_asked_for(name, true, &cx.words[1..]) {
            write(&mut lines, cx);
        }
    }
    cx.reply().verbatim(b"txt", lines.as_bytes());
    Ok(())
}

fn server(lines: &mut Lines, cx: &Cx<'_>) {
    let context = &cx.shell.context;
    lines.section("Server");
    let uptime = context.started.now();
    let config_file = &context.file;
    let process = Identity { mode: "sentinel", run_id: &context.run_id, uptime, config_file };
    identity(lines, &context.config, &process);
    lines.flag("io_threads_active", false);
    listeners(lines, &context.config);
    if let Some(contexts) = &context.tls {
        certificates(lines, contexts);
    }
}

/// Writes fields about things that a Sentinel doesn't have, such as keys. They are 0 in Redis' Sentinel, too.
fn zeros(lines: &mut Lines, names: &[&'static str]) {
    for name in names {
        lines.field(name, 0);
    }
}

fn clients(lines: &mut Lines, cx: &Cx<'_>) {
    let clients = &cx.shell.clients;
    let (input, output) = clients.longest_buffers();
    lines.section("Clients");
    lines.field("connected_clients", clients.len());
    lines.field("cluster_connections", 0);
    lines.field("maxclients", cx.shell.context.config.clients.max);
    lines.field("client_recent_max_input_buffer", input);
    lines.field("client_recent_max_output_buffer", output);
    zeros(lines, &["blocked_clients", "tracking_clients"]);
    lines.field("pubsub_clients", clients.iter().filter(|client| client.subscriptions() > 0).count());
    zeros(lines, &["watching_clients", "clients_in_timeout_table", "total_watched_keys"]);
    zeros(lines, &["total_blocking_keys", "total_blocking_keys_on_nokey"]);
}

fn stats(lines: &mut Lines, cx: &Cx<'_>) {
    let clients = &cx.shell.clients;
    let counts = &clients.counts;
    lines.section("Stats");
    lines.field("total_connections_received", counts.connections);
    lines.field("total_commands_processed", counts.commands);
    lines.field("instantaneous_ops_per_sec", counts.per_second.commands);
    lines.field("total_net_input_bytes", counts.bytes_in);
    lines.field("total_net_output_bytes", counts.bytes_out);
    zeros(lines, &["total_net_repl_input_bytes", "total_net_repl_output_bytes"]);
    lines.field("instantaneous_input_kbps", kilobytes(counts.per_second.bytes_in));
    lines.field("instantaneous_output_kbps", kilobytes(counts.per_second.bytes_out));
    lines.field("instantaneous_input_repl_kbps", kilobytes(0));
    lines.field("instantaneous_output_repl_kbps", kilobytes(0));
    lines.field("rejected_connections", counts.refused);
    zeros(lines, &["sync_full", "sync_partial_ok", "sync_partial_err", "expired_keys", "expired_subkeys"]);
    lines.field("expired_stale_perc", "0.00");
    zeros(lines, &OF_KEYS);
    let channels: BTreeSet<&Vec<u8>> = clients.iter().flat_map(|client| &client.channels).collect();
    let patterns: BTreeSet<&Vec<u8>> = clients.iter().flat_map(|client| &client.patterns).collect();
    lines.field("pubsub_channels", channels.len());
    lines.field("pubsub_patterns", patterns.len());
    zeros(lines, &OF_SERVERS);
    lines.field("total_error_replies", counts.error_replies);
    lines.field("dump_payload_sanitizations", 0);
    lines.field("total_reads_processed", counts.reads);
    lines.field("total_writes_processed", counts.writes);
    zeros(lines, &OF_THREADS);
    lines.field("client_query_buffer_limit_disconnections", counts.input_overflows);
    lines.field("client_output_buffer_limit_disconnections", counts.output_overflows);
    zeros(lines, &["reply_buffer_shrinks", "reply_buffer_expands"]);
    lines.field("eventloop_cycles", counts.turns);
    lines.field("eventloop_duration_sum", counts.busy.as_micros());
    lines.field("eventloop_duration_cmd_sum", counts.in_commands.as_micros());
    let turns = counts.per_second.turns;
    let busy = counts.per_second.busy_micros;
    lines.field("instantaneous_eventloop_cycles_per_sec", turns);
    lines.field("instantaneous_eventloop_duration_usec", busy.checked_div(turns).unwrap_or(0));
    denials(lines, &cx.shell.context.doors.log);
}

const OF_KEYS: [&str; 9] = [
    "expired_time_cap_reached_count",
    "expire_cycle_cpu_milliseconds",
    "evicted_keys",
    "evicted_clients",
    "evicted_scripts",
    "total_eviction_exceeded_time",
    "current_eviction_exceeded_time",
    "keyspace_hits",
    "keyspace_misses",
];

const OF_SERVERS: [&str; 15] = [
    "pubsubshard_channels",
    "latest_fork_usec",
    "total_forks",
    "migrate_cached_sockets",
    "slave_expires_tracked_keys",
    "active_defrag_hits",
    "active_defrag_misses",
    "active_defrag_key_hits",
    "active_defrag_key_misses",
    "total_active_defrag_time",
    "current_active_defrag_time",
    "tracking_total_keys",
    "tracking_total_items",
    "tracking_total_prefixes",
    "unexpected_error_replies",
];

const OF_THREADS: [&str; 4] = [
    "io_threaded_reads_processed",
    "io_threaded_writes_processed",
    "io_threaded_total_prefetch_batches",
    "io_threaded_total_prefetch_entries",
];

fn sentinel(lines: &mut Lines, cx: &Cx<'_>) {
    let machine = &cx.shell.machine;
    let summaries = machine.summaries();
    let tilt = machine.tilt();
    let scripts = machine.scripts();
    let failpoints = machine.failpoints();
    lines.section("Sentinel");
    lines.field("sentinel_masters", summaries.len());
    lines.flag("sentinel_tilt", tilt.is_some());
    lines.field("sentinel_tilt_since_seconds", tilt.map_or(-1, |since| since.as_secs() as i64));
    lines.field("sentinel_total_tilt", machine.tilts());
    lines.field("sentinel_running_scripts", scripts.iter().filter(|script| script.runs_for.is_some()).count());
    lines.field("sentinel_scripts_queue_length", scripts.len());
    let flags = u8::from(failpoints.after_election) + 2 * u8::from(failpoints.after_promotion);
    lines.field("sentinel_simulate_failure_flags", flags);
    // With three, the copy was not needed for a majority.
    if crate::control::presence::has_met_copy() && summaries.iter().any(|primary| primary.sentinels < 3) {
        lines.flag("sentinel_copy_refused", true);
    }
    for (index, primary) in summaries.iter().enumerate() {
        lines.named(
            format_args!("master{index}"),
            format_args!(
                "name={},status={},address={},slaves={},sentinels={}",
                primary.name, primary.status, primary.addr, primary.replicas, primary.sentinels
            ),
        );
    }
}
