//! Tests the append-only file. A process that is killed at any time loses no acknowledged write. Redis continues with
//! our files, and our server with those of Redis. Replicas continue after a crash without a full sync.
//!
//! `QUORATE_SEED` determines when the kills happen.

use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Ran, Server, Talk, Traffic, await_data, await_that, dataset, quorate, setting, tests};
use quorate_stdx::Rng;

use super::scripts::begin_script;
use crate::durable::ALWAYS;

const WRITERS: usize = 4;

/// Counts on from `acknowledged` until the server ends. Returns the counts that it may have afterwards.
fn write(client: &mut Client, writer: usize, mut acknowledged: u64, traffic: &Traffic) -> RangeInclusive<u64> {
    while traffic.goes_on() {
        let sent = acknowledged + 1;
        client
            .push_bytes(format!("MULTI\r\nINCR counter:{writer}\r\nRPUSH list:{writer} {sent}\r\nEXEC\r\n").as_bytes());
        let replies = client.flush().and_then(|()| (0..4).map(|_| client.receive()).collect::<Result<Vec<_>, _>>());
        let Ok(replies) = replies else { return acknowledged..=sent };
        assert!(matches!(replies[3], Reply::Array(_)), "the transaction was answered by {replies:?}");
        acknowledged = sent;
        traffic.step();
    }
    acknowledged..=acknowledged
}

fn nothing_is_lost_with(lines: &str) {
    let mut rng = Rng::new(setting("QUORATE_SEED", 11));
    let mut server = Server::configured(Make::Ours, lines);
    let mut counts = [0; WRITERS];
    for round in 0..4 {
        let clients = (0..WRITERS).map(|writer| (server.connect(), writer)).collect::<Vec<_>>();
        let writer = |(mut client, at), traffic: &Traffic| write(&mut client, at, counts[at], traffic);
        let told = Traffic::during(clients, writer, |traffic| {
            for _ in 0..=rng.below(4) {
                // The server refuses this while another rewrite runs.
                server.ask("BGREWRITEAOF");
                traffic.await_steps(rng.below(150));
            }
            server.restart();
        });
        for (writer, possible) in told.into_iter().enumerate() {
            let count = server.ask(&format!("GET counter:{writer}")).replace("nil", "0").parse().unwrap();
            assert!(possible.contains(&count), "round {round}: writer {writer} has {count} instead of {possible:?}");
            let length = server.ask(&format!("LLEN list:{writer}"));
            assert_eq!(count.to_string(), length, "round {round}: a transaction is incomplete");
            counts[writer] = count;
        }
    }
    assert_ne!(counts, [0; WRITERS], "nothing was written at all");
}

/// A request whose result depends on the order of all earlier ones on its keys. Few name two slots, so that long runs have none.
fn draw_ordered_request(rng: &mut Rng, number: u64) -> String {
    let key = rng.below(40);
    let other = rng.below(40);
    match rng.below(12_000) {
        0 => format!("SELECT {}", rng.below(3)),
        1 => format!("RENAME text:{key} text:{other}"),
        2 => format!("MULTI; APPEND text:{key} ,; RPUSH list:{other} {number}; EXEC"),
        3 => format!("LMOVE list:{key} list:{other} RIGHT RIGHT"),
        4 => "SWAPDB 0 1".to_owned(),
        5..10 => format!("APPEND text:{key} {}", "x".repeat(40_000)),
        10..30 => format!("DEL text:{key}"),
        30..100 => format!("RPUSH list:{key}{}", " many".repeat(100)),
        100..6000 => format!("APPEND text:{key} {number}"),
        _ => format!("RPUSH list:{key} {number}"),
    }
}

#[test]
fn a_long_log_loads_to_the_same_data() {
    let mut rng = Rng::new(setting("QUORATE_SEED", 5));
    let mut server =
        Server::configured(Make::Ours, "appendonly yes\nauto-aof-rewrite-percentage 0\nenable-debug-command yes");
    let mut client = server.connect();
    for round in 0..100_u64 {
        let requests = Vec::from_iter((0..600).map(|number| draw_ordered_request(&mut rng, round * 600 + number)));
        assert!(!client.ask(&requests.join("; ")).ends_with("closed"));
    }
    let before = server.ask("DEBUG DIGEST");
    assert_eq!(before.len(), 40, "{before}");
    assert!(server.shut_down());
    server.restart();
    assert_eq!(server.ask("DEBUG DIGEST"), before);
}

tests! {
    a_server_that_is_killed_with_always_has_lost_no_acknowledged_write => nothing_is_lost_with(ALWAYS);
    a_server_that_is_killed_with_a_base_of_requests_has_lost_no_acknowledged_write =>
        nothing_is_lost_with(&format!("{ALWAYS}\naof-use-rdb-preamble no\naof-timestamp-enabled yes"));
}

#[test]
fn replies_of_writes_leave_only_when_the_disk_has_them() {
    let server = Server::configured(Make::Ours, &format!("{ALWAYS}\nenable-debug-command yes"));
    let delay = Duration::from_millis(300);
    server.order(&format!("DEBUG AOF-FLUSH-SLEEP {}", delay.as_micros()));
    let mut client = server.connect();
    let began = Instant::now();
    client.order("SET a 1");
    assert!(began.elapsed() >= delay, "the reply came after {:?}", began.elapsed());
    // A client that reads data which is not on disk must wait too. Its later requests are answered in order.
    assert_eq!(client.ask("SET a 2; GET a; INCR a"), "OK; 2; 3");
}

#[test]
fn real_redis_goes_on_with_our_files_and_we_with_its() {
    // With other settings, either server may lose its last writes, because it does not wait for a running fsync.
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];
    for preamble in ["yes", "no"] {
        let options = [&options[..], &["--aof-use-rdb-preamble", preamble]].concat();
        let Some(mut server) = Server::of(Make::Redis, &options) else { return };
        dataset::fill(&mut server.connect(), 2000, 7).unwrap();
        dataset::fill_large(&mut server.connect()).unwrap();
        let expected = server.ask("DEBUG DIGEST");
        for (round, make) in [Make::Ours, Make::Redis, Make::Ours].into_iter().enumerate() {
            server.restart_as(make, &options);
            assert_eq!(server.ask("DEBUG DIGEST"), expected, "preamble {preamble}, round {round}");
            assert_eq!(server.ask("FCALL twice 0 21"), "42");
            server.ask("BGREWRITEAOF");
            // Redis counts a rewrite when it begins.
            server.await_info("aof_rewrites", "1");
            server.await_info("aof_rewrite_in_progress", "0");
            assert_eq!(server.ask("RPUSH behind-the-base 1; LPOP behind-the-base"), "1; 1");
            let manifest = server.directory().join("appendonlydir/appendonly.aof.manifest");
            for mut checker in [quorate("check-aof"), Command::new("redis-check-aof")] {
                Ran::of(checker.arg(&manifest)).must();
            }
        }
    }
}

#[test]
fn a_file_that_grows_is_rewritten_after_each_start() {
    // The delay lets all threads begin before the dataset is loaded.
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-min-size", "10kb", "--key-load-delay", "50000"];
    let mut server = Server::start(&options);
    for size in [20_000, 100_000] {
        server.order(&format!("SET key {}", "v".repeat(size)));
        await_that("the file is rewritten", || server.figure("aof_rewrites") > 0);
        server.await_info("aof_rewrite_in_progress", "0");
        server.restart();
    }
}

#[test]
fn zeros_that_a_power_failure_has_left_at_the_end_are_cut_off() {
    let mut server = Server::configured(Make::Ours, ALWAYS);
    let path = server.directory().join("appendonlydir/appendonly.aof.1.incr.aof");
    let tails: [&[u8]; 3] = [b"", b"*2\r\n$4\r\nINCR\r\n$1\r\n", b"*1\r\n$5\r\nMULTI\r\n"];
    for (count, tail) in (1..).zip(tails) {
        assert_eq!(server.ask("INCR n"), count.to_string());
        let mut file = std::fs::File::options().append(true).open(&path).unwrap();
        std::io::Write::write_all(&mut file, &[tail, &[0; 9000]].concat()).unwrap();
        server.restart();
        assert_eq!(server.ask("GET n"), count.to_string());
    }
}

#[test]
fn after_a_crash_both_sides_go_on_where_they_were() {
    let [mut primary, mut replica] = Server::configured_pair(ALWAYS);
    let offset = |server: &Server| server.figure("master_repl_offset");
    replica.await_info("aof_rewrites", "1");
    primary.connect().fill(1, (0..200).map(|number| format!("SET key:{number} value")));
    await_data("the replica has all writes", || offset(&replica) >= offset(&primary));
    let full = primary.info("sync_full");
    await_data("the replica's disk has all writes", || primary.ask("SET mark 1; WAITAOF 1 1 1000") == "OK; [1 1]");
    replica.restart();
    replica.await_link();
    assert_eq!(primary.info("sync_full"), full, "a replica must need no snapshot after a crash");
    assert_eq!(replica.key_count(), 201);
    await_data("the replica has all writes", || offset(&replica) >= offset(&primary));
    primary.restart();
    primary.await_info("connected_slaves", "1");
    replica.await_link();
    assert_eq!(primary.info("sync_full"), "0", "a primary must send no snapshot after a crash");
    assert_eq!(primary.info("sync_partial_ok"), "1");
    primary.order("SET after 1");
    await_data("the replica gets new writes", || replica.ask("EXISTS after") == "1");
}

#[test]
fn a_signal_to_stop_lets_a_script_finish() {
    let script = "redis.call('SET', KEYS[1], 1); redis.log(redis.LOG_WARNING, 'halfway'); local start = os.clock(); \
                  while os.clock() - start < 1 do end; redis.call('SET', KEYS[2], 1)";
    for lines in ["appendonly yes\nsave \"\"", "appendonly yes\nsave 3600 1"] {
        let mut server = Server::configured(Make::Ours, lines);
        let _client = server.saying(&format!("EVAL \"{script}\" 2 first second"));
        server.await_log("halfway");
        server.shut_down();
        server.restart();
        assert_eq!(server.call(&["EXISTS", "first", "second"]), Some(Reply::Int(2)), "{lines}");
    }
}

#[test]
fn a_script_that_a_shutdown_stops_leaves_none_of_its_writes() {
    let script = "redis.call('INCR', 'count'); redis.call('SET', 'half', 1); while true do end";
    let declared = format!("EVAL \"{script}\" 2 count half");
    let undeclared = format!("EVAL \"{script}\" 0");
    for requests in [&declared, &undeclared, &format!("MULTI\r\nINCR count\r\n{declared}\r\nEXEC")] {
        for is_signal in [false, true] {
            let lines = "appendonly yes\nsave \"\"\nbusy-reply-threshold 10\nshutdown-timeout 1";
            let mut server = Server::configured(Make::Ours, lines);
            let replica = server.replica("");
            assert_eq!(server.ask("SET count 7; WAIT 1 0"), "OK; 1");
            let _client = server.saying(requests);
            server.await_log("Slow script detected");
            let refusal = server.call(&["SHUTDOWN", "NOSAVE", "PLEASE"]);
            assert!(matches!(refusal, Some(Reply::Error(_))), "{refusal:?}");
            match is_signal {
                true => server.signal("-TERM"),
                false => assert_eq!(server.call(&["SHUTDOWN", "NOSAVE"]), None),
            }
            server.await_end();
            replica.await_info("master_link_status", "down");
            assert_eq!(replica.ask("MGET count half"), "[7 nil]", "{requests:?}, {is_signal}");
            server.restart();
            assert_eq!(server.ask("MGET count half"), "[7 nil]", "{requests:?}, {is_signal}");
        }
    }
}

#[test]
fn a_shutdown_that_waits_for_a_replica_and_a_script_still_accepts_clients() {
    let mut server = Server::configured(Make::Ours, "save 900 1\nbusy-reply-threshold 10\nnetwork-threads 2");
    let replica = server.replica("");
    let mut client = server.connect();
    assert_eq!(client.call(&["WAIT", "1", "0"]).unwrap(), Reply::Int(1));
    replica.signal("-STOP");
    client.call(&["SET", "count", "7"]).unwrap();
    begin_script(&mut client, "redis.call('INCR', KEYS[1]); while true do end", &["count"]);
    server.await_log("Slow script detected");
    server.signal("-TERM");
    server.await_log("User requested shutdown");
    assert_eq!(server.call(&["SHUTDOWN", "NOSAVE", "NOW"]), None);
    server.await_end();
}
