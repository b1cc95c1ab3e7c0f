//! Finds the ends of replies in a stream, without keeping them. A proxy needs no more than that.
//!
//! The stream may come in pieces of any size. Nothing is checked: in an invalid stream the ends are wrong, and its
//! receiver closes the connection anyway.

/// Bytes of a line that are kept: enough for its type and any length.
const LINE_MAX: usize = 24;

/// A reply that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    /// Its first byte, such as `>` for a push.
    pub kind: u8,
    /// Its end in the bytes that were passed last.
    pub end: usize,
}

/// The position in the replies of a connection.
#[derive(Debug, Default)]
pub struct Framer {
    /// The first byte of the frame; `None` between two frames.
    kind: Option<u8>,
    /// Elements of the frame that have not ended, at any depth.
    elements: u64,
    /// Bytes that the current string lacks, with the end of its line.
    missing: u64,
    line: Vec<u8>,
}

impl Framer {
    pub fn of_replies() -> Framer {
        Framer::default()
    }

    /// Passes the next bytes, and calls `on_frame` for each frame that ends in them.
    pub fn feed(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(Frame)) {
        let len = bytes.len();
        while let Some(&first) = bytes.first() {
            if self.kind.is_none() {
                self.kind = Some(first);
                self.elements = 1;
            }
            let used = if self.missing > 0 { self.skip_string(bytes) } else { self.read_line(bytes) };
            bytes = &bytes[used..];
            if let Some(kind) = self.kind.take_if(|_| self.elements == 0) {
                on_frame(Frame { kind, end: len - bytes.len() });
            }
        }
    }

    /// Returns the number of bytes that belong to the current string.
    fn skip_string(&mut self, bytes: &[u8]) -> usize {
        let used = self.missing.min(bytes.len() as u64) as usize;
        self.missing -= used as u64;
        if self.missing == 0 {
            self.elements -= 1;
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
        self.line.extend_from_slice(&text[..text.len().min(LINE_MAX - self.line.len())]);
        let Some(end) = end else { return bytes.len() };
        self.on_line();
        self.line.clear();
        end + 1
    }

    fn on_line(&mut self) {
        let line = self.line.trim_ascii_end();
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encode_request;

    /// The kinds of the frames in a stream that comes in pieces of this size, and whether the last one has ended.
    fn frames(stream: &[u8], size: usize) -> (Vec<u8>, bool) {
        let mut framer = Framer::of_replies();
        let mut found = Vec::new();
        for piece in stream.chunks(size) {
            framer.feed(piece, |frame| found.push(frame.kind));
        }
        (found, framer.kind.is_none())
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
                assert_eq!(frames(reply, size), (vec![reply[0]], true));
                assert_eq!(frames(&reply[..reply.len() - 1], size), (Vec::new(), false));
            }
        }
    }

    proptest! {
        #[test]
        fn arrays_of_strings_are_found_in_pieces_of_any_size(
            requests in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..30), 1..4), 0..5),
            size in 1..40_usize,
        ) {
            let mut stream = Vec::new();
            let mut ends = Vec::new();
            for words in &requests {
                encode_request(&mut stream, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
                ends.push(stream.len());
            }
            let mut framer = Framer::of_replies();
            let mut found = Vec::new();
            for (index, piece) in stream.chunks(size).enumerate() {
                framer.feed(piece, |frame| found.push(index * size + frame.end));
            }
            prop_assert_eq!(found, ends);
            prop_assert_eq!(frames(&stream, size), (vec![b'*'; requests.len()], true));
        }

        #[test]
        fn any_bytes_give_the_same_frames_however_they_are_cut(
            stream in prop::collection::vec(prop::sample::select(b"*$%|>+- \r\n\n019a".to_vec()), 0..80),
            size in 1..10_usize,
        ) {
            prop_assert_eq!(frames(&stream, size), frames(&stream, 100));
        }
    }
}
