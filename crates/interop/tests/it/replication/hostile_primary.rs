//! Tests a primary that sends nonsense or stops in the middle. Its replica closes the link, tries again and goes on
//! answering. It keeps its data until a new snapshot is complete.

use std::fs;
use std::sync::Mutex;
use std::sync::mpsc::channel;

use quorate_interop::fake::EMPTY_SNAPSHOT;
use quorate_interop::{Server, TIMEOUT, Talk, await_result, await_that, side_by_side};

use super::unapplied::Primary;

const MARK: &str = "0123456789abcdef0123456789abcdef01234567";
/// The offset at which each played snapshot is taken.
pub(super) const START: usize = 100;

fn full(rest: &[u8]) -> Vec<u8> {
    [format!("+FULLRESYNC {} {START}\r\n", "a".repeat(40)).as_bytes(), rest].concat()
}

pub(super) fn sized(snapshot: &[u8], stream: &[u8]) -> Vec<u8> {
    full(&[format!("${}\r\n", snapshot.len()).as_bytes(), snapshot, stream].concat())
}

fn suffer(options: &[&str], name: &str, answer: Vec<u8>, close: bool, keys_left: i64) {
    let server = Server::start(&[&["--repl-timeout", "3"], options].concat());
    let mut client = server.connect();
    client.fill(10, (0..10).map(|number| format!("SET key{number} value")));
    let mut primary = Primary::new(move |caller| {
        caller.send(&answer);
        if close {
            caller.close();
        }
    });
    client.order(&primary.replicaof);
    primary.await_question(name);
    primary.await_question(&format!("after {name}"));
    // The replica may have asked for another snapshot, which takes a moment to load.
    let what = format!("{name}: the replica answers");
    let said = await_result(&what, || client.ask("PING"), |said| !said.starts_with("LOADING"));
    assert_eq!(said, "PONG", "{name}");
    let used = client.figure("used_memory");
    assert!(used < 64 << 20, "{name}: {used} bytes");
    // The command is refused during each load.
    await_that(&format!("{name}: the server leaves its primary"), || client.ask("REPLICAOF NO ONE") == "OK");
    await_that(&format!("{name}: the server has loaded"), || !client.ask("DBSIZE").starts_with("LOADING"));
    assert_eq!(client.ask("DBSIZE"), keys_left.to_string(), "{name}");
}

#[test]
fn a_handshake_of_nonsense_costs_nothing() {
    let cases = [
        ("no such line", b"!what\r\n+hello\r\n".to_vec()),
        ("a line without an end", vec![b'+'; 200 << 10]),
        ("an id that is none", b"+FULLRESYNC xyz 1\r\n".to_vec()),
        ("an offset that is none", format!("+FULLRESYNC {} many\r\n", "a".repeat(40)).into_bytes()),
        ("a continuation of what was never asked for", b"+CONTINUE zzz\r\n".to_vec()),
        ("a negative length", full(b"$-5\r\n")),
        ("a length beyond all numbers", full(b"$99999999999999999999999\r\n")),
        ("a mark that is too short", full(b"$EOF:short\r\n")),
        ("an error in the place of a snapshot", full(b"-ERR no snapshot\r\n")),
    ];
    side_by_side(cases, |(name, answer)| suffer(&[], name, answer, false, 10));
}

#[test]
fn a_snapshot_that_breaks_off_or_is_damaged_replaces_nothing() {
    let mut other_version = EMPTY_SNAPSHOT.to_vec();
    other_version[6] ^= 0x55;
    let cases = [
        ("a length that never comes", full(b"$1000000000000\r\nREDIS0009\xfe\x00"), true),
        ("a mark that never comes", full(format!("$EOF:{MARK}\r\nREDIS0009").as_bytes()), true),
        ("no snapshot at all", sized(b"hello, this is not a snapshot", b""), false),
        ("another version", sized(&other_version, b""), false),
        ("an opcode that is none", sized(b"REDIS0009\xfe\x00\xc9\xc9\xc9\xc9", b""), false),
        ("a string of absurd length", sized(b"REDIS0009\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff", b""), false),
    ];
    side_by_side(cases, |(name, answer, close)| suffer(&[], name, answer, close, 10));
}

#[test]
fn a_replica_that_flushes_before_it_loads_waits_for_the_first_key() {
    let beginning = full(format!("$EOF:{MARK}\r\nREDIS0009").as_bytes());
    suffer(&["--repl-diskless-load", "flushdb"], "a snapshot without its rest", beginning, true, 10);
}

#[test]
fn a_stream_of_nonsense_ends_the_link() {
    let absurd = [
        ("garbage", &b"\x00\xff\xfe\x01garbage\r\n*\r\n"[..]),
        ("garbage behind empty lines and empty arrays", b"\r\n\n*0\r\n*-1\r\n\xff\r\n*x\r\n"),
        ("a negative count", b"*2\r\n$-7\r\nab\r\n"),
        ("a request in one line", b"SET key value\r\n"),
        ("too many words", b"*2147483647\r\n$1\r\na\r\n"),
        ("a word of absurd length", b"*1\r\n$99999999999\r\n"),
    ];
    // A client has chosen this primary, so its empty dataset is accepted. The stream after it is not.
    side_by_side(absurd, |(name, stream)| suffer(&[], name, sized(EMPTY_SNAPSHOT, stream), false, 0));
}

#[test]
fn a_snapshot_that_arrives_during_a_promotion_takes_no_later_write() {
    side_by_side(["disabled", "flushdb", "swapdb"], |way| {
        let server = Server::start(&["--repl-diskless-load", way, "--enable-debug-command", "yes"]);
        let mut client = server.connect();
        for round in 0..50 {
            let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &[])]);
            client.order(&format!("FLUSHALL; {}", primary.replicaof));
            primary.await_question(way);
            // The slow command makes the load wait behind the promotion.
            await_that("the server leads and takes a write", || {
                client.ask("MULTI; DEBUG SLEEP 0.02; REPLICAOF NO ONE; EXEC; SET key new").ends_with("[OK OK]; OK")
            });
            await_that("the link's thread has ended", || {
                let mut threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten();
                !threads.any(|it| fs::read_to_string(it.path().join("comm")).is_ok_and(|name| name == "upstream\n"))
            });
            assert_eq!(client.ask("GET key"), "new", "{way}, round {round}");
        }
    });
}

#[test]
fn a_promotion_that_waits_for_exclusive_access_behind_a_load_loses_no_write() {
    const SLOW_READ: &str =
        "local last = os.clock() + 0.5 redis.log(redis.LOG_WARNING, ARGV[1]) while os.clock() < last do end";
    let options = ["--repl-diskless-load", "swapdb", "--replica-read-only", "no", "--enable-debug-command", "yes"];
    let server = Server::start(&[&options[..], &["--network-threads", "2"]].concat());
    let mut client = server.connect();
    // The slow read keeps the load waiting. It must run on the other thread than the promotion, which is true for some readers.
    for (round, mut reader) in [(); 4].map(|()| server.wire()).into_iter().enumerate() {
        let (sends_snapshot, order) = channel();
        let order = Mutex::new(order);
        let mut primary = Primary::new(move |caller| {
            caller.send(full(b""));
            if order.lock().unwrap().recv_timeout(TIMEOUT) == Ok(()) {
                caller.send([format!("${}\r\n", EMPTY_SNAPSHOT.len()).as_bytes(), EMPTY_SNAPSHOT].concat());
            }
        });
        client.order(&format!("FLUSHALL; {}", primary.replicaof));
        primary.await_question("first");
        // This step of the replica needs exclusive access too, so the slow read would keep it from the load.
        await_that("the replica awaits the snapshot", || client.figure("master_sync_in_progress") == 1);
        reader.say(&format!("EVAL_RO '{SLOW_READ}' 1 other slow-read-{round}"));
        server.await_log(&format!("slow-read-{round}"));
        sends_snapshot.send(()).unwrap();
        await_that("the load is about to begin", || server.log().matches("beside the current").count() > round);
        let replies = client.ask("MULTI; DEBUG SLEEP 0.2; REPLICAOF NO ONE; SET order paid; EXEC");
        reader.expect("$-1\r\n");
        await_that("the server leads", || client.ask("REPLICAOF NO ONE") == "OK" && client.figure("loading") == 0);
        if replies.ends_with("[OK OK OK]") {
            assert_eq!(client.ask("GET order"), "paid", "round {round}");
        }
    }
}
