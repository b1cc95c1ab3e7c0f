//! Tests that clients notice no planned operation: requested failovers, moves of slots, and a restart of every server
//! by SIGTERM. redis-py, ioredis and node-redis send all kinds of requests meanwhile (`maintenance.py`,
//! `maintenance.js`). A test fails if the application gets an error, if a write is lost, or if a worker needs more than one
//! new connection in an operation. Each test runs with libraries that listen to notifications, and with RESP2.
//!
//! | variable | effect |
//! | --- | --- |
//! | `QUORATE_MEASURE` | 50 connections, and 3 s between operations |
//! | `MAINTENANCE_VALKEY` | the same operations with Valkey |
//!
//! A measurement then repeats the operations with only a client without a library (`writers.rs`), at 2,000 requests a second.
//! Its p99.9 must be at most 50 ms. That of a library is only printed: it contains the library's pause before it connects
//! again.
//!
//! The scripts get the kind of deployment as `MODE`, and `CONNECTIONS` and `LISTENS`. Their reports have times in Unix milliseconds.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_interop::cluster::{keys_in, shares};
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::sentinels::NAME;
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{
    Hosts, Make, Ran, Server, Shared, TIMEOUT, Wire, await_that, free_port, is_measurement, size, tests,
};
use serde_json::{Value, json};

fn make() -> Make {
    if std::env::var_os("MAINTENANCE_VALKEY").is_some() { Make::Valkey } else { Make::Ours }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The installed libraries with their default options. They listen to notifications.
    Libraries,
    /// The same with RESP2.
    Resp2,
    /// A client without a library, alone.
    Bare,
}

fn maintain_with_libraries(maintain: fn(Kind)) {
    maintain(Kind::Libraries);
    if is_measurement() {
        maintain(Kind::Bare);
    }
}

/// Clients that write until [`Clients::end`].
struct Clients {
    libraries: Vec<(&'static str, BackgroundWriter)>,
    bare: Option<Writers>,
    /// The start of each operation, in Unix milliseconds.
    starts: Shared<Vec<f64>>,
}

impl Clients {
    fn start(mode: &str, kind: Kind, seeds: &[Server], servers: &[Server]) -> Clients {
        let mut libraries = Vec::new();
        for (name, program, connections) in [
            ("redis-py", peers::python("redis", "maintenance.py"), "6"),
            ("ioredis", peers::node("ioredis", "maintenance.js"), "22"),
            ("node-redis", peers::node("@redis/client", "maintenance.js"), "22"),
        ] {
            let Some(mut program) = program.filter(|_| kind != Kind::Bare) else { continue };
            program.arg(name).envs([("MODE", mode), ("CONNECTIONS", size("3", connections))]);
            program.env("LISTENS", (kind == Kind::Libraries).to_string());
            libraries.push((name, BackgroundWriter::start(program, seeds.iter().map(Server::port))));
        }
        let bare = (kind == Kind::Bare).then(|| Writers::start([Plan::steady(servers, 2000, TIMEOUT)]));
        Clients { libraries, bare, starts: Shared::default() }
    }

    /// Lets the clients work until the next operation: for 3 s in a measurement, as an operator would.
    fn rest(&self) {
        let end = Instant::now() + Duration::from_millis(size(300, 3000));
        await_that("the next operation is due", || Instant::now() >= end);
        self.starts.lock().push(UNIX_EPOCH.elapsed().unwrap().as_millis() as f64);
    }

    /// Restarts a server as an operator does.
    fn restart(&self, server: &mut Server) {
        self.rest();
        assert!(server.shut_down());
        server.restart();
    }

    /// `primary` leads, or is a node of the cluster.
    fn end(self, primary: &Server) {
        self.rest();
        if let Some(mut bare) = self.bare {
            bare.await_more(1000);
            bare.require_at(primary);
            println!("without a library: {bare}, {:?}", bare.take_notices());
            assert!(bare.latency(0.999) <= Duration::from_millis(50));
        }
        for (name, library) in self.libraries {
            let output = library.end();
            let report = output.lines().next().unwrap();
            judge(name, &serde_json::from_str(report).unwrap(), &self.starts.get());
        }
    }
}

/// Checks the report of a library, and prints its figures from the first operation on.
fn judge(name: &str, report: &Value, starts: &[f64]) {
    let operation = |at: &Value| starts.iter().rposition(|start| Some(*start) <= at.as_f64());
    let mut reconnects = 0;
    for times in report["connected"].as_array().unwrap() {
        let operations = Vec::from_iter(times.as_array().unwrap().iter().skip(1).map(operation));
        reconnects = operations.chunk_by(PartialEq::eq).map(<[_]>::len).fold(reconnects, usize::max);
    }
    let mut requests = Vec::new();
    let mut slowest = vec![0.0; starts.len()];
    for call in report["calls"].as_array().unwrap() {
        let Some(operation) = operation(&call["at"]) else { continue };
        slowest[operation] = call["took"].as_f64().unwrap().max(slowest[operation]);
        requests.extend(vec![call; call["requests"].as_u64().unwrap() as usize]);
    }
    // A library that is not idle during a call doesn't wait for the server: it computes, or waits for a core. Only Node.js tells that.
    let [p999, idle] = ["took", "idle"].map(|field| {
        let mut times = Vec::from_iter(requests.iter().map(|call| call[field].as_f64().unwrap_or(f64::NAN)));
        times.sort_by(f64::total_cmp);
        times[times.len() * 999 / 1000]
    });
    let rate = 1000.0 * requests.len() as f64 / (requests.last().unwrap()["at"].as_f64().unwrap() - starts[0]);
    println!("{name}: {rate:.0} requests/s, p99.9 {p999:.1} ms (idle {idle:.1}), {reconnects} reconnects");
    println!("  slowest call of each operation, ms: {slowest:.0?}");
    assert_eq!(report["errors"], json!({}), "{name} gets errors");
    assert_eq!(report["lost"], 0, "{name} loses writes");
    // Outside of a measurement, operations follow each other so fast that a worker may notice one during the next.
    assert!(reconnects <= size(2, 1), "a worker of {name} needs {reconnects} new connections in one operation");
}

/// A primary and a replica. As on two machines, they have the same port.
fn pair() -> [Server; 2] {
    let port = free_port();
    let start = |ip: &str, lines: &str| {
        let address = SocketAddr::new(ip.parse().unwrap(), port);
        let lines = format!("repl-diskless-sync-delay 0\nreplica-announce-ip {ip}\n{lines}");
        Server::configured_at(address, make(), &lines)
    };
    let servers = [start("127.0.0.1", ""), start("127.0.0.2", &format!("replicaof 127.0.0.1 {port}"))];
    servers[1].await_link();
    servers
}

fn hand_over(from: &Server, to: &Server) {
    // The replica may need a moment to be online.
    let order = format!("FAILOVER TO {} {}", to.address().ip(), to.port());
    await_that("the failover begins", || from.try_ask(&order) == "OK");
    await_that("the replica leads", || to.is_primary());
    from.await_link();
}

tests! {
    clients_of_one_primary_notice_no_failover_and_no_restart => maintain_with_libraries(maintain_pair);
    resp2_clients_of_one_primary_notice_no_failover => maintain_pair(Kind::Resp2);
    clients_of_sentinels_notice_no_failover_and_no_restart => maintain_with_libraries(maintain_sentinels);
    resp2_clients_of_sentinels_notice_no_failover_and_no_restart => maintain_sentinels(Kind::Resp2);
    clients_of_a_cluster_notice_no_failover_no_move_of_slots_and_no_restart => maintain_with_libraries(maintain_cluster);
    resp2_clients_of_a_cluster_notice_no_failover_no_move_of_slots_and_no_restart => maintain_cluster(Kind::Resp2);
}

fn maintain_pair(kind: Kind) {
    let servers = pair();
    let clients = Clients::start("plain", kind, &servers[..1], &servers);
    let [mut first, mut second] = servers;
    clients.restart(&mut second);
    second.await_link();
    clients.rest();
    hand_over(&first, &second);
    // The libraries know no address but that of this server.
    if kind == Kind::Bare {
        first.order("CONFIG REWRITE");
        clients.restart(&mut first);
        first.await_link();
    }
    clients.rest();
    hand_over(&second, &first);
    clients.end(&first);
}

fn maintain_sentinels(kind: Kind) {
    let lines = "shutdown-on-sigterm failover";
    let mut deployment = Hosts::watched_with(&[make(); 3], lines, &[make(); 3], "").unwrap();
    let clients = Clients::start("sentinel", kind, &deployment.sentinels, &deployment.servers);
    let fail_over = |deployment: &Hosts| {
        clients.rest();
        deployment.await_agreement();
        let old = deployment[deployment.primary()].port();
        let order = format!("SENTINEL FAILOVER {NAME} COORDINATED");
        await_that("the Sentinel starts the failover", || deployment.sentinels[0].try_ask(&order) == "OK");
        let new = &deployment.servers[deployment.await_successor(old)];
        let follows = |server: &Server| server.read("conf").contains("replicaof 127");
        await_that("all servers have stored their roles", || {
            deployment.servers.iter().all(|server| follows(server) == (server.port() != new.port()))
        });
    };
    fail_over(&deployment);
    for index in 0..deployment.servers.len() {
        deployment.await_agreement();
        // Valkey hands over only in a cluster.
        if deployment.leads(index) && make() == Make::Valkey {
            fail_over(&deployment);
            deployment.await_agreement();
        }
        clients.restart(&mut deployment.servers[index]);
    }
    deployment.await_agreement();
    clients.end(&deployment[deployment.primary()]);
}

/// Starts three primaries with one replica each.
fn cluster() -> Hosts {
    let nodes = Hosts::mixed(&[make(); 6], &shares(3), &["--shutdown-on-sigterm", "failover"]).unwrap();
    await_cluster(&nodes);
    nodes
}

/// Waits until all nodes work, and each primary has its replica.
fn await_cluster(nodes: &Hosts) {
    nodes.await_agreement();
    nodes.await_all("each primary has its replica", |node| node.is_linked() || node.info("connected_slaves") == "1");
}

fn move_slots(source: &Server, target: &Server, (first, last): (u16, u16)) {
    let exists = format!("EXISTS {}", keys_in(first..first + 1).next().unwrap());
    source.migrate_slots(first, last, target);
    await_that("the slots have moved", || target.try_ask(&exists).parse::<u8>().is_ok());
}

fn maintain_cluster(kind: Kind) {
    let mut nodes = cluster();
    let clients = Clients::start("cluster", kind, &nodes, &nodes);
    // Each primary gives all its slots to the next. The first one never has none.
    for (source, slots) in [(0, (0, 2999)), (1, (5461, 10921)), (2, (10922, 16383)), (0, (3000, 5460))] {
        clients.rest();
        move_slots(&nodes[source], &nodes[(source + 1) % 3], slots);
    }
    clients.rest();
    nodes[3].order("CLUSTER FAILOVER");
    nodes[3].await_info("role", "master");
    for index in 0..nodes.len() {
        await_cluster(&nodes);
        clients.restart(&mut nodes[index]);
    }
    await_cluster(&nodes);
    clients.end(&nodes[0]);
}

#[test]
fn a_relayed_connection_ends_together_with_its_last_reply() {
    let [mut old, new] = pair();
    hand_over(&old, &new);
    let mut wire = old.wire();
    for count in 1..1_000_000 {
        // No request may cross the end.
        wire.ask("INCR counter", &format!(":{count}\r\n"));
        if count == 1 {
            old.signal("-TERM");
        }
        // A pool of connections looks like this before it hands one out.
        if wire.has_ended() {
            return assert!(old.await_end());
        }
    }
    panic!("the server does not close the connection");
}

/// A connection that listens to maintenance notifications.
struct Listener {
    wire: Wire,
    /// The messages so far.
    messages: String,
}

impl Listener {
    fn connect(server: &Server) -> Listener {
        let mut wire = server.saying("HELLO 3\r\nCLIENT MAINT_NOTIFICATIONS ON");
        wire.until("+OK\r\n");
        Listener { wire, messages: String::new() }
    }

    /// Reads the messages that have been sent.
    fn catch_up(&mut self) {
        self.wire.say("PING");
        self.messages += self.wire.until("+PONG\r\n").strip_suffix("+PONG\r\n").expect("the connection stays open");
    }

    /// Waits for a message of this type.
    fn await_message(&mut self, name: &str) {
        await_that(&format!("the server sends {name}"), || {
            self.catch_up();
            self.messages.contains(&format!("\r\n{name}\r\n"))
        });
    }
}

#[test]
fn the_parsers_of_client_libraries_understand_every_message() {
    let [primary, replica] = pair();
    primary.order("CONFIG SET failover-send-moving yes");
    let mut listener = Listener::connect(&primary);

    // A shutdown waits for a replica that lags behind, until it is aborted.
    replica.signal("-STOP");
    primary.order("SET key value");
    let _operator = primary.begin("SHUTDOWN");
    listener.await_message("MIGRATING");
    primary.order("SHUTDOWN ABORT");
    listener.await_message("MIGRATED");
    replica.signal("-CONT");

    hand_over(&primary, &replica);
    for name in ["FAILING_OVER", "FAILED_OVER", "MOVING"] {
        listener.await_message(name);
    }

    let nodes = cluster();
    let mut listeners: Vec<Listener> = nodes.iter().map(Listener::connect).collect();
    move_slots(&nodes[0], &nodes[1], (1000, 1999));
    // Only the node that gives the slots away sends messages.
    for listener in &mut listeners {
        listener.catch_up();
    }
    for name in ["SMIGRATING", "SMIGRATED"] {
        listeners[0].await_message(name);
    }
    let messages = listener.messages + &listeners[0].messages;

    // redis-rs has no meaning for them, and passes them to the application.
    let mut parser = redis::Parser::new();
    let mut rest = messages.as_bytes();
    let mut names = BTreeSet::new();
    while let Ok(value) = parser.parse_value(&mut rest) {
        let redis::Value::Push { kind: redis::PushKind::Other(name), data } = value else { panic!("{value:?}") };
        assert!(matches!(data[0], redis::Value::Int(1..)), "{name} has no sequence number: {data:?}");
        names.insert(name);
    }
    let all = ["FAILED_OVER", "FAILING_OVER", "MIGRATED", "MIGRATING", "MOVING", "SMIGRATED", "SMIGRATING"];
    assert_eq!(Vec::from_iter(names), all);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("messages");
    std::fs::write(&file, &messages).unwrap();
    let of_node = peers::node("ioredis", "").and(peers::node("@redis/client", "maintenance_parsers.js"));
    for mut program in [peers::python("redis", "maintenance_parsers.py"), of_node].into_iter().flatten() {
        let parsed = Ran::of(program.arg(&file));
        assert!(parsed.is_ok() && parsed.out.ends_with("all is well\n"), "{parsed}\n{messages:?}");
    }
}
