//! Finds the first write in the increments that its seal doesn't confirm, before any request runs.
//!
//! A crash may keep any of the pages that were not synced. So a write that is announced by `#SYNCED` counts only with its seal.
//! Requests without an announcement are those of Redis, of an earlier release or of a server outside of a sync set. They need no seal.

use std::io::{self, BufRead};
use std::os::unix::fs::FileExt;

use quorate_stdx::Offset;

use super::{Annotation, Error, Item, Reader, Seal, Unsealed};

/// A disk writes at least this many bytes as a whole.
const SECTOR: u64 = 512;

/// Whether a read has failed with EIO. That also happens to pages whose fsync has failed.
pub fn is_bad_page(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    error.raw_os_error() == Some(EIO)
}

/// The length of a file without the zeros at its end. They are prepared, or stand for writes that never reached the disk.
///
/// # Errors
/// The file can't be read.
pub fn filled_length(file: &impl FileExt, mut length: u64) -> io::Result<u64> {
    let mut buffer = [0; 4096];
    while length > 0 {
        let start = length.saturating_sub(buffer.len() as u64);
        let piece = &mut buffer[..(length - start) as usize];
        file.read_exact_at(piece, start)?;
        if let Some(last) = piece.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        length = start;
    }
    Ok(0)
}

/// Reads the increments of one base in their order.
#[derive(Default)]
pub struct Audit {
    /// Counted from the last seal; `None` if a position has followed that.
    offset: Option<Offset>,
    unsealed: Unsealed,
    /// A write is announced, and its seal has not come yet.
    awaits_seal: bool,
    has_announcements: bool,
    has_seals: bool,
}

impl Audit {
    /// The number of bytes to keep of a file with `length` bytes; `None` if the seals have nothing against it.
    /// `input` leaves out the zeros at its end.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn find_flaw(&mut self, input: impl BufRead, length: u64) -> io::Result<Option<u64>> {
        let mut reader = Reader::new(input, 0);
        let mut sound = 0;
        self.unsealed = Unsealed::default();
        loop {
            let start = reader.position();
            let has_plain_requests = !self.awaits_seal && !self.unsealed.is_empty();
            match reader.next() {
                Ok(Some(Item::Request(request))) => {
                    self.unsealed.add(request.bytes());
                    self.advance(request.bytes().len() as u64);
                }
                Ok(Some(Item::Annotation(Annotation::Skipped(bytes)))) => self.advance(bytes),
                Ok(Some(Item::Annotation(Annotation::Synced(_)))) if self.awaits_seal => return Ok(Some(sound)),
                Ok(Some(Item::Annotation(Annotation::Synced(_)))) => {
                    if has_plain_requests {
                        sound = start;
                    }
                    self.unsealed = Unsealed::default();
                    self.awaits_seal = true;
                    self.has_announcements = true;
                }
                Ok(Some(Item::Annotation(Annotation::Seal(seal)))) if !self.fits(seal) => return Ok(Some(sound)),
                Ok(Some(Item::Annotation(Annotation::Seal(seal)))) => {
                    self.has_seals = true;
                    self.end_write();
                    self.offset = Some(seal.end);
                    sound = reader.position();
                }
                Ok(Some(Item::Annotation(Annotation::Position(..)))) => {
                    self.end_write();
                    self.offset = None;
                    sound = reader.position();
                }
                Ok(Some(Item::Annotation(Annotation::Term(_)))) if start == sound => sound = reader.position(),
                Ok(Some(Item::Annotation(_))) => {}
                Ok(None) | Err(Error::Truncated { .. }) => {
                    let is_unfinished = sound < length;
                    return Ok((is_unfinished && self.has_announcements && !has_plain_requests).then_some(sound));
                }
                Err(Error::Malformed { .. }) => return Ok((self.has_seals || !has_plain_requests).then_some(sound)),
                Err(Error::Io { source, .. }) if is_bad_page(&source) => return Ok(Some(sound)),
                Err(Error::Io { source, .. }) => return Err(source),
            }
        }
    }

    /// Whether a crash explains the flaw. Otherwise the files may have lost writes that were on disk.
    pub fn is_torn(&self, rest: &Rest) -> bool {
        let tells_syncs = self.has_announcements || rest.has_announcements;
        tells_syncs && !rest.was_synced && (rest.has_hole || !rest.has_seals)
    }

    fn fits(&self, stated: Seal) -> bool {
        let found = self.unsealed.seal(stated.end);
        if self.awaits_seal {
            return found == stated && self.offset.is_none_or(|offset| offset == stated.end);
        }
        // The first seal of an earlier release may follow requests that it doesn't cover.
        found == stated || found.bytes > stated.bytes
    }

    fn advance(&mut self, bytes: u64) {
        self.offset = self.offset.map(|offset| Offset(offset.0.saturating_add(bytes)));
    }

    fn end_write(&mut self) {
        self.unsealed = Unsealed::default();
        self.awaits_seal = false;
    }
}

/// The signs in the bytes from a flaw on. They are read as lines, because the borders of their requests are unknown.
#[derive(Default)]
pub struct Rest {
    has_announcements: bool,
    has_seals: bool,
    /// A later write states that some of these bytes were on disk.
    was_synced: bool,
    /// A sector ends with a zero.
    has_hole: bool,
}

impl Rest {
    /// Reads a file from its byte `start` on.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn add(&mut self, mut input: impl BufRead, start: u64) -> io::Result<()> {
        let mut at = start;
        let mut line = Vec::new();
        while input.read_until(b'\n', &mut line)? > 0 {
            let first_end = (SECTOR - 1 - at % SECTOR) as usize;
            self.has_hole |= line.iter().skip(first_end).step_by(SECTOR as usize).any(|byte| *byte == 0);
            at += line.len() as u64;
            match line.strip_suffix(b"\r\n").map(Annotation::parse) {
                Some(Annotation::Synced(bytes)) => {
                    self.has_announcements = true;
                    self.was_synced |= bytes > start;
                }
                Some(Annotation::Seal(_)) => self.has_seals = true,
                _ => {}
            }
            line.clear();
        }
        Ok(())
    }
}
