//! Keys of each type and encoding, which must arrive unchanged wherever a migration takes them. Servers of all makes can show them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use quorate_client::Reply;

use crate::Make::{Redis, Redis86, Redis88};
use crate::router::{Directory, Discovery, Limits, Router, error_code, words};
use crate::{Make, TIMEOUT, assert_in_time, fields, pause, shown};

/// A client that finds the server for each request: it follows redirections, and leaves servers that became replicas.
pub struct Finder {
    router: Router,
    /// Whether it repeats a request after its connection was closed.
    pub reconnects: bool,
}

impl Finder {
    pub fn new(known: &[SocketAddr]) -> Finder {
        let directory = Directory::new(Discovery::Nodes, known.to_vec());
        let router = Router::with(directory.into(), Limits::of(TIMEOUT));
        Finder { router, reconnects: false }
    }

    /// Sends the words of `line`. `key` may be any key of the same slot.
    ///
    /// # Panics
    /// At an error that no change of roles explains.
    pub fn call(&mut self, key: &str, line: &str) -> Reply {
        let deadline = Instant::now() + 2 * TIMEOUT;
        loop {
            match self.router.follow(key.as_bytes(), &[words(line)]) {
                Ok(mut replies) => match error_code(&replies[0]) {
                    None => return replies.remove(0),
                    Some("READONLY" | "NOREPLICAS" | "CLUSTERDOWN" | "LOADING" | "MASTERDOWN") => pause(),
                    Some(_) => panic!("{line:.100}: {}", shown(&replies[0])),
                },
                Err(why) => assert!(self.reconnects, "{line:.100}: {why:?}"),
            }
            assert_in_time!(Instant::now() < deadline, "no server takes {line:.100}");
        }
    }

    pub fn text(&mut self, key: &str, line: &str) -> String {
        shown(&self.call(key, line))
    }
}

#[derive(Clone)]
pub struct Specimens {
    /// The description of each key after its creation.
    pub keys: BTreeMap<String, String>,
}

impl Specimens {
    /// Creates the types of this make for each tag. Each collection exists with 5 elements, and with `large` ones.
    pub fn write(servers: &[SocketAddr], make: Make, tags: &[String], large: u32) -> Specimens {
        let mut client = Finder::new(servers);
        let mut keys = BTreeSet::new();
        let lines = creation(make, large);
        for tag in tags {
            for line in lines.iter().map(|line| line.replace('@', tag)) {
                client.call(tag, &line);
                keys.extend(line.split(' ').find(|word| word.starts_with(tag)).map(str::to_owned));
            }
        }
        Specimens { keys: keys.iter().map(|key| (key.clone(), describe(&mut client, key))).collect() }
    }

    /// # Panics
    /// If a client of these servers misses a key, or finds it changed.
    #[track_caller]
    pub fn require_at(&self, servers: &[SocketAddr]) {
        let mut client = Finder::new(servers);
        for (key, before) in &self.keys {
            let value = describe(&mut client, key);
            assert!(*before == value, "{key} was {before:.300} and is {value:.300}");
        }
    }
}

/// The year 2100, in milliseconds.
const LATER: u64 = 4_102_444_800_000;

/// Requests for one key of each type and encoding. `@` stands for the tag that keeps them in one slot.
fn creation(make: Make, large: u32) -> Vec<String> {
    let mut lines: Vec<String> = [
        "SET @string value",
        "SET @number 12345",
        "SETBIT @bits 5000 1",
        "PFADD @loglog a b c",
        "GEOADD @places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania",
        "XADD @stream 1-1 name value",
        "XADD @stream 2-1 name other number 7",
        "XADD @stream 3-1 name last",
        "XDEL @stream 2-1",
        "XGROUP CREATE @stream readers 0",
        "XREADGROUP GROUP readers alice COUNT 1 STREAMS @stream >",
    ]
    .map(str::to_owned)
    .to_vec();
    lines.push(format!("SET @volatile soon PXAT {LATER}"));
    lines.push(format!("SET @long {}", "abcd".repeat(50 * large as usize)));
    for count in [5, large] {
        let join = |word: &dyn Fn(u32) -> String| (0..count).map(word).collect::<Vec<_>>().join(" ");
        lines.push(format!("RPUSH @list{count} {}", join(&|n| n.to_string())));
        lines.push(format!("SADD @numbers{count} {}", join(&|n| n.to_string())));
        lines.push(format!("SADD @set{count} {}", join(&|n| format!("member:{n}"))));
        lines.push(format!("HSET @hash{count} {}", join(&|n| format!("field:{n} {n}"))));
        lines.push(format!("ZADD @zset{count} {}", join(&|n| format!("{n}.5 member:{n}"))));
    }
    if make != Redis {
        lines.push("HSET @fields soon 1 never 2".to_owned());
        lines.push(format!("HPEXPIREAT @fields {LATER} FIELDS 1 soon"));
    }
    if matches!(make, Redis86 | Redis88) {
        lines.push("XADD @marked 1-1 name value".to_owned());
        lines.push("XCFGSET @marked IDMP-DURATION 86400".to_owned());
        lines.push("XADD @marked IDMP producer first * name value".to_owned());
    }
    if make == Redis88 {
        lines.push("XNACK @stream readers FAIL IDS 1 1-1".to_owned());
    }
    lines
}

/// The whole value of a key, with its expiry time.
fn describe(client: &mut Finder, key: &str) -> String {
    let kind = client.text(key, &format!("TYPE {key}"));
    let value = match &*kind {
        "string" => client.call(key, &format!("GET {key}")),
        "list" => client.call(key, &format!("LRANGE {key} 0 -1")),
        "set" => client.call(key, &format!("SORT_RO {key} ALPHA")),
        "hash" => client.call(key, &format!("HGETALL {key}")),
        "zset" => client.call(key, &format!("ZRANGE {key} 0 -1 WITHSCORES")),
        "stream" => client.call(key, &format!("XRANGE {key} - +")),
        other => panic!("{key}: {other}"),
    };
    let more = match key.rsplit('}').next() {
        Some("stream") => client.call(key, &format!("XPENDING {key} readers")),
        Some("marked") => client.call(key, &format!("XADD {key} IDMP producer first * name value")),
        Some("fields") => client.call(key, &format!("HPEXPIRETIME {key} FIELDS 2 soon never")),
        _ => Reply::Null,
    };
    let value = if kind == "hash" { format!("{:?}", fields(&value)) } else { shown(&value) };
    let expiry = client.text(key, &format!("EXPIRETIME {key}"));
    format!("{kind} {value} {more:?} {expiry}")
}
