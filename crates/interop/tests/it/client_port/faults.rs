//! Tests the client port while primaries change, hang and die, and while slots move.

use std::time::Duration;

use quorate_interop::{Hosts, Talk, Traffic, await_that};

/// A reply that was wrongly sent comes within this time.
const A_MOMENT: Duration = Duration::from_millis(150);

/// Increments `keys` through a gateway while `work` runs. No request may fail, be lost or run twice.
fn count_during(nodes: &Hosts, gateway: usize, keys: &[&str], work: impl FnOnce(&Traffic)) {
    let requests = keys.iter().map(|key| format!("INCR {key}")).collect::<Vec<_>>().join("; ");
    let counter = |_, traffic: &Traffic| {
        let mut talk = nodes.connect(gateway);
        while traffic.goes_on() {
            assert_eq!(talk.ask(&requests), vec![(traffic.steps() + 1).to_string(); keys.len()].join("; "));
            traffic.step();
        }
    };
    Traffic::during(1, counter, |traffic| {
        traffic.await_steps(10);
        work(traffic);
        traffic.await_steps(10);
    });
}

#[test]
fn requests_follow_a_handover_and_blocked_clients_stay_blocked() {
    let nodes = Hosts::replicated(2, &[]);
    let [mut near, mut far, mut watcher] = [0, 2, 2].map(|node| nodes.connect(node));
    near.send("BLPOP near 0");
    far.send("XREAD BLOCK 0 STREAMS far $");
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
    let [mut blocked, mut other] = [0, 2].map(|node| nodes.connect(node));
    let id = |node| nodes.node(node).ask("CLUSTER MYID");
    blocked.send("BLPOP {b}list 0");
    await_that("it is blocked", || nodes.figure(0, "blocked_clients") == 1);
    count_during(&nodes, 0, &["c", "{b}1", "{b}2", "a"], |traffic| {
        nodes.node(0).order(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", id(1)));
        await_that("the slot has moved", || {
            assert_eq!(other.ask("DBSIZE"), "4");
            nodes.node(0).ask("GET {b}1").starts_with("MOVED")
        });
        // It returns key by key.
        await_that("the source has deleted its copies", || {
            let reply = nodes.node(0).ask(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(1)));
            assert!(reply == "OK" || reply.contains("still being deleted"), "{reply}");
            reply == "OK"
        });
        nodes.node(1).order(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(0)));
        for key in ["{b}1", "{b}2"] {
            nodes.node(1).order(&format!("MIGRATE 127.0.0.1 {} {key} 0 50000", nodes.node(0).port()));
            traffic.await_steps(10);
        }
        for node in 0..3 {
            nodes.node(node).order(&format!("CLUSTER SETSLOT 3300 NODE {}", id(0)));
        }
    });
    assert_eq!((other.ask("RPUSH {b}list 1"), blocked.hear()), ("1".into(), "[{b}list 1]".into()));

    assert_eq!(other.ask("SET b 1; SET c 5; INCR b; INCR c; GET b; PING; GET c"), "OK; OK; 2; 6; 2; PONG; 6");

    nodes.kill(1);
    await_that("the cluster is down", || nodes.node(0).connect().ask("GET b").starts_with("CLUSTERDOWN"));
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
fn a_new_password_that_would_lock_the_nodes_out_is_refused() {
    let nodes = Hosts::replicated(1, &[]);
    let mut talk = nodes.connect(1);
    assert!(talk.ask("CONFIG SET masterauth new RequirePass new").contains("ACL SETUSER default >NEW"));
    assert!(!talk.ask("CONFIG GET masterauth").contains("new"));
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
            let mut talk = nodes.connect(0);
            // The reply to PING shows that the gateway has the whole pipeline.
            talk.send(&format!("AUTH app any; PING; BLPOP {keys} 0"));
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
    await_that("the listener is at the new primary", || nodes.node(1).connect().ask("PUBSUB SHARDNUMSUB b") == "[b 1]");
    assert_eq!(nodes.node(1).connect().ask("SPUBLISH b 1"), "1");
    assert_eq!(listener.hear(), "[smessage b 1]");
}

#[test]
fn a_gateway_leaves_a_primary_from_which_its_chain_was_cut() {
    let nodes = Hosts::replicated(2, &["--network-threads", "1"]);
    nodes.node(2).order(&format!("REPLICAOF 127.0.0.1 {}", nodes.node(1).port()));
    await_that("the gateway has links to both", || nodes.figure(2, "plain_links") >= 2);
    let mut talk = nodes.connect(2);
    talk.order("SET k old");
    assert_eq!(nodes.node(1).connect().ask("REPLICAOF NO ONE; SET k new"), "OK; OK");
    await_that("the gateway asks the new primary", || talk.ask("GET k") == "new");
}
