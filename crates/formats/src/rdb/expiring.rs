//! Hashes with expiring fields, in the formats of Redis 7.4 and of Valkey 9.
//!
//! ```text
//! HashMetadata    i64 soonest expiry; count, then for each field: expiry, field, value
//! HashListpackEx  i64 soonest expiry; a string, a listpack of fields, values and expiries
//! Hash2           count, then for each field: field, value, i64 expiry (Valkey)
//! ```
//!
//! The soonest expiry is in milliseconds since 1970. In HashMetadata a field's expiry is a length: 0 for never,
//! otherwise its distance from the soonest one in milliseconds, plus one. In HashListpackEx it is in milliseconds since
//! 1970, or 0 for never, and the fields that expire first come first. The forms from before the release of 7.4 lack the
//! first number, and both have milliseconds since 1970. In Hash2 it is in milliseconds since 1970, or -1 for never.

use std::io::BufRead;

use quorate_stdx::UnixMs;
use quorate_values::listpack::Item;
use quorate_values::{Hash, HashView, Listpack, Value};

use super::Type;
use super::decode::Decoded;
use super::encode::{Spill, push_item};
use super::error::{Error, Malformed, require};
use super::reader::ReadOptions;
use super::record::{Version, WriteOptions};
use super::source::Source;
use super::string::{push_length, push_string};

/// Latest expiry of a field in Redis' files: 48 bits of milliseconds.
const LATEST: u64 = (1 << 48) - 1;

/// Latest expiry that commands set: 46 bits of milliseconds, as in Redis. Valkey has 63 bits for it.
const LATEST_SET: i64 = (1 << 46) - 1;

/// The expiry of a field of [`Type::Hash2`] that never expires.
const NEVER: i64 = -1;

/// The type of a hash with expiring fields.
pub(super) fn type_of(hash: &Hash, version: Version) -> Type {
    match hash.view() {
        _ if version == Version::Eighty => Type::Hash2,
        HashView::Listpack(_) => Type::HashListpackEx,
        HashView::Table(_) => Type::HashMetadata,
    }
}

/// Appends the body of a hash with expiring fields.
pub(super) fn push(out: &mut Vec<u8>, hash: &Hash, options: &WriteOptions, spill: &mut impl Spill) {
    let compress = options.compress;
    if options.version == Version::Eighty {
        return push_with_times(out, hash, compress, spill);
    }
    let soonest = hash.soonest_expiry().map_or(0, |at| at.0);
    out.extend_from_slice(&soonest.to_le_bytes());
    match hash.view() {
        HashView::Table(table) => {
            push_length(out, table.len() as u64);
            for pair in table.iter() {
                let after = hash.expiry(pair.field()).map_or(0, |at| at.0.abs_diff(soonest) + 1);
                push_length(out, after);
                push_string(out, pair.field(), compress);
                push_string(out, pair.value(), compress);
                spill(out);
            }
        }
        HashView::Listpack(_) => {
            let mut triples: Vec<(Item<'_>, Item<'_>, i64)> = Vec::with_capacity(hash.len_of_all());
            for (field, value) in hash.iter_all() {
                let at = hash.expiry(&field.to_vec());
                triples.push((field, value, at.map_or(0, |at| at.0)));
            }
            triples.sort_by_key(|(_, _, at)| if *at == 0 { i64::MAX } else { *at });
            let mut packed = Listpack::new();
            for (field, value, at) in triples {
                packed.push_back(field);
                packed.push_back(value);
                packed.push_back(Item::Int(at));
            }
            push_string(out, packed.as_bytes(), compress);
        }
    }
}

/// Appends the body of [`Type::Hash2`].
fn push_with_times(out: &mut Vec<u8>, hash: &Hash, compress: bool, spill: &mut impl Spill) {
    push_length(out, hash.len_of_all() as u64);
    for (field, value) in hash.iter_all() {
        push_item(out, field, compress);
        push_item(out, value, compress);
        let at = hash.expiry(&field.to_vec()).map_or(NEVER, |at| at.0);
        out.extend_from_slice(&at.to_le_bytes());
        spill(out);
    }
}

/// Reads the body of a hash with fields that may expire; `None` if it is empty.
pub(super) fn read<R: BufRead>(source: &mut Source<R>, kind: Type, options: &ReadOptions) -> Decoded {
    let soonest = soonest(source, kind)?;
    let mut hash = Hash::new();
    match kind {
        Type::HashListpackEx | Type::HashListpackExEarly => read_packed(source, &mut hash, options)?,
        _ => {
            let mut field = Vec::new();
            let mut value = Vec::new();
            for _ in 0..source.length()? {
                let at = read_field(source, kind, soonest, &mut field, &mut value)?;
                add(&mut hash, &field, &value, at, options).map_err(|malformed| source.malformed(malformed))?;
            }
        }
    }
    Ok((!hash.is_empty()).then(|| Value::Hash(Box::new(hash))))
}

/// Reads the soonest expiry; 0 for a type without it.
pub(super) fn soonest<R: BufRead>(source: &mut Source<R>, kind: Type) -> Result<u64, Error> {
    let soonest = match kind {
        Type::HashMetadata | Type::HashListpackEx => u64::from_le_bytes(source.array()?),
        _ => 0,
    };
    source.require(soonest <= LATEST + 1, "the first expiration time of a field")?;
    Ok(soonest)
}

/// Reads a field of a hash that is not packed, and returns its expiry for [`add`]. An expiry of Valkey beyond the latest that our
/// commands set becomes that one.
pub(super) fn read_field<R: BufRead>(
    source: &mut Source<R>,
    kind: Type,
    soonest: u64,
    field: &mut Vec<u8>,
    value: &mut Vec<u8>,
) -> Result<u64, Error> {
    let stated = if matches!(kind, Type::HashMetadata | Type::HashMetadataEarly) { source.length()? } else { 0 };
    source.string_into(field)?;
    source.string_into(value)?;
    Ok(match kind {
        Type::HashMetadata if stated > 0 => soonest.saturating_add(stated - 1),
        Type::Hash2 => match i64::from_le_bytes(source.array()?) {
            NEVER => 0,
            at => at.clamp(1, LATEST_SET).cast_unsigned(),
        },
        _ => stated,
    })
}

fn read_packed<R: BufRead>(source: &mut Source<R>, hash: &mut Hash, options: &ReadOptions) -> Result<(), Error> {
    let bytes = source.new_string()?;
    let fill = |hash: &mut Hash| {
        let packed = Listpack::from_bytes(bytes).map_err(|_| Malformed("a listpack"))?;
        let mut items = packed.iter();
        while let Some(field) = items.next() {
            let (Some(value), Some(at)) = (items.next(), items.next()) else {
                return Err(Malformed("fields with values and expiration times"));
            };
            let at = at.as_int().and_then(|at| u64::try_from(at).ok()).ok_or(Malformed("a field's expiration time"))?;
            add(hash, &field.to_vec(), &value.to_vec(), at, options)?;
        }
        Ok(())
    };
    fill(hash).map_err(|malformed| source.malformed(malformed))
}

/// Adds a field that expires at `at`, in Unix milliseconds; 0 is never.
pub(super) fn add(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    at: u64,
    options: &ReadOptions,
) -> Result<(), Malformed> {
    require(at <= LATEST, "a field's expiration time")?;
    let is_new = hash.insert(field, value, &options.limits);
    require(is_new, "a hash without duplicate fields")?;
    if at > 0 {
        hash.set_expiry(field, Some(UnixMs(at.cast_signed())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_values::{Limits, ValueRef};

    use super::*;
    use crate::dump;
    use crate::rdb::payload;
    use crate::rdb::tests::{fields, pack};

    fn hash(packed: bool) -> Hash {
        let limits = Limits { hash_max_listpack_entries: if packed { 512 } else { 0 }, ..Limits::default() };
        let mut hash = Hash::new();
        for (field, value, at) in [("a", "1", 0), ("12", "two", 2_000_000_005), ("c", "-3", 2_000_000_000)] {
            hash.insert(field.as_bytes(), value.as_bytes(), &limits);
            hash.set_expiry(field.as_bytes(), (at > 0).then_some(UnixMs(at)));
        }
        hash
    }

    #[test]
    fn a_hash_with_expiring_fields_comes_back_in_either_form_and_an_older_server_refuses_it() {
        for packed in [true, false] {
            let hash = hash(packed);
            let mut bytes = Vec::new();
            dump::encode(&mut bytes, ValueRef::Hash(&hash), &WriteOptions::default());
            assert_eq!(bytes[0], if packed { 25 } else { 24 });
            assert_eq!(bytes[bytes.len() - 10..][..2], [12, 0], "the version of the payload");
            let Value::Hash(back) = dump::decode(&bytes, &ReadOptions::default()).unwrap() else { panic!("a hash") };
            assert_eq!(fields(&back), fields(&hash));
        }
    }

    #[test]
    fn a_hash_without_expiring_fields_is_written_as_ever() {
        for packed in [true, false] {
            let mut hash = hash(packed);
            let mut bytes = Vec::new();
            hash.set_expiry(b"12", None);
            hash.set_expiry(b"c", None);
            dump::encode(&mut bytes, ValueRef::Hash(&hash), &WriteOptions::default());
            assert_eq!(bytes[0], if packed { 16 } else { 4 });
            assert_eq!(bytes[bytes.len() - 10..][..2], [10, 0]);
        }
    }

    /// A string that is a listpack of these elements.
    fn stored(elements: &str) -> Vec<u8> {
        let mut out = Vec::new();
        push_string(&mut out, &pack(elements), false);
        out
    }

    /// Type, soonest expiry and the rest, as described above.
    fn by_hand(kind: u8, soonest: Option<i64>, body: &[u8]) -> Vec<u8> {
        let soonest = soonest.map_or(Vec::new(), |at| at.to_le_bytes().to_vec());
        [&[kind][..], &soonest, body].concat()
    }

    #[test]
    fn every_form_is_read_as_it_is_described() {
        let listpack = stored("f v 1000  g w 0");
        let plain = |at: &[u8]| [&[2][..], at, b"\x01f\x01v", b"\x00\x01g\x01w"].concat();
        for bytes in [
            by_hand(24, Some(1000), &plain(&[1])),
            by_hand(24, Some(990), &plain(&[11])),
            by_hand(22, None, &plain(&[0x43, 0xe8])),
            by_hand(25, Some(1000), &listpack),
            by_hand(23, None, &listpack),
        ] {
            let (value, len) = payload::read(&bytes, 12, &ReadOptions::default()).unwrap();
            let Some(Value::Hash(hash)) = value else { panic!("a hash") };
            let expected = [(b"f".to_vec(), b"v".to_vec(), Some(UnixMs(1000))), (b"g".to_vec(), b"w".to_vec(), None)];
            assert_eq!((fields(&hash), len), (expected.to_vec(), bytes.len() as u64));
        }
    }

    #[test]
    fn a_payload_of_valkey_is_read_and_written_as_it_was() {
        // DUMP of Valkey 9.1.2 for a hash whose first two fields expire.
        let theirs = b"\x16\x03\x01a\xc0\x01\x00@\x94R\xa3\x03\x00\x00\x01b\xc0\x02\xf4A\x94R\xa3\x03\x00\x00\
            \x01c\xc0\x03\xff\xff\xff\xff\xff\xff\xff\xffP\x00\xb8\x82\xbb\x83\xb6\xb4X~";
        let Value::Hash(hash) = dump::decode(theirs, &ReadOptions::default()).unwrap() else { panic!("a hash") };
        let expected = [
            (b"a".to_vec(), b"1".to_vec(), Some(UnixMs(4_000_000_000_000))),
            (b"b".to_vec(), b"2".to_vec(), Some(UnixMs(4_000_000_000_500))),
            (b"c".to_vec(), b"3".to_vec(), None),
        ];
        assert_eq!(fields(&hash), expected);
        let mut ours = Vec::new();
        let options = WriteOptions { version: Version::Eighty, ..WriteOptions::default() };
        dump::encode(&mut ours, ValueRef::Hash(&hash), &options);
        assert_eq!(ours, theirs);
    }

    #[test]
    fn an_expiry_of_valkey_that_commands_can_not_set_here_becomes_one_that_they_can() {
        for (theirs, ours) in [(i64::MAX, LATEST_SET), (LATEST_SET + 1, LATEST_SET), (77, 77), (0, 1), (-7, 1)] {
            let bytes = [b"\x16\x01\x01f\x01v", &theirs.to_le_bytes()[..]].concat();
            let (value, _) = payload::read(&bytes, 80, &ReadOptions::default()).unwrap();
            let Some(Value::Hash(hash)) = value else { panic!("a hash") };
            assert_eq!(hash.expiry(b"f"), Some(UnixMs(ours)), "{theirs}");
        }
    }

    #[test]
    fn what_no_server_writes_is_an_error() {
        let late = |kind| by_hand(kind, Some(i64::MAX), &[0]);
        let twice = by_hand(24, Some(1), b"\x02\x01\x01f\x01v\x01\x01f\x01v");
        for bytes in [late(24), late(25), twice, by_hand(25, Some(1), &stored("1"))] {
            assert!(payload::read(&bytes, 12, &ReadOptions::default()).is_err(), "{bytes:?}");
        }
    }
}
