//! Runs the same scripts on a real Redis and on our server, and compares their replies.
//!
//! The scripts are in `script_engine/`. Each runs for a RESP2 caller and for a RESP3 caller, and both replies must have
//! the same bytes. `known.rs` there lists the intended differences with their reasons.

mod known;

use std::collections::BTreeSet;

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk};

const FILES: &[(&str, &str)] = &[
    ("replies", include_str!("script_engine/replies.txt")),
    ("redis", include_str!("script_engine/redis.txt")),
    ("language", include_str!("script_engine/language.txt")),
    ("cjson", include_str!("script_engine/cjson.txt")),
    ("cmsgpack", include_str!("script_engine/cmsgpack.txt")),
    ("struct", include_str!("script_engine/struct.txt")),
    ("bit", include_str!("script_engine/bit.txt")),
];

const HEX: &str =
    r#"local function hex(s) return (s:gsub(".", function(c) return string.format("%02x",c:byte()) end)) end"#;

/// Starts Redis and our server. Their scripts may call DEBUG.
fn start() -> Option<[Server; 2]> {
    let options = ["--enable-debug-command", "yes"];
    let redis = Server::of(Make::Redis, &options)?;
    redis.order("DEBUG SET-DISABLE-DENY-SCRIPTS 1");
    let ours = Server::start(&options);
    ours.order("DEBUG SET-DISABLE-DENY-SCRIPTS 1; CONFIG SET reported-version 7.0.15");
    Some([redis, ours])
}

/// The bytes of a script's reply as one line of text, without the script's name.
fn run(client: &mut Client, source: &str) -> String {
    client.order("FLUSHALL; SET x abc");
    client.push(&["EVAL", source, "2", "key1", "key2", "arg1", "5"]);
    client.flush().unwrap();
    let (_, reply) = client.receive_with_bytes().unwrap();
    let name = quorate_scripting::ScriptId::of(source.as_bytes()).to_string();
    let text = reply.escape_ascii().to_string().replace("\\'", "'").replace("\\\"", "\"");
    text.replace(&format!(" script: {name}, on"), " @")
}

#[test]
fn scripts_answer_as_they_do_on_redis() {
    let Some(servers) = start() else { return };
    let mut clients = servers.each_ref().map(Server::connect);
    let mut differences = Vec::new();
    let mut unused: Vec<&str> = known::DIFFERENCES.iter().map(|(script, _)| *script).collect();
    for greeting in ["HELLO 2", "HELLO 3"] {
        for client in &mut clients {
            client.must(greeting);
        }
        for (file, text) in FILES {
            for line in text.lines().filter(|line| !line.starts_with('#')) {
                let source = line.replace("\\N", "\n").replace("$HEX", HEX);
                let [theirs, ours] = clients.each_mut().map(|client| run(client, &source));
                if ours == theirs {
                    continue;
                }
                let expected = known::DIFFERENCES.iter().find(|(script, _)| *script == line);
                unused.retain(|script| *script != line);
                match expected {
                    Some((_, part)) if ours.contains(part) => {}
                    _ => differences.push(format!("{file}: {line}\n  redis: {theirs}\n  ours:  {ours}")),
                }
            }
        }
    }
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    assert!(unused.is_empty(), "these scripts don't differ any more: {unused:#?}");
}

#[test]
fn the_globals_are_those_of_redis() {
    let Some(servers) = start() else { return };
    let walk = r#"
        local names = {}
        for name, value in pairs(_G) do
            names[#names + 1] = name
            if type(value) == "table" and name ~= "_G" and name ~= "KEYS" and name ~= "ARGV" then
                for field, inner in pairs(value) do
                    names[#names + 1] = name .. "." .. field .. " " .. type(inner)
                end
            end
        end
        table.sort(names)
        return table.concat(names, "\n")
    "#;
    let [theirs, ours] = servers.map(|server| server.ask_words(&["EVAL", walk, "0"]));
    let [theirs, ours] = [&theirs, &ours].map(|names| BTreeSet::from_iter(names.lines()));
    assert_eq!(Vec::from_iter(&theirs - &ours), known::MISSING_GLOBALS);
    let more = Vec::from_iter((&ours - &theirs).into_iter().filter(|name| !name.starts_with("server.")));
    assert_eq!(more, known::ADDED_GLOBALS);
}
