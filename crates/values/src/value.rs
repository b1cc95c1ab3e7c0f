//! A value of any type, owned or borrowed.

use crate::hash::Hash;
use crate::list::List;
use crate::listpack::Item;
use crate::set::Set;
use crate::stream::Stream;
use crate::zset::ZSet;

#[derive(Clone)]
pub enum Value {
    Str(Vec<u8>),
    /// A string that is a canonical integer.
    Int(i64),
    List(Box<List>),
    Set(Box<Set>),
    ZSet(Box<ZSet>),
    Hash(Box<Hash>),
    Stream(Box<Stream>),
}

impl std::fmt::Debug for Value {
    /// Shows the type, the encoding and the number of elements, because the value itself may be too large.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.as_ref();
        write!(f, "{} ({}, {} elements)", value.type_name(), value.encoding(), value.elements())
    }
}

/// A string value. Like an element of a collection, it may be stored as an integer.
pub type StrRef<'a> = Item<'a>;

#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    Str(StrRef<'a>),
    List(&'a List),
    Set(&'a Set),
    ZSet(&'a ZSet),
    Hash(&'a Hash),
    Stream(&'a Stream),
}

impl ValueRef<'_> {
    /// The name in the reply of TYPE.
    pub fn type_name(self) -> &'static str {
        match self {
            ValueRef::Str(_) => "string",
            ValueRef::List(_) => "list",
            ValueRef::Set(_) => "set",
            ValueRef::ZSet(_) => "zset",
            ValueRef::Hash(_) => "hash",
            ValueRef::Stream(_) => "stream",
        }
    }

    /// The name in the reply of OBJECT ENCODING.
    pub fn encoding(self) -> &'static str {
        match self {
            ValueRef::Str(StrRef::Int(_)) => "int",
            ValueRef::Str(StrRef::Bytes(bytes)) if bytes.len() <= 44 => "embstr",
            ValueRef::Str(StrRef::Bytes(_)) => "raw",
            ValueRef::List(list) => list.encoding(),
            ValueRef::Set(set) => set.encoding(),
            ValueRef::ZSet(zset) => zset.encoding(),
            ValueRef::Hash(hash) => hash.encoding(),
            ValueRef::Stream(_) => "stream",
        }
    }

    /// The number of elements; 1 for a string.
    pub fn elements(self) -> usize {
        match self {
            ValueRef::Str(_) => 1,
            ValueRef::List(list) => list.len(),
            ValueRef::Set(set) => set.len(),
            ValueRef::ZSet(zset) => zset.len(),
            ValueRef::Hash(hash) => hash.len(),
            ValueRef::Stream(stream) => stream.elements(),
        }
    }

    /// Approximate number of allocations, as a measure of the time to free the value.
    pub fn allocations(self) -> usize {
        match (self, self.encoding()) {
            (ValueRef::Stream(stream), _) => stream.allocations(),
            (_, "listpack" | "intset") => 1,
            _ => self.elements(),
        }
    }

    /// Bytes on the heap, including the struct of the value. A string counts 0, because its text lies in the entry.
    pub fn heap_bytes(self) -> usize {
        self.sampled_bytes(usize::MAX)
    }

    /// As [`ValueRef::heap_bytes`], but measures at most `samples` of the elements that have an allocation each.
    pub fn sampled_bytes(self, samples: usize) -> usize {
        match self {
            ValueRef::Str(_) => 0,
            ValueRef::List(list) => size_of::<List>() + list.heap_bytes(),
            ValueRef::Set(set) => size_of::<Set>() + set.sampled_bytes(samples),
            ValueRef::ZSet(zset) => size_of::<ZSet>() + zset.sampled_bytes(samples),
            ValueRef::Hash(hash) => size_of::<Hash>() + hash.sampled_bytes(samples),
            ValueRef::Stream(stream) => size_of::<Stream>() + stream.heap_bytes(),
        }
    }

    /// A deep copy.
    pub fn to_value(self) -> Value {
        match self {
            ValueRef::Str(StrRef::Int(number)) => Value::Int(number),
            ValueRef::Str(StrRef::Bytes(bytes)) => Value::Str(bytes.to_vec()),
            ValueRef::List(list) => Value::List(Box::new(list.clone())),
            ValueRef::Set(set) => Value::Set(Box::new(set.clone())),
            ValueRef::ZSet(zset) => Value::ZSet(Box::new(zset.clone())),
            ValueRef::Hash(hash) => Value::Hash(Box::new(hash.clone())),
            ValueRef::Stream(stream) => Value::Stream(Box::new(stream.clone())),
        }
    }
}

impl Value {
    /// Frees the value. If this may take long, it calls `pause` after every few hundred elements. Lists and streams
    /// have few allocations, so they are freed at once.
    pub fn free_in_pieces(self, pause: impl FnMut()) {
        match self {
            Value::Set(set) => set.free_in_pieces(pause),
            Value::ZSet(zset) => zset.free_in_pieces(pause),
            Value::Hash(hash) => hash.free_in_pieces(pause),
            other => drop(other),
        }
    }

    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::Str(bytes) => ValueRef::Str(StrRef::Bytes(bytes)),
            Value::Int(number) => ValueRef::Str(StrRef::Int(*number)),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::ZSet(zset) => ValueRef::ZSet(zset),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::Stream(stream) => ValueRef::Stream(stream),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_adds_few_words_to_its_key() {
        let sizes = [size_of::<List>(), size_of::<Set>(), size_of::<ZSet>(), size_of::<Hash>()];
        assert_eq!(sizes, [16; 4]);
    }
}
