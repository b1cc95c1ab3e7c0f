//! The keys that cost servers the most time and traffic, from a short session of HOTKEYS.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_resp::Reply;
use quorate_topology::Address;
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, Session, Survey};

/// How long the servers measure.
const MEASURING_TIME: Duration = Duration::from_secs(2);
/// The number of keys to show.
const KEYS: usize = 20;

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let Survey { replies: reports, problems } = inquiry.survey(inquiry.servers()?, measure).await;
    let mut keys = Vec::from_iter(reports.iter().flat_map(|(address, report)| rows(address, report)));
    keys.sort_by_key(|key| std::cmp::Reverse((key["time"].as_i64(), key["bytes"].as_i64())));
    keys.truncate(KEYS);
    Ok(json!({ "keys": keys, "seconds": MEASURING_TIME.as_secs(), "problems": problems }))
}

/// Runs a session and returns its report. The server refuses this while another session runs.
async fn measure(node: &mut Session) -> Result<Reply, String> {
    // With DURATION, the session ends even if the dashboard does first.
    let start = format!("HOTKEYS START METRICS 2 CPU NET COUNT {KEYS} DURATION {}", MEASURING_TIME.as_secs());
    node.ask(&Vec::from_iter(start.split(' ').map(str::as_bytes))).await?;
    tokio::time::sleep(MEASURING_TIME).await;
    node.ask(&[b"HOTKEYS", b"STOP"]).await?;
    node.ask(&[b"HOTKEYS", b"GET"]).await
}

/// One row for each key of a report. A key that is in only one of the two rankings lacks the other figure.
fn rows(address: &Address, report: &Reply) -> Vec<Value> {
    let mut rows: BTreeMap<&[u8], Value> = BTreeMap::new();
    for (name, ranking) in report.items().iter().flat_map(Reply::pairs) {
        let figure = match name.bytes() {
            b"by-cpu-time-us" => "time",
            b"by-net-bytes" => "bytes",
            _ => continue,
        };
        for (key, value) in ranking.pairs() {
            let key = key.bytes();
            let row = rows.entry(key).or_insert_with(|| json!({ "node": address.to_string(), "key": escape(key) }));
            row[figure] = value.integer().into();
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
