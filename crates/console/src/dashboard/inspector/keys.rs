//! A page of the key browser: the next keys of a SCAN with their types, TTLs and sizes.

use quorate_topology::Info;
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, Session, describing};

/// A page ends when it has this many keys.
const PAGE: usize = 50;
/// The number of keys in a step. The server answers other clients between two steps.
const STEP: &[u8] = b"100";
/// The number of steps for a page. With a rare pattern, a page may be empty although more keys follow.
const STEPS: usize = 100;

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let mut node = inquiry.open().await?;
    let mut cursor = inquiry.text("cursor").unwrap_or("0").to_owned();
    // The first page also shows which databases have keys.
    let databases = if cursor == "0" { databases(&mut node).await? } else { Value::Null };
    let mut options = vec![b"COUNT", STEP];
    let mut keys = Vec::new();
    for (field, word) in [("pattern", "MATCH"), ("type", "TYPE")] {
        if let Some(text) = inquiry.text(field).filter(|text| !text.is_empty()) {
            options.extend([word.as_bytes(), text.as_bytes()]);
        }
    }
    for _ in 0..STEPS {
        keys.extend(node.scan(&mut cursor, &options).await?);
        if cursor == "0" || keys.len() >= PAGE {
            break;
        }
    }
    let keys = describe(&mut node, &keys).await?;
    Ok(json!({ "keys": keys, "cursor": cursor, "databases": databases }))
}

/// The number of keys in each database that has any.
async fn databases(node: &mut Session) -> Result<Value, String> {
    let info = Info::read(&node.ask(&[b"INFO", b"keyspace"]).await?);
    let count = |value: &str| value.strip_prefix("keys=")?.split(',').next()?.parse::<u64>().ok();
    Ok(info.numbered("db").map(|(number, value)| json!({ "db": number, "keys": count(value) })).collect())
}

async fn describe(node: &mut Session, keys: &[Vec<u8>]) -> Result<Vec<Value>, String> {
    let replies = node.ask_all(keys.iter().flat_map(|key| describing(key))).await?;
    let described = keys.iter().zip(replies.as_chunks::<3>().0).filter_map(|(key, [kind, ttl, memory])| {
        let kind = escape(kind.bytes());
        // The key has been deleted since.
        (kind != "none").then(|| {
            json!({
                "key": escape(key),
                "type": kind,
                "ttl": ttl.integer().filter(|ttl| *ttl >= 0),
                "bytes": memory.integer(),
            })
        })
    });
    Ok(described.collect())
}
