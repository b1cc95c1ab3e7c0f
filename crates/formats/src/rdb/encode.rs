//! Writes values: the body behind a type and a key. `decode.rs` describes the layouts.
//!
//! A value keeps its layout in memory, if the format version has it: a listpack, an intset or a list node is written
//! unchanged, and comes back unchanged.

use quorate_values::listpack::Item;
use quorate_values::{HashView, List, NodeRef, Set, SetView, ValueRef, ZSetView};

use super::Type;
use super::decode::{PACKED, PLAIN};
use super::expiring;
use super::record::{Version, WriteOptions};
use super::stream::{self, Form};
use super::string::{LONG_STRING, push_int, push_length, push_long_string, push_string};

/// Gets the output after each element of a value. It may take the bytes away, so that a large value needs little memory.
pub trait Spill: FnMut(&mut Vec<u8>) {}

impl<F: FnMut(&mut Vec<u8>)> Spill for F {}

/// Appends the body of `value`, in the layout that [`type_byte`] names.
pub(crate) fn push_body(out: &mut Vec<u8>, value: ValueRef<'_>, options: &WriteOptions, spill: &mut impl Spill) {
    let compress = options.compress;
    match value {
        ValueRef::Str(Item::Bytes(bytes)) if bytes.len() > LONG_STRING => push_long_string(out, bytes, compress, spill),
        ValueRef::Str(text) => push_item(out, text, compress),
        ValueRef::List(list) => push_list(out, list, compress, spill),
        ValueRef::Set(set) => push_set(out, set, options, spill),
        ValueRef::ZSet(zset) => match zset.view() {
            ZSetView::Listpack(packed) => push_string(out, packed.as_bytes(), compress),
            ZSetView::Table(table) => {
                push_length(out, table.len() as u64);
                // From the last to the first, as Redis does: a Redis that loads the file then never has to search for
                // the place to insert.
                for (member, score) in table.iter_rev() {
                    push_string(out, member, compress);
                    out.extend_from_slice(&score.to_le_bytes());
                    spill(out);
                }
            }
        },
        ValueRef::Hash(hash) if hash.expiring() > 0 => expiring::push(out, hash, options, spill),
        ValueRef::Hash(hash) => match hash.view() {
            HashView::Listpack(packed) => push_string(out, packed.as_bytes(), compress),
            HashView::Table(table) => {
                push_length(out, table.len() as u64);
                for pair in table.iter() {
                    push_string(out, pair.field(), compress);
                    push_string(out, pair.value(), compress);
                    spill(out);
                }
            }
        },
        ValueRef::Stream(value) => stream::push(out, value, options, spill),
    }
}

/// The byte in front of the key that names the body's layout.
pub(crate) fn type_byte(value: ValueRef<'_>, version: Version) -> u8 {
    let layout = match value {
        ValueRef::Str(_) => Type::String,
        ValueRef::List(_) => Type::ListQuicklist2,
        ValueRef::Set(set) => match set.view() {
            SetView::Intset(_) => Type::SetIntset,
            SetView::Listpack(_) if version >= Version::Eleven => Type::SetListpack,
            SetView::Listpack(_) | SetView::Table(_) => Type::Set,
        },
        ValueRef::ZSet(zset) => match zset.view() {
            ZSetView::Listpack(_) => Type::ZSetListpack,
            ZSetView::Table(_) => Type::ZSet,
        },
        ValueRef::Hash(hash) if hash.expiring() > 0 => expiring::type_of(hash, version),
        ValueRef::Hash(hash) => match hash.view() {
            HashView::Listpack(_) => Type::HashListpack,
            HashView::Table(_) => Type::Hash,
        },
        ValueRef::Stream(stream) => match Form::of(stream, version) {
            Form::Five => Type::Stream5,
            Form::Four => Type::Stream4,
            Form::Three => Type::Stream3,
            Form::One | Form::Two => Type::Stream2,
        },
    };
    layout.number()
}

fn push_set(out: &mut Vec<u8>, set: &Set, options: &WriteOptions, spill: &mut impl Spill) {
    match set.view() {
        SetView::Intset(ints) => push_string(out, ints.as_bytes(), options.compress),
        SetView::Listpack(packed) if options.version >= Version::Eleven => {
            push_string(out, packed.as_bytes(), options.compress);
        }
        SetView::Listpack(packed) => {
            push_length(out, packed.len() as u64);
            for member in packed.iter() {
                push_item(out, member, options.compress);
            }
        }
        SetView::Table(table) => {
            push_length(out, table.len() as u64);
            for member in table.iter() {
                push_string(out, member, options.compress);
                spill(out);
            }
        }
    }
}

fn push_list(out: &mut Vec<u8>, list: &List, compress: bool, spill: &mut impl Spill) {
    push_length(out, list.nodes().count() as u64);
    for node in list.nodes() {
        let (container, bytes) = match node {
            NodeRef::Packed(packed) => (PACKED, packed.as_bytes()),
            NodeRef::Plain(element) => (PLAIN, element),
        };
        push_length(out, container);
        push_string(out, bytes, compress);
        spill(out);
    }
}

pub(super) fn push_item(out: &mut Vec<u8>, item: Item<'_>, compress: bool) {
    match item {
        Item::Int(int) => push_int(out, int),
        Item::Bytes(bytes) => push_string(out, bytes, compress),
    }
}
