//! The INFO fields that hold a single figure, with the metric names that dashboards use.

use quorate_gateway::Counter;

use super::encoder::Kind;

pub(super) struct Field {
    /// `None` if it follows from `name`.
    info: Option<&'static str>,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The factor that converts the field to the metric's unit.
    pub(super) scale: f64,
    pub(super) help: &'static str,
}

impl Field {
    /// The name of the field in INFO, or of a part of its value. By default it is the metric's name without its first word and `_total`.
    pub(super) fn info(&self) -> &'static str {
        let (_, name) = self.name.split_once('_').expect("each name begins with redis_ or quorate_");
        self.info.unwrap_or(name.trim_end_matches("_total"))
    }

    const fn of(self, info: &'static str) -> Field {
        Field { info: Some(info), ..self }
    }

    const fn scaled(self, scale: f64) -> Field {
        Field { scale, ..self }
    }
}

const fn gauge(name: &'static str, help: &'static str) -> Field {
    Field { info: None, name, kind: Kind::Gauge, scale: 1.0, help }
}

const fn counter(name: &'static str, help: &'static str) -> Field {
    Field { info: None, name, kind: Kind::Counter, scale: 1.0, help }
}

const fn odd(name: &'static str, help: &'static str) -> Field {
    Field { info: None, name, kind: Kind::OddCounter, scale: 1.0, help }
}

pub(super) fn client_port_counters() -> Vec<Field> {
    Counter::ALL.iter().map(|declared| counter(declared.metric(), declared.help())).collect()
}

pub(super) static FIELDS: &[Field] = &[
    gauge(
        "quorate_tls_certificate_expires_in_seconds",
        "Seconds until its certificate, an intermediate or their CA expires.",
    )
    .of("tls_server_cert_expires_in_seconds"),
    gauge("quorate_tls_certificate_problems", "Faults of its certificates, and refused changes of their files."),
    gauge("redis_uptime_in_seconds", "Seconds since the process started."),
    gauge("redis_process_id", "PID of the process."),
    // Clients
    gauge("redis_connected_clients", "Connections of clients."),
    gauge("redis_blocked_clients", "Clients that wait in a blocking command."),
    gauge("redis_tracking_clients", "Clients that use client-side caching."),
    gauge("quorate_maintenance_clients", "Clients that listen to maintenance notifications."),
    gauge("redis_pubsub_clients", "Clients with a subscription."),
    gauge("redis_watching_clients", "Clients that watch keys (WATCH)."),
    gauge("redis_total_watched_keys", "Watched keys."),
    gauge("redis_total_blocking_keys", "Keys for which clients wait."),
    gauge("redis_clients_in_timeout_table", "Blocked clients with a timeout."),
    gauge("redis_max_clients", "Maximum number of client connections.").of("maxclients"),
    gauge("redis_config_maxclients", "Maximum number of client connections.").of("maxclients"),
    gauge("redis_cluster_connections", "Connections of the cluster bus."),
    // Memory
    gauge("quorate_memory_allocated_bytes", "Allocated bytes.").of("used_memory"),
    gauge("redis_memory_used_rss_bytes", "Bytes of the process in physical memory.").of("used_memory_rss"),
    gauge("redis_memory_used_peak_bytes", "Largest number of allocated bytes so far.").of("used_memory_peak"),
    gauge("redis_memory_used_overhead_bytes", "Allocated bytes that hold no data.").of("used_memory_overhead"),
    gauge("redis_memory_used_startup_bytes", "Bytes that were allocated at the start.").of("used_memory_startup"),
    gauge("redis_memory_used_dataset_bytes", "Allocated bytes that hold data.").of("used_memory_dataset"),
    gauge("redis_memory_used_lua_bytes", "Bytes of the script engines.").of("used_memory_lua"),
    gauge("redis_memory_used_scripts_bytes", "Bytes of cached scripts.").of("used_memory_scripts"),
    gauge("redis_memory_max_bytes", "Memory limit in bytes; 0 is no limit.").of("maxmemory"),
    gauge("redis_config_maxmemory", "Memory limit in bytes; 0 is no limit.").of("maxmemory"),
    gauge("redis_total_system_memory_bytes", "Memory of the machine.").of("total_system_memory"),
    gauge("redis_mem_fragmentation_ratio", "Bytes in physical memory per allocated byte."),
    gauge("redis_mem_fragmentation_bytes", "Bytes in physical memory beyond the allocated bytes."),
    gauge("redis_mem_clients_normal", "Bytes of client buffers."),
    gauge("redis_mem_clients_slaves", "Bytes of replica buffers."),
    gauge("redis_allocator_active_bytes", "Bytes in pages of the allocator.").of("allocator_active"),
    gauge("redis_allocator_allocated_bytes", "Bytes that the allocator has handed out.").of("allocator_allocated"),
    gauge("redis_allocator_resident_bytes", "Bytes of the allocator in physical memory.").of("allocator_resident"),
    gauge("redis_allocator_frag_bytes", "Bytes in pages beyond those handed out."),
    gauge("redis_allocator_frag_ratio", "Bytes in pages per byte handed out."),
    gauge("redis_allocator_rss_bytes", "Resident bytes beyond those in pages."),
    gauge("redis_allocator_rss_ratio", "Resident bytes per byte in pages."),
    gauge("redis_lazyfree_pending_objects", "Values that wait to be freed."),
    // Persistence
    gauge("redis_loading_dump_file", "Whether a dataset is being loaded.").of("loading"),
    gauge("redis_rdb_changes_since_last_save", "Changes since the last snapshot."),
    gauge("redis_rdb_bgsave_in_progress", "Whether a snapshot is being written."),
    gauge("redis_rdb_last_save_timestamp_seconds", "Unix time of the last snapshot.").of("rdb_last_save_time"),
    gauge("redis_rdb_last_bgsave_status", "Whether the last snapshot succeeded."),
    gauge("redis_rdb_last_bgsave_duration_sec", "Duration of the last snapshot.").of("rdb_last_bgsave_time_sec"),
    gauge("redis_rdb_current_bgsave_duration_sec", "Duration of the current snapshot.")
        .of("rdb_current_bgsave_time_sec"),
    gauge("redis_rdb_last_cow_size_bytes", "Bytes copied for the last snapshot.").of("rdb_last_cow_size"),
    counter("redis_rdb_saves_total", "Snapshots since the start."),
    gauge("redis_aof_enabled", "Whether the append-only file is enabled."),
    gauge("redis_aof_rewrite_in_progress", "Whether an AOF rewrite is running."),
    gauge("redis_aof_rewrite_scheduled", "Whether an AOF rewrite is scheduled."),
    gauge("redis_aof_last_rewrite_duration_sec", "Duration of the last AOF rewrite.").of("aof_last_rewrite_time_sec"),
    gauge("redis_aof_current_rewrite_duration_sec", "Duration of the current AOF rewrite.")
        .of("aof_current_rewrite_time_sec"),
    gauge("redis_aof_last_bgrewrite_status", "Whether the last AOF rewrite succeeded."),
    gauge("redis_aof_last_write_status", "Whether the last write to the AOF succeeded."),
    gauge("quorate_aof_follows_data", "Whether a restart would find the dataset in the AOF."),
    gauge("quorate_disk_total_bytes", "Size of the file system of the AOF."),
    gauge("quorate_disk_free_bytes", "Free space of that file system."),
    gauge("quorate_disk_needed_bytes", "Free space for the next AOF rewrite, and for further writes."),
    gauge("quorate_disk_space_low", "Whether less space than that is free, or hardly any inodes."),
    gauge("quorate_disk_full", "Whether the disk is too full for writes."),
    gauge("redis_aof_last_cow_size_bytes", "Bytes copied for the last AOF rewrite.").of("aof_last_cow_size"),
    gauge("redis_aof_current_size_bytes", "Size of the AOF.").of("aof_current_size"),
    gauge("redis_aof_base_size_bytes", "Size of the AOF after the last rewrite.").of("aof_base_size"),
    gauge("redis_aof_pending_bio_fsync", "Fsyncs of the AOF that wait."),
    gauge("redis_aof_delayed_fsync", "Writes to the AOF that waited for an fsync."),
    // Stats
    counter("redis_connections_received_total", "Received connections.").of("total_connections_received"),
    counter("redis_commands_processed_total", "Processed commands.").of("total_commands_processed"),
    counter("redis_rejected_connections_total", "Rejected connections."),
    counter("redis_net_input_bytes_total", "Bytes received.").of("total_net_input_bytes"),
    counter("redis_net_output_bytes_total", "Bytes sent.").of("total_net_output_bytes"),
    counter("redis_net_repl_input_bytes_total", "Bytes received for replication.").of("total_net_repl_input_bytes"),
    counter("redis_net_repl_output_bytes_total", "Bytes sent for replication.").of("total_net_repl_output_bytes"),
    counter("redis_expired_keys_total", "Keys that expired."),
    counter("redis_evicted_keys_total", "Keys that were evicted."),
    counter("redis_evicted_clients_total", "Clients disconnected because of maxmemory-clients."),
    counter("redis_keyspace_hits_total", "Lookups that found their key."),
    counter("redis_keyspace_misses_total", "Lookups that didn't find their key."),
    counter("redis_total_error_replies_total", "Error replies."),
    counter("redis_total_reads_processed_total", "Reads from sockets."),
    counter("redis_total_writes_processed_total", "Writes to sockets."),
    counter("quorate_planned_operations_total", "Failovers and shutdowns for which writes had to wait."),
    counter("quorate_planned_moved_clients_total", "Clients that left after MOVING."),
    counter("quorate_planned_waiting_requests_total", "Requests that waited for a failover or for slots."),
    counter("quorate_planned_relayed_clients_total", "Clients that were relayed to a new primary."),
    counter("quorate_planned_refused_clients_total", "Clients that could not be relayed."),
    odd("redis_unexpected_error_replies", "Errors of commands from a primary or from the AOF."),
    odd("redis_dump_payload_sanitizations", "DUMP payloads that were checked in depth."),
    counter(
        "redis_client_query_buffer_limit_disconnections_total",
        "Clients disconnected because of client-query-buffer-limit.",
    ),
    counter(
        "redis_client_output_buffer_limit_disconnections_total",
        "Clients disconnected because of client-output-buffer-limit.",
    ),
    counter("redis_eventloop_cycles_total", "Turns of the event loops."),
    counter("redis_eventloop_duration_sum_usec_total", "Time that the event loops worked, in microseconds.")
        .of("eventloop_duration_sum"),
    counter("redis_eventloop_duration_cmd_sum_usec_total", "Part of this time in which commands ran, in microseconds.")
        .of("eventloop_duration_cmd_sum"),
    gauge("redis_instantaneous_eventloop_cycles_per_sec", "Turns of the event loops per second."),
    gauge("redis_instantaneous_eventloop_duration_usec", "Average duration of a turn, in microseconds."),
    gauge("redis_instantaneous_ops_per_sec", "Commands per second."),
    gauge("redis_pubsub_channels", "Channels with subscribers."),
    gauge("redis_pubsub_patterns", "Patterns with subscribers."),
    gauge("redis_pubsubshard_channels", "Sharded channels with subscribers."),
    gauge("redis_latest_fork_usec", "Always 0, because the server never forks."),
    gauge("redis_slave_expires_tracked_keys", "Keys that a writable replica expires itself."),
    // Replication
    gauge("redis_connected_slaves", "Connected replicas."),
    gauge("quorate_set_aside_tails", "Files with commands that a new primary lacked."),
    gauge("quorate_set_aside_snapshots", "Snapshots with writes that a new primary lacked."),
    gauge("quorate_set_aside_bytes", "Size of the files that were set aside."),
    gauge("redis_master_repl_offset", "Replication offset of the server, in bytes."),
    gauge("redis_slave_repl_offset", "Applied part of the primary's stream, in bytes."),
    gauge("redis_slave_read_only", "Whether the replica refuses writes of clients."),
    gauge("redis_slave_priority", "Promotion priority: the lowest comes first, 0 never."),
    gauge("redis_second_repl_offset", "Offset at which the previous replication ID ends."),
    gauge("redis_repl_backlog_is_active", "Whether there is a replication backlog.").of("repl_backlog_active"),
    gauge("redis_replication_backlog_bytes", "Configured size of the replication backlog.").of("repl_backlog_size"),
    gauge("redis_repl_backlog_first_byte_offset", "Offset at which the backlog begins."),
    gauge("redis_repl_backlog_history_bytes", "Bytes in the replication backlog.").of("repl_backlog_histlen"),
    gauge("quorate_unreplicated_age_seconds", "Age of the oldest write that a replica lacks.")
        .of("unreplicated_age_ms")
        .scaled(0.001),
    gauge("quorate_unreplicated_writes_held", "Whether writes wait, because the cluster node may be cut off."),
    gauge("quorate_sync_repl_members", "Servers that must have a write before its client gets the reply."),
    gauge("quorate_sync_repl_lagging_members", "Such servers for which writes wait."),
    gauge("quorate_sync_repl_committed_offset", "Offset up to which all of these servers have the writes, in bytes."),
    counter("quorate_txn_committed_total", "Requests on several shards that have taken effect."),
    counter("quorate_txn_refused_total", "Such requests that a limit or a shard has refused."),
    counter("quorate_txn_timed_out_total", "Such requests that were not done within 4 seconds."),
    counter("quorate_txn_unknown_total", "Such requests with an unknown outcome."),
    counter("quorate_txn_retries_total", "Attempts of such requests that were repeated."),
    counter("quorate_txn_conflicts_total", "Attempts that have lost their locks to an older request."),
    counter("quorate_txn_copied_bytes_total", "Bytes of keys and replies for such requests."),
    gauge("quorate_txn_waiting_requests", "Requests that wait for a locked slot."),
    gauge("quorate_txn_locked_slots", "Slots that requests on several shards have locked."),
    gauge("quorate_txn_open_records", "Votes and decisions that await another shard."),
    gauge("quorate_sync_repl_waiting_clients", "Clients whose replies wait."),
    counter("quorate_sync_repl_waits_total", "Times that replies waited for replicas."),
    counter("quorate_sync_repl_wait_seconds_total", "Duration of these waits.").of("sync_repl_wait_usec").scaled(1e-6),
    gauge("quorate_plain_reaches_primaries", "Whether the client port can open a link to each working primary."),
    gauge("quorate_plain_clients", "Clients on the client port."),
    gauge("quorate_plain_waiting_clients", "Clients of the client port that wait for a primary."),
    gauge("quorate_plain_guests", "Sessions that run the requests of plain clients."),
    gauge("quorate_plain_links", "Open links to other nodes, for the client port."),
    gauge("quorate_plain_proxies", "Proxies that have a link to this host."),
    gauge("quorate_plain_proxy_guests", "Sessions that run the requests of their clients."),
    gauge("quorate_proxy_ready", "Whether this proxy reaches a primary for each slot."),
    gauge("quorate_proxy_detours", "Primaries that this proxy reaches only through another host."),
    gauge("quorate_proxy_refused_links", "Links of this proxy whose login fails."),
    odd("redis_replica_resyncs_full", "Full synchronizations with replicas.").of("sync_full"),
    odd("redis_replica_partial_resync_accepted", "Accepted partial resynchronizations.").of("sync_partial_ok"),
    odd("redis_replica_partial_resync_denied", "Refused partial resynchronizations.").of("sync_partial_err"),
    // CPU
    counter("redis_cpu_sys_seconds_total", "CPU time in the kernel.").of("used_cpu_sys"),
    counter("redis_cpu_user_seconds_total", "CPU time in user mode.").of("used_cpu_user"),
    counter("redis_cpu_sys_children_seconds_total", "CPU time of child processes in the kernel.")
        .of("used_cpu_sys_children"),
    counter("redis_cpu_user_children_seconds_total", "CPU time of child processes in user mode.")
        .of("used_cpu_user_children"),
    gauge("redis_cluster_enabled", "Whether the server is a cluster node."),
];

/// Fields of a replica, which get its primary as labels.
pub(super) static LINK: &[Field] = &[
    gauge("redis_master_last_io_seconds_ago", "Seconds since the primary sent data."),
    gauge("redis_master_sync_in_progress", "Whether the replica is in a full sync."),
];

/// Parts of `db0:keys=5,expires=1,avg_ttl=1500`.
pub(super) static DATABASE: &[Field] = &[
    gauge("redis_db_keys", "Keys in the database.").of("keys"),
    gauge("redis_db_keys_expiring", "Keys with a TTL.").of("expires"),
    gauge("redis_db_avg_ttl_seconds", "Average remaining TTL of the keys that have one.").of("avg_ttl").scaled(0.001),
];

/// Parts of `slave0`.
pub(super) static REPLICA: &[Field] = &[
    gauge("redis_connected_slave_offset_bytes", "Offset that the replica has acknowledged.").of("offset"),
    gauge("redis_connected_slave_lag_seconds", "Seconds since the replica's last acknowledgement.").of("lag"),
];

/// Parts of `cmdstat_get`.
pub(super) static COMMAND: &[Field] = &[
    counter("redis_commands_total", "Calls of the command.").of("calls"),
    counter("redis_commands_duration_seconds_total", "Total duration of the calls.").of("usec").scaled(1e-6),
    counter("redis_commands_rejected_calls_total", "Calls that were rejected before they ran.").of("rejected_calls"),
    counter("redis_commands_failed_calls_total", "Calls that failed with an error.").of("failed_calls"),
];

/// Parts of `errorstat_ERR`.
pub(super) static ERROR: &[Field] =
    &[counter("redis_errors_total", "Error replies sent to clients, by their error code.").of("count")];

/// Fields of CLUSTER INFO.
pub(super) static CLUSTER: &[Field] = &[
    gauge("redis_cluster_slots_assigned", "Slots with an owner."),
    gauge("redis_cluster_slots_ok", "Slots with an owner that is neither suspected nor failed."),
    gauge("redis_cluster_slots_pfail", "Slots with an owner that this node suspects (PFAIL)."),
    gauge("redis_cluster_slots_fail", "Slots with an owner that has failed (FAIL)."),
    gauge("redis_cluster_known_nodes", "Nodes of the cluster that this node knows."),
    gauge("redis_cluster_size", "Primaries that own slots."),
    gauge("redis_cluster_current_epoch", "Current epoch of the cluster, as this node knows it."),
    gauge("redis_cluster_my_epoch", "Configuration epoch of this node."),
    counter("redis_cluster_messages_sent_total", "Messages sent on the bus.").of("cluster_stats_messages_sent"),
    counter("redis_cluster_messages_received_total", "Messages received on the bus.")
        .of("cluster_stats_messages_received"),
];

pub(super) static SENTINEL: &[Field] = &[
    gauge("redis_sentinel_masters", "Primaries that the Sentinel watches."),
    gauge("redis_sentinel_tilt", "Whether the Sentinel is in TILT mode, in which it only watches."),
    gauge("redis_sentinel_running_scripts", "Scripts that run."),
    gauge("redis_sentinel_scripts_queue_length", "Scripts that run or wait."),
];
