//! Creates a dataset with every type and every encoding, with TTLs, in several databases.

use std::io;

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use crate::router::{pipeline, words};

/// Kinds of values. [`samples`] names one key of each.
const KINDS: &[&str] = &[
    "integer",
    "embedded",
    "raw",
    "compressible",
    "list",
    "long-list",
    "large-elements",
    "integers",
    "listpack-set",
    "table-set",
    "small-zset",
    "large-zset",
    "small-hash",
    "large-hash",
    "bitmap",
    "sparse-hyperloglog",
    "dense-hyperloglog",
    "places",
    "stream",
    "read-stream",
];

/// The first kinds are strings. Most keys are of these.
const STRINGS: u64 = 4;

/// The names of one key of each kind, which [`fill`] creates.
pub fn samples() -> Vec<String> {
    KINDS.iter().map(|kind| format!("{kind}:0")).collect()
}

/// Creates `keys` keys: mostly strings, 5 % collections, and 10 % with a TTL of one to two hours.
///
/// # Errors
/// The connection breaks, or the server refuses a request.
pub fn fill(client: &mut Client, keys: u64, seed: u64) -> io::Result<()> {
    let mut rng = Rng::new(seed);
    let mut pending = Vec::new();
    let kinds = KINDS.len() as u64;
    for number in 0..keys {
        // The first keys are one of each kind.
        let kind = match number {
            _ if number < kinds => number as usize,
            _ if rng.below(20) == 0 => (STRINGS + rng.below(kinds - STRINGS)) as usize,
            _ => rng.below(STRINGS - 1) as usize,
        };
        let key = format!("{}:{}", KINDS[kind], if number < kinds { 0 } else { number });
        pending.extend(requests(KINDS[kind], &key, &mut rng));
        // Samples have no TTL, because a test compares them with copies that have none.
        if number >= kinds && rng.below(10) == 0 {
            pending.push(words(format!("PEXPIRE {key} {}", 3_600_000 + rng.below(3_600_000))));
        }
        if pending.len() > 500 {
            send(client, &std::mem::take(&mut pending))?;
        }
    }
    pending.extend(["SELECT 5", "SET elsewhere too", "SELECT 0"].map(words));
    send(client, &pending)
}

/// Creates what [`fill`] leaves out because it is slow: a library of functions, and values of 4 MiB to 16 MiB. With the
/// library, `FCALL twice 0 21` returns 42.
///
/// # Errors
/// The connection breaks, or the server refuses a request.
pub fn fill_large(client: &mut Client) -> io::Result<()> {
    let library = "#!lua name=numbers\n redis.register_function('twice', function(keys, args) return args[1] * 2 end)";
    let end = (16 << 20).to_string();
    let mut requests = vec![vec!["FUNCTION", "LOAD", library], vec!["SETRANGE", "large:string", &end, "the end"]];
    let mut noise = Rng::new(9);
    let text: String = (0..1 << 20).map(|_| char::from(b'a' + noise.below(26) as u8)).collect();
    for _ in 0..4 {
        requests.push(vec!["APPEND", "large:noise", &text]);
        requests.push(vec!["RPUSH", "large:list", &text, "and a short one"]);
        requests.push(vec!["HSET", "large:hash", &text[..noise.below(1 << 16) as usize], &text]);
        requests.push(vec!["XADD", "large:stream", "*", "field", &text]);
    }
    send(client, &requests)
}

fn send(client: &mut Client, requests: &[Vec<impl AsRef<[u8]>>]) -> io::Result<()> {
    let refusal = pipeline(client, requests)?.iter().find_map(Reply::error);
    refusal.map_or(Ok(()), |text| Err(io::Error::other(text)))
}

fn requests(kind: &str, key: &str, rng: &mut Rng) -> Vec<Vec<String>> {
    let with = |command: &str, members: &mut dyn Iterator<Item = String>| {
        vec![[command.to_owned(), key.to_owned()].into_iter().chain(members).collect()]
    };
    let set = |value: String| with("SET", &mut std::iter::once(value));
    let n = rng.below(1_000_000);
    match kind {
        "integer" => set(n.to_string()),
        "embedded" => set(format!("value {n}")),
        "raw" => set(format!("{n:>100}")),
        "compressible" => set("abcd".repeat(500)),
        "list" => with("RPUSH", &mut (0..5).map(|i| format!("{}", i * n))),
        "long-list" => with("RPUSH", &mut (0..400).map(|i| format!("element {} {i}", n))),
        "large-elements" => with("RPUSH", &mut (0..3).map(|i| format!("{i}").repeat(9000))),
        "integers" => with("SADD", &mut (0..20).map(|i| format!("{}", i * 1000 + n))),
        "listpack-set" => with("SADD", &mut (0..20).map(|i| format!("m{i}"))),
        "table-set" => with("SADD", &mut (0..200).map(|i| format!("member {n} {i}"))),
        "small-zset" => with("ZADD", &mut (0..10).flat_map(|i| [format!("{}.5", i * 3), format!("z{i}")])),
        "large-zset" => with("ZADD", &mut (0..200).flat_map(|i| [format!("{}", i % 50), format!("z{n} {i}")])),
        "small-hash" => with("HSET", &mut (0..8).flat_map(|i| [format!("f{i}"), format!("{}", n + i)])),
        "large-hash" => with("HSET", &mut (0..200).flat_map(|i| [format!("field {i}"), format!("value {n}")])),
        "bitmap" => vec![
            words(format!("SETBIT {key} {} 1", n % 5000)),
            words(format!("BITFIELD {key} SET u17 #7 {n} OVERFLOW SAT INCRBY i5 100 30")),
        ],
        "sparse-hyperloglog" => with("PFADD", &mut (0..50).map(|i| format!("{n} {i}"))),
        "dense-hyperloglog" => with("PFADD", &mut (0..3000).map(|i| format!("{n} {i}"))),
        "places" => with(
            "GEOADD",
            &mut (0..20).flat_map(|i| [format!("{}", (n + i * 7) % 180), format!("{}.5", i * 4), format!("place {i}")]),
        ),
        _ => stream(kind == "read-stream", key, n),
    }
}

/// Creates a stream with entries of several forms, which is trimmed and has deleted entries. If it `is_read`, it has
/// two consumer groups, one of them with pending entries.
fn stream(is_read: bool, key: &str, n: u64) -> Vec<Vec<String>> {
    let mut requests = Vec::new();
    let mut push = |words: &[&str]| requests.push(words.iter().map(|word| (*word).to_owned()).collect());
    for i in 1..=150_u64 {
        let id = format!("{}-*", n + i / 3);
        let value = format!("value {i}");
        match i % 10 {
            0 => push(&["XADD", key, "MAXLEN", "~", "120", &id, "other", &value]),
            5 => push(&["XADD", key, &id, "name", &value, "number", &i.to_string()]),
            _ => push(&["XADD", key, &id, "name", &value]),
        }
    }
    push(&["XDEL", key, &format!("{}-0", n + 48), &format!("{}-1", n + 48)]);
    push(&["XTRIM", key, "MINID", &format!("{}-1", n + 20)]);
    if is_read {
        push(&["XGROUP", "CREATE", key, "readers", "0"]);
        push(&["XGROUP", "CREATE", key, "watchers", "$"]);
        push(&["XREADGROUP", "GROUP", "readers", "alice", "COUNT", "5", "STREAMS", key, ">"]);
        push(&["XREADGROUP", "GROUP", "readers", "bob", "NOACK", "COUNT", "1", "STREAMS", key, ">"]);
        push(&["XAUTOCLAIM", key, "readers", "carol", "0", "-", "COUNT", "2"]);
        push(&["XADD", key, "*", "name", "the last one"]);
    }
    requests
}
