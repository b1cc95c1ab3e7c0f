//! Tests what a store and a cache do with too few copies, and that a store moves its copies apart by itself.
//! `crates/world` plays larger stores.

use std::time::Instant;

use quorate_interop::harness::fault::Fault;
use quorate_interop::{Hosts, Talk as _, await_that, is_measurement, skip_unless, tests};

use super::operator::{await_said, parts_of, written_for_cli};

const STATUS: &str = "status --tls --cacert shop/ca.crt";

#[test]
fn a_store_with_one_copy_serves_reads_and_acknowledges_writes_only_after_the_operator_has_allowed_it() {
    let Some(mut shop) = Hosts::store("") else { return };
    // One replica is away, and the other does a long full sync.
    let [primary, syncing, absent] = shop.roles();
    assert!(shop.ask(primary, 6380, "syncset alone").starts_with("ERR A replica stores a second copy"));
    let pairs = Vec::from_iter((0..600).map(|number| format!("{{old}}{number} 1")));
    assert_eq!(shop.ask(primary, 6379, &format!("mset {}", pairs.join(" "))), "OK");
    assert_eq!(shop.ask(primary, 6380, "config set rdb-key-save-delay 200000"), "OK");
    shop.kill(syncing);
    shop.kill(absent);
    shop.lose_data(syncing);
    shop.start(syncing);
    await_said(&shop, &format!("{STATUS} #.{primary}:6380"), "SYNCSET ALONE");

    // Heartbeats stop no reads.
    assert_eq!(shop.ask(primary, 6380, "config set repl-ping-replica-period 1"), "OK");
    let offset = || shop.ask(primary, 6380, "role").lines().nth(1).unwrap().to_owned();
    let before = offset();
    await_that("the log has a new heartbeat", || offset() != before);
    await_that("the store serves reads", || shop.ask(primary, 6379, "get {old}7") == "1");

    await_that("a write gets the remedy", || {
        let reply = shop.ask(primary, 6380, "set order paid");
        assert_ne!(reply, "OK");
        reply.starts_with("NOREPLICAS") && reply.contains("SYNCSET ALONE")
    });
    await_that("the primary agrees", || shop.ask(primary, 6380, "syncset alone") == "OK");
    shop.await_write(primary, "set order paid");
    await_said(&shop, &format!("{STATUS} #.{primary}:6380"), "it is alone in its sync set");
}

/// The replicas restart empty, and `fault` keeps the primary away until they have taken a write.
fn begin_a_cache_anew(fault: fn(usize) -> Fault) {
    let Some(mut shop) = Hosts::store("--profile cache") else { return };
    let [primary, first, second] = shop.roles();
    assert_eq!(shop.ask(first, 6379, "set page old"), "OK");
    // The replicas must have no time to replace the primary.
    shop.signal(primary, "STOP");
    shop.kill_together(&[first, second]);
    shop.cause(&fault(primary));
    shop.start_all([first, second]);
    shop.await_write(first, "set page new");
    shop.heal(&fault(primary));
    shop.await_health("sync set of 3");
    assert_eq!(shop.ask(primary, 6379, "get page"), "new");
}

tests! {
    the_last_host_with_the_keys_of_a_cache_joins_those_that_have_begun_empty => begin_a_cache_anew(Fault::Pause);
    a_cache_returns_without_its_last_primary => begin_a_cache_anew(Fault::Kill);
}

#[test]
fn a_host_in_a_third_zone_takes_the_place_of_one_in_the_crowded_zone() {
    let Some(mut shop) = written_for_cli("") else { return };
    let start_in = |shop: &mut Hosts, host: usize, zone: &str| {
        shop.configure(&format!("shop/#.{host}"), &format!("availability-zone {zone}"));
        shop.start(host);
    };
    for (host, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        start_in(&mut shop, host, zone);
    }
    let status = |shop: &Hosts| shop.tool(&format!("{STATUS} #.3:6380"));
    await_that("status names the zone", || status(&shop).out.contains("the loss of zone a would"));
    assert_eq!(shop.ask(3, 6379, "set order paid"), "OK");

    shop.init("--add #.4");
    start_in(&mut shop, 4, "c");
    let is_healthy = |shop: &Hosts| {
        let status = status(shop);
        status.is_ok() && status.out.contains("4 nodes")
    };
    await_that("the store is healthy", || is_healthy(&shop));
    let is_spare = |shop: &Hosts, host: usize| !shop.ask(host, 6380, "info keyspace").contains("db0");
    let spare = [1, 2].into_iter().find(|host| is_spare(&shop, *host)).expect("one host of the zone a is a spare");
    await_that("its files have no keys either", || {
        let mut contents = parts_of(&shop, spare, "").into_iter().flat_map(std::fs::read);
        !contents.any(|bytes| String::from_utf8_lossy(&bytes).contains("paid"))
    });
    shop.start(spare);
    await_that("the spare has returned", || is_healthy(&shop));
    assert!(is_spare(&shop, spare), "it has loaded the keys of its former shard");

    shop.kill(1);
    shop.kill(2);
    await_that("the other zones take a write", || shop.ask(4, 6379, "set parcel sent") == "OK");
    assert_eq!(shop.ask(4, 6379, "get order"), "paid");
}

/// Twelve servers need the machine for themselves.
#[test]
fn four_shards_survive_the_crash_and_the_silence_of_each_zone_twice() {
    skip_unless!(is_measurement());
    let mut shop = Hosts::empty();
    let hosts = Vec::from_iter((1..=12).map(|host| format!("#.{host}=zone{}", host % 3)));
    shop.init(&format!("--no-tls --hosts {}", hosts.join(" ")));
    shop.start_all(1..=12);
    shop.await_agreement();
    let proxy = shop.proxy("");
    let mut client = proxy.log_in(&shop.password());
    // So many keys are on all shards.
    let increments = Vec::from_iter((0..40).map(|key| format!("INCR key{key}"))).join("; ");
    let mut count = 0;
    let mut write_on_each_shard = || {
        count += 1;
        assert_eq!(client.ask(&increments), vec![count.to_string(); 40].join("; "));
    };
    write_on_each_shard();
    for fault in [Fault::Kill, Fault::Pause] {
        for zone in [0, 0, 1, 1, 2, 2] {
            let faults = Vec::from_iter((1..=12).filter(|host| host % 3 == zone).map(fault));
            for fault in &faults {
                shop.cause(fault);
            }
            let failed_at = Instant::now();
            write_on_each_shard();
            println!("{faults:?} in zone {zone}: writes have paused for {:.2?}", failed_at.elapsed());
            for fault in &faults {
                shop.heal(fault);
            }
            shop.await_agreement();
            write_on_each_shard();
        }
    }
}
