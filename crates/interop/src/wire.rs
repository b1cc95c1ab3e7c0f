//! A connection for tests that care about bytes: those that they send, those that come back, and those that don't.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::{Server, TIMEOUT};

/// # Panics
/// All methods panic if the connection fails, or if bytes that they wait for don't come within 30 s.
#[derive(Debug)]
pub struct Wire(pub TcpStream);

impl Wire {
    pub fn to(address: SocketAddr) -> Wire {
        Wire::over(TcpStream::connect(address).expect("the server accepts connections"))
    }

    pub fn over(stream: TcpStream) -> Wire {
        stream.set_read_timeout(Some(TIMEOUT)).expect("the socket is open");
        Wire(stream)
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).expect("the server takes bytes");
    }

    /// Sends inline requests in one packet, and ends the last line.
    pub fn say(&mut self, lines: &str) {
        self.send(format!("{lines}\r\n"));
    }

    /// Waits for exactly these bytes.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let mut bytes = vec![0; expected.len()];
        let read = self.0.read_exact(&mut bytes);
        let start = |bytes: &[u8]| bytes[..bytes.len().min(200)].escape_ascii().to_string();
        assert!(read.is_ok() && bytes == expected, "{} instead of {}: {read:?}", start(&bytes), start(expected));
    }

    /// [`Wire::say`], and then [`Wire::expect`].
    #[track_caller]
    pub fn ask(&mut self, lines: &str, expected: &str) {
        self.say(lines);
        self.expect(expected);
    }

    /// The bytes up to and with `end`, or up to the end of the connection.
    pub fn until(&mut self, end: &str) -> String {
        self.read_until(|heard| heard.ends_with(end.as_bytes()))
    }

    /// The bytes up to the end of the connection, which must not be a reset.
    pub fn rest(&mut self) -> String {
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes).expect("the connection ends in order");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The same, if the server may close the connection before it has read everything.
    pub fn rest_or_reset(&mut self) -> String {
        self.read_until(|_| false)
    }

    fn read_until(&mut self, is_complete: impl Fn(&[u8]) -> bool) -> String {
        let mut heard = Vec::new();
        let mut byte = [0];
        while !is_complete(&heard) {
            match self.0.read(&mut byte) {
                Ok(1) => heard.push(byte[0]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    panic!("the connection is silent after \"{}\"", heard.escape_ascii())
                }
                _ => break,
            }
        }
        String::from_utf8_lossy(&heard).into_owned()
    }

    /// The first bytes that have arrived, without reading them. `None` if there are none, and the connection is open.
    pub fn arrived(&self) -> Option<String> {
        self.peek().map(|peeked| String::from_utf8_lossy(&peeked.unwrap_or_default()).into_owned())
    }

    /// Whether the server has closed the connection, which must not be a reset.
    pub fn has_ended(&self) -> bool {
        self.peek().is_some_and(|peeked| peeked.expect("the connection ends in order").is_empty())
    }

    fn peek(&self) -> Option<std::io::Result<Vec<u8>>> {
        let mut bytes = [0; 256];
        self.0.set_nonblocking(true).expect("the socket is open");
        let peeked = self.0.peek(&mut bytes).map(|count| bytes[..count].to_vec());
        self.0.set_nonblocking(false).expect("the socket is open");
        Some(peeked).filter(|peeked| !peeked.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    }

    pub fn is_silent(&self) -> bool {
        self.arrived().is_none()
    }

    /// Closes the client's side of the connection.
    pub fn close_side(&self) {
        self.0.shutdown(Shutdown::Write).expect("the socket is open");
    }
}

impl Server {
    pub fn wire(&self) -> Wire {
        Wire::to(self.address())
    }

    /// Connects, and sends inline requests.
    pub fn saying(&self, lines: &str) -> Wire {
        let mut wire = self.wire();
        wire.say(lines);
        wire
    }

    /// Waits until a server with one network thread has run all earlier requests. It serves messages and blocked clients one turn of
    /// its loop later.
    pub fn await_turns(&self) {
        let mut wire = self.wire();
        for _ in 0..3 {
            wire.ask("PING", "+PONG\r\n");
        }
    }
}
