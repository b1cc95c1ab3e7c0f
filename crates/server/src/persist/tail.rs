//! The last bytes of the replication history in an append-only file, from which the backlog is filled after a start.

use std::collections::VecDeque;

use quorate_keyspace::Db;
use quorate_replog::Past;
use quorate_stdx::Offset;

/// Bytes of a piece.
const PIECE: usize = 16 << 10;

/// The bytes are kept in pieces, so that neither growing nor the move to the backlog needs their memory twice.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Tail {
    /// All but the last one are full.
    pieces: VecDeque<Vec<u8>>,
    /// Number of bytes that were appended after the last gap.
    gapless: u64,
    /// The offsets from which on the requests are in another database.
    databases: VecDeque<(Offset, Db)>,
}

impl Tail {
    pub fn bytes(&self) -> u64 {
        self.pieces.back().map_or(0, |last| (self.pieces.len() - 1) * PIECE + last.len()) as u64
    }

    pub fn clear(&mut self) {
        *self = Tail::default();
    }

    /// Number of bytes at the end from which a replica can continue.
    pub fn exact_bytes(&self) -> u64 {
        self.gapless.min(self.bytes())
    }

    /// Lets replicas continue before a gap, too. They get its line feeds, and miss the PINGs and messages that were there.
    pub fn serve_gaps(&mut self) {
        self.gapless = self.bytes();
    }

    /// Fills a gap of `bytes` that change no data, so that the writes before it can still be set aside.
    pub fn skip(&mut self, bytes: u64, most: usize) {
        if bytes > most as u64 {
            return self.clear();
        }
        for start in (0..bytes as usize).step_by(PIECE) {
            self.append(&[b'\n'; PIECE][..PIECE.min(bytes as usize - start)], most);
        }
        self.gapless = 0;
    }

    /// The bytes end at the offset `end`, and the next ones are in `db`.
    pub fn note_database(&mut self, end: Offset, db: Db) {
        if self.databases.back().is_none_or(|(_, last)| *last != db) {
            self.databases.push_back((end, db));
            while self.databases.get(1).is_some_and(|(next, _)| next.0.saturating_add(self.bytes()) <= end.0) {
                self.databases.pop_front();
            }
        }
    }

    /// Appends `bytes`, and drops the pieces that the last `most` bytes don't need.
    pub fn append(&mut self, mut bytes: &[u8], most: usize) {
        self.gapless += bytes.len() as u64;
        while !bytes.is_empty() {
            match self.pieces.back_mut().filter(|last| last.len() < PIECE) {
                Some(last) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(PIECE - last.len()));
                    last.extend_from_slice(fitting);
                    bytes = rest;
                }
                None => self.pieces.push_back(Vec::with_capacity(PIECE)),
            }
        }
        while self.pieces.len() > 1 && self.bytes() - PIECE as u64 >= most as u64 {
            self.pieces.pop_front();
        }
    }

    pub fn into_past(self) -> Past<impl Iterator<Item = Vec<u8>>> {
        let bytes = self.bytes();
        let exact = self.exact_bytes();
        Past { pieces: self.pieces.into_iter(), bytes, exact, databases: self.databases.into() }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn it_is_the_end_of_what_was_appended_and_at_most_a_piece_too_long() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut tail = Tail::default();
            let mut all = Vec::new();
            let most = rng.below(4 * PIECE as u64) as usize;
            for _ in 0..10 {
                let bytes: Vec<u8> = (0..rng.below(PIECE as u64 * 3 / 2)).map(|_| rng.below(256) as u8).collect();
                tail.append(&bytes, most);
                all.extend(bytes);
            }
            let bytes = tail.bytes();
            let kept = tail.into_past().pieces.flatten().collect::<Vec<u8>>();
            assert!(all.ends_with(&kept) && bytes == kept.len() as u64, "seed {seed}");
            assert!((most.min(all.len())..=most + PIECE).contains(&kept.len()), "seed {seed}");
        }
    }
}
