//! A non-blocking connection to a peer, with the output that the socket has not taken yet.

use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;

use mio::{Interest, Registry, Token};

use crate::os::socket::Socket;

/// Closing the socket also removes it from its poll.
pub struct Link {
    pub socket: Socket,
    /// Whether the connection is established.
    pub is_open: bool,
    /// Callers append to it. Bytes before `sent` are written.
    pub output: Vec<u8>,
    sent: usize,
}

impl Link {
    /// Registers a socket with a poll. It is open at once if a peer has connected to us.
    pub fn new(mut socket: Socket, is_open: bool, registry: &Registry, token: Token) -> io::Result<Link> {
        // Without this, a heartbeat could wait to be sent with the next one.
        let _ = socket.tcp().map(|stream| stream.set_nodelay(true));
        registry.register(socket.source(), token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Link { socket, is_open, output: Vec::new(), sent: 0 })
    }

    /// Checks a connection that is being made. Returns our own address if it has just been established.
    pub fn try_open(&mut self) -> io::Result<Option<SocketAddr>> {
        if self.is_open || !self.socket.has_connected()? {
            return Ok(None);
        }
        self.is_open = true;
        self.socket.tcp().ok_or(ErrorKind::Unsupported)?.local_addr().map(Some)
    }

    /// Number of bytes that wait for the socket.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Writes as much as the socket takes.
    pub fn flush(&mut self) -> io::Result<()> {
        if !self.is_open {
            return Ok(());
        }
        self.socket.advance()?;
        while self.unsent() > 0 {
            match (&self.socket).write(&self.output[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.sent = 0;
        Ok(())
    }
}
