//! Reads a collection piece by piece, for a reader that only passes values on. `decode.rs` and `expiring.rs` have the layouts.
//!
//! Each piece is a value of its own. So a duplicate in another piece is not noticed.
//!
//! If a stream has several pieces, the last one has no entries. It alone has the stream's IDs, counters, groups and producers.

use std::io::BufRead;

use quorate_values::{Hash, Node, Set, Stream, Value, ZSet};

use super::decode::{Decoded, binary_score, list_node, list_of, room_for};
use super::error::{Error, Malformed};
use super::reader::ReadOptions;
use super::source::Source;
use super::stream::{self, Form};
use super::{Type, expiring};

/// Each element counts as this many further bytes.
const ELEMENT_BYTES: usize = 32;

/// The part of a collection that was not read yet.
#[derive(Debug)]
pub(super) struct Rest {
    kind: Type,
    /// The number of its elements, or of the nodes of a list or a stream.
    count: u64,
    /// The base of the expiries in [`Type::HashMetadata`].
    soonest: u64,
    /// A piece ends with the element that reaches this size.
    piece_bytes: usize,
    /// `None` once all that follows the nodes of a stream is read, and for other types.
    stream_form: Option<Form>,
    /// The number of a stream's entries in the pieces so far.
    entries_read: u64,
}

impl Rest {
    /// Reads the beginning of a value; `None` if this type is only read whole.
    pub(super) fn begin<R: BufRead>(
        source: &mut Source<R>,
        kind: Type,
        piece_bytes: usize,
    ) -> Result<Option<Rest>, Error> {
        let stream_form = match kind {
            Type::Stream1 => Some(Form::One),
            Type::Stream2 => Some(Form::Two),
            Type::Stream3 => Some(Form::Three),
            Type::Stream4 => Some(Form::Four),
            Type::Stream5 => Some(Form::Five),
            _ => None,
        };
        let soonest = match kind {
            Type::HashMetadata => expiring::soonest(source, kind)?,
            Type::Hash | Type::Hash2 | Type::Set | Type::ZSet | Type::ListQuicklist2 => 0,
            _ if stream_form.is_some() => 0,
            _ => return Ok(None),
        };
        Ok(Some(Rest { kind, count: source.length()?, soonest, piece_bytes, stream_form, entries_read: 0 }))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.stream_form.is_none()
    }

    /// `None` if no element is left.
    pub(super) fn read_piece<R: BufRead>(&mut self, source: &mut Source<R>, options: &ReadOptions) -> Decoded {
        if self.is_empty() {
            return Ok(None);
        }
        if let Some(form) = self.stream_form {
            return self.stream(source, form, options);
        }
        match self.kind {
            Type::Set => self.set(source, options),
            Type::ZSet => self.zset(source, options),
            Type::ListQuicklist2 => self.list(source),
            _ => self.hash(source, options),
        }
    }

    /// Calls `read_element`, which returns the bytes of an element, until the piece is full.
    fn fill(&mut self, mut read_element: impl FnMut() -> Result<usize, Error>) -> Result<(), Error> {
        let mut bytes = 0;
        while self.count > 0 && bytes < self.piece_bytes {
            bytes += ELEMENT_BYTES + read_element()?;
            self.count -= 1;
        }
        Ok(())
    }

    /// The room to make in a piece; `None` if the collection may be compact.
    fn room(&self, most_compact: usize) -> Option<usize> {
        room_for(self.count, most_compact).map(|room| room.min(self.piece_bytes / ELEMENT_BYTES))
    }

    fn set<R: BufRead>(&mut self, source: &mut Source<R>, options: &ReadOptions) -> Decoded {
        let mut members = Vec::new();
        self.fill(|| {
            let member = source.new_string()?;
            let bytes = member.len();
            members.push(member);
            Ok(bytes)
        })?;
        let set = Set::from_members(members, &options.limits);
        let set = set.map_err(|_| source.malformed(Malformed("a set without duplicate members")))?;
        Ok(Some(Value::Set(Box::new(set))))
    }

    fn zset<R: BufRead>(&mut self, source: &mut Source<R>, options: &ReadOptions) -> Decoded {
        let mut zset = self.room(options.limits.zset_max_listpack_entries).map_or_else(ZSet::new, ZSet::large);
        let mut member = Vec::new();
        self.fill(|| {
            source.string_into(&mut member)?;
            let score = binary_score(source)?;
            source.require(!score.is_nan(), "a score that is a number")?;
            source.require(zset.insert(&member, score, &options.limits), "a sorted set without duplicate members")?;
            Ok(member.len())
        })?;
        Ok(Some(Value::ZSet(Box::new(zset))))
    }

    fn hash<R: BufRead>(&mut self, source: &mut Source<R>, options: &ReadOptions) -> Decoded {
        let Rest { kind, soonest, .. } = *self;
        let mut hash = self.room(options.limits.hash_max_listpack_entries).map_or_else(Hash::new, Hash::large);
        let mut field = Vec::new();
        let mut value = Vec::new();
        self.fill(|| {
            let at = expiring::read_field(source, kind, soonest, &mut field, &mut value)?;
            expiring::add(&mut hash, &field, &value, at, options).map_err(|malformed| source.malformed(malformed))?;
            Ok(field.len() + value.len())
        })?;
        Ok(Some(Value::Hash(Box::new(hash))))
    }

    fn stream<R: BufRead>(&mut self, source: &mut Source<R>, form: Form, options: &ReadOptions) -> Decoded {
        let mut piece = Stream::new();
        // A piece of empty nodes would look like the last one.
        while piece.is_empty() && self.count > 0 {
            self.fill(|| stream::read_node(source, &mut piece))?;
        }
        let is_whole = self.count == 0 && self.entries_read == 0;
        if is_whole || piece.is_empty() {
            piece = stream::read_state(source, form, options, piece, self.entries_read)?;
            self.stream_form = None;
        }
        self.entries_read += piece.len();
        Ok(Some(Value::Stream(Box::new(piece))))
    }

    fn list<R: BufRead>(&mut self, source: &mut Source<R>) -> Decoded {
        let mut nodes = Vec::new();
        // A piece of empty nodes would look like the end.
        while nodes.is_empty() && !self.is_empty() {
            self.fill(|| {
                let Some(node) = list_node(source)? else { return Ok(0) };
                let bytes = match &node {
                    Node::Plain(element) => element.len(),
                    Node::Packed(packed) => packed.as_bytes().len() + packed.len() * ELEMENT_BYTES,
                };
                nodes.push(node);
                Ok(bytes)
            })?;
        }
        Ok(list_of(nodes))
    }
}
