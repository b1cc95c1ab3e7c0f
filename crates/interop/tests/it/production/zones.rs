//! Tests that a store moves its copies apart by itself. `crates/world` plays larger stores.

use super::*;

#[test]
fn a_host_in_a_third_zone_takes_the_place_of_one_in_the_crowded_zone() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Shop::new(113);
    shop.init("--hosts #.1 #.2 #.3");
    let start_in = |shop: &mut Shop, host: u8, zone: &str| {
        shop.configure(&format!("shop/#.{host}"), &format!("availability-zone {zone}"));
        shop.start(host);
    };
    for (host, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        start_in(&mut shop, host, zone);
    }
    let status = |shop: &Shop| shop.run(binary(), "status --tls --cacert shop/ca.crt #.3:6380");
    await_that("status names the zone", || status(&shop).out.contains("the loss of zone a would"));
    assert_eq!(shop.ask(3, 6379, "set order paid"), "OK");

    shop.init("--add #.4");
    start_in(&mut shop, 4, "c");
    let is_healthy = |shop: &Shop| {
        let status = status(shop);
        status.is_ok() && status.out.contains("4 nodes")
    };
    await_that("the store is healthy", || is_healthy(&shop));
    let is_spare = |shop: &Shop, host: u8| !shop.ask(host, 6380, "info keyspace").contains("db0");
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
