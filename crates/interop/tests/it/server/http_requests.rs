//! Tests HTTP requests to a Redis port. Web pages can make browsers send them, with commands in the body.

use quorate_client::Reply;
use quorate_interop::{Make, Server, Talk};

use crate::server::scripts::{ENDLESS, await_busy, begin_script};

const COMMAND: &str = "\r\nINCR smuggled";

#[test]
fn an_http_request_runs_no_command_even_with_a_password_and_is_logged() {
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
        server.saying(&format!("{request}{COMMAND}")).rest_or_reset();
        assert_eq!(server.ask("EXISTS smuggled"), "0");
    }
    server.await_log("Possible SECURITY ATTACK detected: 127.0.0.1:");
    assert_eq!(server.log().matches("SECURITY ATTACK").count(), 1, "a web page could fill the log");

    server.order("CONFIG SET requirepass secret");
    for request in ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n"] {
        let body = format!("{request}\r\nAUTH secret{COMMAND}");
        assert!(!server.saying(&body).rest_or_reset().contains("+OK"), "{request}");
    }
    assert_eq!(server.ask("AUTH secret; EXISTS smuggled"), "OK; 0");
}

#[test]
fn an_http_request_is_turned_away_while_a_script_is_busy() {
    let server = Server::start(&["--busy-reply-threshold", "50", "--network-threads", "1"]);
    let mut busy = server.connect();
    let mut other = server.connect();
    begin_script(&mut busy, ENDLESS, &[]);
    await_busy(&mut other);
    assert_eq!(server.saying("POST / HTTP/1.1\r\n\r\nSCRIPT KILL").rest_or_reset(), "");
    other.converse(&[("PING", "BUSY *"), ("SCRIPT KILL", "OK")]);
    assert!(matches!(busy.receive().unwrap(), Reply::Error(_)));
}

#[test]
fn the_words_of_http_may_be_keys_and_unknown_commands_are_only_errors() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.ask("SET POST Host:; GET POST"), "OK; Host:");
    for name in ["POSTS", "HOST", "POS", ""] {
        assert!(client.ask(&format!("{name} x")).starts_with("ERR unknown command"), "{name}");
    }
}

#[test]
fn an_http_request_gives_a_sentinel_no_orders() {
    let sentinel = Server::sentinel(Make::Ours, "");
    for request in ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n", "*1\r\n$4\r\npost\r\n"] {
        sentinel.saying(&format!("{request}\r\nSENTINEL MONITOR smuggled 127.0.0.1 1 1")).rest_or_reset();
        assert_eq!(sentinel.ask("SENTINEL MASTERS"), "[]");
    }
    sentinel.await_log("Possible SECURITY ATTACK detected: 127.0.0.1:");
}
