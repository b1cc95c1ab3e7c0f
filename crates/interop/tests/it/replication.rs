//! Tests replication with the data of a Redis server. Our server replicates them, and Redis replicates them from ours.
//! Links break, replicas form a chain, and primaries change. At each stop, DEBUG DIGEST must be the same on all
//! servers.

mod foreign_history;
mod hostile_primary;
mod lineage;
mod unapplied;

use quorate_client::Client;
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{Make, Server, Talk, Traffic, Wire, await_data, dataset, pause, shown};
use quorate_stdx::Rng;

const KEYS: u64 = 20_000;

fn digest(server: &Server) -> String {
    shown(&server.connect().must("DEBUG DIGEST"))
}

/// A full sync that never ends is a fault, so CI must not try again.
fn follow(replica: &Server, primary: &Server) {
    replica.connect().must(&primary.replicaof());
    await_data("the link is up", || replica.is_linked());
}

fn await_stream(replica: &Server, primary: &Server, key: &str) {
    let offset = |server: &Server| server.figure("master_repl_offset");
    await_data("the stream flows", || {
        primary.order(&format!("SET {key} 1"));
        offset(replica) > 0
    });
    await_data("the replica has caught up", || offset(replica) == offset(primary));
}

fn assert_same(primary: &Server, replicas: &[&Server]) {
    let offset = |server: &Server| server.info("master_repl_offset");
    await_data("the links are up", || replicas.iter().all(|replica| replica.is_linked()));
    for replica in replicas {
        // The primary may still remove expired keys, so the offsets are read until they are equal.
        await_data("the replica has caught up", || offset(primary) == offset(replica));
        let what = format!("the data of {} agree with those of {}", replica.port(), primary.port());
        await_data(&what, || digest(primary) == digest(replica));
    }
}

/// Each of these is replicated in its own way. `#` stands for a number, and a word such as `$s` for one of 500 keys of that kind.
const WRITES: &[&str] = &[
    "SET $s #",
    "SET $s # PX 50",
    "INCRBYFLOAT $f 0.37",
    "SADD $set # a b c; SPOP $set 2",
    "HINCRBYFLOAT $h # 1.5",
    "ZADD $z # m 1 #; ZPOPMIN $z",
    "LPUSH $l # x",
    "BLPOP $l 0.001",
    "LMOVE $l $l LEFT RIGHT",
    "MULTI; INCR $i; EXPIRE $i 100; APPEND $a xyz; EXEC",
    "EVAL redis.call('SADD',KEYS[2],redis.call('INCR',KEYS[1]))return(redis.call('SPOP',KEYS[2])) 2 $i $set",
    "GETEX $s EX 200",
    "DEL $a $i",
    "RENAME $s $s",
    "COPY $h $h DB 3 REPLACE",
    "MOVE $s 4",
    "SETRANGE $s 5 #",
    "GETDEL $s",
    "ZADD $z GT CH # m",
    "ZRANGESTORE $z $z 0 5",
    "LINSERT $l BEFORE x #; LTRIM $l 0 20",
    "SMOVE $set $set a",
    "SUNIONSTORE $set $set $set",
    "EXPIREAT $h 1000",
    "PEXPIRE $z 60 NX",
    "PERSIST $s",
    "SORT $set ALPHA STORE $l",
    "LMPOP 2 $l $l RIGHT COUNT 3",
    "BZMPOP 0.001 1 $z MAX COUNT 2",
    "MSETNX $m # $m y",
    "PUBLISH news #",
    "XADD $x MAXLEN ~ 200 * number #",
    "XADD $x * # a b c",
    "XGROUP CREATE $x g 0 MKSTREAM",
    "XREADGROUP GROUP g c COUNT 5 BLOCK 1 STREAMS $x >",
    "XREADGROUP GROUP g c COUNT 5 BLOCK 1 STREAMS $x 0",
    "XAUTOCLAIM $x g d 0 - COUNT 3",
    "XTRIM $x MAXLEN ~ 50 LIMIT 200",
    "PFADD $p # a b; PFCOUNT $p",
    "BITFIELD $s INCRBY i7 # 33",
    "GEOADD $g 13.3 38.1 #",
];

/// Runs `test` while four clients write. Error replies do not end them, because their server may be changing its role.
fn under_writes(server: &Server, seed: u64, test: impl FnOnce(&Traffic)) {
    let write = |(client, rng): &mut (Client, Rng)| {
        let form = match rng.below(5000) {
            0 => "SELECT 4; FLUSHDB ASYNC; SELECT 0",
            1..=5 => "SWAPDB 3 4",
            _ => WRITES[rng.below(WRITES.len() as u64) as usize],
        };
        let form = form.replace('#', &rng.below(1000).to_string());
        let word = |word: &str| match word.strip_prefix('$') {
            Some(kind) => format!("w:{}:{kind}", rng.below(500)),
            None => word.to_owned(),
        };
        client.ask(&Vec::from_iter(form.split(' ').map(word)).join(" "));
    };
    Traffic::repeating((0..4).map(|number| (server.connect(), Rng::new(seed * 1000 + number))), write, test);
}

fn write_and_compare(primary: &Server, replicas: &[&Server], seed: u64) {
    under_writes(primary, seed, |traffic| traffic.await_steps(20_000));
    assert_same(primary, replicas);
}

/// Cuts the links of a primary's replicas three times under writes. They must need no full sync.
fn cut_links(primary: &Server, replicas: u64, seed: u64) {
    for cut in 0..3 {
        let partial = primary.figure("sync_partial_ok");
        let full = primary.figure("sync_full");
        under_writes(primary, seed + cut, |traffic| {
            await_data("the clients write", || traffic.steps() > 0);
            primary.ask("CLIENT KILL TYPE replica");
            await_data("the links are taken up again", || primary.figure("sync_partial_ok") >= partial + replicas);
        });
        assert!(replicas > 1 || primary.figure("sync_partial_ok") == partial + 1, "the link has broken again");
        assert_eq!(primary.figure("sync_full"), full, "an unnecessary full sync");
    }
}

/// An idle Redis notices the timeout of a blocking write only at its next tick.
const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--hz", "100"];

#[test]
fn fields_of_hashes_go_everywhere_when_the_primary_says_so_and_are_hidden_before() {
    let primary = Server::start(&[OPTIONS, &["--appendonly", "yes"]].concat());
    let replica = Server::start(OPTIONS);
    follow(&replica, &primary);
    let mut client = primary.connect();
    client.fill(500, (0..500).map(|number| format!("HSET hash:{number} stays 1 goes 2")));
    client.fill(500, (0..500).map(|number| format!("HPEXPIRE hash:{number} {} FIELDS 1 goes", 1 + number % 100)));
    await_data("all fields are gone", || primary.figure("expired_subkeys") == 500);
    assert_same(&primary, &[&replica]);
    assert_eq!(replica.ask("HGETALL hash:7"), "[stays 1]");
    assert_eq!(replica.info("expired_subkeys"), "0");

    // This stops the primary from looking for expired fields. The replica must not remove them itself.
    primary.ask("DEBUG SET-ACTIVE-EXPIRE 0; HPEXPIRE hash:7 1 FIELDS 1 stays");
    await_data("the replica hides the field", || replica.ask("HGET hash:7 stays") == "nil");
    assert_eq!(replica.ask("HLEN hash:7; DBSIZE"), "0; 500");
    assert_eq!(primary.ask("HGET hash:7 stays"), "nil");
    await_data("the hash is gone", || replica.key_count() == 499);

    primary.ask("HEXPIRE hash:8 1000 FIELDS 1 stays");
    assert_same(&primary, &[&replica]);
    primary.order("DEBUG LOADAOF");
    assert_eq!(digest(&primary), digest(&replica));
    primary.ask("BGREWRITEAOF");
    primary.await_info("aof_rewrites", "1");
    primary.order("DEBUG LOADAOF");
    assert_eq!(digest(&primary), digest(&replica));
}

#[test]
fn ours_follows_a_real_primary_and_takes_its_place() {
    let Some(redis) = Server::of(Make::Redis, OPTIONS) else { return };
    dataset::fill(&mut redis.connect(), KEYS, 2).expect("Redis accepts the dataset");
    let ours = Server::start(OPTIONS);
    let Some(chained) = Server::of(Make::Redis, OPTIONS) else { return };
    follow(&ours, &redis);
    follow(&chained, &ours);
    assert_same(&redis, &[&ours, &chained]);

    cut_links(&redis, 1, 10);
    write_and_compare(&redis, &[&ours, &chained], 20);

    redis.order(&format!("FAILOVER TO 127.0.0.1 {}", ours.port()));
    await_data("our server leads", || ours.is_primary() && redis.is_linked());
    write_and_compare(&ours, &[&redis, &chained], 30);
    assert_eq!(ours.figure("sync_full"), 1, "only the chained replica may need a full sync");
}

#[test]
fn real_replicas_follow_ours_and_one_takes_its_place() {
    let ours = Server::start(OPTIONS);
    dataset::fill(&mut ours.connect(), KEYS, 3).expect("our server accepts the dataset");
    let Some(first) = Server::of(Make::Redis, OPTIONS) else { return };
    let second = Server::start(OPTIONS);
    // They ask at the same time.
    first.order(&ours.replicaof());
    follow(&second, &ours);
    let Some(chained) = Server::of(Make::Redis, OPTIONS) else { return };
    follow(&chained, &second);
    assert_same(&ours, &[&first, &second, &chained]);

    cut_links(&ours, 2, 40);
    write_and_compare(&ours, &[&first, &second, &chained], 50);

    ours.order(&format!("FAILOVER TO 127.0.0.1 {}", first.port()));
    await_data("the real server leads", || first.is_primary());
    follow(&second, &first);
    write_and_compare(&first, &[&ours, &second, &chained], 60);
    assert_eq!(first.figure("sync_full"), 0, "no replica may need a full sync");
}

/// A primary with these options, and a replica that has copied its keys.
fn filled_pair(options: &[&str]) -> [Server; 2] {
    let primary = Server::start(options);
    let replica = Server::start(OPTIONS);
    dataset::fill(&mut primary.connect(), 1000, 4).unwrap();
    follow(&replica, &primary);
    assert_same(&primary, &[&replica]);
    [primary, replica]
}

#[test]
fn an_empty_primary_that_restarted_wipes_nobody_unless_an_operator_says_so() {
    let [primary, replica] = filled_pair(OPTIONS);
    let held = digest(&replica);

    let primary = primary.replace(OPTIONS);
    await_data("the replica refuses the full sync", || replica.log().contains("Full resync refused"));
    assert_eq!(digest(&replica), held, "the replica must keep its data");
    assert_eq!(replica.info("master_link_status"), "down");

    follow(&replica, &primary);
    assert_same(&primary, &[&replica]);
}

#[test]
fn a_replica_that_starts_with_another_dataset_sets_it_aside_and_follows() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    let [primary, mut replica] = filled_pair(&options);
    replica.order("SAVE");
    let primary = primary.replace(&options);
    primary.order("SET new 1");

    let port = primary.port().to_string();
    replica.restart_as(Make::Ours, &[OPTIONS, &["--save", "3600 1", "--replicaof", "127.0.0.1", &port]].concat());
    assert_same(&primary, &[&replica]);
    assert!(replica.figure("set_aside_snapshots") > 0);
}

#[test]
fn a_replica_that_is_restarted_goes_on_from_its_snapshot() {
    let [primary, replica] = filled_pair(OPTIONS);
    replica.order("SAVE");
    let port = primary.port().to_string();
    let again = [OPTIONS, &["--replicaof", "127.0.0.1", &port]].concat();
    let again = Server::start_with(&again, &replica.directory().join("dump.rdb"));
    drop(replica);
    write_and_compare(&primary, &[&again], 70);
    assert_eq!(primary.info("sync_full"), "1");
    assert_eq!(primary.info("sync_partial_ok"), "1");
}

#[test]
fn a_killed_primary_has_passed_on_all_that_it_acknowledged() {
    let [primary, replica] = Server::pair(Make::Ours, &[]).unwrap();
    let mut writers = Writers::start((0..4).map(|key| Plan::new(Directory::of(Discovery::Pinned, [&primary]), key)));
    writers.await_more(1250);
    drop(primary);
    writers.finish();
    replica.order("REPLICAOF NO ONE");
    writers.require_at(&replica);
}

/// The primary had also acknowledged the writes that still wait in the replica's socket.
#[test]
fn a_replica_that_was_held_up_applies_all_that_has_come_before_it_leads() {
    const COUNT: usize = 1000;
    let [primary, replica] = Server::pair(Make::Ours, &[]).unwrap();
    await_stream(&replica, &primary, "first");
    // With eight clients, some are on another network thread than the stream.
    let mut clients: Vec<_> = (0..8).map(|_| replica.connect()).collect();
    for client in &mut clients {
        drop(client.ask("PING"));
    }
    replica.signal("-STOP");
    let old = |number| format!("SET held:{number} v");
    let new = |number| format!("SET held:{number} {number}");
    primary.connect().fill(2 * COUNT + 1, (0..COUNT).map(old).chain(["FLUSHDB".to_owned()]).chain((0..COUNT).map(new)));
    drop(primary);
    for client in &mut clients {
        client.send("REPLICAOF NO ONE");
    }
    replica.signal("-CONT");
    for client in &mut clients {
        assert_eq!(client.hear(), "OK");
    }
    for number in 0..COUNT {
        assert_eq!(clients[0].ask(&format!("GET held:{number}")), number.to_string());
    }
    assert_eq!(replica.info("role"), "master");
}

#[test]
fn a_busy_script_on_a_replica_delays_the_stream_and_loses_nothing() {
    let primary = Server::start(OPTIONS);
    let (replica, script) = busy_replica(&primary, "EVAL", "counter");
    primary.ask("MULTI; INCR counter; SET other x; EXEC; INCR counter");
    // The thread that has the stream waits for the script, but must answer meanwhile.
    for _ in 0..16 {
        replica.connect().converse(&[("GET other", "BUSY *")]);
    }
    end_script(&replica, script);
    assert_same(&primary, &[&replica]);
    assert_eq!(replica.ask("GET counter"), "3");
}

/// A replica must receive writes even if it can't apply them yet. In the buffers of a primary, they would die with it.
#[test]
fn what_a_busy_script_holds_up_outlives_the_primary() {
    const COUNT: usize = 400;
    let Some(primary) = Server::of(Make::Redis, OPTIONS) else { return };
    let (replica, script) = busy_replica(&primary, "EVAL_RO", "held");
    let number = |field| primary.figure(field) as i64;
    let sent = || number("total_net_repl_output_bytes") - number("master_repl_offset");
    let mut sent_before = sent();
    await_data("the primary sends nothing", || {
        pause();
        std::mem::replace(&mut sent_before, sent()) == sent_before
    });
    primary.order("SET held second");
    // This is far more than the buffers of a connection hold.
    let value = "v".repeat(100_000);
    primary.connect().fill(1, (0..COUNT).map(|number| format!("SET late:{number} {value}")));
    await_data("the primary has sent all writes", || sent() == sent_before);
    drop(primary);
    end_script(&replica, script);
    replica.order("REPLICAOF NO ONE");
    assert_eq!(replica.ask("GET held; DBSIZE"), format!("second; {}", 1 + COUNT));
}

/// A replica, and the client whose endless script reads `key` there.
fn busy_replica(primary: &Server, command: &str, key: &str) -> (Server, Wire) {
    let replica = Server::start(&[OPTIONS, &["--busy-reply-threshold", "20"]].concat());
    follow(&replica, primary);
    await_stream(&replica, primary, key);
    let script = replica.saying(&format!("{command} \"while true do redis.call('GET', KEYS[1]) end\" 1 {key}"));
    await_data("the script is busy", || replica.ask(&format!("GET {key}")).starts_with("BUSY"));
    (replica, script)
}

fn end_script(server: &Server, mut script: Wire) {
    await_data("the script is killed", || server.ask("SCRIPT KILL").starts_with("NOTBUSY"));
    script.expect("-");
}
