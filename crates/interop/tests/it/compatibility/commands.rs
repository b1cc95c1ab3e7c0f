//! Compares COMMAND, COMMAND DOCS and COMMAND GETKEYS with those of newer servers. What Valkey 9 and Redis 8 both say,
//! we have to say too. Summaries and notes may differ.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, Talk, items, shown, text};

const ANSWERS: &str = "it answers while a snapshot is loaded";
const OF_8_8: &str = "it has AGGREGATE COUNT of Redis 8.8";
const RELEASED: &str = "programs and ACL rules may rely on the first release";

/// Intended differences: command, field and reason. A `*` at the end stands for any text.
const KNOWN: &[(&str, &str, &str)] = &[
    ("cluster|reset", "flags", "it is refused while a snapshot is loaded"),
    ("cluster|count-failure-reports", "flags", ANSWERS),
    ("cluster|keyslot", "flags", ANSWERS),
    ("cluster|links", "flags", ANSWERS),
    ("cluster|replicas", "flags", ANSWERS),
    ("cluster|slaves", "flags", ANSWERS),
    ("cluster|count-failure-reports", "categories", RELEASED),
    ("cluster|syncslots", "flags", "only nodes send it, and never in a transaction or a script"),
    ("msetex", "keys", "its keys are found by a function, which COMMAND GETKEYS uses"),
    ("zinter", "arguments", OF_8_8),
    ("zinterstore", "arguments", OF_8_8),
    ("zunion", "arguments", OF_8_8),
    ("zunionstore", "arguments", OF_8_8),
    ("pubsub|help", "*", RELEASED),
    ("wait", "categories", RELEASED),
    ("waitaof", "categories", RELEASED),
    ("blmove", "flags", RELEASED),
    ("blpop", "flags", RELEASED),
    ("brpop", "flags", RELEASED),
    ("brpoplpush", "flags", RELEASED),
    ("bzpopm*", "flags", RELEASED),
    ("hexpire*", "flags", RELEASED),
    ("hpexpire*", "flags", RELEASED),
];

fn is_known(command: &str, field: &str) -> bool {
    let fits = |pattern: &str, text: &str| match pattern.strip_suffix('*') {
        Some(start) => text.starts_with(start),
        None => pattern == text,
    };
    KNOWN.iter().any(|(name, of, _)| fits(name, command) && fits(of, field))
}

fn sorted(reply: &Reply) -> String {
    format!("{:?}", BTreeSet::from_iter(items(reply).iter().map(text)))
}

/// Flags are sorted, because their order has no meaning. Notes are left out, because each server has its own.
fn line(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) | Reply::Set(items) => {
            if items.len() % 2 == 0 && items.first() == Some(&Reply::Bulk(b"notes".to_vec())) {
                return line(&Reply::Array(items[2..].to_vec()));
            }
            match !items.is_empty() && items.iter().all(|item| matches!(item, Reply::Simple(_))) {
                true => sorted(reply),
                false => format!("[{}]", items.iter().map(line).collect::<Vec<_>>().join(" ")),
            }
        }
        other => text(other),
    }
}

/// The value of each field of each command.
type Told = BTreeMap<(String, &'static str), String>;

fn take_entries(entries: &Reply, told: &mut Told) {
    for entry in items(entries).iter().map(items) {
        let fields = [
            ("arity", text(&entry[1])),
            ("flags", sorted(&entry[2])),
            ("range", format!("{} {} {}", text(&entry[3]), text(&entry[4]), text(&entry[5]))),
            ("categories", sorted(&entry[6])),
            ("tips", sorted(&entry[7])),
            ("keys", line(&entry[8])),
        ];
        told.extend(fields.map(|(field, value)| ((text(&entry[0]), field), value)));
        take_entries(&entry[9], told);
    }
}

fn take_docs(commands: &Reply, told: &mut Told) {
    for (name, docs) in commands.pairs() {
        for field in ["since", "group", "doc_flags", "deprecated_since", "arguments"] {
            told.insert((text(name), field), docs.field(field).map_or_else(|| "nothing".to_owned(), line));
        }
        if let Some(subcommands) = docs.field("subcommands") {
            take_docs(subcommands, told);
        }
    }
}

fn told(server: &Server) -> Told {
    let mut told = Told::new();
    take_entries(&server.connect().must("COMMAND"), &mut told);
    take_docs(&server.connect().must("COMMAND DOCS"), &mut told);
    told
}

/// Starts our server and both newer ones.
fn start() -> Option<(Server, [Server; 2])> {
    let valkey = Server::of(Make::Valkey, &[])?;
    let redis = Server::of(Make::Redis86, &[])?;
    Some((Server::start(&[]), [valkey, redis]))
}

#[test]
fn commands_are_described_as_newer_servers_describe_them() {
    let Some((ours, others)) = start() else { return };
    let own = told(&ours);
    let [mut agreed, redis] = others.each_ref().map(told);
    agreed.retain(|fact, value| redis.get(fact) == Some(value));
    let common = agreed.keys().filter(|(_, field)| *field == "arity").count();
    assert!(common > 350, "both servers have only {common} commands in common");
    let mut found = Vec::new();
    for (fact @ (name, field), expected) in &agreed {
        match own.get(fact) {
            Some(value) if value == expected || is_known(name, field) => {}
            value => found.push(format!("{name}, {field}:\n  expected {expected}\n  ours     {value:?}")),
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

const CALLS: &[&str] = &[
    "GET a",
    "SET a b",
    "SET a b GET",
    "MSET a 1 b 2",
    "MGET a b c",
    "DEL a b",
    "BITOP AND d a b",
    "BITFIELD a SET u8 0 1",
    "BITFIELD a GET u8 0",
    "BITFIELD_RO a GET u8 0",
    "PFCOUNT a b",
    "PFMERGE d a b",
    "GEOADD a 1 2 m",
    "GEOSEARCHSTORE d s FROMLONLAT 1 2 BYRADIUS 1 m",
    "GEORADIUS a 1 2 3 m",
    "GEORADIUS a 1 2 3 m STORE d",
    "GEORADIUSBYMEMBER a m 3 m STOREDIST d",
    "XADD s * f v",
    "XREAD COUNT 1 STREAMS a b 0 0",
    "XREADGROUP GROUP g c STREAMS a b > >",
    "XGROUP CREATE s g $",
    "XINFO STREAM s",
    "XCLAIM s g c 0 1-1",
    "SORT a",
    "SORT a STORE d",
    "SORT_RO a",
    "ZUNIONSTORE d 2 a b",
    "ZUNION 2 a b",
    "ZMPOP 2 a b MIN",
    "BZMPOP 0 2 a b MIN",
    "LMPOP 2 a b LEFT",
    "BLMPOP 0 2 a b LEFT",
    "BLPOP a b 0",
    "LMOVE a b LEFT RIGHT",
    "SINTERCARD 2 a b",
    "EVAL script 2 a b c",
    "FCALL f 1 a b",
    "OBJECT ENCODING a",
    "MEMORY USAGE a",
    "COPY a b",
    "RENAME a b",
    "LCS a b",
    "GETEX a",
    "PING",
    "NONE a",
    "GET",
];

#[test]
fn the_keys_of_a_whole_command_are_found_as_newer_servers_find_them() {
    let Some((ours, others)) = start() else { return };
    let mut own = ours.connect();
    let mut theirs = others.each_ref().map(Server::connect);
    for call in CALLS {
        for way in ["GETKEYS", "GETKEYSANDFLAGS"] {
            let request = format!("COMMAND {way} {call}");
            let answer = |client: &mut Client| match client.reply(&request) {
                error @ Reply::Error(_) => shown(&error),
                keys => line(&keys),
            };
            let [valkey, redis] = theirs.each_mut().map(answer);
            assert_eq!([answer(&mut own), redis], [&*valkey; 2], "{request}");
        }
    }
}
