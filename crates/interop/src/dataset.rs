//! Creates a dataset with every type and every encoding, with TTLs, in several databases.

use std::io;

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use crate::router::{pipeline, words};

type Requests = Vec<Vec<String>>;
/// Returns the requests that create a key. The number varies its value.
type Creation = fn(&str, u64) -> Requests;

/// Kinds of values. [`samples`] names one key of each.
const KINDS: &[(&str, Creation)] = &[
    ("integer", |key, n| with("SET", key, [n.to_string()])),
    ("embedded", |key, n| with("SET", key, [format!("value {n}")])),
    ("raw", |key, n| with("SET", key, [format!("{n:>100}")])),
    ("compressible", |key, _| with("SET", key, ["abcd".repeat(500)])),
    ("list", |key, n| with("RPUSH", key, (0..5).map(|i| format!("{}", i * n)))),
    ("long-list", |key, n| with("RPUSH", key, (0..400).map(|i| format!("element {n} {i}")))),
    ("large-elements", |key, _| with("RPUSH", key, (0..3).map(|i| format!("{i}").repeat(9000)))),
    ("integers", |key, n| with("SADD", key, (0..20).map(|i| format!("{}", i * 1000 + n)))),
    ("listpack-set", |key, _| with("SADD", key, (0..20).map(|i| format!("m{i}")))),
    ("table-set", |key, n| with("SADD", key, (0..200).map(|i| format!("member {n} {i}")))),
    ("small-zset", |key, _| with("ZADD", key, (0..10).flat_map(|i| [format!("{}.5", i * 3), format!("z{i}")]))),
    ("large-zset", |key, n| with("ZADD", key, (0..200).flat_map(|i| [format!("{}", i % 50), format!("z{n} {i}")]))),
    ("small-hash", |key, n| with("HSET", key, (0..8).flat_map(|i| [format!("f{i}"), format!("{}", n + i)]))),
    ("large-hash", |key, n| with("HSET", key, (0..200).flat_map(|i| [format!("field {i}"), format!("value {n}")]))),
    ("bitmap", |key, n| {
        let fields = format!("BITFIELD {key} SET u17 #7 {n} OVERFLOW SAT INCRBY i5 100 30");
        vec![words(format!("SETBIT {key} {} 1", n % 5000)), words(fields)]
    }),
    ("sparse-hyperloglog", |key, n| with("PFADD", key, (0..50).map(|i| format!("{n} {i}")))),
    ("dense-hyperloglog", |key, n| with("PFADD", key, (0..3000).map(|i| format!("{n} {i}")))),
    ("places", |key, n| {
        let place = |i: u64| [format!("{}", (n + i * 7) % 180), format!("{}.5", i * 4), format!("place {i}")];
        with("GEOADD", key, (0..20).flat_map(place))
    }),
    ("stream", stream),
    ("read-stream", read_stream),
];

/// The first kinds are strings. Most keys are of these.
const STRINGS: u64 = 4;

/// The names of one key of each kind, which [`fill`] creates.
pub fn samples() -> Vec<String> {
    KINDS.iter().map(|(kind, _)| format!("{kind}:0")).collect()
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
        let (name, create) = KINDS[kind];
        let key = format!("{name}:{}", if number < kinds { 0 } else { number });
        pending.extend(create(&key, rng.below(1_000_000)));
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

fn with(command: &str, key: &str, members: impl IntoIterator<Item = String>) -> Requests {
    vec![[command.to_owned(), key.to_owned()].into_iter().chain(members).collect()]
}

/// Creates a stream with entries of several forms, which is trimmed and has deleted entries.
fn stream(key: &str, n: u64) -> Requests {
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
    requests
}

/// Like [`stream`], with two consumer groups, one of them with pending entries.
fn read_stream(key: &str, n: u64) -> Requests {
    let reads = [
        format!("XGROUP CREATE {key} readers 0"),
        format!("XGROUP CREATE {key} watchers $"),
        format!("XREADGROUP GROUP readers alice COUNT 5 STREAMS {key} >"),
        format!("XREADGROUP GROUP readers bob NOACK COUNT 1 STREAMS {key} >"),
        format!("XAUTOCLAIM {key} readers carol 0 - COUNT 2"),
    ];
    [stream(key, n), reads.map(words).into(), with("XADD", key, ["*", "name", "the last one"].map(str::to_owned))]
        .concat()
}
