//! Encodes keys for another node. A key becomes one RESTORE, or many small requests if its value is large. So clients
//! that need its slot never wait long, on either node.

use quorate_commands::{Args, Flags, Group, Spec};
use quorate_formats::dump;
use quorate_formats::rdb::WriteOptions;
use quorate_keyspace::{Db, Record};
use quorate_resp::encode_request;
use quorate_stdx::UnixMs;
use quorate_values::listpack::Item;
use quorate_values::{StrRef, StreamId, ValueRef};

use super::list::ListCopy;
use super::stream::StreamCopy;

/// Collections with more elements are sent in pieces.
const MOST_ELEMENTS: usize = 1024;
/// Values with more bytes are sent in pieces. The smallest `proto-max-bulk-len` is 1 MiB.
const LARGEST_WHOLE: usize = 256 << 10;
/// Approximate number of words in a piece.
const PIECE: usize = 256;
/// Bytes of elements after which a piece ends.
pub(super) const PIECE_BYTES: usize = 64 << 10;

/// Whether a value is sent in pieces. A Valkey node can't read our payloads of hashes with expiring fields.
pub(super) fn is_in_pieces(value: ValueRef<'_>, to_valkey: bool) -> bool {
    match value {
        ValueRef::Hash(hash) if to_valkey && hash.expiring() > 0 => true,
        ValueRef::Str(text) => text.text_len() > LARGEST_WHOLE,
        // RESTORE keeps the idle times of consumers, so a stream goes whole as long as it can.
        ValueRef::Stream(_) => value.heap_bytes() > LARGEST_WHOLE,
        _ => value.elements() > MOST_ELEMENTS || value.heap_bytes() > LARGEST_WHOLE,
    }
}

/// Appends the request that creates a key with a small value.
pub(super) fn whole(out: &mut Vec<u8>, key: &[u8], entry: &Record, options: &WriteOptions, payload: &mut Vec<u8>) {
    payload.clear();
    dump::encode(payload, entry.value(), options);
    let expiry = entry.expiry().map_or(0, |at| at.0);
    let mut digits = itoa::Buffer::new();
    let words: [&[u8]; 6] = [b"RESTORE", key, digits.format(expiry).as_bytes(), payload, b"REPLACE", b"ABSTTL"];
    encode_request(out, &words);
}

/// A value that is being sent in pieces.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) db: Db,
    pub(super) key: Box<[u8]>,
    kind: &'static str,
    cursor: Cursor,
    /// Bytes that clients have added to the value and that no piece has made up for.
    pub(super) backlog: u64,
}

/// Where the next piece begins.
#[derive(Debug)]
enum Cursor {
    /// A byte in a string, otherwise the cursor of a scan.
    At(u64),
    List(ListCopy),
    Stream(StreamCopy),
}

/// What the target gets for a request in the log.
#[derive(Debug)]
pub(super) enum Forward {
    No,
    Verbatim,
    Instead(Vec<u8>),
}

impl Forward {
    pub(super) fn request(words: &[&[u8]]) -> Forward {
        let mut request = Vec::new();
        encode_request(&mut request, words);
        Forward::Instead(request)
    }
}

/// The result of a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// More pieces follow.
    More,
    /// This was the last piece.
    Done,
    /// The key is gone or has another type, so the copy is useless.
    Spoiled,
}

impl Partial {
    pub(super) fn begin(db: Db, entry: &Record) -> Partial {
        let cursor = match entry.value() {
            ValueRef::List(list) => Cursor::List(ListCopy::begin(list)),
            ValueRef::Stream(_) => Cursor::Stream(StreamCopy::default()),
            _ => Cursor::At(0),
        };
        Partial { db, key: entry.key().into(), kind: entry.value().type_name(), cursor, backlog: 0 }
    }

    /// Goes on at a [`Partial::cursor`] of a value that has not changed, and names the copy `key`. `None` if it has no such place.
    pub(super) fn resume(key: &[u8], entry: &Record, (major, minor): (u64, u64)) -> Option<Partial> {
        let cursor = match entry.value() {
            ValueRef::List(list) => Cursor::List(ListCopy::resume(list, usize::try_from(major).ok()?)?),
            ValueRef::Stream(_) => Cursor::Stream(StreamCopy::resume(StreamId { ms: major, seq: minor })),
            _ => Cursor::At(major),
        };
        Some(Partial { key: key.into(), cursor, ..Partial::begin(Db(0), entry) })
    }

    /// Where the next piece begins. Only the ID of a stream's entry needs the second number.
    pub(super) fn cursor(&self) -> (u64, u64) {
        match &self.cursor {
            Cursor::At(at) => (*at, 0),
            Cursor::List(copy) => (copy.copied as u64, 0),
            Cursor::Stream(copy) => (copy.next.ms, copy.next.seq),
        }
    }

    /// Appends the next piece of the key's value. The expiry follows the last piece. The log must be read up to now.
    pub(super) fn step(&mut self, entry: Option<&Record>, out: &mut Vec<u8>) -> Pace {
        let Some(entry) = entry.filter(|entry| entry.value().type_name() == self.kind) else { return Pace::Spoiled };
        let start = out.len();
        let pace = match (&mut self.cursor, entry.value()) {
            (Cursor::List(copy), ValueRef::List(list)) => copy.step(&self.key, list, out),
            (Cursor::Stream(copy), ValueRef::Stream(stream)) => copy.step(&self.key, stream, out),
            (Cursor::At(at), value) => {
                *at = match value {
                    ValueRef::Str(text) => piece_of_string(&self.key, text, *at, out),
                    _ => piece_of_scan(&self.key, value, *at, out),
                };
                if *at == 0 { Pace::Done } else { Pace::More }
            }
            _ => Pace::Spoiled,
        };
        self.backlog = self.backlog.saturating_sub((out.len() - start) as u64);
        if pace == Pace::Done {
            match entry.expiry() {
                Some(at) => encode_request(out, &[b"PEXPIREAT", &*self.key, at.0.to_string().as_bytes()]),
                None => encode_request(out, &[b"PERSIST", &*self.key]),
            }
        }
        pace
    }

    /// Follows a request on this key alone; `None` if it spoils the copy.
    pub(super) fn follow(&mut self, spec: &Spec, args: Args<'_>) -> Option<Forward> {
        let name = spec.name;
        if matches!(name, "append" | "rpush" | "rpushx" | "xadd") {
            self.backlog += args.from(2).iter().map(|word| word.len() as u64).sum::<u64>();
        }
        match &mut self.cursor {
            Cursor::Stream(copy) if spec.group == Group::Stream => copy.follow(spec, args),
            _ if spec.flags.has(Flags::ELEMENTWISE) => Some(Forward::Verbatim),
            Cursor::At(_) => (name == "append").then_some(Forward::No),
            Cursor::List(copy) => copy.follow(name, args),
            Cursor::Stream(_) => None,
        }
    }

    /// The copy of this key, if it is a list.
    pub(super) fn list(&mut self, key: &[u8]) -> Option<&mut ListCopy> {
        match &mut self.cursor {
            Cursor::List(copy) if *self.key == *key => Some(copy),
            _ => None,
        }
    }
}

fn piece_of_string(key: &[u8], text: StrRef<'_>, at: u64, out: &mut Vec<u8>) -> u64 {
    let text = text.to_cow();
    let start = (at as usize).min(text.len());
    let end = (start + PIECE_BYTES).min(text.len());
    encode_request(out, &[b"SETRANGE", key, start.to_string().as_bytes(), &text[start..end]]);
    if end == text.len() { 0 } else { end as u64 }
}

/// Appends a piece of a set, a hash or a sorted set, and returns the next cursor. The scan takes one step at a time,
/// because its elements may be large.
fn piece_of_scan(key: &[u8], value: ValueRef<'_>, mut at: u64, out: &mut Vec<u8>) -> u64 {
    let name: &[u8] = match value {
        ValueRef::Set(_) => b"SADD",
        ValueRef::Hash(_) => b"HSET",
        _ => b"ZADD",
    };
    let mut words = Words::of(name, key, out);
    let mut expiries: Vec<(Vec<u8>, UnixMs)> = Vec::new();
    loop {
        at = match value {
            ValueRef::Set(set) => set.scan(at, 1, |member| words.push(&[member])),
            ValueRef::Hash(hash) => hash.scan(at, 1, |field, value| {
                words.push(&[field, value]);
                if hash.expiring() > 0 {
                    let field = field.to_vec();
                    expiries.extend(hash.expiry(&field).map(|at| (field, at)));
                }
            }),
            ValueRef::ZSet(zset) => {
                zset.scan(at, 1, |member, score| words.push(&[Item::Bytes(score.to_string().as_bytes()), member]))
            }
            ValueRef::Str(_) | ValueRef::List(_) | ValueRef::Stream(_) => unreachable!("these have no scan"),
        };
        if at == 0 || words.is_enough() {
            break;
        }
    }
    words.end();
    for (field, at) in expiries {
        encode_request(out, &[b"HPEXPIREAT", key, at.0.to_string().as_bytes(), b"FIELDS", b"1", &field]);
    }
    at
}

/// Requests that add elements to a value. Each has about the size of a piece, or one larger element.
pub(super) struct Words<'o> {
    /// The command and the key, and then the elements of the next request.
    words: Vec<Vec<u8>>,
    bytes: usize,
    out: &'o mut Vec<u8>,
    has_sent: bool,
}

impl<'o> Words<'o> {
    pub(super) fn of(name: &[u8], key: &[u8], out: &'o mut Vec<u8>) -> Words<'o> {
        Words { words: vec![name.to_vec(), key.to_vec()], bytes: 0, out, has_sent: false }
    }

    /// Adds the words of one element.
    pub(super) fn push(&mut self, element: &[Item<'_>]) {
        for word in element.iter().map(Item::to_vec) {
            self.bytes += word.len();
            self.words.push(word);
        }
        if self.bytes > PIECE_BYTES || self.words.len() > PIECE {
            self.end();
        }
    }

    /// Whether the elements so far make a piece.
    pub(super) fn is_enough(&self) -> bool {
        self.has_sent
    }

    /// Appends the request, unless it has no elements.
    pub(super) fn end(&mut self) {
        if self.words.len() > 2 {
            encode_request(self.out, &self.words);
            self.words.truncate(2);
            self.bytes = 0;
            self.has_sent = true;
        }
    }
}
