//! Reads and pipelines on several durable shards need no transaction.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::Client;
use quorate_interop::{Nodes, TIMEOUT, Talk, await_that, localhost};

use super::proxy::Proxy;

/// The keys `b`, `c` and `a` are on the first, the second and the third shard.
fn durable_shards(options: &[&str]) -> (Nodes, Proxy) {
    let nodes = Nodes::cluster(3, 1, &[&["--sync-replication", "yes"], options].concat());
    let proxy = Proxy::start(&nodes.node(0).address().to_string());
    (nodes, proxy)
}

/// A client of a host, and one of the proxy.
fn clients(nodes: &Nodes, proxy: &Proxy) -> [Client; 2] {
    [nodes.connect(0), Client::connect(localhost(proxy.port()), TIMEOUT).unwrap()]
}

fn transaction_count(nodes: &Nodes) -> u64 {
    (0..6).map(|node| nodes.figure(node, "plain_spanning_requests")).sum()
}

#[test]
fn reads_on_several_shards_need_no_transaction() {
    let (nodes, proxy) = durable_shards(&[]);
    for mut client in clients(&nodes, &proxy) {
        await_that("all shards take writes", || client.ask("SET a 1; SET b 2; SET c 3") == "OK; OK; OK");
        client.ask("DEL d; RPUSH d x");
        let before = transaction_count(&nodes);
        assert_eq!(client.ask("MGET a b none c a d"), "[1 2 nil 3 1 nil]");
        assert_eq!(client.ask("EXISTS a b none c a"), "4");
        assert_eq!(client.ask(&["GET a; GET b; MGET c a; LLEN d"; 5].join("; ")), ["1; 2; [3 1]; 1"; 5].join("; "));
        assert!(client.ask("GET a; GET d; GET b").starts_with("1; WRONGTYPE"));
        assert_eq!(client.ask("INCR a; MGET a b"), "2; [2 2]");
        client.ask("HELLO 3");
        assert_eq!(client.ask("MGET none b c"), "[nil 2 3]");
        assert_eq!(transaction_count(&nodes), before);
    }
}

#[test]
fn a_read_on_several_shards_shows_one_instant() {
    let (nodes, proxy) = durable_shards(&[]);
    let mut writer = nodes.connect(1);
    await_that("all shards take writes", || writer.ask("SET a 0; SET b 0; SET c 0") == "OK; OK; OK");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut reader in clients(&nodes, &proxy) {
            let is_over = &is_over;
            scope.spawn(move || {
                for _ in (0..100_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let reply = reader.ask("MGET a b c");
                    let values = Vec::from_iter(reply.trim_matches(['[', ']']).split(' '));
                    assert_eq!(values, [values[0]; 3]);
                }
            });
        }
        for value in 1..=100 {
            writer.ask(&format!("MSET a {value} b {value} c {value}"));
        }
        is_over.store(true, Ordering::Relaxed);
    });
}
