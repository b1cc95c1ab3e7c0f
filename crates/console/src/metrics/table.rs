//! The INFO fields that hold a single figure, with the metric names that dashboards use.

use super::encoder::Kind;

pub(super) struct Field {
    /// The name of the field in INFO, or of a part of its value.
    pub(super) info: &'static str,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The factor that converts the field to the metric's unit.
    pub(super) scale: f64,
    pub(super) help: &'static str,
}

impl Field {
    const fn scaled(self, scale: f64) -> Field {
        Field { scale, ..self }
    }
}

const fn gauge(info: &'static str, name: &'static str, help: &'static str) -> Field {
    Field { info, name, kind: Kind::Gauge, scale: 1.0, help }
}

const fn counter(info: &'static str, name: &'static str, help: &'static str) -> Field {
    Field { info, name, kind: Kind::Counter, scale: 1.0, help }
}

const fn odd(info: &'static str, name: &'static str, help: &'static str) -> Field {
    Field { info, name, kind: Kind::OddCounter, scale: 1.0, help }
}

pub(super) static FIELDS: &[Field] = &[
    gauge(
        "tls_server_cert_expires_in_seconds",
        "quorate_tls_certificate_expires_in_seconds",
        "Seconds until its certificate expires.",
    ),
    gauge("uptime_in_seconds", "redis_uptime_in_seconds", "Seconds since the process started."),
    gauge("process_id", "redis_process_id", "PID of the process."),
    // Clients
    gauge("connected_clients", "redis_connected_clients", "Connections of clients."),
    gauge("blocked_clients", "redis_blocked_clients", "Clients that wait in a blocking command."),
    gauge("tracking_clients", "redis_tracking_clients", "Clients that use client-side caching."),
    gauge("maintenance_clients", "quorate_maintenance_clients", "Clients that listen to maintenance notifications."),
    gauge("pubsub_clients", "redis_pubsub_clients", "Clients with a subscription."),
    gauge("watching_clients", "redis_watching_clients", "Clients that watch keys (WATCH)."),
    gauge("total_watched_keys", "redis_total_watched_keys", "Watched keys."),
    gauge("total_blocking_keys", "redis_total_blocking_keys", "Keys for which clients wait."),
    gauge("clients_in_timeout_table", "redis_clients_in_timeout_table", "Blocked clients with a timeout."),
    gauge("maxclients", "redis_max_clients", "Maximum number of client connections."),
    gauge("cluster_connections", "redis_cluster_connections", "Connections of the cluster bus."),
    // Memory
    gauge("used_memory", "redis_memory_used_bytes", "Allocated bytes."),
    gauge("used_memory_rss", "redis_memory_used_rss_bytes", "Bytes of the process in physical memory."),
    gauge("used_memory_peak", "redis_memory_used_peak_bytes", "Largest number of allocated bytes so far."),
    gauge("used_memory_overhead", "redis_memory_used_overhead_bytes", "Allocated bytes that hold no data."),
    gauge("used_memory_startup", "redis_memory_used_startup_bytes", "Bytes that were allocated at the start."),
    gauge("used_memory_dataset", "redis_memory_used_dataset_bytes", "Allocated bytes that hold data."),
    gauge("used_memory_lua", "redis_memory_used_lua_bytes", "Bytes of the script engines."),
    gauge("used_memory_scripts", "redis_memory_used_scripts_bytes", "Bytes of cached scripts."),
    gauge("maxmemory", "redis_memory_max_bytes", "Memory limit in bytes; 0 is no limit."),
    gauge("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio", "Bytes in physical memory per allocated byte."),
    gauge(
        "mem_fragmentation_bytes",
        "redis_mem_fragmentation_bytes",
        "Bytes in physical memory beyond the allocated bytes.",
    ),
    gauge("mem_clients_normal", "redis_mem_clients_normal", "Bytes of client buffers."),
    gauge("mem_clients_slaves", "redis_mem_clients_slaves", "Bytes of replica buffers."),
    gauge(
        "mem_not_counted_for_evict",
        "redis_mem_not_counted_for_eviction_bytes",
        "Bytes that don't count towards the limit.",
    ),
    gauge("allocator_active", "redis_allocator_active_bytes", "Bytes in pages of the allocator."),
    gauge("allocator_allocated", "redis_allocator_allocated_bytes", "Bytes that the allocator has handed out."),
    gauge("allocator_resident", "redis_allocator_resident_bytes", "Bytes of the allocator in physical memory."),
    gauge("allocator_frag_bytes", "redis_allocator_frag_bytes", "Bytes in pages beyond those handed out."),
    gauge("allocator_frag_ratio", "redis_allocator_frag_ratio", "Bytes in pages per byte handed out."),
    gauge("allocator_rss_bytes", "redis_allocator_rss_bytes", "Resident bytes beyond those in pages."),
    gauge("allocator_rss_ratio", "redis_allocator_rss_ratio", "Resident bytes per byte in pages."),
    gauge("lazyfree_pending_objects", "redis_lazyfree_pending_objects", "Values that wait to be freed."),
    // Persistence
    gauge("loading", "redis_loading_dump_file", "Whether a dataset is being loaded."),
    gauge("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save", "Changes since the last snapshot."),
    gauge("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress", "Whether a snapshot is being written."),
    gauge("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds", "Unix time of the last snapshot."),
    gauge("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status", "Whether the last snapshot succeeded."),
    gauge("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec", "Duration of the last snapshot."),
    gauge("rdb_current_bgsave_time_sec", "redis_rdb_current_bgsave_duration_sec", "Duration of the current snapshot."),
    gauge("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes", "Bytes copied for the last snapshot."),
    counter("rdb_saves", "redis_rdb_saves_total", "Snapshots since the start."),
    gauge("aof_enabled", "redis_aof_enabled", "Whether the append-only file is enabled."),
    gauge("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress", "Whether an AOF rewrite is running."),
    gauge("aof_rewrite_scheduled", "redis_aof_rewrite_scheduled", "Whether an AOF rewrite is scheduled."),
    gauge("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec", "Duration of the last AOF rewrite."),
    gauge(
        "aof_current_rewrite_time_sec",
        "redis_aof_current_rewrite_duration_sec",
        "Duration of the current AOF rewrite.",
    ),
    gauge("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status", "Whether the last AOF rewrite succeeded."),
    gauge("aof_last_write_status", "redis_aof_last_write_status", "Whether the last write to the AOF succeeded."),
    gauge("aof_last_cow_size", "redis_aof_last_cow_size_bytes", "Bytes copied for the last AOF rewrite."),
    gauge("aof_current_size", "redis_aof_current_size_bytes", "Size of the AOF."),
    gauge("aof_base_size", "redis_aof_base_size_bytes", "Size of the AOF after the last rewrite."),
    gauge("aof_pending_bio_fsync", "redis_aof_pending_bio_fsync", "Fsyncs of the AOF that wait."),
    gauge("aof_delayed_fsync", "redis_aof_delayed_fsync", "Writes to the AOF that waited for an fsync."),
    // Stats
    counter("total_connections_received", "redis_connections_received_total", "Received connections."),
    counter("total_commands_processed", "redis_commands_processed_total", "Processed commands."),
    counter("rejected_connections", "redis_rejected_connections_total", "Rejected connections."),
    counter("total_net_input_bytes", "redis_net_input_bytes_total", "Bytes received."),
    counter("total_net_output_bytes", "redis_net_output_bytes_total", "Bytes sent."),
    counter("total_net_repl_input_bytes", "redis_net_repl_input_bytes_total", "Bytes received for replication."),
    counter("total_net_repl_output_bytes", "redis_net_repl_output_bytes_total", "Bytes sent for replication."),
    counter("expired_keys", "redis_expired_keys_total", "Keys that expired."),
    counter("evicted_keys", "redis_evicted_keys_total", "Keys that were evicted."),
    counter("evicted_clients", "redis_evicted_clients_total", "Clients disconnected because of maxmemory-clients."),
    counter("keyspace_hits", "redis_keyspace_hits_total", "Lookups that found their key."),
    counter("keyspace_misses", "redis_keyspace_misses_total", "Lookups that didn't find their key."),
    counter("total_error_replies", "redis_total_error_replies_total", "Error replies."),
    counter("total_reads_processed", "redis_total_reads_processed_total", "Reads from sockets."),
    counter("total_writes_processed", "redis_total_writes_processed_total", "Writes to sockets."),
    counter(
        "planned_operations",
        "quorate_planned_operations_total",
        "Failovers and shutdowns for which writes had to wait.",
    ),
    counter("planned_moved_clients", "quorate_planned_moved_clients_total", "Clients that left after MOVING."),
    counter(
        "planned_waiting_requests",
        "quorate_planned_waiting_requests_total",
        "Requests that waited for a failover or for slots.",
    ),
    counter(
        "planned_relayed_clients",
        "quorate_planned_relayed_clients_total",
        "Clients that were relayed to a new primary.",
    ),
    counter("planned_refused_clients", "quorate_planned_refused_clients_total", "Clients that could not be relayed."),
    odd(
        "unexpected_error_replies",
        "redis_unexpected_error_replies",
        "Errors of commands from a primary or from the AOF.",
    ),
    odd("dump_payload_sanitizations", "redis_dump_payload_sanitizations", "DUMP payloads that were checked in depth."),
    counter(
        "client_query_buffer_limit_disconnections",
        "redis_client_query_buffer_limit_disconnections_total",
        "Clients disconnected because of client-query-buffer-limit.",
    ),
    counter(
        "client_output_buffer_limit_disconnections",
        "redis_client_output_buffer_limit_disconnections_total",
        "Clients disconnected because of client-output-buffer-limit.",
    ),
    counter("eventloop_cycles", "redis_eventloop_cycles_total", "Turns of the event loops."),
    counter(
        "eventloop_duration_sum",
        "redis_eventloop_duration_sum_usec_total",
        "Time that the event loops worked, in microseconds.",
    ),
    counter(
        "eventloop_duration_cmd_sum",
        "redis_eventloop_duration_cmd_sum_usec_total",
        "Part of this time in which commands ran, in microseconds.",
    ),
    gauge(
        "instantaneous_eventloop_cycles_per_sec",
        "redis_instantaneous_eventloop_cycles_per_sec",
        "Turns of the event loops per second.",
    ),
    gauge(
        "instantaneous_eventloop_duration_usec",
        "redis_instantaneous_eventloop_duration_usec",
        "Average duration of a turn, in microseconds.",
    ),
    gauge("instantaneous_ops_per_sec", "redis_instantaneous_ops_per_sec", "Commands per second."),
    gauge("pubsub_channels", "redis_pubsub_channels", "Channels with subscribers."),
    gauge("pubsub_patterns", "redis_pubsub_patterns", "Patterns with subscribers."),
    gauge("pubsubshard_channels", "redis_pubsubshard_channels", "Sharded channels with subscribers."),
    gauge("latest_fork_usec", "redis_latest_fork_usec", "Always 0, because the server never forks."),
    gauge(
        "slave_expires_tracked_keys",
        "redis_slave_expires_tracked_keys",
        "Keys that a writable replica expires itself.",
    ),
    // Replication
    gauge("connected_slaves", "redis_connected_slaves", "Connected replicas."),
    gauge("set_aside_tails", "quorate_set_aside_tails", "Files with commands that a new primary lacked."),
    gauge("set_aside_snapshots", "quorate_set_aside_snapshots", "Snapshots with writes that a new primary lacked."),
    gauge("set_aside_bytes", "quorate_set_aside_bytes", "Size of the files that were set aside."),
    gauge("master_repl_offset", "redis_master_repl_offset", "Replication offset of the server, in bytes."),
    gauge("slave_repl_offset", "redis_slave_repl_offset", "Applied part of the primary's stream, in bytes."),
    gauge("slave_read_only", "redis_slave_read_only", "Whether the replica refuses writes of clients."),
    gauge("slave_priority", "redis_slave_priority", "Promotion priority: the lowest comes first, 0 never."),
    gauge("second_repl_offset", "redis_second_repl_offset", "Offset at which the previous replication ID ends."),
    gauge("repl_backlog_active", "redis_repl_backlog_is_active", "Whether there is a replication backlog."),
    gauge("repl_backlog_size", "redis_replication_backlog_bytes", "Configured size of the replication backlog."),
    gauge(
        "repl_backlog_first_byte_offset",
        "redis_repl_backlog_first_byte_offset",
        "Offset at which the backlog begins.",
    ),
    gauge("repl_backlog_histlen", "redis_repl_backlog_history_bytes", "Bytes in the replication backlog."),
    gauge("unreplicated_age_ms", "quorate_unreplicated_age_seconds", "Age of the oldest write that a replica lacks.")
        .scaled(0.001),
    gauge(
        "unreplicated_writes_held",
        "quorate_unreplicated_writes_held",
        "Whether writes wait, because the cluster node may be cut off.",
    ),
    gauge(
        "sync_repl_members",
        "quorate_sync_repl_members",
        "Servers that must have a write before its client gets the reply.",
    ),
    gauge("sync_repl_lagging_members", "quorate_sync_repl_lagging_members", "Such servers for which writes wait."),
    gauge(
        "sync_repl_committed_offset",
        "quorate_sync_repl_committed_offset",
        "Offset up to which all of these servers have the writes, in bytes.",
    ),
    counter("txn_committed", "quorate_txn_committed_total", "Requests on several shards that have taken effect."),
    counter("txn_refused", "quorate_txn_refused_total", "Such requests that a limit or a shard has refused."),
    counter("txn_timed_out", "quorate_txn_timed_out_total", "Such requests that were not done within 4 seconds."),
    counter("txn_unknown", "quorate_txn_unknown_total", "Such requests with an unknown outcome."),
    counter("txn_retries", "quorate_txn_retries_total", "Attempts of such requests that were repeated."),
    counter("txn_conflicts", "quorate_txn_conflicts_total", "Attempts that have lost their locks to an older request."),
    counter("txn_copied_bytes", "quorate_txn_copied_bytes_total", "Bytes of keys and replies for such requests."),
    gauge("txn_waiting_requests", "quorate_txn_waiting_requests", "Requests that wait for a locked slot."),
    gauge("txn_locked_slots", "quorate_txn_locked_slots", "Slots that requests on several shards have locked."),
    gauge("txn_open_records", "quorate_txn_open_records", "Votes and decisions that await another shard."),
    gauge("sync_repl_waiting_clients", "quorate_sync_repl_waiting_clients", "Clients whose replies wait."),
    counter("sync_repl_waits", "quorate_sync_repl_waits_total", "Times that replies waited for replicas."),
    counter("sync_repl_wait_usec", "quorate_sync_repl_wait_seconds_total", "Duration of these waits.").scaled(1e-6),
    gauge("plain_clients", "quorate_plain_clients", "Clients on the plain port."),
    gauge(
        "plain_waiting_clients",
        "quorate_plain_waiting_clients",
        "Clients of the plain port that wait for a primary.",
    ),
    gauge("plain_guests", "quorate_plain_guests", "Sessions that run the requests of plain clients."),
    gauge("plain_links", "quorate_plain_links", "Open links to other nodes, for the plain port."),
    counter("plain_broken_links", "quorate_plain_broken_links_total", "Such links that were lost."),
    counter("plain_forwarded_requests", "quorate_plain_forwarded_requests_total", "Requests that a link has carried."),
    counter("plain_spanning_requests", "quorate_plain_spanning_requests_total", "Requests that needed several shards."),
    counter("plain_delayed_requests", "quorate_plain_delayed_requests_total", "Requests that waited for a primary."),
    counter(
        "plain_timed_out_requests",
        "quorate_plain_timed_out_requests_total",
        "Requests that got LOADING after that.",
    ),
    counter(
        "plain_unknown_outcomes",
        "quorate_plain_unknown_outcomes_total",
        "Clients closed because an outcome was unknown.",
    ),
    odd("sync_full", "redis_replica_resyncs_full", "Full synchronizations with replicas."),
    odd("sync_partial_ok", "redis_replica_partial_resync_accepted", "Accepted partial resynchronizations."),
    odd("sync_partial_err", "redis_replica_partial_resync_denied", "Refused partial resynchronizations."),
    // CPU
    counter("used_cpu_sys", "redis_cpu_sys_seconds_total", "CPU time in the kernel."),
    counter("used_cpu_user", "redis_cpu_user_seconds_total", "CPU time in user mode."),
    counter(
        "used_cpu_sys_children",
        "redis_cpu_sys_children_seconds_total",
        "CPU time of child processes in the kernel.",
    ),
    counter(
        "used_cpu_user_children",
        "redis_cpu_user_children_seconds_total",
        "CPU time of child processes in user mode.",
    ),
    gauge("cluster_enabled", "redis_cluster_enabled", "Whether the server is a cluster node."),
];

/// Fields of a replica, which get its primary as labels.
pub(super) static LINK: &[Field] = &[
    gauge("master_last_io_seconds_ago", "redis_master_last_io_seconds_ago", "Seconds since the primary sent data."),
    gauge("master_sync_in_progress", "redis_master_sync_in_progress", "Whether the replica is in a full sync."),
];

/// Parts of `db0:keys=5,expires=1,avg_ttl=1500`.
pub(super) static DATABASE: &[Field] = &[
    gauge("keys", "redis_db_keys", "Keys in the database."),
    gauge("expires", "redis_db_keys_expiring", "Keys with a TTL."),
    gauge("avg_ttl", "redis_db_avg_ttl_seconds", "Average remaining TTL of the keys that have one.").scaled(0.001),
];

/// Parts of `slave0`.
pub(super) static REPLICA: &[Field] = &[
    gauge("offset", "redis_connected_slave_offset_bytes", "Offset that the replica has acknowledged."),
    gauge("lag", "redis_connected_slave_lag_seconds", "Seconds since the replica's last acknowledgement."),
];

/// Parts of `cmdstat_get`.
pub(super) static COMMAND: &[Field] = &[
    counter("calls", "redis_commands_total", "Calls of the command."),
    counter("usec", "redis_commands_duration_seconds_total", "Total duration of the calls.").scaled(1e-6),
    counter("rejected_calls", "redis_commands_rejected_calls_total", "Calls that were rejected before they ran."),
    counter("failed_calls", "redis_commands_failed_calls_total", "Calls that failed with an error."),
];

/// Parts of `errorstat_ERR`.
pub(super) static ERROR: &[Field] =
    &[counter("count", "redis_errors_total", "Error replies sent to clients, by their error code.")];

/// Fields of CLUSTER INFO.
pub(super) static CLUSTER: &[Field] = &[
    gauge("cluster_slots_assigned", "redis_cluster_slots_assigned", "Slots with an owner."),
    gauge("cluster_slots_ok", "redis_cluster_slots_ok", "Slots with an owner that is neither suspected nor failed."),
    gauge("cluster_slots_pfail", "redis_cluster_slots_pfail", "Slots with an owner that this node suspects (PFAIL)."),
    gauge("cluster_slots_fail", "redis_cluster_slots_fail", "Slots with an owner that has failed (FAIL)."),
    gauge("cluster_known_nodes", "redis_cluster_known_nodes", "Nodes of the cluster that this node knows."),
    gauge("cluster_size", "redis_cluster_size", "Primaries that own slots."),
    gauge(
        "cluster_current_epoch",
        "redis_cluster_current_epoch",
        "Current epoch of the cluster, as this node knows it.",
    ),
    gauge("cluster_my_epoch", "redis_cluster_my_epoch", "Configuration epoch of this node."),
    counter("cluster_stats_messages_sent", "redis_cluster_messages_sent_total", "Messages sent on the bus."),
    counter(
        "cluster_stats_messages_received",
        "redis_cluster_messages_received_total",
        "Messages received on the bus.",
    ),
];

pub(super) static SENTINEL: &[Field] = &[
    gauge("sentinel_masters", "redis_sentinel_masters", "Primaries that the Sentinel watches."),
    gauge("sentinel_tilt", "redis_sentinel_tilt", "Whether the Sentinel is in TILT mode, in which it only watches."),
    gauge("sentinel_running_scripts", "redis_sentinel_running_scripts", "Scripts that run."),
    gauge("sentinel_scripts_queue_length", "redis_sentinel_scripts_queue_length", "Scripts that run or wait."),
];
