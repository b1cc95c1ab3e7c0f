//! Blocking connections, for threads that have no other work.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};

use crate::{Outgoing, Stream};

/// A plain or encrypted connection with blocking reads and writes.
pub struct Connection {
    /// With TLS it doesn't block, and this type waits for it.
    socket: TcpStream,
    tls: Option<Box<Stream>>,
    timeout: Duration,
}

impl Connection {
    /// Uses a connected socket: encrypted after a handshake if there is a `context`, otherwise plain. No wait takes
    /// longer than `timeout`.
    ///
    /// # Errors
    /// If the handshake fails or takes too long.
    pub fn over(socket: TcpStream, context: Option<&Outgoing>, timeout: Duration) -> io::Result<Connection> {
        if let Some(context) = context {
            return Connection::encrypted(socket, context.connect().map_err(io::Error::other)?, timeout);
        }
        let mut connection = Connection { socket, tls: None, timeout };
        connection.set_timeout(timeout)?;
        Ok(connection)
    }

    /// Performs the handshake of either end. No wait takes longer than `timeout`.
    ///
    /// # Errors
    /// If the handshake fails or takes too long.
    pub fn encrypted(socket: TcpStream, tls: Stream, timeout: Duration) -> io::Result<Connection> {
        socket.set_nonblocking(true)?;
        tls.shake_hands(&socket, timeout)?;
        Ok(Connection { socket, tls: Some(Box::new(tls)), timeout })
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Limits each further wait to `timeout`.
    ///
    /// # Errors
    /// If `timeout` is zero and the connection is plain.
    pub fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        if self.tls.is_none() {
            self.socket.set_read_timeout(Some(timeout))?;
            self.socket.set_write_timeout(Some(timeout))?;
        }
        self.timeout = timeout;
        Ok(())
    }

    /// Reads the bytes that are there or arrive within `timeout`; `None` if there are none.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn read_within(&mut self, buffer: &mut [u8], timeout: Duration) -> io::Result<Option<usize>> {
        if self.tls.is_some()
            && let Some(count) = self.read_present(buffer)?
        {
            return Ok(Some(count));
        }
        if self.is_ready(PollFlags::IN, timeout) == Ok(true) { self.read_present(buffer) } else { Ok(None) }
    }

    /// With TLS, the bytes that have arrived need not contain data for the caller.
    fn read_present(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let read = match &self.tls {
            None => self.socket.read(buffer),
            Some(tls) => tls.read(&self.socket, buffer),
        };
        match read {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            other => other.map(Some),
        }
    }

    fn is_ready(&self, wanted: PollFlags, within: Duration) -> rustix::io::Result<bool> {
        let timeout = Timespec::try_from(within).ok();
        Ok(rustix::event::poll(&mut [PollFd::new(&self.socket, wanted)], timeout.as_ref())? > 0)
    }

    /// Repeats an attempt that would block whenever the socket is ready.
    fn until_done(&self, wanted: PollFlags, mut attempt: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
        loop {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                other => return other,
            }
            match self.is_ready(wanted, self.timeout) {
                Ok(false) => return Err(ErrorKind::TimedOut.into()),
                Ok(true) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.read(buffer),
            Some(tls) => self.until_done(PollFlags::IN, || tls.read(&self.socket, buffer)),
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.write(bytes),
            Some(tls) => self.until_done(PollFlags::OUT, || tls.write(&self.socket, bytes)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(tls) = &self.tls {
            tls.say_goodbye(&self.socket);
        }
    }
}
