//! A non-blocking stream socket: TCP or Unix, plain or encrypted.
//!
//! Code that reads and writes when the socket is ready needn't know which kind it is. `quorate_tls::Stream` describes
//! the differences of an encrypted one. Until the end of the handshake, writes may have to wait for a read. And bytes
//! may have to be sent ([`Socket::advance`]) although nothing is written.

use std::io::{self, IoSlice, Read, Write};
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, OnceLock};

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use quorate_tls::Contexts;
use rustix::net::{RecvFlags, SendFlags};

pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// TLS over TCP. Copies of the descriptor share the TLS session.
    Tls(TcpStream, Arc<quorate_tls::Stream>),
    /// For a session without a connection. It never has input, and takes no output. All share one descriptor.
    Absent(ManuallyDrop<UnixStream>),
}

impl Socket {
    /// # Errors
    /// This is the first one, and the process has no free descriptor.
    pub fn absent() -> io::Result<Socket> {
        static SHARED: OnceLock<UnixDatagram> = OnceLock::new();
        let shared = match SHARED.get() {
            Some(shared) => shared,
            None => {
                let unconnected = UnixDatagram::unbound()?;
                unconnected.set_nonblocking(true)?;
                SHARED.get_or_init(|| unconnected)
            }
        };
        // SAFETY: the descriptor stays open as long as the process runs, and this owner never closes it.
        Ok(Socket::Absent(ManuallyDrop::new(unsafe { UnixStream::from_raw_fd(shared.as_raw_fd()) })))
    }

    /// The socket for the registration with a poll.
    pub fn source(&mut self) -> &mut dyn Source {
        match self {
            Socket::Tcp(stream) | Socket::Tls(stream, _) => stream,
            Socket::Unix(stream) => stream,
            Socket::Absent(stream) => &mut **stream,
        }
    }

    /// The TCP connection; `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Socket::Tcp(stream) | Socket::Tls(stream, _) => Some(stream),
            Socket::Unix(_) | Socket::Absent(_) => None,
        }
    }

    #[inline]
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Socket::Tls(..))
    }

    /// Whether the TLS handshake is not complete yet. Until then, nothing can be written.
    #[inline]
    pub fn is_shaking_hands(&self) -> bool {
        matches!(self, Socket::Tls(_, tls) if !tls.is_established())
    }

    /// Whether a connection that we began is established, including its TLS handshake.
    ///
    /// # Errors
    /// The connection failed.
    pub fn has_connected(&self) -> io::Result<bool> {
        let Some(stream) = self.tcp() else { return Ok(true) };
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        match stream.peer_addr() {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        match self {
            Socket::Tls(stream, tls) => tls.proceed(stream),
            Socket::Tcp(_) | Socket::Unix(_) | Socket::Absent(_) => Ok(true),
        }
    }

    /// Sends encrypted bytes that still wait, as far as the socket takes them.
    ///
    /// # Errors
    /// The connection is broken.
    #[inline]
    pub fn advance(&self) -> io::Result<()> {
        match self {
            Socket::Tls(stream, tls) => tls.advance(stream),
            Socket::Tcp(_) | Socket::Unix(_) | Socket::Absent(_) => Ok(()),
        }
    }

    /// Reads into the spare capacity of `buffer`.
    ///
    /// # Errors
    /// As [`Read::read`].
    #[inline]
    pub fn read_behind(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        if let Socket::Tls(stream, tls) = self {
            return tls.read_behind(stream, buffer);
        }
        Ok(rustix::io::read(self, rustix::buffer::spare_capacity(buffer))?)
    }

    /// Writes several pieces with one call. An encrypted socket takes only the first one.
    ///
    /// # Errors
    /// As [`Write::write`].
    pub fn write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            // A TLS record holds less than most pieces.
            Socket::Tls(stream, tls) => tls.write(stream, pieces.first().map_or(&[], |piece| piece)),
            // `writev` would pass through the file system's checks first.
            Socket::Tcp(_) | Socket::Unix(_) => socket2::SockRef::from(self).send_vectored(pieces),
            Socket::Absent(_) => Ok(0),
        }
    }

    /// Duplicates the descriptor of the connection.
    ///
    /// # Errors
    /// The process has no free descriptor.
    pub fn try_clone(&self) -> io::Result<Socket> {
        let copy = self.as_fd().try_clone_to_owned()?;
        Ok(match self {
            Socket::Tcp(_) => Socket::Tcp(TcpStream::from_std(copy.into())),
            Socket::Unix(_) | Socket::Absent(_) => Socket::Unix(UnixStream::from_std(copy.into())),
            Socket::Tls(_, tls) => Socket::Tls(TcpStream::from_std(copy.into()), Arc::clone(tls)),
        })
    }

    /// Holds written bytes back, or sends them (`TCP_CORK`). [`Socket::shut`] sends held bytes in the same packet as the end
    /// of the connection. Does nothing to a Unix socket.
    pub fn set_corked(&self, is_corked: bool) -> io::Result<()> {
        self.tcp().map_or(Ok(()), |stream| Ok(rustix::net::sockopt::set_tcp_cork(stream, is_corked)?))
    }

    /// Closes both directions at once, because a duplicate of the descriptor may still exist for a moment.
    pub fn shut(&self) {
        self.shut_down(std::net::Shutdown::Both);
    }

    /// Closes our direction. Replies can still be read.
    pub fn end_writing(&self) {
        self.shut_down(std::net::Shutdown::Write);
    }

    fn shut_down(&self, how: std::net::Shutdown) {
        // The other end may have closed it already.
        let _ = match self {
            Socket::Tcp(stream) => stream.shutdown(how),
            Socket::Unix(stream) => stream.shutdown(how),
            Socket::Absent(_) => Ok(()),
            Socket::Tls(stream, tls) => {
                tls.say_goodbye(stream);
                stream.shutdown(how)
            }
        };
    }
}

// These call the system directly. In a process with several threads, the C library's functions are cancellation points.
// This costs two atomic operations per call, and nothing here uses cancellation.

impl Read for &Socket {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Socket::Tls(stream, tls) = self {
            return tls.read(stream, buffer);
        }
        Ok(rustix::net::recv(self, buffer, RecvFlags::empty())?.0)
    }
}

impl Write for &Socket {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Socket::Tls(stream, tls) = self {
            return tls.write(stream, bytes);
        }
        Ok(rustix::net::send(self, bytes, SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl AsFd for Socket {
    #[inline]
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Tcp(stream) | Socket::Tls(stream, _) => stream.as_fd(),
            Socket::Unix(stream) => stream.as_fd(),
            Socket::Absent(stream) => stream.as_fd(),
        }
    }
}

/// Wraps a connection that another process has opened.
///
/// # Errors
/// It must be encrypted, but TLS is not configured or fails.
pub fn incoming(tls: Option<&Contexts>, stream: TcpStream, encrypted: bool) -> io::Result<Socket> {
    if !encrypted {
        return Ok(Socket::Tcp(stream));
    }
    let tls = tls.ok_or_else(unconfigured)?.accept().map_err(io::Error::other)?;
    Ok(Socket::Tls(stream, Arc::new(tls)))
}

/// Wraps a connection that we have opened.
///
/// # Errors
/// It must be encrypted, but TLS is not configured or fails.
pub fn outgoing(tls: Option<&Contexts>, stream: TcpStream, encrypted: bool) -> io::Result<Socket> {
    if !encrypted {
        return Ok(Socket::Tcp(stream));
    }
    let tls = tls.ok_or_else(unconfigured)?.outgoing().connect().map_err(io::Error::other)?;
    Ok(Socket::Tls(stream, Arc::new(tls)))
}

fn unconfigured() -> io::Error {
    io::Error::other("TLS is not configured")
}
