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

fn fields(reply: &Reply) -> BTreeMap<String, &Reply> {
    items(reply).chunks_exact(2).map(|pair| (text(&pair[0]), &pair[1])).collect()
}

fn sorted(reply: &Reply) -> BTreeSet<String> {
    items(reply).iter().map(text).collect()
}

/// Flags are sorted, because their order has no meaning. Notes are left out, because each server has its own.
fn line(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) | Reply::Set(items) => {
            let name = |reply: &Reply| matches!(reply, Reply::Bulk(name) if name == b"notes");
            if items.len() % 2 == 0 && items.first().is_some_and(name) {
                return line(&Reply::Array(items[2..].to_vec()));
            }
            match !items.is_empty() && items.iter().all(|item| matches!(item, Reply::Simple(_))) {
                true => format!("{:?}", sorted(reply)),
                false => format!("[{}]", items.iter().map(line).collect::<Vec<_>>().join(" ")),
            }
        }
        other => text(other),
    }
}

type Told = BTreeMap<String, BTreeMap<&'static str, String>>;

fn told(client: &mut Client) -> Told {
    fn take(reply: &Reply, told: &mut Told) {
        let entry = items(reply);
        let set = |reply: &Reply| format!("{:?}", sorted(reply));
        let range = format!("{} {} {}", text(&entry[3]), text(&entry[4]), text(&entry[5]));
        let known = BTreeMap::from([
            ("arity", text(&entry[1])),
            ("flags", set(&entry[2])),
            ("range", range),
            ("categories", set(&entry[6])),
            ("tips", set(&entry[7])),
            ("keys", line(&entry[8])),
        ]);
        told.insert(text(&entry[0]), known);
        for subcommand in items(&entry[9]) {
            take(subcommand, told);
        }
    }
    let mut all = Told::new();
    for entry in items(&client.call(&["COMMAND"]).unwrap()) {
        take(entry, &mut all);
    }
    all
}

fn documented(client: &mut Client) -> Told {
    fn take(reply: &Reply, told: &mut Told) {
        for (name, docs) in fields(reply) {
            let docs = fields(docs);
            let compared = ["since", "group", "doc_flags", "deprecated_since", "arguments"];
            let described = |field: &str| docs.get(field).map_or_else(|| "nothing".to_owned(), |value| line(value));
            told.insert(name, compared.into_iter().map(|field| (field, described(field))).collect());
            if let Some(subcommands) = docs.get("subcommands") {
                take(subcommands, told);
            }
        }
    }
    let mut all = Told::new();
    take(&client.call(&["COMMAND", "DOCS"]).unwrap(), &mut all);
    all
}

/// The facts on which both servers agree.
fn agreed(mut one: Told, other: &Told) -> Told {
    one.retain(|name, fields| {
        let Some(others) = other.get(name) else { return false };
        fields.retain(|field, value| others.get(field) == Some(&*value));
        true
    });
    one
}

fn differences(expected: &Told, ours: &Told) -> Vec<String> {
    let mut found = Vec::new();
    for (name, fields) in expected {
        let Some(own) = ours.get(name) else {
            found.push(format!("{name} is missing"));
            continue;
        };
        for (field, value) in fields {
            if own.get(field) != Some(value) && !is_known(name, field) {
                found.push(format!("{name}, {field}:\n  expected {value}\n  ours     {}", own[field]));
            }
        }
    }
    found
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
    let mut own = ours.connect();
    let [mut valkey, mut redis] = others.each_ref().map(Server::connect);
    let expected = agreed(told(&mut valkey), &told(&mut redis));
    assert!(expected.len() > 350, "both servers have only {} commands in common", expected.len());
    let mut found = differences(&expected, &told(&mut own));
    let expected = agreed(documented(&mut valkey), &documented(&mut redis));
    found.extend(differences(&expected, &documented(&mut own)));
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

#[test]
fn blocking_commands_do_not_wait_in_scripts() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let blocking_calls =
        ["'BLPOP', 'x', 0", "'BRPOPLPUSH', 'x', 'y', 0", "'BLMOVE', 'x', 'y', 'LEFT', 'LEFT', 0", "'BZPOPMIN', 'x', 0"];
    for call in blocking_calls {
        assert_eq!(client.call(&["EVAL", &format!("return redis.call({call})"), "0"]).unwrap(), Reply::Null, "{call}");
    }
}
