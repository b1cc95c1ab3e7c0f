//! Reads the requests of a backlog, which comes in pieces.

use quorate_stdx::Offset;

use crate::wire::receipt::RECEIPT_MIN_BYTES;

/// The commands that a search must know have names of at most this many bytes.
const NAME_MAX_BYTES: u64 = 16;

/// Reads the requests of a log without copying their values. Its methods return `None` for malformed bytes.
pub(crate) struct Scanner<'l, P> {
    pieces: P,
    piece: &'l [u8],
    pub(crate) at: Offset,
    /// The command of the last request; empty if its name is long.
    pub(crate) name: Vec<u8>,
    /// Its argument if it is a PING; otherwise empty.
    pub(crate) text: Vec<u8>,
}

impl<'l, P: Iterator<Item = &'l [u8]>> Scanner<'l, P> {
    pub(crate) fn new(pieces: P, at: Offset) -> Self {
        Scanner { pieces, piece: &[], at, name: Vec::new(), text: Vec::new() }
    }

    /// Skips line feeds. After a restart they stand for requests that the files lack, so many of them may hide a record.
    pub(crate) fn has_request(&mut self) -> Option<bool> {
        for _ in 0..RECEIPT_MIN_BYTES {
            match self.peek() {
                Some(b'\n') => self.skip(1)?,
                next => return Some(next.is_some()),
            }
        }
        None
    }

    /// Reads `name`, and `text` if that has at most `text_max` bytes.
    pub(crate) fn read_request(&mut self, text_max: u64) -> Option<()> {
        let argument_count = self.read_name()?;
        let is_record = self.name == b"PING" && argument_count == 1;
        for _ in 0..argument_count {
            self.read_word(if is_record { text_max } else { 0 })?;
        }
        Some(())
    }

    /// Begins a request, and returns the number of its arguments.
    pub(crate) fn read_name(&mut self) -> Option<u64> {
        let argument_count = self.read_length(b'*')?.checked_sub(1)?;
        self.read_word(NAME_MAX_BYTES)?;
        self.name.clear();
        self.name.append(&mut self.text);
        Some(argument_count)
    }

    /// Reads a word into `text`, or skips it if it has more than `most` bytes. Returns whether it was read.
    pub(crate) fn read_word(&mut self, most: u64) -> Option<bool> {
        self.text.clear();
        let mut left = self.read_length(b'$')?;
        let fits = left <= most;
        while left > 0 {
            let bytes = self.take(left)?;
            left -= bytes.len() as u64;
            if fits {
                self.text.extend_from_slice(bytes);
            }
        }
        self.skip(2)?;
        Some(fits)
    }

    /// Whether the last request can't be an effect behind its receipt. The first write of a new primary follows a SELECT.
    pub(crate) fn may_begin_branch(&self) -> bool {
        ["select", "ping", "replconf"].iter().any(|name| self.name.eq_ignore_ascii_case(name.as_bytes()))
    }

    fn read_length(&mut self, kind: u8) -> Option<u64> {
        if self.take(1)? != [kind] {
            return None;
        }
        let mut length: u64 = 0;
        while let [digit @ b'0'..=b'9'] = self.take(1)? {
            length = length.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        }
        (self.take(1)? == b"\n").then_some(length)
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        for _ in 0..count {
            self.take(1)?;
        }
        Some(())
    }

    /// Takes at least one byte, and at most `most`.
    fn take(&mut self, most: u64) -> Option<&'l [u8]> {
        self.peek()?;
        let len = most.min(self.piece.len() as u64) as usize;
        self.at = self.at.advance(len);
        self.piece.split_off(..len)
    }

    fn peek(&mut self) -> Option<u8> {
        while self.piece.is_empty() {
            self.piece = self.pieces.next()?;
        }
        self.piece.first().copied()
    }
}
