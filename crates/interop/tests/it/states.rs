//! Puts deployments into states that operators meet. In each of them, `quorate status`, the dashboard, the probe `/ready` and the
//! alerts must agree.

use std::ops::Deref;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::cluster::addresses;
use quorate_interop::dashboard::Dashboard;
use quorate_interop::deployment::NAME;
use quorate_interop::{
    Make, Ran, Server, TIMEOUT, Talk, alerts, await_data, await_that, free_port, http, peers, quorate,
};

/// A state, and what everything must say about it.
struct State {
    name: &'static str,
    make: fn() -> Vec<Node>,
    /// The verdict of `quorate status` and of the dashboard.
    verdict: &'static str,
    /// The status of `/ready` for each node; 0 for no answer.
    ready: &'static [u16],
    /// The alerts that fire.
    alerts: &'static [&'static str],
}

const fn state(
    name: &'static str,
    make: fn() -> Vec<Node>,
    verdict: &'static str,
    ready: &'static [u16],
    alerts: &'static [&'static str],
) -> State {
    State { name, make, verdict, ready, alerts }
}

static STATES: [State; 27] = [
    state("a single server", || vec![server("")], "healthy", &[200], &[]),
    state("a server with a password", locked, "healthy", &[200], &[]),
    state("a primary and its replica", || pair("", ""), "healthy", &[200, 200], &[]),
    state("the replica has ended", || killed(pair("", ""), &[1]), "degraded", &[200, 0], &["RedisTargetGone"]),
    state("the replica hangs", || stopped(pair("", ""), &[1]), "degraded", &[200, 0], &["RedisTargetGone"]),
    state("the replica is cut off", cut_off, "degraded", &[200, 503], &["RedisReplicaBroken"]),
    state("the replica has a wrong password", refused, "degraded", &[200, 503], &["RedisReplicaBroken"]),
    state("the replica copies the dataset", copying, "degraded", &[200, 503], &["RedisReplicaBroken"]),
    state(
        "the primary has lost its data",
        emptied,
        "down",
        &[200, 503],
        &["RedisReplicaBroken", "RedisReplicaKeepsData"],
    ),
    state(
        "the primary has ended",
        || killed(pair("", ""), &[0]),
        "down",
        &[0, 503],
        &["RedisTargetGone", "RedisReplicaBroken"],
    ),
    state("the primary hangs", || stopped(pair("", ""), &[0]), "down", &[0, 200], &["RedisTargetGone"]),
    state("the primary loads its dataset", loading, "down", &[503], &["RedisTakesNoWrites"]),
    state("writes are paused", || paused("WRITE"), "down", &[503, 200], &["RedisTakesNoWrites"]),
    state("all clients are paused", || paused("ALL"), "down", &[503, 200], &["RedisTakesNoWrites"]),
    state("the disk is full", || full_disk("yes"), "down", &[503], &["RedisTakesNoWrites", "RedisSnapshotFailed"]),
    state("a snapshot failed, and writes go on", || full_disk("no"), "degraded", &[200], &["RedisSnapshotFailed"]),
    state(
        "durable writes need a replica",
        || vec![server("sync-replication yes")],
        "down",
        &[200],
        &["RedisTakesNoWrites"],
    ),
    state(
        "durable writes have lost their only replica",
        || killed(durable(), &[1]),
        "down",
        &[503, 0],
        &["RedisTargetGone", "RedisTakesNoWrites"],
    ),
    state("a primary is alone in its sync set", forced, "degraded", &[200], &["RedisAloneInSyncSet"]),
    state("the memory is nearly full", full_memory, "degraded", &[200], &["RedisMemoryNearlyFull"]),
    state("a cluster", || cluster(2), "healthy", &[200, 200], &[]),
    state("a shard without a replica", || cluster(1), "degraded", &[200], &["RedisNoReplica"]),
    state(
        "slots without an owner",
        uncovered,
        "down",
        &[503],
        &["RedisTakesNoWrites", "RedisNoReplica", "RedisClusterDown"],
    ),
    state("three Sentinels", watched, "healthy", &[200; 5], &[]),
    state(
        "two of three Sentinels have ended",
        || killed(watched(), &[3, 4]),
        "degraded",
        &[200, 200, 200, 0, 0],
        &["RedisTargetGone", "SentinelWithoutQuorum"],
    ),
    state(
        "two of three Sentinels hang",
        || stopped(watched(), &[3, 4]),
        "down",
        &[503, 200, 200, 0, 0],
        &["RedisTargetGone", "RedisTakesNoWrites", "SentinelWithoutQuorum"],
    ),
    state("a Sentinel without a replica", alone, "degraded", &[200, 200], &["SentinelKnowsNoReplica"]),
];

/// The password of the servers that have one. The other servers ignore it.
const PASSWORD: &str = "secret";
/// Number of states to try at the same time. Most of the time they wait.
const AT_ONCE: usize = 3;

/// A process with the port of its metrics.
struct Node {
    process: Server,
    metrics: u16,
}

impl Deref for Node {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.process
    }
}

fn server(lines: &str) -> Node {
    let metrics = free_port();
    let lines = format!("metrics-port {metrics}\nenable-debug-command yes\n{lines}");
    Node { process: Server::configured(Make::Ours, &lines), metrics }
}

fn pair(of_primary: &str, of_replica: &str) -> Vec<Node> {
    let primary = server(of_primary);
    let replica = server(&format!("{}\n{of_replica}", primary.replicaof()));
    replica.await_info("master_link_status", "up");
    vec![primary, replica]
}

fn killed(mut nodes: Vec<Node>, gone: &[usize]) -> Vec<Node> {
    gone.iter().for_each(|index| nodes[*index].process.kill());
    nodes
}

fn stopped(nodes: Vec<Node>, hanging: &[usize]) -> Vec<Node> {
    hanging.iter().for_each(|index| nodes[*index].signal("-STOP"));
    nodes
}

fn locked() -> Vec<Node> {
    let server = server("");
    server.order(&format!("CONFIG SET requirepass {PASSWORD}"));
    vec![server]
}

/// Both sides drop each other's packets, and notice it after 3 s.
fn cut_off() -> Vec<Node> {
    const QUICK: &str = "repl-timeout 3\nrepl-ping-replica-period 1";
    let nodes = pair(QUICK, &format!("{QUICK}\nbind-source-addr 127.0.1.9\nreplica-announce-ip 127.0.0.1"));
    nodes[0].order("DEBUG DROP-FROM 127.0.1.9");
    nodes[1].order(&format!("DEBUG DROP-FROM 127.0.0.1:{}", nodes[0].port()));
    nodes
}

fn refused() -> Vec<Node> {
    let primary = server("");
    let replica = server(&format!("{}\nmasteruser nobody\nmasterauth wrong", primary.replicaof()));
    vec![primary, replica]
}

fn copying() -> Vec<Node> {
    // Microseconds for each key.
    let primary = server("rdb-key-save-delay 100000000");
    primary.order("SET key value");
    // The start waits for PONG, which a loading replica does not give.
    let replica = server("");
    replica.order(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    replica.await_info("master_sync_in_progress", "1");
    vec![primary, replica]
}

/// The primary returns without its dataset. The replica keeps its own, and refuses to follow.
fn emptied() -> Vec<Node> {
    let mut nodes = pair("", "");
    nodes[0].order("SET key value");
    await_data("the replica has the key", || nodes[1].call(&["EXISTS", "key"]) == Some(Reply::Int(1)));
    nodes[0].process.restart();
    nodes[1].await_log("Full resync refused");
    nodes
}

fn loading() -> Vec<Node> {
    let mut server = server("key-load-delay 100000000");
    server.order("SET key value; SAVE");
    server.process.spawn();
    server.await_info("loading", "1");
    vec![server]
}

fn paused(mode: &str) -> Vec<Node> {
    let nodes = pair("", "");
    nodes[0].order(&format!("CLIENT PAUSE 1000000 {mode}"));
    nodes
}

/// No file can replace a folder, so each snapshot fails, as on a full disk.
fn full_disk(stops_writes: &str) -> Vec<Node> {
    let server = server(&format!("dbfilename taken.rdb\nstop-writes-on-bgsave-error {stops_writes}"));
    std::fs::create_dir(server.file().with_file_name("taken.rdb")).unwrap();
    assert!(server.call(&["CONFIG", "SET", "save", "3600 1"]).is_some());
    server.connect().must("BGSAVE");
    server.await_info("rdb_last_bgsave_status", "err");
    vec![server]
}

fn durable() -> Vec<Node> {
    let nodes = pair("sync-replication yes", "sync-replication yes");
    nodes[0].await_info("sync_repl_members", "2");
    // Only this reply shows that the shard has been founded.
    nodes[0].order("SET key value");
    nodes
}

fn forced() -> Vec<Node> {
    let server = server("sync-replication yes");
    server.order("SYNCSET FORCE");
    vec![server]
}

fn full_memory() -> Vec<Node> {
    let server = server("");
    server.order("DEBUG POPULATE 50000 key 1000");
    let used: u64 = server.figure("used_memory");
    server.order(&format!("CONFIG SET maxmemory {}", used / 95 * 100));
    vec![server]
}

/// A shard with this number of nodes.
fn cluster(count: usize) -> Vec<Node> {
    let node = |_| server(&format!("cluster-enabled yes\ncluster-port {}\ncluster-announce-ip 127.0.0.1", free_port()));
    let nodes = Vec::from_iter((0..count).map(node));
    nodes[0].order("CLUSTER ADDSLOTSRANGE 0 16383");
    for replica in &nodes[1..] {
        replica.meet(&nodes[0]);
        replica.replicate(&nodes[0]);
    }
    nodes
}

fn uncovered() -> Vec<Node> {
    let nodes = cluster(1);
    nodes[0].order("CLUSTER DELSLOTS 7");
    nodes
}

fn sentinel(primary: &Node, number: usize, quorum: usize) -> Node {
    let (metrics, port) = (free_port(), primary.port());
    // Without an ID, it would abstain from votes at first.
    let lines = format!(
        "metrics-port {metrics}\nsentinel myid {:040x}\nsentinel monitor {NAME} 127.0.0.1 {port} {quorum}\n\
         sentinel down-after-milliseconds {NAME} 3000",
        usize::from(port) * 10 + number
    );
    Node { process: Server::sentinel(Make::Ours, &lines), metrics }
}

/// A primary, a replica and three Sentinels that know each other.
fn watched() -> Vec<Node> {
    let mut nodes = pair("", "");
    for number in 0..3 {
        let sentinel = sentinel(&nodes[0], number, 2);
        nodes.push(sentinel);
    }
    for sentinel in &nodes[2..] {
        await_that("the Sentinels know each other and the replica", || {
            let count = |field| sentinel.field(field).and_then(|value| value.parse::<usize>().ok());
            (count("num-other-sentinels"), count("num-slaves")) == (Some(2), Some(1))
        });
    }
    nodes[0].await_info("tenure_monitors", "3");
    nodes
}

fn alone() -> Vec<Node> {
    let server = server("");
    let sentinel = sentinel(&server, 0, 1);
    vec![server, sentinel]
}

/// The status and the body of an answer, unless it takes more than a second.
fn get(port: u16, path: &str) -> Option<(u16, String)> {
    http::get_within(Duration::from_secs(1), port, path)
}

fn status(nodes: &[Node]) -> String {
    let addresses = addresses(nodes.iter().map(Node::deref));
    let status = Ran::of(quorate("status --json").args(addresses).env("QUORATE_AUTH", PASSWORD));
    let verdict = status.json()["verdict"].as_str().unwrap().to_owned();
    assert_eq!(["healthy", "degraded", "down", "unreachable"][status.code.unwrap() as usize], verdict, "{status}");
    verdict
}

/// Checks the alerts on the present metrics of all nodes.
fn check_alerts(state: &State, nodes: &[Node]) -> Result<(), String> {
    let page = |node: &Node| get(node.metrics, "/metrics").filter(|(status, _)| *status == 200).map(|(_, page)| page);
    let scrapes: Vec<_> = nodes.iter().map(|node| (format!("127.0.0.1:{}", node.metrics), page(node))).collect();
    alerts::check(&scrapes, state.alerts, state.verdict == "down")
}

/// Waits until everything says what the table expects. Returns a line if it doesn't.
fn disagreement(state: &State) -> Option<String> {
    let nodes = (state.make)();
    let dashboard =
        Dashboard::watch_with(&Vec::from_iter(nodes.iter().map(|node| node.address())), &[], Some(PASSWORD));
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        let ready: Vec<u16> =
            nodes.iter().map(|node| get(node.metrics, "/ready").map_or(0, |(status, _)| status)).collect();
        let shown = dashboard.state().unwrap_or_default()["verdict"].as_str().unwrap_or_default().to_owned();
        let is_late = Instant::now() > deadline;
        let rest_agrees = (&ready[..], shown.as_str()) == (state.ready, state.verdict);
        if rest_agrees || is_late {
            let (said, alerts) = (status(&nodes), check_alerts(state, &nodes));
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
    if !peers::has_program("promtool") {
        return;
    }
    for state in &STATES {
        let is_healthy = state.verdict == "healthy";
        assert_eq!(is_healthy, state.alerts.is_empty(), "{}: an alert fires unless all is well", state.name);
        assert!(!is_healthy || state.ready.iter().all(|status| *status == 200), "{}", state.name);
    }
    let (next, found) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some(state) = STATES.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let disagreement = disagreement(state);
                    found.lock().unwrap().extend(disagreement);
                }
            });
        }
    });
    let found = found.into_inner().unwrap();
    assert!(found.is_empty(), "{}", found.join("\n"));
}
