//! The append-only file, which consists of several files. A manifest names a *base* (the dataset at one moment) and
//! *increments* (the later writes, in order).
//!
//! - [`Manifest`]: the files, and the purpose of each.
//! - [`Reader`]: the requests of one file, and where each ends.
//!
//! A file holds requests as clients send them, and annotations: lines that begin with `#`. Redis writes `#TS:`, a time,
//! and ignores all others. Six annotations are ours. They tell which part of a replication history the file's requests
//! are. The first request starts at the offset that the base names, and each byte of a request advances the offset by
//! one:
//!
//! - `#SKIP:n`: the history has `n` bytes here that change no data, and the file leaves them out.
//! - `#REPL:id:n`: from here on the replication ID is `id`, and the offset is `n`.
//! - `#LINEAGE:word`, then lines `#LINEAGE,word`: the lineage at the next `#REPL`. Each word has a line, because readers limit
//!   the length of lines.
//! - `#TERM:shard:n:id`: a [`TermRecord`] for the last lineage.
//! - `#SUM:n:bytes:crc`: a [`Seal`]. Only members of a sync set write it.
//! - `#SYNCED:n`: a write with a seal begins, and the first `n` bytes of this file are on disk. See [`Audit`].
//!
//! In our files SELECT is spelled [`SELECT`]. A server that continues another server's file always selects a database
//! first. So a SELECT in capitals shows that another server, which does not know the history, has written to the file.
//! From there on the offset is unknown.

mod audit;
mod manifest;
mod reader;
mod seal;

use std::ops::Range;

use quorate_stdx::{Lineage, Offset, ReplId, TermRecord};

pub use audit::{Audit, Rest, filled_length, is_bad_page};
pub use manifest::{Manifest, ManifestError, Part};
pub use reader::{Error, Item, Reader};
pub use seal::{Seal, Unsealed, Verifier};

/// Our spelling of SELECT in a file.
pub const SELECT: &[u8; 6] = b"select";

/// The content of an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Annotation {
    /// Time of the requests that follow, in seconds since the Unix epoch.
    Time(i64),
    /// Number of bytes of the history that the file leaves out here.
    Skipped(u64),
    /// The replication ID from here on, and the offset.
    Position(ReplId, Offset),
    Seal(Seal),
    Term(TermRecord),
    /// Announces a write with a seal. This many bytes of the file were on disk before it.
    Synced(u64),
    /// Any other line; we ignore it.
    Other,
}

impl Annotation {
    /// Parses a line that begins with `#`, without its line end.
    pub fn parse(line: &[u8]) -> Annotation {
        let number = |digits: &[u8]| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
        if let Some(time) = line.strip_prefix(b"#TS:") {
            return number(time).and_then(|time| i64::try_from(time).ok()).map_or(Annotation::Other, Annotation::Time);
        }
        if let Some(bytes) = line.strip_prefix(b"#SKIP:") {
            return number(bytes).map_or(Annotation::Other, Annotation::Skipped);
        }
        if let Some(bytes) = line.strip_prefix(b"#SYNCED:") {
            return number(bytes).map_or(Annotation::Other, Annotation::Synced);
        }
        if let Some(seal) = line.strip_prefix(b"#SUM:") {
            return Seal::parse(seal).map_or(Annotation::Other, Annotation::Seal);
        }
        if let Some(record) = line.strip_prefix(b"#TERM:") {
            return TermRecord::parse(record).map_or(Annotation::Other, Annotation::Term);
        }
        let Some(position) = line.strip_prefix(b"#REPL:") else { return Annotation::Other };
        let Some((id, offset)) = position.split_at_checked(40) else { return Annotation::Other };
        match (ReplId::parse(id), offset.strip_prefix(b":").and_then(number)) {
            (Some(id), Some(offset)) => Annotation::Position(id, Offset(offset)),
            _ => Annotation::Other,
        }
    }

    /// Appends the line; nothing for [`Annotation::Other`].
    pub fn write(self, out: &mut Vec<u8>) {
        let line = match self {
            Annotation::Time(seconds) => format!("#TS:{seconds}\r\n"),
            Annotation::Skipped(bytes) => format!("#SKIP:{bytes}\r\n"),
            Annotation::Position(id, offset) => format!("#REPL:{id}:{offset}\r\n"),
            Annotation::Seal(seal) => format!("#SUM:{seal}\r\n"),
            Annotation::Term(record) => format!("#TERM:{record}\r\n"),
            Annotation::Synced(bytes) => format!("#SYNCED:{bytes}\r\n"),
            Annotation::Other => return,
        };
        out.extend_from_slice(line.as_bytes());
    }
}

/// The beginning of each line of a lineage.
const LINEAGE: &str = "#LINEAGE";

/// Appends the annotations that state a position in a replication history, and the lineage of the dataset there.
pub fn write_position(out: &mut Vec<u8>, (id, offset): (ReplId, Offset), lineage: &Lineage) {
    let lines = lineage.to_string().replace(',', &format!("\r\n{LINEAGE},"));
    out.extend_from_slice(format!("{LINEAGE}:{lines}\r\n").as_bytes());
    Annotation::Position(id, offset).write(out);
    if let Some(record) = lineage.term_record() {
        Annotation::Term(record).write(out);
    }
}

/// One request of a file: its bytes, and the position of each word in them.
#[derive(Debug, Clone, Copy)]
pub struct Request<'r> {
    bytes: &'r [u8],
    words: &'r [Range<usize>],
}

impl<'r> Request<'r> {
    /// The request as it is in the file.
    pub fn bytes(&self) -> &'r [u8] {
        self.bytes
    }

    /// The command's name and its arguments; at least one word.
    pub fn words(&self) -> impl ExactSizeIterator<Item = &'r [u8]> + use<'r> {
        let bytes = self.bytes;
        self.words.iter().map(move |word| &bytes[word.clone()])
    }

    /// Whether its first word is `name`, in any case.
    pub fn is(&self, name: &str) -> bool {
        self.words().next().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lineage_follows_the_remains_of_one_that_was_cut_off() {
        let position = (ReplId::parse(&[b'a'; 40]).unwrap(), Offset(u64::MAX));
        let lineage = Lineage::of_file(None, Some(position), true);
        let mut file = b"#LINEAGE:none\r\n".to_vec();
        write_position(&mut file, position, &lineage);
        let mut reader = Reader::new(&file[..], 0);
        while reader.next().unwrap().is_some() {}
        assert_eq!([reader.take_lineage(), reader.take_lineage()], [Some(lineage), None]);
    }

    #[test]
    fn annotations_say_again_what_was_written() {
        let id = ReplId::parse(&[b'a'; 40]).unwrap();
        for said in [Annotation::Time(7), Annotation::Skipped(12), Annotation::Position(id, Offset(u64::MAX))] {
            let mut line = Vec::new();
            said.write(&mut line);
            let line = line.strip_suffix(b"\r\n").unwrap();
            assert_eq!(Annotation::parse(line), said);
        }
        for strange in [&b"#"[..], b"#TS:", b"#TS:-1", b"#SKIP:x", b"#REPL:abc", b"#REPL:", b"# a remark"] {
            assert_eq!(Annotation::parse(strange), Annotation::Other);
        }
    }
}
