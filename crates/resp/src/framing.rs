//! Finds the ends of requests or replies in a stream, without keeping them. A proxy needs no more than that.
//!
//! The stream may come in pieces of any size. Nothing is checked: in an invalid stream the ends are wrong, and its
//! receiver closes the connection anyway.

/// Bytes of a name that are kept. The longest name that matters to a proxy is PUNSUBSCRIBE.
const NAME_MAX: usize = 16;
/// Bytes of a line that are kept: enough for its type and any length.
const LINE_MAX: usize = 24;

/// A request or a reply that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Its first byte, such as `>` for a push.
    pub kind: u8,
    /// The first 16 bytes of a request's first word. `None` for a reply, and for a request without words.
    pub name: Option<&'a [u8]>,
    /// Its end in the bytes that were passed last.
    pub end: usize,
}

/// The position in one direction of a connection.
#[derive(Debug, Default)]
pub struct Framer {
    is_for_requests: bool,
    /// The first byte of the frame; `None` between two frames.
    kind: Option<u8>,
    /// Elements of the frame that have not ended, at any depth.
    elements: u64,
    /// Bytes that the current string lacks, with the end of its line.
    missing: u64,
    line: Vec<u8>,
    name: Vec<u8>,
    has_name: bool,
}

impl Framer {
    pub fn of_requests() -> Framer {
        Framer { is_for_requests: true, ..Framer::default() }
    }

    pub fn of_replies() -> Framer {
        Framer::default()
    }

    /// Whether all frames so far have ended.
    pub fn is_between(&self) -> bool {
        self.kind.is_none()
    }

    /// Passes the next bytes, and calls `on_frame` for each frame that ends in them.
    pub fn feed(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(Frame<'_>)) {
        let len = bytes.len();
        while let Some(&first) = bytes.first() {
            if self.kind.is_none() {
                (self.kind, self.elements, self.has_name) = (Some(first), 1, false);
                self.name.clear();
            }
            let used = if self.missing > 0 { self.skip_string(bytes) } else { self.read_line(bytes) };
            bytes = &bytes[used..];
            if let Some(kind) = self.kind.take_if(|_| self.elements == 0) {
                let name = (self.is_for_requests && self.has_name).then_some(&self.name[..]);
                on_frame(Frame { kind, name, end: len - bytes.len() });
            }
        }
    }

    /// Returns the number of bytes that belong to the current string.
    fn skip_string(&mut self, bytes: &[u8]) -> usize {
        let at_most = |count: u64| usize::try_from(count).map_or(bytes.len(), |count| count.min(bytes.len()));
        let used = at_most(self.missing);
        if !self.has_name {
            keep(&mut self.name, &bytes[..at_most(self.missing.saturating_sub(2))], NAME_MAX);
        }
        self.missing -= used as u64;
        if self.missing == 0 {
            (self.elements, self.has_name) = (self.elements - 1, true);
        }
        used
    }

    /// Returns the number of bytes that belong to the current line.
    fn read_line(&mut self, bytes: &[u8]) -> usize {
        let end = memchr::memchr(b'\n', bytes);
        let mut text = &bytes[..end.unwrap_or(bytes.len())];
        if self.line.is_empty() {
            text = text.trim_ascii_start();
        }
        keep(&mut self.line, text, LINE_MAX);
        let Some(end) = end else { return bytes.len() };
        self.on_line();
        self.line.clear();
        end + 1
    }

    fn on_line(&mut self) {
        let line = self.line.trim_ascii_end();
        if self.is_for_requests && self.kind != Some(b'*') {
            keep(&mut self.name, line.split(u8::is_ascii_whitespace).next().unwrap_or_default(), NAME_MAX);
            (self.elements, self.has_name) = (0, !line.is_empty());
            return;
        }
        // A negative length means null.
        let length = line.get(1..).and_then(|digits| std::str::from_utf8(digits).ok()?.parse::<u64>().ok());
        let more = match (line.first(), length) {
            (Some(b'$' | b'=' | b'!'), Some(length)) => return self.missing = length.saturating_add(2),
            (Some(b'*' | b'~' | b'>'), Some(length)) => length,
            (Some(b'%'), Some(length)) => length.saturating_mul(2),
            // Attributes come before the value that they describe.
            (Some(b'|'), Some(length)) => length.saturating_mul(2).saturating_add(1),
            _ => 0,
        };
        self.elements = (self.elements - 1).saturating_add(more);
    }
}

fn keep(kept: &mut Vec<u8>, bytes: &[u8], most: usize) {
    kept.extend_from_slice(&bytes[..bytes.len().min(most - kept.len())]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encode_request;

    /// The kind and the name of a frame.
    type Found = (u8, Option<Vec<u8>>);

    /// The frames of a stream that comes in pieces of this size, and whether the last one has ended.
    fn frames(mut framer: Framer, stream: &[u8], size: usize) -> (Vec<Found>, bool) {
        let mut found = Vec::new();
        for piece in stream.chunks(size) {
            framer.feed(piece, |frame| found.push((frame.kind, frame.name.map(<[u8]>::to_vec))));
        }
        (found, framer.is_between())
    }

    #[test]
    fn each_kind_of_reply_ends_with_its_last_byte() {
        for reply in [
            "+OK\r\n",
            "$-1\r\n",
            "*-1\r\n",
            "*0\r\n",
            "$0\r\n\r\n",
            "$4\r\n\r\n*1\r\n",
            "=7\r\ntxt:a\nb\r\n",
            "*2\r\n*1\r\n:1\r\n%1\r\n+a\r\n~1\r\n_\r\n",
            "|1\r\n+ttl\r\n:3\r\n,1.5\r\n",
            ">2\r\n$6\r\nMOVING\r\n:7\r\n",
            "-ERR a text that is longer than the part of a line that is kept\r\n",
        ] {
            let reply = reply.as_bytes();
            for size in [1, 3, 100] {
                assert_eq!(frames(Framer::of_replies(), reply, size), (vec![(reply[0], None)], true));
                assert_eq!(frames(Framer::of_replies(), &reply[..reply.len() - 1], size), (Vec::new(), false));
            }
        }
    }

    #[test]
    fn inline_and_empty_requests_are_frames_too() {
        let (found, is_between) = frames(Framer::of_requests(), b"\r\n  multi \r\n*0\r\n$5 x\n", 2);
        let names: Vec<Option<&[u8]>> = found.iter().map(|(_, name)| name.as_deref()).collect();
        assert_eq!((names, is_between), (vec![None, Some(&b"multi"[..]), None, Some(b"$5")], true));
    }

    proptest! {
        #[test]
        fn requests_are_found_in_pieces_of_any_size(
            requests in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..30), 1..4), 0..5),
            size in 1..40_usize,
        ) {
            let mut stream = Vec::new();
            for words in &requests {
                encode_request(&mut stream, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
            let expected = requests.iter().map(|words| (b'*', Some(words[0].iter().copied().take(NAME_MAX).collect())));
            prop_assert_eq!(frames(Framer::of_requests(), &stream, size), (expected.collect(), true));
        }

        #[test]
        fn any_bytes_give_the_same_frames_however_they_are_cut(
            stream in prop::collection::vec(prop::sample::select(b"*$%|>+- \r\n\n019a".to_vec()), 0..80),
            size in 1..10_usize,
        ) {
            for framer in [Framer::of_requests, Framer::of_replies] {
                prop_assert_eq!(frames(framer(), &stream, size), frames(framer(), &stream, 100));
            }
        }
    }
}
