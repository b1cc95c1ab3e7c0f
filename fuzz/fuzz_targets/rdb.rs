//! Tests RDB files. Each is read to its end or refused. Its entries can be written and read again.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_formats::rdb::{
    Checksums, Item, ReadOptions, Reader, Version, WriteOptions, write_end, write_entry, write_header,
};

fuzz_target!(|input: Result<(u8, &[u8]), &[u8]>| {
    // Many inputs get a valid magic and version, because the fuzzer would take long to find them.
    let (file, version) = match input {
        Ok((version @ 128.., rest)) => ([b"VALKEY080", rest].concat(), version),
        Ok((version, rest)) => ([format!("REDIS{:04}", version % 16).as_bytes(), rest].concat(), version),
        Err(file) => (file.to_vec(), 0),
    };
    let file = &file[..];
    let options = ReadOptions { checksums: Checksums::Ignore, ..ReadOptions::default() };
    let versions = [Version::Ten, Version::Eleven, Version::Twelve, Version::Eighty];
    let write = WriteOptions { version: versions[usize::from(version) % versions.len()], ..WriteOptions::default() };
    let mut copy = Vec::new();
    write_header(&mut copy, write.version);
    let mut entries = 0;
    let Ok(mut reader) = Reader::new(file, options.clone()) else { return };
    loop {
        match reader.next() {
            Ok(Item::Entry(entry)) => {
                write_entry(
                    &mut copy,
                    entry.key,
                    entry.value.as_ref(),
                    entry.expire_at,
                    entry.access,
                    &write,
                    &mut |_| {},
                );
                entries += 1;
            }
            Ok(Item::End { .. }) | Err(_) => break,
            Ok(_) => {}
        }
    }
    write_end(&mut copy, None);

    let mut reader = Reader::new(&copy[..], options).expect("a header of ours is accepted");
    loop {
        match reader.next().expect("a file of ours is accepted") {
            Item::Entry(_) => entries -= 1,
            Item::End { .. } => break,
            item => panic!("{item:?} was never written"),
        }
    }
    assert_eq!(entries, 0);
});
