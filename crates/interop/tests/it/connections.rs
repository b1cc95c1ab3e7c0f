//! Tests the end of connections, the greeting, and the eviction of clients.

use quorate_client::Reply;
use quorate_interop::{Server, Talk, Wire, await_that, items};

#[test]
fn an_end_right_behind_the_last_request_is_noticed_at_once() {
    let server = Server::start(&["--network-threads", "1"]);
    for _ in 0..50 {
        let mut wire = server.saying("PING");
        wire.close_side();
        assert_eq!(wire.rest(), "+PONG\r\n");
    }
}

#[test]
fn a_greeting_names_the_zone_if_there_is_one() {
    let server = Server::start(&["--availability-zone", "eu-1b"]);
    let mut client = server.connect();
    let greeting = client.reply("HELLO");
    assert_eq!(items(&greeting)[14..], [Reply::Bulk(b"availability_zone".into()), Reply::Bulk(b"eu-1b".into())]);
    assert_eq!(server.ask_words(&["CONFIG", "SET", "availability-zone", ""]), "OK");
    assert_eq!(items(&client.reply("HELLO")).len(), 14);
}

#[test]
fn the_largest_clients_go_when_all_hold_too_much_and_no_others() {
    let server = Server::start(&["--network-threads", "4", "--maxmemory-clients", "10mb"]);
    let mut observer = server.connect();
    observer.order("CLIENT NO-EVICT ON");
    // The server has to hold an incomplete request, so each of these clients takes that much memory.
    let begin = |megabytes: usize| {
        let (mut wire, len) = (server.wire(), megabytes << 20);
        wire.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n{}", len + 1, "x".repeat(len)));
        wire
    };
    let mut small: Vec<Wire> = (0..4).map(|_| begin(1)).collect();
    await_that("the server has read the requests", || observer.figure("mem_clients_normal") >= 4 << 20);
    let mut large = begin(3);
    await_that("the server has read the largest one", || observer.figure("mem_clients_normal") >= 7 << 20);
    assert_eq!(observer.figure("evicted_clients"), 0);
    small.push(begin(2));
    assert_eq!(large.rest_or_reset(), "");
    assert_eq!([observer.figure("evicted_clients"), observer.figure("evicted_keys")], [1, 0]);
    // The others are still served.
    small.iter_mut().for_each(|wire| wire.ask("x", "$"));
}
