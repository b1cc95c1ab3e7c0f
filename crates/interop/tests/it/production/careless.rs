//! A careless client harms only itself: it leaks connections, stops reading, or fills a cache that has locks.

use std::net::TcpStream;
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Make, Ran, Server, Talk, await_that, tool};

const PLAIN: u16 = 6379;
const NORMAL: u16 = 6380;
const PAGE_BYTES: usize = 200_000;

/// The deployment of `quorate init` without TLS, its primary, and a replica.
fn start(profile: &str, lines: &str) -> (Hosts, [usize; 2]) {
    let mut shop = Hosts::empty();
    shop.init(&format!("--hosts #.1 #.2 #.3 --no-tls --profile {profile}"));
    for host in 1..=3 {
        shop.configure(&format!("shop/#.{host}"), lines);
        shop.start(host);
    }
    let [primary, gateway, _] = shop.roles();
    (shop, [primary, gateway])
}

fn connect(shop: &Hosts, host: usize, port: u16) -> Client {
    let mut client = shop.client_at(host, port);
    client.set_limit(Duration::from_secs(60)).unwrap();
    client
}

/// Sends requests to the client port, and reads no reply. The server may close the connection meanwhile.
fn send(shop: &Hosts, host: usize, requests: &str) -> Client {
    let mut client = connect(shop, host, PLAIN);
    client.push_bytes(requests.as_bytes());
    let _ = client.flush();
    client
}

#[test]
fn leaked_connections_keep_out_neither_nodes_nor_tools() {
    let (mut shop, [primary, gateway]) = start("store", "maxclients 20\n");
    let mut application = connect(&shop, gateway, PLAIN);
    application.order("SET order paid");
    let mut logged_in = Vec::new();
    let mut silent = Vec::new();
    for host in (1..=3).filter(|host| *host != primary) {
        for port in [PLAIN, NORMAL] {
            for _ in 0..35 {
                silent.push(TcpStream::connect(shop.socket_address(host, port)).unwrap());
                logged_in.push(connect(&shop, host, port));
            }
        }
        // Places that nodes give up must not let anybody in.
        connect(&shop, host, NORMAL).order("CONFIG SET maxclients 1");
        assert_eq!(connect(&shop, host, PLAIN).ask("GET order"), "ERR max number of clients reached");
    }
    await_that("status names the limit", || shop.tool("status #.1:6380").out.contains("at maxclients 1."));
    shop.kill(primary);
    await_that("a replica has taken over", || application.ask("GET order") == "paid");
    application.order("SET order sent");
    shop.start(primary);
    await_that("status reaches all hosts", || shop.tool("status #.1:6380").out.contains("sync set of 3"));
    shop.tool("cluster backup #.1:6380 backup").must();
    shop.tool("password shop").must();
}

#[test]
fn buffers_of_clients_evict_no_key_and_a_late_reader_gets_all_replies() {
    // On a busy machine, a huge reply must not look like a failure of its host.
    let timeout = "cluster-quick-failover no\ncluster-node-timeout 15000\nplain-wait-limit 60000";
    let (shop, [primary, gateway]) = start("cache", &format!("maxmemory 16mb\nmaxmemory-clients 48mb\n{timeout}\n"));
    let page = "x".repeat(PAGE_BYTES);
    let mut honest = connect(&shop, gateway, PLAIN);
    honest.order(&format!("SET page {page}"));
    for host in [primary, gateway] {
        let mut operator = connect(&shop, host, NORMAL);
        let mut late_reader = send(&shop, host, &"GET page\r\nINCR turn\r\n".repeat(300));
        let huge_reply = format!("MGET{}\r\n", " page".repeat(100));
        let unfinished = format!("*2\r\n$4\r\nECHO\r\n$24000000\r\n{}", page.repeat(90));
        let queued = format!("MULTI\r\n{}", format!("*2\r\n$4\r\nECHO\r\n${PAGE_BYTES}\r\n{page}\r\n").repeat(90));
        for requests in [huge_reply, unfinished, queued] {
            let careless = send(&shop, host, &requests);
            await_that("buffers exceed maxmemory", || operator.figure("mem_clients_normal") > 16 << 20);
            honest.order("SET visit 1");
            drop(careless);
            await_that("the buffers are free", || operator.figure("mem_clients_normal") < 8 << 20);
        }
        for turn in 1..=300 {
            assert!(matches!(late_reader.receive().unwrap(), Reply::Bulk(bytes) if bytes.len() == PAGE_BYTES));
            assert_eq!(late_reader.receive().unwrap(), Reply::Int(turn));
        }
        honest.order("SET turn 0");
        let refusal = send(&shop, host, &format!("MGET{}\r\n", " page".repeat(300))).hear();
        assert!(refusal.contains("too large for maxmemory-clients"), "{refusal}");
    }
    assert_eq!(honest.ask("DBSIZE"), "3");
    assert_eq!(connect(&shop, primary, NORMAL).figure("evicted_keys"), 0);
}

fn lock(server: &Server, command: &str) -> Ran {
    tool(&format!("lock --nodes {} nightly --ttl 5m --wait 0 -- {command}", server.address()))
}

#[test]
fn no_policy_evicts_a_held_lock_or_its_counter_also_after_a_restart() {
    let mut server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    if !quorate_interop::is_redis_installed() {
        return;
    }
    let holder = lock(&server, &format!("redis-cli -p {} save", server.port()));
    assert_eq!(holder.said().trim(), "OK");
    server.restart();
    await_that("the lock is loaded", || server.ask("DBSIZE") == "2");
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-random", "volatile-ttl"] {
        server.order("CONFIG SET maxmemory 0; SET cached 1 NX EX 900; SET redlock:fence:free 7 EX 900");
        server.order(&format!("CONFIG SET maxmemory-policy {policy} maxmemory 1"));
        await_that("other keys are evicted", || server.ask("EXISTS cached redlock:fence:free") == "0");
        assert_eq!(server.ask("EXISTS nightly redlock:fence:nightly"), "2", "{policy}");
    }
}

#[test]
fn lock_warns_of_a_server_that_may_evict() {
    let Some(redis) = Server::of(Make::Redis, &["--maxmemory", "100mb"]) else { return };
    assert_eq!(lock(&redis, "true").said().trim(), "");
    redis.order("CONFIG SET maxmemory-policy volatile-lru");
    lock(&redis, "true").require(0, "may evict the lock");
}
