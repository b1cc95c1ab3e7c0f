//! Tests the client port while nodes are slow, stop, hang and die, while primaries change, and while slots move.

use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Talk, Traffic, await_that};

use super::begin;
use crate::cluster::order_all;

/// A reply that was wrongly sent comes within this time.
const A_MOMENT: Duration = Duration::from_millis(150);

/// Increments `keys` through a gateway while `work` runs. No request may fail, be lost or run twice.
fn count_during(nodes: &Hosts, gateway: usize, keys: &[&str], work: impl FnOnce(&Traffic)) {
    let requests = keys.iter().map(|key| format!("INCR {key}")).collect::<Vec<_>>().join("; ");
    let count = |(talk, count): &mut (Client, u64)| {
        *count += 1;
        assert_eq!(talk.ask(&requests), vec![count.to_string(); keys.len()].join("; "));
    };
    Traffic::repeating([(nodes.connect(gateway), 0)], count, |traffic| {
        traffic.await_steps(10);
        work(traffic);
        traffic.await_steps(10);
    });
}

#[test]
fn requests_follow_a_handover_and_blocked_clients_stay_blocked() {
    let nodes = Hosts::replicated(2, &[]);
    let mut near = begin(&nodes, 0, "BLPOP near 0");
    let mut far = begin(&nodes, 2, "XREAD BLOCK 0 STREAMS far $");
    let mut watcher = nodes.connect(2);
    watcher.order("WATCH w");
    await_that("both are blocked", || nodes.figure(0, "blocked_clients") == 2);
    let mut sentinel = nodes.node(2).connect();
    assert!(sentinel.ask("CLIENT SETNAME sentinel-01234567-cmd; CLIENT KILL TYPE normal").starts_with("OK; "));
    count_during(&nodes, 0, &["x"], |_| {
        count_during(&nodes, 2, &["y", "z"], |_| {
            nodes.node(0).order(&format!("FAILOVER TO 127.0.0.1 {}", nodes.node(1).port()));
            await_that("the replica leads", || nodes.node(1).ask("INFO replication").contains("role:master"));
        });
    });
    assert_eq!(watcher.ask("MULTI; SET w 1; EXEC; RPUSH near 1; XADD far 1-1 f v"), "OK; QUEUED; nil; 1; 1-1");
    assert_eq!([near.hear(), far.hear()], ["[near 1]", "[[far [[1-1 [f v]]]]]"]);
}

#[test]
fn a_silent_primary_gives_loading_only_to_requests_that_were_not_done() {
    let mut nodes = Hosts::replicated(1, &[]);
    let mut writer = nodes.connect(1);
    let mut reader = nodes.connect(1);
    let mut late = nodes.connect(1);
    assert_eq!(writer.ask("SET k 1; WAIT 1 0"), "OK; 1");
    // Both requests are at the primary when it dies.
    nodes.node(0).order("CLIENT PAUSE 60000");
    let read = nodes.figure(1, "plain_delayed_requests");
    writer.send("INCR k");
    reader.send("GET k");
    await_that("the gateway has sent both", || nodes.node(1).ask("CLIENT LIST").matches("cmd=incr").count() == 1);
    nodes.kill(0);
    assert_eq!(writer.hear(), "closed");
    await_that("the read waits", || nodes.figure(1, "plain_delayed_requests") > read);
    assert_eq!(reader.hear_within(A_MOMENT), None);
    nodes.node(1).order("CONFIG SET plain-wait-limit 100");
    assert!(reader.hear().starts_with("LOADING The request was not done"));
    let replies = late.ask("INCR k; MULTI; INCR k; EXEC; PING");
    assert!(replies.matches("LOADING").count() == 2 && replies.ends_with("PONG"), "{replies}");
    assert!(late.ask("INFO").contains("role:master"));
    nodes.node(1).order("CONFIG SET plain-wait-limit 50000");
    late.send("INCR k");
    nodes.node(1).order("REPLICAOF NO ONE");
    assert_eq!((late.hear(), nodes.figure(1, "plain_unknown_outcomes")), ("2".into(), 1));
}

#[test]
fn forwarded_replies_and_events_wait_for_the_sync_set() {
    let options = ["--sync-replication", "yes", "--min-sync-replicas", "2", "--notify-keyspace-events", "K$"];
    let nodes = Hosts::replicated(2, &options);
    let [mut writer, mut reader, mut listener, mut hasty] = [(); 4].map(|()| nodes.connect(1));
    await_that("all are in the sync set", || nodes.figure(0, "sync_repl_members") == 3);
    writer.order("SET k 0");
    assert_eq!(listener.ask("SUBSCRIBE __keyspace@0__:k"), "[subscribe __keyspace@0__:k 1]");
    await_that("the primary knows the subscriber", || writer.ask("PUBSUB NUMSUB __keyspace@0__:k").ends_with(" 1]"));
    hasty.order("CLIENT SYNC-REPLICATION OFF");
    nodes.signal(2, "STOP");
    writer.send("SET k 1");
    // The replies that wait don't stall the link.
    await_that("the primary has the write", || hasty.ask("GET k") == "1");
    reader.send("GET k");
    assert_eq!([&mut writer, &mut reader, &mut listener].map(|talk| talk.hear_within(A_MOMENT)), [None, None, None]);
    nodes.signal(2, "CONT");
    assert_eq!([writer.hear(), reader.hear(), listener.hear()], ["OK", "1", "[message __keyspace@0__:k set]"]);
}

#[test]
fn slots_move_under_requests_and_a_dead_shard_delays_only_its_own() {
    let mut nodes = Hosts::cluster(3, 0, &["--cluster-node-timeout", "2000", "--plain-pipeline-order", "key"]);
    let mut blocked = begin(&nodes, 0, "BLPOP {b}list 0");
    let mut other = nodes.connect(2);
    await_that("it is blocked", || nodes.figure(0, "blocked_clients") == 1);
    count_during(&nodes, 0, &["c", "{b}1", "{b}2", "a"], |traffic| {
        nodes.node(0).migrate_slots(3300, 3300, nodes.node(1));
        await_that("the slot has moved", || {
            assert_eq!(other.ask("DBSIZE"), "4");
            nodes.node(0).ask("GET {b}1").starts_with("MOVED")
        });
        // It returns key by key.
        await_that("the source has deleted its copies", || {
            let reply = nodes.node(0).ask(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", nodes.id(1)));
            assert!(reply == "OK" || reply.contains("still being deleted"), "{reply}");
            reply == "OK"
        });
        nodes.node(1).order(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", nodes.id(0)));
        for key in ["{b}1", "{b}2"] {
            nodes.node(1).order(&format!("MIGRATE 127.0.0.1 {} {key} 0 50000", nodes.node(0).port()));
            traffic.await_steps(10);
        }
        order_all(&nodes, &format!("CLUSTER SETSLOT 3300 NODE {}", nodes.id(0)));
    });
    assert_eq!((other.ask("RPUSH {b}list 1"), blocked.hear()), ("1".into(), "[{b}list 1]".into()));

    assert_eq!(other.ask("SET b 1; SET c 5; INCR b; INCR c; GET b; PING; GET c"), "OK; OK; 2; 6; 2; PONG; 6");

    nodes.kill(1);
    await_that("the cluster is down", || nodes.node(0).ask("GET b").starts_with("CLUSTERDOWN"));
    blocked.send("GET c");
    assert_eq!(other.ask("SET b 1; SET a 2; EVAL return(redis.call('get',KEYS[1])) 1 b"), "OK; OK; 1");
    nodes.node(0).order("CONFIG SET plain-wait-limit 100");
    assert!(blocked.hear().starts_with("LOADING"));
    assert_eq!(other.ask("CONFIG SET maxmemory-samples 7"), "OK", "the dead node gets it when it returns");
    assert!(other.ask("CONFIG RESETSTAT").starts_with("ERR The command succeeded on 2 of 3 nodes"));
}

/// With a secret, the login takes two round trips.
#[test]
fn the_link_to_a_silent_primary_opens_again_when_that_answers() {
    let nodes =
        Hosts::cluster(3, 0, &["--cluster-secret", "the-secret-of-this-cluster", "--busy-reply-threshold", "1"]);
    let mut talk = nodes.connect(0);
    talk.order("SET c 1");
    nodes.node(0).order("CONFIG SET plain-wait-limit 100");
    let broken = nodes.figure(0, "plain_broken_links");
    nodes.signal(1, "STOP");
    await_that("the link is closed", || {
        talk.ask("GET c");
        nodes.figure(0, "plain_broken_links") > broken
    });
    nodes.signal(1, "CONT");
    await_that("the link works", || talk.ask("GET c") == "1");
}

#[test]
fn a_busy_script_of_the_primary_is_killed_through_a_replica() {
    let nodes = Hosts::replicated(1, &["--busy-reply-threshold", "20", "--network-threads", "1"]);
    let mut runner = nodes.connect(1);
    let mut other = nodes.connect(1);
    runner.push(&["EVAL", "while true do end", "0"]);
    runner.flush().unwrap();
    await_that("the script is busy", || nodes.node(0).log().contains("Slow script detected"));
    await_that("its node says so", || nodes.node(0).ask("PING").starts_with("BUSY"));
    assert!(other.ask("GET a").starts_with("BUSY"));
    other.order("SCRIPT KILL");
    assert!(runner.hear().contains("killed"));
}

#[test]
fn a_blocked_client_that_loses_its_right_is_closed_and_takes_no_element() {
    let nodes = Hosts::cluster(3, 0, &[]);
    let mut admin = nodes.connect(1);
    for keys in ["list{a}", "list{a} list{c}"] {
        assert_eq!(admin.ask("ACL SETUSER app on nopass ~* +@all; DEL list{a} list{b}"), "OK; 0");
        let [mut denied, mut allowed] = [keys, "list{b}"].map(|keys| {
            // The reply to PING shows that the gateway has the whole pipeline.
            let mut talk = begin(&nodes, 0, &format!("AUTH app any; PING; BLPOP {keys} 0"));
            assert_eq!([talk.hear(), talk.hear()], ["OK", "PONG"]);
            talk
        });
        assert_eq!(admin.ask("ACL SETUSER app resetkeys ~list{b}; RPUSH list{b} job"), "OK; 1");
        assert_eq!(allowed.hear(), "[list{b} job]");
        let last = denied.hear_within(Duration::from_secs(5)).unwrap_or_default();
        assert!(last == "closed" || last.starts_with("NOPERM"), "{keys}: {last}");
    }
}

#[test]
fn a_script_is_loaded_while_a_replica_is_down() {
    let mut nodes = Hosts::cluster(3, 1, &[]);
    nodes.kill(5);
    let name = nodes.connect(0).ask("SCRIPT LOAD return(KEYS[1])");
    assert_eq!(nodes.connect(1).ask(&format!("EVALSHA {name} 1 a")), "a");
}

/// The third server keeps its `replicaof`, and no client sends a request through it.
#[test]
fn an_idle_gateway_follows_changes_further_up_its_chain() {
    let nodes = Hosts::replicated(2, &["--network-threads", "1"]);
    let mut listener = nodes.connect(2);
    assert_eq!(listener.ask("SSUBSCRIBE b"), "[ssubscribe b 1]");
    nodes.node(0).order(&format!("FAILOVER TO 127.0.0.1 {}", nodes.node(1).port()));
    await_that("the failover has ended", || {
        let info = nodes.node(0).ask("INFO replication");
        info.contains("master_link_status:up") && info.contains("no-failover")
    });
    await_that("the listener is at the new primary", || nodes.node(1).ask("PUBSUB SHARDNUMSUB b") == "[b 1]");
    assert_eq!(nodes.node(1).ask("SPUBLISH b 1"), "1");
    assert_eq!(listener.hear(), "[smessage b 1]");
}

#[test]
fn a_gateway_leaves_a_primary_from_which_its_chain_was_cut() {
    let nodes = Hosts::replicated(2, &["--network-threads", "1"]);
    nodes.node(2).order(&format!("REPLICAOF 127.0.0.1 {}", nodes.node(1).port()));
    await_that("the gateway has links to both", || nodes.figure(2, "plain_links") >= 2);
    let mut talk = nodes.connect(2);
    talk.order("SET k old");
    assert_eq!(nodes.node(1).ask("REPLICAOF NO ONE; SET k new"), "OK; OK");
    await_that("the gateway asks the new primary", || talk.ask("GET k") == "new");
}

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
    let write =
        |(writer, number): &mut (Client, usize)| drop(writer.ask(&format!("MSET {{a}}{number} 1 {{b}}{number} 1")));
    Traffic::repeating((0..8).map(|number| (nodes.connect(number % 2), number)), write, |traffic| {
        traffic.await_steps(8);
        let mut client = nodes.connect(0);
        for version in 0..20 {
            let source = format!("#!lua name=library\nredis.register_function('f', function() return {version} end)");
            assert_eq!(client.ask_words(&["FUNCTION", "LOAD", "REPLACE", &source]), "library");
        }
    });
    assert_eq!(nodes.connect(1).ask("FCALL f 1 a; FCALL f 1 b"), "19; 19");
}

/// Repeats a request until the connection ends. Returns the number of replies.
fn count_replies(mut client: Client, words: &[&str]) -> u64 {
    let mut count = 0;
    while let Ok(reply) = client.call(words) {
        assert!(matches!(reply, Reply::Int(_) | Reply::Array(_)), "{reply:?}");
        count += 1;
    }
    count
}

#[test]
fn a_gateway_that_gets_sigterm_answers_each_write_that_has_run_and_each_job_that_is_popped() {
    let nodes = Hosts::cluster(1, 2, &["--sync-replication", "yes"]);
    let mut primary = nodes.node(0).connect();
    await_that("the gateway serves", || nodes.connect(1).ask("SET count 0") == "OK");
    let start = |words: &'static [&'static str]| {
        let client = nodes.connect(1);
        std::thread::spawn(move || count_replies(client, words))
    };
    let counters = [(); 12].map(|()| start(&["INCR", "count"]));
    let workers = [(); 12].map(|()| start(&["BLPOP", "jobs", "0"]));
    let idle_worker = start(&["BLPOP", "nothing", "0"]);

    let mut pushed = 0;
    while !workers.iter().all(std::thread::JoinHandle::is_finished) {
        primary.must("RPUSH jobs a b");
        pushed += 2;
        if pushed == 100 {
            nodes.signal(1, "TERM");
        }
        assert!(pushed < 10_000_000, "the gateway doesn't stop");
    }
    assert_eq!(idle_worker.join().unwrap(), 0);
    let counted: u64 = counters.into_iter().map(|thread| thread.join().unwrap()).sum();
    let popped: u64 = workers.into_iter().map(|thread| thread.join().unwrap()).sum();
    assert_eq!(primary.ask("GET count; LLEN jobs"), format!("{counted}; {}", pushed - popped));
}
