//! The questions to one server, and the findings that follow from its answers.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use quorate_access::discovery::Server;
use quorate_access::{Connection, text};
use quorate_client::Reply;

use super::{Finding, Severity, Target};

/// The types that Quorate has. TYPE answers `none` for a key that is gone since the scan.
const TYPES: [&str; 7] = ["string", "list", "set", "zset", "hash", "stream", "none"];
/// The COUNT of each SCAN.
const COUNT: &str = "500";
/// Most bytes of a key's name in a finding.
const SHOWN: usize = 80;
/// Lists the indexes of the search module. This check sends it, so it does not count as in use.
const INDEXES: &str = "ft._list";

/// By the name of the command.
pub(super) type Calls = BTreeMap<String, u64>;
pub(super) type Found = Result<Vec<(Severity, String)>>;

/// Examines a server. Of each database it looks at about `max_keys` keys. `calls` are those at the start of the check.
pub(super) fn examine(server: &mut Server, target: &dyn Target, max_keys: u64, calls: Result<Calls>) -> Vec<Finding> {
    let node = &mut server.node;
    let mut topics =
        vec![("directives", directives(node, target)), ("users", users(node, target)), ("modules", modules(node))];
    // Replicas have the same data.
    if server.is_primary {
        topics.push(("functions", functions(node, target)));
        topics.push(("keys", keys(node, server.is_cluster_node, max_keys)));
    }
    topics.insert(0, ("commands", calls.and_then(|before| commands(node, target, &before))));
    findings(node, topics)
}

/// A topic whose questions have failed counts as unchecked.
pub(super) fn findings(node: &Connection, topics: Vec<(&'static str, Found)>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (topic, found) in topics {
        let found = found.unwrap_or_else(|error| vec![(Severity::Unchecked, format!("{error:#}"))]);
        let finding = |(severity, text)| Finding { severity, server: node.address.to_string(), topic, text };
        findings.extend(found.into_iter().map(finding));
    }
    findings
}

fn list(node: &mut Connection, words: &[&str]) -> Result<Vec<Reply>> {
    match node.call(words)? {
        Reply::Array(items) => Ok(items),
        _ => bail!("unexpected reply to {}: expected an array", words.join(" ")),
    }
}

/// As [`list`], but empty if the server is too old for the command.
fn list_if_known(node: &mut Connection, words: &[&str]) -> Result<Vec<Reply>> {
    list(node, words).or_else(|error| match format!("{error:#}").contains("ERR unknown command") {
        true => Ok(Vec::new()),
        false => Err(error),
    })
}

/// The calls of each command that the target lacks, since the server's start or CONFIG RESETSTAT.
pub(super) fn count_calls(node: &mut Connection, target: &dyn Target) -> Result<Calls> {
    let entry = |(field, value): (&str, &str)| {
        let name = field.strip_prefix("cmdstat_")?;
        let calls = quorate_topology::part(value, "calls")?.parse().ok()?;
        let is_lacking = calls > 0 && !name.eq_ignore_ascii_case(INDEXES) && !target.has_command(name);
        is_lacking.then(|| (name.to_uppercase().replace('|', " "), calls))
    };
    Ok(node.info("INFO commandstats")?.fields().filter_map(entry).collect())
}

/// An old call blocks, too, because a job may run only once a night.
fn commands(node: &mut Connection, target: &dyn Target, before: &Calls) -> Found {
    let mut found = Vec::new();
    for (name, calls) in count_calls(node, target)? {
        let text = match calls.saturating_sub(before.get(&name).copied().unwrap_or(0)) {
            0 => format!(
                "Quorate lacks {name}, which was called {calls} times in the past, but not during this check. If no client uses it any \
                 more, send CONFIG RESETSTAT to this server, and check again when each of your jobs has run"
            ),
            recent => format!(
                "Quorate lacks {name}, which clients use now: {recent} of its {calls} calls came during this check"
            ),
        };
        found.push((Severity::Blocker, text));
    }
    Ok(found)
}

fn directives(node: &mut Connection, target: &dyn Target) -> Found {
    let all = list(node, &["CONFIG", "GET", "*"])?;
    let sorted: BTreeMap<String, &[u8]> =
        all.as_chunks::<2>().0.iter().map(|pair| (text(&pair[0]), pair[1].bytes())).collect();
    // Values are never shown, because some are passwords.
    let finding = |(name, value): (String, &[u8])| match target.check_directive(&name, value) {
        Ok(remark) => Some((Severity::Note, format!("'{name}' {}", remark?))),
        Err(why) => Some((Severity::Blocker, format!("Quorate does not start with '{name}' in its file: {why}"))),
    };
    Ok(sorted.into_iter().filter_map(finding).collect())
}

fn users(node: &mut Connection, target: &dyn Target) -> Found {
    let finding = |line: &Reply| {
        let why = target.check_user(line.bytes()).err()?;
        let name = text(line).split(' ').nth(1).unwrap_or_default().to_owned();
        Some((Severity::Blocker, format!("Quorate refuses the user '{name}': {why}")))
    };
    Ok(list_if_known(node, &["ACL", "LIST"])?.iter().filter_map(finding).collect())
}

fn modules(node: &mut Connection) -> Found {
    let mut found = Vec::new();
    for module in list_if_known(node, &["MODULE", "LIST"])? {
        let name = module.field("name").map(text).unwrap_or_default();
        // These are built into Redis 8 and Valkey 9.1, and need no line in a file.
        if name != "vectorset" && name != "lua" {
            let text = format!("the module '{name}' is loaded; remove its 'loadmodule' line for Quorate");
            found.push((Severity::Note, text));
        }
        if name == "search" {
            let lost = |index: &Reply| (Severity::Blocker, format!("the search index '{}' would be lost", text(index)));
            found.extend(list(node, &[INDEXES])?.iter().map(lost));
        }
    }
    Ok(found)
}

fn functions(node: &mut Connection, target: &dyn Target) -> Found {
    let finding = |library: &Reply| {
        let why = target.check_library(library.field("library_code")?.bytes()).err()?;
        let name = library.field("library_name").map(text).unwrap_or_default();
        Some((Severity::Blocker, format!("Quorate can't load the library '{name}': {why}")))
    };
    Ok(list_if_known(node, &["FUNCTION", "LIST", "WITHCODE"])?.iter().filter_map(finding).collect())
}

fn keys(node: &mut Connection, is_cluster_node: bool, max_keys: u64) -> Found {
    let mut found = Vec::new();
    for db in node.databases()? {
        if is_cluster_node && db > 0 {
            let text = format!("database {db} has keys, so each Quorate node needs 'cluster-databases' above {db}");
            found.push((Severity::Note, text));
        }
        found.extend(node.in_database(db, |node| types(node, db, max_keys))?);
    }
    Ok(found)
}

struct KeysOfType {
    count: u64,
    /// The name of the first key that was found.
    example: Vec<u8>,
}

/// The keys of the selected database whose types Quorate lacks.
fn types(node: &mut Connection, db: u32, max_keys: u64) -> Found {
    let mut lacking: BTreeMap<String, KeysOfType> = BTreeMap::new();
    let mut cursor = "0".to_owned();
    let mut seen = 0;
    let mut found = Vec::new();
    loop {
        let page = list(node, &["SCAN", &cursor, "COUNT", COUNT])?;
        let [next, Reply::Array(keys)] = &page[..] else { bail!("unexpected reply to SCAN") };
        let requests: Vec<_> = keys.iter().map(|key| vec![b"TYPE".to_vec(), key.bytes().to_vec()]).collect();
        for (key, kind) in keys.iter().zip(node.call_all(&requests)?) {
            match kind {
                // The key's slot is moving, and its new owner is examined too.
                Reply::Error(error) if error.starts_with(b"ASK ") || error.starts_with(b"MOVED ") => {}
                Reply::Error(error) => bail!("TYPE fails with {}", String::from_utf8_lossy(&error)),
                kind if TYPES.contains(&text(&kind).as_str()) => {}
                kind => {
                    let first = || KeysOfType { count: 0, example: key.bytes().to_vec() };
                    lacking.entry(text(&kind)).or_insert_with(first).count += 1;
                }
            }
        }
        cursor = text(next);
        seen += keys.len() as u64;
        if cursor == "0" {
            break;
        }
        if seen >= max_keys {
            found.push((Severity::Note, format!("only {seen} keys of database {db} were examined (--max-keys)")));
            break;
        }
    }
    for (kind, KeysOfType { count, example }) in lacking {
        let key = example[..example.len().min(SHOWN)].escape_ascii();
        let (keys, have) = if count == 1 { ("key", "has") } else { ("keys", "have") };
        let text =
            format!("Quorate lacks the type {kind}, which {count} {keys} of database {db} {have}, such as '{key}'");
        found.push((Severity::Blocker, text));
    }
    Ok(found)
}
