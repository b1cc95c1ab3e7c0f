//! Long strings that belong to replies, but are not copied into their buffer.
//!
//! The buffer has a gap for each. Appending to it is harmless. All other uses need [`Lent::copy_into`] first.

use std::sync::Arc;

use quorate_stdx::copy;

/// Strings are lent until they have this many bytes. A socket would hardly take more, and the copy of the rest stays bounded.
const MOST: usize = 1 << 20;

/// The strings that are missing in one buffer.
#[derive(Default)]
pub struct Lent {
    /// Each with the offset of its gap, in ascending order.
    strings: Vec<(usize, Arc<Vec<u8>>)>,
    len: usize,
}

impl Lent {
    /// Bytes of all strings.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether further strings must be copied.
    pub(crate) fn is_full(&self) -> bool {
        self.len >= MOST
    }

    /// Lends `string` to the end of `out`.
    pub(crate) fn append(&mut self, out: &[u8], string: Arc<Vec<u8>>) {
        if string.is_empty() {
            return;
        }
        self.len += string.len();
        self.strings.push((out.len(), string));
    }

    /// The whole output: the parts of `out`, with the strings between them.
    pub fn pieces<'a>(&'a self, out: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.pieces_from(0, out)
    }

    /// The same for the end of a buffer, which begins at the offset `start`.
    fn pieces_from<'a>(&'a self, start: usize, end: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let last = self.strings.last().map_or(0, |(gap, _)| gap - start);
        let mut from = 0;
        let strings = self
            .strings
            .iter()
            .flat_map(move |(gap, string)| [&end[std::mem::replace(&mut from, gap - start)..gap - start], &string[..]]);
        strings.chain([&end[last..]])
    }

    /// Fills the gaps of `out`.
    #[inline]
    pub fn copy_into(&mut self, out: &mut Vec<u8>) {
        if !self.is_empty() {
            self.rewrite(out, self.strings[0].0, 0);
        }
    }

    /// Removes the first `sent` bytes of [`Lent::pieces`], and leaves all others in `out`.
    pub fn copy_rest_into(&mut self, out: &mut Vec<u8>, sent: usize) {
        if sent < out.len() + self.len {
            return self.rewrite(out, 0, sent);
        }
        out.clear();
        self.clear();
    }

    /// Replaces `out` from `start` on by the pieces from there, except for their first `skipped` bytes.
    #[cold]
    fn rewrite(&mut self, out: &mut Vec<u8>, start: usize, mut skipped: usize) {
        let end = out.split_off(start);
        out.reserve(end.len() + self.len - skipped);
        for piece in self.pieces_from(start, &end) {
            copy::append(out, piece.get(skipped..).unwrap_or_default());
            skipped = skipped.saturating_sub(piece.len());
        }
        self.clear();
    }

    fn clear(&mut self) {
        self.strings.clear();
        self.len = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &[u8] = b"first:abc,de,fgh.";

    fn with_gaps() -> (Lent, Vec<u8>) {
        let mut lent = Lent::default();
        let mut out = b"first:".to_vec();
        for (string, behind) in [("abc", ","), ("d", ""), ("", ""), ("e", ","), ("fgh", ".")] {
            lent.append(&out, Arc::new(string.into()));
            out.extend_from_slice(behind.as_bytes());
        }
        (lent, out)
    }

    #[test]
    fn the_strings_fill_their_gaps() {
        let (mut lent, mut out) = with_gaps();
        assert_eq!((Vec::from_iter(lent.pieces(&out)).concat(), lent.len()), (WHOLE.to_vec(), 8));
        lent.copy_into(&mut out);
        assert_eq!((&out[..], lent.len(), lent.pieces(&out).count()), (WHOLE, 0, 1));
    }

    #[test]
    fn the_rest_is_right_wherever_a_socket_stops() {
        for sent in 0..=WHOLE.len() {
            let (mut lent, mut out) = with_gaps();
            lent.copy_rest_into(&mut out, sent);
            assert_eq!((&out[..], lent.len(), lent.pieces(&out).count()), (&WHOLE[sent..], 0, 1));
        }
    }

    #[test]
    fn strings_beyond_the_limit_are_copied_at_once() {
        let mut lent = Lent::default();
        let mut out = Vec::new();
        let string = Arc::new(vec![1; MOST / 2]);
        let mut writer = crate::ReplyWriter::new(&mut out, crate::Protocol::Resp2);
        for _ in 0..5 {
            writer.lend_bulk(Arc::clone(&string), &mut lent);
        }
        let framing = format!("${}\r\n\r\n", string.len()).len();
        assert_eq!((lent.len(), out.len()), (MOST, MOST / 2 * 3 + 5 * framing));
    }
}
