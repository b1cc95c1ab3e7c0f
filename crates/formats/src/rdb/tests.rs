//! Files that other servers have written, and files with records that only some servers know.

use quorate_stdx::{Rng, UnixMs};
use quorate_values::{Hash, Limits, Listpack, Value, ValueRef};

use super::*;
use crate::dump;

/// A file of Valkey 9.1.2 with a string and a hash.
const VALKEY: &[u8] = b"VALKEY080\xfa\nvalkey-ver\x059.1.2\xfa\nredis-bits\xc0@\xfa\x05ctime\xc2\xf4:)k\
    \xfa\x08used-mem\xc2X\xa3\x10\x00\xfa\x08aof-base\xc0\x00\xfe\x00\xfb\x02\x00\x00\x08greeting\x05hello\
    \x10\x04cart\x11\x11\x00\x00\x00\x02\x00\x86apples\x07\x02\x01\xff\xff\x14I8\x94\x00\xe9*X";

/// A record with the key `k` and the string `v`.
const KEY: &[u8] = b"\x00\x01k\x01v";

/// Reads a file to its end, and returns its keys.
fn keys(file: &[u8]) -> Result<Vec<String>, Error> {
    let mut reader = Reader::new(file, ReadOptions::default())?;
    let mut keys = Vec::new();
    loop {
        match reader.next()? {
            Item::Entry(entry) => keys.push(String::from_utf8_lossy(entry.key).into_owned()),
            Item::End { .. } => return Ok(keys),
            _ => {}
        }
    }
}

/// A listpack of numbers and words.
pub(super) fn pack(elements: &str) -> Vec<u8> {
    let mut listpack = Listpack::new();
    for element in elements.split_whitespace() {
        listpack.push_back(element.as_bytes());
    }
    listpack.as_bytes().to_vec()
}

/// A file without a checksum.
fn file(magic: &str, records: &[&[u8]]) -> Vec<u8> {
    [magic.as_bytes(), &records.concat(), b"\xff\0\0\0\0\0\0\0\0"].concat()
}

#[test]
fn a_file_of_valkey_is_read_to_its_checksum() {
    assert_eq!(keys(VALKEY).unwrap(), ["greeting", "cart"]);
    for len in 0..VALKEY.len() {
        assert!(keys(&VALKEY[..len]).is_err(), "{len}");
    }
    let mut altered = VALKEY.to_vec();
    *altered.last_mut().unwrap() ^= 1;
    assert!(matches!(keys(&altered), Err(Error::Checksum { .. })));
}

#[test]
fn the_pieces_of_a_collection_have_its_elements_and_a_damaged_one_causes_no_panic() {
    let count_elements = |file: &[u8], piece_bytes| -> Result<(usize, usize), Error> {
        let mut reader = Reader::new(file, ReadOptions::default())?.in_pieces(piece_bytes);
        let Item::Entry(entry) = reader.next()? else { return Ok((0, 0)) };
        let mut counts = vec![entry.value.as_ref().elements()];
        let has_more_pieces = entry.has_more_pieces;
        while let Some(piece) = reader.next_piece()? {
            counts.push(piece.as_ref().elements());
        }
        assert_eq!(has_more_pieces, counts.len() > 1);
        reader.next()?;
        Ok((counts.iter().sum(), counts.len()))
    };
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let count = 1 + rng.below(60) as u8;
        // The type, and the bytes behind each member.
        let layouts: [(u8, &[u8]); 3] = [(2, b""), (4, b"\x01v"), (5, &[0; 8])];
        let (kind, tail) = layouts[rng.below(3) as usize];
        let elements = Vec::from_iter((0..count).flat_map(|number| [&[2, b'm', number], tail].concat()));
        let mut bytes = file("REDIS0011", &[&[kind, 1, b'k', count], &elements]);
        assert_eq!(count_elements(&bytes, 1).unwrap(), (count.into(), count.into()), "seed {seed}");
        let piece_bytes = rng.below(2000) as usize;
        assert_eq!(count_elements(&bytes, piece_bytes).unwrap().0, count.into(), "seed {seed}");
        let at = rng.below(bytes.len() as u64) as usize;
        assert!(count_elements(&bytes[..at], piece_bytes).is_err(), "seed {seed}");
        bytes[at] = rng.below(256) as u8;
        let _ = count_elements(&bytes, piece_bytes);
    }
}

#[test]
fn the_last_piece_of_a_stream_has_its_state_and_a_damaged_one_causes_no_panic() {
    use quorate_values::{Limits, Stream, StreamId, Value, ValueRef};
    let read = |file: &[u8], piece_bytes| -> Result<Vec<Value>, Error> {
        let mut reader = Reader::new(file, ReadOptions::default())?.in_pieces(piece_bytes);
        let Item::Entry(entry) = reader.next()? else { return Ok(Vec::new()) };
        let mut pieces = vec![entry.value];
        while let Some(piece) = reader.next_piece()? {
            pieces.push(piece);
        }
        reader.next()?;
        Ok(pieces)
    };
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let count = rng.below(400);
        let mut stream = Stream::new();
        for ms in 1..=count {
            stream.append(StreamId { ms, seq: 0 }, &[b"field", b"value"], &Limits::default()).unwrap();
        }
        stream.last_id.ms = 1000;
        let mut body = Vec::new();
        super::stream::push(&mut body, &stream, &WriteOptions::default(), &mut |_| {});
        let mut bytes = file("REDIS0011", &[&[21, 1, b'k'], &body]);
        let piece_bytes = rng.below(3000) as usize;
        let pieces = read(&bytes, piece_bytes).unwrap();
        let streams = Vec::from_iter(pieces.iter().map(|piece| match piece.as_ref() {
            ValueRef::Stream(stream) => stream,
            _ => panic!("seed {seed}"),
        }));
        let (last, earlier) = streams.split_last().unwrap();
        assert_eq!(streams.iter().map(|piece| piece.len()).sum::<u64>(), count, "seed {seed}");
        assert_eq!((last.last_id.ms, last.entries_added()), (1000, count), "seed {seed}");
        assert!(earlier.is_empty() || last.is_empty(), "seed {seed}");
        assert!(earlier.iter().all(|piece| !piece.is_empty()), "seed {seed}");
        let at = rng.below(bytes.len() as u64) as usize;
        assert!(read(&bytes[..at], piece_bytes).is_err(), "seed {seed}");
        bytes[at] = rng.below(256) as u8;
        let _ = read(&bytes, piece_bytes);
    }
}

#[test]
fn versions_belong_to_the_server_that_the_magic_names() {
    for magic in ["REDIS0001", "REDIS0012", "REDIS0014", "REDIS0015", "VALKEY080", "VALKEY081"] {
        assert_eq!(keys(&file(magic, &[KEY])).unwrap(), ["k"], "{magic}");
    }
    for magic in ["REDIS0000", "REDIS0080", "VALKEY011", "VALKEY079"] {
        let error = keys(&file(magic, &[KEY])).unwrap_err();
        assert!(matches!(error, Error::Version { at: 9, .. }), "{magic}: {error}");
    }
    for magic in ["REDIX0012", "REDIS080 ", "VALKEX080", "VALKEY08x"] {
        let error = keys(&file(magic, &[KEY])).unwrap_err();
        assert!(matches!(error, Error::NotRdb { .. }), "{magic}: {error}");
    }
}

#[test]
fn the_same_number_means_a_slot_import_for_valkey_and_data_of_modules_for_redis() {
    let import = [b"\xf3\x28", &[b'a'; 40][..], b"\x02\x05\x07\x43\xe8\x43\xe9"].concat();
    assert_eq!(keys(&file("VALKEY080", &[&import, KEY])).unwrap(), ["k"]);
    // Two modules: one has saved an integer and a string, the other one a double.
    let metadata: &[u8] = b"\xf3\x02name\x02\x05\x05\x02ab\x00meta\x04\0\0\0\0\0\0\0\0\x00";
    let expiry = b"\xfc\0\0\0\0\0\x01\0\0";
    assert_eq!(keys(&file("REDIS0013", &[expiry, metadata, KEY])).unwrap(), ["k"]);
    let payload = [metadata, b"\x00\x01v"].concat();
    let (value, len) = payload::read(&payload, 13, &ReadOptions::default()).unwrap();
    assert!(matches!(value, Some(Value::Str(text)) if text == b"v"));
    assert_eq!(len, payload.len() as u64);
}

#[test]
fn the_value_of_a_module_is_refused_with_the_names_of_key_and_module() {
    // A vector set of Redis 8.2.3.
    let vectors = b"\x07\x03vec\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x03\x02\x01\x00";
    let error = keys(&file("REDIS0012", &[KEY, vectors, KEY])).unwrap_err();
    assert!(matches!(error, Error::ModuleKey { .. }), "{error}");
    assert!(error.to_string().contains("the key 'vec' has a value of module \"vectorset\""), "{error}");
}

/// A hash with up to 30 fields, some of which expire.
fn hash(rng: &mut Rng) -> Hash {
    let limits = Limits { hash_max_listpack_entries: rng.below(30) as usize, ..Limits::default() };
    let mut hash = Hash::new();
    for _ in 0..=rng.below(30) {
        let number = rng.below(100).to_string();
        let field = if rng.below(2) == 0 { number } else { format!("field {number}") };
        hash.insert(field.as_bytes(), "value".repeat(rng.below(20) as usize).as_bytes(), &limits);
        let at = 1 + rng.below((1 << 46) - 1);
        hash.set_expiry(field.as_bytes(), (rng.below(2) == 0).then_some(UnixMs(at.cast_signed())));
    }
    hash
}

/// The fields of a hash with their values and expiry times, sorted.
pub(super) fn fields(hash: &Hash) -> Vec<(Vec<u8>, Vec<u8>, Option<UnixMs>)> {
    let all = hash.iter_all().map(|(field, value)| (field.to_vec(), value.to_vec(), hash.expiry(&field.to_vec())));
    let mut all: Vec<_> = all.collect();
    all.sort();
    all
}

#[test]
fn any_hash_comes_back_from_each_version_and_damage_does_no_harm() {
    for seed in quorate_stdx::seeds(1000) {
        let mut rng = Rng::new(seed);
        let original = hash(&mut rng);
        for version in [Version::Ten, Version::Eleven, Version::Twelve, Version::Eighty] {
            let options = WriteOptions { version, compress: rng.below(2) == 0, ..WriteOptions::default() };
            let mut payload = Vec::new();
            dump::encode(&mut payload, ValueRef::Hash(&original), &options);
            let Value::Hash(back) = dump::decode(&payload, &ReadOptions::default()).unwrap() else {
                panic!("seed {seed}, {version:?}: no hash");
            };
            assert_eq!(fields(&back), fields(&original), "seed {seed}, {version:?}");

            let mut bytes = Vec::new();
            write_header(&mut bytes, version);
            write_entry(&mut bytes, b"h", ValueRef::Hash(&original), None, None, &options, &mut |_| {});
            write_end(&mut bytes, None);
            assert_eq!(keys(&bytes).unwrap(), ["h"], "seed {seed}, {version:?}");

            let at = rng.below(payload.len() as u64 - 10) as usize;
            payload[at] ^= 1 << rng.below(8);
            let careless = ReadOptions { checksums: Checksums::Ignore, ..ReadOptions::default() };
            if let Ok(value) = dump::decode(&payload, &careless) {
                let mut again = Vec::new();
                dump::encode(&mut again, value.as_ref(), &options);
                let read = dump::decode(&again, &ReadOptions::default());
                assert!(read.is_ok(), "seed {seed}, {version:?}: {read:?}");
            }
        }
    }
}

#[test]
fn a_large_value_can_leave_in_pieces_that_make_up_the_same_bytes() {
    let mut rng = Rng::new(1);
    let limits = Limits::default();
    let mut noise = |len: usize| Vec::from_iter((0..len / 8).flat_map(|_| rng.next_u64().to_le_bytes()));
    let mut list = quorate_values::List::default();
    let mut set = quorate_values::Set::large(0);
    let mut zset = quorate_values::ZSet::default();
    let mut hash = Hash::default();
    let mut stream = quorate_values::Stream::default();
    for ms in 1..1000 {
        let element = noise(1000);
        list.insert(0, &element, &limits);
        set.insert(&element, &limits);
        zset.insert(&element, 1.0, &limits);
        hash.insert(&element, b"v", &limits);
        stream.append(quorate_values::StreamId { ms, seq: 0 }, &[b"f", &element], &limits).unwrap();
    }
    let mut expiring = hash.clone();
    expiring.insert(b"f", b"v", &limits);
    expiring.set_expiry(b"f", Some(UnixMs(5)));
    let values = [
        Value::Str(noise(17 << 20)),
        Value::List(list.into()),
        Value::Set(set.into()),
        Value::ZSet(zset.into()),
        Value::Hash(hash.into()),
        Value::Hash(expiring.into()),
        Value::Stream(stream.into()),
    ];
    for (index, value) in values.iter().enumerate() {
        for version in [Version::Twelve, Version::Eighty] {
            let options = WriteOptions { version, ..WriteOptions::default() };
            let mut whole = Vec::new();
            write_entry(&mut whole, b"k", value.as_ref(), None, None, &options, &mut |_| {});
            let mut pieces = Vec::new();
            let mut rest = Vec::new();
            write_entry(&mut rest, b"k", value.as_ref(), None, None, &options, &mut |out| {
                pieces.push(std::mem::take(out))
            });
            pieces.push(rest);
            assert!(pieces.iter().all(|piece| piece.len() < 100_000), "value {index}");
            assert!(pieces.concat() == whole, "value {index}");
        }
    }
}
