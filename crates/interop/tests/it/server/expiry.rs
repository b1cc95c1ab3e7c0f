//! Tests who removes keys, and by which clock: the log gives the same data at any time, only the owner of a slot removes its keys, and
//! one wrong clock removes none.

use quorate_interop::cluster::{EVEN, lone, slot};
use quorate_interop::{Hosts, Make, Server, Talk, await_that, setting, tool};

const DAY: i64 = 86_400_000;

fn set_clock(server: &Server, offset: i64) {
    server.order(&format!("CONFIG SET wall-clock-offset {offset}"));
}

#[test]
fn the_log_gives_the_same_data_at_any_time() {
    for seed in (setting("QUORATE_SEED", 0)..).take(setting("QUORATE_REPLAYS", 6) as usize) {
        quorate_interop::differential::compare_replays(12, seed);
    }
}

#[test]
fn a_transaction_over_shards_counts_in_an_expired_field_from_zero() {
    let nodes = Hosts::cluster(2, 0, &["--enable-debug-command", "yes"]);
    let mut client = nodes.connect(0);
    let pairs = (0..3000).map(|index| format!(" f{index} 5")).collect::<String>();
    assert!(slot(b"h") >= 8192 && slot(b"b") < 8192);
    nodes.node(1).order("DEBUG SET-ACTIVE-EXPIRE 0");
    assert_eq!(client.ask(&format!("HSET h stays 1; HSETEX h PX 1 FIELDS 3000{pairs}")), "1; 1");
    await_that("the fields expire", || client.ask("HLEN h") == "1");
    assert_eq!(client.ask("MULTI; HINCRBY h f999 1; INCR b; EXEC; HGET h f999"), "OK; QUEUED; QUEUED; [1 1]; 1");
}

/// The test plays the source of the move, so that it can delay a PERSIST.
#[test]
fn the_target_of_a_slot_move_neither_expires_nor_evicts_nor_announces_its_keys() {
    let cluster = Hosts::form(2, 1, &["--notify-keyspace-events", "EA"]);
    let target = cluster.node(0);
    let replica = cluster.node(2);
    let moved = slot(b"h");
    let mut listeners = [target, replica].map(|node| node.connect());
    for listener in &mut listeners {
        listener.ask("PSUBSCRIBE __keyevent*");
    }
    let mut source = target.connect();
    let name = "1".repeat(40);
    let offer = format!("CLUSTER SYNCSLOTS ESTABLISH {name} {} SLOTSRANGE {moved} {moved}", cluster.id(1));
    source.order(&offer);
    source.send("SET {h}key v PXAT 1; HSETEX {h}hash PXAT 1 FIELDS 1 f v; CLUSTER SYNCSLOTS MARK");
    assert_eq!(source.hear(), "OK");
    // The second key expires in a later round than the first, so the sweep has passed all slots.
    for _ in 0..2 {
        target.order("SET b v PX 1");
        for (listener, last) in listeners.iter_mut().zip(["expired", "del"]) {
            for event in ["set", "expire", last] {
                assert_eq!(listener.hear(), format!("[pmessage __keyevent* __keyevent@0__:{event} b]"));
            }
        }
    }
    let evict = "SET b v; CONFIG SET maxmemory-policy allkeys-random maxmemory 1; EXISTS b; CONFIG SET maxmemory 0";
    assert_eq!(target.ask(evict), "OK; OK; 0; OK");
    assert_eq!(target.ask(&format!("CLUSTER COUNTKEYSINSLOT {moved}")), "2");
}

const KEYS: &str = "SET {b}key v EX 3600; HSETEX {b}hash EX 3600 FIELDS 1 f v";

/// Checks that the keys live, and that a new one gets its expiry by the true time.
fn assert_true_time(primary: &Server) {
    assert_eq!(primary.ask("GET {b}key; HGET {b}hash f; SET {b}new v PX 3600000"), "v; v; OK", "{}", primary.log());
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let left = primary.ask("PEXPIRETIME {b}new").parse::<i64>().unwrap() - now;
    assert!((3_000_000..3_700_000).contains(&left), "{left}");
}

/// A primary and two replicas that know each other's clocks, with keys that expire in an hour.
fn group(options: &[&str]) -> [Server; 3] {
    let primary = Server::start(options);
    let port = primary.port().to_string();
    let [one, other] = [(); 2].map(|()| Server::start(&[options, &["--replicaof", "127.0.0.1", &port]].concat()));
    let servers = [primary, one, other];
    for server in &servers {
        await_that("the server records its group", || server.read("group-clock.conf").ends_with('\n'));
    }
    assert_eq!(servers[0].ask(&format!("{KEYS}; WAIT 2 0")), "OK; 1; 2");
    servers
}

#[test]
fn a_jump_of_one_clock_ends_no_key_and_status_names_the_server() {
    let [primary, replica, _other] = group(&[]);
    for (offset, side) in [(DAY, "ahead of"), (-DAY, "behind")] {
        set_clock(&primary, offset);
        assert_true_time(&primary);
        let text = tool(&format!("status --timeout 8000 {}", replica.address())).out;
        let lines: Vec<&str> = text.lines().filter(|line| line.contains("its clock")).collect();
        let address = primary.address().to_string();
        assert!(matches!(lines[..], [line] if line.contains(&address) && line.contains(side)), "{text}");
    }
    // The pause ends by the same clock as it begins.
    assert_eq!(primary.ask("CLIENT PAUSE 1; PING"), "OK; PONG");
    drop(primary);
    set_clock(&replica, DAY);
    replica.order("REPLICAOF NO ONE");
    assert_true_time(&replica);
}

#[test]
fn a_primary_that_starts_with_a_wrong_clock_ends_no_key() {
    let cases = [("wall", "no", DAY, true), ("steady", "yes", -DAY, true), ("wall", "no", DAY, false)];
    for (clock, appends, offset, has_booted) in cases {
        let options = ["--ttl-clock", clock, "--appendonly", appends];
        let [mut primary, _one, _other] = group(&options);
        primary.order("SAVE");
        if has_booted {
            std::fs::write(primary.directory().join("group-clock.conf"), "distance 0\nboot earlier\n").unwrap();
        }
        let offset = offset.to_string();
        primary.restart_as(Make::Ours, &[&options[..], &["--wall-clock-offset", &offset]].concat());
        assert_true_time(&primary);
    }
}

#[test]
fn the_time_follows_when_most_clocks_are_set() {
    let servers = group(&[]);
    for server in &servers {
        set_clock(server, DAY);
    }
    for server in &servers {
        server.await_info("clock_skew_ms", "0");
    }
    assert_eq!(servers[0].ask("EXISTS {b}key"), "0");
}

#[test]
fn a_new_replica_takes_the_steady_time_of_its_primary() {
    let primary = Server::start(&["--ttl-clock", "steady"]);
    set_clock(&primary, DAY);
    let replica = primary.replica(&format!("ttl-clock steady\nwall-clock-offset {DAY}"));
    assert_eq!(primary.ask(&format!("{KEYS}; WAIT 1 0")), "OK; 1; 1");
    replica.await_info("clock_source", "group");
    replica.order("REPLICAOF NO ONE");
    assert_true_time(&replica);
}

#[test]
fn a_cluster_outvotes_the_clock_of_a_primary_without_replicas() {
    let node = |offset: i64| lone(&["--cluster-node-timeout", "5000", "--wall-clock-offset", &offset.to_string()]);
    let nodes = Hosts::join([-DAY, 0, 0].map(node).into(), &EVEN);
    await_that("the first node knows its skew", || nodes[0].info("clock_skew_ms").starts_with("-86"));
    assert_eq!(nodes[0].ask(KEYS), "OK; 1");
    set_clock(&nodes[0], DAY);
    assert_true_time(&nodes[0]);
    for node in &nodes[1..] {
        node.await_info("clock_skew_ms", "0");
    }
}
