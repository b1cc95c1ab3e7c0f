//! Exchanges files and payloads with a live Redis. Its DEBUG DIGEST shows whether both sides hold the same data.

mod corners;
mod listpacks;

use std::process::Command;

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Ran, Server, Talk, dataset, items, shown};

const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--sanitize-dump-payload", "yes"];

/// Like [`Talk::must`], for words with any bytes.
#[track_caller]
fn must(client: &mut Client, words: &[&[u8]]) -> Reply {
    let reply = client.call(words).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{}: {}", words[0].escape_ascii(), shown(&reply));
    reply
}

/// Copies a key with DUMP and RESTORE, and returns the reply.
pub(crate) fn copy(from: &mut Client, key: &str, to: &mut Client) -> String {
    let Reply::Bulk(payload) = from.reply_to(&["DUMP", key]) else { panic!("{key} is missing") };
    let words: [&[u8]; 5] = [b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"];
    shown(&to.call(&words).unwrap())
}

pub(crate) fn digest(client: &mut Client, key: &str) -> String {
    shown(&items(&client.reply_to(&["DEBUG", "DIGEST-VALUE", key]))[0])
}

/// Copies a key of a peer to our server and back. It must be the same in both.
pub(crate) fn exchange_payloads(theirs: &mut Client, key: &str, own: &mut Client) {
    // A payload does not include the expiry, but a digest does.
    theirs.reply_to(&["PERSIST", key]);
    let before = digest(theirs, key);
    assert_eq!([copy(theirs, key, own), digest(own, key)], ["OK", &before], "{key}");
    assert_eq!([copy(own, key, theirs), digest(theirs, key)], ["OK", &before], "{key}");
}

#[test]
fn a_dataset_of_redis_goes_through_ours_and_back_as_a_file_and_as_payloads() {
    let Some(redis) = Server::of(Make::Redis, OPTIONS) else { return };
    let mut theirs = redis.connect();
    corners::fill(&mut theirs);
    let mut keys = Vec::from_iter(items(&theirs.must("KEYS *")).iter().map(shown));
    assert!(keys.len() > 20);
    dataset::fill(&mut theirs, 20_000, 1).expect("Redis accepts the dataset");
    dataset::fill_large(&mut theirs).expect("Redis accepts the dataset");
    theirs.order("SAVE");
    let whole = |server: &Server| server.ask("DEBUG DIGEST; FCALL twice 0 21");
    let expected = format!("{}; 42", shown(&theirs.must("DEBUG DIGEST")));

    let ours = Server::start_with(OPTIONS, &redis.directory().join("dump.rdb"));
    assert_eq!(whole(&ours), expected, "our server loaded other data from Redis' file");
    let file = ours.directory().join("dump.rdb");
    for compresses in ["no", "yes"] {
        ours.order(&format!("CONFIG SET rdbcompression {compresses}; SAVE"));
        Ran::of(Command::new("redis-check-rdb").arg(&file)).require(0, "RDB looks OK!");
        let back = Server::loading(Make::Redis, OPTIONS, &file).unwrap();
        assert_eq!(whole(&back), expected, "Redis loaded other data from our file; rdbcompression {compresses}");
        assert_eq!(items(&back.connect().must("FUNCTION LIST")).len(), 1);
    }

    ours.order("FLUSHALL");
    keys.extend(dataset::samples());
    for key in &keys {
        exchange_payloads(&mut theirs, key, &mut ours.connect());
    }
}
