//! Tests the ends of connections, at which a network thread does several things with one client. Debug builds end the
//! process if two references to the client's state exist at once.

use quorate_interop::{Server, Talk, await_that};

fn expect_alive(server: &Server) {
    assert_eq!(server.ask("PING"), "PONG");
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
    expect_alive(&server);
}

#[test]
fn a_client_that_closes_its_side_gets_the_answers_that_wait() {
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
    expect_alive(&server);
}

#[test]
fn it_also_gets_those_before_a_request_that_blocks() {
    let server = Server::start(&["--network-threads", "1"]);
    for count in 1..=20 {
        let mut wire = server.wire();
        // The server finds the requests and the end together.
        server.signal("-STOP");
        wire.say("INCR k\r\nWAIT 1 0");
        wire.close_side();
        server.signal("-CONT");
        assert_eq!(wire.rest(), format!(":{count}\r\n"));
    }
}

#[test]
fn what_clients_hold_is_weighed_behind_each_answer() {
    let server = Server::start(&["--network-threads", "1", "--maxmemory-clients", "100mb"]);
    for _ in 0..10 {
        expect_alive(&server);
    }
    assert_eq!(server.saying("PING\r\nQUIT").rest(), "+PONG\r\n+OK\r\n");
    expect_alive(&server);
}
