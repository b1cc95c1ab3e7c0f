//! Tests the shorter ways between sockets and commands: one system call for several clients (`io-uring`), one read for a long
//! request, and long strings that go from the keyspace straight to a socket.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, TIMEOUT, await_that};

fn server(lines: &str) -> Server {
    Server::configured(Make::Ours, &format!("network-threads 1\nloglevel verbose\nenable-debug-command yes\n{lines}"))
}

/// A connection that the server has accepted.
fn connect(server: &Server) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"PING\r\n").unwrap();
    expect(&mut stream, b"+PONG\r\n");
    stream
}

fn expect(stream: &mut TcpStream, expected: &[u8]) {
    let mut bytes = vec![0; expected.len()];
    stream.read_exact(&mut bytes).unwrap();
    let wrong = bytes.iter().zip(expected).position(|(got, wanted)| got != wanted);
    assert_eq!(wrong, None, "of {} bytes", expected.len());
}

/// A text in which a missing or repeated part would show.
fn text(seed: usize, len: usize) -> Vec<u8> {
    (0..len).map(|at| b'a' + ((seed + at + at / 251) % 26) as u8).collect()
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    [format!("*{}\r\n", words.len()).into_bytes()]
        .into_iter()
        .chain(words.iter().map(|word| bulk(word)))
        .flatten()
        .collect()
}

fn set(server: &Server, value: &[u8]) {
    let mut client = Client::connect(server.address(), TIMEOUT).unwrap();
    assert_eq!(client.call(&[b"SET", &b"key"[..], value]).unwrap(), Reply::Simple(b"OK".to_vec()));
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
            stream.write_all(&request(&[b"ECHO", text])).unwrap();
            if text.len().is_multiple_of(3) {
                stream.shutdown(Shutdown::Write).unwrap();
            }
        }
        server.signal("-CONT");
        for (stream, text) in &mut clients {
            expect(stream, &bulk(text));
            assert!(!text.len().is_multiple_of(3) || stream.read(&mut [0]).unwrap() == 0, "the server closes its side");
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
        clients.iter_mut().for_each(|stream| stream.write_all(&request(&[b"ECHO", &text(0, len)])).unwrap());
        server.signal("-CONT");
        clients.iter_mut().for_each(|stream| expect(stream, &bulk(&text(0, len))));
        server.figure("total_reads_processed") - before
    };
    let [short, _, long, short_again] = [10, 20_000, 20_000, 10].map(&mut reads_for);
    assert_eq!([long, short_again], [short; 2]);
}

#[test]
fn a_long_string_keeps_its_place_among_the_replies_and_its_content() {
    let server = server("");
    // The first is never lent. A socket takes the second at once, and only the beginning of the third.
    for len in [16_000, 50_000, 20_000_000] {
        let (value, mut reader) = (text(0, len), connect(&server));
        set(&server, &value);
        let before = server.figure("total_net_output_bytes");
        let get = request(&[b"GET", b"key"]);
        reader
            .write_all(&[&get[..], b"PING\r\n", &get, &request(&[b"INCR", len.to_string().as_bytes()])].concat())
            .unwrap();
        await_that("the requests have run", || server.call(&["EXISTS", &len.to_string()]) == Some(Reply::Int(1)));
        set(&server, &text(1, len));
        expect(&mut reader, &[&bulk(&value)[..], b"+PONG\r\n", &bulk(&value), b":1\r\n"].concat());
        assert!(server.figure("total_net_output_bytes") > before + 2 * len as u64);
    }
}

#[test]
fn readers_of_one_turn_get_a_long_string_as_it_was_and_need_no_buffer_for_it() {
    for (lines, len) in [("", 40_000), ("io-uring no", 40_000), ("", 9_000_000), ("io-uring no", 9_000_000)] {
        let (server, value, get) = (server(lines), text(0, len), request(&[b"GET", b"key"]));
        let mut clients = [(); 4].map(|()| connect(&server));
        set(&server, &value);
        let change = [get.clone(), request(&[b"SETRANGE", b"key", b"0", b"!"]), get.clone()].concat();
        server.signal("-STOP");
        for (stream, requests) in clients.iter_mut().zip([&get, &get, &get, &change]) {
            stream.write_all(requests).unwrap();
        }
        clients[1].shutdown(Shutdown::Write).unwrap();
        server.signal("-CONT");
        let changed = bulk(&[b"!", &value[1..]].concat());
        expect(&mut clients[3], &[&bulk(&value)[..], format!(":{len}\r\n").as_bytes(), &changed].concat());
        for stream in &mut clients[..3] {
            // The server may have read it after the change.
            let mut reply = vec![0; changed.len()];
            stream.read_exact(&mut reply).unwrap();
            assert!(reply == bulk(&value) || reply == changed, "{lines:?}, {len} bytes");
        }
        // A buffer of up to 64 KiB would have stayed.
        let Some(Reply::Bulk(list)) = server.call(&["CLIENT", "LIST"]) else { panic!("CLIENT LIST has a text") };
        let list = String::from_utf8(list).unwrap();
        let buffers = list.split(' ').filter_map(|field| field.strip_prefix("rbs=")?.parse::<usize>().ok());
        assert!(len > 64 << 10 || buffers.max().unwrap() < 1000, "{list}");
    }
}

#[test]
fn a_long_string_is_whole_when_a_script_becomes_busy_in_its_turn() {
    let server = server("busy-reply-threshold 1");
    let (value, [mut reader, mut scripter]) = (text(0, 40_000), [(); 2].map(|()| connect(&server)));
    set(&server, &value);
    server.signal("-STOP");
    reader.write_all(&request(&[b"GET", b"key"])).unwrap();
    scripter.write_all(&request(&[b"EVAL", b"while true do end", b"0"])).unwrap();
    server.signal("-CONT");
    expect(&mut reader, &bulk(&value));
    reader.write_all(&request(&[b"GET", b"key"])).unwrap();
    expect(&mut reader, b"-BUSY");
}

#[test]
fn earlier_replies_go_on_flowing_while_a_script_is_busy() {
    let server = server("busy-reply-threshold 1");
    let (value, [mut scripter, mut readers @ ..]) = (text(0, 20_000_000), [(); 4].map(|()| connect(&server)));
    set(&server, &value);
    for (reader, behind) in readers.iter_mut().zip(["", "BLPOP none 0\r\n", "QUIT\r\n"]) {
        reader.write_all(&[&request(&[b"GET", b"key"]), behind.as_bytes()].concat()).unwrap();
        reader.peek(&mut [0]).unwrap();
    }
    scripter.write_all(&request(&[b"EVAL", b"while true do end", b"0"])).unwrap();
    await_that("the script is busy", || matches!(server.call(&["GET", "other"]), Some(Reply::Error(_))));
    readers.iter_mut().for_each(|reader| expect(reader, &bulk(&value)));
}

#[test]
fn a_long_string_comes_before_the_stream_of_a_new_replica() {
    let server = server("");
    let (value, mut reader) = (text(0, 40_000), connect(&server));
    set(&server, &value);
    reader.write_all(&[&request(&[b"GET", b"key"])[..], b"PSYNC ? -1\r\n"].concat()).unwrap();
    expect(&mut reader, &bulk(&value));
}

#[test]
fn a_long_string_above_the_limit_of_the_output_closes_its_client() {
    let server = server("client-output-buffer-limit normal 30000 0 0");
    let mut reader = connect(&server);
    set(&server, &text(0, 40_000));
    reader.write_all(&request(&[b"GET", b"key"])).unwrap();
    assert_eq!(reader.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_long_string_is_in_the_append_only_file_before_a_client_sees_it() {
    let server = server("appendonly yes");
    let (value, mut reader) = (text(0, 20_000), connect(&server));
    set(&server, &value);
    let mut writer = connect(&server);
    assert!(server.call(&["DEBUG", "AOF-FLUSH-SLEEP", "300000"]).is_some());
    // Both requests run in one turn.
    server.signal("-STOP");
    writer.write_all(&request(&[b"APPEND", b"key", b"the new end"])).unwrap();
    reader.write_all(&request(&[b"GET", b"key"])).unwrap();
    server.signal("-CONT");
    expect(&mut reader, &bulk(&[&value[..], b"the new end"].concat()));
    let files = std::fs::read_dir(server.file().with_file_name("appendonlydir")).unwrap();
    let has_it = |file: std::fs::DirEntry| std::fs::read(file.path()).unwrap().ends_with(b"the new end\r\n");
    assert!(files.flatten().any(has_it));
}
