//! Tests that a gateway which gets SIGTERM answers each request that it has forwarded.

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Talk as _, await_that};

const CLIENTS: usize = 12;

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
fn no_write_runs_and_no_job_is_popped_without_its_reply() {
    let nodes = Hosts::cluster(1, 2, &["--sync-replication", "yes"]);
    let mut primary = nodes.node(0).connect();
    await_that("the gateway serves", || nodes.connect(1).ask("SET count 0") == "OK");
    let start = |words: &'static [&'static str]| {
        let client = nodes.connect(1);
        std::thread::spawn(move || count_replies(client, words))
    };
    let counters = [(); CLIENTS].map(|()| start(&["INCR", "count"]));
    let workers = [(); CLIENTS].map(|()| start(&["BLPOP", "jobs", "0"]));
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
