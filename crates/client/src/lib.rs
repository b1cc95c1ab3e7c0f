//! A blocking client that sends requests and reads replies. Every wait has a time limit.
//!
//! MIGRATE, the demonstration and the tests use it. It knows RESP, TCP and TLS, but not the meaning of commands. It
//! neither reconnects nor retries. Only a caller that knows how often each request was sent can tell whether a write
//! was lost.

#![forbid(unsafe_code)]

mod login;
pub mod step_down;

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub use login::{ANSWER_TIMEOUT, Handshake, Login};
pub use quorate_resp::Reply;
use quorate_resp::{ReplyReader, encode_request};
use quorate_tls::{Connection, Outgoing};

#[derive(Debug)]
pub struct Client {
    connection: Connection,
    input: ReplyReader,
    output: Vec<u8>,
}

impl Client {
    /// Connects to a server. `limit` applies to the connection attempt, and to each later wait for bytes. A wait that
    /// exceeds it is an error of kind `WouldBlock` or `TimedOut`. The connection can't be used afterwards.
    pub fn connect(address: SocketAddr, limit: Duration) -> io::Result<Client> {
        Client::connect_over(address, None, limit)
    }

    /// Like [`Client::connect`], but encrypted if there is a `context`.
    pub fn connect_over(address: SocketAddr, context: Option<&Outgoing>, limit: Duration) -> io::Result<Client> {
        let stream = TcpStream::connect_timeout(&address, limit)?;
        stream.set_nodelay(true)?;
        Client::over(stream, context, limit)
    }

    /// Like [`Client::connect_over`], for a stream that is connected already.
    pub fn over(stream: TcpStream, context: Option<&Outgoing>, limit: Duration) -> io::Result<Client> {
        let connection = Connection::over(stream, context, limit)?;
        Ok(Client { connection, input: ReplyReader::default(), output: Vec::new() })
    }

    /// Sets the time limit for each wait from now on.
    pub fn set_limit(&mut self, limit: Duration) -> io::Result<()> {
        self.connection.set_timeout(limit)
    }

    /// Adds a request to those that [`Client::flush`] sends.
    pub fn push(&mut self, arguments: &[impl AsRef<[u8]>]) {
        encode_request(&mut self.output, arguments);
    }

    /// The same for requests that are encoded already.
    pub fn push_bytes(&mut self, requests: &[u8]) {
        self.output.extend_from_slice(requests);
    }

    /// Sends the requests that were added with [`Client::push`].
    pub fn flush(&mut self) -> io::Result<()> {
        let sent = self.connection.write_all(&self.output);
        self.output.clear();
        sent
    }

    /// Waits for the next reply or out-of-band message.
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.receive_with_bytes().map(|(reply, _)| reply)
    }

    /// Like [`Client::receive`], and also returns the reply as it was sent.
    pub fn receive_with_bytes(&mut self) -> io::Result<(Reply, &[u8])> {
        self.input.receive(&mut self.connection)
    }

    /// Like [`Client::receive`], but returns `None` if no bytes arrive for `limit`. The connection stays usable.
    pub fn receive_within(&mut self, limit: Duration) -> io::Result<Option<Reply>> {
        loop {
            if let Some((reply, _)) = self.input.take()? {
                return Ok(Some(reply));
            }
            let mut chunk = [0; 4096];
            match self.connection.read_within(&mut chunk, limit)? {
                None => return Ok(None),
                Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Some(read) => self.input.buffer().extend_from_slice(&chunk[..read]),
            }
        }
    }

    pub fn socket(&self) -> &TcpStream {
        self.connection.socket()
    }

    /// The connection, for a protocol of another kind. All replies must have been received.
    pub fn into_connection(self) -> Connection {
        self.connection
    }

    /// Sends a request and waits for its reply.
    pub fn call(&mut self, arguments: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.push(arguments);
        self.flush()?;
        self.receive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;
    use std::net::TcpListener;

    /// A server that sends these pieces to its only client, one after each read, and then closes the connection.
    fn answering(pieces: &'static [&'static [u8]]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for piece in pieces {
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                stream.write_all(piece).unwrap();
            }
        });
        address
    }

    #[test]
    fn replies_come_in_order_however_they_are_cut() {
        let mut client =
            Client::connect(answering(&[b"+OK\r\n:7\r\n$3\r\na", b"bc\r\n"]), Duration::from_secs(10)).unwrap();
        assert_eq!(client.call(&["SET", "k", "v"]).unwrap(), Reply::Simple(b"OK".to_vec()));
        assert_eq!(client.receive().unwrap(), Reply::Int(7));
        assert_eq!(client.call(&["GET", "k"]).unwrap(), Reply::Bulk(b"abc".to_vec()));
        assert_eq!(client.receive().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn silence_and_nonsense_are_errors() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = Client::connect(silent.local_addr().unwrap(), Duration::from_millis(20)).unwrap();
        let kind = client.call(&["PING"]).unwrap_err().kind();
        assert!([io::ErrorKind::WouldBlock, io::ErrorKind::TimedOut].contains(&kind), "{kind}");
        let mut client = Client::connect(answering(&[b"what?"]), Duration::from_secs(10)).unwrap();
        assert_eq!(client.call(&["PING"]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
