//! The place of invalidations and other messages among a client's replies, while several network threads pass them on. Some are
//! still on their way when the client stops listening.

use std::time::Instant;

use quorate_client::Client;
use quorate_interop::{Hosts, Server, TIMEOUT, Talk, Traffic, assert_in_time};

const TWO_THREADS: [&str; 2] = ["--network-threads", "2"];
const MESSAGE: &str = ">[invalidate [f]]";
/// Sets its key, and then runs for some milliseconds. Other threads find the change meanwhile.
const SLOW_SET: &str = "redis.call('SET', KEYS[1], 1) for _ = 1, 200000 do end return 1";

/// Runs `check` with a client that tracks keys, while clients of both threads of `server` repeat a request.
fn track_beside(server: &Server, request: &str, mut tracker: Client, check: impl FnOnce(&mut Client)) {
    let others = [server.connect(), server.connect()];
    tracker.ask("HELLO 3");
    tracker.order("CLIENT TRACKING ON");
    Traffic::repeating(others, |other| drop(other.ask(request)), |_| check(&mut tracker));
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

/// The client causes the message itself, so the message is under way when the next request runs.
#[test]
fn no_message_takes_the_place_of_a_reply() {
    let server = Server::start(&[]);
    for requests in [
        "HELLO 3; SUBSCRIBE c; PUBLISH c 1; RESET",
        "HELLO 3; PSUBSCRIBE *; PUBLISH c 1; PUNSUBSCRIBE; HELLO 2",
        "HELLO 3; SSUBSCRIBE c; SPUBLISH c 1; SUNSUBSCRIBE; HELLO 2",
        "MONITOR; PING; RESET",
    ] {
        let mut talk = server.begin(&format!("{requests}; ECHO last"));
        assert!((0..10).any(|_| talk.hear() == "last"), "{requests}");
        assert_eq!(talk.ask("ECHO next"), "next", "{requests}");
    }
}

#[test]
fn a_shard_channel_ends_behind_its_last_message() {
    let nodes = Hosts::cluster(1, 0, &["--network-threads", "1"]);
    let mut listener = nodes.node(0).connect();
    let mut other = nodes.node(0).connect();
    assert_eq!(listener.ask("SSUBSCRIBE b"), "[ssubscribe b 1]");
    assert_eq!(other.ask("SPUBLISH b 1; CLUSTER DELSLOTS 3300"), "1; OK");
    assert_eq!([listener.hear(), listener.hear()], ["[smessage b 1]", "[sunsubscribe b 0]"]);
    assert_eq!(listener.ask("ECHO next"), "next");
}
