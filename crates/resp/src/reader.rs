//! Takes replies out of a stream of bytes that arrives in pieces.

use std::io::{self, ErrorKind, Read};

use crate::reply::{Reply, parse_reply};

/// Bytes to read at a time.
const READ: usize = 16 << 10;

/// The bytes that a connection has received.
#[derive(Debug, Default)]
pub struct ReplyReader {
    /// Bytes before `at` have been returned.
    input: Vec<u8>,
    at: usize,
}

impl ReplyReader {
    /// Takes the next reply, with its bytes; `None` if it is incomplete.
    ///
    /// # Errors
    /// `InvalidData` if the bytes are no reply. They stay in [`ReplyReader::unread`].
    pub fn take(&mut self) -> io::Result<Option<(Reply, &[u8])>> {
        let parsed = parse_reply(self.unread()).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        let Some((reply, length)) = parsed else { return Ok(None) };
        self.at += length;
        Ok(Some((reply, &self.input[self.at - length..self.at])))
    }

    /// Reads from `source` until a reply is complete. A non-blocking source ends that with `WouldBlock`, and the call
    /// can be repeated.
    pub fn receive(&mut self, source: &mut impl Read) -> io::Result<(Reply, &[u8])> {
        loop {
            if let Some((reply, length)) = self.take()?.map(|(reply, bytes)| (reply, bytes.len())) {
                return Ok((reply, &self.input[self.at - length..self.at]));
            }
            self.read_from(source)?;
        }
    }

    /// Reads from `source` once, and returns the number of bytes. The end of the stream is `UnexpectedEof`.
    pub fn read_from(&mut self, source: &mut impl Read) -> io::Result<usize> {
        let mut chunk = [0; READ];
        loop {
            match source.read(&mut chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read.inspect(|&count| self.buffer().extend_from_slice(&chunk[..count])),
            }
        }
    }

    /// The bytes that no reply has used yet.
    pub fn unread(&self) -> &[u8] {
        &self.input[self.at..]
    }

    /// The same bytes, for a caller that adds or removes some itself.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.input.drain(..std::mem::take(&mut self.at));
        &mut self.input
    }
}
