//! Tests a primary that sends a command which its replica can't apply. The replica acknowledges neither that command
//! nor any later one, reports the error, and asks for the whole dataset. If that does not help, it asks less and less
//! often.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use quorate_interop::fake::{Caller, EMPTY_SNAPSHOT};
use quorate_interop::{Make, Server, TIMEOUT, await_data, await_that, fake, side_by_side};
use quorate_resp::encode_request;

use super::hostile_primary::{START, sized};

enum Said {
    Asks(String),
    Acks(usize),
}

pub(super) struct Primary {
    /// The command that makes a server its replica.
    pub(super) replicaof: String,
    hears: Receiver<Said>,
    acked: usize,
}

impl Primary {
    /// Lets `answer` reply to each request for a sync.
    pub(super) fn new(answer: impl Fn(&mut Caller) + Send + Sync + 'static) -> Primary {
        let (told, hears) = channel();
        let address = fake::primary(move |words, caller| {
            if words[0] == "PSYNC" {
                let _ = told.send(Said::Asks(words[1].clone()));
                answer(caller);
            } else {
                let _ = told.send(Said::Acks(words[2].parse().unwrap()));
            }
        });
        Primary { replicaof: format!("REPLICAOF 127.0.0.1 {}", address.port()), hears, acked: 0 }
    }

    /// Answers with the next snapshot and requests, or with the last ones.
    pub(super) fn play(syncs: &[(&[u8], &[&str])]) -> Primary {
        let answers = Vec::from_iter(syncs.iter().map(|(snapshot, requests)| sized(snapshot, &stream(requests))));
        let asked = AtomicUsize::new(0);
        Primary::new(move |caller| caller.send(&answers[asked.fetch_add(1, Relaxed).min(answers.len() - 1)]))
    }

    fn replica(&self, options: &[&str]) -> Server {
        let replica = Server::start(options);
        replica.order(&self.replicaof);
        replica
    }

    /// Returns the history that the replica asks for. `case` names the test's case if it does not ask.
    pub(super) fn await_question(&mut self, case: &str) -> String {
        let began = Instant::now();
        loop {
            match self.hears.recv_timeout(TIMEOUT.saturating_sub(began.elapsed())) {
                Ok(Said::Asks(history)) => return history,
                Ok(Said::Acks(upto)) => self.acked = upto.max(self.acked),
                Err(_) => panic!("{case}: the replica does not ask for a sync"),
            }
        }
    }

    fn count_questions(&mut self) -> usize {
        self.hears.try_iter().filter(|said| matches!(said, Said::Asks(_))).count()
    }

    fn await_ack(&mut self, upto: usize) {
        while self.acked < upto {
            match self.hears.recv_timeout(TIMEOUT).expect("the replica acknowledges") {
                Said::Acks(upto) => self.acked = upto.max(self.acked),
                Said::Asks(history) => panic!("the replica asks again, for {history}"),
            }
        }
    }
}

fn stream(requests: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in requests {
        encode_request(&mut bytes, &Vec::from_iter(line.split(' ')));
    }
    bytes
}

fn await_error(server: &Server, part: &str) {
    await_that(&format!("INFO mentions {part}"), || server.info("master_link_error").contains(part));
}

/// `part` is a part of the error with which the replica stops.
fn stops_before(bad: &[&str], part: &str) {
    let good: &[&str] = &["SELECT 0", "SET a 1"];
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &[good, bad].concat())]);
    // The second attempt offers the same empty snapshot, which lacks the good requests.
    let server = primary.replica(&["--databases", "2", "--replica-refuse-empty-primary", "no"]);
    assert_eq!(primary.await_question(part), "?");
    await_error(&server, part);
    assert_eq!(server.info("master_link_status"), "down");
    // The same stream would fail again, so the replica must ask for the whole dataset.
    assert_eq!(primary.await_question(part), "?", "{part}");
    assert!(primary.acked <= START + stream(good).len(), "{part}: {} is acknowledged", primary.acked);
    await_that("the second attempt has failed, too", || server.log().matches("can't apply").count() >= 2);
    await_error(&server, part);
    assert_eq!(server.ask("MGET a b"), "[1 nil]", "{bad:?}");
    assert_eq!(server.figure("master_repl_offset") as usize, START + stream(good).len(), "{bad:?}");
}

#[test]
fn a_command_that_fails_is_not_acknowledged_and_nothing_behind_it_is_applied() {
    let cases: [(&[&str], &str); 6] = [
        (&["HNEW h f 1", "SET a 2", "SET b 1"], "'hnew' fails"),
        (&["SELECT 5", "SET a 2"], "see 'databases'"),
        (&["RESTORE k 0 nonsense", "SET a 2"], "'restore' fails"),
        (&["LPUSH a x", "SET a 2"], "'lpush' fails with 'WRONGTYPE"),
        (&["EVALSHA 0123456789012345678901234567890123456789 0"], "NOSCRIPT"),
        // A transaction is applied as a whole, or not at all.
        (&["MULTI", "SET a 2", "HNEW h f 1", "SET b 1", "EXEC"], "'hnew' fails"),
    ];
    side_by_side(cases, |(bad, part)| stops_before(bad, part));
}

/// A command that fails only when it runs leaves half of its transaction applied. No offset describes that dataset.
#[test]
fn half_a_transaction_is_no_state_to_go_on_from() {
    let good = ["SELECT 0", "SET a 1", "SET n 1"];
    let bad = ["MULTI", "INCR n", "LPUSH a x", "EXEC", "INCR n"];
    let one_key: &[u8] = b"REDIS0009\xfe\x00\x00\x01a\x011\xff\0\0\0\0\0\0\0\0";
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &[&good[..], &bad].concat()), (one_key, &good)]);
    let server = primary.replica(&[]);
    assert_eq!(["first", "second"].map(|attempt| primary.await_question(attempt)), ["?"; 2]);
    assert!(primary.acked <= START + stream(&good).len());
    primary.await_ack(START + stream(&good).len());
    assert_eq!(server.ask("GET n"), "1");
    assert_eq!((server.info("master_link_error"), server.info("master_link_status")), (String::new(), "up".into()));
}

/// Returns a replica that has applied and acknowledged all requests.
fn applying(requests: &[&str]) -> Server {
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, requests)]);
    let server = primary.replica(&[]);
    primary.await_question("first");
    primary.await_ack(START + stream(requests).len());
    assert_eq!(server.info("master_link_error"), "");
    server
}

#[test]
fn what_fails_without_a_change_of_data_ends_no_link() {
    let server = applying(&[
        "SELECT 0",
        "SET a 1",
        // Valkey 8 and later replicate these.
        "CLUSTER SETSLOT 7 NODE 0123456789012345678901234567890123456789",
        "CLUSTER SYNCSLOTS NEW x",
        // Before Redis 5, primaries also replicated scripts that failed after a change.
        "EVAL redis.call('INCR','a')redis.call('LPUSH','a','x') 0",
        "PUBLISH channel text",
        "SPUBLISH channel text",
        "REPLCONF GETACK *",
    ]);
    assert_eq!(server.ask("GET a"), "2");
}

/// Valkey 9 replicates this command when it removes a slot's keys.
#[test]
fn a_flushed_slot_is_flushed_here_too() {
    let server =
        applying(&["SELECT 0", "MSET a 1 {a}b 1 b 1", "SELECT 1", "SET a 1", "CLUSTER FLUSHSLOT 15495", "SET c 1"]);
    assert_eq!(server.ask("MGET a {a}b b; SELECT 1; MGET a c"), "[nil nil 1]; OK; [nil 1]");
}

#[test]
fn a_primary_is_asked_ever_more_rarely_for_what_does_not_help_until_an_operator_says_so() {
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &["SELECT 0", "HNEW h f 1"])]);
    let server = primary.replica(&[]);
    server.await_log("whole dataset in 10 s");
    assert_eq!(primary.count_questions(), 2);
    server.ask(&primary.replicaof);
    await_that("the replica tries again at once", || server.log().matches("whole dataset in 1 s").count() == 2);
    assert_eq!(primary.count_questions(), 1);
}

#[test]
fn a_snapshot_that_can_not_be_read_either_costs_no_data() {
    let unreadable: &[u8] = b"REDIS0009\xfe\x00\x00\x01k\x01v\xc9\xc9\xff\0\0\0\0\0\0\0\0";
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &["SELECT 0", "SET a 1", "HNEW h f 1"]), (unreadable, &[])]);
    let server = primary.replica(&[]);
    assert_eq!(["first", "second"].map(|attempt| primary.await_question(attempt)), ["?"; 2]);
    await_error(&server, "this replica keeps its data");
    assert_eq!(server.ask("GET a"), "1");
}

#[test]
fn a_replica_that_takes_over_stops_before_what_it_can_not_apply() {
    let requests = ["SELECT 0", "SET a 1", "HNEW h f 1", "SET b 1"];
    let mut primary = Primary::play(&[(EMPTY_SNAPSHOT, &requests)]);
    let server = Server::start(&[]);
    // While clients are paused, the replica reads the stream but does not apply it.
    server.order(&format!("CLIENT PAUSE 100000 WRITE; {}", primary.replicaof));
    primary.await_question("first");
    server.await_info("slave_read_repl_offset", &(START + stream(&requests).len()).to_string());
    server.ask("REPLICAOF NO ONE");
    assert_eq!(server.ask("MGET a b"), "[1 nil]");
    assert!(server.log().contains("'hnew' fails"));
}

#[test]
fn a_replica_with_fewer_databases_than_a_real_primary_keeps_what_it_holds() {
    let Some(primary) = Server::of(Make::Redis, &["--repl-diskless-sync-delay", "0"]) else { return };
    let server = Server::start(&["--databases", "2"]);
    primary.order("SET a 1");
    server.order(&primary.replicaof());
    await_data("the replica has the key", || server.ask("GET a") == "1");
    primary.order("SELECT 5; SET a 2");
    await_error(&server, "'select' fails");
    // The snapshot contains that database too.
    await_error(&server, "database 5");
    assert_eq!(server.ask("GET a"), "1");
}
