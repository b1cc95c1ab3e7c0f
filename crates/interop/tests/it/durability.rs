//! Tests the append-only file. A process that is killed at any time loses no acknowledged write. Redis continues with
//! our files, and our server with those of Redis. Replicas continue after a crash without a full sync.
//!
//! `QUORATE_KILLS` is the number of kills (default: 4). `QUORATE_SEED` determines when they happen.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, TIMEOUT, assert_in_time, await_data, binary, dataset, text};
use quorate_stdx::Rng;

const WRITERS: u64 = 4;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn ours() -> [std::ffi::OsString; 2] {
    [binary(), "server".into()]
}

fn ask(server: &Server, words: &[&str]) -> Reply {
    server.connect().call(words).expect("the server answers")
}

fn number(reply: Reply) -> u64 {
    match reply {
        Reply::Int(number) => u64::try_from(number).unwrap(),
        Reply::Null => 0,
        other => text(&other).parse().unwrap(),
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert_in_time!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

#[derive(Clone, Copy, Default)]
struct Told {
    acknowledged: u64,
    sent: u64,
}

fn write(mut client: Client, writer: u64, from: u64, done: &AtomicU64) -> Told {
    let mut told = Told { acknowledged: from, sent: from };
    let (counter, list) = (format!("counter:{writer}"), format!("list:{writer}"));
    loop {
        told.sent += 1;
        let value = told.sent.to_string();
        for words in [&["MULTI"][..], &["INCR", &counter], &["RPUSH", &list, &value], &["EXEC"]] {
            client.push(words);
        }
        if client.flush().is_err() {
            break;
        }
        match (0..4).map(|_| client.receive()).collect::<Result<Vec<_>, _>>() {
            Ok(replies) if matches!(&replies[3], Reply::Array(_)) => {
                told.acknowledged = told.sent;
                done.fetch_add(1, Ordering::Relaxed);
            }
            Ok(replies) => panic!("the transaction was answered by {replies:?}"),
            Err(_) => break,
        }
    }
    told
}

fn nothing_is_lost_with(options: &[&str]) {
    let kills = setting("QUORATE_KILLS", 4);
    let mut rng = Rng::new(setting("QUORATE_SEED", 11));
    let mut server = Server::start(options);
    let mut told = vec![Told::default(); WRITERS as usize];
    for round in 0..kills {
        let done = Arc::new(AtomicU64::new(0));
        let threads: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (client, done) = (server.connect(), Arc::clone(&done));
                let from = told[writer as usize].acknowledged;
                std::thread::spawn(move || write(client, writer, from, &done))
            })
            .collect();
        let mut rewrites = server.connect();
        for _ in 0..=rng.below(4) {
            // The server refuses this while another rewrite runs.
            rewrites.call(&["BGREWRITEAOF"]).unwrap();
            let goal = done.load(Ordering::Relaxed) + rng.below(150);
            wait_until("writers write", || done.load(Ordering::Relaxed) >= goal);
        }
        server.kill_and_start(&ours(), options);
        for (writer, thread) in threads.into_iter().enumerate() {
            let Told { acknowledged, sent } = thread.join().unwrap();
            let count = number(ask(&server, &["GET", &format!("counter:{writer}")]));
            let length = number(ask(&server, &["LLEN", &format!("list:{writer}")]));
            assert!(
                (acknowledged..=sent).contains(&count),
                "round {round}: writer {writer}: {acknowledged} acknowledged, {sent} sent, {count} on the server"
            );
            assert_eq!(count, length, "round {round}: a transaction is incomplete");
            told[writer] = Told { acknowledged: count, sent: count };
        }
    }
    let all: u64 = told.iter().map(|told| told.acknowledged).sum();
    assert!(all > 0, "nothing was written at all");
    println!("{kills} kills, {all} transactions, none lost");
}

#[test]
fn a_server_that_is_killed_with_always_has_lost_no_acknowledged_write() {
    nothing_is_lost_with(&["--appendonly", "yes", "--appendfsync", "always"]);
}

#[test]
fn a_server_that_is_killed_with_a_base_of_requests_has_lost_no_acknowledged_write() {
    nothing_is_lost_with(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--aof-use-rdb-preamble",
        "no",
        "--aof-timestamp-enabled",
        "yes",
    ]);
}

#[test]
fn replies_of_writes_leave_only_when_the_disk_has_them() {
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];
    let server = Server::start(&options);
    let delay = Duration::from_millis(300);
    assert_eq!(text(&ask(&server, &["DEBUG", "AOF-FLUSH-SLEEP", &delay.as_micros().to_string()])), "OK");
    let mut client = server.connect();
    let began = Instant::now();
    assert_eq!(text(&client.call(&["SET", "a", "1"]).unwrap()), "OK");
    assert!(began.elapsed() >= delay, "the reply came after {:?}", began.elapsed());
    // A client that reads data which is not on disk must wait too. Its later requests are answered in order.
    for words in [&["SET", "a", "2"][..], &["GET", "a"], &["INCR", "a"]] {
        client.push(words);
    }
    client.flush().unwrap();
    assert_eq!(text(&client.receive().unwrap()), "OK");
    assert_eq!(text(&client.receive().unwrap()), "2");
    assert_eq!(number(client.receive().unwrap()), 3);
}

fn digest(server: &Server) -> String {
    text(&ask(server, &["DEBUG", "DIGEST"]))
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
        let expected = digest(&server);
        for (round, program) in [&ours()[..], &["redis-server".into()], &ours()].into_iter().enumerate() {
            server.kill_and_start(program, &options);
            assert_eq!(digest(&server), expected, "preamble {preamble}, round {round}");
            assert_eq!(ask(&server, &["FCALL", "twice", "0", "21"]), Reply::Int(42));
            ask(&server, &["BGREWRITEAOF"]);
            // Redis counts a rewrite when it begins.
            wait_until("the file is rewritten", || {
                ["aof_rewrites", "aof_rewrite_in_progress"].map(|field| server.info(field)) == ["1", "0"]
            });
            ask(&server, &["RPUSH", "behind the base", "1"]);
            ask(&server, &["LPOP", "behind the base"]);
            let manifest = server.directory().join("appendonlydir/appendonly.aof.manifest");
            for checker in [&ours()[..1], &["redis-check-aof".into()]] {
                let mut command = Command::new(&checker[0]);
                if checker[0] != "redis-check-aof" {
                    command.arg("check-aof");
                }
                let checked = command.arg(&manifest).output().unwrap();
                assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stdout));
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
        ask(&server, &["SET", "key", &"v".repeat(size)]);
        wait_until("the file is rewritten", || {
            let [count, is_busy] = ["aof_rewrites", "aof_rewrite_in_progress"].map(|field| server.info(field));
            count != "0" && is_busy == "0"
        });
        server.kill_and_start(&ours(), &options);
    }
}

#[test]
fn zeros_that_a_power_failure_has_left_at_the_end_are_cut_off() {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(&options);
    let path = server.directory().join("appendonlydir/appendonly.aof.1.incr.aof");
    let tails: [&[u8]; 3] = [b"", b"*2\r\n$4\r\nINCR\r\n$1\r\n", b"*1\r\n$5\r\nMULTI\r\n"];
    for (count, tail) in (1..).zip(tails) {
        assert_eq!(number(ask(&server, &["INCR", "n"])), count);
        let mut file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        std::io::Write::write_all(&mut file, &[tail, &[0; 9000]].concat()).unwrap();
        server.kill_and_start(&ours(), &options);
        assert_eq!(number(ask(&server, &["GET", "n"])), count);
    }
}

#[test]
fn after_a_crash_both_sides_go_on_where_they_were() {
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"];
    let mut primary = Server::start(&options);
    let port = primary.port().to_string();
    let mut replica = Server::start(&[&options[..], &["--replicaof", "127.0.0.1", &port]].concat());
    let replicating = [&options[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let is_up = |replica: &Server| replica.is_linked();
    let offset = |server: &Server| server.info("master_repl_offset").parse::<u64>().unwrap();
    wait_until("the replica is up", || is_up(&replica));
    wait_until("the replica's file has its dataset", || replica.info("aof_rewrites") == "1");
    for number in 0..200 {
        ask(&primary, &["SET", &format!("key:{number}"), "value"]);
    }
    await_data("the replica has all writes", || offset(&replica) >= offset(&primary));
    let full = primary.info("sync_full");
    await_data("the replica's disk has all writes", || {
        text(&ask(&primary, &["SET", "mark", "1"])) == "OK"
            && matches!(&ask(&primary, &["WAITAOF", "1", "1", "1000"]), Reply::Array(both) if both[1] == Reply::Int(1))
    });
    replica.kill_and_start(&ours(), &replicating);
    wait_until("the replica is up again", || is_up(&replica));
    assert_eq!(primary.info("sync_full"), full, "a replica must need no snapshot after a crash");
    assert_eq!(number(ask(&replica, &["DBSIZE"])), 201);
    await_data("the replica has all writes", || offset(&replica) >= offset(&primary));
    primary.kill_and_start(&ours(), &options);
    wait_until("the replica is up with the new primary", || is_up(&replica) && primary.info("connected_slaves") == "1");
    assert_eq!(primary.info("sync_full"), "0", "a primary must send no snapshot after a crash");
    assert_eq!(primary.info("sync_partial_ok"), "1");
    ask(&primary, &["SET", "after", "1"]);
    await_data("the replica gets new writes", || number(ask(&replica, &["EXISTS", "after"])) == 1);
}

#[test]
fn a_signal_to_stop_lets_a_script_finish() {
    let script = "redis.call('SET', KEYS[1], 1); redis.log(redis.LOG_WARNING, 'halfway'); local start = os.clock(); \
                  while os.clock() - start < 1 do end; redis.call('SET', KEYS[2], 1)";
    for lines in ["appendonly yes\nsave \"\"", "appendonly yes\nsave 3600 1"] {
        let mut server = Server::configured(Make::Ours, lines);
        let mut client = Client::connect(server.address(), TIMEOUT).unwrap();
        client.push(&["EVAL", script, "2", "first", "second"]);
        client.flush().unwrap();
        wait_until("the script has written", || server.log().contains("halfway"));
        server.signal("-TERM");
        wait_until("the server has ended", || server.ended().is_some());
        server.restart();
        assert_eq!(server.call(&["EXISTS", "first", "second"]), Some(Reply::Int(2)), "{lines}");
    }
}

#[test]
fn a_script_that_a_shutdown_stops_leaves_none_of_its_writes() {
    let script = "redis.call('INCR', 'count'); redis.call('SET', 'half', 1); while true do end";
    let (declared, undeclared) = (["EVAL", script, "2", "count", "half"], ["EVAL", script, "0"]);
    let transaction: [&[&str]; 4] = [&["MULTI"], &["INCR", "count"], &declared, &["EXEC"]];
    for requests in [&[&declared[..]][..], &[&undeclared[..]], &transaction] {
        for is_signal in [false, true] {
            let lines = "appendonly yes\nsave \"\"\nbusy-reply-threshold 10\nshutdown-timeout 1";
            let mut server = Server::configured(Make::Ours, lines);
            let replica = Server::configured(Make::Ours, &format!("replicaof 127.0.0.1 {}", server.port()));
            let mut client = Client::connect(server.address(), TIMEOUT).unwrap();
            client.call(&["SET", "count", "7"]).unwrap();
            assert_eq!(client.call(&["WAIT", "1", "0"]).unwrap(), Reply::Int(1));
            requests.iter().for_each(|request| client.push(request));
            client.flush().unwrap();
            wait_until("the script is busy", || server.log().contains("Slow script detected"));
            let refusal = server.call(&["SHUTDOWN", "NOSAVE", "PLEASE"]);
            assert!(matches!(refusal, Some(Reply::Error(_))), "{refusal:?}");
            match is_signal {
                true => server.signal("-TERM"),
                false => assert_eq!(server.call(&["SHUTDOWN", "NOSAVE"]), None),
            }
            wait_until("the server has ended", || server.ended().is_some());
            wait_until("the link is down", || replica.info("master_link_status") == "down");
            let before = Some(Reply::Array(vec![Reply::Bulk(b"7".to_vec()), Reply::Null]));
            assert_eq!(replica.call(&["MGET", "count", "half"]), before, "{requests:?}, {is_signal}");
            server.restart();
            assert_eq!(server.call(&["MGET", "count", "half"]), before, "{requests:?}, {is_signal}");
        }
    }
}

#[test]
fn a_shutdown_that_waits_for_a_replica_and_a_script_still_accepts_clients() {
    let mut server = Server::configured(Make::Ours, "save 900 1\nbusy-reply-threshold 10\nnetwork-threads 2");
    let replica = Server::configured(Make::Ours, &format!("replicaof 127.0.0.1 {}", server.port()));
    let mut client = Client::connect(server.address(), TIMEOUT).unwrap();
    assert_eq!(client.call(&["WAIT", "1", "0"]).unwrap(), Reply::Int(1));
    replica.signal("-STOP");
    client.call(&["SET", "count", "7"]).unwrap();
    client.push(&["EVAL", "redis.call('INCR', KEYS[1]); while true do end", "1", "count"]);
    client.flush().unwrap();
    wait_until("the script is busy", || server.log().contains("Slow script detected"));
    server.signal("-TERM");
    wait_until("the shutdown has begun", || server.log().contains("User requested shutdown"));
    assert_eq!(server.call(&["SHUTDOWN", "NOSAVE", "NOW"]), None);
    wait_until("the server has ended", || server.ended().is_some());
}
