//! Limits for clients that have not authenticated.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::server::{Server, run};

/// A server with a password, and a connection that does not send it.
fn stranger() -> (Server, TcpStream) {
    let server = Server::start(&[]);
    run(&mut server.connect(), &["CONFIG", "SET", "requirepass", "secret"]);
    let stranger = server.connect_plainly();
    (server, stranger)
}

#[test]
fn a_client_that_does_not_log_in_gets_few_refusals_at_once() {
    let (_server, mut stranger) = stranger();
    // Enough requests to arrive together, but fewer than the sockets hold.
    let asked = 20_000;
    // After the server has closed the connection, the write fails.
    let _ = stranger.write_all(&b"PING\r\n".repeat(asked));
    let mut refusals = Vec::new();
    let _ = stranger.read_to_end(&mut refusals);

    let refused = refusals.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"-NOAUTH")).count();
    assert!(refused < asked / 2, "{refused} of {asked} requests were refused one by one");
}

#[test]
fn a_client_that_never_logs_in_is_not_refused_for_ever() {
    const REFUSAL: &[u8] = b"-NOAUTH Authentication required.\r\n";
    const AT_ONCE: usize = 100;
    let (_server, mut stranger) = stranger();
    let mut replies = vec![0; AT_ONCE * REFUSAL.len()];
    // The client reads the refusals and continues anyway.
    let rounds_max = 10_000;
    let rounds = (0..rounds_max).take_while(|_| {
        stranger.write_all(&b"PING\r\n".repeat(AT_ONCE)).is_ok() && stranger.read_exact(&mut replies).is_ok()
    });
    let rounds = rounds.count();
    assert!((1000..rounds_max).contains(&rounds), "refused {rounds} times a hundred requests");
}
