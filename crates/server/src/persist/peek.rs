//! Finds out from its beginning whether a snapshot has any keys, and its lineage.

use std::io::{self, BufRead, Read};

use quorate_formats::rdb::{self, Item, ReadOptions, Reader, Sanitize};
use quorate_stdx::Lineage;

/// A snapshot that is longer than this counts as having keys, bytes. Before its first key, only functions take room.
const HEAD_MAX: u64 = 64 << 20;

#[derive(Debug, Default)]
pub struct Head {
    /// `Some(0)` if the snapshot has no keys, `None` if it has some.
    pub keys: Option<u64>,
    pub lineage: Option<Lineage>,
}

pub fn head(input: impl BufRead) -> Result<Head, rdb::Error> {
    let mut head = Head::default();
    read(input, &mut head).map(|()| head)
}

fn read(input: impl BufRead, head: &mut Head) -> Result<(), rdb::Error> {
    let mut reader = Reader::new(input, ReadOptions { sanitize: Sanitize::No, ..ReadOptions::default() })?;
    while head.keys.is_none() {
        match reader.next()? {
            Item::Aux { key, value } if *key == *rdb::LINEAGE.as_bytes() => {
                head.lineage = Lineage::parse(&value);
            }
            Item::Entry(_) => break,
            Item::End { .. } => head.keys = Some(0),
            _ => {}
        }
    }
    Ok(())
}

/// As [`head`], for a snapshot that can be read only once. Also returns the bytes that it has taken from `input`.
pub fn arriving_head(input: impl BufRead) -> Result<(Head, Vec<u8>), rdb::Error> {
    let mut recorded = Recorded { input: input.take(HEAD_MAX), bytes: Vec::new() };
    let mut head = Head::default();
    match read(&mut recorded, &mut head) {
        Err(rdb::Error::Truncated { .. }) if recorded.input.limit() == 0 => {}
        found => found?,
    }
    Ok((head, recorded.bytes))
}

/// Keeps a copy of all bytes that are consumed.
struct Recorded<R> {
    input: R,
    bytes: Vec<u8>,
}

impl<R: BufRead> Read for Recorded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for Recorded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        // These bytes are in the buffer already. If the input has failed meanwhile, the next read reports that.
        if count > 0
            && let Ok(buffer) = self.input.fill_buf()
        {
            self.bytes.extend_from_slice(&buffer[..count]);
        }
        self.input.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const EMPTY: &[u8] = b"REDIS0009\xfa\x01a\x01b\xff\0\0\0\0\0\0\0\0";
    const ONE_KEY: &[u8] = b"REDIS0009\xfe\0\0\x01k\x01v\xff\0\0\0\0\0\0\0\0";

    #[test]
    fn the_answer_does_not_depend_on_the_pieces_in_which_a_snapshot_arrives() {
        for (snapshot, expected) in [(EMPTY, Some(0)), (ONE_KEY, None)] {
            let sent = [snapshot, b"stream"].concat();
            for piece in 1..=sent.len() {
                let mut input = BufReader::with_capacity(piece, &sent[..]);
                let (found, mut bytes) = arriving_head(&mut input).unwrap();
                assert!(found.keys == expected && bytes.len() <= snapshot.len(), "pieces of {piece}");
                input.read_to_end(&mut bytes).unwrap();
                assert_eq!(bytes, sent);
            }
        }
    }

    #[test]
    fn a_snapshot_that_breaks_off_before_its_first_key_is_an_error() {
        assert!((0..EMPTY.len()).all(|len| arriving_head(&EMPTY[..len]).is_err()));
    }

    #[test]
    fn a_long_first_key_is_not_kept_as_a_whole() {
        let endless = b"REDIS0009\0\x01k\x80\x10\0\0\0".chain(BufReader::new(io::repeat(b'v')));
        let (found, bytes) = arriving_head(endless).unwrap();
        assert_eq!((found.keys, bytes.len() as u64), (None, HEAD_MAX));
    }
}
