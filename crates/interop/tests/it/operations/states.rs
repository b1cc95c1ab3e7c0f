//! Puts deployments into states that operators meet. In each of them, `quorate status`, the dashboard, the probe `/ready` and the
//! alerts must agree.

use std::time::{Duration, Instant};

use quorate_interop::cluster::{addresses, shares};
use quorate_interop::dashboard::Dashboard;
use quorate_interop::harness::fault::Fault::{self, Kill, Pause};
use quorate_interop::harness::runs::in_parallel;
use quorate_interop::metrics::{self, server};
use quorate_interop::sentinels::NAME;
use quorate_interop::{
    Hosts, Ran, Server, TIMEOUT, Talk, alerts, await_data, free_port, http, peers, quorate, skip_unless,
};

/// A state, and what everything must say about it.
struct State {
    name: &'static str,
    make: Scene,
    /// The verdict of `quorate status` and of the dashboard.
    verdict: &'static str,
    /// The status of `/ready` for each node; 0 for no answer.
    ready: &'static [u16],
    /// The alerts that fire.
    alerts: &'static [&'static str],
}

type Scene = fn() -> Vec<Server>;

/// No alert fires.
const fn healthy(name: &'static str, make: Scene, ready: &'static [u16]) -> State {
    State { name, make, verdict: "healthy", ready, alerts: &[] }
}

const fn degraded(name: &'static str, make: Scene, ready: &'static [u16], alerts: &'static [&'static str]) -> State {
    State { name, make, verdict: "degraded", ready, alerts }
}

const fn down(name: &'static str, make: Scene, ready: &'static [u16], alerts: &'static [&'static str]) -> State {
    State { name, make, verdict: "down", ready, alerts }
}

// The alerts that fire in many states.
const GONE: &str = "RedisTargetGone";
const BROKEN: &str = "RedisReplicaBroken";
const NO_WRITES: &str = "RedisTakesNoWrites";
const DEGRADED: &str = "QuorateDegraded";
const MEMORY: &str = "RedisMemoryNearlyFull";
const CLUSTER_DOWN: &str = "RedisClusterDown";
const NO_QUORUM: &str = "SentinelWithoutQuorum";
/// Most Sentinels are gone.
const MINORITY: &[&str] = &[GONE, NO_QUORUM, DEGRADED];

static STATES: [State; 36] = [
    healthy("a single server", || vec![server("")], &[200]),
    healthy("a server with a password", locked, &[200]),
    healthy("a primary and its replica", || pair("", ""), &[200, 200]),
    degraded("the replica has ended", || hit(pair("", ""), Kill, &[1]), &[200, 0], &[GONE]),
    degraded("the replica hangs", || hit(pair("", ""), Pause, &[1]), &[200, 0], &[GONE]),
    degraded("the replica is cut off", cut_off, &[200, 503], &[BROKEN]),
    degraded("the replica has a wrong password", refused, &[200, 503], &[BROKEN]),
    degraded("the replica copies the dataset", copying, &[200, 503], &[BROKEN, DEGRADED]),
    down("the primary has lost its data", emptied, &[200, 503], &[BROKEN, "RedisReplicaKeepsData"]),
    down("the primary has ended", || hit(pair("", ""), Kill, &[0]), &[0, 503], &[GONE, BROKEN]),
    down("both servers are primaries", split, &[200, 200], &["QuorateTwoPrimaries"]),
    down("the primary hangs", || hit(pair("", ""), Pause, &[0]), &[0, 200], &[GONE]),
    down("the primary loads its dataset", loading, &[503], &[NO_WRITES]),
    down("writes are paused", || paused("WRITE"), &[503, 200], &[NO_WRITES]),
    down("all clients are paused", || paused("ALL"), &[503, 200], &[NO_WRITES]),
    down("the disk is full", || full_disk("yes"), &[503], &[NO_WRITES, "RedisSnapshotFailed"]),
    degraded("a snapshot failed, and writes go on", || full_disk("no"), &[200], &["RedisSnapshotFailed"]),
    down("durable writes need a replica", || vec![server("sync-replication yes")], &[200], &[NO_WRITES]),
    down("durable writes have lost their one replica", || hit(durable(), Kill, &[1]), &[503, 0], &[GONE, NO_WRITES]),
    degraded("a primary is alone in its sync set", forced, &[200], &["RedisAloneInSyncSet"]),
    degraded("the memory is nearly full", full_memory, &[200], &[MEMORY]),
    down("the memory is full", || exhausted("noeviction"), &[200], &[NO_WRITES, MEMORY]),
    down("a cache has nothing to evict", || exhausted("allkeys-lru"), &[200], &[NO_WRITES]),
    down("too few replicas are good", || pair("min-replicas-to-write 2", ""), &[200; 2], &[NO_WRITES]),
    down("the primary runs a long script", busy, &[503, 200], &["RedisDown", NO_WRITES]),
    degraded("maxmemory leaves no room", || vec![server("maxmemory 1gb\nmemory-limit 1gb")], &[200], &[DEGRADED]),
    healthy("a cluster with a node that is idle", idle_node, &[200; 3]),
    down("a cluster's primary has ended", || hit(cluster(2), Kill, &[0]), &[0, 503], &[GONE, BROKEN, CLUSTER_DOWN]),
    healthy("a cluster", || cluster(2), &[200, 200]),
    degraded("a shard without a replica", || cluster(1), &[200], &["RedisNoReplica"]),
    down("slots without an owner", orphaned_slot, &[503], &[NO_WRITES, "RedisNoReplica", CLUSTER_DOWN]),
    healthy("three Sentinels", watched, &[200; 5]),
    degraded("two of three Sentinels have ended", || hit(watched(), Kill, &[3, 4]), &[200, 200, 200, 0, 0], MINORITY),
    degraded("two of three Sentinels hang", || hit(watched(), Pause, &[3, 4]), &[200, 200, 200, 0, 0], MINORITY),
    down(
        "two of three Sentinels and the replica hang",
        || hit(watched(), Pause, &[1, 3, 4]),
        &[503, 0, 200, 0, 0],
        &[GONE, NO_WRITES, NO_QUORUM, DEGRADED],
    ),
    degraded("a Sentinel without a replica", alone, &[200, 200], &["SentinelKnowsNoReplica"]),
];

/// The password of the servers that have one. The other servers ignore it.
const PASSWORD: &str = "secret";
/// Number of states to try at the same time. Most of the time they wait.
const AT_ONCE: usize = 4;

fn pair(of_primary: &str, of_replica: &str) -> Vec<Server> {
    let primary = server(of_primary);
    let replica = server(&format!("{}\n{of_replica}", primary.replicaof()));
    replica.await_link();
    vec![primary, replica]
}

fn hit(nodes: Vec<Server>, fault: fn(usize) -> Fault, victims: &[usize]) -> Vec<Server> {
    let mut hosts = Hosts::of(nodes);
    for victim in victims {
        hosts.cause(&fault(*victim));
    }
    hosts.servers
}

/// Sends requests to the first node.
fn after(nodes: Vec<Server>, requests: &str) -> Vec<Server> {
    nodes[0].order(requests);
    nodes
}

fn exhausted(policy: &str) -> Vec<Server> {
    after(vec![server(&format!("maxmemory-policy {policy}"))], "CONFIG SET maxmemory 1")
}

fn locked() -> Vec<Server> {
    after(vec![server("")], &format!("CONFIG SET requirepass {PASSWORD}"))
}

/// Both sides drop each other's packets, and notice it after 3 s.
fn cut_off() -> Vec<Server> {
    const QUICK: &str = "repl-timeout 3\nrepl-ping-replica-period 1";
    let nodes = pair(QUICK, &format!("{QUICK}\nbind-source-addr 127.0.1.9\nreplica-announce-ip 127.0.0.1"));
    nodes[0].order("DEBUG DROP-FROM 127.0.1.9");
    nodes[1].order(&format!("DEBUG DROP-FROM 127.0.0.1:{}", nodes[0].port()));
    nodes
}

fn refused() -> Vec<Server> {
    let primary = server("");
    let replica = server(&format!("{}\nmasteruser nobody\nmasterauth wrong", primary.replicaof()));
    vec![primary, replica]
}

fn copying() -> Vec<Server> {
    // Microseconds for each key.
    let primary = server("rdb-key-save-delay 100000000");
    primary.order("SET key value");
    // The start waits for PONG, which a loading replica does not give.
    let replica = server("");
    replica.order(&primary.replicaof());
    replica.await_info("master_sync_in_progress", "1");
    vec![primary, replica]
}

/// The primary returns without its dataset. The replica keeps its own, and refuses to follow.
fn emptied() -> Vec<Server> {
    let mut nodes = after(pair("", ""), "SET key value");
    await_data("the replica has the key", || nodes[1].ask("EXISTS key") == "1");
    nodes[0].restart();
    nodes[1].await_log("Full resync refused");
    nodes
}

fn split() -> Vec<Server> {
    let nodes = after(pair("", ""), "SET key value");
    await_data("the replica has the key", || nodes[1].ask("EXISTS key") == "1");
    nodes[1].order("REPLICAOF NO ONE");
    nodes
}

fn loading() -> Vec<Server> {
    let mut server = server("key-load-delay 100000000");
    server.order("SET key value; SAVE");
    server.spawn();
    server.await_info("loading", "1");
    vec![server]
}

fn paused(mode: &str) -> Vec<Server> {
    after(pair("", ""), &format!("CLIENT PAUSE 1000000 {mode}"))
}

/// No file can replace a directory, so each snapshot fails, as on a full disk.
pub(super) fn full_disk(stops_writes: &str) -> Vec<Server> {
    let server = server(&format!("dbfilename taken.rdb\nstop-writes-on-bgsave-error {stops_writes}"));
    std::fs::create_dir(server.file().with_file_name("taken.rdb")).unwrap();
    assert!(server.call(&["CONFIG", "SET", "save", "3600 1"]).is_some());
    server.connect().must("BGSAVE");
    server.await_info("rdb_last_bgsave_status", "err");
    vec![server]
}

fn durable() -> Vec<Server> {
    let nodes = pair("sync-replication yes", "sync-replication yes");
    nodes[0].await_info("sync_repl_members", "2");
    // Only this reply shows that the shard has been founded.
    after(nodes, "SET key value")
}

fn forced() -> Vec<Server> {
    after(vec![server("sync-replication yes")], "SYNCSET FORCE")
}

fn busy() -> Vec<Server> {
    let nodes = pair("busy-reply-threshold 1", "");
    nodes[0].saying("EVAL \"while true do redis.call('TIME') end\" 0");
    nodes
}

fn full_memory() -> Vec<Server> {
    let server = server("");
    server.order("DEBUG POPULATE 50000 key 1000");
    server.order(&format!("CONFIG SET maxmemory {}", server.figure("used_memory") / 95 * 100));
    vec![server]
}

fn node() -> Server {
    let bus = format!("cluster-port {}\ncluster-announce-ip 127.0.0.1", free_port());
    server(&format!("cluster-enabled yes\ncluster-node-timeout 5000\n{bus}"))
}

fn idle_node() -> Vec<Server> {
    let mut nodes = cluster(2);
    nodes.push(node());
    nodes[2].meet(&nodes[0]);
    nodes
}

fn orphaned_slot() -> Vec<Server> {
    after(cluster(1), "CLUSTER DELSLOTS 7")
}

/// A shard with this number of nodes.
fn cluster(count: usize) -> Vec<Server> {
    Hosts::join((0..count).map(|_| node()).collect(), &shares(1)).servers
}

/// Adds Sentinels to a primary and its replicas, and waits until all know each other.
fn with_sentinels(servers: Vec<Server>, count: usize) -> Vec<Server> {
    let start = |number: usize| {
        // Without an ID, it would abstain from votes at first.
        let id = usize::from(servers[0].port()) * 10 + number;
        let lines = format!("sentinel myid {id:040x}\nsentinel down-after-milliseconds {NAME} 3000");
        metrics::sentinel(&servers[0], count / 2 + 1, &lines)
    };
    let all = Hosts::under((0..count).map(start).collect(), servers);
    all.servers.into_iter().chain(all.sentinels).collect()
}

fn watched() -> Vec<Server> {
    let nodes = with_sentinels(pair("", ""), 3);
    nodes[0].await_info("tenure_monitors", "3");
    nodes
}

fn alone() -> Vec<Server> {
    with_sentinels(vec![server("")], 1)
}

/// The status and the body of an answer, unless it takes more than a second.
fn get(node: &Server, path: &str) -> Option<(u16, String)> {
    http::get_within(Duration::from_secs(1), node.metrics_port(), path)
}

fn status(nodes: &[Server]) -> String {
    let status = Ran::of(quorate("status --json").args(addresses(nodes)).env("QUORATE_AUTH", PASSWORD));
    let verdict = status.json()["verdict"].as_str().unwrap().to_owned();
    assert_eq!(["healthy", "degraded", "down", "unreachable"][status.code.unwrap() as usize], verdict, "{status}");
    verdict
}

/// Checks the alerts on the present metrics of all nodes.
fn check_alerts(state: &State, nodes: &[Server]) -> Result<(), String> {
    let page = |node: &Server| get(node, "/metrics").filter(|(status, _)| *status == 200).map(|(_, page)| page);
    let scrapes: Vec<_> = nodes.iter().map(|node| (node.address().to_string(), page(node))).collect();
    alerts::check(&scrapes, state.alerts, state.verdict == "down")
}

/// Waits until everything says what the table expects. Returns a line if it doesn't.
fn disagreement(state: &State) -> Option<String> {
    let nodes = (state.make)();
    let dashboard = Dashboard::watch_with(&Vec::from_iter(nodes.iter().map(Server::address)), &[], Some(PASSWORD));
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        let ready: Vec<u16> = nodes.iter().map(|node| get(node, "/ready").map_or(0, |(status, _)| status)).collect();
        let shown = dashboard.state().unwrap_or_default()["verdict"].as_str().unwrap_or_default().to_owned();
        let is_late = Instant::now() > deadline;
        let rest_agrees = (&ready[..], shown.as_str()) == (state.ready, state.verdict);
        if rest_agrees || is_late {
            let said = status(&nodes);
            let alerts = check_alerts(state, &nodes);
            if rest_agrees && said == state.verdict && alerts.is_ok() {
                return None;
            }
            if is_late {
                let name = state.name;
                return Some(format!("{name}: status {said}, dashboard {shown}, ready {ready:?}, alerts {alerts:?}"));
            }
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
}

#[test]
fn status_dashboard_probes_and_alerts_agree_in_each_state() {
    skip_unless!(peers::has_program("promtool"));
    for state in &STATES {
        let is_healthy = state.verdict == "healthy";
        assert_eq!(is_healthy, state.alerts.is_empty(), "{}: an alert fires unless all is well", state.name);
        assert!(!is_healthy || state.ready.iter().all(|status| *status == 200), "{}", state.name);
    }
    let found = Vec::from_iter(in_parallel(AT_ONCE, STATES.iter().collect(), disagreement).into_iter().flatten());
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Some rules read a flag that Redis has too, so that metric stands beside the problem.
fn series_of(kind: &str, verdict: &str) -> String {
    let flag = match kind {
        "takes_no_writes" => "quorate_takes_writes 0",
        "read_only" => "quorate_journal_read_only{reason=\"restore\"} 1",
        "sentinel_finds_down" => "redis_sentinel_master_status{master_status=\"odown\"} 0",
        _ => "",
    };
    format!("quorate_problem{{verdict={verdict:?},kind={kind:?},node=\"\"}} 1\n{flag}")
}

#[test]
fn each_kind_of_problem_pages_if_it_stops_writes() {
    skip_unless!(peers::has_program("promtool"));
    for kind in quorate_topology::ProblemKind::ALL.iter().map(|kind| kind.word()) {
        let scrape = ("a".to_owned(), Some(series_of(kind, "down")));
        alerts::check_page(&[scrape]).unwrap_or_else(|report| panic!("{kind}: {report}"));
    }
}

#[test]
fn redis_behind_its_exporter_raises_alerts_without_a_verdict() {
    skip_unless!(peers::has_program("promtool"));
    let page = "redis_instance_info{role=\"master\",redis_mode=\"cluster\",maxmemory_policy=\"noeviction\"} 1\n\
        redis_connected_slaves 0\nredis_memory_used_bytes 95\nredis_memory_max_bytes 100\nredis_cluster_state 0\n\
        redis_cluster_slots_fail 1\nredis_rdb_last_bgsave_status 0\nredis_aof_last_write_status 0\n";
    let all = "RedisNoReplica RedisMemoryNearlyFull RedisClusterDown RedisClusterSlotsFailed RedisSnapshotFailed \
        RedisAppendOnlyFileFailed";
    let scrape = |page: &str| [("a".to_owned(), Some(page.to_owned()))];
    alerts::check(&scrape(page), &Vec::from_iter(all.split(' ')), true).unwrap();
    alerts::check(&scrape(&format!("{page}quorate_verdict 0")), &[], false).unwrap();
}
