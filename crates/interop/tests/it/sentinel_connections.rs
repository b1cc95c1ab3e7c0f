//! Tests the connections that a Sentinel opens: to itself for its metrics, and to servers that don't speak Redis.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use quorate_interop::certificates::Authority;
use quorate_interop::{Make, Server, await_that, free_port, http};

#[test]
fn a_sentinel_that_listens_only_for_tls_has_metrics() {
    let [tls, metrics, watched] = [0; 3].map(|_| free_port());
    let authority = Authority::new();
    authority.issue("server");
    let tls = authority.lines("server", Some(tls));
    let lines = format!("{tls}metrics-port {metrics}\nsentinel monitor m 127.0.0.1 {watched} 1");
    let mut sentinel = Server::sentinel(Make::Ours, &lines);
    sentinel.kill();
    let text = std::fs::read_to_string(sentinel.file()).unwrap();
    let without = text.replace(&format!("port {}\n", sentinel.port()), "port 0\n");
    assert_ne!(without, text);
    std::fs::write(sentinel.file(), without).unwrap();
    sentinel.spawn();
    await_that(
        "the metrics count the primary",
        || matches!(http::get(metrics, "/metrics"), Some((200, text)) if text.contains("redis_sentinel_masters 1")),
    );
}

#[test]
fn the_log_has_the_address_of_a_server_with_invalid_replies() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in listener.incoming().map_while(Result::ok) {
            // The first requests are CLIENT SETNAME and PING. The Sentinel may close the connection at any time.
            if stream.read(&mut [0; 4096]).is_ok_and(|count| count > 0) && stream.write_all(b"+OK\r\n:1\r\n").is_ok() {
                open.push(stream);
            }
        }
    });
    let watch = format!("sentinel monitor m {} {} 1", address.ip(), address.port());
    let sentinel = Server::sentinel(Make::Ours, &format!("loglevel verbose\n{watch}"));
    let line = format!("Ignored an invalid reply of {address}: ");
    await_that("the log has the address", || sentinel.log().contains(&line));
}
