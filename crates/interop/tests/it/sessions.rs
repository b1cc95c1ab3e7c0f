//! Tests the ends of connections, at which a network thread does several things with one client. Debug builds end the
//! process if two references to the client's state exist at once.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use quorate_client::Reply;
use quorate_interop::{Server, TIMEOUT, await_that};

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn expect_alive(server: &Server) {
    assert_eq!(server.connect().call(&["PING"]).unwrap(), Reply::Simple(b"PONG".to_vec()));
}

#[test]
fn a_server_survives_clients_that_leave_in_any_way() {
    let server = Server::start(&["--network-threads", "1"]);
    let mut observer = server.connect();
    let clients = |observer: &mut quorate_client::Client| match observer.call(&["CLIENT", "LIST"]).unwrap() {
        Reply::Bulk(text) => text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count(),
        other => panic!("{other:?}"),
    };
    // The last client does not read its reply, so its connection ends with a reset.
    for request in ["", "*2\r\n$3\r\nGET\r\n", "PING\r\n"] {
        let mut stream = connect(&server);
        stream.write_all(request.as_bytes()).unwrap();
        await_that("the client is connected", || clients(&mut observer) == 2);
        drop(stream);
        await_that("the client is gone", || clients(&mut observer) == 1);
    }
    expect_alive(&server);
}

#[test]
fn a_client_that_closes_its_side_gets_the_answers_that_wait() {
    let server = Server::start(&["--network-threads", "1"]);
    let value = vec![b'x'; 1 << 20];
    server.connect().call(&[b"SET".as_slice(), b"k", &value]).unwrap();
    let mut stream = connect(&server);
    // This is more than the sockets hold.
    const COUNT: usize = 24;
    stream.write_all(&b"GET k\r\n".repeat(COUNT)).unwrap();
    let mut observer = server.connect();
    await_that("replies wait in the client's buffer", || {
        let Reply::Bulk(text) = observer.call(&["CLIENT", "LIST"]).unwrap() else { panic!("CLIENT LIST has no text") };
        let text = String::from_utf8(text).unwrap();
        text.lines().any(|line| line.contains("cmd=get") && !line.contains(" omem=0 "))
    });
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert_eq!(answer.len(), COUNT * ("$1048576\r\n".len() + value.len() + 2));
    expect_alive(&server);
}

#[test]
fn it_also_gets_those_before_a_request_that_blocks() {
    let server = Server::start(&["--network-threads", "1"]);
    for count in 1..=20 {
        let (mut stream, mut answer) = (connect(&server), String::new());
        // The server finds the requests and the end together.
        server.signal("-STOP");
        stream.write_all(b"INCR k\r\nWAIT 1 0\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        server.signal("-CONT");
        stream.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, format!(":{count}\r\n"));
    }
}

#[test]
fn what_clients_hold_is_weighed_behind_each_answer() {
    let server = Server::start(&["--network-threads", "1", "--maxmemory-clients", "100mb"]);
    for _ in 0..10 {
        expect_alive(&server);
    }
    let mut stream = connect(&server);
    stream.write_all(b"PING\r\nQUIT\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "+PONG\r\n+OK\r\n");
    expect_alive(&server);
}
