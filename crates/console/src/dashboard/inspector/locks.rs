//! The locks that clients hold, as `quorate lock` and the crate quorate-redlock store them: the resource is a key with a TTL, and its
//! value is the token of the holder.
//!
//! No list names these keys. So a search reads the TTLs of the keys of each server in small steps, and only then the values that may
//! be tokens. It ends after 20,000 keys, and the page can continue it. Servers that are only for locks have fewer keys than that.

use futures_util::future::join_all;
use quorate_resp::Reply;
use quorate_topology::Address;
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, SERVERS, Session, words};

/// The number of keys in a step. The server answers other clients between two steps.
const STEP: &[u8] = b"500";
/// The number of steps on each server for one request.
const STEPS: usize = 40;
/// The longest TTL of a lock, in milliseconds: 24 h.
const LONGEST: i64 = 24 * 60 * 60 * 1000;
/// The number of digits of a token to show. All of them would allow others to release the lock.
const DIGITS: usize = 12;

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let sets = &inquiry.directory.lock_servers;
    let servers = sets.iter().flat_map(|set| set.iter().map(move |address| (address, set.len())));
    let live = servers.filter(|(address, _)| inquiry.directory.nodes.contains_key(*address));
    // An earlier answer names the servers that were not searched to the end, with their cursors.
    let cursors: Value = inquiry.text("cursors").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let begin = |address: &Address| match &cursors {
        Value::Object(cursors) => cursors.get(&address.to_string())?.as_str().map(str::to_owned),
        _ => Some("0".to_owned()),
    };
    let begun = live.filter_map(|(address, servers)| Some((address, servers, begin(address)?))).take(SERVERS);
    let searches = begun.map(|(address, servers, cursor)| search(inquiry, address, servers, cursor));
    let mut locks = Vec::new();
    let mut problems = Vec::new();
    let mut next = serde_json::Map::new();
    for outcome in join_all(searches).await {
        match outcome {
            Ok(found) => {
                locks.extend(found.locks);
                next.extend(found.next);
            }
            Err(problem) => problems.push(problem),
        }
    }
    Ok(json!({ "locks": locks, "problems": problems, "cursors": next }))
}

#[derive(Default)]
struct Found {
    locks: Vec<Value>,
    /// The server and its cursor, if there are more keys.
    next: Option<(String, Value)>,
}

/// Searches the keys of one server. `servers` is the number of servers that grant its locks together.
async fn search(inquiry: Inquiry<'_>, address: &Address, servers: usize, mut cursor: String) -> Result<Found, String> {
    let mut node = inquiry.observe(address).await?;
    // Otherwise the search would make old keys look recently used. Servers before Redis 7.2 don't know this command.
    node.ask_all([words([b"CLIENT", b"NO-TOUCH", b"ON"])]).await?;
    let mut found = Found::default();
    for _ in 0..STEPS {
        let keys = node.scan(&mut cursor, &[b"COUNT", STEP, b"TYPE", b"string"]).await?;
        found.locks.extend(held(&mut node, &keys, inquiry.is_trusted, servers).await?);
        if cursor == "0" {
            return Ok(found);
        }
    }
    found.next = Some((address.to_string(), Value::from(cursor)));
    Ok(found)
}

/// Finds the locks among some keys.
async fn held(node: &mut Session, keys: &[Vec<u8>], is_trusted: bool, servers: usize) -> Result<Vec<Value>, String> {
    let ttls = node.ask_all(keys.iter().map(|key| words([b"PTTL", key]))).await?;
    let ttls = keys.iter().zip(ttls.iter().map(|reply| reply.integer().unwrap_or(-1)));
    let candidates = Vec::from_iter(ttls.filter(|(_, ttl)| (1..=LONGEST).contains(ttl)));
    // One byte more than a token has.
    let values = node.ask_all(candidates.iter().map(|(key, _)| words([b"GETRANGE", key, b"0", b"40"]))).await?;
    let tokens = candidates.into_iter().zip(values.iter().map(Reply::bytes));
    let locks: Vec<_> = tokens.filter(|(_, value)| is_token(value)).collect();
    let below = |prefix: &str, key: &[u8]| [prefix.as_bytes(), key].concat();
    // The last fencing token, and the number of clients that wait in a fair order.
    let requests = locks.iter().flat_map(|((key, _), _)| {
        [words([b"GET", &below("redlock:fence:", key)]), words([b"ZCARD", &below("redlock:queue:", key)])]
    });
    let details = node.ask_all(requests).await?;
    let held = locks.into_iter().zip(details.as_chunks::<2>().0).map(|(((key, ttl), token), [fence, waiting])| {
        json!({
            "name": is_trusted.then(|| escape(key)),
            "holder": escape(&token[..DIGITS]),
            "ttl": ttl,
            "fence": Some(escape(fence.bytes())).filter(|fence| !fence.is_empty()),
            "waiting": waiting.integer().unwrap_or(0),
            "server": node.address.to_string(),
            "servers": servers,
        })
    });
    Ok(held.collect())
}

/// Whether a value looks like the token of a holder: 40 hexadecimal digits. The last 8 are the number of the attempt, which is small,
/// unlike the end of a hash.
fn is_token(value: &[u8]) -> bool {
    value.len() == 40 && value.iter().all(u8::is_ascii_hexdigit) && value[32..].starts_with(b"00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_told_from_a_hash() {
        assert!(is_token(format!("{:032x}{:08x}", u128::MAX / 3, 17).as_bytes()));
        for other in ["", "0", "a94a8fe5ccb19ba61c4c0873d391e987982fbbd3", &"g".repeat(40), &"0".repeat(41)] {
            assert!(!is_token(other.as_bytes()), "{other}");
        }
    }
}
