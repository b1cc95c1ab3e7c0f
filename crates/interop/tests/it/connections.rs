//! Tests the end of connections, the greeting, and the eviction of clients.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::{Server, TIMEOUT, Talk, assert_in_time};

#[test]
fn an_end_right_behind_the_last_request_is_noticed_at_once() {
    let server = Server::start(&["--network-threads", "1"]);
    for _ in 0..50 {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(b"PING\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).expect("the server answers and closes its side too");
        assert_eq!(answer, b"+PONG\r\n");
    }
}

#[test]
fn a_greeting_names_the_zone_if_there_is_one() {
    let server = Server::start(&["--availability-zone", "eu-1b"]);
    let mut client = Client::connect(server.address(), TIMEOUT).unwrap();
    let mut greeting = || match client.call(&["HELLO"]) {
        Ok(Reply::Array(items)) => items,
        other => panic!("the reply to HELLO must be an array, not {other:?}"),
    };
    let with_zone = greeting();
    assert_eq!(with_zone[14..], [Reply::Bulk(b"availability_zone".into()), Reply::Bulk(b"eu-1b".into())]);
    Client::connect(server.address(), TIMEOUT).unwrap().call(&["CONFIG", "SET", "availability-zone", ""]).unwrap();
    assert_eq!(greeting().len(), 14);
}

#[test]
fn the_largest_clients_go_when_all_hold_too_much_and_no_others() {
    let server = Server::start(&["--network-threads", "4", "--maxmemory-clients", "10mb"]);
    let mut observer = Client::connect(server.address(), TIMEOUT).unwrap();
    observer.call(&["CLIENT", "NO-EVICT", "ON"]).unwrap();
    // The server has to hold an incomplete request, so each of these clients takes that much memory.
    let begin = |megabytes: usize| {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let len = megabytes << 20;
        stream.write_all(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", len + 1).as_bytes()).unwrap();
        stream.write_all(&vec![b'x'; len]).unwrap();
        stream
    };
    let held = |observer: &mut Client, megabytes: u64| {
        let deadline = Instant::now() + TIMEOUT;
        while observer.figure("mem_clients_normal") < megabytes << 20 {
            assert_in_time!(Instant::now() < deadline, "the server does not read what was sent");
        }
    };
    let mut small: Vec<TcpStream> = (0..4).map(|_| begin(1)).collect();
    held(&mut observer, 4);
    let mut large = begin(3);
    held(&mut observer, 7);
    assert_eq!(observer.figure("evicted_clients"), 0);
    small.push(begin(2));
    let mut byte = [0];
    assert!(matches!(large.read(&mut byte), Ok(0) | Err(_)), "the server must close the largest one");
    assert_eq!(observer.figure("evicted_clients"), 1);
    assert_eq!(observer.figure("evicted_keys"), 0);
    for mut stream in small {
        stream.write_all(b"x\r\n").unwrap();
        stream.read_exact(&mut byte).expect("the others are still served");
        assert_eq!(byte, *b"$");
    }
}
