//! A page of the key browser: the next keys of a SCAN with their types, TTLs and sizes.

use quorate_topology::{Address, Info};
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, Inspector, Words, ask, at, bytes, integer, items, words};
use crate::connection::NodeConnection;

/// A page ends when it has this many keys.
const PAGE: usize = 50;
/// The number of keys in a step. The server answers other clients between two steps.
const STEP: &[u8] = b"100";
/// The number of steps for a page. With a rare pattern, a page may be empty although more keys follow.
const STEPS: usize = 100;

pub(super) async fn answer(inspector: &Inspector, inquiry: Inquiry<'_>) -> Result<Value, String> {
    let (address, mut connection) = inspector.open(inquiry).await?;
    let mut cursor = inquiry.text("cursor").unwrap_or("0").to_owned();
    // The first page also shows which databases have keys.
    let databases = if cursor == "0" { databases(&address, &mut connection).await? } else { Value::Null };
    let filter = [("pattern", "MATCH"), ("type", "TYPE")];
    let filter = filter.map(|(field, word)| Some((word, inquiry.text(field).filter(|text| !text.is_empty())?)));
    let mut keys: Vec<Vec<u8>> = Vec::new();
    for _ in 0..STEPS {
        let mut request = words([b"SCAN", cursor.as_bytes(), b"COUNT", STEP]);
        request.extend(filter.iter().flatten().flat_map(|(word, text)| words([word.as_bytes(), text.as_bytes()])));
        let reply = ask(&address, &mut connection, request).await?;
        let [next, found] = items(&reply) else { return Err(format!("{address}: invalid answer to SCAN")) };
        cursor = String::from_utf8_lossy(bytes(next)).into_owned();
        keys.extend(items(found).iter().map(|key| bytes(key).to_vec()));
        if cursor == "0" || keys.len() >= PAGE {
            break;
        }
    }
    let keys = describe(&address, &mut connection, &keys).await?;
    Ok(json!({ "keys": keys, "cursor": cursor, "databases": databases }))
}

/// The number of keys in each database that has any.
async fn databases(address: &Address, connection: &mut NodeConnection) -> Result<Value, String> {
    let reply = ask(address, connection, words([b"INFO", b"keyspace"])).await?;
    let info = Info::read(&reply);
    let count = |value: &str| value.strip_prefix("keys=")?.split(',').next()?.parse::<u64>().ok();
    Ok(info.numbered("db").map(|(number, value)| json!({ "db": number, "keys": count(value) })).collect())
}

async fn describe(address: &Address, connection: &mut NodeConnection, keys: &[Vec<u8>]) -> Result<Vec<Value>, String> {
    let questions = |key: &Vec<u8>| [words([b"TYPE", key]), words([b"PTTL", key]), words([b"MEMORY", b"USAGE", key])];
    let requests: Vec<Words> = keys.iter().flat_map(questions).collect();
    let replies = connection.ask(&requests).await.map_err(at(address))?;
    let described = keys.iter().zip(replies.as_chunks::<3>().0).filter_map(|(key, [kind, ttl, memory])| {
        let kind = escape(bytes(kind));
        // The key has been deleted since.
        (kind != "none").then(|| {
            json!({
                "key": escape(key),
                "type": kind,
                "ttl": integer(ttl).filter(|ttl| *ttl >= 0),
                "bytes": integer(memory),
            })
        })
    });
    Ok(described.collect())
}
