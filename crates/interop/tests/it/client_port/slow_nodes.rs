//! Tests requests that go to several nodes, while one of these is slow or busy.

use quorate_interop::{Hosts, Talk as _, Traffic, await_that};

#[test]
fn a_slow_primary_costs_no_message_and_no_watch() {
    let nodes = Hosts::cluster(1, 1, &["--network-threads", "1", "--cluster-node-timeout", "15000"]);
    await_that("the gateway serves", || nodes.connect(1).ask("SET key 0") == "OK");
    let [mut early, mut late, mut watcher] = [(); 3].map(|()| nodes.connect(1));
    for subscriber in [&mut early, &mut late] {
        subscriber.ask("SSUBSCRIBE news");
    }
    watcher.order("WATCH key");
    let mut publisher = nodes.node(0).connect();

    nodes.signal(0, "STOP");
    early.send("SUBSCRIBE other");
    watcher.send("INFO keyspace");
    // A client with nothing to lose gets its reply when the gateway has stopped waiting.
    for _ in 0..2 {
        nodes.connect(1).ask("INFO keyspace");
    }
    late.send("SUBSCRIBE other");
    nodes.connect(1).ask("INFO keyspace");
    publisher.send("SPUBLISH news today");
    nodes.signal(0, "CONT");

    watcher.hear();
    assert_eq!(watcher.ask("MULTI; INCR key; EXEC"), "OK; QUEUED; [1]");
    for subscriber in [&mut early, &mut late] {
        let heard = subscriber.hear() + &subscriber.hear();
        assert!(heard.contains("today"), "{heard}");
    }
}

#[test]
fn a_function_reaches_all_shards_while_transactions_lock_slots() {
    let nodes = Hosts::cluster(2, 0, &[]);
    await_that("the gateway serves", || nodes.connect(0).ask("MSET a 1 b 1") == "OK");
    let mut replies = Vec::new();
    let writer = |number: usize, traffic: &Traffic| {
        let mut writer = nodes.connect(number % 2);
        while traffic.goes_on() {
            writer.ask(&format!("MSET {{a}}{number} 1 {{b}}{number} 1"));
            traffic.step();
        }
    };
    Traffic::during(8, writer, |traffic| {
        traffic.await_steps(8);
        let mut client = nodes.connect(0);
        for version in 0..20 {
            let source = format!("#!lua name=library\nredis.register_function('f', function() return {version} end)");
            replies.push(client.ask_words(&["FUNCTION", "LOAD", "REPLACE", &source]));
        }
    });
    assert_eq!(replies, ["library"; 20]);
    assert_eq!(nodes.connect(1).ask("FCALL f 1 a; FCALL f 1 b"), "19; 19");
}
