//! An asynchronous connection with or without TLS. All its waits are cancel-safe: no received byte is lost.

use std::io::{self, ErrorKind};

use quorate_tls::{Outgoing, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpStream, UnixStream};

/// The free space of the buffer before a read, in bytes.
const ROOM: usize = 16 << 10;

pub(crate) enum MaybeTlsStream {
    Plain(TcpStream),
    Encrypted(TcpStream, Box<Stream>),
    /// One end of a socket pair within this process.
    Local(UnixStream),
}

impl MaybeTlsStream {
    /// Takes over a connected socket. With a context it performs a TLS handshake first.
    pub(crate) async fn over(socket: TcpStream, context: Option<&Outgoing>) -> io::Result<MaybeTlsStream> {
        let Some(context) = context else { return Ok(MaybeTlsStream::Plain(socket)) };
        let tls = Box::new(context.connect().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?);
        let proceed = || if tls.proceed(&socket)? { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) };
        until_done(&socket, Interest::READABLE, proceed).await?;
        Ok(MaybeTlsStream::Encrypted(socket, tls))
    }

    /// Appends available bytes to `input`, and waits if there are none. Returns their number; 0 at the end of the stream.
    pub(crate) async fn read(&mut self, input: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            MaybeTlsStream::Plain(socket) => socket.read_buf(input).await,
            MaybeTlsStream::Local(socket) => socket.read_buf(input).await,
            MaybeTlsStream::Encrypted(socket, tls) => {
                input.reserve(ROOM);
                until_done(socket, Interest::READABLE, || tls.read_behind(&*socket, input)).await
            }
        }
    }

    pub(crate) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        match self {
            MaybeTlsStream::Plain(socket) => socket.write_all(bytes).await,
            MaybeTlsStream::Local(socket) => socket.write_all(bytes).await,
            MaybeTlsStream::Encrypted(socket, tls) => {
                while !bytes.is_empty() {
                    let count = until_done(socket, Interest::WRITABLE, || tls.write(&*socket, bytes)).await?;
                    bytes = &bytes[count..];
                }
                Ok(())
            }
        }
    }
}

/// Tries at once, because the TLS stream may already hold what is needed. Then it tries whenever the socket is ready.
async fn until_done<R>(
    socket: &TcpStream,
    interest: Interest,
    mut attempt: impl FnMut() -> io::Result<R>,
) -> io::Result<R> {
    match attempt() {
        Err(error) if error.kind() == ErrorKind::WouldBlock => socket.async_io(interest, attempt).await,
        other => other,
    }
}
