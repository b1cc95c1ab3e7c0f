//! The place of invalidation messages among a client's replies, while several network threads pass such messages on.

use std::sync::Mutex;
use std::time::Instant;

use quorate_client::Client;
use quorate_interop::{Hosts, Server, TIMEOUT, Talk, Traffic, assert_in_time};

const TWO_THREADS: [&str; 2] = ["--network-threads", "2"];
const MESSAGE: &str = ">[invalidate [f]]";
/// Sets its key, and then runs for some milliseconds. Other threads find the change meanwhile.
const SLOW_SET: &str = "redis.call('SET', KEYS[1], 1) for _ = 1, 200000 do end return 1";

/// Runs `check` with a client that tracks keys, while clients of both threads of `server` repeat a request.
fn track_beside(server: &Server, request: &str, mut tracker: Client, check: impl FnOnce(&mut Client)) {
    let others = [server.connect(), server.connect()].map(Mutex::new);
    tracker.ask("HELLO 3");
    tracker.order("CLIENT TRACKING ON");
    let repeat = |number: usize, traffic: &Traffic| {
        while traffic.goes_on() {
            others[number].lock().unwrap().ask(request);
        }
    };
    Traffic::during(others.len(), repeat, |_| check(&mut tracker));
}

/// Skips pushes, and counts the messages about `f` among them.
fn next_reply(tracker: &mut Client, messages: &mut u32) -> String {
    loop {
        let heard = tracker.hear();
        *messages += u32::from(heard == MESSAGE);
        if !heard.starts_with('>') {
            return heard;
        }
    }
}

/// Reads the counter `f` and the absent key `b` in turns. Each change must be announced before the next reply.
fn follow_changes(tracker: &mut Client) {
    const PAIRS: usize = 50;
    let mut changes = 0;
    let mut messages = 0;
    let start = Instant::now();
    tracker.send("GET f");
    let mut copy = next_reply(tracker, &mut messages);
    while changes < 500 {
        assert_in_time!(start.elapsed() < TIMEOUT, "only {changes} changes were seen");
        tracker.send(&["GET f; GET b"; PAIRS].join("; "));
        for _ in 0..PAIRS {
            let counter = next_reply(tracker, &mut messages);
            let absent = next_reply(tracker, &mut messages);
            changes += u32::from(counter != copy);
            copy = counter;
            assert_eq!(absent, "nil");
            assert!(messages >= changes, "{messages} messages about {changes} changes");
        }
    }
}

#[test]
fn the_message_about_an_own_change_follows_its_reply() {
    let server = Server::start(&TWO_THREADS);
    track_beside(&server, "PING", server.connect(), |tracker| {
        for round in 0..200 {
            tracker.push(&["GET", "f"]);
            tracker.push(&["EVAL", SLOW_SET, "1", "f"]);
            tracker.send("PING");
            assert_eq!([(); 4].map(|()| tracker.hear())[1..], ["1", MESSAGE, "PONG"], "round {round}");
        }
    });
}

#[test]
fn the_message_about_a_foreign_change_comes_at_the_latest_behind_the_reply_that_shows_it() {
    let server = Server::start(&TWO_THREADS);
    track_beside(&server, "INCR f", server.connect(), follow_changes);
}

/// The owner takes back its -ASK for `b`. With `maxmemory`, it looks for evictions first.
#[test]
fn the_plain_port_keeps_messages_and_hides_redirections_while_a_slot_moves() {
    let nodes = Hosts::cluster(2, 0, &TWO_THREADS);
    nodes.node(0).open_slot(3300, nodes.node(1));
    for limit in ["1gb", "0"] {
        nodes.node(0).order(&format!("CONFIG SET maxmemory {limit}"));
        track_beside(nodes.node(0), "INCR f", nodes.connect(1), follow_changes);
    }
}

#[test]
fn client_caching_ends_with_a_request_that_is_refused_or_spans_shards() {
    let nodes = Hosts::cluster(2, 0, &[]);
    for (mut tracker, request) in [
        (nodes.node(0).connect(), "GET"),
        (nodes.connect(1), "NOSUCH"),
        (nodes.connect(1), "CLUSTER NODES"),
        (nodes.connect(1), "MGET a b"),
    ] {
        let mut messages = 0;
        tracker
            .send(&format!("HELLO 3; CLIENT TRACKING ON OPTOUT; CLIENT CACHING NO; {request}; GET f; INCR f; GET b"));
        for _ in 0..7 {
            drop(next_reply(&mut tracker, &mut messages));
        }
        assert_eq!(messages, 1, "{request}");
    }
}
