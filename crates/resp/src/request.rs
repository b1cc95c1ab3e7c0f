//! Requests: a parser over the bytes that a connection has received so far.
//!
//! It finds a request as a list of spans in the caller's buffer. It copies no bytes, except for the words of an inline
//! request. It remembers where it stopped, so arguments are parsed only once, even if a request arrives in a thousand
//! pieces.

use memchr::memchr;

use crate::split_words;

/// Longest inline request, and longest line with a count or a length, bytes.
const MAX_LINE: usize = 64 * 1024;

/// Limits for the requests of a client. They are lower before it has authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most arguments of one request.
    pub arguments: usize,
    /// Longest argument, bytes (`proto-max-bulk-len`).
    pub argument_bytes: usize,
    /// Whether the client has authenticated, or need not do so.
    pub authenticated: bool,
}

impl Limits {
    /// The limits of a client that has authenticated, or need not do so.
    pub const fn authenticated(argument_bytes: usize) -> Limits {
        Limits { arguments: i32::MAX as usize, argument_bytes, authenticated: true }
    }

    /// The limits of a client that must still authenticate: 10 arguments of 16 KiB.
    pub const fn unauthenticated() -> Limits {
        Limits { arguments: 10, argument_bytes: 16 * 1024, authenticated: false }
    }
}

/// The reason why a client's bytes are not a request. The server sends it as an error, and closes the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProtocolError {
    /// An inline request of more than 64 KiB.
    TooBigInline,
    /// An inline request whose quotes don't match.
    UnbalancedQuotes,
    /// A line of more than 64 KiB where the number of arguments is expected.
    TooBigMultibulkCount,
    /// An invalid number of arguments, or too many.
    InvalidMultibulk,
    /// More arguments than a client may send before AUTH.
    UnauthenticatedMultibulk,
    /// A line of more than 64 KiB where the length of an argument is expected.
    TooBigBulkCount,
    /// Another byte where the `$` of an argument is expected.
    ExpectedBulk(u8),
    /// An invalid length of an argument, or too long an argument.
    InvalidBulk,
    /// A longer argument than a client may send before AUTH.
    UnauthenticatedBulk,
}

impl std::fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Protocol error: ")?;
        match self {
            ProtocolError::TooBigInline => f.write_str("too big inline request"),
            ProtocolError::UnbalancedQuotes => f.write_str("unbalanced quotes in request"),
            ProtocolError::TooBigMultibulkCount => f.write_str("too big mbulk count string"),
            ProtocolError::InvalidMultibulk => f.write_str("invalid multibulk length"),
            ProtocolError::UnauthenticatedMultibulk => f.write_str("unauthenticated multibulk length"),
            ProtocolError::TooBigBulkCount => f.write_str("too big bulk count string"),
            ProtocolError::ExpectedBulk(got) => write!(f, "expected '$', got '{}'", printable(*got)),
            ProtocolError::InvalidBulk => f.write_str("invalid bulk length"),
            ProtocolError::UnauthenticatedBulk => f.write_str("unauthenticated bulk length"),
        }
    }
}

fn printable(byte: u8) -> char {
    // A line break inside an error reply would forge a second reply.
    if byte == b'\r' || byte == b'\n' { ' ' } else { char::from(byte) }
}

/// The result of [`RequestParser::parse`].
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A whole request of this many bytes. Read it with [`RequestParser::arguments`]. Skip it if it has no arguments,
    /// like an empty line.
    Request(usize),
    /// More bytes are needed: at least this many, or an unknown number if 0.
    Incomplete(usize),
    Error(ProtocolError),
}

/// Finds one request after another.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// Start and length of the arguments found so far, relative to the request's start, or to `inline`.
    spans: Vec<(usize, usize)>,
    /// The unquoted words of an inline request.
    inline: Vec<u8>,
    is_inline: bool,
    /// The offset at which to continue, relative to the request's start.
    at: usize,
    /// The number of arguments still to come; `None` until the count line has been parsed.
    missing: Option<usize>,
    /// The length of the argument that is incomplete.
    bulk: Option<usize>,
}

/// A part of a request, or the reason why the parser stops before its end.
type Step<T> = Result<T, Parsed>;

fn fail<T>(error: ProtocolError) -> Step<T> {
    Err(Parsed::Error(error))
}

impl RequestParser {
    /// Looks for one request at the start of `input`.
    ///
    /// After `Incomplete`, call it again with the same bytes and more behind them. After `Request(n)`, use the
    /// arguments, call [`RequestParser::clear`], and drop `n` bytes.
    pub fn parse(&mut self, input: &[u8], limits: &Limits) -> Parsed {
        if self.missing.is_none() {
            match input.first() {
                None => return Parsed::Incomplete(0),
                Some(b'*') => {}
                Some(_) => return self.parse_inline(input),
            }
        }
        match self.parse_multibulk(input, limits) {
            Ok(()) => Parsed::Request(self.at),
            Err(stop) => stop,
        }
    }

    /// The arguments of the request that `parse` has found at the start of `input`.
    pub fn arguments<'a>(&'a self, input: &'a [u8]) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let source = if self.is_inline { &self.inline[..] } else { input };
        self.spans.iter().map(move |&(start, len)| &source[start..start + len])
    }

    /// Whether the request was a line of words, and not an array of bulk strings.
    pub fn is_inline(&self) -> bool {
        self.is_inline
    }

    /// Whether the count line of an unfinished request has been parsed.
    pub fn is_midway(&self) -> bool {
        self.missing.is_some()
    }

    /// Bytes of an unfinished request that are parsed already: the lengths and arguments found so far.
    pub fn parsed(&self) -> usize {
        self.at
    }

    /// Prepares the parser for the next request.
    #[inline]
    pub fn clear(&mut self) {
        self.spans.clear();
        if self.is_inline {
            self.inline.clear();
            self.is_inline = false;
        }
        self.at = 0;
        self.missing = None;
        self.bulk = None;
    }

    /// Frees memory that a request with very many arguments has left allocated.
    pub fn shrink(&mut self) {
        if self.spans.capacity() > 1024 {
            self.spans = Vec::new();
        }
        if self.inline.capacity() > MAX_LINE {
            self.inline = Vec::new();
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.spans.capacity() * size_of::<(usize, usize)>() + self.inline.capacity()
    }

    fn parse_inline(&mut self, input: &[u8]) -> Parsed {
        let end = memchr(b'\n', input);
        if end.unwrap_or(input.len()) > MAX_LINE {
            return Parsed::Error(ProtocolError::TooBigInline);
        }
        let Some(end) = end else { return Parsed::Incomplete(0) };
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let Some(words) = split_words(line) else { return Parsed::Error(ProtocolError::UnbalancedQuotes) };
        self.is_inline = true;
        for word in words {
            self.spans.push((self.inline.len(), word.len()));
            self.inline.extend_from_slice(&word);
        }
        Parsed::Request(end + 1)
    }

    #[inline]
    fn parse_multibulk(&mut self, input: &[u8], limits: &Limits) -> Step<()> {
        let mut missing = match self.missing {
            Some(missing) => missing,
            None => self.parse_count(input, limits)?,
        };
        while missing > 0 {
            let len = match self.bulk {
                Some(len) => len,
                None => match self.parse_length(input, limits) {
                    Err(more @ Parsed::Incomplete(_)) => {
                        self.missing = Some(missing);
                        return Err(more);
                    }
                    len => len?,
                },
            };
            let end = self.at + len + 2;
            if input.len() < end {
                self.missing = Some(missing);
                self.bulk = Some(len);
                return Err(Parsed::Incomplete(end - input.len()));
            }
            self.spans.push((self.at, len));
            self.at = end;
            self.bulk = None;
            missing -= 1;
        }
        self.missing = Some(0);
        Ok(())
    }

    #[inline]
    fn parse_count(&mut self, input: &[u8], limits: &Limits) -> Step<usize> {
        let (value, next) = match read_line_number(input, 1) {
            Line::Number(value, next) => (value, next),
            Line::Incomplete if input.len() > MAX_LINE => return fail(ProtocolError::TooBigMultibulkCount),
            Line::Incomplete => return Err(Parsed::Incomplete(0)),
            Line::NoNumber => return fail(ProtocolError::InvalidMultibulk),
        };
        if value > i64::from(i32::MAX) {
            return fail(ProtocolError::InvalidMultibulk);
        }
        let count = usize::try_from(value).unwrap_or(0);
        if count > limits.arguments {
            return fail(if limits.authenticated {
                ProtocolError::InvalidMultibulk
            } else {
                ProtocolError::UnauthenticatedMultibulk
            });
        }
        self.at = next;
        Ok(count)
    }

    #[inline]
    fn parse_length(&mut self, input: &[u8], limits: &Limits) -> Step<usize> {
        let Some(&first) = input.get(self.at) else { return Err(Parsed::Incomplete(0)) };
        if first != b'$' {
            return fail(ProtocolError::ExpectedBulk(first));
        }
        let (value, next) = match read_line_number(input, self.at + 1) {
            Line::Number(value, next) => (value, next),
            Line::Incomplete if input.len() - self.at > MAX_LINE => return fail(ProtocolError::TooBigBulkCount),
            Line::Incomplete => return Err(Parsed::Incomplete(0)),
            Line::NoNumber => return fail(ProtocolError::InvalidBulk),
        };
        match usize::try_from(value) {
            Ok(len) if len <= limits.argument_bytes => {
                self.at = next;
                Ok(len)
            }
            Ok(_) if !limits.authenticated => fail(ProtocolError::UnauthenticatedBulk),
            _ => fail(ProtocolError::InvalidBulk),
        }
    }
}

enum Line {
    Number(i64, usize),
    Incomplete,
    NoNumber,
}

/// Reads a decimal number from `at` on, which ends with CRLF. Nearly all lengths have one or two digits, and need only
/// the first lines of this function.
#[inline]
fn read_line_number(input: &[u8], at: usize) -> Line {
    if let Some(&[a, b, c, d]) = input.get(at..at + 4).and_then(|bytes| bytes.first_chunk::<4>()) {
        let x = a.wrapping_sub(b'0');
        let y = b.wrapping_sub(b'0');
        if x < 10 && b == b'\r' {
            return Line::Number(i64::from(x), at + 3);
        }
        if x < 10 && x != 0 && y < 10 && c == b'\r' && d == b'\n' {
            return Line::Number(i64::from(x) * 10 + i64::from(y), at + 4);
        }
    }
    read_any_number(input, at)
}

#[cold]
fn read_any_number(input: &[u8], at: usize) -> Line {
    let Some(end) = input.get(at..).and_then(|rest| memchr(b'\r', rest)) else { return Line::Incomplete };
    if input.len() < at + end + 2 {
        return Line::Incomplete;
    }
    match strict_i64(&input[at..at + end]) {
        Some(value) => Line::Number(value, at + end + 2),
        None => Line::NoNumber,
    }
}

/// Parses a number as Redis does: without `+`, leading zeros or blanks.
pub(crate) fn strict_i64(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let leading_zero = digits.first() == Some(&b'0') && (digits.len() > 1 || digits.len() != text.len());
    if digits.is_empty() || leading_zero || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Start and length of an argument in the bytes of its request.
pub type Span = (u32, u32);

/// The most arguments that [`find_whole`] looks for. A longer request may arrive in many pieces, and should not be
/// searched again for each of them.
pub const FEW_WORDS: usize = 64;

/// Finds a whole request at the start of `input`, if it has the usual form: an array of 1 to 64 bulk strings, whose
/// lengths have at most six digits. Appends the spans of its arguments, and returns its length.
///
/// `None` means that nothing was appended, and that [`RequestParser`] must parse the bytes. That parser also finds
/// every request that this function finds, if its limits allow the arguments.
#[inline]
pub fn find_whole(input: &[u8], spans: &mut Vec<Span>) -> Option<usize> {
    // A span can't hold larger offsets.
    let input = &input[..input.len().min(u32::MAX as usize)];
    let (count, mut at) = header(input, b'*')?;
    if count == 0 || count > FEW_WORDS {
        return None;
    }
    let before = spans.len();
    for _ in 0..count {
        let Some((start, len)) = bulk(&input[at..]) else {
            spans.truncate(before);
            return None;
        };
        spans.push(((at + start) as u32, len as u32));
        at += start + len + 2;
    }
    Some(at)
}

/// Start and length of the content of the bulk string at the start of `input`.
#[inline(always)]
fn bulk(input: &[u8]) -> Option<(usize, usize)> {
    let (len, start) = header(input, b'$')?;
    let end = input.get(start + len..)?.first_chunk::<2>()?;
    (end == b"\r\n").then_some((start, len))
}

/// The number behind `mark` in the first line of `input`, and the length of that line.
#[inline(always)]
fn header(input: &[u8], mark: u8) -> Option<(usize, usize)> {
    // A line of one digit is XORed with the same line for the digit 0. Only the digit remains.
    let line = u32::from_le_bytes(*input.first_chunk::<4>()?) ^ u32::from_le_bytes([mark, b'0', b'\r', b'\n']);
    let digit = line.rotate_right(8);
    if digit < 10 { Some((digit as usize, 4)) } else { long_header(input, mark) }
}

/// Like [`header`], for numbers of more than one digit.
#[inline]
fn long_header(input: &[u8], mark: u8) -> Option<(usize, usize)> {
    let line = u64::from_le_bytes(*input.first_chunk::<8>()?);
    let apart = line ^ u64::from_le_bytes([mark, b'0', b'0', b'\r', b'\n', 0, 0, 0]);
    let tens = apart >> 8 & 0xff;
    let ones = apart >> 16 & 0xff;
    if apart & 0xff_ff00_00ff == 0 && tens.wrapping_sub(1) < 9 && ones < 10 {
        return Some(((tens * 10 + ones) as usize, 5));
    }
    if apart & 0xff != 0 || tens.wrapping_sub(1) >= 9 || ones >= 10 {
        return None;
    }
    let mut number = (tens * 10 + ones) as usize;
    for index in 3..8 {
        let &byte = input.get(index)?;
        if byte == b'\r' {
            return (input.get(index + 1) == Some(&b'\n')).then_some((number, index + 2));
        }
        number = number * 10 + usize::from(Some(byte.wrapping_sub(b'0')).filter(|&digit| digit < 10)?);
    }
    None
}

/// Appends a request as an array of bulk strings.
pub fn encode_request<T: AsRef<[u8]>>(out: &mut Vec<u8>, arguments: &[T]) {
    crate::push_multibulk(out, arguments.len());
    for argument in arguments {
        crate::push_bulk(out, argument.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits::authenticated(512 * 1024 * 1024);

    fn one(input: &[u8]) -> (Parsed, Vec<Vec<u8>>) {
        let mut parser = RequestParser::default();
        let parsed = parser.parse(input, &LIMITS);
        let arguments = match parsed {
            Parsed::Request(_) => parser.arguments(input).map(<[u8]>::to_vec).collect(),
            _ => vec![],
        };
        (parsed, arguments)
    }

    fn error(input: &[u8], limits: Limits) -> String {
        match RequestParser::default().parse(input, &limits) {
            Parsed::Error(error) => error.to_string(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_request_is_an_array_of_bulk_strings() {
        let input = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nhello world!\r\n*1\r\n";
        assert_eq!(one(input), (Parsed::Request(39), vec![b"SET".to_vec(), b"k".to_vec(), b"hello world!".to_vec()]));
    }

    #[test]
    fn a_line_is_a_request_too() {
        assert_eq!(one(b"PING\r\nx"), (Parsed::Request(6), vec![b"PING".to_vec()]));
        assert_eq!(one(b"echo 'a b'\n").1, vec![b"echo".to_vec(), b"a b".to_vec()]);
        assert_eq!(one(b"\r\n"), (Parsed::Request(2), vec![]));
        assert_eq!(one(b"*0\r\n"), (Parsed::Request(4), vec![]));
        assert_eq!(one(b"*-1\r\n"), (Parsed::Request(5), vec![]));
    }

    #[test]
    fn bad_bytes_get_the_error_that_redis_gives() {
        assert_eq!(error(b"*x\r\n", LIMITS), "Protocol error: invalid multibulk length");
        assert_eq!(error(b"*3000000000\r\n", LIMITS), "Protocol error: invalid multibulk length");
        assert_eq!(error(b"*1\r\n+x\r\n", LIMITS), "Protocol error: expected '$', got '+'");
        assert_eq!(error(b"*1\r\n$-5\r\n", LIMITS), "Protocol error: invalid bulk length");
        assert_eq!(error(b"*1\r\n$2000000000\r\n", LIMITS), "Protocol error: invalid bulk length");
        assert_eq!(error(b"\"x\r\n", LIMITS), "Protocol error: unbalanced quotes in request");
        assert_eq!(error(&[b'x'; MAX_LINE + 1], LIMITS), "Protocol error: too big inline request");
        let mut line = b"*".to_vec();
        line.resize(MAX_LINE + 2, b'1');
        assert_eq!(error(&line, LIMITS), "Protocol error: too big mbulk count string");
    }

    #[test]
    fn a_client_that_has_not_authenticated_itself_is_kept_short() {
        let limits = Limits::unauthenticated();
        assert_eq!(error(b"*11\r\n", limits), "Protocol error: unauthenticated multibulk length");
        assert_eq!(error(b"*1\r\n$16385\r\n", limits), "Protocol error: unauthenticated bulk length");
    }

    #[test]
    fn a_request_of_the_usual_kind_is_found_at_once() {
        let found = |input: &[u8]| {
            let mut spans = vec![(7, 7)];
            let len = find_whole(input, &mut spans);
            assert!(len.is_some() || spans == [(7, 7)], "a failed search adds no spans");
            len.map(|len| (len, spans.split_off(1)))
        };
        let request = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$12\r\nhello\r\nworld\r\n*1";
        assert_eq!(found(request), Some((request.len() - 2, vec![(8, 3), (17, 0), (24, 12)])));
        for cut in 0..request.len() - 2 {
            assert_eq!(found(&request[..cut]), None);
        }
        let many = |count: usize| format!("*{count}\r\n{}", "$1\r\nx\r\n".repeat(count)).into_bytes();
        assert_eq!(found(&many(64)).map(|(_, spans)| spans.len()), Some(64));
        assert_eq!(found(&many(65)), None);
        let long = |len: usize| format!("*1\r\n${len}\r\n{}\r\n", "x".repeat(len)).into_bytes();
        assert_eq!(found(&long(999_999)).map(|(_, spans)| spans), Some(vec![(13, 999_999)]));
        assert_eq!(found(&long(1_000_000)), None);
        let unusual: [&[u8]; 8] = [
            b"PING\r\n",
            b"*0\r\n",
            b"*-1\r\n",
            b"*01\r\n$1\r\nx\r\n",
            b"*1\r\n$01\r\nx\r\n",
            b"*1\r\n$1\r\nxyz",
            b"*1\r\n+1\r\nx\r\n",
            b"*1\rx$1\r\nx\r\n",
        ];
        for input in unusual {
            assert_eq!(found(input), None, "{}", input.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn what_is_found_at_once_the_parser_finds_too(
            request in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..120), 1..6),
            spoil in prop::option::of((0usize..40, prop::sample::select(b"0123456789*$\r\n x-".to_vec()))),
        ) {
            let mut wire = Vec::new();
            encode_request(&mut wire, &request);
            if let Some((at, byte)) = spoil {
                let at = at % wire.len();
                wire[at] = byte;
            }
            let mut spans = Vec::new();
            if let Some(len) = find_whole(&wire, &mut spans) {
                let words = spans.iter().map(|&(at, len)| wire[at as usize..][..len as usize].to_vec()).collect();
                prop_assert_eq!(one(&wire), (Parsed::Request(len), words));
            } else {
                prop_assert!(spoil.is_some(), "an ordinary request is found");
            }
        }

        #[test]
        fn however_a_request_is_cut_it_is_found(
            requests in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..6), 1..5),
            cuts in prop::collection::vec(1usize..50, 1..200),
        ) {
            let mut wire = Vec::new();
            for request in &requests {
                encode_request(&mut wire, request);
            }
            let mut parser = RequestParser::default();
            let mut start = 0;
            let mut end = 0;
            let mut cuts = cuts.into_iter().cycle();
            let mut found = Vec::new();
            while start < wire.len() {
                match parser.parse(&wire[start..end], &LIMITS) {
                    Parsed::Request(len) => {
                        found.push(parser.arguments(&wire[start..end]).map(<[u8]>::to_vec).collect::<Vec<_>>());
                        parser.clear();
                        start += len;
                    }
                    Parsed::Incomplete(missing) => {
                        prop_assert!(end + missing <= wire.len());
                        end = (end + cuts.next().expect("cycled")).min(wire.len());
                    }
                    Parsed::Error(error) => prop_assert!(false, "{}", error),
                }
            }
            prop_assert_eq!(found, requests);
        }

        #[test]
        fn no_bytes_make_the_parser_panic(
            input in prop::collection::vec(prop::sample::select(b"*$\r\n-+0123456789\"'ax \x00\xff".to_vec()), 0..60)
        ) {
            let mut parser = RequestParser::default();
            for end in 0..=input.len() {
                match parser.parse(&input[..end], &LIMITS) {
                    Parsed::Request(len) => {
                        prop_assert!(len <= end);
                        let _ = parser.arguments(&input[..end]).count();
                        break;
                    }
                    Parsed::Error(_) => break,
                    Parsed::Incomplete(_) => {}
                }
            }
        }
    }
}
