//! The slowest commands that servers remember, from SLOWLOG GET.

use quorate_resp::Reply;
use quorate_topology::Address;
use serde_json::{Value, json};

use super::escaped::escape;
use super::{Inquiry, Survey};

/// The number of commands to read from each server, and to show together.
const COMMANDS: usize = 128;
/// The longest text of a command, in characters.
const LONGEST: usize = 1000;

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let count = COMMANDS.to_string();
    let Survey { replies: logs, problems } =
        inquiry.survey(inquiry.servers()?, async |node| node.ask(&[b"SLOWLOG", b"GET", count.as_bytes()]).await).await;
    let mut commands = Vec::new();
    for (address, log) in &logs {
        commands.extend(log.items().iter().filter_map(|one| entry(address, one, inquiry.is_trusted)));
    }
    commands.sort_by_key(|command| std::cmp::Reverse(command["at"].as_i64()));
    commands.truncate(COMMANDS);
    Ok(json!({ "commands": commands, "problems": problems }))
}

/// Reads an entry: number, Unix time in seconds, duration in µs, words, and since Redis 4 the address and the name of the client.
/// None for a request of an observer, such as this dashboard.
fn entry(address: &Address, entry: &Reply, is_trusted: bool) -> Option<Value> {
    let [number, at, duration, command, client @ ..] = entry.items() else { return None };
    let number = number.integer()?;
    let at = at.integer()?;
    let text = |index: usize| client.get(index).map(|reply| escape(reply.bytes())).unwrap_or_default();
    if text(1) == quorate_topology::OBSERVER {
        return None;
    }
    Some(json!({
        "node": address.to_string(),
        "number": number,
        "at": at.saturating_mul(1000),
        "duration": duration.integer()?,
        "command": shown(command.items(), is_trusted),
        "client": text(0),
        "name": text(1),
    }))
}

/// The command as text. Its arguments are keys and values, which only a trusted client may see.
fn shown(command: &[Reply], is_trusted: bool) -> String {
    let (name, arguments) = command.split_first().map_or((&[][..], &[][..]), |(name, rest)| (name.bytes(), rest));
    let name = escape(name).to_uppercase();
    if !is_trusted {
        let noun = if arguments.len() == 1 { "argument" } else { "arguments" };
        return format!("{name} ({} {noun})", arguments.len());
    }
    let mut text = name;
    for argument in arguments {
        text.push(' ');
        text.push_str(&escape(argument.bytes()));
        if let Some((end, _)) = text.char_indices().nth(LONGEST) {
            text.truncate(end);
            text.push('…');
            break;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trusted_client_sees_keys() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let command = Reply::Array(vec![bulk("set"), bulk("user:1"), bulk("secret")]);
        let told =
            Reply::Array(vec![Reply::Int(7), Reply::Int(1_700_000_000), Reply::Int(12_000), command, bulk("h:9")]);
        let address = Address::parse("h:1").unwrap();
        let open = entry(&address, &told, true).unwrap();
        assert_eq!(open["at"], 1_700_000_000_000_i64);
        assert_eq!([&open["command"], &open["client"]], ["SET user:1 secret", "h:9"]);
        let closed = entry(&address, &told, false).unwrap();
        assert_eq!(closed["command"], "SET (2 arguments)");
        assert!(!closed.to_string().contains("user:1"), "{closed}");
        assert!(entry(&address, &Reply::Array(vec![Reply::Int(7)]), true).is_none());
    }

    #[test]
    fn a_long_command_is_cut() {
        let words = vec![Reply::Bulk("é".repeat(700).into()); 4];
        assert_eq!(shown(&words, true).chars().count(), LONGEST + 1);
    }
}
