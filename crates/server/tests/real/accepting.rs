//! New connections at a server with one network thread, which accepts them itself while it is idle.

use std::io::Read;

use quorate_client::Client;

use crate::server::{Server, run, send};

#[test]
fn all_connections_of_a_burst_are_served_also_after_the_listener_was_replaced() {
    let server = Server::start(&["--network-threads", "1", "--bind", "127.0.0.1"]);
    for addresses in ["127.0.0.1 127.0.0.2", "127.0.0.1"] {
        let mut clients: Vec<Client> = (0..200).map(|_| server.connect()).collect();
        clients.iter_mut().rev().for_each(|client| assert_eq!(run(client, &["PING"]), "PONG"));
        assert_eq!(run(&mut clients[0], &["CONFIG", "SET", "bind", addresses]), "OK");
    }
    assert_eq!(run(&mut server.connect(), &["PING"]), "PONG");
}

#[test]
fn a_connection_is_refused_while_the_thread_is_stuck_in_a_command() {
    let server = Server::start(&["--network-threads", "1", "--enable-debug-command", "yes"]);
    let mut sleeper = server.connect();
    assert_eq!(run(&mut sleeper, &["CONFIG", "SET", "maxclients", "1"]), "OK");
    send(&mut sleeper, &["DEBUG", "SLEEP", "1000"]);
    // The thread may accept the first ones before it has read the command.
    for _ in 0..100 {
        let mut refusal = String::new();
        server.connect_plainly().read_to_string(&mut refusal).expect("the server closes the connection");
        assert_eq!(refusal, "-ERR max number of clients reached\r\n");
    }
}
