//! Tests HTTP requests to a Redis port. Web pages can make browsers send them, with commands in the body.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use quorate_client::Reply;
use quorate_interop::{Make, Server, TIMEOUT, await_that};

fn answer_until_closed(to: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Ok(_) => {}
        // The server closes the connection before it has read everything.
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the connection stays open: {error}"),
    }
    String::from_utf8_lossy(&answer).into_owned()
}

const COMMAND: &str = "\r\nINCR smuggled\r\n";

fn expect_nothing_ran(server: &Server) {
    assert_eq!(server.connect().call(&["EXISTS", "smuggled"]).unwrap(), Reply::Int(0));
}

#[test]
fn an_http_request_runs_no_command_and_is_logged() {
    let server = Server::start(&[]);
    let requests = [
        "POST / HTTP/1.1\r\n",
        "post / HTTP/1.1\r\n",
        "GET / HTTP/1.1\r\nHost: localhost:6379\r\n",
        "PUT /x HTTP/1.1\r\nhOST: localhost\r\n",
        "OPTIONS /x HTTP/1.1\r\nHost:localhost\r\n",
        "*1\r\n$4\r\nPOST\r\n",
        "*2\r\n$5\r\nHost:\r\n$1\r\nx\r\n",
        "PING\r\nPING\r\nPOST / HTTP/1.1\r\n",
        "MULTI\r\nINCR smuggled\r\nPOST / HTTP/1.1\r\nEXEC\r\n",
    ];
    for request in requests {
        answer_until_closed(server.address(), format!("{request}{COMMAND}").as_bytes());
        expect_nothing_ran(&server);
    }
    await_that("the log mentions the requests", || {
        server.log().contains("Possible SECURITY ATTACK detected: 127.0.0.1:")
    });
    assert_eq!(server.log().matches("SECURITY ATTACK").count(), 1, "a web page could fill the log");
}

#[test]
fn an_http_request_can_bring_no_password() {
    let server = Server::start(&[]);
    server.connect().call(&["CONFIG", "SET", "requirepass", "secret"]).unwrap();
    for request in ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n"] {
        let body = format!("{request}\r\nAUTH secret{COMMAND}");
        assert!(!answer_until_closed(server.address(), body.as_bytes()).contains("+OK"), "{request}");
    }
    let mut client = server.connect();
    assert_eq!(client.call(&["AUTH", "secret"]).unwrap(), Reply::Simple(b"OK".to_vec()));
    assert_eq!(client.call(&["EXISTS", "smuggled"]).unwrap(), Reply::Int(0));
}

#[test]
fn an_http_request_is_turned_away_while_a_script_is_busy() {
    let server = Server::start(&["--busy-reply-threshold", "50", "--network-threads", "1"]);
    let mut busy = server.connect();
    busy.push(&["EVAL", "while true do end", "0"]);
    busy.flush().unwrap();
    let mut other = server.connect();
    await_that(
        "the script is busy",
        || matches!(other.call(&["PING"]).unwrap(), Reply::Error(text) if text.starts_with(b"BUSY")),
    );
    let answer = answer_until_closed(server.address(), b"POST / HTTP/1.1\r\n\r\nSCRIPT KILL\r\n");
    assert_eq!(answer, "");
    assert!(matches!(other.call(&["PING"]).unwrap(), Reply::Error(text) if text.starts_with(b"BUSY")));
    assert_eq!(other.call(&["SCRIPT", "KILL"]).unwrap(), Reply::Simple(b"OK".to_vec()));
    assert!(matches!(busy.receive().unwrap(), Reply::Error(_)));
}

#[test]
fn the_words_of_http_may_be_keys_and_unknown_commands_are_only_errors() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.call(&["SET", "POST", "Host:"]).unwrap(), Reply::Simple(b"OK".to_vec()));
    assert_eq!(client.call(&["GET", "POST"]).unwrap(), Reply::Bulk(b"Host:".to_vec()));
    for name in ["POSTS", "HOST", "POS", ""] {
        assert!(
            matches!(client.call(&[name, "x"]).unwrap(), Reply::Error(text) if text.starts_with(b"ERR unknown command"))
        );
    }
}

#[test]
fn an_http_request_gives_a_sentinel_no_orders() {
    let sentinel = Server::sentinel(Make::Ours, "");
    for request in ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n", "*1\r\n$4\r\npost\r\n"] {
        let body = format!("{request}\r\nSENTINEL MONITOR smuggled 127.0.0.1 1 1\r\n");
        answer_until_closed(sentinel.address(), body.as_bytes());
        assert_eq!(sentinel.call(&["SENTINEL", "MASTERS"]), Some(Reply::Array(Vec::new())));
    }
    await_that("the log mentions it", || sentinel.log().contains("Possible SECURITY ATTACK detected: 127.0.0.1:"));
}
