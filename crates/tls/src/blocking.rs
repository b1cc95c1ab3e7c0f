//! Blocking connections, for threads that have no other work: encrypted ones, and those that may be plain.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};

use crate::{Outgoing, Stream};

/// An encrypted connection with blocking reads and writes.
pub struct Blocking {
    socket: TcpStream,
    stream: Stream,
    timeout: Option<Duration>,
}

impl Blocking {
    /// Performs the handshake over a connected socket. No wait takes longer than `timeout`; `None` is no limit.
    ///
    /// # Errors
    /// If the handshake fails or takes too long.
    pub fn connect(context: &Outgoing, socket: TcpStream, timeout: Option<Duration>) -> io::Result<Blocking> {
        Blocking::over(context.connect().map_err(io::Error::other)?, socket, timeout)
    }

    /// As [`Blocking::connect`], over a stream that exists already.
    ///
    /// # Errors
    /// As [`Blocking::connect`].
    pub fn over(stream: Stream, socket: TcpStream, timeout: Option<Duration>) -> io::Result<Blocking> {
        socket.set_nonblocking(true)?;
        stream.shake_hands(&socket, timeout.unwrap_or(Duration::MAX))?;
        Ok(Blocking { socket, stream, timeout })
    }

    /// Limits each further wait to `timeout`; `None` is no limit.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) {
        self.timeout = timeout;
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    fn wait(&self, wanted: PollFlags) -> io::Result<()> {
        let timeout = self.timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match rustix::event::poll(&mut [PollFd::new(&self.socket, wanted)], timeout.as_ref()) {
            Ok(0) => Err(ErrorKind::TimedOut.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// A plain or encrypted connection with blocking reads and writes.
pub enum Connection {
    Plain(TcpStream),
    Encrypted(Box<Blocking>),
}

impl Connection {
    /// Uses a connected socket: encrypted after a handshake if there is a `context`, otherwise plain. No wait takes
    /// longer than `timeout`.
    ///
    /// # Errors
    /// If the handshake fails or takes too long.
    pub fn over(socket: TcpStream, context: Option<&Outgoing>, timeout: Duration) -> io::Result<Connection> {
        let mut connection = match context {
            None => Connection::Plain(socket),
            Some(context) => Connection::Encrypted(Box::new(Blocking::connect(context, socket, Some(timeout))?)),
        };
        connection.set_timeout(timeout)?;
        Ok(connection)
    }

    /// Limits each further wait to `timeout`.
    ///
    /// # Errors
    /// If `timeout` is zero and the connection is plain.
    pub fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        match self {
            Connection::Plain(socket) => {
                socket.set_read_timeout(Some(timeout))?;
                socket.set_write_timeout(Some(timeout))
            }
            Connection::Encrypted(blocking) => {
                blocking.set_timeout(Some(timeout));
                Ok(())
            }
        }
    }

    /// Reads the bytes that are there or arrive within `timeout`; `None` if there are none.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn read_within(&mut self, buffer: &mut [u8], timeout: Duration) -> io::Result<Option<usize>> {
        let timeout = Timespec::try_from(timeout).ok();
        if let Connection::Encrypted(blocking) = self {
            match blocking.stream.read(&blocking.socket, buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                other => return other.map(Some),
            }
        }
        let ready = rustix::event::poll(&mut [PollFd::new(self.socket(), PollFlags::IN)], timeout.as_ref());
        if !ready.is_ok_and(|ready| ready > 0) {
            return Ok(None);
        }
        let read = match self {
            Connection::Plain(socket) => socket.read(buffer),
            // The bytes that have arrived need not contain data for the caller.
            Connection::Encrypted(blocking) => blocking.stream.read(&blocking.socket, buffer),
        };
        match read {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            other => other.map(Some),
        }
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Connection::Plain(socket) => socket,
            Connection::Encrypted(blocking) => &blocking.socket,
        }
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(socket) => socket.read(buffer),
            Connection::Encrypted(blocking) => blocking.read(buffer),
        }
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Connection::Plain(socket) => socket.write(bytes),
            Connection::Encrypted(blocking) => blocking.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket().fmt(f)
    }
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(&self.socket, buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait(PollFlags::IN)?,
                other => return other,
            }
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.stream.write(&self.socket, bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait(PollFlags::OUT)?,
                other => return other,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        self.stream.say_goodbye(&self.socket);
    }
}
