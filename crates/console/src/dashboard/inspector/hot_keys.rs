//! The keys that cost servers the most time and traffic, from a short session of HOTKEYS.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_resp::Reply;
use quorate_topology::Address;
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, Inspector, ask, bytes, integer, items, words};

/// How long the servers measure.
const SESSION: Duration = Duration::from_secs(2);
/// The number of keys to show.
const KEYS: usize = 20;

pub(super) async fn answer(inspector: &Inspector, inquiry: Inquiry<'_>) -> Result<Value, String> {
    let servers = inquiry.servers()?;
    let answers = join_all(servers.iter().map(|address| measure(inspector, address))).await;
    let (mut keys, mut problems) = (Vec::new(), Vec::new());
    for (address, answer) in servers.iter().zip(answers) {
        match answer {
            Ok(reply) => keys.extend(rows(address, &reply)),
            Err(problem) => problems.push(problem),
        }
    }
    keys.sort_by_key(|key| std::cmp::Reverse((key["time"].as_i64(), key["bytes"].as_i64())));
    keys.truncate(KEYS);
    Ok(json!({ "keys": keys, "seconds": SESSION.as_secs(), "problems": problems }))
}

/// Runs a session and returns its report. The server refuses this while another session runs.
async fn measure(inspector: &Inspector, address: &Address) -> Result<Reply, String> {
    let mut connection = inspector.observe(address).await?;
    // With DURATION, the session ends even if the dashboard does first.
    let start = format!("HOTKEYS START METRICS 2 CPU NET COUNT {KEYS} DURATION {}", SESSION.as_secs());
    ask(address, &mut connection, start.split(' ').map(Vec::from).collect()).await?;
    tokio::time::sleep(SESSION).await;
    ask(address, &mut connection, words([b"HOTKEYS", b"STOP"])).await?;
    ask(address, &mut connection, words([b"HOTKEYS", b"GET"])).await
}

/// One row for each key of a report. A key that is in only one of the two rankings lacks the other figure.
fn rows(address: &Address, report: &Reply) -> Vec<Value> {
    let mut rows: BTreeMap<&[u8], Value> = BTreeMap::new();
    for field in items(report).iter().flat_map(|node| items(node).chunks_exact(2)) {
        let figure = match bytes(&field[0]) {
            b"by-cpu-time-us" => "time",
            b"by-net-bytes" => "bytes",
            _ => continue,
        };
        for pair in items(&field[1]).chunks_exact(2) {
            let key = bytes(&pair[0]);
            let row = rows.entry(key).or_insert_with(|| json!({ "node": address.to_string(), "key": escape(key) }));
            row[figure] = integer(&pair[1]).into();
        }
    }
    rows.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_rankings_make_one_row_for_each_key() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let by_time = Reply::Array(vec![bulk("a"), Reply::Int(7)]);
        let by_bytes = Reply::Array(vec![bulk("b"), Reply::Int(90), bulk("a"), Reply::Int(50)]);
        let node = Reply::Array(vec![bulk("by-cpu-time-us"), by_time, bulk("by-net-bytes"), by_bytes]);
        assert_eq!(
            rows(&Address::parse("h:1").unwrap(), &Reply::Array(vec![node])),
            [
                json!({"node": "h:1", "key": "a", "time": 7, "bytes": 50}),
                json!({"node": "h:1", "key": "b", "bytes": 90})
            ]
        );
    }
}
