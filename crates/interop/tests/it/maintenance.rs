//! Tests that clients notice no planned operation: requested failovers, moves of slots, and a restart of every server
//! by SIGTERM. redis-py, ioredis and node-redis send all kinds of requests meanwhile (`maintenance.py`,
//! `maintenance.js`). They fail if the application gets an error, if a write is lost, or if a worker needs more than one
//! new connection in an operation. Each test runs with libraries that listen to notifications, and with RESP2.
//!
//! | variable | effect |
//! | --- | --- |
//! | `QUORATE_MEASURE` | 50 connections, and 3 s between operations |
//! | `MAINTENANCE_VALKEY` | the same operations with Valkey |
//!
//! A measurement then repeats the operations with only a client without a library (`steady.rs`), at 2,000 requests a second.
//! Its p99.9 must be at most 50 ms. That of a library is only printed: it contains the library's pause before it connects
//! again.
//!
//! The scripts get the kind of deployment as `MODE`, and `CONNECTIONS` and `LISTENS`. The file
//! `OPERATIONS` has a line for the start of each operation, in Unix milliseconds.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Output};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_client::{Client, Reply};
use quorate_interop::cluster::slot;
use quorate_interop::deployment::{Deployment, NAME};
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::steady::{Plan, Steady};
use quorate_interop::{Make, Server, TIMEOUT, await_that, binary, free_port, is_measurement};
use tempfile::NamedTempFile;

const SERVER: &str = "repl-diskless-sync-delay 0\nenable-debug-command yes";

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
    libraries: Vec<BackgroundWriter>,
    bare: Option<Steady>,
    operations: NamedTempFile,
}

impl Clients {
    fn start(mode: &str, kind: Kind, seeds: &[Server], servers: &[Server]) -> Clients {
        let of_node = |library: &str, module: &str| {
            let mut program = peers::node(module, "maintenance.js")?;
            program.env("LIBRARY", library);
            Some(program)
        };
        let programs = [
            peers::python("redis", "maintenance.py"),
            of_node("ioredis", "ioredis"),
            of_node("node-redis", "@redis/client"),
        ];
        let connections = if is_measurement() { [6, 22, 22] } else { [3; 3] };
        let operations = NamedTempFile::new().unwrap();
        let start = |(program, connections): (Option<Command>, usize)| {
            let mut program = program.filter(|_| kind != Kind::Bare)?;
            program.env("OPERATIONS", operations.path()).envs([
                ("MODE", mode),
                ("CONNECTIONS", &connections.to_string()),
                ("LISTENS", &(kind == Kind::Libraries).to_string()),
            ]);
            Some(BackgroundWriter::start(program, seeds.iter().map(Server::port)))
        };
        let libraries = programs.into_iter().zip(connections).filter_map(start).collect();
        let seeds = servers.iter().map(Server::address).collect();
        let plan = Plan { seeds, rate: 2000, timeout: TIMEOUT, password: None };
        Clients { libraries, bare: (kind == Kind::Bare).then(|| Steady::start(plan)), operations }
    }

    /// Lets the clients work until the next operation: for 3 s in a measurement, as an operator would.
    fn rest(&self) {
        let end = Instant::now() + Duration::from_millis(if is_measurement() { 3000 } else { 300 });
        await_that("the next operation is due", || Instant::now() >= end);
        writeln!(self.operations.as_file(), "{}", UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    }

    /// Restarts a server as an operator does.
    fn restart(&self, server: &mut Server) {
        self.rest();
        server.signal("-TERM");
        await_that("the server has ended", || server.ended() == Some(true));
        server.restart();
    }

    fn end(self) {
        self.rest();
        if let Some(report) = self.bare.map(Steady::finish) {
            println!("without a library: {report}");
            assert_eq!(report.lost, 0);
            assert!(report.latency(0.999) <= Duration::from_millis(50));
        }
        let outcomes: Vec<_> = self.libraries.into_iter().map(BackgroundWriter::outcome).collect();
        outcomes.iter().for_each(|(Ok(output) | Err(output))| print!("{output}"));
        assert!(outcomes.iter().all(Result::is_ok));
    }
}

fn ok() -> Option<Reply> {
    Some(Reply::Simple(b"OK".to_vec()))
}

/// A primary and a replica. As on two machines, they have the same port.
fn pair() -> [Server; 2] {
    let port = free_port();
    let start = |ip: &str, lines: &str| {
        Server::configured_at(
            SocketAddr::new(ip.parse().unwrap(), port),
            make(),
            &format!("{SERVER}\nreplica-announce-ip {ip}\n{lines}"),
        )
    };
    let servers = [start("127.0.0.1", ""), start("127.0.0.2", &format!("replicaof 127.0.0.1 {port}"))];
    servers[1].await_link();
    servers
}

fn hand_over(from: &Server, to: &Server) {
    // The replica may need a moment to be online.
    await_that("the failover begins", || {
        from.call(&["FAILOVER", "TO", &to.address().ip().to_string(), &to.port().to_string()]) == ok()
    });
    await_that("the replica leads", || to.info("role") == "master");
    from.await_link();
}

#[test]
fn clients_of_one_primary_notice_no_failover_and_no_restart() {
    maintain_with_libraries(maintain_pair);
}

#[test]
fn resp2_clients_of_one_primary_notice_no_failover() {
    maintain_pair(Kind::Resp2);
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
        assert_eq!(first.call(&["CONFIG", "REWRITE"]), ok());
        clients.restart(&mut first);
        first.await_link();
    }
    clients.rest();
    hand_over(&second, &first);
    clients.end();
}

#[test]
fn clients_of_sentinels_notice_no_failover_and_no_restart() {
    maintain_with_libraries(maintain_sentinels);
}

#[test]
fn resp2_clients_of_sentinels_notice_no_failover_and_no_restart() {
    maintain_sentinels(Kind::Resp2);
}

fn maintain_sentinels(kind: Kind) {
    let mut deployment = Deployment::start(&[make(); 3], &[make(); 3], "").unwrap();
    let clients = Clients::start("sentinel", kind, &deployment.sentinels, &deployment.servers);
    let fail_over = |deployment: &Deployment| {
        clients.rest();
        let old = deployment.servers[deployment.await_stable_roles()].port();
        let order = || deployment.sentinels[0].call(&["SENTINEL", "FAILOVER", NAME, "COORDINATED"]);
        await_that("the Sentinel starts the failover", || order() == ok());
        let new = &deployment.servers[deployment.await_successor(old)];
        let follows = |server: &Server| std::fs::read_to_string(server.file()).unwrap().contains("replicaof 127");
        await_that("all servers have stored their roles", || {
            deployment.servers.iter().all(|server| follows(server) == (server.port() != new.port()))
        });
    };
    fail_over(&deployment);
    for index in 0..deployment.servers.len() {
        // Valkey doesn't hand over by itself.
        if deployment.await_stable_roles() == index && make() == Make::Valkey {
            fail_over(&deployment);
            deployment.await_stable_roles();
        }
        clients.restart(&mut deployment.servers[index]);
    }
    deployment.await_stable_roles();
    clients.end();
}

fn leads(node: &Server) -> bool {
    node.info("role") == "master"
}

/// Starts a cluster of `primaries` primaries with one replica each.
fn cluster(primaries: usize) -> Vec<Server> {
    let node = |_| {
        Server::configured(
            make(),
            &format!("{SERVER}\nshutdown-on-sigterm failover\ncluster-enabled yes\ncluster-port {}", free_port()),
        )
    };
    let nodes: Vec<Server> = (0..2 * primaries).map(node).collect();
    let addresses = nodes.iter().map(|node| node.address().to_string());
    let mut create = Command::new(binary());
    create.args(["cluster", "create", "--yes", "--replicas", "1"]).args(addresses);
    let Output { status, stderr, .. } = create.output().unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    await_cluster(&nodes);
    nodes
}

/// Waits until all nodes work, and each primary has its replica.
fn await_cluster(nodes: &[Server]) {
    let works = |node: &Server| match node.call(&["CLUSTER", "INFO"]) {
        Some(Reply::Bulk(text) | Reply::Verbatim(_, text)) => {
            String::from_utf8_lossy(&text).contains("cluster_state:ok")
        }
        _ => false,
    };
    let is_whole = |node: &Server| {
        let info = |field| node.info(field);
        info("master_link_status") == "up" || info("connected_slaves") == "1"
    };
    await_that("the cluster works", || nodes.iter().all(|node| works(node) && is_whole(node)));
}

fn move_slots(source: &Server, target: &Server, (first, last): (u16, u16)) {
    let key = (0..).map(|number: u32| number.to_string()).find(|key| slot(key.as_bytes()) == first).unwrap();
    let Some(Reply::Bulk(id)) = target.call(&["CLUSTER", "MYID"]) else { panic!("the node has no ID") };
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {}", id.escape_ascii());
    assert_eq!(source.call(&order.split(' ').collect::<Vec<_>>()), ok());
    await_that("the slots have moved", || matches!(target.call(&["EXISTS", &key]), Some(Reply::Int(_))));
}

#[test]
fn clients_of_a_cluster_notice_no_failover_no_move_of_slots_and_no_restart() {
    maintain_with_libraries(maintain_cluster);
}

#[test]
fn resp2_clients_of_a_cluster_notice_no_failover_no_move_of_slots_and_no_restart() {
    maintain_cluster(Kind::Resp2);
}

fn maintain_cluster(kind: Kind) {
    let mut nodes = cluster(3);
    let clients = Clients::start("cluster", kind, &nodes, &nodes);
    // Each primary gives all its slots to the next. The first one never has none.
    for (source, slots) in [(0, (0, 2999)), (1, (5461, 10921)), (2, (10922, 16383)), (0, (3000, 5460))] {
        clients.rest();
        move_slots(&nodes[source], &nodes[(source + 1) % 3], slots);
    }
    clients.rest();
    assert_eq!(nodes[3].call(&["CLUSTER", "FAILOVER"]), ok());
    await_that("the replica leads", || leads(&nodes[3]));
    for index in 0..nodes.len() {
        await_cluster(&nodes);
        clients.restart(&mut nodes[index]);
    }
    await_cluster(&nodes);
    clients.end();
}

#[test]
fn the_connection_of_a_sentinel_is_never_relayed() {
    let [old, new] = pair();
    hand_over(&old, &new);
    for (name, is_relayed) in [("application", true), ("sentinel-01234567-cmd", false)] {
        let mut client = Client::connect(old.address(), TIMEOUT).unwrap();
        client.push(&["CLIENT", "SETNAME", name]);
        client.push(&["SET", "key", "value"]);
        client.flush().unwrap();
        let [_, reply] = [(); 2].map(|()| client.receive().ok());
        assert_eq!(reply == ok(), is_relayed, "{name}: {reply:?}");
    }
}

#[test]
fn a_relayed_connection_ends_together_with_its_last_reply() {
    let [mut old, new] = pair();
    hand_over(&old, &new);
    let mut stream = TcpStream::connect(old.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut reply = [0; 64];
    for count in 1..1_000_000 {
        stream.write_all(b"INCR counter\r\n").unwrap();
        let len = stream.read(&mut reply).unwrap_or_default();
        assert_eq!(String::from_utf8_lossy(&reply[..len]), format!(":{count}\r\n"), "a request has crossed the end");
        if count == 1 {
            old.signal("-TERM");
        }
        // A pool of connections looks like this before it hands one out.
        stream.set_nonblocking(true).unwrap();
        if stream.read(&mut reply).is_ok_and(|len| len == 0) {
            return await_that("the server has ended", || old.ended() == Some(true));
        }
        stream.set_nonblocking(false).unwrap();
    }
    panic!("the server does not close the connection");
}

/// A connection that listens to maintenance notifications.
struct Listener {
    stream: TcpStream,
    /// The messages so far.
    messages: Vec<u8>,
}

impl Listener {
    fn connect(to: SocketAddr) -> Listener {
        let stream = TcpStream::connect(to).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut listener = Listener { stream, messages: Vec::new() };
        listener.exchange("HELLO 3\r\nCLIENT MAINT_NOTIFICATIONS ON\r\n", b"+OK\r\n");
        listener.messages.clear();
        listener
    }

    /// Sends requests, and reads until `reply`. Keeps everything but that.
    fn exchange(&mut self, requests: &str, reply: &[u8]) {
        self.stream.write_all(requests.as_bytes()).unwrap();
        let at = loop {
            if let Some(at) = self.messages.windows(reply.len()).position(|bytes| bytes == reply) {
                break at;
            }
            let mut bytes = [0; 4096];
            let count = self.stream.read(&mut bytes).unwrap();
            assert!(count > 0, "the server has closed the connection");
            self.messages.extend_from_slice(&bytes[..count]);
        };
        self.messages.drain(at..at + reply.len());
    }

    /// Waits for a message of this type.
    fn await_message(&mut self, name: &str) {
        let head = format!("\r\n{name}\r\n");
        await_that(&format!("the server sends {name}"), || {
            self.exchange("PING\r\n", b"+PONG\r\n");
            self.messages.windows(head.len()).any(|bytes| bytes == head.as_bytes())
        });
    }
}

#[test]
fn the_parsers_of_client_libraries_understand_every_message() {
    let [primary, replica] = pair();
    assert_eq!(primary.call(&["CONFIG", "SET", "failover-send-moving", "yes"]), ok());
    let mut listener = Listener::connect(primary.address());

    // A shutdown waits for a replica that lags behind, until it is aborted.
    replica.signal("-STOP");
    assert_eq!(primary.call(&["SET", "key", "value"]), ok());
    let mut operator = Client::connect(primary.address(), TIMEOUT).unwrap();
    operator.push(&["SHUTDOWN"]);
    operator.flush().unwrap();
    listener.await_message("MIGRATING");
    assert_eq!(primary.call(&["SHUTDOWN", "ABORT"]), ok());
    listener.await_message("MIGRATED");
    replica.signal("-CONT");

    hand_over(&primary, &replica);
    ["FAILING_OVER", "FAILED_OVER", "MOVING"].into_iter().for_each(|name| listener.await_message(name));
    let mut messages = std::mem::take(&mut listener.messages);

    let nodes = cluster(3);
    let mut listeners: Vec<Listener> = nodes.iter().map(|node| Listener::connect(node.address())).collect();
    move_slots(&nodes[0], &nodes[1], (1000, 1999));
    // Only the node that gives the slots away sends messages.
    let source = listeners.iter_mut().find_map(|listener| {
        listener.exchange("PING\r\n", b"+PONG\r\n");
        (!listener.messages.is_empty()).then_some(listener)
    });
    let source = source.expect("the clients of the source get messages");
    ["SMIGRATING", "SMIGRATED"].into_iter().for_each(|name| source.await_message(name));
    messages.append(&mut source.messages);

    // redis-rs has no meaning for them, and passes them to the application.
    let (mut parser, mut rest, mut names) = (redis::Parser::new(), &messages[..], BTreeSet::new());
    while let Ok(value) = parser.parse_value(&mut rest) {
        let redis::Value::Push { kind: redis::PushKind::Other(name), data } = value else { panic!("{value:?}") };
        assert!(matches!(data[0], redis::Value::Int(1..)), "{name} has no sequence number: {data:?}");
        names.insert(name);
    }
    let all = ["FAILED_OVER", "FAILING_OVER", "MIGRATED", "MIGRATING", "MOVING", "SMIGRATED", "SMIGRATING"];
    assert_eq!(Vec::from_iter(names), all);

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("messages");
    std::fs::write(&file, &messages).unwrap();
    let are_there = [peers::node("ioredis", ""), peers::node("@redis/client", "maintenance_parsers.js")];
    let [_, of_node] = if are_there.iter().all(Option::is_some) { are_there } else { [None, None] };
    for mut program in [peers::python("redis", "maintenance_parsers.py"), of_node].into_iter().flatten() {
        let Output { status, stdout, stderr } = program.arg(&file).output().unwrap();
        let [said, errors] = [stdout, stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        let are_understood = status.success() && said.ends_with("all is well\n");
        assert!(are_understood, "{said}\n{errors}\n{}", messages.escape_ascii());
    }
}
