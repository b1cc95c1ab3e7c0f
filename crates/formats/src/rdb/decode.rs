//! Reads values: the body behind a type and a key, in all its layouts.
//!
//! ```text
//! String                     a string
//! List, Set                  count, then as many strings
//! Hash                       count, then for each: field, value (strings)
//! ZSet                       count, then for each: member (a string), score (f64, little-endian)
//! ZSetText                   as ZSet, but the score is a length byte and decimal digits,
//!                            or only a byte: fd not a number, fe infinity, ff minus infinity
//! ListQuicklist              count, then as many strings, each a ziplist
//! ListQuicklist2             count, then for each: 1 and a string, a single large element,
//!                            or 2 and a string, a listpack of elements
//! Stream1 to Stream5         see stream.rs
//! hashes of expiring fields  see expiring.rs
//! the others                 a string that is a zipmap, ziplist, intset or listpack
//! ```
//!
//! Packed hashes alternate fields and values, packed sorted sets members and scores. The old packed forms are converted
//! to listpacks, as in Redis.

use std::io::BufRead;

use quorate_values::listpack::Item;
use quorate_values::{Hash, Intset, List, Listpack, Node, Set, Value, ZSet, parse_double};

use super::Type;
use super::error::{Error, Malformed, module_name, require};
use super::expiring;
use super::reader::ReadOptions;
use super::source::Source;
use super::stream::{self, Form};
use crate::{ziplist, zipmap};

/// A list node with a single large element.
pub(super) const PLAIN: u64 = 1;
/// A list node that is a listpack.
pub(super) const PACKED: u64 = 2;

/// A value, or `None` for an empty collection.
pub(super) type Decoded = Result<Option<Value>, Error>;

/// Reads the body of a value.
pub(crate) fn value<R: BufRead>(source: &mut Source<R>, kind: Type, options: &ReadOptions) -> Decoded {
    match kind {
        Type::String => source.string_value().map(Some),
        Type::List => plain_list(source, options),
        Type::ListZiplist => ziplist_list(source, 1),
        Type::ListQuicklist => {
            let nodes = source.length()?;
            ziplist_list(source, nodes)
        }
        Type::ListQuicklist2 => quicklist(source),
        Type::Set => plain_set(source, options),
        Type::SetIntset => intset(source, options),
        Type::SetListpack => packed(source, listpack, |packed| set_of(packed, options)),
        Type::ZSet => plain_zset(source, options, binary_score),
        Type::ZSetText => plain_zset(source, options, text_score),
        Type::ZSetZiplist => packed(source, ziplist, |packed| zset_of(packed, options)),
        Type::ZSetListpack => packed(source, listpack, |packed| zset_of(packed, options)),
        Type::Hash => plain_hash(source, options),
        Type::HashMetadata
        | Type::HashListpackEx
        | Type::HashMetadataEarly
        | Type::HashListpackExEarly
        | Type::Hash2 => expiring::read(source, kind, options),
        Type::HashZipmap => packed(source, zipmap, |packed| hash_of(packed, options)),
        Type::HashZiplist => packed(source, ziplist, |packed| hash_of(packed, options)),
        Type::HashListpack => packed(source, listpack, |packed| hash_of(packed, options)),
        Type::Stream1 => stream(source, Form::One, options),
        Type::Stream2 => stream(source, Form::Two, options),
        Type::Stream3 => stream(source, Form::Three, options),
        Type::Stream4 => stream(source, Form::Four, options),
        Type::Stream5 => stream(source, Form::Five, options),
        Type::ModulePreRelease | Type::Module => {
            let module = module_name(source.length()?);
            Err(Error::Module { at: source.position(), module })
        }
    }
}

// ---- Packed collections ---------------------------------------------------------------------------

/// Reads a collection that is packed into one string. `unpack` converts the string to a listpack, and `build` makes the
/// collection from a listpack that is not empty.
fn packed<R: BufRead>(
    source: &mut Source<R>,
    unpack: fn(Vec<u8>) -> Result<Listpack, Malformed>,
    build: impl FnOnce(Listpack) -> Result<Value, Malformed>,
) -> Decoded {
    let bytes = source.new_string()?;
    let value = unpack(bytes).and_then(|packed| if packed.is_empty() { Ok(None) } else { build(packed).map(Some) });
    value.map_err(|malformed| source.malformed(malformed))
}

fn listpack(bytes: Vec<u8>) -> Result<Listpack, Malformed> {
    Listpack::from_bytes(bytes).map_err(|_| Malformed("a listpack"))
}

fn ziplist(bytes: Vec<u8>) -> Result<Listpack, Malformed> {
    let mut packed = Listpack::with_capacity(bytes.len());
    ziplist::read(&bytes, |item| push(&mut packed, item))?;
    Ok(packed)
}

fn zipmap(bytes: Vec<u8>) -> Result<Listpack, Malformed> {
    let mut packed = Listpack::with_capacity(bytes.len());
    zipmap::read(&bytes, |text| push(&mut packed, text.into()))?;
    Ok(packed)
}

fn push(packed: &mut Listpack, item: Item<'_>) -> Result<(), Malformed> {
    require(packed.has_room_for(Listpack::element_bytes(item)), "a packed collection below 1 GiB")?;
    packed.push_back(item);
    Ok(())
}

fn hash_of(packed: Listpack, options: &ReadOptions) -> Result<Value, Malformed> {
    let hash = Hash::from_listpack(packed, &options.limits);
    hash.map(|hash| Value::Hash(Box::new(hash))).map_err(|_| Malformed("a hash without duplicate fields"))
}

fn set_of(packed: Listpack, options: &ReadOptions) -> Result<Value, Malformed> {
    let set = Set::from_listpack(packed, &options.limits);
    set.map(|set| Value::Set(Box::new(set))).map_err(|_| Malformed("a set without duplicate members"))
}

fn zset_of(packed: Listpack, options: &ReadOptions) -> Result<Value, Malformed> {
    let zset = ZSet::from_listpack(packed, &options.limits);
    zset.map(|zset| Value::ZSet(Box::new(zset))).map_err(|_| Malformed("a sorted set without duplicate members"))
}

fn intset<R: BufRead>(source: &mut Source<R>, options: &ReadOptions) -> Decoded {
    let bytes = source.new_string()?;
    let ints = Intset::from_bytes(bytes).map_err(|_| source.malformed(Malformed("an intset")))?;
    Ok((!ints.is_empty()).then(|| Value::Set(Box::new(Set::from_intset(ints, &options.limits)))))
}

// ---- Plain collections ----------------------------------------------------------------------------

/// The room to make for a collection that announces `len` elements; `None` if it may stay compact. The number is not trusted.
pub(super) fn room_for(len: u64, most_compact: usize) -> Option<usize> {
    (len > most_compact as u64).then_some(len.min(1 << 16) as usize)
}

fn plain_set<R: BufRead>(source: &mut Source<R>, options: &ReadOptions) -> Decoded {
    let len = source.length()?;
    let limits = &options.limits;
    let Some(room) = room_for(len, limits.set_max_listpack_entries.max(limits.set_max_intset_entries)) else {
        return small_set(source, len, options);
    };
    let mut set = Set::large(room);
    let mut member = Vec::new();
    for _ in 0..len {
        source.string_into(&mut member)?;
        let is_new = set.insert(&member, &options.limits);
        source.require(is_new, "a set without duplicate members")?;
    }
    Ok(Some(Value::Set(Box::new(set))))
}

/// Reads all members first, because each insertion into a compact set would search it.
fn small_set<R: BufRead>(source: &mut Source<R>, len: u64, options: &ReadOptions) -> Decoded {
    let room = len.min(512) as usize;
    let mut bytes = Vec::with_capacity(64 + 16 * room);
    let mut ranges = Vec::with_capacity(room);
    for _ in 0..len {
        let start = bytes.len();
        // The source would grow the buffer by each member alone.
        bytes.reserve(64);
        source.string(&mut bytes)?;
        ranges.push(start..bytes.len());
    }
    let set = Set::from_members(ranges.into_iter().map(|range| &bytes[range]), &options.limits);
    let set = set.map_err(|_| source.malformed(Malformed("a set without duplicate members")))?;
    Ok((len > 0).then(|| Value::Set(Box::new(set))))
}

fn plain_hash<R: BufRead>(source: &mut Source<R>, options: &ReadOptions) -> Decoded {
    let len = source.length()?;
    let mut hash = room_for(len, options.limits.hash_max_listpack_entries).map_or_else(Hash::new, Hash::large);
    let mut field = Vec::new();
    let mut value = Vec::new();
    for _ in 0..len {
        source.string_into(&mut field)?;
        source.string_into(&mut value)?;
        let is_new = hash.insert(&field, &value, &options.limits);
        source.require(is_new, "a hash without duplicate fields")?;
    }
    Ok((!hash.is_empty()).then(|| Value::Hash(Box::new(hash))))
}

/// Reads a sorted set; `score` reads one score.
fn plain_zset<R: BufRead>(
    source: &mut Source<R>,
    options: &ReadOptions,
    score: fn(&mut Source<R>) -> Result<f64, Error>,
) -> Decoded {
    let len = source.length()?;
    let mut zset = room_for(len, options.limits.zset_max_listpack_entries).map_or_else(ZSet::new, ZSet::large);
    let mut member = Vec::new();
    for _ in 0..len {
        source.string_into(&mut member)?;
        let score = score(source)?;
        source.require(!score.is_nan(), "a score that is a number")?;
        let is_new = zset.insert(&member, score, &options.limits);
        source.require(is_new, "a sorted set without duplicate members")?;
    }
    Ok((!zset.is_empty()).then(|| Value::ZSet(Box::new(zset))))
}

pub(super) fn binary_score<R: BufRead>(source: &mut Source<R>) -> Result<f64, Error> {
    Ok(f64::from_le_bytes(source.array()?))
}

fn text_score<R: BufRead>(source: &mut Source<R>) -> Result<f64, Error> {
    match source.byte()? {
        0xff => Ok(f64::NEG_INFINITY),
        0xfe => Ok(f64::INFINITY),
        0xfd => Ok(f64::NAN),
        len => {
            let mut digits = Vec::new();
            source.bytes(len.into(), &mut digits)?;
            parse_double(&digits).ok_or_else(|| source.malformed(Malformed("a score in decimal digits")))
        }
    }
}

// ---- Lists and streams ----------------------------------------------------------------------------

fn plain_list<R: BufRead>(source: &mut Source<R>, options: &ReadOptions) -> Decoded {
    let mut list = List::new();
    let mut element = Vec::new();
    for _ in 0..source.length()? {
        source.string_into(&mut element)?;
        list.push_back(&element, &options.limits);
    }
    Ok((!list.is_empty()).then(|| Value::List(Box::new(list))))
}

/// Reads a list of `nodes` ziplists and leaves out the empty ones.
fn ziplist_list<R: BufRead>(source: &mut Source<R>, nodes: u64) -> Decoded {
    let mut list = Vec::new();
    for _ in 0..nodes {
        let bytes = source.new_string()?;
        let packed = ziplist(bytes).map_err(|malformed| source.malformed(malformed))?;
        if !packed.is_empty() {
            list.push(Node::Packed(packed));
        }
    }
    Ok(list_of(list))
}

/// Reads a list of listpacks and large elements, and leaves out empty listpacks.
fn quicklist<R: BufRead>(source: &mut Source<R>) -> Decoded {
    let mut list = Vec::new();
    for _ in 0..source.length()? {
        list.extend(list_node(source)?);
    }
    Ok(list_of(list))
}

/// `None` for an empty listpack.
pub(super) fn list_node<R: BufRead>(source: &mut Source<R>) -> Result<Option<Node>, Error> {
    let container = source.length()?;
    let bytes = source.new_string()?;
    match container {
        PLAIN if bytes.is_empty() => Err(source.malformed(Malformed("a large element"))),
        PLAIN => Ok(Some(Node::Plain(bytes))),
        PACKED => {
            let packed = listpack(bytes).map_err(|malformed| source.malformed(malformed))?;
            Ok((!packed.is_empty()).then_some(Node::Packed(packed)))
        }
        _ => Err(source.malformed(Malformed("a packed or plain list node"))),
    }
}

pub(super) fn list_of(nodes: Vec<Node>) -> Option<Value> {
    (!nodes.is_empty()).then(|| Value::List(Box::new(List::from_nodes(nodes))))
}

fn stream<R: BufRead>(source: &mut Source<R>, form: Form, options: &ReadOptions) -> Decoded {
    Ok(Some(Value::Stream(Box::new(stream::read(source, form, options)?))))
}
