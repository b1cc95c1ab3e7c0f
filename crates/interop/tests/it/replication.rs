//! Tests replication with the data of a Redis server. Our server replicates them, and Redis replicates them from ours.
//! Links break, replicas form a chain, and primaries change. At each stop, DEBUG DIGEST must be the same on all
//! servers.
//!
//! `QUORATE_KEYS` sets the number of keys (default: 20000). `QUORATE_SECONDS` sets how long each round of writes lasts
//! (default: 2).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, TIMEOUT, dataset, setting, text};
use quorate_stdx::Rng;

fn keys() -> u64 {
    setting("QUORATE_KEYS", 20_000)
}

fn seconds() -> u64 {
    setting("QUORATE_SECONDS", 2)
}

/// DEBUG DIGEST reads every byte of the dataset, so the limit grows with the number of keys.
fn timeout() -> Duration {
    TIMEOUT + Duration::from_millis(keys() / 5)
}

fn ask(server: &Server, words: &[&str]) -> Reply {
    let mut client = Client::connect(server.address(), timeout()).expect("the server accepts connections");
    client.call(words).expect("the server answers")
}

fn digest(server: &Server) -> String {
    text(&ask(server, &["DEBUG", "DIGEST"]))
}

fn wait_until<T: PartialEq + std::fmt::Debug>(what: &str, expected: &T, mut see: impl FnMut() -> T) {
    let deadline = Instant::now() + timeout();
    loop {
        let seen = see();
        if seen == *expected {
            return;
        }
        // Most conditions here are about data, so CI must not repeat the test.
        assert!(Instant::now() < deadline, "timed out waiting until {what}: {seen:?}, not {expected:?}");
        quorate_interop::pause();
    }
}

fn follow(replica: &Server, primary: &Server) {
    let port = primary.port().to_string();
    ask(replica, &["REPLICAOF", "127.0.0.1", &port]);
}

fn await_link(replica: &Server) {
    wait_until("the link is up", &"up".to_owned(), || replica.info("master_link_status"));
}

fn await_stream(replica: &Server, primary: &Server, key: &str) {
    let offset = |server: &Server| server.info("master_repl_offset").parse::<u64>().unwrap();
    wait_until("the stream flows", &true, || {
        ask(primary, &["SET", key, "1"]);
        offset(replica) > 0
    });
    wait_until("the replica has caught up", &true, || offset(replica) == offset(primary));
}

fn assert_same(primary: &Server, replicas: &[&Server]) {
    let offset = |server: &Server| server.info("master_repl_offset");
    for replica in replicas {
        await_link(replica);
    }
    for replica in replicas {
        // The primary may still remove expired keys, so the offsets are read until they are equal.
        wait_until("the replica has caught up", &true, || offset(primary) == offset(replica));
        let what = format!("the data of {} agree with those of {}", replica.port(), primary.port());
        wait_until(&what, &true, || digest(primary) == digest(replica));
    }
}

/// Error replies do not end a writer, because its server may be changing its role.
struct Writers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<u64>>,
}

impl Writers {
    fn start(server: &Server, count: u64, seed: u64) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..count).map(|number| {
            let (stop, mut client) = (Arc::clone(&stop), server.connect());
            std::thread::spawn(move || {
                let mut rng = Rng::new(seed * 1000 + number);
                let mut written = 0;
                while !stop.load(Ordering::Relaxed) {
                    if write(&mut client, &mut rng).is_err() {
                        break;
                    }
                    written += 1;
                }
                written
            })
        });
        Writers { threads: threads.collect(), stop }
    }

    fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().map(|thread| thread.join().expect("a writer does not panic")).sum()
    }
}

/// Each of these commands is replicated in its own way.
fn write(client: &mut Client, rng: &mut Rng) -> std::io::Result<()> {
    let key = |rng: &mut Rng, kind: &str| format!("w:{kind}:{}", rng.below(500));
    let number = rng.below(1000).to_string();
    match rng.below(46) {
        0 => drop(client.call(&["SET", &key(rng, "s"), &number])?),
        1 => drop(client.call(&["SET", &key(rng, "s"), &number, "PX", "50"])?),
        2 => drop(client.call(&["INCRBYFLOAT", &key(rng, "f"), "0.37"])?),
        3 => drop(client.call(&["SADD", &key(rng, "set"), &number, "a", "b", "c"])?),
        4 => drop(client.call(&["SPOP", &key(rng, "set"), "2"])?),
        5 => drop(client.call(&["HINCRBYFLOAT", &key(rng, "h"), &number, "1.5"])?),
        6 => drop(client.call(&["ZADD", &key(rng, "z"), &number, "m", "1", &number])?),
        7 => drop(client.call(&["ZPOPMIN", &key(rng, "z")])?),
        8 => drop(client.call(&["LPUSH", &key(rng, "l"), &number, "x"])?),
        9 => drop(client.call(&["BLPOP", &key(rng, "l"), "0.001"])?),
        10 => drop(client.call(&["LMOVE", &key(rng, "l"), &key(rng, "l"), "LEFT", "RIGHT"])?),
        11 => {
            client.push(&["MULTI"]);
            client.push(&["INCR", &key(rng, "i")]);
            client.push(&["EXPIRE", &key(rng, "i"), "100"]);
            client.push(&["APPEND", &key(rng, "a"), "xyz"]);
            client.push(&["EXEC"]);
            client.flush()?;
            for _ in 0..5 {
                client.receive()?;
            }
        }
        12 => {
            let script = "local n = redis.call('INCR', KEYS[1]) redis.call('SADD', KEYS[2], n) return redis.call('SPOP', KEYS[2])";
            drop(client.call(&["EVAL", script, "2", &key(rng, "i"), &key(rng, "set")])?);
        }
        13 => drop(client.call(&["GETEX", &key(rng, "s"), "EX", "200"])?),
        14 => drop(client.call(&["DEL", &key(rng, "a"), &key(rng, "i")])?),
        15 => drop(client.call(&["RENAME", &key(rng, "s"), &key(rng, "s")])?),
        16 => drop(client.call(&["COPY", &key(rng, "h"), &key(rng, "h"), "DB", "3", "REPLACE"])?),
        17 => drop(client.call(&["MOVE", &key(rng, "s"), "4"])?),
        18 => drop(client.call(&["SETRANGE", &key(rng, "s"), "5", &number])?),
        19 => drop(client.call(&["GETDEL", &key(rng, "s")])?),
        20 => drop(client.call(&["ZADD", &key(rng, "z"), "GT", "CH", &number, "m"])?),
        21 => drop(client.call(&["ZRANGESTORE", &key(rng, "z"), &key(rng, "z"), "0", "5"])?),
        22 => drop(client.call(&["LINSERT", &key(rng, "l"), "BEFORE", "x", &number])?),
        23 => drop(client.call(&["LTRIM", &key(rng, "l"), "0", "20"])?),
        24 => drop(client.call(&["SMOVE", &key(rng, "set"), &key(rng, "set"), "a"])?),
        25 => drop(client.call(&["EXPIREAT", &key(rng, "h"), "1000"])?),
        26 => drop(client.call(&["PEXPIRE", &key(rng, "z"), "60", "NX"])?),
        27 => drop(client.call(&["PERSIST", &key(rng, "s")])?),
        28 => drop(client.call(&["SORT", &key(rng, "set"), "ALPHA", "STORE", &key(rng, "l")])?),
        29 => drop(client.call(&["LMPOP", "2", &key(rng, "l"), &key(rng, "l"), "RIGHT", "COUNT", "3"])?),
        30 => drop(client.call(&["BZMPOP", "0.001", "1", &key(rng, "z"), "MAX", "COUNT", "2"])?),
        31 => drop(client.call(&["MSETNX", &key(rng, "m"), &number, &key(rng, "m"), "y"])?),
        32 => drop(client.call(&["PUBLISH", "news", &number])?),
        33 if rng.below(20) == 0 => drop(client.call(&["SWAPDB", "3", "4"])?),
        34 if rng.below(100) == 0 => {
            for words in [&["SELECT", "4"][..], &["FLUSHDB", "ASYNC"], &["SELECT", "0"]] {
                client.call(words)?;
            }
        }
        35..45 => write_newer(client, rng, &number)?,
        _ => drop(client.call(&["SUNIONSTORE", &key(rng, "set"), &key(rng, "set"), &key(rng, "set")])?),
    }
    Ok(())
}

fn write_newer(client: &mut Client, rng: &mut Rng, number: &str) -> std::io::Result<()> {
    let key = |rng: &mut Rng, kind: &str| format!("w:{kind}:{}", rng.below(500));
    match rng.below(10) {
        0 => drop(client.call(&["XADD", &key(rng, "x"), "MAXLEN", "~", "200", "*", "number", number])?),
        1 => drop(client.call(&["XADD", &key(rng, "x"), "*", number, "a", "b", "c"])?),
        2 => drop(client.call(&["XGROUP", "CREATE", &key(rng, "x"), "g", "0", "MKSTREAM"])?),
        3 => {
            let id = if rng.below(2) == 0 { ">" } else { "0" };
            let stream = key(rng, "x");
            let words = ["XREADGROUP", "GROUP", "g", "c", "COUNT", "5", "BLOCK", "1", "STREAMS", &stream, id];
            drop(client.call(&words)?);
        }
        4 => drop(client.call(&["XAUTOCLAIM", &key(rng, "x"), "g", "d", "0", "-", "COUNT", "3"])?),
        5 => drop(client.call(&["XTRIM", &key(rng, "x"), "MAXLEN", "~", "50", "LIMIT", "200"])?),
        6 => drop(client.call(&["PFADD", &key(rng, "p"), number, "a", "b"])?),
        7 => drop(client.call(&["PFCOUNT", &key(rng, "p")])?),
        8 => drop(client.call(&["BITFIELD", &key(rng, "s"), "INCRBY", "i7", number, "33"])?),
        _ => drop(client.call(&["GEOADD", &key(rng, "g"), "13.3", "38.1", number])?),
    }
    Ok(())
}

fn write_for_a_while(server: &Server, seed: u64) {
    let writers = Writers::start(server, 4, seed);
    // The time only determines how much is written. The test does not measure speed.
    let until = Instant::now() + Duration::from_secs(seconds());
    while Instant::now() < until {
        std::thread::park_timeout(until - Instant::now());
    }
    assert!(writers.stop() > 100, "the writers write");
}

const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

#[test]
fn a_dataset_of_a_real_redis_goes_through_ours_and_back() {
    let Some(redis) = Server::of(Make::Redis, OPTIONS) else { return };
    dataset::fill(&mut redis.connect(), keys(), 1).expect("Redis accepts the dataset");
    dataset::fill_large(&mut redis.connect()).expect("Redis accepts the dataset");
    assert_eq!(ask(&redis, &["SAVE"]), Reply::Simple(b"OK".to_vec()));

    let ours = Server::start_with(OPTIONS, &redis.directory().join("dump.rdb"));
    assert_eq!(digest(&ours), digest(&redis), "our server loaded other data from Redis' file");
    assert_eq!(ask(&ours, &["SAVE"]), Reply::Simple(b"OK".to_vec()));
    let file = ours.directory().join("dump.rdb");
    let checked = std::process::Command::new("redis-check-rdb").arg(&file).output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stdout));
    let Some(back) = Server::loading(Make::Redis, OPTIONS, &file) else { return };
    assert_eq!(digest(&back), digest(&redis), "Redis loaded other data from our file");
    for server in [&ours, &back] {
        assert_eq!(ask(server, &["FCALL", "twice", "0", "21"]), Reply::Int(42));
    }

    let (mut from, mut to) = (redis.connect(), ours.connect());
    for key in dataset::samples() {
        let Reply::Bulk(theirs) = from.call(&["DUMP", &key]).unwrap() else { panic!("{key} is missing") };
        let Reply::Bulk(own) = to.call(&["DUMP", &key]).unwrap() else { panic!("{key} is missing") };
        for (client, payload) in [(&mut from, &own), (&mut to, &theirs)] {
            let words: [&[u8]; 5] = [b"RESTORE", b"copy", b"0", payload, b"REPLACE"];
            assert_eq!(client.call(&words).unwrap(), Reply::Simple(b"OK".to_vec()), "{key}");
        }
        let value = |client: &mut Client, key: &str| client.call(&["DEBUG", "DIGEST-VALUE", key]).unwrap();
        assert_eq!(value(&mut from, "copy"), value(&mut from, &key), "{key}");
        assert_eq!(value(&mut to, "copy"), value(&mut to, &key), "{key}");
        assert_eq!(value(&mut to, &key), value(&mut from, &key), "{key}");
    }
}

#[test]
fn fields_of_hashes_go_everywhere_when_the_primary_says_so_and_are_hidden_before() {
    let primary = Server::start(&[OPTIONS, &["--appendonly", "yes"]].concat());
    let replica = Server::start(OPTIONS);
    follow(&replica, &primary);
    await_link(&replica);
    let mut client = primary.connect();
    for number in 0..500 {
        let key = format!("hash:{number}");
        client.push(&["HSET", &key, "stays", "1", "goes", "2"]);
        client.push(&["HPEXPIRE", &key, &(1 + number % 100).to_string(), "FIELDS", "1", "goes"]);
    }
    client.flush().unwrap();
    for _ in 0..1000 {
        assert!(!matches!(client.receive().unwrap(), Reply::Error(_)));
    }
    wait_until("all fields are gone", &"500".to_owned(), || primary.info("expired_subkeys"));
    assert_same(&primary, &[&replica]);
    let stays = Reply::Array(vec![Reply::Bulk(b"stays".to_vec()), Reply::Bulk(b"1".to_vec())]);
    assert_eq!(ask(&replica, &["HGETALL", "hash:7"]), stays);
    assert_eq!(replica.info("expired_subkeys"), "0");

    // This stops the primary from looking for expired fields. The replica must not remove them itself.
    ask(&primary, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    ask(&primary, &["HPEXPIRE", "hash:7", "1", "FIELDS", "1", "stays"]);
    wait_until("the replica hides the field", &Reply::Null, || ask(&replica, &["HGET", "hash:7", "stays"]));
    assert_eq!(ask(&replica, &["HLEN", "hash:7"]), Reply::Int(0));
    assert_eq!(ask(&replica, &["DBSIZE"]), Reply::Int(500));
    assert_eq!(ask(&primary, &["HGET", "hash:7", "stays"]), Reply::Null);
    wait_until("the hash is gone", &Reply::Int(499), || ask(&replica, &["DBSIZE"]));

    ask(&primary, &["HEXPIRE", "hash:8", "1000", "FIELDS", "1", "stays"]);
    assert_same(&primary, &[&replica]);
    ask(&primary, &["DEBUG", "LOADAOF"]);
    assert_eq!(digest(&primary), digest(&replica));
    ask(&primary, &["BGREWRITEAOF"]);
    wait_until("the file is rewritten", &"1".to_owned(), || primary.info("aof_rewrites"));
    ask(&primary, &["DEBUG", "LOADAOF"]);
    assert_eq!(digest(&primary), digest(&replica));
}

#[test]
fn ours_follows_a_real_primary_and_takes_its_place() {
    let Some(redis) = Server::of(Make::Redis, OPTIONS) else { return };
    dataset::fill(&mut redis.connect(), keys(), 2).expect("Redis accepts the dataset");
    let ours = Server::start(OPTIONS);
    let Some(chained) = Server::of(Make::Redis, OPTIONS) else { return };
    follow(&ours, &redis);
    await_link(&ours);
    follow(&chained, &ours);
    assert_same(&redis, &[&ours, &chained]);

    let partial = |server: &Server| server.info("sync_partial_ok").parse::<u64>().unwrap();
    let full = |server: &Server| server.info("sync_full");
    for cut in 0..3 {
        let (before, full_before) = (partial(&redis), full(&redis));
        let writers = Writers::start(&redis, 4, 10 + cut);
        ask(&redis, &["CLIENT", "KILL", "TYPE", "replica"]);
        wait_until("the link is taken up again", &(before + 1), || partial(&redis));
        assert!(writers.stop() > 0);
        assert_eq!(full(&redis), full_before, "an unnecessary full sync");
    }
    write_for_a_while(&redis, 20);
    assert_same(&redis, &[&ours, &chained]);

    let port = ours.port().to_string();
    assert_eq!(ask(&redis, &["FAILOVER", "TO", "127.0.0.1", &port]), Reply::Simple(b"OK".to_vec()));
    wait_until("our server leads", &"master".to_owned(), || ours.info("role"));
    await_link(&redis);
    write_for_a_while(&ours, 30);
    assert_same(&ours, &[&redis, &chained]);
    assert_eq!(full(&ours), "1", "only the chained replica may need a full sync");
}

#[test]
fn real_replicas_follow_ours_and_one_takes_its_place() {
    let ours = Server::start(OPTIONS);
    dataset::fill(&mut ours.connect(), keys(), 3).expect("our server accepts the dataset");
    let (Some(first), second) = (Server::of(Make::Redis, OPTIONS), Server::start(OPTIONS)) else { return };
    follow(&first, &ours);
    follow(&second, &ours);
    await_link(&first);
    await_link(&second);
    let Some(chained) = Server::of(Make::Redis, OPTIONS) else { return };
    follow(&chained, &second);
    assert_same(&ours, &[&first, &second, &chained]);

    let partial = |server: &Server| server.info("sync_partial_ok").parse::<u64>().unwrap();
    let full = |server: &Server| server.info("sync_full");
    for cut in 0..3 {
        let (before, full_before) = (partial(&ours), full(&ours));
        let writers = Writers::start(&ours, 4, 40 + cut);
        ask(&ours, &["CLIENT", "KILL", "TYPE", "replica"]);
        wait_until("both links are taken up again", &true, || partial(&ours) >= before + 2);
        assert!(writers.stop() > 0);
        assert_eq!(full(&ours), full_before, "an unnecessary full sync");
    }
    write_for_a_while(&ours, 50);
    assert_same(&ours, &[&first, &second, &chained]);

    let port = first.port().to_string();
    assert_eq!(ask(&ours, &["FAILOVER", "TO", "127.0.0.1", &port]), Reply::Simple(b"OK".to_vec()));
    wait_until("the real server leads", &"master".to_owned(), || first.info("role"));
    follow(&second, &first);
    await_link(&second);
    write_for_a_while(&first, 60);
    assert_same(&first, &[&ours, &second, &chained]);
    assert_eq!(full(&first), "0", "no replica may need a full sync");
}

#[test]
fn an_empty_primary_that_restarted_wipes_nobody_unless_an_operator_says_so() {
    let primary = Server::start(OPTIONS);
    let replica = Server::start(OPTIONS);
    dataset::fill(&mut primary.connect(), 1000, 4).unwrap();
    follow(&replica, &primary);
    await_link(&replica);
    assert_same(&primary, &[&replica]);
    let held = digest(&replica);

    let primary = primary.replace(OPTIONS);
    wait_until("the replica refuses the full sync", &true, || replica.log().contains("Full resync refused"));
    assert_eq!(digest(&replica), held, "the replica must keep its data");
    assert_eq!(replica.info("master_link_status"), "down");

    follow(&replica, &primary);
    await_link(&replica);
    assert_same(&primary, &[&replica]);
}

#[test]
fn a_primary_that_lost_its_folder_and_took_writes_wipes_no_replica_that_starts_later() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    let (primary, mut replica) = (Server::start(&options), Server::start(OPTIONS));
    dataset::fill(&mut primary.connect(), 1000, 4).unwrap();
    follow(&replica, &primary);
    assert_same(&primary, &[&replica]);
    replica.connect().call(&["SAVE"]).unwrap();
    let (held, primary) = (digest(&replica), primary.replace(&options));
    primary.connect().call(&["SET", "new", "1"]).unwrap();

    let port = primary.port().to_string();
    let program = [quorate_interop::binary(), "server".into()];
    replica.kill_and_start(&program, &[OPTIONS, &["--replicaof", "127.0.0.1", &port]].concat());
    wait_until("the replica refuses the full sync", &true, || replica.log().contains("has another dataset"));
    // The primary outgrows the replica before the next attempt.
    dataset::fill(&mut primary.connect(), 2000, 5).unwrap();
    wait_until("the replica has decided again", &true, || {
        let log = replica.log();
        log.matches("Full resync refused").count() > 1 || replica.is_linked()
    });
    assert_eq!(digest(&replica), held);
}

#[test]
fn a_replica_that_is_restarted_goes_on_from_its_snapshot() {
    let primary = Server::start(OPTIONS);
    let replica = Server::start(OPTIONS);
    dataset::fill(&mut primary.connect(), 1000, 5).unwrap();
    follow(&replica, &primary);
    assert_same(&primary, &[&replica]);
    assert_eq!(ask(&replica, &["SAVE"]), Reply::Simple(b"OK".to_vec()));
    let port = primary.port().to_string();
    let again = [OPTIONS, &["--replicaof", "127.0.0.1", &port]].concat();
    let again = Server::start_with(&again, &replica.directory().join("dump.rdb"));
    drop(replica);
    write_for_a_while(&primary, 70);
    assert_same(&primary, &[&again]);
    assert_eq!(primary.info("sync_full"), "1");
    assert_eq!(primary.info("sync_partial_ok"), "1");
}

#[test]
fn a_killed_primary_has_passed_on_all_that_it_acknowledged() {
    let primary = Server::start(OPTIONS);
    let replica = Server::start(OPTIONS);
    follow(&replica, &primary);
    await_link(&replica);
    let threads: Vec<_> = (0..4)
        .map(|thread| {
            let mut client = primary.connect();
            std::thread::spawn(move || {
                let mut acknowledged = 0u64;
                loop {
                    let key = format!("{thread}:{acknowledged}");
                    match client.call(&["SET", &key, "v"]) {
                        Ok(Reply::Simple(_)) => acknowledged += 1,
                        _ => return acknowledged,
                    }
                }
            })
        })
        .collect();
    wait_until("writes have gone on for a while", &true, || {
        primary.info("total_commands_processed").parse::<u64>().unwrap() > 5000
    });
    drop(primary);
    let acknowledged: Vec<u64> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
    assert_eq!(ask(&replica, &["REPLICAOF", "NO", "ONE"]), Reply::Simple(b"OK".to_vec()));
    let mut client = replica.connect();
    for (thread, acknowledged) in acknowledged.into_iter().enumerate() {
        for number in 0..acknowledged {
            let found = client.call(&["EXISTS", &format!("{thread}:{number}")]).unwrap();
            assert_eq!(found, Reply::Int(1), "write {number} of {acknowledged} of client {thread}");
        }
    }
}

/// The primary had also acknowledged the writes that still wait in the replica's socket.
#[test]
fn a_replica_that_was_held_up_applies_all_that_has_come_before_it_leads() {
    const WRITES: usize = 1000;
    let primary = Server::start(OPTIONS);
    let replica = Server::start(OPTIONS);
    follow(&replica, &primary);
    await_stream(&replica, &primary, "first");
    // With eight clients, some are on another network thread than the stream.
    let mut clients: Vec<_> = (0..8).map(|_| replica.connect()).collect();
    clients.iter_mut().for_each(|client| drop(client.call(&["PING"]).unwrap()));
    let signal = |name: &str| quorate_interop::signal(replica.pid(), name);
    signal("-STOP");
    let mut writer = primary.connect();
    (0..WRITES).for_each(|number| writer.push(&["SET", &format!("held:{number}"), "v"]));
    writer.push(&["FLUSHDB"]);
    (0..WRITES).for_each(|number| writer.push(&["SET", &format!("held:{number}"), &number.to_string()]));
    writer.flush().unwrap();
    (0..=2 * WRITES).for_each(|_| assert!(matches!(writer.receive().unwrap(), Reply::Simple(_))));
    drop(writer);
    drop(primary);
    for client in &mut clients {
        client.push(&["REPLICAOF", "NO", "ONE"]);
        client.flush().unwrap();
    }
    signal("-CONT");
    for client in &mut clients {
        assert_eq!(client.receive().unwrap(), Reply::Simple(b"OK".to_vec()));
    }
    for number in 0..WRITES {
        let found = clients[0].call(&["GET", &format!("held:{number}")]).unwrap();
        assert_eq!(found, Reply::Bulk(number.to_string().into()), "write {number}");
    }
    assert_eq!(replica.info("role"), "master");
}

#[test]
fn a_busy_script_on_a_replica_delays_the_stream_and_loses_nothing() {
    let primary = Server::start(OPTIONS);
    let replica = Server::start(&[OPTIONS, &["--busy-reply-threshold", "20"]].concat());
    follow(&replica, &primary);
    await_stream(&replica, &primary, "counter");

    let mut busy = replica.connect();
    busy.push(&["EVAL", "while true do redis.call('GET', KEYS[1]) end", "1", "counter"]);
    busy.flush().unwrap();
    wait_until(
        "the script is busy",
        &true,
        || matches!(ask(&replica, &["GET", "counter"]), Reply::Error(text) if text.starts_with(b"BUSY")),
    );
    let mut client = primary.connect();
    for words in [&["MULTI"][..], &["INCR", "counter"], &["SET", "other", "x"], &["EXEC"], &["INCR", "counter"]] {
        client.call(words).unwrap();
    }
    // The thread that has the stream waits for the script, but must answer meanwhile.
    for _ in 0..16 {
        let reply = ask(&replica, &["GET", "other"]);
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with(b"BUSY")), "{reply:?}");
    }
    end_script(&replica);
    assert!(matches!(busy.receive().unwrap(), Reply::Error(_)));
    assert_same(&primary, &[&replica]);
    assert_eq!(ask(&replica, &["GET", "counter"]), Reply::Bulk(b"3".to_vec()));
}

/// A replica must receive writes even if it can't apply them yet. In the buffers of a primary, they would die with it.
#[test]
fn what_a_busy_script_holds_up_outlives_the_primary() {
    const WRITES: usize = 400;
    let Some(primary) = Server::of(Make::Redis, OPTIONS) else { return };
    let replica = Server::start(&[OPTIONS, &["--busy-reply-threshold", "20"]].concat());
    follow(&replica, &primary);
    await_stream(&replica, &primary, "held");
    let mut busy = replica.connect();
    busy.push(&["EVAL_RO", "while true do redis.call('GET', KEYS[1]) end", "1", "held"]);
    busy.flush().unwrap();
    wait_until(
        "the script is busy",
        &true,
        || matches!(ask(&replica, &["GET", "held"]), Reply::Error(text) if text.starts_with(b"BUSY")),
    );
    let mut client = primary.connect();
    let number = |field| primary.info(field).parse::<i64>().unwrap();
    let sent = || number("total_net_repl_output_bytes") - number("master_repl_offset");
    let mut sent_before = sent();
    wait_until("the primary sends nothing", &true, || {
        quorate_interop::pause();
        std::mem::replace(&mut sent_before, sent()) == sent_before
    });
    client.call(&["SET", "held", "second"]).unwrap();
    // This is far more than the buffers of a connection hold.
    let value = "v".repeat(100_000);
    for number in 0..WRITES {
        client.call(&["SET", &format!("late:{number}"), &value]).unwrap();
    }
    wait_until("the primary has sent all writes", &sent_before, sent);
    drop(primary);
    end_script(&replica);
    assert!(matches!(busy.receive().unwrap(), Reply::Error(_)));
    assert_eq!(ask(&replica, &["REPLICAOF", "NO", "ONE"]), Reply::Simple(b"OK".to_vec()));
    assert_eq!(ask(&replica, &["GET", "held"]), Reply::Bulk(b"second".to_vec()));
    assert_eq!(ask(&replica, &["DBSIZE"]), Reply::Int(1 + WRITES as i64));
}

fn end_script(server: &Server) {
    wait_until(
        "the script is killed",
        &true,
        || matches!(ask(server, &["SCRIPT", "KILL"]), Reply::Error(text) if text.starts_with(b"NOTBUSY")),
    );
}
