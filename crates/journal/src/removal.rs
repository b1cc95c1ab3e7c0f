//! Tells the removals of a server from those of its clients.
//!
//! A server logs an expiry or an eviction as DEL, UNLINK or HDEL. While it is recorded, it writes the first letter in lower case.
//! Replicas ignore the case, and no client library spells a command so.

/// Each usual name, and its marked form.
const NAMES: [(&[u8], &[u8]); 3] = [(b"DEL", b"dEL"), (b"UNLINK", b"uNLINK"), (b"HDEL", b"hDEL")];

/// The name under which a recorded server logs a removal of its own.
pub fn marked(name: &[u8]) -> &[u8] {
    NAMES.iter().find(|(usual, _)| *usual == name).map_or(name, |(_, marked)| marked)
}

pub fn is_marked(name: &[u8]) -> bool {
    NAMES.iter().any(|(_, marked)| *marked == name)
}

/// Whether Redis and Valkey log their own removals under this name.
pub fn is_ambiguous(name: &[u8]) -> bool {
    NAMES.iter().any(|(usual, _)| *usual == name)
}
