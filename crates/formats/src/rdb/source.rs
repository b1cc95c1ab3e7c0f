//! The input of the decoders: a buffered reader with a position and a running checksum.
//!
//! Decoding works on a copy of the bytes that the reader has buffered, and only advances a position. So a small field
//! costs a few instructions, whatever lies between here and the file. When the copy is used up, its bytes go through
//! the checksum in one piece and are consumed from the reader. So no byte behind the end of the file is ever consumed:
//! it may be the first of a replication stream.
//!
//! This relies on a promise of `BufRead`: the bytes that `fill_buf` has returned can be consumed piece by piece.

use std::io::{self, BufRead};

use super::error::{Error, Malformed};
use crate::crc64::Digest;

/// Most bytes that are reserved because of an announced length alone.
const TRUSTED: usize = 64 * 1024;

/// Most bytes that are copied at a time; they stay in the processor's cache until they are decoded.
const WINDOW: usize = 16 * 1024;

/// A reader with a position and, on demand, a checksum.
#[derive(Debug)]
pub(crate) struct Source<R> {
    input: R,
    /// A copy of the bytes that the input had buffered.
    window: Vec<u8>,
    /// Bytes of the window that are decoded.
    decoded: usize,
    /// Bytes of the window that are consumed from the input.
    settled: usize,
    /// Bytes consumed from the input in total.
    taken: u64,
    digest: Option<Digest>,
    /// The element that is being decoded, for errors: "a key".
    pub(crate) expected: &'static str,
}

impl<R: BufRead> Source<R> {
    pub(crate) fn new(input: R, checksum: bool) -> Source<R> {
        let digest = checksum.then(Digest::new);
        Source { input, window: Vec::new(), decoded: 0, settled: 0, taken: 0, digest, expected: "an RDB file" }
    }

    /// Number of bytes decoded so far.
    pub(crate) fn position(&self) -> u64 {
        self.taken + (self.decoded - self.settled) as u64
    }

    /// The checksum of all bytes decoded so far; `None` if none is computed.
    pub(crate) fn checksum(&mut self) -> Option<u64> {
        self.settle();
        self.digest.as_ref().map(Digest::value)
    }

    /// Stops computing the checksum, for files that have none.
    pub(crate) fn forget_checksum(&mut self) {
        self.digest = None;
    }

    /// The error for bytes at this position that are not the expected element.
    pub(crate) fn malformed(&self, Malformed(expected): Malformed) -> Error {
        Error::Malformed { at: self.position(), expected }
    }

    /// Fails with that error unless the input `is_valid`.
    #[inline]
    pub(crate) fn require(&self, is_valid: bool, expected: &'static str) -> Result<(), Error> {
        if is_valid { Ok(()) } else { Err(self.malformed(Malformed(expected))) }
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Error> {
        let byte = self.window()?[0];
        self.decoded += 1;
        Ok(byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        if let Some(array) = self.window()?.first_chunk::<N>() {
            let array = *array;
            self.decoded += N;
            return Ok(array);
        }
        let mut array = [0; N];
        for byte in &mut array {
            *byte = self.byte()?;
        }
        Ok(array)
    }

    /// Appends the next `len` bytes to `out`, which grows as they arrive.
    pub(crate) fn bytes(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), Error> {
        if len == 0 {
            return Ok(());
        }
        let window = self.window()?;
        // Usually all bytes are in the window: one exact allocation, one copy.
        if let Some(bytes) = usize::try_from(len).ok().and_then(|len| window.get(..len)) {
            out.reserve_exact(bytes.len());
            out.extend_from_slice(bytes);
            self.decoded += bytes.len();
            return Ok(());
        }
        self.long_bytes(len, out)
    }

    #[cold]
    fn long_bytes(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), Error> {
        let mut missing = len;
        while missing > 0 {
            let window = self.window()?;
            let wanted = usize::try_from(missing).unwrap_or(usize::MAX);
            let piece = &window[..wanted.min(window.len())];
            if out.capacity() - out.len() < piece.len() {
                // Reserves as much again as has arrived, or `TRUSTED` if that is more. The last step ends at the
                // exact size.
                out.reserve_exact(wanted.min(out.len().max(piece.len()).max(TRUSTED)));
            }
            out.extend_from_slice(piece);
            let here = piece.len();
            self.decoded += here;
            missing -= here as u64;
        }
        Ok(())
    }

    /// Skips the next `len` bytes.
    pub(crate) fn skip(&mut self, len: u64) -> Result<(), Error> {
        let mut missing = len;
        while missing > 0 {
            let here = self.window()?.len();
            let piece = usize::try_from(missing).unwrap_or(usize::MAX).min(here);
            self.decoded += piece;
            missing -= piece as u64;
        }
        Ok(())
    }

    /// The buffered bytes that are not decoded yet; at least one.
    #[inline]
    pub(super) fn window(&mut self) -> Result<&[u8], Error> {
        if self.decoded == self.window.len() {
            self.refill()?;
        }
        Ok(&self.window[self.decoded..])
    }

    /// Marks the first `len` bytes of [`Source::window`] as decoded.
    #[inline]
    pub(super) fn advance(&mut self, len: usize) {
        self.decoded += len;
    }

    /// Copies the input's next bytes to the window; at least one.
    #[cold]
    fn refill(&mut self) -> Result<(), Error> {
        self.settle();
        loop {
            match self.input.fill_buf() {
                Ok([]) => return Err(Error::Truncated { at: self.taken, expected: self.expected }),
                Ok(buffer) => {
                    self.window.clear();
                    self.window.extend_from_slice(&buffer[..buffer.len().min(WINDOW)]);
                    self.decoded = 0;
                    self.settled = 0;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Io { at: self.taken, expected: self.expected, source }),
            }
        }
    }

    /// Consumes the decoded bytes from the input and adds them to the checksum.
    pub(crate) fn settle(&mut self) {
        let decoded = &self.window[self.settled..self.decoded];
        if let Some(digest) = &mut self.digest {
            digest.update(decoded);
        }
        self.input.consume(decoded.len());
        self.taken += decoded.len() as u64;
        self.settled = self.decoded;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::*;
    use crate::crc64::crc64;

    /// A source over `bytes`, with a reader that buffers `buffer` bytes at a time.
    fn source(bytes: &[u8], buffer: usize) -> Source<BufReader<&[u8]>> {
        Source::new(BufReader::with_capacity(buffer, bytes), true)
    }

    #[test]
    fn bytes_come_in_order_however_small_the_buffer_is() {
        let bytes: Vec<u8> = (0..=255).collect();
        for buffer in [1, 2, 3, 7, 64, 300] {
            let mut source = source(&bytes, buffer);
            assert_eq!(source.byte().unwrap(), 0);
            assert_eq!(source.array::<4>().unwrap(), [1, 2, 3, 4]);
            let mut out = vec![9];
            source.bytes(20, &mut out).unwrap();
            assert_eq!(out, [&[9], &bytes[5..25]].concat());
            source.skip(200).unwrap();
            assert_eq!(source.byte().unwrap(), 225);
            assert_eq!(source.position(), 226);
            assert_eq!(source.checksum(), Some(crc64(&bytes[..226])));
        }
    }

    #[test]
    fn nothing_behind_the_decoded_bytes_is_taken() {
        let mut source = source(b"abcdefgh", 4);
        source.skip(5).unwrap();
        let mut rest = String::new();
        source.settle();
        source.input.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "fgh");
    }

    #[test]
    fn a_promised_length_is_not_believed_before_the_bytes_are_there() {
        let mut out = Vec::new();
        let bytes = [7; 1000];
        let error = source(&bytes, 64).bytes(u64::MAX, &mut out).unwrap_err();
        assert!(matches!(error, Error::Truncated { at: 1000, .. }), "{error}");
        assert!(out.capacity() <= TRUSTED, "{}", out.capacity());
    }

    #[test]
    fn a_long_string_ends_up_in_memory_of_its_own_size() {
        let bytes = vec![7; 3_000_000];
        let mut out = Vec::new();
        source(&bytes, 4096).bytes(3_000_000, &mut out).unwrap();
        assert_eq!((out.len(), out.capacity()), (3_000_000, 3_000_000));
    }

    /// A reader that fails once, between its two pieces.
    struct Hiccup(Option<io::ErrorKind>, &'static [u8]);

    impl Read for Hiccup {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            match self.0.take() {
                Some(kind) => Err(kind.into()),
                None => self.1.read(out),
            }
        }
    }

    #[test]
    fn an_interrupted_read_is_repeated_and_another_error_is_reported() {
        let read = |kind| Source::new(BufReader::new(Hiccup(Some(kind), b"x")), false).byte();
        assert_eq!(read(io::ErrorKind::Interrupted).unwrap(), b'x');
        let error = read(io::ErrorKind::ConnectionReset).unwrap_err();
        assert!(matches!(&error, Error::Io { source, .. } if source.kind() == io::ErrorKind::ConnectionReset));
    }
}
