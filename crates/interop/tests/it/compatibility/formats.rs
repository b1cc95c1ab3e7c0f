//! Exchanges files and payloads with a live Redis. Its DEBUG DIGEST shows whether both sides hold the same data.

mod dataset;
mod listpacks;

use std::process::Command;

use quorate_client::{Client, Reply};
use quorate_formats::dump;
use quorate_formats::rdb::{Item, Preamble, ReadOptions, Reader, Sanitize, WriteOptions, Writer};
use quorate_interop::{Make, Ran, Server, Talk, items, shown};
use quorate_stdx::UnixMs;

const DEBUG: &[&str] = &["--enable-debug-command", "yes"];

/// Like [`Talk::must`], for words with any bytes.
#[track_caller]
fn must(client: &mut Client, words: &[&[u8]]) -> Reply {
    let reply = client.call(words).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{}: {}", words[0].escape_ascii(), shown(&reply));
    reply
}

/// Reads a file and writes its whole content to another.
fn rewritten(rdb: &[u8], options: WriteOptions) -> Vec<u8> {
    let preamble = Preamble {
        redis_version: "7.2.4",
        created: UnixMs(1_700_000_000_000),
        used_memory: 1,
        replication: None,
        aof_base: false,
    };
    let mut writer = Writer::new(Vec::new(), options, &preamble);
    let mut reader = Reader::new(rdb, ReadOptions { sanitize: Sanitize::Yes, ..ReadOptions::default() }).unwrap();
    let mut database = None;
    loop {
        match reader.next().unwrap() {
            Item::SelectDb(number) => database = Some(number),
            Item::ResizeDb { keys, expires } => {
                writer.select_db(database.expect("a database comes before its size"), keys, expires).unwrap();
            }
            Item::Entry(entry) => {
                writer.entry(entry.key, entry.value.as_ref(), entry.expire_at, entry.access).unwrap();
            }
            Item::Function(code) => writer.function(&code).unwrap(),
            Item::Aux { .. } | Item::ModuleAux(_) => {}
            Item::EmptyKey { key } => panic!("{key:?} is empty"),
            Item::End { .. } => break,
        }
    }
    writer.finish().unwrap()
}

#[test]
fn a_file_that_is_read_and_written_again_holds_the_same_for_redis() {
    let Some(original) = Server::of(Make::Redis, DEBUG) else { return };
    dataset::fill(&mut original.connect());
    original.order("SAVE");
    let file = original.directory().join("dump.rdb");
    let theirs = std::fs::read(&file).unwrap();
    let digest = original.connect().must("DEBUG DIGEST");
    for compress in [true, false] {
        std::fs::write(&file, rewritten(&theirs, WriteOptions { compress, ..WriteOptions::default() })).unwrap();
        Ran::of(Command::new("redis-check-rdb").arg(&file)).require(0, "RDB looks OK!");
        let loaded = Server::loading(Make::Redis, DEBUG, &file).unwrap();
        assert_eq!(loaded.connect().must("DEBUG DIGEST"), digest, "compress: {compress}");
        assert_eq!(items(&loaded.connect().must("FUNCTION LIST")).len(), 1);
    }
}

#[test]
fn payloads_go_both_ways() {
    let Some(redis) = Server::of(Make::Redis, DEBUG) else { return };
    let client = &mut redis.connect();
    dataset::fill(client);
    let Reply::Array(keys) = client.must("KEYS *") else { panic!("KEYS answers with an array") };
    assert!(keys.len() > 20);
    for key in keys {
        let Reply::Bulk(key) = key else { panic!("a key is a string") };
        // A payload does not include the expiry, but a digest does.
        must(client, &[b"PERSIST", &key]);
        let name = String::from_utf8_lossy(&key).into_owned();
        let Reply::Bulk(theirs) = must(client, &[b"DUMP", &key]) else { panic!("{name} can't be dumped") };
        let value = dump::decode(&theirs, &ReadOptions::default()).unwrap_or_else(|error| panic!("{name}: {error}"));
        let mut ours = Vec::new();
        dump::encode(&mut ours, value.as_ref(), &WriteOptions::default());
        assert_eq!(must(client, &[b"RESTORE", b"copy", b"0", &ours, b"REPLACE"]), Reply::Simple("OK".into()), "{name}");
        let digests = [&key[..], b"copy"].map(|key| must(client, &[b"DEBUG", b"DIGEST-VALUE", key]));
        assert_eq!(digests[0], digests[1], "{name}");
    }
}
