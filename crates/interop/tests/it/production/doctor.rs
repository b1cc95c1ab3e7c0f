//! Plants the causes of slowness, and requires that `quorate doctor` names each first, with its host.

use std::fmt::Display;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use quorate_interop::cluster::lone;
use quorate_interop::delay::distant;
use quorate_interop::faults::Load;
use quorate_interop::harness::SlowDisk;
use quorate_interop::{Hosts, Server, Talk, Traffic, await_that, binary, free_port, localhost, tool, try_ask};

use super::operator::written;

/// The first cause, as `KIND at HOST: TEXT`.
fn first_cause(target: &impl Display) -> String {
    let ran = tool(&format!("doctor {target} --json --duration 1s"));
    let report = ran.json();
    let [kind, node, text] = ["kind", "node", "text"].map(|field| report["causes"][0][field].as_str().unwrap_or("?"));
    println!("{}", ran.said());
    if ran.is_ok() { "none".to_owned() } else { format!("{kind} at {node}: {text}") }
}

/// Repeats the requests, in which `#` is a new number each time, until the first cause has all these parts.
#[track_caller]
fn await_cause(target: impl Display, entrance: SocketAddr, requests: &str, parts: &[&str]) {
    let client = |number: &mut u64| {
        try_ask(entrance, &requests.replace('#', &number.to_string()));
        *number += 1;
        std::thread::park_timeout(Duration::from_millis(20));
    };
    Traffic::repeating([0], client, |_| {
        await_that(&format!("the first cause has {parts:?}"), || {
            let cause = first_cause(&target);
            parts.iter().all(|part| cause.contains(part))
        });
    });
}

#[test]
fn a_healthy_store_has_no_cause_and_a_slow_disk_a_throttled_cpu_and_a_script_are_named_with_their_host() {
    let mut shop = written("--no-tls");
    let disk = SlowDisk::default();
    shop.start(1);
    shop.start(2);
    let mut third = Command::new("env");
    third.args(disk.prefix()).arg(binary()).arg("server").arg(shop.home(3).join("quorate.conf"));
    shop.start_as(3, &mut third);
    await_that("the store is healthy", || shop.tool("status shop").is_ok());
    let work = String::from_iter((0..10).map(|key| format!("; SET key:{key}:# value; GET key:{key}:#")));
    let work = format!("AUTH {}{work}", shop.password());
    let entrance = shop.socket_address(1, 6379);
    let names = |cause: &str| await_cause(shop.path("shop").display(), entrance, &work, &[&shop.expand(cause)]);
    names("none");

    disk.delay(Duration::from_millis(60));
    names("disk at #.3:6380");
    await_that("the status names it", || shop.tool("status shop").out.contains(".3:6380  its disk is slow"));
    disk.delay(Duration::ZERO);

    match Load::limit(&[shop[2].pid()]) {
        Ok(_limit) => names("throttled-cpu at #.2:6380"),
        Err(why) => println!("no CPU limit is possible here: {why}"),
    }

    await_that("the store is healthy again", || shop.tool("status shop").is_ok());
    let mut client = shop.log_in(entrance);
    client.order("CLIENT SETNAME reports; CONFIG SET busy-reply-threshold 100");
    client.push(&["EVAL", "redis.call('SET', KEYS[1], 1) while true do end", "1", "a"]);
    client.flush().unwrap();
    await_that("the endless script is the first cause", || {
        let cause = first_cause(&shop.path("shop").display());
        cause.starts_with("slow-command") && cause.contains("of the client reports at ")
    });
}

/// A script holds the slot of a key while the server wants to expire that key.
fn plant_stall(server: &Server) {
    const SPIN: &str = "local begun = os.clock() while os.clock() < begun + 0.4 do end";
    server.order("CONFIG SET latency-monitor-threshold 100");
    await_that("the expiry has stalled", || {
        server.order("SET brief 1 PX 50");
        server.ask_words(&["EVAL", SPIN, "1", "brief"]);
        server.ask("LATENCY LATEST").contains("expire-cycle")
    });
}

/// Each cause ranks above the earlier ones, which may remain.
#[test]
fn the_causes_in_the_work_of_applications_are_named() {
    let server = Server::start(&["--slowlog-log-slower-than", "-1", "--enable-debug-command", "yes"]);
    let names = |requests: &str, parts: &[&str]| await_cause(server.address(), server.address(), requests, parts);
    plant_stall(&server);
    names("GET a", &["stall", "expire-cycle"]);
    names(&["INCR visits; INCR visits; GET other:#"; 20].join("; "), &["hot-key", "\"visits\""]);
    server.ask("SELECT 3; SETRANGE film 9000000 x");
    names("GET a", &["large-key", "\"film\" in database 3"]);
    server.order("FLUSHALL SYNC");
    let limit = server.figure("used_memory") + 500_000;
    server.order(&format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    names("SETRANGE page:# 10000 x", &["eviction"]);
    server.order("CONFIG SET maxmemory-policy noeviction");
    names("SETRANGE more:# 10000 x", &["full-memory"]);
    server.order("CONFIG SET maxmemory 0");
    server.ask("SETRANGE film 9000000 x");
    let deaf = server.begin("CLIENT SETNAME deaf; MGET film film film film");
    names("GET a", &["client-buffers", "deaf at 127.0.0.1"]);
    drop(deaf);
    server.order("CONFIG SET slowlog-log-slower-than 10000");
    names("CLIENT SETNAME reports; DEBUG SLEEP 0.05", &["slow-command", "DEBUG", "reports at 127.0.0.1"]);
}

#[test]
fn requests_that_span_shards_and_a_slow_network_are_named() {
    let cluster = Hosts::cluster(2, 0, &[]);
    let host = cluster.node(0).address();
    await_cause(host, cluster.plain_address(0), "MSET a # b #", &[&format!("spanning at {host}")]);

    let [(near, _), (far, bus)] = [(); 2].map(|()| {
        let own = free_port();
        let bus = distant(localhost(own), Duration::from_millis(15)).port().to_string();
        let options = format!("--cluster-port {own} --cluster-announce-bus-port {bus} --cluster-node-timeout 2000");
        (lone(&Vec::from_iter(options.split(' '))), bus)
    });
    near.order(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", far.port()));
    let ends = [&near, &far].map(|node| node.address().to_string());
    await_cause(&ends[0], near.address(), "PING", &["network at", &ends[0], &ends[1]]);
}
