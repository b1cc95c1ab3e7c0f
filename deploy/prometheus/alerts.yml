# Alert rules for servers, Sentinels and proxies. Each of them judges its state with the code of `quorate status`, and exports the result
# as `quorate_problem`. A critical alert fires within a minute if the verdict is down.
# The parts with `redis_` metrics also cover Redis behind redis_exporter, which exports no verdict.
groups:
  - name: quorate
    interval: 5s
    rules:
      - alert: QuorateDown
        # These kinds have critical alerts of their own.
        expr: >-
          quorate_problem{verdict="down", kind!~"unresponsive|takes_no_writes|writes_held|read_only|cluster_down|slots_failed",
          kind!~"keeps_data|refuses_clients|sentinel_finds_down"}
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "Writes fail at {{ $labels.instance }} ({{ $labels.kind }})"
          description: "quorate status names the reason and the remedy. For a proxy, run it on the proxy's machine."
      - alert: QuorateDegraded
        expr: quorate_problem{verdict="degraded", kind=~"other|proxy"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports a problem{{ with $labels.node }} of {{ . }}{{ end }} ({{ $labels.kind }})"
          description: "The next failure could stop writes. quorate status names the reason and the remedy."
      - alert: QuorateRefusesClients
        expr: quorate_problem{kind="refuses_clients"}
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses new clients"
          description: "It has reached maxclients, or its certificate has expired."
      - alert: RedisDown
        expr: quorate_problem{kind="unresponsive"} or redis_up == 0
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} answers no request"
          description: "The process hangs, or runs a long script. Read its log."
      - alert: RedisTargetGone
        # A target is ours if its job or a label of the Helm chart says so, or if it has had our metrics.
        expr: >-
          up{job=~".*(quorate|redis).*"} == 0
          or up{app_kubernetes_io_name="quorate"} == 0
          or (up == 0 and on (job, instance) last_over_time(redis_up[1d]))
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} can't be reached"
          description: "If it was a primary, check with quorate status whether another server has taken over."
      - alert: RedisTakesNoWrites
        expr: quorate_takes_writes == 0
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is a primary that takes no writes"
          description: "It is full, loads its dataset, can't save to its disk, is paused, or is cut off. quorate status names the reason."
      - alert: QuorateTwoPrimaries
        expr: count by (job, namespace, app_kubernetes_io_instance, dataset) (quorate_primary_of_dataset) > 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} servers of {{ $labels.job }} are primaries of the same data"
          description: "Neither gets the writes of the other. quorate status names the way out if it gets both addresses."
      - alert: RedisReplicaBroken
        expr: redis_master_link_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no link to its primary {{ $labels.master_host }}:{{ $labels.master_port }}"
          description: "It serves old data. If it took over now, writes would be lost."
      - alert: RedisReplicaKeepsData
        expr: quorate_problem{kind="keeps_data"}
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has data that its primary lacks"
          description: "It doesn't follow, and clients of the primary miss these data. quorate status names the way out."
      - alert: RedisReplicaFarBehind
        expr: quorate_problem{kind="far_behind"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The replica {{ $labels.node }} is far behind {{ $labels.instance }}"
          description: "If the primary dies now, these writes are lost. Check the network and the load of the replica."
      - alert: RedisNoReplica
        expr: >-
          quorate_problem{kind="no_replica", node=""}
          or (redis_connected_slaves == 0 and on (instance) redis_instance_info{role="master", redis_mode="cluster"}
            unless on (job, instance) quorate_verdict)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no replica"
          description: "No node can take over its slots."
      - alert: QuorateCannotTakeOver
        expr: quorate_problem{kind="cannot_take_over", node=""}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A replica in the shard of {{ $labels.instance }} could not take over"
          description: "The loss of its primary may stop writes. quorate status names the replica and the reason."
      - alert: QuorateBadPlacement
        expr: group by (job, namespace, app_kubernetes_io_instance) (quorate_problem{kind="placement"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} would not survive the loss of one host or zone"
          description: "Too many copies or votes share it. quorate status names the host or the zone."
      - alert: QuoratePeerUnreachable
        expr: quorate_problem{kind="peer_unreachable"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not reach a port of another node"
          description: "The next failover may need it. quorate status names the port. Check the firewall, certificates and secrets."
      - alert: QuorateGatewayCutOff
        expr: quorate_problem{kind="gateway_cut_off"}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The client port of {{ $labels.instance }} does not reach a primary"
          description: "Requests at this host fail. Send its clients to another host, and run quorate status."
      - alert: RedisWritesHeld
        expr: quorate_problem{kind="writes_held"}
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Writes to {{ $labels.instance }} wait, because it may be cut off from the cluster"
          description: "A replica is silent, and too few other primaries answer. Check the network between the nodes."
      - alert: RedisAloneInSyncSet
        expr: quorate_problem{kind="only_copy"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "No replica has the acknowledged writes of {{ $labels.instance }}"
          description: "It uses sync-replication, but is alone in its sync set. The loss of this server would lose data."
      - alert: RedisMemoryNearlyFull
        expr: >-
          quorate_problem{kind="memory_nearly_full"}
          or (redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
            and on (instance) redis_instance_info{maxmemory_policy="noeviction"} unless on (job, instance) quorate_verdict)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than 90 % of maxmemory"
          description: "The server will soon refuse writes, because its maxmemory-policy evicts no keys."
      - alert: RedisSnapshotFailed
        expr: >-
          quorate_problem{kind="snapshot_failed"}
          or ((redis_rdb_last_bgsave_status == 0 or redis_aof_last_bgrewrite_status == 0) unless on (job, instance) quorate_verdict)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not write its last snapshot or the base of its append-only file"
          description: "With stop-writes-on-bgsave-error, the server may refuse writes. Look for a full disk."
      - alert: RedisAppendOnlyFileFailed
        expr: quorate_problem{kind="append_only_file"} or (redis_aof_last_write_status == 0 unless on (job, instance) quorate_verdict)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} can't write its append-only file"
          description: "Acknowledged writes may not survive a restart. Free disk space at once."
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_space_low == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Soon the next rewrite won't fit, and then writes stop. Free space, or enlarge the disk."
      - alert: QuorateDataNotOnDisk
        expr: quorate_aof_follows_data == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The files of {{ $labels.instance }} don't follow its data"
          description: "A restart would lose its copy. Keep it running, and see the reason in quorate status."
      - alert: RedisClusterDown
        expr: >-
          quorate_problem{kind="cluster_down"}
          or ((redis_cluster_state == 0 or redis_cluster_slots_assigned < 16384) unless on (job, instance) quorate_verdict)
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster is down"
          description: "Some slots have no working owner, or the node reaches no majority of the primaries. Run quorate status."
      - alert: RedisClusterSlotsFailed
        expr: quorate_problem{kind="slots_failed"} or (redis_cluster_slots_fail > 0 unless on (job, instance) quorate_verdict)
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "Slots have a failed owner, according to {{ $labels.instance }}"
          description: "No replica has taken over these slots. Start the failed nodes."
      - alert: QuorateBackupStalled
        # Each server repeats the last report that it got, so a backup or link has stalled only if all servers say so.
        expr: >-
          min by (job, namespace, app_kubernetes_io_instance, name) (quorate_backup_age_seconds)
          and min by (job, namespace, app_kubernetes_io_instance, name) (quorate_journal_stalled{by="lag"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The backup {{ $labels.name }} is {{ $value | humanizeDuration }} old"
          description: >-
            Newer writes can't be restored. Read the log of quorate backup run.
            {{ with printf "quorate_journal_problem{job=%q,namespace=%q,name=%q}" $labels.job $labels.namespace $labels.name | query
            }}It reports: {{ . | first | label "problem" }}{{ end }}
      - alert: QuorateLinkStalled
        expr: >-
          min by (job, namespace, app_kubernetes_io_instance, name, kind) (quorate_link_lag_seconds)
          and min by (job, namespace, app_kubernetes_io_instance, name, kind) (quorate_journal_stalled{by="lag"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The standby of {{ $labels.name }} is {{ $value | humanizeDuration }} behind"
          description: >-
            A promotion would lose the newer writes. Run quorate link status at both sites.
            {{ with printf "quorate_journal_problem{job=%q,namespace=%q,name=%q}" $labels.job $labels.namespace $labels.name | query
            }}It reports: {{ . | first | label "problem" }}{{ end }}
      - alert: QuorateJournalSilent
        expr: >-
          min by (job, namespace, app_kubernetes_io_instance, name, kind) (quorate_journal_silent_seconds)
          and min by (job, namespace, app_kubernetes_io_instance, name, kind) (quorate_journal_stalled{by="silence"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} has not reported for {{ $value | humanizeDuration }}"
          description: "Its process has ended, hangs, or reaches no server. Start quorate backup run or quorate link serve."
      - alert: QuorateBackupNeedsAttention
        expr: group by (job, namespace, app_kubernetes_io_instance, name) (quorate_journal_problem{problem=~"needs attention.*"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The backup {{ $labels.name }} can't make a full copy, or can't delete old ones"
          description: "The backup and the time of a restore keep growing. quorate status shows the reason."
      - alert: QuorateReadOnly
        expr: quorate_journal_read_only and on (job, instance) quorate_problem{kind="read_only"}
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes, and is no standby ({{ $labels.reason }})"
          description: "A restore is unfinished, or the other site has taken over. quorate status names the way out."
      - alert: QuorateCertificateExpires
        expr: quorate_tls_certificate_expires_in_seconds < 30 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 30 days"
          description: "After the expiry, no client or node can connect. quorate status names the file to replace."
      - alert: QuorateCertificateProblem
        expr: quorate_tls_certificate_problems > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a faulty certificate, or refuses its changed files"
          description: "Connections may fail now or after its next restart. quorate status and its log give the reason."
      - alert: SentinelFindsPrimaryDown
        expr: redis_sentinel_master_status{master_status=~"odown|sdown"} == 0
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} considers {{ $labels.master_name }} down ({{ $labels.master_status }})"
          description: "A failover should have ended this state. SENTINEL EXPLAIN {{ $labels.master_name }} shows why it did not."
      - alert: SentinelWithoutQuorum
        expr: redis_sentinel_master_ckquorum_status == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} can't start a failover of {{ $labels.master_name }}"
          description: "Too few Sentinels reach each other. If the primary fails now, no replica takes over."
      - alert: SentinelKnowsNoReplica
        expr: redis_sentinel_master_slaves == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows no replica of {{ $labels.master_name }}"
          description: "If the primary fails now, no server can take over."
      - alert: SentinelsDisagree
        # Several deployments may use one name. Their jobs, or their labels in Kubernetes, tell them apart.
        expr: >-
          count by (job, namespace, app_kubernetes_io_instance, master_name) (
            group by (job, namespace, app_kubernetes_io_instance, master_name, master_address) (redis_sentinel_master_slaves)
          ) > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Sentinels name different primaries for {{ $labels.master_name }}"
          description: "Clients may be sent to a server that refuses writes."
