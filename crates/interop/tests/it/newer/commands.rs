//! Tests what data commands have learned since Redis 7.0: their replies, and the data of replicas when a primary runs
//! them.

use quorate_interop::{Make, Server, Talk, await_data, tests};

const OPTIONS: &[&str] = &["--repl-diskless-sync-delay", "0"];

/// Redis 8 and Valkey 9 give the same replies to these requests. Those of Redis 7.0 differ from most of them.
const AGREED: &[&str] = &[
    "WAITAOF 0 2 1",
    "WAITAOF 0 1 9223372036854775807",
    "WAIT 1 9223372036854775807",
    "WAIT 1 -1",
    "RPUSH list a b c",
    "OBJECT ENCODING list",
    "LREM list -9223372036854775808 a",
    "LSET list -9223372036854775808 d",
    "LRANGE list 0 -1",
    "BLPOP list 1e400",
    "EVAL return(redis.call(unpack(ARGV))) 0 BLPOP x 0",
    "EVAL return(redis.call(unpack(ARGV))) 0 BRPOPLPUSH x y 0",
    "EVAL return(redis.call(unpack(ARGV))) 0 BLMOVE x y LEFT LEFT 0",
    "EVAL return(redis.call(unpack(ARGV))) 0 BZPOPMIN x 0",
    "SET number 5",
    "OBJECT REFCOUNT number",
    "HSET hash f v",
    "HSCAN hash 0 NOVALUES",
    "HSETEX hash EX 0 FIELDS 1 g v",
    "HGETALL hash",
    "HGETEX hash EX 0 FIELDS 1 f",
    "EXISTS hash",
    "ZADD scores 1 a",
    "ZCOUNT scores 0x1 2",
    "XADD stream 1-1 f v",
    "XREAD STREAMS stream +",
    "XREADGROUP GROUP g c STREAMS stream stream +",
    "XDEL none x",
    "XINFO STREAM none FULL COUNT x",
    "GEORADIUSBYMEMBER none member x y",
];

/// Commands with the requests whose replies show the data that they leave.
#[derive(Clone, Copy)]
struct Example {
    writes: &'static [&'static str],
    reads: &'static [&'static str],
}

/// Commands of Valkey 9.
const FROM_VALKEY: Example = Example {
    writes: &[
        "MSETEX 2 a 1 b 2 EX 100000",
        "MSETEX 2 a 3 c 4 NX",
        "MSETEX 2 a 5 b 6 XX KEEPTTL",
        "GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 2.35 48.85 Paris",
        "GEOSEARCHSTORE near places BYPOLYGON 3 12 37 16 37 14 39",
    ],
    reads: &["MGET a b c", "PEXPIRETIME a", "PEXPIRETIME b", "ZRANGE near 0 -1 WITHSCORES"],
};
/// Commands of Redis 8.2. At the end, the stream has the entries 5-1 and 6-1, and 5-1 is pending.
const FROM_REDIS: Example = Example {
    writes: &[
        "SET x foo",
        "SET y bar",
        "BITOP DIFF difference x y",
        "BITOP ONE once x y",
        "XADD stream 1-1 f 1",
        "XADD stream 2-1 f 2",
        "XADD stream 3-1 f 3",
        "XADD stream 4-1 f 4",
        "XADD stream 5-1 f 5",
        "XGROUP CREATE stream g 0",
        "XREADGROUP GROUP g c STREAMS stream >",
        "XDELEX stream DELREF IDS 1 1-1",
        "XACKDEL stream g IDS 1 2-1",
        "XACK stream g 4-1",
        "XTRIM stream MAXLEN 1 ACKED",
        "XADD stream DELREF MAXLEN 2 6-1 f 6",
    ],
    reads: &["MGET x y difference once", "XRANGE stream - +", "XPENDING stream g"],
};

/// Commands for hash fields that expire, which replicas of version 7.2 or older can't follow.
const FIELDS: Example = Example {
    writes: &[
        "HSETEX hash EX 100000 FIELDS 2 f 1 g 2",
        "HSETEX hash KEEPTTL FIELDS 1 f 3",
        "HGETEX hash EX 0 FIELDS 1 g",
    ],
    reads: &["HGETALL hash", "HPEXPIRETIME hash FIELDS 1 f"],
};

/// Runs the writes on a primary that the replica follows, and compares the replies of both to the reads.
fn compare(primary: Make, replica: Make, examples: [Example; 2]) {
    let [Some(primary), Some(replica)] = [primary, replica].map(|make| Server::of(make, OPTIONS)) else { return };
    let mut above = primary.connect();
    let mut below = replica.connect();
    replica.follow(&primary);
    above.fill(1, examples.iter().flat_map(|example| example.writes).map(ToString::to_string));
    above.order("SET last 1");
    await_data("the last write has arrived", || below.ask("GET last") == "1");
    for line in examples.iter().flat_map(|example| example.reads) {
        assert_eq!(below.reply(line), above.must(line), "{line}\n{}", replica.log());
    }
}

#[test]
fn replies_follow_the_newer_servers() {
    for theirs in Server::each(&[Make::Valkey, Make::Redis86], OPTIONS) {
        let ours = Server::start(OPTIONS);
        let mut theirs = theirs.connect();
        let mut own = ours.connect();
        for line in AGREED {
            assert_eq!(own.reply(line), theirs.reply(line), "{line}");
        }
    }
}

tests! {
    our_replica_understands_what_valkey_replicates => compare(Make::Valkey, Make::Ours, [FROM_VALKEY, FIELDS]);
    our_replica_understands_what_redis_8_replicates => compare(Make::Redis86, Make::Ours, [FROM_REDIS, FIELDS]);
    an_older_replica_understands_what_we_replicate => compare(Make::Ours, Make::Redis, [FROM_VALKEY, FROM_REDIS]);
}
