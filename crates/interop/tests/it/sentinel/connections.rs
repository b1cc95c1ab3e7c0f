//! Tests the connections that a Sentinel opens: to itself for its metrics, and to servers that don't speak Redis.

use quorate_interop::certificates::Authority;
use quorate_interop::{Make, Server, await_that, fake, free_port, http};

#[test]
fn a_sentinel_that_listens_only_for_tls_has_metrics() {
    let [tls, metrics, watched] = [0; 3].map(|_| free_port());
    let authority = Authority::with_both();
    let tls = authority.lines("server", Some(tls));
    let lines = format!("{tls}metrics-port {metrics}\nsentinel monitor m 127.0.0.1 {watched} 1");
    let mut sentinel = Server::sentinel(Make::Ours, &lines);
    sentinel.kill();
    let port = format!("port {}\n", sentinel.port());
    assert!(sentinel.read("conf").contains(&port));
    sentinel.edit(|text| text.replace(&port, "port 0\n"));
    sentinel.spawn();
    await_that(
        "the metrics count the primary",
        || matches!(http::get(metrics, "/metrics"), Some((200, text)) if text.contains("redis_sentinel_masters 1")),
    );
}

#[test]
fn the_log_has_the_address_of_a_server_with_invalid_replies() {
    let (listener, address) = fake::listen();
    // A number is no valid reply to PING.
    fake::serve(listener, |words, caller| caller.send(if words[0] == "PING" { ":1\r\n" } else { "+OK\r\n" }));
    let watch = format!("sentinel monitor m {} {} 1", address.ip(), address.port());
    let sentinel = Server::sentinel(Make::Ours, &format!("loglevel verbose\n{watch}"));
    let line = format!("Ignored an invalid reply of {address}: ");
    sentinel.await_log(&line);
}
