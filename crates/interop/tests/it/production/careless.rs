//! A careless client harms only itself: it leaks connections, stops reading, or fills a cache that has locks.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Ran, Server, Talk, await_that, binary, tool};

use super::{Shop, is_healthy};

const PLAIN: u16 = 6379;
const NORMAL: u16 = 6380;
const PAGE_BYTES: usize = 200_000;

/// The deployment of `quorate init`, without TLS.
struct Hosts {
    shop: Shop,
    primary: u8,
    gateway: u8,
}

impl Hosts {
    fn start(profile: &str, lines: &str) -> Hosts {
        let mut shop = Shop::new();
        shop.init(&format!("--hosts #.1 #.2 #.3 --no-tls --profile {profile}"));
        for host in 1..=3 {
            let file = shop.path(&format!("shop/#.{host}/quorate.conf"));
            std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + lines).unwrap();
            shop.start(host);
        }
        await_that("the hosts are healthy", || is_healthy(&shop.run(binary(), "status #.1:6380"), "sync set of 3"));
        let mut hosts = Hosts { shop, primary: 0, gateway: 0 };
        hosts.primary = (1..=3).find(|host| hosts.connect(*host, NORMAL).info("role") == "master").unwrap();
        hosts.gateway = hosts.primary % 3 + 1;
        hosts
    }

    fn address(&self, host: u8, port: u16) -> SocketAddr {
        format!("{}.{host}:{port}", self.shop.network).parse().unwrap()
    }

    fn connect(&self, host: u8, port: u16) -> Client {
        let mut client = Client::connect(self.address(host, port), Duration::from_secs(60)).unwrap();
        client.order(&format!("AUTH {}", self.shop.password()));
        client
    }

    /// Sends requests to the client port, and reads no reply. The server may close the connection meanwhile.
    fn send(&self, host: u8, requests: &str) -> Client {
        let mut client = self.connect(host, PLAIN);
        client.push_bytes(requests.as_bytes());
        let _ = client.flush();
        client
    }
}

#[test]
fn leaked_connections_keep_out_neither_nodes_nor_tools() {
    let mut hosts = Hosts::start("store", "maxclients 20\n");
    let mut application = hosts.connect(hosts.gateway, PLAIN);
    application.order("SET order paid");
    let mut logged_in = Vec::new();
    let mut silent = Vec::new();
    for host in (1..=3).filter(|host| *host != hosts.primary) {
        for port in [PLAIN, NORMAL] {
            for _ in 0..35 {
                silent.push(TcpStream::connect(hosts.address(host, port)).unwrap());
                logged_in.push(hosts.connect(host, port));
            }
        }
        // Places that nodes give up must not let anybody in.
        hosts.connect(host, NORMAL).order("CONFIG SET maxclients 1");
        assert_eq!(hosts.connect(host, PLAIN).ask("GET order"), "ERR max number of clients reached");
    }
    await_that("status names the limit", || {
        hosts.shop.run(binary(), "status #.1:6380").out.contains("at maxclients 1.")
    });
    hosts.shop.kill(hosts.primary);
    await_that("a replica has taken over", || application.ask("GET order") == "paid");
    application.order("SET order sent");
    hosts.shop.start(hosts.primary);
    await_that("status reaches all hosts", || {
        hosts.shop.run(binary(), "status #.1:6380").out.contains("sync set of 3")
    });
    hosts.shop.run(binary(), "cluster backup #.1:6380 backup").must();
    hosts.shop.run(binary(), "password shop").must();
}

#[test]
fn buffers_of_clients_evict_no_key_and_a_late_reader_gets_all_replies() {
    // On a busy machine, a huge reply must not look like a failure of its host.
    let timeout = "cluster-quick-failover no\ncluster-node-timeout 15000\nplain-wait-limit 60000";
    let hosts = Hosts::start("cache", &format!("maxmemory 16mb\nmaxmemory-clients 48mb\n{timeout}\n"));
    let page = "x".repeat(PAGE_BYTES);
    let mut honest = hosts.connect(hosts.gateway, PLAIN);
    honest.order(&format!("SET page {page}"));
    for host in [hosts.primary, hosts.gateway] {
        let mut operator = hosts.connect(host, NORMAL);
        let mut late_reader = hosts.send(host, &"GET page\r\nINCR turn\r\n".repeat(300));
        let huge_reply = format!("MGET{}\r\n", " page".repeat(100));
        let unfinished = format!("*2\r\n$4\r\nECHO\r\n$30000000\r\n{}", page.repeat(90));
        let queued = format!("MULTI\r\n{}", format!("*2\r\n$4\r\nECHO\r\n${PAGE_BYTES}\r\n{page}\r\n").repeat(90));
        for requests in [huge_reply, unfinished, queued] {
            let careless = hosts.send(host, &requests);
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
        let refusal = hosts.send(host, &format!("MGET{}\r\n", " page".repeat(300))).hear();
        assert!(refusal.contains("too large for maxmemory-clients"), "{refusal}");
    }
    assert_eq!(honest.ask("DBSIZE"), "3");
    assert_eq!(hosts.connect(hosts.primary, NORMAL).figure("evicted_keys"), 0);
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
