//! Metrics of a server or Sentinel for Prometheus. They have the names that dashboards for redis_exporter use, or names of ours
//! (`quorate_...`) where redis_exporter has none.
//!
//! The figures come from INFO, CLUSTER INFO and SENTINEL, so they are the same that clients see. The format is OpenMetrics 1.0 for
//! clients that accept it, otherwise the older text format of Prometheus, version 0.0.4.

mod encoder;
mod endpoint;
mod table;

use std::collections::BTreeSet;

use quorate_resp::Reply;
use quorate_topology::recovery::Copy;
use quorate_topology::{
    Facts, Health, HealthVerdict, Info, Journal, JournalKind, Question, Reach, ReadOnly, Watched, part,
};

pub(crate) use endpoint::{Told, start};

use self::encoder::Encoder;
use self::table::{FIELDS, Field};

/// The format of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// `application/openmetrics-text; version=1.0.0`
    Open,
    /// `text/plain; version=0.0.4`
    Plain,
}

/// The replies from which the page is made.
#[derive(Debug, Default)]
pub(crate) struct Said {
    /// The reply to INFO ALL.
    pub(crate) info: Info,
    /// The reply to CLUSTER INFO. None if the server is no cluster node.
    pub(crate) cluster: Option<Info>,
    /// The answers that `quorate status` would get. None for a proxy.
    pub(crate) facts: Option<Facts>,
}

/// The replies of a node to CLUSTER INFO and CLUSTER NODES.
pub(crate) struct ClusterReplies {
    pub(crate) info: String,
    pub(crate) nodes: String,
}

impl Said {
    pub(crate) fn of_server(info: &str, cluster: Option<&ClusterReplies>) -> Said {
        let reply = |question: &Question| match (question, cluster) {
            (Question::Info, _) => Reply::Bulk(info.into()),
            (Question::ClusterInfo, Some(cluster)) => Reply::Bulk(cluster.info.as_str().into()),
            (Question::ClusterNodes, Some(cluster)) => Reply::Bulk(cluster.nodes.as_str().into()),
            _ => Reply::Null,
        };
        let facts = Facts::ask(|questions| Some(questions.iter().map(reply).collect())).map(|(_, facts)| facts);
        Said { info: Info::of(info), cluster: cluster.map(|cluster| Info::of(&cluster.info)), facts }
    }
}

/// Writes all metrics.
fn page(said: &Said, format: Format) -> String {
    let mut page = Encoder::new(format);
    let info = &said.info;
    page.gauge("redis_up", "1 if the process reports its state.").sample(&[], 1.0);
    instance(info, &mut page);
    verdict(said, &mut page);
    memory(info, &mut page);
    fixed(info, FIELDS, &[], &mut page);
    fixed(info, &table::client_port_counters(), &[], &mut page);
    sync_set(info, &mut page);
    reach(info, &mut page);
    journals(info, &mut page);
    let databases =
        info.fields().filter(|(name, _)| name.strip_prefix("db").is_some_and(|db| db.parse::<u32>().is_ok()));
    parts(databases.map(|(db, value)| ([("db", db)], value)), table::DATABASE, &mut page);
    replicas(info, &mut page);
    parts(named(info, "cmdstat_").map(|(name, value)| ([("cmd", name)], value)), table::COMMAND, &mut page);
    parts(named(info, "errorstat_").map(|(code, value)| ([("err", code)], value)), table::ERROR, &mut page);
    spanning_slots(info, &mut page);
    latencies(info, &mut page);
    if let Some(cluster) = &said.cluster {
        let is_ok = f64::from(cluster.says("cluster_state", "ok"));
        page.gauge("redis_cluster_state", "Whether this node sees the cluster as up.").sample(&[], is_ok);
        fixed(cluster, table::CLUSTER, &[], &mut page);
    }
    if info.get("redis_mode") == Some("sentinel") {
        fixed(info, table::SENTINEL, &[], &mut page);
        watched(said.facts.as_ref().map_or(&[], |facts| &facts.watched), &mut page);
    }
    page.finish()
}

/// Writes the problems that this process can see, as `quorate status` judges them.
fn verdict(said: &Said, page: &mut Encoder) {
    let health = Health::seen_by(&said.info, said.facts.as_ref());
    let help = "The verdict of quorate status on what this process sees: 0 is healthy, 1 degraded, 2 down.";
    page.gauge("quorate_verdict", help).sample(&[], f64::from(health.verdict.exit_status()));
    // The texts may quote keys, and their figures would begin a new series at each scrape.
    let mut series = BTreeSet::new();
    for problem in &health.problems {
        let node = problem.node.as_ref().map(ToString::to_string).unwrap_or_default();
        for kind in problem.kind_words() {
            series.insert((problem.verdict.word(), kind, node.clone()));
        }
    }
    let mut family = page.gauge("quorate_problem", "A problem of this process, or of the node in the label; always 1.");
    for (verdict, kind, node) in series {
        family.sample(&[("verdict", verdict), ("kind", kind), ("node", &node)], 1.0);
    }
    if said.info.is_primary() {
        let mut own = health.problems.iter().filter(|problem| problem.node.is_none());
        let takes_writes = own.all(|problem| problem.verdict < HealthVerdict::Down);
        page.gauge("quorate_takes_writes", "0 if this primary has a problem that stops writes.")
            .sample(&[], f64::from(takes_writes));
    }
    // Two such primaries know nothing of each other, so only a rule can compare them.
    let lone_primary = said.facts.as_ref().filter(|facts| facts.is_primary() && facts.cluster.is_none());
    if let Some(dataset) = lone_primary.and_then(|facts| facts.copy.lineage.as_ref()?.dataset()) {
        page.gauge(
            "quorate_primary_of_dataset",
            "The dataset of a primary outside of a cluster, as a label; always 1.",
        )
        .sample(&[("dataset", dataset.as_str())], 1.0);
    }
}

/// The usual rules for redis_exporter divide the used memory by `maxmemory`, so it leaves out what that limit doesn't count.
fn memory(info: &Info, page: &mut Encoder) {
    let Some(allocated) = info.parsed::<u64>("used_memory") else { return };
    let used = info.counted_memory();
    page.gauge("redis_memory_used_bytes", "Bytes that count towards maxmemory; without one, all allocated bytes.")
        .sample(&[], used as f64);
    let uncounted = info.number("mem_not_counted_for_evict").saturating_sub(allocated - used);
    let help = "The part of the used bytes that maxmemory would not count; 0 with that limit.";
    page.gauge("redis_mem_not_counted_for_eviction_bytes", help).sample(&[], uncounted as f64);
}

fn instance(info: &Info, page: &mut Encoder) {
    let fields = [
        "role",
        "redis_version",
        "redis_build_id",
        "redis_mode",
        "os",
        "maxmemory_policy",
        "tcp_port",
        "run_id",
        "process_id",
        "master_replid",
    ];
    let labels = fields.map(|field| (field, info.get(field).unwrap_or_default()));
    page.gauge("redis_instance_info", "Version and role as labels; always 1.").sample(&labels, 1.0);
    if let (Some(host), Some(port)) = (info.get("master_host"), info.get("master_port")) {
        let labels = [("master_host", host), ("master_port", port)];
        page.gauge("redis_slave_info", "The primary as labels; always 1.").sample(&labels, 1.0);
        let is_up = f64::from(info.is_linked());
        page.gauge("redis_master_link_up", "1 if the link to the primary is up.").sample(&labels, is_up);
        page.gauge("quorate_replica_keeps_data", "1 if following the primary would replace its data.")
            .sample(&labels, f64::from(Copy::read(info).keeps_data));
        fixed(info, table::LINK, &labels, page);
    }
    if let Some(version) = info.get("quorate_version") {
        page.gauge("quorate_build_info", "Version of Quorate as a label; always 1.")
            .sample(&[("version", version)], 1.0);
    }
}

/// Writes the fields that hold a single figure.
fn fixed(info: &Info, fields: &[Field], labels: &[(&str, &str)], page: &mut Encoder) {
    for field in fields {
        let value = match info.get(field.info()) {
            Some("ok") => Some(1.0),
            Some("err") => Some(0.0),
            text => decimal(text).map(|value| value * field.scale),
        };
        if let Some(value) = value {
            page.family(field.name, field.kind, field.help).sample(labels, value);
        }
    }
}

/// The name and the value of a label.
type Label<'a> = (&'a str, &'a str);

/// Writes a family for each part of values such as `calls=3,usec=6`. Each value comes with its labels.
fn parts<'a, const N: usize>(
    values: impl Iterator<Item = ([Label<'a>; N], &'a str)>,
    fields: &[Field],
    page: &mut Encoder,
) {
    let values = Vec::from_iter(values);
    for field in fields {
        let mut family = page.family(field.name, field.kind, field.help);
        for (labels, value) in &values {
            if let Some(figure) = decimal(part(value, field.info())) {
                family.sample(labels, figure * field.scale);
            }
        }
    }
}

/// Writes the reason for which durable writes wait. The other figures are in [`FIELDS`].
fn sync_set(info: &Info, page: &mut Encoder) {
    if let Some(reason) = info.get("sync_repl_wait_reason") {
        let help = "Whether writes wait because of sync-replication, with the reason as a label.";
        page.gauge("quorate_sync_repl_writes_wait", help).sample(&[("reason", reason)], f64::from(reason != "none"));
    }
}

/// Writes whether a replica could take over, and which ports of its peers answer a node.
fn reach(info: &Info, page: &mut Encoder) {
    let reach = Reach::of(info);
    if let (Some(primary), Some(can_take_over)) = (info.primary(), info.parsed("cluster_can_take_over")) {
        let primary = primary.to_string();
        let labels = [("primary", primary.as_str()), ("obstacle", reach.obstacle.as_deref().unwrap_or("none"))];
        page.gauge("quorate_can_take_over", "Whether this replica could replace its primary now.")
            .sample(&labels, can_take_over);
    }
    let mut family = page.gauge("quorate_peer_reachable", "Whether this port of another node answers this node.");
    for peer in &reach.peers {
        for (port, answers) in [("bus", peer.bus), ("data", peer.data)] {
            if let Some(answers) = answers {
                family.sample(&[("peer", &peer.address.to_string()), ("port", port)], f64::from(answers));
            }
        }
    }
}

/// Writes the state of backups and links. Their age or lag is absent until this server has had a report.
fn journals(info: &Info, page: &mut Encoder) {
    let journals = Journal::list(info);
    let lags = || journals.iter().filter_map(|it| Some((it, it.lag?.as_secs_f64())));
    let mut family = page.gauge("quorate_backup_age_seconds", "Age of the backup's newest instant.");
    for (it, age) in lags().filter(|(it, _)| it.kind == JournalKind::Backup) {
        family.sample(&[("name", &it.name)], age);
    }
    let mut family = page.gauge("quorate_link_lag_seconds", "Age of the standby's newest instant.");
    for (it, lag) in lags().filter(|(it, _)| it.kind != JournalKind::Backup) {
        family.sample(&[("name", &it.name), ("kind", it.kind.word())], lag);
    }
    let mut family = page.gauge("quorate_journal_silent_seconds", "Time since the backup or link reported.");
    for it in &journals {
        family.sample(&[("name", &it.name), ("kind", it.kind.word())], it.silence.as_secs_f64());
    }
    let mut family = page.gauge("quorate_journal_stalled", "Whether its lag or its silence is above the limit.");
    for it in &journals {
        for (by, is_stalled) in [("lag", it.is_late()), ("silence", Some(it.is_silent()))] {
            if let Some(is_stalled) = is_stalled {
                family.sample(&[("name", &it.name), ("kind", it.kind.word()), ("by", by)], f64::from(is_stalled));
            }
        }
    }
    let mut family = page.gauge("quorate_journal_problem", "Why the age or lag grows, as a label; always 1.");
    for (it, problem) in journals.iter().filter_map(|it| Some((it, it.problem.as_ref()?))) {
        // This port needs no password, so the text ends before the name of a key.
        let problem = problem.split_inclusive("the key ").next().unwrap_or_default();
        family.sample(&[("name", &it.name), ("kind", it.kind.word()), ("problem", problem)], 1.0);
    }
    if let Some(reason) = ReadOnly::of(info) {
        page.gauge("quorate_journal_read_only", "Why clients can't write, as a label; always 1.")
            .sample(&[("reason", reason.word())], 1.0);
    }
}

/// Parses a number, which may have a percent sign.
fn decimal(text: Option<&str>) -> Option<f64> {
    let text = text?.trim_end_matches('%');
    text.parse().ok().filter(|value: &f64| value.is_finite())
}

fn replicas(info: &Info, page: &mut Encoder) {
    let labelled = |(_, value)| {
        let get = |name| part(value, name).unwrap_or_default();
        ([("slave_ip", get("ip")), ("slave_port", get("port")), ("slave_state", get("state"))], value)
    };
    parts(info.numbered("slave").map(labelled), table::REPLICA, page);
    let primary = decimal(info.get("master_repl_offset")).unwrap_or_default();
    let mut family = page.gauge("quorate_replica_lag_bytes", "How far the replica is behind its primary, in bytes.");
    for (_, value) in info.numbered("slave") {
        let labels = ["ip", "port"].map(|name| (name, part(value, name).unwrap_or_default()));
        if let Some(offset) = decimal(part(value, "offset")) {
            family.sample(&labels, (primary - offset).max(0.0));
        }
    }
}

/// Fields whose name begins with the prefix, without it.
fn named<'a>(info: &'a Info, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    info.fields().filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
}

/// The port of the metrics needs no password, so it names slots and no keys.
fn spanning_slots(info: &Info, page: &mut Encoder) {
    let mut slots: std::collections::BTreeMap<&str, f64> = std::collections::BTreeMap::new();
    for (_, value) in named(info, "spanning_key") {
        if let (Some(slot), Some(requests)) = (part(value, "slot"), decimal(part(value, "requests"))) {
            *slots.entry(slot).or_default() += requests;
        }
    }
    let help = "Requests on several shards that have used the hottest keys of this slot, within 10 seconds.";
    let mut family = page.gauge("quorate_txn_hot_slot_requests", help);
    for (slot, requests) in slots {
        family.sample(&[("slot", slot)], requests);
    }
}

fn latencies(info: &Info, page: &mut Encoder) {
    let help = "Latency of the command, in microseconds.";
    let mut family = page.gauge("redis_latency_percentiles_usec", help);
    for (command, value) in named(info, "latency_percentiles_usec_") {
        for (percentile, value) in value.split(',').filter_map(|part| part.split_once('=')) {
            let quantile = percentile.strip_prefix('p').and_then(|text| text.parse::<f64>().ok());
            if let (Some(quantile), Some(value)) = (quantile, decimal(Some(value))) {
                let quantile = format!("{}", (quantile * 1e6).round() / 1e8);
                family.sample(&[("cmd", command), ("quantile", &quantile)], value);
            }
        }
    }
}

fn watched(watched: &[Watched], page: &mut Encoder) {
    type Measure = fn(&Watched) -> f64;
    let counts: [(&str, &str, Measure); 8] = [
        ("redis_sentinel_master_slaves", "The primary's replicas.", |one| one.replicas.len() as f64),
        ("redis_sentinel_master_ok_slaves", "The primary's replicas that are up.", |one| up(&one.replicas)),
        ("redis_sentinel_master_sentinels", "The primary's Sentinels.", |one| one.sentinels.len() as f64 + 1.0),
        ("redis_sentinel_master_ok_sentinels", "The primary's Sentinels that are up.", |one| up(&one.sentinels) + 1.0),
        ("redis_sentinel_master_ckquorum_status", "Whether a failover could be authorized.", |one| {
            f64::from(one.refusal.is_none())
        }),
        ("redis_sentinel_master_setting_ckquorum", "Quorum to see the primary as down.", |one| one.quorum as f64),
        ("quorate_sentinel_config_epoch", "Configuration epoch of the primary.", |one| one.epoch as f64),
        ("quorate_sentinel_failover_in_progress", "Whether a failover is under way.", |one| {
            f64::from(one.has("failover_in_progress"))
        }),
    ];
    let addresses = Vec::from_iter(watched.iter().map(|one| one.primary.to_string()));
    let labelled =
        || watched.iter().zip(&addresses).map(|(one, at)| (one, [("master_name", &*one.name), ("master_address", at)]));
    for (name, help, count) in counts {
        let mut family = page.gauge(name, help);
        for (one, labels) in labelled() {
            family.sample(&labels, count(one));
        }
    }
    let mut family = page.gauge("redis_sentinel_master_status", "Whether the Sentinel sees the primary as up.");
    for (one, [name, address]) in labelled() {
        let down = [("o_down", "odown"), ("s_down", "sdown")].into_iter().find(|(flag, _)| one.has(flag));
        let status = down.map_or("ok", |(_, status)| status);
        family.sample(&[name, address, ("master_status", status)], f64::from(status == "ok"));
    }
}

fn up(peers: &[quorate_topology::WatchedPeer]) -> f64 {
    peers.iter().filter(|peer| !peer.is_down()).count() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const INFO: &str = "# Server\r\nredis_version:7.2.4\r\nquorate_version:0.1.0\r\nredis_mode:standalone\r\nuptime_in_seconds:9\r\n\
        # Memory\r\nused_memory:1024\r\nmem_fragmentation_ratio:1.5\r\n# Stats\r\ntotal_commands_processed:7\r\n\
        unexpected_error_replies:2\r\n# Replication\r\nrole:master\r\nmaster_repl_offset:100\r\n\
        sync_repl_wait_reason:lagging_member\r\nsync_repl_members:3\r\nsync_repl_wait_usec:1500\r\n\
        slave0:ip=10.0.0.1,port=7,state=online,offset=60,lag=1\r\nslave1:ip=a\"b\\c,port=8,state=online,offset=100,lag=0\r\n\
        # Commandstats\r\ncmdstat_get:calls=3,usec=6,usec_per_call=2.00,rejected_calls=0,failed_calls=1\r\n\
        # Errorstats\r\nerrorstat_WRONGTYPE:count=1\r\n\
        # Latencystats\r\nlatency_percentiles_usec_get:p50=1.003,p99=2.007,p99.9=3.5\r\n\
        # Persistence\r\nrdb_last_bgsave_status:ok\r\naof_enabled:0\r\n\
        # Keyspace\r\ndb0:keys=5,expires=1,avg_ttl=1500\r\n";

    fn told(info: &str, format: Format) -> String {
        page(&Said::of_server(info, None), format)
    }

    /// Checks that each line is valid in the format.
    fn check(text: &str, format: Format) {
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && !name.is_empty();
        let mut families = BTreeSet::new();
        let mut samples = BTreeSet::new();
        let mut current = (String::new(), String::new());
        let body = match format {
            Format::Open => text.strip_suffix("# EOF\n").unwrap(),
            Format::Plain => text,
        };
        for line in body.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').unwrap();
                assert!(is_name(name) && !help.is_empty(), "{line}");
                continue;
            }
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                assert!(families.insert(name.to_owned()), "twice: {line}");
                current = (name.to_owned(), kind.to_owned());
                continue;
            }
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            assert!(samples.insert(series.to_owned()), "twice: {line}");
            let name = series.split('{').next().unwrap();
            let suffix = if format == Format::Open && current.1 == "counter" { "_total" } else { "" };
            assert_eq!(name, format!("{}{suffix}", current.0), "{line}");
            if let Some(labels) = series.strip_prefix(name).filter(|labels| !labels.is_empty()) {
                assert!(labels.starts_with('{') && labels.ends_with("\"}"), "{line}");
            }
        }
    }

    #[test]
    fn both_formats_are_well_formed() {
        for format in [Format::Open, Format::Plain] {
            check(&told(INFO, format), format);
            check(&told("", format), format);
        }
    }

    #[test]
    fn a_full_primary_is_down_and_its_memory_is_that_which_maxmemory_counts() {
        let memory = "role:master\r\nused_memory:1500\r\nmaxmemory:1000\r\nmaxmemory_policy:noeviction";
        let has_room = ["quorate_verdict 0", "quorate_takes_writes 1", "redis_memory_used_bytes 600"];
        let problem = "quorate_problem{verdict=\"down\",kind=\"takes_no_writes\",node=\"\"} 1";
        let is_full = ["quorate_verdict 2", "quorate_takes_writes 0", problem];
        for (backlog, lines) in [(900, has_room), (500, is_full)] {
            let text = told(&format!("{memory}\r\nmem_not_counted_for_evict:{backlog}\r\n"), Format::Plain);
            for line in lines.into_iter().chain(["redis_mem_not_counted_for_eviction_bytes 0"]) {
                assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
            }
        }
    }

    #[test]
    fn the_names_that_dashboards_read_are_there() {
        let text = told(INFO, Format::Plain);
        for line in [
            "redis_up 1",
            "redis_uptime_in_seconds 9",
            "redis_memory_used_bytes 1024",
            "redis_mem_fragmentation_ratio 1.5",
            "redis_commands_processed_total 7",
            "redis_unexpected_error_replies 2",
            "redis_rdb_last_bgsave_status 1",
            "redis_aof_enabled 0",
            "redis_db_keys{db=\"db0\"} 5",
            "redis_db_avg_ttl_seconds{db=\"db0\"} 1.5",
            "redis_commands_total{cmd=\"get\"} 3",
            "redis_commands_duration_seconds_total{cmd=\"get\"} 0.000006",
            "redis_errors_total{err=\"WRONGTYPE\"} 1",
            "redis_latency_percentiles_usec{cmd=\"get\",quantile=\"0.999\"} 3.5",
            "redis_connected_slave_lag_seconds{slave_ip=\"10.0.0.1\",slave_port=\"7\",slave_state=\"online\"} 1",
            "quorate_replica_lag_bytes{ip=\"10.0.0.1\",port=\"7\"} 40",
            "quorate_replica_lag_bytes{ip=\"a\\\"b\\\\c\",port=\"8\"} 0",
            "quorate_sync_repl_writes_wait{reason=\"lagging_member\"} 1",
            "quorate_sync_repl_members 3",
            "quorate_sync_repl_wait_seconds_total 0.0015",
            "quorate_build_info{version=\"0.1.0\"} 1",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        assert!(told(INFO, Format::Open).contains("# TYPE redis_commands counter\n"));
    }
}
