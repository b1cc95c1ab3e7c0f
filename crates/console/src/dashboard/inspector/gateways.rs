//! The work of the plain ports: each node's figures, and the keys that requests on several shards use most often.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_topology::{Address, Info};
use serde_json::{Value, json};

use super::{Inquiry, Inspector, SERVERS, ask, words};

/// The name of each figure in the answer, and its field of INFO.
const FIGURES: [(&str, &str); 5] = [
    ("clients", "plain_clients"),
    ("forwarded", "plain_forwarded_requests"),
    ("spanning", "plain_spanning_requests"),
    ("conflicts", "txn_conflicts"),
    ("waiting", "txn_waiting_requests"),
];
/// The number of keys to show.
const KEYS: usize = 10;

pub(super) async fn answer(inspector: &Inspector, inquiry: Inquiry<'_>) -> Result<Value, String> {
    // A primary has conflicts and waiting locks also without a plain port of its own.
    let nodes = inquiry.directory.nodes.iter().filter(|(_, known)| known.is_primary || known.plain_ports != [0, 0]);
    let nodes: Vec<&Address> = nodes.map(|(address, _)| address).take(SERVERS).collect();
    let answers = join_all(nodes.iter().map(|address| read(inspector, address))).await;

    let (mut rows, mut requests, mut problems) = (Vec::new(), BTreeMap::new(), Vec::new());
    for (address, answer) in nodes.into_iter().zip(answers) {
        let Ok(info) = answer.map_err(|problem| problems.push(problem)) else { continue };
        let mut row = json!({ "node": address.to_string() });
        FIGURES.iter().for_each(|(name, field)| row[*name] = info.number(field).into());
        rows.push(row);
        for (_, value) in info.numbered("spanning_key") {
            let part = |name| value.split(',').find_map(|part| part.strip_prefix(name));
            let number = |name| part(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            let key = part("key=").filter(|_| inquiry.is_trusted).map(str::to_owned);
            let sum: &mut u64 = requests.entry((number("slot="), key)).or_default();
            *sum = sum.saturating_add(number("requests="));
        }
    }

    let mut keys = Vec::from_iter(requests);
    keys.sort_by_key(|(_, requests)| std::cmp::Reverse(*requests));
    let keys = keys
        .into_iter()
        .take(KEYS)
        .map(|((slot, key), requests)| json!({ "slot": slot, "key": key, "requests": requests }));
    Ok(json!({ "nodes": rows, "keys": Value::from_iter(keys), "problems": problems }))
}

async fn read(inspector: &Inspector, address: &Address) -> Result<Info, String> {
    let mut connection = inspector.observe(address).await?;
    let reply = ask(address, &mut connection, words([b"INFO", b"gateway", b"cluster", b"spanning"])).await?;
    Ok(Info::read(&reply))
}
