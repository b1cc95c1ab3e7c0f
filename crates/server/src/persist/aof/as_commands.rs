//! Writes a key as the requests that create it, for a base with `aof-use-rdb-preamble no`.

use quorate_formats::aof::Annotation;
use quorate_formats::dump;
use quorate_formats::rdb::{Spill, WriteOptions};
use quorate_keyspace::Db;
use quorate_resp::encode_request;
use quorate_values::{ValueRef, write_double_17g};

use crate::os::clock::unix_now;
use crate::persist::Storage;
use crate::persist::save::Saved;

/// Most elements of a collection in one request.
const TOGETHER: usize = 64;

/// The beginning of a base: its position in the replication history, and the functions. The caller has exclusive
/// access.
pub(in crate::persist) fn head(storage: &Storage) -> Vec<u8> {
    let mut head = Vec::new();
    if storage.config.load().append_only.timestamps {
        Annotation::Time(unix_now().seconds()).write(&mut head);
    }
    head.extend(storage.position_lines());
    for library in storage.libraries.library_set().libraries() {
        encode_request(&mut head, &[&b"FUNCTION"[..], b"LOAD", &library.source]);
    }
    storage.txn.with_ledger(|ledger| {
        for record in ledger.records() {
            encode_request(&mut head, &[b"PING", &record.to_text()[..]]);
        }
    });
    for record in storage.shares.lock().shares.records() {
        record.write(&mut head);
    }
    head.extend(storage.journal.lock().logged.records().iter().flat_map(crate::data::journal::request));
    head
}

/// Appends the requests that create `entry`.
pub(in crate::persist) fn entry(
    out: &mut Vec<u8>,
    selected: &mut Option<Db>,
    entry: Saved<'_>,
    spill: &mut impl Spill,
) {
    let Saved { db, key, value, expiry, .. } = entry;
    if *selected != Some(db) {
        *selected = Some(db);
        encode_request(out, &[b"SELECT", db.0.to_string().as_bytes()]);
    }
    match value {
        ValueRef::Str(string) => encode_request(out, &[b"SET", key, &string.to_cow()]),
        ValueRef::List(list) => {
            spread(out, b"RPUSH", key, 1, list.iter().map(|item| item.to_vec()), spill);
        }
        ValueRef::Set(set) => spread(out, b"SADD", key, 1, set.iter().map(|item| item.to_vec()), spill),
        ValueRef::ZSet(zset) => {
            let words = zset.iter().flat_map(|(member, score)| [spelled(score), member.to_vec()]);
            spread(out, b"ZADD", key, 2, words, spill);
        }
        ValueRef::Hash(hash) => {
            let words = hash.iter_all().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]);
            spread(out, b"HMSET", key, 2, words, spill);
            if hash.expiring() > 0 {
                for (field, _) in hash.iter_all() {
                    let field = field.to_vec();
                    let Some(at) = hash.expiry(&field) else { continue };
                    let at = at.0.to_string();
                    encode_request(out, &[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", &field]);
                    spill(out);
                }
            }
        }
        value @ ValueRef::Stream(_) => {
            let mut payload = Vec::new();
            dump::encode(&mut payload, value, &WriteOptions::default());
            encode_request(out, &[b"RESTORE", key, b"0", &payload]);
        }
    }
    if let Some(at) = expiry {
        encode_request(out, &[b"PEXPIREAT", key, at.0.to_string().as_bytes()]);
    }
}

/// Appends requests that add elements of `each` words.
fn spread(
    out: &mut Vec<u8>,
    name: &[u8],
    key: &[u8],
    each: usize,
    words: impl Iterator<Item = Vec<u8>>,
    spill: &mut impl Spill,
) {
    let mut words = words.peekable();
    while words.peek().is_some() {
        let request = [name.to_vec(), key.to_vec()].into_iter().chain(words.by_ref().take(TOGETHER * each));
        encode_request(out, &Vec::from_iter(request));
        spill(out);
    }
}

fn spelled(score: f64) -> Vec<u8> {
    let mut text = Vec::new();
    write_double_17g(&mut text, score);
    text
}
