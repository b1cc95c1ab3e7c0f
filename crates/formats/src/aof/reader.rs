//! Reads one file of an AOF, request by request.

use std::io::{self, BufRead, Read};
use std::ops::Range;

use quorate_resp::{Span, find_whole};

use quorate_stdx::Lineage;

use super::{Annotation, LINEAGE, Request};

/// Longest line in bytes, including its end: a count, a length or an annotation.
const LINE: usize = 128;
/// A lineage is shorter than this, bytes.
const LINEAGE_MAX: usize = 8 << 10;
/// Longest argument in bytes.
const LONGEST: u64 = 512 << 20;
/// Most arguments of a request.
const MOST: u64 = 1 << 30;

/// A request or an annotation.
#[derive(Debug, Clone, Copy)]
pub enum Item<'r> {
    Request(Request<'r>),
    Annotation(Annotation),
}

/// Why reading stopped; `at` is the offset in bytes at which the unreadable item begins.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file ends within an item.
    #[error("byte {at}: the file ends within the item that begins here")]
    Truncated {
        /// Offset in bytes.
        at: u64,
    },
    /// The bytes are neither a request nor an annotation.
    #[error("byte {at}: expected {expected}")]
    Malformed {
        /// Offset in bytes.
        at: u64,
        /// The element that should have been there.
        expected: &'static str,
    },
    /// The file can't be read.
    #[error("byte {at}: {source}")]
    Io {
        /// Offset in bytes.
        at: u64,
        source: io::Error,
    },
}

/// Reads a file from its beginning, or from where another reader has stopped.
pub struct Reader<R> {
    input: R,
    at: u64,
    bytes: Vec<u8>,
    words: Vec<Range<usize>>,
    /// Empty between two calls.
    spans: Vec<Span>,
    /// The text of the last lineage.
    lineage: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    /// Reads `input`, which continues at byte `at` of the file.
    pub fn new(input: R, at: u64) -> Reader<R> {
        Reader { input, at, bytes: Vec::new(), words: Vec::new(), spans: Vec::new(), lineage: Vec::new() }
    }

    /// The input, which stands behind the last item.
    pub fn input(&self) -> &R {
        &self.input
    }

    /// Offset in bytes behind the last item.
    pub fn position(&self) -> u64 {
        self.at
    }

    /// The lineage that the annotations have stated since the last call.
    pub fn take_lineage(&mut self) -> Option<Lineage> {
        Lineage::parse(&std::mem::take(&mut self.lineage))
    }

    /// The next item; `None` at the file's end.
    ///
    /// # Errors
    /// If reading fails, the file ends within an item, or the bytes are not an item. Reading can't continue after an
    /// error.
    #[allow(clippy::should_implement_trait, reason = "what it returns borrows from the reader")]
    pub fn next(&mut self) -> Result<Option<Item<'_>>, Error> {
        self.bytes.clear();
        self.words.clear();
        let Some(is_annotation) = self.read_item()? else { return Ok(None) };
        self.at += self.bytes.len() as u64;
        Ok(Some(if is_annotation {
            let line = self.bytes.trim_ascii_end();
            match line.strip_prefix(LINEAGE.as_bytes()) {
                Some([b':', first @ ..]) => self.lineage = first.to_vec(),
                Some(more) if self.lineage.len() < LINEAGE_MAX => self.lineage.extend_from_slice(more),
                _ => {}
            }
            Item::Annotation(Annotation::parse(line))
        } else {
            Item::Request(Request { bytes: &self.bytes, words: &self.words })
        }))
    }

    /// Reads an item into the buffers and returns whether it is an annotation; `None` at the file's end.
    fn read_item(&mut self) -> Result<Option<bool>, Error> {
        let at = self.at;
        let failed = |source| Error::Io { at, source };
        let buffered = self.input.fill_buf().map_err(failed)?;
        if buffered.is_empty() {
            return Ok(None);
        }
        if let Some(len) = find_whole(buffered, &mut self.spans) {
            self.bytes.extend_from_slice(&buffered[..len]);
            self.words.extend(self.spans.drain(..).map(|(start, len)| start as usize..start as usize + len as usize));
            self.input.consume(len);
            return Ok(Some(false));
        }
        let line = self.line()?;
        if self.bytes[line.start] == b'#' {
            return Ok(Some(true));
        }
        let count = self.number(line, b'*', "the number of a request's arguments")?;
        if count == 0 || count > MOST {
            return Err(Error::Malformed { at, expected: "at least one argument of a request" });
        }
        for _ in 0..count {
            let line = self.line()?;
            let length = self.number(line, b'$', "the length of an argument")?;
            if length > LONGEST {
                return Err(Error::Malformed { at, expected: "an argument of at most 512 megabytes" });
            }
            let start = self.bytes.len();
            // The buffer grows as bytes arrive, not by the announced length.
            let read = (&mut self.input).take(length).read_to_end(&mut self.bytes).map_err(failed)?;
            if (read as u64) < length {
                return Err(Error::Truncated { at });
            }
            self.words.push(start..self.bytes.len());
            let mut end = [0; 2];
            match self.input.read_exact(&mut end) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Error::Truncated { at }),
                Err(error) => return Err(failed(error)),
            }
            if end != *b"\r\n" {
                return Err(Error::Malformed { at, expected: "the end of an argument" });
            }
            self.bytes.extend_from_slice(&end);
        }
        Ok(Some(false))
    }

    /// Reads a line and returns its position in `bytes`.
    fn line(&mut self) -> Result<Range<usize>, Error> {
        let at = self.at;
        let start = self.bytes.len();
        match (&mut self.input).take(LINE as u64).read_until(b'\n', &mut self.bytes) {
            Ok(1..) if self.bytes.ends_with(b"\n") => Ok(start..self.bytes.len()),
            Ok(..LINE) => Err(Error::Truncated { at }),
            Ok(_) => Err(Error::Malformed { at, expected: "the end of a line" }),
            Err(source) => Err(Error::Io { at, source }),
        }
    }

    fn number(&self, line: Range<usize>, sign: u8, expected: &'static str) -> Result<u64, Error> {
        let digits = self.bytes[line].strip_prefix(&[sign]).and_then(|rest| rest.strip_suffix(b"\r\n"));
        let number = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit));
        let number = number.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        number.ok_or(Error::Malformed { at: self.at, expected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] =
        b"#TS:5\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nset\r\n$1\r\na\r\n$0\r\n\r\n#SKIP:3\r\n";

    fn read(mut bytes: &[u8]) -> (Vec<String>, Option<Error>, u64) {
        let mut reader = Reader::new(&mut bytes, 0);
        let mut items = Vec::new();
        loop {
            match reader.next() {
                Ok(Some(Item::Request(request))) => {
                    items.push(
                        request.words().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" "),
                    );
                }
                Ok(Some(Item::Annotation(said))) => items.push(format!("{said:?}")),
                Ok(None) => return (items, None, reader.position()),
                Err(error) => return (items, Some(error), reader.position()),
            }
        }
    }

    #[test]
    fn requests_and_annotations_come_in_their_order() {
        let (items, error, at) = read(FILE);
        assert_eq!(items, ["Time(5)", "SELECT 0", "set a ", "Skipped(3)"]);
        assert!(error.is_none());
        assert_eq!(at, FILE.len() as u64);
    }

    #[test]
    fn a_file_that_is_cut_off_anywhere_is_read_to_its_last_whole_item() {
        let ends: Vec<u64> = vec![0, 7, 30, 56, FILE.len() as u64];
        for len in 0..FILE.len() {
            let (_, error, at) = read(&FILE[..len]);
            assert!(ends.contains(&at) && at <= len as u64, "{len}: {at}");
            match error {
                None => assert_eq!(at, len as u64),
                Some(Error::Truncated { at: begin }) => assert_eq!(begin, at),
                Some(error) => panic!("{len}: {error}"),
            }
        }
    }

    #[test]
    fn what_is_no_request_is_refused_where_it_begins() {
        for (text, expected) in [
            ("*0\r\n", "at least one argument of a request"),
            ("*-1\r\n", "the number of a request's arguments"),
            ("PING\r\n", "the number of a request's arguments"),
            ("*1\n$1\r\na\r\n", "the number of a request's arguments"),
            ("*1\r\n#1\r\na\r\n", "the length of an argument"),
            ("*1\r\n$1\r\nab\r\n", "the end of an argument"),
            ("*1\r\n$1000000000\r\nab\r\n", "an argument of at most 512 megabytes"),
        ] {
            let bytes = [FILE, text.as_bytes()].concat();
            let (_, error, _) = read(&bytes);
            let Some(Error::Malformed { at, expected: named }) = error else { panic!("{text}: {error:?}") };
            assert_eq!((at, named), (FILE.len() as u64, expected), "{text}");
        }
        let long = [b"#", &[b'x'; 500][..], b"\r\n"].concat();
        assert!(matches!(read(&long).1, Some(Error::Malformed { at: 0, .. })));
    }
}
