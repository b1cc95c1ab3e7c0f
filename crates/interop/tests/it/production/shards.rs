//! Reads, pipelines and simple transactions on several durable shards need no coordinator.

use quorate_client::Client;
use quorate_interop::{Hosts, Server, Talk, Traffic, await_that, side_by_side};
use quorate_stdx::Slots;
use quorate_stdx::codec::Wire as _;

use crate::client_port::spanning::sum;
use crate::cluster::SLOT;

/// The keys `b`, `c` and `a` are on the first, the second and the third shard, and have the value 0.
fn durable_shards(options: &[&str]) -> (Hosts, Server) {
    let nodes = Hosts::cluster(3, 1, &[&["--sync-replication", "yes"], options].concat());
    let proxy = Server::proxy(&nodes.node(0).address().to_string());
    await_that("all shards take writes", || nodes.connect(0).ask("MSET a 0 b 0 c 0") == "OK");
    (nodes, proxy)
}

/// A client of a host, and one of the proxy.
fn clients(nodes: &Hosts, proxy: &Server) -> [Client; 2] {
    [nodes.connect(0), proxy.connect()]
}

/// The reply must end with a list that has one value `count` times.
fn assert_same(reply: &str, count: usize) {
    let values = Vec::from_iter(reply.rsplit('[').next().unwrap().trim_end_matches(']').split(' '));
    assert_eq!(values, vec![values[0]; count], "{reply}");
}

#[test]
fn reads_on_several_shards_need_no_transaction() {
    let (nodes, proxy) = durable_shards(&[]);
    for mut client in clients(&nodes, &proxy) {
        await_that("all shards take writes", || client.ask("SET a 1; SET b 2; SET c 3") == "OK; OK; OK");
        client.ask("DEL d; RPUSH d x");
        let before = sum(&nodes, "plain_spanning_requests");
        assert_eq!(client.ask("MGET a b none c a d"), "[1 2 nil 3 1 nil]");
        assert_eq!(client.ask("EXISTS a b none c a"), "4");
        assert_eq!(client.ask(&["GET a; GET b; MGET c a; LLEN d"; 5].join("; ")), ["1; 2; [3 1]; 1"; 5].join("; "));
        assert!(client.ask("GET a; GET d; GET b").starts_with("1; WRONGTYPE"));
        assert_eq!(client.ask("INCR a; MGET a b"), "2; [2 2]");
        client.ask("HELLO 3");
        assert_eq!(client.ask("MGET none b c"), "[nil 2 3]");
        assert_eq!(sum(&nodes, "plain_spanning_requests"), before);
    }
}

#[test]
fn a_read_on_several_shards_shows_one_instant_also_while_a_slot_moves() {
    let (nodes, proxy) = durable_shards(&[]);
    let mut writer = nodes.connect(1);
    await_that("all shards take writes", || writer.ask("MSET a 0 b 0 c 0 d 0") == "OK");
    let read = |reader: &mut Client| assert_same(&reader.ask("MGET a b c d"), 4);
    Traffic::repeating((0..3).flat_map(|_| clients(&nodes, &proxy)), read, |_| {
        // The slot of `d` is on the third shard at first.
        let targets = [1, 2].map(|node| nodes.id(node));
        for value in 1..=300 {
            writer.ask(&format!("MSET a {value} b {value} c {value} d {value}"));
            for (source, target) in [(2, &targets[0]), (1, &targets[1])].into_iter().filter(|_| value % 5 == 0) {
                // Only the present owner accepts it.
                nodes.node(source).connect().ask(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 11298 11298 NODE {target}"));
            }
        }
    });
}

#[test]
fn a_write_at_another_shard_waits_for_the_commit_of_an_earlier_one_at_its_gateway() {
    let nodes = Hosts::cluster(3, 1, &["--sync-replication", "yes", "--min-sync-replicas", "1"]);
    let [mut writer, mut reader] = [0, 1].map(|node| nodes.connect(node));
    await_that("all shards take writes", || writer.ask("SET b 0; SET c 0") == "OK; OK");
    let end_before = nodes.figure(0, "master_repl_offset");
    nodes.node(3).signal("-STOP");
    writer.send("SET b 1; SET c 1");
    await_that("the first write is in the log", || nodes.figure(0, "master_repl_offset") > end_before);
    for _ in 0..20 {
        assert_eq!(reader.ask("GET c"), "0");
    }
    nodes.node(3).signal("-CONT");
    assert_eq!([writer.hear(), writer.hear()], ["OK", "OK"]);
}

const CAUSAL: [&str; 2] = ["--plain-pipeline-order", "causal"];
/// It changes the shard six times.
const PIPELINE: &str = "INCR a; INCR b; INCR c; INCR {a}2; INCR {b}2; INCR {c}2; INCR {a}3";

#[test]
fn pipelines_with_the_same_keys_need_no_transaction() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    for mut client in clients(&nodes, &proxy) {
        await_that("it reaches all shards", || client.ask("GET a; GET b; GET c") == "0; 0; 0");
    }
    let before = sum(&nodes, "plain_spanning_requests");
    side_by_side((0..2).flat_map(|_| clients(&nodes, &proxy)), |mut client| {
        for _ in 0..20 {
            client.ask(PIPELINE);
        }
    });
    for mut client in clients(&nodes, &proxy) {
        let replies = client.ask("SET {a}s x; INCRBY b 0; LPUSH c x; DEL {a}s; SETNX {b}2 x; INCRBY {c}2 0; GET {a}3");
        assert!(replies.starts_with("OK; 80; WRONGTYPE") && replies.ends_with("; 1; 0; 80; 80"), "{replies}");
    }
    assert_eq!(sum(&nodes, "plain_spanning_requests"), before);
    await_that("all shares have ended", || sum(&nodes, "txn_open_shares") == 0);
}

#[test]
fn a_client_that_has_seen_a_write_of_a_pipeline_sees_the_earlier_ones() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let readers = [
        (nodes.connect(1), "GET c; GET b; GET a"),
        (nodes.connect(2), "MGET c b a"),
        (nodes.connect(3), "MULTI; GET c; GET b; GET a; EXEC"),
        (nodes.connect(0), "MULTI; INCRBY c 0; INCRBY b 0; INCRBY a 0; EXEC"),
        (nodes.connect(1), "GET c; GET b; GET a; SET own x"),
    ];
    let read = |(reader, requests): &mut (Client, &str)| {
        let reply = reader.ask(requests);
        let values = reply.split(|letter: char| !letter.is_ascii_digit()).flat_map(str::parse::<u64>);
        assert!(values.is_sorted(), "{requests}: {reply}");
    };
    Traffic::repeating(readers, read, |_| {
        let [_, mut writer] = clients(&nodes, &proxy);
        for _ in 0..60 {
            writer.ask(PIPELINE);
        }
    });
}

#[test]
fn simple_transactions_need_no_coordinator_and_have_one_time() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    for mut client in clients(&nodes, &proxy) {
        await_that("it reaches all shards", || client.ask("MSET a 0 b 0 c 0; GET a; GET b; GET c") == "OK; 0; 0; 0");
        let before = sum(&nodes, "txn_tried_commands");
        assert_eq!(client.ask("MSET a 1 d 2 b 3 a 4; MGET a b d; UNLINK a none b a"), "OK; [4 3 2]; 2");
        let replies = client.ask("MULTI; INCR a; LPUSH c x; DEL a c; MSET a 5 b 6; INCR b; EXEC");
        assert!(replies.contains("[1 WRONGTYPE") && replies.ends_with(" 2 OK 7]"), "{replies}");
        for _ in 0..50 {
            client.ask("MULTI; PEXPIRE a 900000; PEXPIRE b 900000; EXEC");
            assert_eq!(client.ask("PEXPIRETIME a"), client.ask("PEXPIRETIME b"));
        }
        assert_eq!(sum(&nodes, "txn_tried_commands"), before);
        assert!(client.ask("MSET a 1 b").starts_with("ERR wrong number"));
        one_selector_must_allow_all_keys_of_a_command(&mut client);
    }
}

fn one_selector_must_allow_all_keys_of_a_command(client: &mut Client) {
    client.order("MSET a 0 b 0");
    client.ask_words(&["ACL", "SETUSER", "two", "on", ">secret", "+multi", "+exec", "(~a +@all)", "(~b +@all)"]);
    assert_eq!(client.ask("AUTH two secret; GET a; GET b"), "OK; 0; 0");
    client.converse(&[("MSET a 1 b 1", "NOPERM*"), ("MGET a b", "NOPERM*")]);
}

#[test]
fn transactions_with_and_without_a_coordinator_are_isolated_and_starve_no_request() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let write = |(writer, tags): &mut (Client, &str)| {
        assert_same(&writer.ask(&format!("MULTI; INCR a{tags}; INCR b{tags}; INCR c{tags}; EXEC")), 3);
    };
    Traffic::repeating((0..2).flat_map(|_| clients(&nodes, &proxy)).zip(["", "1", "2", "3"]), write, |_| {
        let script = "EVAL return{redis.call('INCR','c'),redis.call('INCR','b'),redis.call('INCR','a')} 0";
        let requests =
            ["MGET a b c", script, "MULTI; INCR c; INCR b; INCR a; EXEC", "MULTI; GET c; GET b; GET a; EXEC"];
        let mut client = nodes.connect(1);
        for request in requests.iter().cycle().take(80) {
            assert_same(&client.ask(request), 3);
        }
        assert_eq!(nodes.connect(0).ask("SORT none BY weight*"), "[]");
    });
}

const THIRD_REPLICA: usize = 5;

/// Stops its replica, so that the third shard can't commit.
fn stall_third_shard(nodes: &Hosts, writer: &mut Client) {
    await_that("all shards take writes", || writer.ask("MSET a 0 b 0 c 0") == "OK");
    await_that("it reaches all shards", || writer.ask("GET a; GET b; GET c") == "0; 0; 0");
    await_that("the earlier shares have ended", || sum(nodes, "txn_open_shares") == 0);
    nodes.signal(THIRD_REPLICA, "STOP");
}

/// The same, and sends [`PIPELINE`].
fn prepare_only(nodes: &Hosts, writer: &mut Client) {
    stall_third_shard(nodes, writer);
    writer.send(PIPELINE);
    await_that("all shares are prepared", || (0..3).all(|node| nodes.node(node).figure("txn_open_shares") == 1));
}

#[test]
fn a_switch_of_the_sites_waits_for_a_prepared_share() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    prepare_only(&nodes, &mut writer);
    let mut link = nodes.node(0).connect();
    let slots = Slots::from_iter([SLOT]).encode();
    link.push(&[&b"JOURNAL"[..], b"APPLY", &slots, b"OPEN", b"1:0"]);
    link.flush().unwrap();
    nodes.signal(THIRD_REPLICA, "CONT");
    assert_eq!(link.hear(), "OK");
    assert_eq!(reader.ask("GET a; GET b; GET c"), "1; 1; 1");
}

#[test]
fn reads_go_on_during_a_pause_of_writes_that_has_met_a_prepared_share() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    prepare_only(&nodes, &mut writer);
    let mut operator = nodes.node(0).connect();
    operator.send("CLIENT PAUSE 600000 WRITE");
    nodes.signal(THIRD_REPLICA, "CONT");
    assert_eq!(operator.hear(), "OK");
    assert_eq!(reader.ask("GET b"), "1");
}

#[test]
fn a_share_that_a_fence_has_stopped_does_not_run_when_the_site_opens_again() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    let mut link = nodes.node(0).connect();
    await_that("the link is known", || link.ask("JOURNAL REGISTER west link 1") == "0");
    prepare_only(&nodes, &mut writer);
    link.must("JOURNAL FENCE west 2");
    link.order("JOURNAL RELEASE");
    nodes.signal(THIRD_REPLICA, "CONT");
    assert_eq!(reader.ask("GET b"), "0");
}

#[test]
fn the_shards_finish_the_pipeline_of_a_dead_proxy() {
    let (nodes, proxy) = durable_shards(&[&CAUSAL[..], &["--enable-debug-command", "yes"]].concat());
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    prepare_only(&nodes, &mut writer);
    drop(proxy);
    assert_eq!(nodes.node(0).connect().ask("DEBUG RELOAD"), "OK");
    nodes.signal(THIRD_REPLICA, "CONT");
    await_that("a write shows", || reader.ask("GET {a}3") == "1");
    assert_eq!(reader.ask("GET b; GET c; GET {b}2; GET {c}2"), "1; 1; 1; 1");
    // Owners keep the replies for twice this time.
    assert_eq!(reader.ask("CONFIG SET plain-wait-limit 1000"), "OK");
    await_that("all shares have ended", || sum(&nodes, "txn_open_shares") == 0);
}

#[test]
fn a_proxy_that_stands_still_loses_no_popped_value() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    let job = "x".repeat(600_000);
    for list in ["{a}l", "{b}l", "{c}l"] {
        await_that("its shard takes writes", || {
            reader.ask(&format!("DEL {list}; RPUSH {list} {job} {job}")).ends_with("; 2")
        });
    }
    stall_third_shard(&nodes, &mut writer);
    let end_before = nodes.figure(2, "master_repl_offset");
    writer.send(&["LPOP {a}l; LPOP {b}l; LPOP {c}l"; 2].join("; "));
    await_that("the last shard has the pops", || nodes.figure(2, "master_repl_offset") > end_before + 100);
    proxy.signal("-STOP");
    nodes.signal(THIRD_REPLICA, "CONT");
    await_that("they have run", || reader.ask("EXISTS {a}l {b}l {c}l") == "0");
    proxy.signal("-CONT");
    assert!((0..6).all(|_| writer.hear() == job));
}

#[test]
fn the_shards_finish_the_transaction_of_a_dead_proxy_at_one_time() {
    let (nodes, proxy) = durable_shards(&[&CAUSAL[..], &["--enable-debug-command", "yes"]].concat());
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    stall_third_shard(&nodes, &mut writer);
    let end_before = nodes.figure(2, "master_repl_offset");
    writer.send("MULTI; EXPIRE a 900; EXPIRE b 900; EXPIRE c 900; EXEC");
    await_that("the last share is logged", || nodes.figure(2, "master_repl_offset") > end_before + 100);
    drop(proxy);
    nodes.signal(THIRD_REPLICA, "CONT");
    assert_eq!(nodes.node(0).connect().ask("DEBUG RELOAD"), "OK");
    let times = ["a", "b", "c"].map(|key| reader.ask(&format!("PEXPIRETIME {key}")));
    assert!(times.iter().all(|time| *time == times[0]), "{times:?}");
    await_that("no slot stays locked", || sum(&nodes, "txn_locked_slots") == 0);
}

#[test]
fn a_transaction_that_waits_for_a_slow_shard_keeps_no_key_of_another_one_locked() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let [mut reader, mut writer] = clients(&nodes, &proxy);
    stall_third_shard(&nodes, &mut writer);
    nodes.signal(2, "STOP");
    let end_before = nodes.figure(0, "master_repl_offset");
    writer.send("MSET b 1 a 1");
    await_that("the other shard has logged its share", || nodes.figure(0, "master_repl_offset") > end_before + 100);
    assert_eq!(reader.ask("GET b"), "0");
    nodes.signal(2, "CONT");
    nodes.signal(THIRD_REPLICA, "CONT");
    let expected = if writer.hear() == "OK" { "[1 1]" } else { "[0 0]" };
    assert_eq!(reader.ask("MGET a b"), expected);
}

#[test]
fn pipelines_starve_neither_a_script_on_their_keys_nor_a_move_of_their_slot() {
    let (nodes, proxy) = durable_shards(&CAUSAL);
    let write = |writer: &mut Client| drop(writer.ask(PIPELINE));
    Traffic::repeating((0..3).flat_map(|_| clients(&nodes, &proxy)), write, |traffic| {
        let script = "return{redis.call('INCRBY','c',0),redis.call('INCRBY','b',0),redis.call('INCRBY','a',0)}";
        let mut client = nodes.connect(1);
        for _ in 0..20 {
            let reply = client.ask(&format!("EVAL {script} 0"));
            let values = Vec::from_iter(reply.trim_matches(['[', ']']).split(' ').flat_map(str::parse::<u64>));
            assert!(values.len() == 3 && values.is_sorted(), "{reply}");
        }
        traffic.await_steps(100);
        let slot_of_a = 15495;
        nodes.node(2).order(&format!("CLUSTER SETSLOT {slot_of_a} MIGRATING {}", nodes.id(1)));
    });
}
