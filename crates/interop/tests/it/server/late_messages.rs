//! Messages that are still on their way to a client's thread when the client stops listening.

use quorate_interop::{Hosts, Server, Talk};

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
