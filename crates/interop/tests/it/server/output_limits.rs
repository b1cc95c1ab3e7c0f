//! Tests that no reply grows beyond the limits of its client, on both ports and over shards. The servers have a cap on their memory.
//!
//! With three shards, the tag `{b}` is on the first, `{c}` on the second, and `{a}` on the third.

use std::io::ErrorKind;
use std::net::SocketAddr;

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Server, TIMEOUT, Talk, await_that};
use quorate_stdx::Rng;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const LIMIT: [&str; 4] =
    ["--client-output-buffer-limit", "normal 256kb 0 0 pubsub 256kb 0 0", "--network-threads", "1"];
/// Bytes of each element. Each collection has four.
const ELEMENT: usize = 100_000;
/// Most resident memory of a server, in bytes.
const PEAK: u64 = 300 << 20;

/// In these requests, `W*N` stands for N times the words W, which `+` separates. `;` separates requests, and `E0` to `E3` are the
/// elements. Most ask for 1.5 GB.
const REPEATING: &[&str] = &[
    "MGET {b}text*15000",
    "MGET {b}text+{c}text*7500",
    "MGET {b}short+{c}short*20000",
    "HMGET {b}hash 0*15000",
    "HGETEX {b}hash FIELDS 15000 0*15000",
    "HRANDFIELD {b}hash -15000 WITHVALUES",
    "SRANDMEMBER {b}set -15000",
    "ZRANDMEMBER {b}zset -15000",
    "SORT {b}list BY nosort GET+#*4000",
    "SORT_RO {b}list BY nosort GET+#*4000",
    "XREAD STREAMS {b}stream*4000 0*4000",
    "XREAD STREAMS {b}stream+{c}stream*2000 0*4000",
    "XREADGROUP GROUP group reader STREAMS {b}stream*4000 0*4000",
    "XCLAIM {b}stream group other 0 1-1*15000",
    "MULTI;GET+{b}text;*15000 EXEC",
    "MULTI;GET+{b}text;GET+{c}text;*7500 EXEC",
    "MULTI;TIME;LRANGE+{b}list+0+-1;*4000 EXEC",
    "MULTI;EVAL+return(redis.call('get',KEYS[1]))+1+{b}text;*4000 EXEC",
    "EVAL return(redis.call('mget',unpack(KEYS))) 7000 {b}text*7000",
    "EVAL return(redis.call('mget',unpack(KEYS))) 7000 {b}text+{c}text*3500",
    "EVAL local\tt={redis.call('get',KEYS[1])}\tfor\ti=1,60\tdo\tt={t,t}\tend\treturn\tt 1 {b}text",
    "EVAL local\tt={1}\tfor\ti=1,60\tdo\tt={t,t}\tend\treturn\tt 0",
    "COMMAND DOCS client*100000",
    "COMMAND INFO client*100000",
];

/// All other commands that can return many values, or a long one.
const SINGLE: &[&str] = &[
    "GET {b}long",
    "GETEX {b}long",
    "GETDEL {b}long",
    "GETSET {b}long 1",
    "SET {b}long 1 GET",
    "GETRANGE {b}long 0 -1",
    "SUBSTR {b}long 0 -1",
    "SET {b}noise NOISE;DUMP {b}noise",
    "BITFIELD {b}long GET+u8+0*80000",
    "BITFIELD_RO {b}long GET+u8+0*80000",
    "KEYS *",
    "SCAN 0 COUNT 100000",
    "LRANGE {b}list 0 -1",
    "LPOP {b}list 4",
    "RPOP {b}list 4",
    "LMPOP 1 {b}list LEFT COUNT 4",
    "BLMPOP 0 2 {c}none {b}list LEFT COUNT 4",
    "RPUSH {b}ones 1*80000 ;LPOS {b}ones 1 COUNT 0",
    "HGETALL {b}hash",
    "HVALS {b}hash",
    "HSET {b}names E0 1 E1 1 E2 1;HKEYS {b}names",
    "HSCAN {b}hash 0",
    "HGETDEL {b}hash FIELDS 3 0 1 2",
    "HTTL {b}hash FIELDS 80000 0*80000",
    "HEXPIRETIME {b}hash FIELDS 80000 0*80000",
    "HPERSIST {b}hash FIELDS 80000 0*80000",
    "SMEMBERS {b}set",
    "SSCAN {b}set 0",
    "SPOP {b}set 4",
    "SUNION {b}set {c}set",
    "SINTER {b}set {c}set",
    "SDIFF {b}set {c}none",
    "SMISMEMBER {b}set x*80000",
    "ZRANGE {b}zset 0 -1",
    "ZREVRANGE {b}zset 0 -1",
    "ZRANGEBYSCORE {b}zset -inf inf",
    "ZREVRANGEBYSCORE {b}zset inf -inf",
    "ZRANGEBYLEX {b}zset - PLUS",
    "ZREVRANGEBYLEX {b}zset PLUS -",
    "ZSCAN {b}zset 0",
    "ZPOPMIN {b}zset 4",
    "ZPOPMAX {b}zset 4",
    "ZMPOP 1 {b}zset MIN COUNT 4",
    "BZMPOP 0 1 {b}zset MIN COUNT 4",
    "ZUNION 2 {b}zset {c}zset",
    "ZINTER 2 {b}zset {c}zset",
    "ZDIFF 2 {b}zset {c}none",
    "ZMSCORE {b}zset x*80000",
    "GEOPOS {b}zset x*80000",
    "GEOHASH {b}zset x*80000",
    "GEOSEARCH {b}zset FROMLONLAT 0 0 BYRADIUS 30000 km",
    "GEORADIUS {b}zset 0 0 30000 km",
    "GEORADIUSBYMEMBER {b}zset E0 30000 km",
    "XRANGE {b}stream - PLUS",
    "XREVRANGE {b}stream PLUS -",
    "XAUTOCLAIM {b}stream group other 0 0",
    "XINFO STREAM {b}stream FULL",
    "XCLAIM {b}stream group E0 0 1-1 1-2 1-3 JUSTID;XPENDING {b}stream group - PLUS 9",
    "XGROUP+CREATECONSUMER+{b}stream+group+E0;XGROUP CREATECONSUMER {b}stream group E1;\
     XGROUP CREATECONSUMER {b}stream group E2;XINFO CONSUMERS {b}stream group",
    "XGROUP CREATE {b}stream E0 0;XGROUP CREATE {b}stream E1 0;XGROUP CREATE {b}stream E2 0;XINFO GROUPS {b}stream",
    "XDELEX {b}stream IDS 80000 9-9*80000",
    "SCRIPT EXISTS x*80000",
    "PUBSUB NUMSUB E0 E1 E2",
];

/// The requests of a line of the tables.
fn requests(line: &str) -> Vec<Vec<String>> {
    let expand = |word: &str| match word.rsplit_once('*').and_then(|(words, count)| Some((words, count.parse().ok()?)))
    {
        Some((words, count)) => {
            let (first, repeated) = words.strip_prefix("MULTI;").map_or(("", words), |rest| ("MULTI;", rest));
            format!("{first}{}", format!("{repeated}+").repeat(count))
        }
        None => format!("{word}+"),
    };
    let word = |word: &str| match word.as_bytes() {
        [.., b'E', digit @ b'0'..=b'3'] => {
            format!("{}{}", &word[..word.len() - 2], char::from(*digit).to_string().repeat(ELEMENT))
        }
        b"NOISE" => {
            let mut rng = Rng::new(0);
            (0..ELEMENT / 2).map(|_| format!("{:x}", rng.next_u64())).collect()
        }
        b"PLUS" => "+".to_owned(),
        _ => word.replace('\t', " "),
    };
    let text: String = line.split(' ').map(expand).collect();
    text.split(';').map(|request| request.split('+').filter(|word| !word.is_empty()).map(word).collect()).collect()
}

/// Sends a line's requests at once. Returns the last reply; `None` if the server closes the connection.
fn last_reply(address: SocketAddr, line: &str) -> Option<Reply> {
    let mut client = Client::connect(address, TIMEOUT).unwrap();
    let requests = requests(line);
    for request in &requests {
        client.push(request);
    }
    let last = client.flush().and_then(|()| requests.iter().try_fold(Reply::Null, |_, _| client.receive()));
    assert!(!last.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "{line}: no reply comes");
    last.ok()
}

/// Makes the keys with this tag anew.
fn fill(address: SocketAddr, tag: &str) {
    let line = "DEL $long $list $hash $set $zset $stream;SET $text E0;SETRANGE $short 9999 x;SETRANGE $long 300000 x;\
        RPUSH $list E0 E1 E2 E3;HSET $hash 0 E0 1 E1 2 E2 3 E3;SADD $set E0 E1 E2 E3;ZADD $zset 1 E0 1 E1 1 E2 1 E3;\
        XADD $stream 1-1 f E0;XADD $stream 1-2 f E1;XADD $stream 1-3 f E2;XGROUP CREATE $stream group 0;\
        XCLAIM $stream group reader 0 1-1 1-2 1-3 FORCE JUSTID;EXISTS $long $list $hash $set $zset $stream";
    assert_eq!(last_reply(address, &line.replace('$', tag)), Some(Reply::Int(6)));
}

/// Tries each line, and checks that the servers have stayed small.
fn holds_the_limits(address: SocketAddr, servers: &[&Server], lines: &[&str]) {
    for server in servers {
        let cap = Rlimit { current: Some(2 << 30), maximum: None };
        prlimit(Pid::from_raw(server.pid() as i32), Resource::As, cap).unwrap();
    }
    fill(address, "{c}");
    assert!(last_reply(address, "MSET {b}E0 1 {b}E1 1 {b}E2 1 {b}E3 1").is_some());
    for line in lines {
        fill(address, "{b}");
        match last_reply(address, line) {
            None => {}
            Some(Reply::Error(text)) => {
                let text = String::from_utf8_lossy(&text);
                assert!(text.contains("output limit") || text.contains("may run for 4 seconds"), "{line}: {text}");
            }
            Some(reply) => panic!("{line} is answered: {:.200}", format!("{reply:?}")),
        }
        for server in servers {
            assert!(server.peak_memory() < PEAK, "{line}: {} bytes", server.peak_memory());
        }
    }
}

#[test]
fn a_reply_beyond_the_output_limit_closes_its_client() {
    let server = Server::start(&LIMIT);
    holds_the_limits(server.address(), &[&server], &[REPEATING, SINGLE].concat());
}

#[test]
fn so_does_one_beyond_the_memory_of_all_clients() {
    let server = Server::start(&["--maxmemory-clients", "20mb"]);
    holds_the_limits(server.address(), &[&server], REPEATING);
    server.await_log("Evicting client");
    assert!(!server.log().contains("output buffer limits"));
}

#[test]
fn the_limit_holds_on_the_plain_port_of_a_replica() {
    let nodes = Hosts::replicated(1, &LIMIT);
    holds_the_limits(nodes.plain_address(1), &[nodes.node(0), nodes.node(1)], &[REPEATING, SINGLE].concat());
}

#[test]
fn the_limit_holds_over_shards() {
    let nodes = Hosts::cluster(3, 0, &LIMIT);
    holds_the_limits(nodes.plain_address(2), &[0, 1, 2].map(|index| nodes.node(index)), &[REPEATING, SINGLE].concat());
}

#[test]
fn the_limit_holds_for_a_pipeline_a_blocked_client_and_a_subscriber() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 20mb 0 0 pubsub 20mb 0 0"]);
    holds_the_limits(server.address(), &[&server], &["GET+{b}text;*15000 PING"]);
    let subscribe = (0..15000).fold("PSUBSCRIBE".to_owned(), |line, at| format!("{line} [c{at}]"));
    let waiting = [
        ("XREAD BLOCK 0 STREAMS new*15000 $*15000", "blocked_clients:1", "XADD new * f E0"),
        (&subscribe, "pubsub_patterns:15000", "PUBLISH c E0"),
    ];
    for (first, state, second) in waiting {
        let mut waiter = server.begin(&requests(first)[0].join(" "));
        await_that("the client waits", || server.ask("INFO").contains(state));
        assert!(last_reply(server.address(), second).is_some());
        assert!((0..15_500).any(|_| waiter.hear() == "closed"), "{second}");
        assert!(server.peak_memory() < PEAK, "{second}: {} bytes", server.peak_memory());
    }
}

#[test]
fn a_transaction_runs_to_its_end_and_a_script_may_read_more_than_it_returns() {
    let server = Server::start(&LIMIT);
    fill(server.address(), "");
    assert_eq!(last_reply(server.address(), "MULTI;GET long;SET done 1;EXEC;SET behind 1"), None);
    let mut client = server.connect();
    assert_eq!(client.ask("MGET done behind; EVAL return(#redis.call('get','long')) 0"), "[1 nil]; 300001");
}

#[test]
fn a_replica_that_reads_nothing_is_closed_before_the_memory_runs_out() {
    let value = "x".repeat(100_000);
    let write =
        |server: &Server, count| server.connect().fill(1, (0..count).map(|at| format!("SET {} {value}", at % 300)));
    for is_synced in [true, false] {
        let server =
            Server::start(&["--memory-limit", "64mb", "--repl-diskless-sync-delay", "0", "--rdbcompression", "no"]);
        write(&server, if is_synced { 0 } else { 300 });
        let _silent = server.begin("PSYNC ? -1");
        let state = if is_synced { "state=online" } else { "state=send_bulk" };
        await_that("the replica is attached", || server.ask("INFO replication").contains(state));
        write(&server, 700);
        server.await_log("memory-limit has no room");
        server.await_info("connected_slaves", "0");
    }
}
