//! The clients of a node, from CLIENT LIST.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Inquiry;
use super::escaped::escape;

/// With more clients than this, CLIENT LIST could delay them.
const MOST: u64 = 20_000;
/// The number of clients to show: those with the most memory.
const SHOWN: usize = 500;

/// The flags of CLIENT LIST that tell what a client does, with the words for them.
const ACTIVITIES: &[(char, &str)] = &[
    ('S', "replica"),
    ('M', "primary"),
    ('O', "monitor"),
    ('P', "subscriber"),
    ('b', "blocked"),
    ('x', "transaction"),
];

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let (address, known) = inquiry.node()?;
    if known.clients > MOST {
        return Err(format!(
            "{address} has {} clients. CLIENT LIST would delay them, so run it yourself if you need it",
            known.clients
        ));
    }
    let text = inquiry.observe(&address).await?.ask(&[b"CLIENT", b"LIST"]).await?.text();
    let mut clients: Vec<Value> = text.lines().map(client).collect();
    let count = clients.len();
    clients.sort_by_key(|client| Reverse(client["memory"].as_u64()));
    clients.truncate(SHOWN);
    Ok(json!({ "clients": clients, "count": count }))
}

/// Reads a line such as `id=3 addr=127.0.0.1:5000 name= age=7 idle=0 flags=N db=0 ... tot-mem=20512 cmd=get user=default`.
fn client(line: &str) -> Value {
    let fields: BTreeMap<&str, &str> = line.split(' ').filter_map(|field| field.split_once('=')).collect();
    let text = |name: &str| escape(fields.get(name).unwrap_or(&"").as_bytes());
    let number = |name: &str| fields.get(name).and_then(|digits| digits.parse::<u64>().ok()).unwrap_or(0);
    let flags = fields.get("flags").unwrap_or(&"");
    let activity = ACTIVITIES.iter().find(|(flag, _)| flags.contains(*flag)).map_or("", |(_, word)| *word);
    json!({
        "id": number("id"),
        "address": text("addr"),
        "name": text("name"),
        "user": text("user"),
        "age": number("age"),
        "idle": number("idle"),
        "db": number("db"),
        "command": text("cmd").replace('|', " "),
        "activity": activity,
        "memory": number("tot-mem"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_a_client() {
        let line =
            "id=3 addr=h:5000 fd=8 name=web age=7 idle=2 flags=b db=1 tot-mem=20512 cmd=client|list user=default";
        let client = client(line);
        assert_eq!(client["memory"], 20_512);
        assert_eq!([&client["activity"], &client["command"]], ["blocked", "client list"]);
        assert_eq!((&client["name"], &client["db"], &client["idle"]), (&json!("web"), &json!(1), &json!(2)));
        assert_eq!(super::client("nonsense")["address"], "");
    }
}
