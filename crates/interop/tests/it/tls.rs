//! Tests TLS with redis-cli, with our client, with Redis at either end of a replication link, and with clients that do
//! not speak it.

mod commands;
pub(crate) mod deployments;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use quorate_client::Reply;
use quorate_interop::certificates::Authority;
use quorate_interop::{
    Make, Ran, Server, Talk, Wire, await_data, fake, free_port, is_redis_installed, localhost, shown, skip_unless,
};
use quorate_stdx::Rng;

/// Starts a server with a CA of its own. Returns its TLS port too.
fn start(more: &[&str]) -> (Authority, Server, u16) {
    let authority = Authority::with_both();
    let (server, port) = authority.start(Make::Ours, more).unwrap();
    (authority, server, port)
}

/// Whether the port serves a client with a certificate of this authority.
fn serves(port: u16, authority: &Authority) -> bool {
    // With TLS 1.3, a client finishes the handshake before the server has checked its certificate.
    authority.connect(port).and_then(|mut client| client.call(&["PING"])).is_ok_and(|reply| shown(&reply) == "PONG")
}

#[test]
fn redis_cli_is_served_with_a_certificate_and_refused_without() {
    skip_unless!(is_redis_installed());
    let stranger = Authority::with_both();
    let (authority, _server, port) = start(&[]);
    let cli = |flags: &str, request: &str| {
        Ran::of(Command::new("redis-cli").args(format!("-p {port} {flags} {request}").split(' '))).said()
    };
    let with = authority.flags();
    let without = format!("--tls --cacert {}", authority.path("ca.crt"));
    assert_eq!([cli(&with, "SET key value"), cli(&with, "GET key")], ["OK\n", "value\n"]);
    assert_eq!(cli(&with, "CONFIG SET tls-protocols TLSv1.2 tls-session-caching no"), "OK\n");
    assert_eq!(cli(&with, "GET key"), "value\n");
    assert!(!cli(&without, "GET key").contains("value"));
    assert_eq!(cli(&with, "CONFIG SET tls-auth-clients optional"), "OK\n");
    assert_eq!(cli(&without, "GET key"), "value\n");
    assert!(!cli(&stranger.flags(), "GET key").contains("value"));
}

#[test]
fn large_values_and_many_requests_at_once_go_through_as_they_are() {
    let (authority, server, port) = start(&[]);
    let mut client = authority.connect(port).unwrap();
    let value: Vec<u8> = (0..9_000_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    assert_eq!(client.call(&[b"SET".as_slice(), b"large", &value]).unwrap(), Reply::Simple(b"OK".to_vec()));
    let count = 20_000;
    for number in 0..count {
        client.push(&[b"ECHO".as_slice(), number.to_string().as_bytes()]);
        if number % 5000 == 0 {
            // The value is larger than the socket buffers, and the client does not read yet.
            client.push(&[b"GET".as_slice(), b"large"]);
        }
    }
    client.flush().unwrap();
    for number in 0..count {
        assert_eq!(client.receive().unwrap(), Reply::Bulk(number.to_string().into_bytes()));
        if number % 5000 == 0 {
            assert!(client.receive().unwrap() == Reply::Bulk(value.clone()), "the value must come back unchanged");
        }
    }
    assert_eq!(server.ask("STRLEN large"), "9000000");
}

#[test]
fn a_port_for_tls_alone_can_be_opened_moved_and_closed() {
    let (authority, server, port) = start(&[]);
    let mut client = authority.connect(port).unwrap();
    client.order("CONFIG SET port 0");
    assert!(TcpStream::connect(server.address()).is_err(), "the old port must be closed");
    assert_eq!(client.info("tcp_port"), port.to_string());
    assert_eq!(client.info("listener2"), format!("name=tls,bind=*,bind=-::*,port={port}"));
    let elsewhere = free_port();
    client.order(&format!("CONFIG SET tls-port {elsewhere}"));
    let mut second = authority.connect(elsewhere).unwrap();
    assert_eq!(second.ask("PING"), "PONG");
    assert!(authority.connect(port).is_err());
    second.order(&format!("CONFIG SET tls-port 0 port {}", server.port()));
    assert!(authority.connect(elsewhere).is_err());
    assert_eq!(second.ask("PING"), "PONG", "existing connections must stay open");
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn certificates_are_exchanged_while_the_server_runs_and_bad_ones_are_refused() {
    let next = Authority::with_both();
    let (authority, _server, port) = start(&[]);
    let mut early = authority.connect(port).unwrap();
    assert_eq!(early.ask("PING"), "PONG");
    assert!(!serves(port, &next));
    let refused = "ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to update TLS configuration. \
                   Check server logs.";
    std::fs::write(next.file("broken.crt"), "-----BEGIN CERTIFICATE-----\nAAAA").unwrap();
    for name in ["server.crt", "broken.crt"] {
        assert_eq!(early.ask(&format!("CONFIG SET tls-cert-file {}", next.path(name))), refused);
    }
    assert!(serves(port, &authority), "the old certificates must stay in use");
    // The server gets a copy of the CA's file, so that the test can replace it.
    let [certificate, key, trusted] = ["server.crt", "server.key", "trusted.crt"].map(|name| next.path(name));
    std::fs::copy(next.file("ca.crt"), &trusted).unwrap();
    early.order(&format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key} tls-ca-cert-file {trusted}"));
    assert!(serves(port, &next) && !serves(port, &authority));
    // Setting the same path again must read the file again.
    std::fs::copy(authority.file("ca.crt"), &trusted).unwrap();
    early.order(&format!("CONFIG SET tls-ca-cert-file {trusted}"));
    assert!(!serves(port, &next), "a certificate of another authority must be refused");
    early.order("CONFIG SET tls-auth-clients no");
    assert!(serves(port, &next), "clients must need no certificate any more");
}

#[test]
fn what_is_not_tls_is_turned_away_and_holds_nothing() {
    let (authority, server, port) = start(&[]);
    let mut rng = Rng::new(7);
    for round in 0..200_u64 {
        let mut wire = Wire::to(localhost(port));
        let bytes: Vec<u8> = match round % 4 {
            0 => b"*1\r\n$4\r\nPING\r\n".to_vec(),
            1 => b"GET / HTTP/1.0\r\n\r\n".to_vec(),
            // This header of a record claims more than the allowed length.
            2 => [&[0x16, 3, 1, 0xff, 0xff][..], &[0x41; 4000]].concat(),
            _ => (0..5000).map(|_| (rng.next_u64() >> 56) as u8 | 0x80).collect(),
        };
        // The server may close the connection before it has read everything.
        let _ = wire.0.write_all(&bytes);
        // The connection may end with an alert or with a reset.
        let answer = wire.rest_or_reset();
        assert!(answer.len() < 100, "{round}: {answer:?}");
    }
    // Only the connection that asks is left.
    server.await_info("connected_clients", "1");
    assert!(serves(port, &authority));
}

#[test]
fn who_does_not_get_through_the_handshake_is_let_go_and_keeps_nobody_waiting() {
    let (authority, server, port) = start(&["--tls-handshake-timeout", "1", "--network-threads", "1"]);
    let mut idle = authority.connect(port).unwrap();
    assert_eq!(idle.ask("PING"), "PONG");
    let mut slow: Vec<Wire> = (0..60).map(|_| Wire::to(localhost(port))).collect();
    for wire in slow.iter_mut().skip(30) {
        wire.send([0x16, 3, 1, 0, 200, 1, 0]);
    }
    assert!(serves(port, &authority), "the server must serve other clients meanwhile");
    // The server may send an alert first.
    for wire in &mut slow {
        drop(wire.rest());
    }
    server.await_info("connected_clients", "2");
    assert_eq!(idle.ask("PING"), "PONG", "an idle client must stay connected after its handshake");
}

fn follows(authority: &Authority, (primary, port): &(Server, u16), (replica, own_port): &(Server, u16)) {
    let mut writer = authority.connect(*port).unwrap();
    let value = "v".repeat(3000);
    let mut write = |from: u32| {
        let requests = |number| [format!("SET key:{number} {value}"), format!("RPUSH list:{} {number}", number % 50)];
        writer.fill(4000, (from..from + 2000).flat_map(requests));
    };
    write(0);
    replica.order(&format!("REPLICAOF 127.0.0.1 {port}"));
    write(2000);
    replica.await_link();
    write(4000);
    await_data("the replica has all", || primary.info("master_repl_offset") == replica.info("slave_repl_offset"));
    assert_eq!(replica.connect().must("DEBUG DIGEST"), primary.connect().must("DEBUG DIGEST"));
    assert_eq!(primary.ask("WAIT 1 30000"), "1", "the replica must acknowledge the writes");
    let line = primary.info("slave0");
    assert!(line.contains(&format!("port={own_port}")), "the replica must announce its TLS port: {line}");
}

const FOLLOWS: [&str; 6] =
    ["--tls-replication", "yes", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

#[test]
fn a_replica_of_ours_follows_ours_and_a_real_one_both_ways_over_tls() {
    let authority = Authority::with_both();
    let ours = || authority.start(Make::Ours, &FOLLOWS).unwrap();
    follows(&authority, &ours(), &ours());
    let Some(theirs) = authority.start(Make::Redis, &FOLLOWS) else { return };
    let first = ours();
    follows(&authority, &first, &theirs);
    theirs.0.order("REPLICAOF NO ONE");
    follows(&authority, &theirs, &ours());
}

#[test]
fn a_link_that_is_to_be_encrypted_is_never_plain() {
    let (_authority, replica, _) = start(&FOLLOWS);
    let (primary, address) = fake::listen();
    replica.order(&format!("REPLICAOF 127.0.0.1 {}", address.port()));
    for _ in 0..2 {
        let mut link = Wire::over(primary.accept().unwrap().0);
        let mut first = [0; 6];
        link.0.read_exact(&mut first).unwrap();
        assert_eq!((first[0], first[1], first[5]), (0x16, 3, 1), "the replica must begin with a TLS handshake");
        link.send("+PONG\r\n");
        // The replica may send an alert before it closes the connection.
        link.rest_or_reset();
    }
    assert_eq!(replica.info("master_link_status"), "down");
}

#[test]
fn the_timeout_for_idle_clients_ends_no_handshake() {
    let (authority, server, port) =
        start(&["--timeout", "1", "--tls-handshake-timeout", "600", "--network-threads", "1"]);
    let slow = std::net::TcpStream::connect(localhost(port)).unwrap();
    let mut idle = authority.connect(port).unwrap();
    assert!(idle.receive().is_err());
    assert!(server.ask("CLIENT LIST").contains(&format!(" addr={} ", slow.local_addr().unwrap())));
}

#[test]
fn the_sessions_of_closed_connections_do_not_count_for_eviction() {
    let (authority, server, port) = start(&[]);
    let before = server.figure("mem_not_counted_for_evict");
    for _ in 0..20 {
        authority.connect(port).unwrap().call(&["PING"]).unwrap();
    }
    assert!(server.figure("mem_not_counted_for_evict") > before + 20 * 1000);
}
