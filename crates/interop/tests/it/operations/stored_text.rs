//! Tests that a text which a client or a file has stored can neither control a terminal nor add a line.

use quorate_interop::cluster::lone;
use quorate_interop::{Server, Talk, await_that, tool};

/// Clears the screen in two ways, and begins a line.
const HOSTILE: &str = "a\u{1b}[2J\u{9b}2J\r\nforged:1";

fn require_harmless(what: &str, text: &str) {
    let is_forged = text.lines().any(|line| line.starts_with("forged"));
    assert!(text.contains("[2J") && !text.contains(['\u{1b}', '\u{9b}']) && !is_forged, "{what}: {text:?}");
}

#[test]
fn info_the_list_of_clients_and_the_log_escape_it() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.call(&["CONFIG", "SET", "availability-zone", HOSTILE]).unwrap();
    require_harmless("INFO server", &client.ask("INFO server"));
    client.call(&["EVAL", "return redis.error_reply(ARGV[1])", "0", "E\u{1b}[2J x"]).unwrap();
    require_harmless("INFO errorstats", &client.ask("INFO errorstats"));
    for format in ["legacy", "json", "logfmt"] {
        client.call(&["CONFIG", "SET", "log-format", format]).unwrap();
        let before = server.log().len();
        client.call(&["EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", "0", HOSTILE]).unwrap();
        await_that("the log has the text", || server.log()[before..].contains("forged"));
        require_harmless(format, &server.log()[before..]);
    }
    client.ask("ACL SETUSER \u{1b}[2J on nopass +@all");
    client.ask("AUTH \u{1b}[2J any");
    require_harmless("CLIENT LIST", &client.ask("CLIENT LIST"));
}

#[test]
fn the_tools_escape_it() {
    let output_of = |line: String| tool(&line).said();
    let node = lone(&[]);
    let server = Server::start(&[]);
    require_harmless("cluster call", &output_of(format!("cluster call {} ECHO \u{1b}[2J", node.address())));
    server.ask_words(&["SET", "resource", HOSTILE]);
    require_harmless("lock status", &output_of(format!("lock status --nodes {} resource", server.address())));

    let snapshot =
        [b"REDIS0009\xfa\x01k", &[HOSTILE.len() as u8][..], HOSTILE.as_bytes(), b"\xff\0\0\0\0\0\0\0\0"].concat();
    for (command, name, bytes) in [
        ("check-rdb", "odd.rdb", &snapshot[..]),
        ("check-aof", "odd.manifest", b"file \x1b[2J seq 1 type i\n"),
        ("server", "odd.conf", b"unknown \x1b[2J\n"),
    ] {
        let path = server.directory().join(name);
        std::fs::write(&path, bytes).unwrap();
        require_harmless(command, &output_of(format!("{command} {}", path.display())));
    }
}
