//! Cases for the other families of commands. They make the benchmark a sweep; CI does not count their instructions.

use super::Part::{AnyElement, Bytes, Key, NewElement, Next, Score, Value, Word};
use super::{
    ANY, BLANK, Case, ELEMENTS, FILL_STREAMS, GET, HSET, INCR, LARGE, LISTS, Part, Reply, SET, SETS, VALUE_LEN, ZADD,
};

const NUMBER: Reply = Reply::Integer;

/// A fill by a script, which gets one key and returns OK.
const fn scripted(script: &'static str) -> [Part; 4] {
    [Word("EVAL"), Word(script), Word("1"), Key]
}

/// A command with this number of words, all others of which are keys.
const fn on_keys<const WORDS: usize>(command: &'static str) -> [Part; WORDS] {
    let mut parts = [Key; WORDS];
    parts[0] = Word(command);
    parts
}

const LARGE_SETS: Case = Case { fill_laps: LARGE / ELEMENTS as u64, most_keys: 100, ..SETS };
const LARGE_HASHES: Case = Case { fill_laps: LARGE / ELEMENTS as u64, most_keys: 100, ..HSET };
const LARGE_SORTED_SETS: Case = Case { fill_laps: LARGE / ELEMENTS as u64, most_keys: 1000, ..ZADD };
const BITMAPS: Case = Case { reply: NUMBER, fill: &[Word("SET"), Key, Bytes(128 << 10)], most_keys: 4, ..BLANK };
const DENSE_LOGS: Case = Case {
    reply: NUMBER,
    fill: &scripted("for n = 1, 20000 do redis.call('PFADD', KEYS[1], KEYS[1] .. n) end return {ok = 'OK'}"),
    most_keys: 10,
    ..BLANK
};
const PLACES: Case = Case {
    fill: &scripted(
        "for n = 1, 100 do redis.call('GEOADD', KEYS[1], 13 + n / 100, 52 + n % 10 / 10, n) end return {ok = 'OK'}",
    ),
    most_keys: 1000,
    ..BLANK
};

/// Takes a job from a queue and puts it back, as the scripts of job queues do.
const QUEUE_STEP: &str = "local text = redis.call('RPOP', KEYS[1]) or '{\"id\":7,\"name\":\"mail\",\"tries\":0,\"to\":[1,2,3]}' \
     local job = cjson.decode(text) job.tries = job.tries % 9 + 1 \
     redis.call('HSET', KEYS[2], 'state', 'active', 'tries', job.tries) redis.call('ZADD', KEYS[3], job.tries, job.id) \
     redis.call('PEXPIRE', KEYS[2], 600000) return redis.call('LPUSH', KEYS[1], cjson.encode(job))";

pub(super) static FAMILIES: &[Case] = &[
    Case {
        name: "set-evicting-p16",
        request: &[Word("SET"), NewElement, Value],
        fill: &[],
        directives: &["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"],
        ..SET
    },
    Case { name: "set-expiring-p16", request: &[Word("SET"), Key, Value, Word("EX"), Word("3600")], ..SET },
    Case { name: "mget-20-p16", request: &on_keys::<21>("MGET"), reply: Reply::Array, ..GET },
    Case { name: "mset-4-p16", request: &[Word("MSET"), Key, Value, Key, Value, Key, Value, Key, Value], ..SET },
    Case { name: "setrange-p16", request: &[Word("SETRANGE"), Key, Word("8"), Score], reply: NUMBER, ..SET },
    Case { name: "exists-4-p16", request: &on_keys::<5>("EXISTS"), reply: NUMBER, ..GET },
    Case { name: "expire-p16", request: &[Word("EXPIRE"), Key, Word("3600")], reply: NUMBER, ..GET },
    Case {
        name: "scan-p16",
        request: &[Word("SCAN"), Word("0"), Word("COUNT"), Word("20")],
        reply: Reply::Array,
        ..GET
    },
    Case { name: "lrange-p16", request: &[Word("LRANGE"), Key, Word("0"), Word("-1")], reply: Reply::Array, ..LISTS },
    Case { name: "lset-p16", request: &[Word("LSET"), Key, Word("2"), Value], ..LISTS },
    Case {
        name: "blmove-p16",
        request: &[Word("BLMOVE"), Key, Key, Word("LEFT"), Word("RIGHT"), Word("1")],
        reply: Reply::Bulk(VALUE_LEN),
        // Source and destination are the same list, which therefore never runs empty.
        most_keys: 1,
        ..LISTS
    },
    Case { name: "sismember-p16", request: &[Word("SISMEMBER"), Key, ANY], reply: NUMBER, ..SETS },
    Case { name: "smembers-p16", request: &[Word("SMEMBERS"), Key], reply: Reply::Array, ..SETS },
    Case {
        name: "sintercard-large",
        pipeline: 1,
        request: &[Word("SINTERCARD"), Word("2"), Key, Key],
        reply: NUMBER,
        ..LARGE_SETS
    },
    Case { name: "hgetall-p16", request: &[Word("HGETALL"), Key], reply: Reply::Array, ..HSET },
    Case { name: "hgetall-large", request: &[Word("HGETALL"), Key], reply: Reply::Array, pipeline: 1, ..LARGE_HASHES },
    Case { name: "hincrby-p16", request: &[Word("HINCRBY"), Key, Word("count"), Word("1")], reply: NUMBER, ..HSET },
    Case {
        name: "zrank-large-p16",
        request: &[Word("ZRANK"), Key, AnyElement(LARGE)],
        reply: NUMBER,
        ..LARGE_SORTED_SETS
    },
    Case {
        name: "zrangebyscore-large-p16",
        request: &[
            Word("ZRANGEBYSCORE"),
            Key,
            Score,
            Word("+inf"),
            Word("WITHSCORES"),
            Word("LIMIT"),
            Word("0"),
            Word("10"),
        ],
        reply: Reply::Array,
        ..LARGE_SORTED_SETS
    },
    Case {
        name: "xrange-p16",
        request: &[Word("XRANGE"), Key, Word("-"), Word("+")],
        reply: Reply::Array,
        fill: FILL_STREAMS,
        ..BLANK
    },
    Case {
        name: "geosearch-p16",
        request: &[
            Word("GEOSEARCH"),
            Key,
            Word("FROMLONLAT"),
            Word("13.5"),
            Word("52.5"),
            Word("BYRADIUS"),
            Word("20"),
            Word("km"),
        ],
        reply: Reply::Array,
        ..PLACES
    },
    Case { name: "setbit-p16", request: &[Word("SETBIT"), Key, Word("100"), Word("1")], reply: NUMBER, ..SET },
    Case { name: "bitcount-128k-p16", request: &[Word("BITCOUNT"), Key], ..BITMAPS },
    Case { name: "bitop-128k-p16", request: &[Word("BITOP"), Word("AND"), Word("result"), Key, Key], ..BITMAPS },
    Case {
        name: "bitpos-128k-p16",
        request: &[Word("BITPOS"), Key, Word("1")],
        fill: &[Word("SETBIT"), Key, Word("1048575"), Word("1")],
        fill_reply: NUMBER,
        ..BITMAPS
    },
    Case { name: "pfadd-p16", request: &[Word("PFADD"), Key, NewElement], ..DENSE_LOGS },
    Case { name: "pfcount-2-p16", request: &on_keys::<3>("PFCOUNT"), ..DENSE_LOGS },
    Case {
        name: "pfmerge-2-p16",
        request: &[Word("PFMERGE"), Word("result"), Key, Key],
        reply: Reply::Ok,
        ..DENSE_LOGS
    },
    Case {
        name: "eval-limiter-p16",
        request: &[
            Word("EVAL"),
            Word("local count = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return count"),
            Word("1"),
            Key,
        ],
        ..INCR
    },
    Case {
        name: "eval-queue-p16",
        request: &[Word("EVAL"), Word(QUEUE_STEP), Word("3"), Word("queue"), Key, Word("active")],
        reply: NUMBER,
        fill: &[],
        most_keys: 10_000,
        ..BLANK
    },
    Case {
        name: "transaction-p16",
        request: &[Word("MULTI"), Next, Word("INCR"), Key, Next, Word("EXPIRE"), Key, Word("3600"), Next, Word("EXEC")],
        reply: Reply::Transaction(2),
        ..INCR
    },
    Case {
        name: "get-tracked-p16",
        greeting: &[Word("CLIENT"), Word("TRACKING"), Word("ON")],
        most_keys: 10_000,
        ..GET
    },
    Case {
        name: "get-restricted-p16",
        directives: &["--user", "app", "on", ">secret", "~other:*", "~key:*", "+@read", "-@dangerous"],
        greeting: &[Word("AUTH"), Word("app"), Word("secret")],
        ..GET
    },
    Case { name: "publish-p16", request: &[Word("PUBLISH"), Key, Value], reply: NUMBER, fill: &[], ..BLANK },
    Case { name: "info", request: &[Word("INFO")], reply: Reply::AnyBulk, pipeline: 1, most_keys: 1000, ..BLANK },
];
