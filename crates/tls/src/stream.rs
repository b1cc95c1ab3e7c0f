//! One encrypted connection over a non-blocking socket.
//!
//! **Theory.** A [`Stream`] behaves towards its caller as the socket does. So code that reads and writes plain sockets
//! by readiness need not know of it:
//!
//! - A read that returns fewer bytes than there was room for has emptied the socket: further bytes raise a new event.
//! - Bytes that a write has accepted are with the kernel, encrypted. If the socket takes only part of a record, the
//!   stream keeps the rest, and the write returns `WouldBlock`. The caller repeats it with the same bytes in front.
//!   When the record has gone, the repeated write counts them as written. So no other module has to remember that bytes
//!   are pending.
//!
//! Two things are new. During the handshake a write may have to wait for a read; so after a read that returned nothing
//! a write is worth another try. And bytes may have to be sent although the caller has none: call [`Stream::advance`]
//! for these when the socket can take more.
//!
//! Several threads may hold the same connection, as they may hold copies of a descriptor. A lock makes them take turns,
//! and no thread waits for the socket while it holds the lock.

use std::io::{self, BufRead as _, ErrorKind, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown};
use rustls::Connection;

/// Bytes read from the socket at once: two records of full length.
const READ: usize = 32 << 10;
/// Most bytes that are encrypted before the socket has to take them.
const PORTION: usize = 64 << 10;
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);

/// An encrypted connection; the socket is passed with each call.
pub struct Stream {
    inner: Mutex<Inner>,
    /// Whether the handshake is complete.
    established: AtomicBool,
}

struct Inner {
    connection: Connection,
    /// Bytes of the caller that are encrypted but not completely sent. The caller will repeat the write that brought
    /// them.
    owed: usize,
    /// Bytes read from the socket but not decrypted yet, because the caller had no room for their content.
    raw: Vec<u8>,
    /// Whether the socket has reached its end.
    ended: bool,
    /// The error that broke the connection; `None` while it works.
    failed: Option<String>,
}

/// The socket, as the library writes to it.
struct Wire<'a>(BorrowedFd<'a>);

impl io::Write for Wire<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| rustix::net::send(self.0, bytes, SEND_FLAGS))?)
    }

    /// The library passes a slice for each record.
    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        if let [record] = records {
            return self.write(record);
        }
        let send = || rustix::net::sendmsg(self.0, records, &mut SendAncillaryBuffer::default(), SEND_FLAGS);
        Ok(rustix::io::retry_on_intr(send)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Stream {
    pub(crate) fn new(mut connection: Connection) -> Stream {
        // `write` accepts at most PORTION bytes at a time, so the library needs no limit.
        connection.set_buffer_limit(None);
        let inner = Inner { connection, owed: 0, raw: Vec::new(), ended: false, failed: None };
        Stream { inner: Mutex::new(inner), established: AtomicBool::new(false) }
    }

    /// Whether the handshake is complete.
    pub fn is_established(&self) -> bool {
        self.established.load(Ordering::Acquire)
    }

    /// Reads decrypted bytes; 0 at the end.
    ///
    /// # Errors
    /// `WouldBlock` if there are none. Any other error means that the other end sends invalid data or is not trusted.
    pub fn read(&self, socket: impl AsFd, into: &mut [u8]) -> io::Result<usize> {
        let room = into.len();
        let mut filled = 0;
        self.inner.lock().read(socket.as_fd(), room, &self.established, &mut |bytes| {
            into[filled..filled + bytes.len()].copy_from_slice(bytes);
            filled += bytes.len();
        })
    }

    /// As [`Stream::read`], into the free capacity of `buffer`.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn read_behind(&self, socket: impl AsFd, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let room = buffer.capacity() - buffer.len();
        self.inner.lock().read(socket.as_fd(), room, &self.established, &mut |bytes| buffer.extend_from_slice(bytes))
    }

    /// Writes as many of `bytes` as the socket takes.
    ///
    /// # Errors
    /// `WouldBlock` during the handshake, or if the socket takes none, or not all that is left of an earlier write: see
    /// the module's text.
    pub fn write(&self, socket: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
        let mut inner = self.inner.lock();
        inner.flush(socket.as_fd())?;
        if inner.owed > 0 {
            let count = inner.owed.min(bytes.len());
            inner.owed -= count;
            return Ok(count);
        }
        if inner.connection.is_handshaking() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let taken = inner.connection.writer().write(&bytes[..bytes.len().min(PORTION)])?;
        match inner.flush(socket.as_fd()) {
            Ok(()) => Ok(taken),
            Err(error) => {
                inner.owed = taken;
                Err(error)
            }
        }
    }

    /// Sends pending bytes of the handshake and of earlier writes. Call it when the socket can take more.
    ///
    /// # Errors
    /// If the connection is broken. A full socket is not an error.
    pub fn advance(&self, socket: impl AsFd) -> io::Result<()> {
        self.inner.lock().flush_some(socket.as_fd())
    }

    /// Continues the handshake as far as possible without waiting. Returns true when it is complete and our part of it
    /// has been sent. Bytes that follow the handshake are not lost.
    ///
    /// # Errors
    /// If the handshake fails, or the other end has closed the connection.
    pub fn proceed(&self, socket: impl AsFd) -> io::Result<bool> {
        let mut inner = self.inner.lock();
        inner.flush_some(socket.as_fd())?;
        // Data that arrives with the handshake must stay where it is.
        let room = 0;
        match inner.read(socket.as_fd(), room, &self.established, &mut |_| {}) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            other => drop(other?),
        }
        let is_over = !inner.connection.is_handshaking();
        if inner.ended && !is_over {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(is_over && !inner.connection.wants_write())
    }

    /// Performs the handshake within `timeout`.
    ///
    /// # Errors
    /// If it fails or takes longer.
    pub fn shake_hands(&self, socket: impl AsFd, timeout: Duration) -> io::Result<()> {
        let begun = Instant::now();
        while !self.proceed(&socket)? {
            let wants_write = self.inner.lock().connection.wants_write();
            let wanted = if wants_write { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            let Some(left) = timeout.checked_sub(begun.elapsed()).filter(|left| !left.is_zero()) else {
                return Err(ErrorKind::TimedOut.into());
            };
            let left = Timespec::try_from(left).ok();
            // The result of poll does not matter: the next round finds out the state of the socket.
            let _ = rustix::event::poll(&mut [PollFd::new(&socket, wanted)], left.as_ref());
        }
        Ok(())
    }

    /// Tells the other end that no data follows (close_notify), if the socket takes this at once.
    pub fn say_goodbye(&self, socket: impl AsFd) {
        let mut inner = self.inner.lock();
        inner.connection.send_close_notify();
        // If it can't be sent, the other end still sees the end of the socket.
        let _ = inner.flush(socket.as_fd());
    }
}

impl Inner {
    /// Passes at most `room` decrypted bytes to `take`, and returns their number.
    fn read(
        &mut self,
        socket: BorrowedFd<'_>,
        room: usize,
        established: &AtomicBool,
        take: &mut impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        if let Some(why) = &self.failed {
            return Err(io::Error::new(ErrorKind::InvalidData, why.clone()));
        }
        let mut space = [MaybeUninit::uninit(); READ];
        let kept = std::mem::take(&mut self.raw);
        let mut bytes = &kept[..];
        let mut filled = 0;
        let mut is_emptied = false;
        loop {
            let mut reader = self.connection.reader();
            while filled < room {
                let decrypted = match reader.fill_buf() {
                    Ok([]) => return Ok(filled),
                    Ok(decrypted) => decrypted,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    // An end without close_notify is a normal end too: the protocols used here have their own lengths.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(filled),
                    Err(error) => return Err(error),
                };
                let count = decrypted.len().min(room - filled);
                take(&decrypted[..count]);
                reader.consume(count);
                filled += count;
            }
            let is_shaking_hands = self.connection.is_handshaking();
            if filled == room && (filled > 0 || !is_shaking_hands || self.ended) {
                self.raw = bytes.to_vec();
                return if filled > 0 { Ok(filled) } else { Err(ErrorKind::WouldBlock.into()) };
            }
            if bytes.is_empty() && !self.ended {
                if is_emptied && filled > 0 {
                    return Ok(filled);
                }
                bytes = &[];
                match receive(socket, &mut space) {
                    Ok(received) => bytes = received,
                    Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                    Err(error) if error.kind() == ErrorKind::WouldBlock && filled > 0 => return Ok(filled),
                    Err(error) => return Err(error),
                }
                self.ended = bytes.is_empty();
                is_emptied = bytes.len() < READ;
            }
            self.take_in(socket, &mut bytes)?;
            if is_shaking_hands && !self.connection.is_handshaking() {
                established.store(true, Ordering::Release);
            }
        }
    }

    /// Decrypts some of `bytes`: as many as the library takes at once.
    fn take_in(&mut self, socket: BorrowedFd<'_>, bytes: &mut &[u8]) -> io::Result<()> {
        if self.connection.read_tls(bytes)? == 0 {
            // Bytes behind the other end's close_notify are ignored.
            *bytes = &[];
        }
        let state = self.connection.process_new_packets().map_err(|error| self.fail(socket, &error))?;
        if state.peer_has_closed() {
            // The caller may stop at the data before close_notify. This raises the event that the end of a socket would.
            let _ = rustix::net::shutdown(socket, Shutdown::Read);
        }
        self.flush_some(socket)
    }

    /// Marks the connection as broken, and tells the other end why if possible.
    fn fail(&mut self, socket: BorrowedFd<'_>, error: &rustls::Error) -> io::Error {
        let _ = self.flush(socket);
        let why = error.to_string();
        self.failed = Some(why.clone());
        self.raw = Vec::new();
        io::Error::new(ErrorKind::InvalidData, why)
    }

    /// Sends as many encrypted bytes as the socket takes.
    fn flush_some(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        match self.flush(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            other => other,
        }
    }

    /// Sends all encrypted bytes; `WouldBlock` if the socket does not take them all.
    fn flush(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(&mut Wire(socket))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

fn receive<'a>(socket: BorrowedFd<'_>, space: &'a mut [MaybeUninit<u8>]) -> io::Result<&'a [u8]> {
    let ((filled, _), _) = rustix::net::recv(socket, space, RecvFlags::DONTWAIT)?;
    Ok(filled)
}
