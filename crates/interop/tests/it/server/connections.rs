//! Tests the start and the end of connections, the limits before a login, and the eviction of clients.
//!
//! At the end of a connection, a network thread does several things with one client. Debug builds end the process if two
//! references to the client's state exist at once.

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

#[test]
fn a_server_survives_clients_that_leave_in_any_way() {
    let server = Server::start(&["--network-threads", "1"]);
    let mut observer = server.connect();
    let mut clients = || observer.ask("CLIENT LIST").lines().count();
    // The last client does not read its reply, so its connection ends with a reset.
    for request in ["", "*2\r\n$3\r\nGET\r\n", "PING\r\n"] {
        let mut wire = server.wire();
        wire.send(request);
        await_that("the client is connected", || clients() == 2);
        drop(wire);
        await_that("the client is gone", || clients() == 1);
    }
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn a_client_that_closes_its_side_gets_the_answers_that_wait_and_those_before_a_request_that_blocks() {
    let server = Server::start(&["--network-threads", "1"]);
    let value = "x".repeat(1 << 20);
    server.order(&format!("SET k {value}"));
    // This is more than the sockets hold.
    const COUNT: usize = 24;
    let mut wire = server.saying(&["GET k"; COUNT].join("\r\n"));
    await_that("replies wait in the client's buffer", || {
        server.ask("CLIENT LIST").lines().any(|line| line.contains("cmd=get") && !line.contains(" omem=0 "))
    });
    wire.close_side();
    assert_eq!(wire.rest().len(), COUNT * ("$1048576\r\n".len() + value.len() + 2));
    assert_eq!(server.ask("PING"), "PONG");

    for count in 1..=20 {
        let mut wire = server.wire();
        // The server finds the requests and the end together.
        server.signal("-STOP");
        wire.say("INCR count\r\nWAIT 1 0");
        wire.close_side();
        server.signal("-CONT");
        assert_eq!(wire.rest(), format!(":{count}\r\n"));
    }
}

#[test]
fn what_clients_hold_is_weighed_behind_each_answer() {
    let server = Server::start(&["--network-threads", "1", "--maxmemory-clients", "100mb"]);
    for _ in 0..10 {
        assert_eq!(server.ask("PING"), "PONG");
    }
    assert_eq!(server.saying("PING\r\nQUIT").rest(), "+PONG\r\n+OK\r\n");
    assert_eq!(server.ask("PING"), "PONG");
}
