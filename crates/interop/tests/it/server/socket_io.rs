//! Tests the shorter ways between sockets and commands: one system call for several clients (`io-uring`), one read for a long
//! request, and long strings that go from the keyspace straight to a socket.

use std::io::Read;

use quorate_client::Reply;
use quorate_interop::{Make, Server, Wire, await_that};

fn server(lines: &str) -> Server {
    Server::configured(Make::Ours, &format!("network-threads 1\nloglevel verbose\nenable-debug-command yes\n{lines}"))
}

/// A connection that the server has accepted.
fn connect(server: &Server) -> Wire {
    let mut wire = server.wire();
    wire.ask("PING", "+PONG\r\n");
    wire
}

/// A text in which a missing or repeated part would show.
fn text(seed: usize, len: usize) -> Vec<u8> {
    let period = Vec::from_iter((0..26 * 251).map(|at| b'a' + ((seed + at + at / 251) % 26) as u8));
    period.repeat(len.div_ceil(period.len()))[..len].to_vec()
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    words.iter().fold(format!("*{}\r\n", words.len()).into_bytes(), |bytes, word| [bytes, bulk(word)].concat())
}

fn set(server: &Server, value: &[u8]) {
    assert_eq!(server.connect().call(&[b"SET", &b"key"[..], value]).unwrap(), Reply::Simple(b"OK".to_vec()));
}

const GET: &[u8] = b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";

/// A server whose key has a text of this length, the text, and a connection.
fn holding(len: usize, lines: &str) -> (Server, Vec<u8>, Wire) {
    let server = server(lines);
    let reader = connect(&server);
    set(&server, &text(0, len));
    (server, text(0, len), reader)
}

#[test]
fn clients_that_send_at_the_same_time_get_their_own_replies() {
    for uses_ring in [true, false] {
        let server = server(if uses_ring { "" } else { "io-uring no" });
        // One of the middle requests fills exactly the room that the ring has for a client. The replies need two batches.
        let lengths = (0..60).chain(15_970..15_990).chain([20_000, 40_000]);
        let mut clients: Vec<_> = lengths.map(|len| (connect(&server), text(len, len))).collect();
        server.signal("-STOP");
        for (stream, text) in &mut clients {
            stream.send(request(&[b"ECHO", text]));
            if text.len().is_multiple_of(3) {
                stream.close_side();
            }
        }
        server.signal("-CONT");
        for (stream, text) in &mut clients {
            stream.expect(bulk(text));
            assert!(!text.len().is_multiple_of(3) || stream.rest().is_empty(), "the server closes its side");
        }
        assert!(server.figure("total_net_output_bytes") > clients.iter().map(|client| client.1.len() as u64).sum());
        if server.log().contains("Can't use io_uring") {
            println!("SKIPPED io_uring: this machine doesn't allow it");
        } else {
            assert_eq!(server.figure("io_uring_batches") > 0, uses_ring);
        }
    }
}

#[test]
fn a_long_request_takes_one_read_if_the_one_before_was_long() {
    let server = server("");
    let mut clients = [connect(&server), connect(&server)];
    let mut reads_for = |len: usize| {
        let before = server.figure("total_reads_processed");
        server.signal("-STOP");
        for stream in &mut clients {
            stream.send(request(&[b"ECHO", &text(0, len)]));
        }
        server.signal("-CONT");
        for stream in &mut clients {
            stream.expect(bulk(&text(0, len)));
        }
        server.figure("total_reads_processed") - before
    };
    let [short, _, long, short_again] = [10, 20_000, 20_000, 10].map(&mut reads_for);
    assert_eq!([long, short_again], [short; 2]);
}

#[test]
fn a_long_string_keeps_its_place_among_the_replies_and_its_content() {
    // The first is never lent. A socket takes the second at once, and only the beginning of the third.
    for len in [16_000, 50_000, 20_000_000] {
        let (server, value, mut reader) = holding(len, "");
        let before = server.figure("total_net_output_bytes");
        reader.send([GET, b"PING\r\n", GET, &request(&[b"INCR", len.to_string().as_bytes()])].concat());
        await_that("the requests have run", || server.call(&["EXISTS", &len.to_string()]) == Some(Reply::Int(1)));
        set(&server, &text(1, len));
        reader.expect([&bulk(&value)[..], b"+PONG\r\n", &bulk(&value), b":1\r\n"].concat());
        assert!(server.figure("total_net_output_bytes") > before + 2 * len as u64);
    }
}

#[test]
fn readers_of_one_turn_get_a_long_string_as_it_was_and_need_no_buffer_for_it() {
    for (lines, len) in [("", 40_000), ("io-uring no", 40_000), ("", 9_000_000), ("io-uring no", 9_000_000)] {
        let (server, value, _) = holding(len, lines);
        let mut clients = [(); 4].map(|()| connect(&server));
        let change = [GET, &request(&[b"SETRANGE", b"key", b"0", b"!"]), GET].concat();
        server.signal("-STOP");
        for (stream, requests) in clients.iter_mut().zip([GET, GET, GET, &change]) {
            stream.send(requests);
        }
        clients[1].close_side();
        server.signal("-CONT");
        let changed = bulk(&[b"!", &value[1..]].concat());
        clients[3].expect([&bulk(&value)[..], format!(":{len}\r\n").as_bytes(), &changed].concat());
        for stream in &mut clients[..3] {
            // The server may have read it after the change.
            let mut reply = vec![0; changed.len()];
            stream.0.read_exact(&mut reply).unwrap();
            assert!(reply == bulk(&value) || reply == changed, "{lines:?}, {len} bytes");
        }
        // A buffer of up to 64 KiB would have stayed.
        let list = server.ask("CLIENT LIST");
        let buffers = list.split(' ').filter_map(|field| field.strip_prefix("rbs=")?.parse::<usize>().ok());
        assert!(len > 64 << 10 || buffers.max().unwrap() < 1000, "{list}");
    }
}

#[test]
fn a_long_string_is_whole_when_a_script_becomes_busy_in_its_turn() {
    let (server, value, mut reader) = holding(40_000, "busy-reply-threshold 1");
    let mut scripter = connect(&server);
    server.signal("-STOP");
    reader.send(GET);
    scripter.send(request(&[b"EVAL", b"while true do end", b"0"]));
    server.signal("-CONT");
    reader.expect(bulk(&value));
    reader.send(GET);
    reader.expect(b"-BUSY");
}

#[test]
fn earlier_replies_go_on_flowing_while_a_script_is_busy() {
    let (server, value, mut scripter) = holding(20_000_000, "busy-reply-threshold 1");
    let mut readers = [(); 3].map(|()| connect(&server));
    for (reader, behind) in readers.iter_mut().zip(["", "BLPOP none 0\r\n", "QUIT\r\n"]) {
        reader.send([GET, behind.as_bytes()].concat());
        reader.0.peek(&mut [0]).unwrap();
    }
    scripter.send(request(&[b"EVAL", b"while true do end", b"0"]));
    await_that("the script is busy", || matches!(server.call(&["GET", "other"]), Some(Reply::Error(_))));
    for reader in &mut readers {
        reader.expect(bulk(&value));
    }
}

#[test]
fn a_long_string_comes_before_the_stream_of_a_new_replica() {
    let (_server, value, mut reader) = holding(40_000, "");
    reader.send([GET, b"PSYNC ? -1\r\n"].concat());
    reader.expect(bulk(&value));
}

#[test]
fn a_long_string_above_the_limit_of_the_output_closes_its_client() {
    let (_server, _, mut reader) = holding(40_000, "client-output-buffer-limit normal 30000 0 0");
    reader.send(GET);
    assert_eq!(reader.rest(), "");
}

#[test]
fn a_long_string_is_in_the_append_only_file_before_a_client_sees_it() {
    let (server, value, mut reader) = holding(20_000, "appendonly yes");
    let mut writer = connect(&server);
    assert!(server.call(&["DEBUG", "AOF-FLUSH-SLEEP", "300000"]).is_some());
    // Both requests run in one turn.
    server.signal("-STOP");
    writer.send(request(&[b"APPEND", b"key", b"the new end"]));
    reader.send(GET);
    server.signal("-CONT");
    reader.expect(bulk(&[&value[..], b"the new end"].concat()));
    let files = std::fs::read_dir(server.file().with_file_name("appendonlydir")).unwrap();
    let has_it = |file: std::fs::DirEntry| std::fs::read(file.path()).unwrap().ends_with(b"the new end\r\n");
    assert!(files.flatten().any(has_it));
}
