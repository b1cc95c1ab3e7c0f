//! Plays a server that says what a test wants, also nonsense. It lasts as long as the process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

/// A snapshot without keys.
pub const EMPTY_SNAPSHOT: &[u8] = b"REDIS0009\xff\0\0\0\0\0\0\0\0";

/// Listens at a free port.
///
/// # Panics
/// If there is none.
pub fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = listener.local_addr().expect("the socket is open");
    (listener, address)
}

/// Calls `on_request` with the words and the connection of each request. Each connection has its own thread.
pub fn serve(listener: TcpListener, on_request: impl Fn(&[String], &mut Caller) + Send + Sync + 'static) {
    let on_request = Arc::new(on_request);
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().map_while(Result::ok).enumerate() {
            let on_request = Arc::clone(&on_request);
            std::thread::spawn(move || {
                let mut input = BufReader::new(&stream);
                let mut caller = Caller { number, stream: &stream };
                while let Some(words) = next_request(&mut input) {
                    on_request(&words, &mut caller);
                }
            });
        }
    });
}

/// Starts a server that answers each request with these bytes.
pub fn saying(bytes: impl AsRef<[u8]> + Send + Sync + 'static) -> SocketAddr {
    let (listener, address) = listen();
    serve(listener, move |_, caller| caller.send(&bytes));
    address
}

/// Starts a primary that answers the handshake of a replica. `on_request` gets PSYNC and REPLCONF ACK.
pub fn primary(on_request: impl Fn(&[String], &mut Caller) + Send + Sync + 'static) -> SocketAddr {
    let (listener, address) = listen();
    serve(listener, move |words, caller| match words[0].to_ascii_uppercase().as_str() {
        "PING" => caller.send("+PONG\r\n"),
        "INFO" => caller.send_bulk(""),
        "PSYNC" => on_request(words, caller),
        "REPLCONF" if words[1] == "ACK" => on_request(words, caller),
        _ => caller.send("+OK\r\n"),
    });
    address
}

/// The connection of a request. The other side may close it at any time, so errors are ignored.
#[derive(Debug)]
pub struct Caller<'s> {
    /// Counts the connections from 0.
    pub number: usize,
    stream: &'s TcpStream,
}

impl Caller<'_> {
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        let _ = self.stream.write_all(bytes.as_ref());
    }

    pub fn send_bulk(&mut self, text: &str) {
        self.send(format!("${}\r\n{text}\r\n", text.len()));
    }

    pub fn close(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Skips empty lines. An inline request is one word. `None` at the end of the connection.
fn next_request(input: &mut BufReader<&TcpStream>) -> Option<Vec<String>> {
    let first = input.lines().map_while(Result::ok).find(|line| !line.is_empty())?;
    let Some(count) = first.strip_prefix('*') else { return Some(vec![first]) };
    let word = |_| {
        let len: usize = input.lines().next()?.ok()?.strip_prefix('$')?.parse().ok()?;
        let mut word = vec![0; len + 2];
        input.read_exact(&mut word).ok()?;
        Some(String::from_utf8_lossy(&word[..len]).into_owned())
    };
    (0..count.parse::<usize>().ok()?).map(word).collect()
}
