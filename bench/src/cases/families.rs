//! Cases for the other families of commands. They make the benchmark a sweep; CI does not count their instructions.

use super::{BLANK, Case, FILL_STREAMS, GET, HSET, INCR, LISTS, Reply, SET, SETS, VALUE_LEN, ZADD};

const NUMBER: Reply = Reply::Integer;
const MGET_20: &str =
    "MGET $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key $key";

const BITMAPS: Case = Case { reply: NUMBER, fill: "SET $key $bytes:131072", most_keys: 4, ..BLANK };
const DENSE_LOGS: Case = Case {
    reply: NUMBER,
    fill: "EVAL \"for n = 1, 20000 do redis.call('PFADD', KEYS[1], KEYS[1] .. n) end \
        return {ok = 'OK'}\" 1 $key",
    most_keys: 10,
    ..BLANK
};
const PLACES: Case = Case {
    fill: "EVAL \"for n = 1, 100 do redis.call('GEOADD', KEYS[1], 13 + n / 100, 52 + n % 10 / 10, n) end \
        return {ok = 'OK'}\" 1 $key",
    most_keys: 1000,
    ..BLANK
};

/// Takes a job from a queue and puts it back, as the scripts of job queues do.
const QUEUE_STEP: &str = concat!(
    r#"EVAL "local text = redis.call('RPOP', KEYS[1]) or '{\"id\":7,\"name\":\"mail\",\"tries\":0,\"to\":[1,2,3]}' "#,
    "local job = cjson.decode(text) job.tries = job.tries % 9 + 1 ",
    "redis.call('HSET', KEYS[2], 'state', 'active', 'tries', job.tries) redis.call('ZADD', KEYS[3], job.tries, job.id) ",
    r#"redis.call('PEXPIRE', KEYS[2], 600000) return redis.call('LPUSH', KEYS[1], cjson.encode(job))" 3 queue $key active"#,
);

pub(super) static FAMILIES: &[Case] = &[
    Case {
        name: "set-evicting-p16",
        request: "SET $new $value",
        fill: "",
        directives: &["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"],
        ..SET
    },
    Case { name: "set-expiring-p16", request: "SET $key $value EX 3600", ..SET },
    Case { name: "mget-20-p16", request: MGET_20, reply: Reply::Array, ..GET },
    Case { name: "mset-4-p16", request: "MSET $key $value $key $value $key $value $key $value", ..SET },
    Case { name: "setrange-p16", request: "SETRANGE $key 8 $score", reply: NUMBER, ..SET },
    Case { name: "exists-4-p16", request: "EXISTS $key $key $key $key", reply: NUMBER, ..GET },
    Case { name: "expire-p16", request: "EXPIRE $key 3600", reply: NUMBER, ..GET },
    Case { name: "scan-p16", request: "SCAN 0 COUNT 20", reply: Reply::Array, ..GET },
    Case { name: "lrange-p16", request: "LRANGE $key 0 -1", reply: Reply::Array, ..LISTS },
    Case { name: "lset-p16", request: "LSET $key 2 $value", ..LISTS },
    Case {
        name: "blmove-p16",
        request: "BLMOVE $key $key LEFT RIGHT 1",
        reply: Reply::Bulk(VALUE_LEN),
        // Source and destination are the same list, which therefore never runs empty.
        most_keys: 1,
        ..LISTS
    },
    Case { name: "sismember-p16", request: "SISMEMBER $key $any:4", reply: NUMBER, ..SETS },
    Case { name: "smembers-p16", request: "SMEMBERS $key", reply: Reply::Array, ..SETS },
    Case { name: "sintercard-large", pipeline: 1, request: "SINTERCARD 2 $key $key", reply: NUMBER, ..SETS.large(100) },
    Case { name: "hgetall-p16", request: "HGETALL $key", reply: Reply::Array, ..HSET },
    Case { name: "hgetall-large", request: "HGETALL $key", reply: Reply::Array, pipeline: 1, ..HSET.large(100) },
    Case { name: "hincrby-p16", request: "HINCRBY $key count 1", reply: NUMBER, ..HSET },
    Case { name: "zrank-large-p16", request: "ZRANK $key $any:1000", reply: NUMBER, ..ZADD.large(1000) },
    Case {
        name: "zrangebyscore-large-p16",
        request: "ZRANGEBYSCORE $key $score +inf WITHSCORES LIMIT 0 10",
        reply: Reply::Array,
        ..ZADD.large(1000)
    },
    Case { name: "xrange-p16", request: "XRANGE $key - +", reply: Reply::Array, fill: FILL_STREAMS, ..BLANK },
    Case {
        name: "geosearch-p16",
        request: "GEOSEARCH $key FROMLONLAT 13.5 52.5 BYRADIUS 20 km",
        reply: Reply::Array,
        ..PLACES
    },
    Case { name: "setbit-p16", request: "SETBIT $key 100 1", reply: NUMBER, ..SET },
    Case { name: "bitcount-128k-p16", request: "BITCOUNT $key", ..BITMAPS },
    Case { name: "bitop-128k-p16", request: "BITOP AND result $key $key", ..BITMAPS },
    Case {
        name: "bitpos-128k-p16",
        request: "BITPOS $key 1",
        fill: "SETBIT $key 1048575 1",
        fill_reply: NUMBER,
        ..BITMAPS
    },
    Case { name: "pfadd-p16", request: "PFADD $key $new", ..DENSE_LOGS },
    Case { name: "pfcount-2-p16", request: "PFCOUNT $key $key", ..DENSE_LOGS },
    Case { name: "pfmerge-2-p16", request: "PFMERGE result $key $key", reply: Reply::Ok, ..DENSE_LOGS },
    Case {
        name: "eval-limiter-p16",
        request: r#"EVAL "local count = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return count" 1 $key"#,
        ..INCR
    },
    Case { name: "eval-queue-p16", request: QUEUE_STEP, reply: NUMBER, fill: "", most_keys: 10_000, ..BLANK },
    Case {
        name: "transaction-p16",
        request: "MULTI ; INCR $key ; EXPIRE $key 3600 ; EXEC",
        reply: Reply::Transaction(2),
        ..INCR
    },
    Case { name: "get-tracked-p16", greeting: "CLIENT TRACKING ON", most_keys: 10_000, ..GET },
    Case {
        name: "get-restricted-p16",
        directives: &["--user", "app", "on", ">secret", "~other:*", "~key:*", "+@read", "-@dangerous"],
        greeting: "AUTH app secret",
        ..GET
    },
    Case { name: "publish-p16", request: "PUBLISH $key $value", reply: NUMBER, fill: "", ..BLANK },
    Case { name: "info", request: "INFO", reply: Reply::AnyBulk, pipeline: 1, most_keys: 1000, ..BLANK },
];
