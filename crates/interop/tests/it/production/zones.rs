//! Tests that a store moves its copies apart by itself. `crates/world` plays larger stores.

use std::time::Instant;

use quorate_interop::{Hosts, Talk as _, await_that, binary, is_measurement, is_redis_installed};

#[test]
fn a_host_in_a_third_zone_takes_the_place_of_one_in_the_crowded_zone() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts #.1 #.2 #.3");
    let start_in = |shop: &mut Hosts, host: usize, zone: &str| {
        shop.configure(&format!("shop/#.{host}"), &format!("availability-zone {zone}"));
        shop.start(host);
    };
    for (host, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        start_in(&mut shop, host, zone);
    }
    let status = |shop: &Hosts| shop.run(binary(), "status --tls --cacert shop/ca.crt #.3:6380");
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
        let files = std::fs::read_dir(shop.path(&format!("host{spare}/appendonlydir"))).unwrap().flatten();
        let mut contents = files.map(|file| std::fs::read(file.path()).unwrap_or_default());
        !contents.any(|bytes| String::from_utf8_lossy(&bytes).contains("paid"))
    });
    shop.kill(spare);
    shop.start(spare);
    await_that("the spare has returned", || is_healthy(&shop));
    assert!(is_spare(&shop, spare), "it has loaded the keys of its former shard");

    shop.kill(1);
    shop.kill(2);
    await_that("the other zones take a write", || shop.ask(4, 6379, "set parcel sent") == "OK");
    assert_eq!(shop.ask(4, 6379, "get order"), "paid");
}

/// The host `n` is in the zone `n % 3`.
fn hosts_in(zone: usize) -> impl Iterator<Item = usize> {
    (1..=12).filter(move |host| host % 3 == zone)
}

/// Twelve servers need the machine for themselves.
#[test]
fn four_shards_survive_the_crash_and_the_silence_of_each_zone_twice() {
    if !is_measurement() {
        return;
    }
    let mut shop = Hosts::empty();
    let hosts = Vec::from_iter((1..=12).map(|host| format!("#.{host}=zone{}", host % 3)));
    shop.init(&format!("--no-tls --hosts {}", hosts.join(" ")));
    for host in 1..=12 {
        shop.start(host);
    }
    let await_rest = |shop: &Hosts| {
        await_that("four shards are healthy", || {
            let status = shop.run(binary(), "status shop");
            status.is_ok() && status.out.matches("sync set of 3").count() == 4
        });
    };
    await_rest(&shop);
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
    for is_crash in [true, false] {
        for zone in [0, 0, 1, 1, 2, 2] {
            for host in hosts_in(zone) {
                if is_crash { shop.kill(host) } else { shop[host].signal("-STOP") }
            }
            let failed_at = Instant::now();
            write_on_each_shard();
            let fault = if is_crash { "crash" } else { "silence" };
            println!("{fault} of zone {zone}: writes have paused for {:.2?}", failed_at.elapsed());
            for host in hosts_in(zone) {
                if is_crash { shop.start(host) } else { shop[host].signal("-CONT") }
            }
            await_rest(&shop);
            write_on_each_shard();
        }
    }
}
