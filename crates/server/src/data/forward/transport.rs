//! The socket of a link.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use mio::event::Event;
use parking_lot::Mutex;
use quorate_gateway::{Inbox, Outbox};

use crate::os::link::Link;

/// Bytes to read from a socket at once.
const READ_BYTES: usize = 64 << 10;
/// Bytes to read from a link, or to write to it, before the others have their turn.
const TURN_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Transport {
    /// `None` for a thread's link to itself, and while a link is down. `heartbeat.rs` adds whole frames to its output.
    pub link: Option<Arc<Mutex<Link>>>,
    /// The capacity of that output at the last flush, in bytes.
    pub output_bytes: usize,

    /// The socket may hold input.
    pub is_readable: bool,
    /// The peer has closed its side, which no further event will report.
    pub has_ended: bool,
}

impl Transport {
    pub(crate) fn on_event(&mut self, event: &Event) {
        let Some(link) = &self.link else { return };
        let is_connecting = || !link.lock().is_open;
        self.is_readable |= event.is_readable() || event.is_error() || is_connecting();
        self.has_ended |= event.is_read_closed();
    }

    /// Whether there is something to read or to write that no event will announce.
    pub(crate) fn has_work(&self, outbox: &Outbox) -> bool {
        self.is_readable || (!outbox.is_empty() && !self.waits_for_socket())
    }

    /// Whether the socket has not taken all bytes that it was offered.
    fn waits_for_socket(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.lock().unsent() > 0)
    }

    /// Reads into the inbox. After an error, the inbox has everything that came before it.
    pub(crate) fn read(&mut self, inbox: &mut Inbox) -> io::Result<()> {
        if !self.is_readable {
            return Ok(());
        }
        let bytes = &mut inbox.bytes;
        let mut count = 0;
        let Some(link) = self.link.as_ref().map(|link| link.lock()).filter(|link| link.is_open) else {
            self.is_readable = false;
            return Ok(());
        };
        while self.is_readable && count < TURN_BYTES {
            bytes.reserve(READ_BYTES);
            let room = bytes.capacity() - bytes.len();
            match link.socket.read_behind(bytes) {
                Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the other node has closed it")),
                Ok(read) => {
                    count += read;
                    self.is_readable = read == room || self.has_ended;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes as much as the socket takes.
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        let Some(link) = &self.link else { return Ok(()) };
        let mut link = link.lock();
        link.flush()?;
        let mut count = 0;
        while link.unsent() == 0 && !outbox.is_empty() && count < TURN_BYTES {
            outbox.take(&mut link.output);
            count += link.output.len();
            self.output_bytes = link.output.capacity();
            link.flush()?;
        }
        Ok(())
    }
}
