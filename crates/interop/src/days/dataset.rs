//! The data that a deployment holds before its day begins, and the requests that tell whether they are still there.

use std::sync::LazyLock;

use super::day::Setting;
use super::model::Model;
use crate::cluster::slot;
use crate::router::words;

/// Hash tags with slots at both ends and in the middle of three shards. So any move of slots takes some of them.
pub(super) static TAGS: LazyLock<[String; 8]> = LazyLock::new(|| {
    [100, 2700, 5300, 5600, 8200, 10_800, 11_100, 16_200].map(|wanted: u16| {
        let mut tags = (0..100_000).map(|number| format!("{{{number}}}"));
        tags.find(|tag| slot(tag.as_bytes()).abs_diff(wanted) < 50).expect("a tag in 165 fits")
    })
});

/// Members of the set that clients scan.
pub(super) const SCANNED: usize = 300;
/// `maxmemory` of a cache.
pub(super) const CACHE_BYTES: u64 = 64 << 20;
/// The cache has only the first tags, so that one shard of a cluster is full.
pub(super) const CACHE_TAGS: usize = 3;
/// The size of the values that fill the cache, bytes.
pub(super) const FIRST_VALUE_LEN: usize = 20_000;
/// Their number for each tag.
pub(super) const FIRST_VALUES: u64 = 1000;
pub(super) const LIBRARY: &str =
    "#!lua name=numbers\nredis.register_function('twice', function(keys, args) return args[1] * 2 end)";

pub(super) fn key(tag: usize, name: &str) -> String {
    format!("{}{name}", TAGS[tag % TAGS.len()])
}

/// The request that puts `size` bytes into the cache.
pub(super) fn cached(tag: usize, name: &str, size: usize) -> String {
    format!("SET {} {} EX 86400", key(tag, name), "x".repeat(size))
}

/// A key, the script that creates it, and a request whose reply must never change.
pub(super) struct Item {
    pub(super) key: String,
    pub(super) write: Vec<String>,
    pub(super) read: Vec<String>,
}

/// The script runs `call` for each `i` from 1 to `count`. In `call` and `read`, `K` stands for the key.
fn item(tag: usize, name: &str, count: usize, call: &str, read: &str) -> Item {
    let key = key(tag, name);
    let script = format!("local K = KEYS[1] redis.call('DEL', K) for i = 1, {count} do redis.call({call}) end");
    let read =
        words(read).into_iter().map(|word| word.strip_prefix('K').map_or(word.clone(), |end| format!("{key}{end}")));
    Item { write: vec!["EVAL".to_owned(), script, "1".to_owned(), key.clone()], read: read.collect(), key }
}

/// SELECT holds only within its script, so the connection stays in database 0.
fn in_other_database(tag: usize) -> Item {
    let key = key(tag, "elsewhere");
    let script = |call: &str| {
        let source = format!("redis.call('SELECT', 3) return redis.call({call})");
        ["EVAL", &source, "1", &key].map(str::to_owned).into()
    };
    Item { write: script("'SET', KEYS[1], KEYS[1]"), read: script("'GET', KEYS[1]"), key }
}

pub(super) fn items(model: &Model) -> Vec<Item> {
    let each_tag =
        |name, count, call: &str, read: &str| (0..TAGS.len()).map(|tag| item(tag, name, count, call, read)).collect();
    let count = if model.has(Setting::SlowLoad) { 120 } else { 20 };
    let mut items: Vec<Item> =
        each_tag("plain", count, "'SET', K .. i, i", &format!("MGET K1 K{} K{count}", count / 2));
    for setting in &model.settings {
        items.extend(match setting {
            Setting::Types => vec![
                item(0, "list", 200, "'RPUSH', K, i", "LRANGE K 0 -1"),
                item(1, "set", 100, "'SADD', K, i", "SMISMEMBER K 1 50 100 101"),
                item(2, "zset", 200, "'ZADD', K, i / 2, 'm' .. i", "ZRANGE K 0 -1 WITHSCORES"),
                item(3, "hash", 200, "'HSET', K, i, i * i", "HMGET K 1 100 200"),
                item(4, "stream", 200, "'XADD', K, i .. '-1', 'f', i", "XRANGE K - +"),
                item(5, "counted", 200, "'PFADD', K, i", "STRLEN K"),
                item(6, "bits", 200, "'SETBIT', K, i * 7, 1", "BITCOUNT K"),
                item(7, "places", 20, "'GEOADD', K, i, i, 'p' .. i", "GEOHASH K p1 p20"),
            ],
            Setting::Expiries => each_tag("expiring", 1, "'SET', K, i, 'EX', 86400", "PEXPIRETIME K"),
            Setting::Functions => each_tag("argument", 1, "'SET', K, i", "FCALL twice 1 K 21"),
            Setting::LargeValue => vec![
                item(0, "large", 8, "'XADD', K, i .. '-1', 'f', string.rep('x', 200000)", "XLEN K"),
                item(2, "large", 3, "'HSET', K, i, string.rep('x', 500000)", "HLEN K"),
                item(3, "large", 8, "'RPUSH', K, string.rep('x', 200000)", "LLEN K"),
            ],
            Setting::BusyList => vec![item(0, "busy", 3000, "'RPUSH', K, string.rep('x', 300) .. i", "LLEN K")],
            Setting::Scans => vec![item(0, "scanned", SCANNED, "'SADD', K, 'm' .. i", "SCARD K")],
            Setting::OutputLimit => vec![
                item(0, "wide", 1, "'SET', K, string.rep('x', 200000)", "STRLEN K"),
                item(0, "wide-hash", 1, "'HSET', K, 'f', string.rep('x', 200000)", "HSTRLEN K f"),
            ],
            Setting::Databases => (0..TAGS.len()).map(in_other_database).collect(),
            _ => continue,
        });
    }
    items
}
