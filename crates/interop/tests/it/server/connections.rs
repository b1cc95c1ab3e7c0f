//! Tests the start and the end of connections, the limits before a login, and the eviction of clients.

use std::io::{Read as _, Write as _};

use quorate_client::Reply;
use quorate_interop::{Server, Talk, Wire, await_that, items};

/// A single network thread accepts connections itself while it is idle.
#[test]
fn all_connections_of_a_burst_are_served_also_after_the_listener_was_replaced() {
    let server = Server::start(&["--network-threads", "1", "--bind", "127.0.0.1"]);
    for addresses in ["127.0.0.1 127.0.0.2", "127.0.0.1"] {
        let mut clients = Vec::from_iter((0..200).map(|_| server.connect()));
        for client in clients.iter_mut().rev() {
            assert_eq!(client.ask("PING"), "PONG");
        }
        assert_eq!(clients[0].ask_words(&["CONFIG", "SET", "bind", addresses]), "OK");
    }
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn a_connection_is_refused_while_the_thread_is_stuck_in_a_command() {
    let server = Server::start(&["--network-threads", "1", "--enable-debug-command", "yes"]);
    let mut sleeper = server.connect();
    sleeper.order("CONFIG SET maxclients 1");
    sleeper.send("DEBUG SLEEP 1000");
    // The thread may accept the first ones before it has read the command.
    for _ in 0..100 {
        assert_eq!(server.wire().rest(), "-ERR max number of clients reached\r\n");
    }
}

#[test]
fn a_client_that_does_not_log_in_gets_few_refusals_at_once_and_not_for_ever() {
    const REFUSAL: &str = "-NOAUTH Authentication required.\r\n";
    let server = Server::start(&[]);
    server.order("CONFIG SET requirepass secret");
    // Enough requests to arrive together, but fewer than the sockets hold.
    let mut hasty = server.wire();
    let asked = 20_000;
    // After the server has closed the connection, the write fails.
    let _ = hasty.0.write_all(&b"PING\r\n".repeat(asked));
    let refused = hasty.rest_or_reset().matches("-NOAUTH").count();
    assert!(refused < asked / 2, "{refused} of {asked} requests were refused one by one");

    // This client reads the refusals and continues anyway.
    let Wire(mut stubborn) = server.wire();
    let requests = b"PING\r\n".repeat(100);
    let mut is_refused =
        || stubborn.write_all(&requests).and_then(|()| stubborn.read_exact(&mut [0; 100 * REFUSAL.len()])).is_ok();
    let rounds = (0..10_000).take_while(|_| is_refused()).count();
    assert!((1000..10_000).contains(&rounds), "refused {rounds} times a hundred requests");
}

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
        let mut wire = server.wire();
        let len = megabytes << 20;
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
    for wire in &mut small {
        wire.ask("x", "$");
    }
}
