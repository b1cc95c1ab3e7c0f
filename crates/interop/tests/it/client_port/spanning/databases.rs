//! Commands on whole databases are part of a transaction over all shards.

use quorate_client::Client;
use quorate_interop::{Hosts, Talk, Traffic, await_data, await_that};

use super::{eval, form, say};

#[test]
fn transactions_and_scripts_see_the_keys_of_all_shards_and_their_own_changes() {
    let shards = form(0, "--cluster-databases 2");
    let mut client = shards.connect(0);
    say(&mut client, "mset k{a} 1 k{b} 2 k{c} 3 other 4");
    eval(&mut client, "for n = 1, 600 do redis.call('rpush', KEYS[1], n) end", "1 deep{a}");

    let changes = "multi; del k{b} deep{a}; sadd k{d} x; keys k*; dbsize; scan 0 type set; scan 0 count 0; exec";
    assert_eq!(say(&mut client, changes), "[2 1 [k{c} k{d} k{a}] 4 [0 [k{d}]] ERR syntax error]");
    assert_eq!(eval(&mut client, "return redis.call('dbsize')", "0"), "4");
    let delete = "for _, key in ipairs(redis.call('keys', ARGV[1])) do redis.call('del', key) end return redis.call('randomkey')";
    assert_eq!(eval(&mut client, delete, "0 k*"), "other");

    let flush = "multi; set gone{b} 1; flushdb; get other; set new{c} 5; keys *; flushall now; exec";
    assert_eq!(say(&mut client, flush), "[OK OK nil OK [new{c}] ERR syntax error]");
    assert_eq!(say(&mut client, "keys *"), "[new{c}]");
    assert!(say(&mut client, "multi; swapdb 0 1; get new{c}; exec").contains("Nothing was done"));
    assert_eq!(say(&mut client, "swapdb 0 2"), "ERR DB index is out of range");
    assert_eq!(say(&mut client, "mset k{a} 1 k{b} 2; swapdb 0 1; select 1; mget k{a} k{b} new{c}"), "[1 2 5]");
    assert_eq!(say(&mut shards.node(0).connect(), "swapdb 0 1"), "ERR SWAPDB is not allowed in cluster mode");
}

#[test]
fn flushall_and_swapdb_take_effect_on_all_shards_at_one_instant_and_reach_the_replicas() {
    let shards = form(1, "--cluster-databases 2");
    let read = |client: &mut Client| {
        let values = client.ask("mget k{a} k{b} k{c}");
        assert!(!(values.contains("nil") && values.contains('1')), "a read sees a part of the keys: {values}");
    };
    Traffic::repeating([shards.connect(1)], read, |_| {
        let mut client = shards.connect(0);
        for order in ["flushall", "swapdb 0 1"].repeat(10) {
            say(&mut client, &format!("mset k{{a}} 1 k{{b}} 1 k{{c}} 1; {order}"));
        }
    });
    for replica in shards.running().skip(3) {
        await_data("the replica has swapped too", || {
            let databases = replica.ask("INFO keyspace");
            databases.contains("db1:keys=1") && !databases.contains("db0")
        });
    }
}

#[test]
fn wait_counts_the_writes_of_a_request_on_several_shards() {
    let shards = form(1, "");
    let mut client = shards.connect(0);
    await_that("the replicas acknowledge", || say(&mut client, "mset k{b} 1 k{a} 1; wait 1 100") == "1");
    shards.signal(5, "STOP");
    await_that("the stopped replica doesn't count", || say(&mut client, "mset k{b} 2 k{a} 2; wait 1 100") == "0");
}

/// Plays the last shard as the source of a migration to the first one, so that the migration stays open.
fn import(shards: &Hosts, name: char, tag: &str, keys: usize) -> Client {
    let target = shards.node(0);
    let slot = quorate_interop::cluster::slot(tag.as_bytes());
    let source = shards.node(2).id();
    let id = name.to_string().repeat(40);
    let mut importer = target.connect();
    let establish = format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {source} NAME {id} SLOTSRANGE {slot} {slot}");
    await_that("the target accepts the slot", || say(&mut importer, &establish) == "OK");
    for number in 0..keys {
        importer.push(&["SET", &format!("{number}{{{tag}}}"), "1"]);
    }
    assert_eq!(say(&mut importer, "CLUSTER SYNCSLOTS MARK"), "OK");
    importer
}

#[test]
fn a_flush_of_the_target_ends_a_migration_instead_of_losing_its_keys() {
    let shards = form(0, "");
    let target = shards.node(0);
    let mut client = shards.connect(2);
    say(&mut client, "set 0{a} 1");
    let flushes = [('a', "FLUSHALL"), ('b', "CLUSTER FLUSHSLOT 15495"), ('c', "TRIMSLOTS RANGES 1 15495 15495")];
    for (count, (name, flush)) in (1..).zip(flushes) {
        let _importer = import(&shards, name, "a", 1);
        target.order(flush);
        assert_eq!(target.ask("cluster getslotmigrations").matches("failed").count(), count, "{flush}");
    }
    assert_eq!(say(&mut client, "get 0{a}"), "1");
}

#[test]
fn the_cleanup_after_a_failed_migration_spares_the_keys_of_the_next_attempt() {
    let shards = form(0, "");
    let target = shards.node(0);
    let count = |tag: &[u8]| target.ask(&format!("CLUSTER COUNTKEYSINSLOT {}", quorate_interop::cluster::slot(tag)));
    let fail = |importer: Client, failed: usize| {
        drop(importer);
        await_that("the migration fails", || {
            target.ask("cluster getslotmigrations").matches("failed").count() == failed
        });
    };
    // The cleanups run in turn. The first one keeps the second back, and the third shows that both are done.
    let large = import(&shards, 'b', "d", 300_000);
    let last = import(&shards, 'a', "e", 1);
    fail(large, 1);
    fail(import(&shards, 'c', "a", 0), 2);
    let mut again = import(&shards, 'd', "a", 1);
    fail(last, 3);
    await_that("all cleanups are done", || {
        // The target ends the migration of a silent source.
        assert_eq!(say(&mut again, "CLUSTER SYNCSLOTS MARK"), "OK");
        count(b"e") == "0"
    });
    assert_eq!(count(b"a"), "1");
}
