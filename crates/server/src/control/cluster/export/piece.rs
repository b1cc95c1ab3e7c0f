//! Reads a key that doesn't change, piece by piece, for JOURNAL VALUE. The reader keeps the cursor.

use quorate_formats::rdb::WriteOptions;
use quorate_journal::Piece;
use quorate_keyspace::Record;
use quorate_stdx::codec::Wire as _;

use super::copy::{self, Pace, Partial};

/// Bytes after which a piece ends.
const PIECE_BYTES: usize = 512 << 10;

/// The requests of the piece build a copy under `name`. The first cursor is empty. `None` for an invalid one.
pub fn read_piece(entry: &Record, name: &[u8], cursor: &[u8]) -> Option<Piece> {
    let mut piece = Piece { expiry: entry.expiry(), ..Piece::default() };
    let to_valkey = false;
    if cursor.is_empty() && !copy::is_in_pieces(entry.value(), to_valkey) {
        copy::whole(&mut piece.requests, name, entry, &WriteOptions::default(), &mut Vec::new());
        return Some(piece);
    }
    let start = if cursor.is_empty() { (0, 0) } else { <(u64, u64)>::decode(cursor)? };
    let mut partial = Partial::resume(name, entry, start)?;
    while piece.requests.len() < PIECE_BYTES {
        match partial.step(Some(entry), &mut piece.requests) {
            Pace::More => {}
            Pace::Done => return Some(piece),
            Pace::Spoiled => return None,
        }
    }
    piece.next = Some(partial.cursor().encode());
    Some(piece)
}
