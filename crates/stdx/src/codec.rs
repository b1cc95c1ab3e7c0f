//! The binary form of messages and records: integers in little-endian order, and byte strings and lists behind their length.
//!
//! Records are stored in snapshots, append-only files and backups, so the form of a value must never change.

use std::collections::BTreeSet;

use crate::{Offset, ReplId, SLOTS, Slots, UnixMs};

/// A value with a binary form.
pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Reads a value from the start of `input`. `None` if the bytes are malformed.
    fn take(input: &mut &[u8]) -> Option<Self>;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// `None` unless `bytes` are exactly one value.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes).filter(|_| bytes.is_empty())
    }

    /// Writes the items of a list. Bytes override it, so that they are copied at once.
    fn put_all(items: &[Self], out: &mut Vec<u8>) {
        for item in items {
            item.put(out);
        }
    }

    /// Reads `count` items of a list. Each has at least one byte, so a wrong count can't take much memory.
    fn take_all(count: usize, input: &mut &[u8]) -> Option<Vec<Self>> {
        (0..count).map(|_| Self::take(input)).collect()
    }
}

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(input: &mut &[u8]) -> Option<u8> {
        input.split_off_first().copied()
    }

    fn put_all(items: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(items);
    }

    fn take_all(count: usize, input: &mut &[u8]) -> Option<Vec<u8>> {
        input.split_off(..count).map(<[u8]>::to_vec)
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Wire for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut &[u8]) -> Option<$type> {
                Some(<$type>::from_le_bytes(input.split_off(..size_of::<$type>())?.try_into().ok()?))
            }
        }
    )*};
}

integers!(u16, u32, u64, i64);

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut &[u8]) -> Option<bool> {
        u8::take(input).filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).expect("the limits of a request are far below 4 GiB").put(out);
        T::put_all(self, out);
    }

    fn take(input: &mut &[u8]) -> Option<Vec<T>> {
        let count = u32::take(input)?;
        T::take_all(count as usize, input)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(input: &mut &[u8]) -> Option<Option<T>> {
        if bool::take(input)? { T::take(input).map(Some) } else { Some(None) }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        let (first, second) = self;
        first.put(out);
        second.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<(A, B)> {
        Some((A::take(input)?, B::take(input)?))
    }
}

impl<T: Wire + Ord + Clone> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        Vec::from_iter(self.iter().cloned()).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<BTreeSet<T>> {
        Vec::take(input).map(BTreeSet::from_iter)
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_bytes().to_vec().put(out);
    }

    fn take(input: &mut &[u8]) -> Option<String> {
        String::from_utf8(Vec::take(input)?).ok()
    }
}

impl Wire for ReplId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<ReplId> {
        ReplId::parse(input.split_off(..size_of::<ReplId>())?)
    }
}

crate::wire!(struct Offset { 0 });
crate::wire!(struct UnixMs { 0 });

/// The list of its ranges, in ascending order.
impl Wire for Slots {
    fn put(&self, out: &mut Vec<u8>) {
        self.ranges().put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Slots> {
        let ranges = Vec::<(u16, u16)>::take(input)?;
        let is_valid = ranges.iter().all(|(first, last)| first <= last && *last < SLOTS)
            && ranges.is_sorted_by(|(_, last), (next_first, _)| last + 1 < *next_first);
        let add = |slots: Slots, (first, last)| slots.union(&Slots::of_range(first, last));
        is_valid.then(|| ranges.into_iter().fold(Slots::none(), add))
    }
}

/// Implements [`Wire`] for a struct by its fields, or for an enum by a tag and the fields of each variant.
#[macro_export]
macro_rules! wire {
    (struct $name:ident { $($field:tt),* $(,)? }) => {
        impl $crate::codec::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Wire::put(&self.$field, out);)*
            }

            fn take(input: &mut &[u8]) -> Option<$name> {
                Some($name { $($field: $crate::codec::Wire::take(input)?),* })
            }
        }
    };
    (enum $name:ident { $($tag:literal => $variant:ident { $($field:ident),* }),* $(,)? }) => {
        impl $crate::codec::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant { $($field),* } => {
                        out.push($tag);
                        $($crate::codec::Wire::put($field, out);)*
                    })*
                }
            }

            fn take(input: &mut &[u8]) -> Option<$name> {
                match <u8 as $crate::codec::Wire>::take(input)? {
                    $($tag => Some($name::$variant { $($field: $crate::codec::Wire::take(input)?),* }),)*
                    _ => None,
                }
            }
        }
    };
}
