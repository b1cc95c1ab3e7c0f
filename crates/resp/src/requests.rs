//! Reads the requests of a buffer ahead of their turn, for code that passes them on or inspects them.

use smallvec::SmallVec;

use crate::{Limits, Parsed, RequestParser};

/// The whole requests at the start of a buffer. They end before the first one that is incomplete or invalid.
pub struct Requests<'a> {
    rest: &'a [u8],
    parser: RequestParser,
    /// The limits of the next request.
    pub limits: Limits,
}

/// A request with at least one word.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'r> {
    pub words: SmallVec<&'r [u8], 8>,
    /// Its bytes, behind those of the empty lines and arrays that precede it.
    pub bytes: &'r [u8],
}

impl<'a> Requests<'a> {
    /// The requests in `input`, with arguments of any length.
    pub fn new(input: &'a [u8]) -> Requests<'a> {
        Requests { rest: input, parser: RequestParser::default(), limits: Limits::authenticated(usize::MAX) }
    }

    /// The next request. This is no iterator, because the words of an inline request borrow the parser.
    pub fn read(&mut self) -> Option<Request<'_>> {
        let mut start = 0;
        loop {
            self.parser.clear();
            let input = &self.rest[start..];
            let Parsed::Request(len) = self.parser.parse(input, &self.limits) else { return None };
            start += len;
            if self.parser.arguments(input).len() > 0 {
                let (bytes, rest) = self.rest.split_at(start);
                self.rest = rest;
                return Some(Request { words: self.parser.arguments(input).collect(), bytes });
            }
        }
    }

    /// The bytes behind the last request that was read.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_lines_and_arrays_belong_to_the_request_behind_them() {
        let mut requests = Requests::new(b"GET \"a b\"\r\n\r\n*0\r\n \n*-1\r\n*1\r\n$4\r\nPING\r\n\r\n*1\r\n$4");
        let first = requests.read().unwrap();
        assert_eq!((&first.words[..], first.bytes), (&[&b"GET"[..], b"a b"][..], &b"GET \"a b\"\r\n"[..]));
        drop(first);
        let second = requests.read().unwrap();
        assert_eq!(second.words[..], [b"PING"]);
        assert_eq!(second.bytes, b"\r\n*0\r\n \n*-1\r\n*1\r\n$4\r\nPING\r\n");
        drop(second);
        assert_eq!(requests.read(), None);
        assert_eq!(requests.rest(), b"\r\n*1\r\n$4");
    }
}
