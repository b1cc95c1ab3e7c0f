//! Replies: one writer for both protocol versions.
//!
//! A short request can ask for more than the machine's memory. So a writer may have a limit, which it checks whenever its buffer must
//! grow. It *cuts* a reply that doesn't fit: it makes the buffer just longer than the limit, and drops the rest. A buffer that is longer
//! than its limit must never be sent or parsed.

use std::sync::Arc;

use quorate_stdx::copy;

use crate::Lent;

/// The protocol version of a connection, which the client selects with HELLO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// RESP2, the version of every new connection.
    #[default]
    Resp2,
    Resp3,
}

/// Appends replies to a connection's output.
pub struct ReplyWriter<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// Most bytes in `out`.
    limit: usize,
}

/// Most bytes of a value besides its text: its mark, a number and line ends.
const FRAME: usize = 32;
/// Most bytes of a double's text.
const DOUBLE: usize = 99;

/// The place of an array, set or map whose length is not known yet.
#[must_use = "an array that is begun has to be closed with its length"]
pub struct Deferred(usize);

impl<'a> ReplyWriter<'a> {
    /// A writer that appends to `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> ReplyWriter<'a> {
        ReplyWriter::within(out, protocol, usize::MAX)
    }

    /// A writer that cuts its reply when `out` would have more than `limit` bytes.
    #[inline]
    pub fn within(out: &'a mut Vec<u8>, protocol: Protocol, limit: usize) -> ReplyWriter<'a> {
        ReplyWriter { out, protocol, limit }
    }

    /// Whether the buffer is beyond its limit, so that it is no use to write more.
    #[inline]
    pub fn is_cut(&self) -> bool {
        self.out.len() > self.limit
    }

    /// Makes room for a value with a text of `len` bytes. Returns false if it must be dropped.
    #[inline(always)]
    fn has_room(&mut self, len: usize) -> bool {
        self.out.capacity() - self.out.len() >= len + FRAME || self.grow(len, FRAME)
    }

    /// Makes room for `len` bytes that are certain to come, and `more` that may.
    #[cold]
    fn grow(&mut self, len: usize, more: usize) -> bool {
        let used = self.out.len();
        if used + len > self.limit {
            self.out.reserve_exact((self.limit + 1).saturating_sub(used));
            self.out.resize(used.max(self.limit + 1), 0);
            return false;
        }
        // A move needs the old and the new memory at once, so a buffer moves for the last time below half of its limit.
        let doubled = 2 * self.out.capacity();
        let capacity = if doubled > self.limit / 2 { self.limit.saturating_add(more) } else { doubled };
        self.out.reserve_exact(capacity.max(used + len + more) - used);
        true
    }

    /// A value of a few bytes.
    #[inline(always)]
    fn short(&mut self, value: &[u8]) {
        if self.has_room(0) {
            self.out.extend_from_slice(value);
        }
    }

    #[inline(always)]
    fn number(&mut self, mark: u8, value: i64) {
        if self.has_room(0) {
            push_prefixed(self.out, mark, value);
        }
    }

    /// A value that ends with its line.
    fn line(&mut self, mark: u8, text: &[u8]) {
        if self.has_room(text.len()) {
            self.out.push(mark);
            self.out.extend_from_slice(text);
            self.out.extend_from_slice(b"\r\n");
        }
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Bytes in the buffer, earlier replies included.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether the buffer is empty, earlier replies included.
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Removes everything behind the first `len` bytes of the buffer.
    pub fn truncate(&mut self, len: usize) {
        self.out.truncate(len);
    }

    /// `+OK`
    #[inline]
    pub fn ok(&mut self) {
        self.short(b"+OK\r\n");
    }

    /// A simple string. It must not contain CR or LF.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']));
        self.line(b'+', text.as_bytes());
    }

    /// An error. `text` starts with the error's code, without the `-`. Line breaks become blanks, so that text from a
    /// client can't forge a second reply (CVE-2025-67733).
    pub fn error(&mut self, text: &[u8]) {
        let end = text.iter().rposition(|&byte| byte != b'\r' && byte != b'\n').map_or(0, |last| last + 1);
        let trimmed = &text[..end];
        if !self.has_room(trimmed.len()) {
            return;
        }
        self.out.push(b'-');
        self.out.extend(trimmed.iter().map(|&byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn int(&mut self, value: i64) {
        self.number(b':', value);
    }

    /// A count as an integer.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.int(value as i64);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if self.has_room(bytes.len()) {
            put_bulk(self.out, bytes);
        }
    }

    /// As [`ReplyWriter::bulk`], without a copy. `lent` must belong to this buffer.
    #[cold]
    pub fn lend_bulk(&mut self, string: Arc<Vec<u8>>, lent: &mut Lent) {
        if lent.is_full() {
            return self.bulk(&string);
        }
        push_prefixed(self.out, b'$', string.len() as i64);
        lent.append(self.out, string);
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer as a bulk string.
    pub fn bulk_int(&mut self, value: i64) {
        let mut buffer = itoa::Buffer::new();
        self.bulk(buffer.format(value).as_bytes());
    }

    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        if let Some(bytes) = bytes { self.bulk(bytes) } else { self.null() }
    }

    #[inline]
    pub fn int_or_null(&mut self, value: Option<i64>) {
        if let Some(value) = value { self.int(value) } else { self.null() }
    }

    /// The null reply.
    #[inline]
    pub fn null(&mut self) {
        self.short(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// The null array. It differs from [`ReplyWriter::null`] only in RESP2.
    pub fn null_array(&mut self) {
        self.short(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// The head of an array of `len` elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.number(b'*', len as i64);
    }

    /// The head of a map of `pairs` pairs; in RESP2 an array of twice as many elements.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.number(b'*', 2 * pairs as i64),
            Protocol::Resp3 => self.number(b'%', pairs as i64),
        }
    }

    /// The head of a set of `len` elements; in RESP2 an array.
    pub fn set(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.number(b'*', len as i64),
            Protocol::Resp3 => self.number(b'~', len as i64),
        }
    }

    /// The head of an out-of-band message of `len` elements; in RESP2 an array.
    pub fn push(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.number(b'*', len as i64),
            Protocol::Resp3 => self.number(b'>', len as i64),
        }
    }

    /// A double that is already formatted as text; in RESP2 a bulk string.
    pub fn double_text(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.line(b',', text),
        }
    }

    /// A double whose text `write` appends, at most 99 bytes; in RESP2 a bulk string.
    #[inline]
    pub fn double_from(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if self.out.capacity() - self.out.len() < DOUBLE + FRAME && !self.grow(0, DOUBLE + FRAME) {
            return;
        }
        match self.protocol {
            Protocol::Resp2 => {
                let head = self.out.len();
                self.out.extend_from_slice(b"$0\r\n");
                write(self.out);
                let len = self.out.len() - head - 4;
                assert!(len <= DOUBLE, "a double's text is short");
                self.out[head + 1] = b'0' + (len % 10) as u8;
                if len >= 10 {
                    self.out.insert(head + 1, b'0' + (len / 10) as u8);
                }
            }
            Protocol::Resp3 => {
                self.out.push(b',');
                write(self.out);
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// A boolean; in RESP2 the integer 0 or 1.
    pub fn boolean(&mut self, value: bool) {
        match self.protocol {
            Protocol::Resp2 => self.int(i64::from(value)),
            Protocol::Resp3 => self.short(if value { b"#t\r\n" } else { b"#f\r\n" }),
        }
    }

    /// An integer of any size, as decimal digits; in RESP2 a bulk string.
    pub fn big_number(&mut self, digits: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits),
            Protocol::Resp3 => self.line(b'(', digits),
        }
    }

    /// Text for people, with its format (`txt`, `mkd`); in RESP2 a bulk string.
    pub fn verbatim(&mut self, kind: &[u8; 3], text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                if !self.has_room(text.len()) {
                    return;
                }
                push_prefixed(self.out, b'=', text.len() as i64 + 4);
                self.out.extend_from_slice(kind);
                self.out.push(b':');
                copy::append(self.out, text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// A reply that is already encoded.
    pub fn raw(&mut self, reply: &[u8]) {
        if self.has_room(reply.len()) {
            copy::append(self.out, reply);
        }
    }

    /// Begins an array, set or map whose length is known only at its end.
    pub fn deferred(&mut self) -> Deferred {
        Deferred(self.out.len())
    }

    pub fn close_array(&mut self, at: Deferred, len: usize) {
        self.close(at, b'*', len as i64);
    }

    pub fn close_set(&mut self, at: Deferred, len: usize) {
        let mark = if self.protocol == Protocol::Resp3 { b'~' } else { b'*' };
        self.close(at, mark, len as i64);
    }

    pub fn close_map(&mut self, at: Deferred, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.close(at, b'*', 2 * pairs as i64),
            Protocol::Resp3 => self.close(at, b'%', pairs as i64),
        }
    }

    fn close(&mut self, at: Deferred, mark: u8, len: i64) {
        if self.has_room(0) {
            let mut head = Vec::with_capacity(FRAME);
            push_prefixed(&mut head, mark, len);
            self.out.splice(at.0..at.0, head);
        }
    }
}

#[inline]
fn push_prefixed(out: &mut Vec<u8>, mark: u8, value: i64) {
    if (0..10).contains(&value) {
        out.extend_from_slice(&[mark, b'0' + value as u8, b'\r', b'\n']);
    } else if (10..100).contains(&value) {
        let tens = value as u8 / 10;
        let ones = value as u8 % 10;
        out.extend_from_slice(&[mark, b'0' + tens, b'0' + ones, b'\r', b'\n']);
    } else {
        let mut buffer = itoa::Buffer::new();
        out.push(mark);
        out.extend_from_slice(buffer.format(value).as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

#[inline]
pub fn push_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 16);
    put_bulk(out, bytes);
}

#[inline(always)]
fn put_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    push_prefixed(out, b'$', bytes.len() as i64);
    copy::append(out, bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends the head of an array of `len` bulk strings.
#[inline]
pub fn push_multibulk(out: &mut Vec<u8>, len: usize) {
    push_prefixed(out, b'*', len as i64);
}

pub fn push_int(out: &mut Vec<u8>, value: i64) {
    push_prefixed(out, b':', value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_value_is_cut_at_the_limit_and_whole_below_it() {
        let kinds: [fn(&mut ReplyWriter<'_>); 15] = [
            |writer| writer.ok(),
            |writer| writer.simple("QUEUED"),
            |writer| writer.error(b"ERR no"),
            |writer| writer.int(i64::MIN),
            |writer| writer.bulk(&[b'x'; 700]),
            |writer| writer.null(),
            |writer| writer.null_array(),
            |writer| writer.map(3),
            |writer| writer.double_text(b"1.5"),
            |writer| writer.double_from(|out| out.extend_from_slice(&[b'1'; DOUBLE])),
            |writer| writer.boolean(true),
            |writer| writer.big_number(b"12"),
            |writer| writer.verbatim(b"txt", b"text"),
            |writer| writer.raw(b":1\r\n"),
            |writer| {
                let at = writer.deferred();
                writer.close_set(at, 0);
            },
        ];
        for (kind, write) in kinds.iter().enumerate() {
            for protocol in [Protocol::Resp2, Protocol::Resp3] {
                let written = |limit| {
                    let mut out = Vec::new();
                    let mut writer = ReplyWriter::within(&mut out, protocol, limit);
                    for _ in 0..1000 {
                        write(&mut writer);
                    }
                    (writer.is_cut(), out)
                };
                let (_, whole) = written(usize::MAX);
                assert_eq!(written(whole.len()), (false, whole.clone()), "kind {kind}");
                for limit in [0, 1, whole.len() / 3, whole.len() - 1] {
                    let (is_cut, out) = written(limit);
                    assert!(is_cut && out.capacity() <= limit + DOUBLE + FRAME, "kind {kind}, limit {limit}");
                }
            }
        }
    }

    #[test]
    fn a_buffer_with_more_than_half_of_its_limit_never_moves() {
        let mut out = Vec::new();
        for _ in 0..100 {
            ReplyWriter::within(&mut out, Protocol::Resp2, 38_000).bulk(&[b'x'; 500]);
            assert!(out.len() <= 19_000 || out.capacity() >= 38_000, "{} of {}", out.len(), out.capacity());
        }
    }

    fn written(protocol: Protocol, write: impl Fn(&mut ReplyWriter<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut ReplyWriter::new(&mut out, protocol));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn the_versions_differ_where_they_should() {
        type Write<'a> = &'a dyn Fn(&mut ReplyWriter<'_>);
        let cases: [(Write<'_>, &str, &str); 9] = [
            (&|w| w.null(), "$-1\r\n", "_\r\n"),
            (&|w| w.null_array(), "*-1\r\n", "_\r\n"),
            (&|w| w.map(2), "*4\r\n", "%2\r\n"),
            (&|w| w.set(12), "*12\r\n", "~12\r\n"),
            (&|w| w.push(3), "*3\r\n", ">3\r\n"),
            (&|w| w.double_text(b"1.5"), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (&|w| w.boolean(true), ":1\r\n", "#t\r\n"),
            (&|w| w.big_number(b"123"), "$3\r\n123\r\n", "(123\r\n"),
            (&|w| w.verbatim(b"txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        ];
        for (write, resp2, resp3) in cases {
            assert_eq!(written(Protocol::Resp2, write), resp2);
            assert_eq!(written(Protocol::Resp3, write), resp3);
        }
    }

    #[test]
    fn a_deferred_array_gets_its_length_at_the_end() {
        let text = written(Protocol::Resp2, |w| {
            let at = w.deferred();
            w.int(1);
            w.int(-20);
            w.close_array(at, 2);
        });
        assert_eq!(text, "*2\r\n:1\r\n:-20\r\n");
    }

    #[test]
    fn an_error_cannot_forge_a_second_reply() {
        assert_eq!(written(Protocol::Resp2, |w| w.error(b"ERR a\r\n+OK\r\n")), "-ERR a  +OK\r\n");
    }
}
