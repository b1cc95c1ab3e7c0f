//! Heavy work at a healthy store. A careless client harms only itself: it leaks connections, stops reading, or fills a cache with locks.

use std::net::TcpStream;
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::{
    Hosts, Make, Ran, Server, Talk, Traffic, assert_in_time, await_data, await_that, side_by_side, skip_unless, tool,
};
use quorate_stdx::info::field;

#[test]
fn a_rename_copies_its_value_only_for_an_old_backup_and_each_member_keeps_the_backlog_for_that() {
    let mut shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut client = shop.client_at(primary, 6379);
    let numbers = String::from_iter((0..200_000_u64).map(|number| (number * number).to_string()));
    let length = numbers.len().to_string();
    client.ask_words(&["SET", "a", &numbers]);
    let logged_by = |shop: &Hosts, primary, requests| {
        let mut node = shop.client_at(primary, 6380);
        let before = node.figure("master_repl_offset");
        shop.client_at(primary, 6379).ask(requests);
        node.figure("master_repl_offset") - before
    };
    assert!(logged_by(&shop, primary, "RENAME a b; MULTI; RENAMENX b c; SET d 1; EXEC") < 10_000);

    shop.kill_all();
    for host in 1..=3 {
        shop.configure(&format!("host{host}"), "repl-backlog-size 100mb");
        shop.start(host);
    }
    let hosts @ [primary, ..] = shop.roles();
    let mut client = shop.client_at(primary, 6379);
    await_data("the files have the RENAME", || client.ask("STRLEN c; EXISTS a b") == format!("{length}; 0"));

    let mut node = shop.client_at(primary, 6380);
    node.ask("JOURNAL REGISTER /archive backup 0 DERIVATIONS");
    assert!(logged_by(&shop, primary, "COPY c a; BITOP NOT b c; RENAME a c; DEL b") < 10_000);
    node.ask("JOURNAL REGISTER /archive backup 0");
    assert!(logged_by(&shop, primary, "RENAME c a") > 500_000);
    for _ in 0..20 {
        assert_eq!(client.ask_words(&["SET", "a", &numbers]), "OK");
    }
    // Without a backup, the backlog would shrink to 32 MiB within this time.
    let until = node.figure("uptime_in_seconds") + 8;
    await_that("the writes are old", || node.figure("uptime_in_seconds") >= until);
    for host in hosts {
        assert!(shop.client_at(host, 6380).figure("repl_backlog_histlen") > 40_000_000);
    }
}

/// Sends a request `count` times, and returns the number of replies that are no errors.
fn pipe(client: &mut Client, words: &[&str], count: usize) -> usize {
    for _ in 0..count {
        client.push(words);
    }
    if client.flush().is_err() {
        return 0;
    }
    (0..count).filter(|_| client.receive().is_ok_and(|reply| reply.error().is_none())).count()
}

#[test]
fn a_flood_of_messages_deposes_nobody_and_passes_the_bus_completely() {
    const PUBLISHERS: usize = 20;
    const PIPES: usize = 40;
    const DEPTH: usize = 100;
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    // Any subscriber makes the bus carry all messages to its node.
    let mut subscriber = shop.client_at(replica, 6380);
    subscriber.ask("SUBSCRIBE other");
    let text = "m".repeat(200);
    let publish = |_| {
        let mut client = shop.client_at(primary, 6379);
        (0..PIPES).map(|_| pipe(&mut client, &["PUBLISH", "news", &text], DEPTH)).sum::<usize>()
    };
    let published: usize = side_by_side(0..PUBLISHERS, publish).into_iter().sum();
    assert_in_time!(shop.roles()[0] == primary, "the primary was replaced");
    assert_in_time!(published == PUBLISHERS * PIPES * DEPTH, "only {published} messages were taken");
    let mut node = shop.client_at(replica, 6380);
    await_that("the replica has got each message from the bus", || {
        field(&node.ask("CLUSTER INFO"), "cluster_stats_messages_publish_received") == Some(&published.to_string())
    });
}

#[test]
fn one_entry_for_many_readers_closes_none_of_them() {
    const READERS: usize = 200;
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut writer = shop.client_at(primary, 6379);
    writer.order("CONFIG SET maxmemory-clients 32mb");
    let body = "b".repeat(500_000);
    let readers = (0..READERS).map(|number| shop.client_at(primary, [6379, 6380][number % 2]));
    let read = |mut reader: Client, _: &Traffic| reader.ask("XREAD BLOCK 0 STREAMS news 0").len();
    let lengths = Traffic::during(readers, read, |_| {
        let mut node = shop.client_at(primary, 6380);
        await_that("all readers wait", || node.figure("blocked_clients") >= READERS as u64);
        writer.ask_words(&["XADD", "news", "*", "body", &body]);
    });
    assert_eq!(lengths.iter().position(|length| *length <= body.len()), None, "this reader is closed");
}

#[test]
fn many_large_writes_enter_the_log_no_faster_than_the_members_commit() {
    const WRITERS: usize = 50;
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let value = "v".repeat(1 << 20);
    let write = || pipe(&mut shop.client_at(primary, 6379), &["SET", "large", &value], 2);
    let mut node = shop.client_at(primary, 6380);
    let mut most_uncommitted = 0;
    let written: usize = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..WRITERS).map(|_| scope.spawn(write)));
        await_that("all writers have their replies", || {
            let info = node.ask("INFO replication");
            let offset = |name| field(&info, name).and_then(|text| text.parse::<u64>().ok());
            if let (Some(end), Some(committed)) = (offset("master_repl_offset"), offset("sync_repl_committed_offset")) {
                most_uncommitted = most_uncommitted.max(end.saturating_sub(committed));
            }
            threads.iter().all(|thread| thread.is_finished())
        });
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_in_time!(shop.roles()[0] == primary, "the primary was replaced");
    assert_in_time!(written == 2 * WRITERS, "only {written} writes were taken");
    assert!(most_uncommitted < 12 << 20, "{most_uncommitted} bytes");
}

const PAGE_BYTES: usize = 200_000;

fn connect(shop: &Hosts, host: usize, port: u16) -> Client {
    let mut client = shop.client_at(host, port);
    client.set_limit(Duration::from_secs(60)).unwrap();
    client
}

/// Sends requests to the client port, and reads no reply. The server may close the connection meanwhile.
fn send(shop: &Hosts, host: usize, requests: &str) -> Client {
    let mut client = connect(shop, host, 6379);
    client.push_bytes(requests.as_bytes());
    let _ = client.flush();
    client
}

#[test]
fn leaked_connections_keep_out_neither_nodes_nor_tools() {
    let mut shop = Hosts::empty().found(3, "--no-tls --set maxclients=20");
    let [primary, gateway, _] = shop.roles();
    let mut application = connect(&shop, gateway, 6379);
    application.order("SET order paid");
    let mut logged_in = Vec::new();
    let mut silent = Vec::new();
    for host in (1..=3).filter(|host| *host != primary) {
        for port in [6379, 6380] {
            for _ in 0..35 {
                silent.push(TcpStream::connect(shop.socket_address(host, port)).unwrap());
                logged_in.push(connect(&shop, host, port));
            }
        }
        // Places that nodes give up must not let anybody in.
        connect(&shop, host, 6380).order("CONFIG SET maxclients 1");
        assert_eq!(connect(&shop, host, 6379).ask("GET order"), "ERR max number of clients reached");
    }
    await_that("status names the limit", || shop.tool("status #.1:6380").out.contains("at maxclients 1."));
    shop.kill(primary);
    await_that("a replica has taken over", || application.ask("GET order") == "paid");
    application.order("SET order sent");
    shop.start(primary);
    await_that("status reaches all hosts", || shop.tool("status #.1:6380").out.contains("sync set of 3"));
    shop.must("cluster backup #.1:6380 backup");
    shop.must("password shop");
}

#[test]
fn buffers_of_clients_evict_no_key_and_a_late_reader_gets_all_replies() {
    // On a busy machine, a huge reply must not look like a failure of its host.
    let patience = "--set cluster-quick-failover=no --set cluster-node-timeout=15000 --set plain-wait-limit=60000";
    let limits = "--set maxmemory=16mb --set maxmemory-clients=48mb";
    let shop = Hosts::empty().found(3, &format!("--no-tls --profile cache {limits} {patience}"));
    let [primary, gateway, _] = shop.roles();
    let page = "x".repeat(PAGE_BYTES);
    let mut honest = connect(&shop, gateway, 6379);
    honest.order(&format!("SET page {page}"));
    for host in [primary, gateway] {
        let mut operator = connect(&shop, host, 6380);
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
    assert_eq!(connect(&shop, primary, 6380).figure("evicted_keys"), 0);
}

fn lock(server: &Server, command: &str) -> Ran {
    tool(&format!("lock --nodes {} nightly --ttl 5m --wait 0 -- {command}", server.address()))
}

#[test]
fn no_policy_evicts_a_held_lock_or_its_counter_also_after_a_restart() {
    let mut server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    skip_unless!(quorate_interop::is_redis_installed());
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
