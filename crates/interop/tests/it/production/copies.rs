//! Tests what a store and a cache do with too few copies.

use quorate_interop::{Hosts, await_that};

#[track_caller]
fn await_status(shop: &Hosts, host: usize, text: &str) {
    let line = format!("status --tls --cacert shop/ca.crt #.{host}:6380");
    await_that(&format!("the status says '{text}'"), || shop.tool(&line).out.contains(text));
}

/// One replica is away, and the other does a long full sync. Also returns the primary.
fn store_with_one_copy() -> Option<(Hosts, usize)> {
    let mut shop = Hosts::store("")?;
    let [primary, syncing, absent] = shop.roles();
    assert!(shop.ask(primary, 6380, "syncset alone").starts_with("ERR A replica stores a second copy"));
    let pairs = Vec::from_iter((0..600).map(|number| format!("{{old}}{number} 1")));
    assert_eq!(shop.ask(primary, 6379, &format!("mset {}", pairs.join(" "))), "OK");
    assert_eq!(shop.ask(primary, 6380, "config set rdb-key-save-delay 200000"), "OK");
    shop.kill(syncing);
    shop.kill(absent);
    shop.lose_data(syncing);
    shop.start(syncing);
    Some((shop, primary))
}

#[test]
fn a_store_acknowledges_with_one_copy_only_after_the_operator_has_allowed_it() {
    let Some((shop, primary)) = store_with_one_copy() else { return };
    await_that("a write gets the remedy", || {
        let reply = shop.ask(primary, 6380, "set order paid");
        assert_ne!(reply, "OK");
        reply.starts_with("NOREPLICAS") && reply.contains("SYNCSET ALONE")
    });
    await_status(&shop, primary, "SYNCSET ALONE");
    await_that("the primary agrees", || shop.ask(primary, 6380, "syncset alone") == "OK");
    shop.await_write(primary, "set order paid");
    await_status(&shop, primary, "it is alone in its sync set");
}

#[test]
fn heartbeats_stop_no_reads_while_a_store_has_one_copy() {
    let Some((shop, primary)) = store_with_one_copy() else { return };
    await_status(&shop, primary, "SYNCSET ALONE");
    assert_eq!(shop.ask(primary, 6380, "config set repl-ping-replica-period 1"), "OK");
    let offset = || shop.ask(primary, 6380, "role").lines().nth(1).unwrap().to_owned();
    let before = offset();
    await_that("the log has a new heartbeat", || offset() != before);
    await_that("the store serves reads", || shop.ask(primary, 6379, "get {old}7") == "1");
}

#[test]
fn the_last_host_with_the_keys_of_a_cache_joins_those_that_have_begun_empty() {
    let Some(mut shop) = Hosts::store("--profile cache") else { return };
    let [primary, first, second] = shop.roles();
    assert_eq!(shop.ask(first, 6379, "set page old"), "OK");
    shop.signal(primary, "STOP");
    shop.kill_together(&[first, second]);
    shop.start_all([first, second]);
    shop.await_write(first, "set page new");
    shop.signal(primary, "CONT");
    shop.await_health("sync set of 3");
    assert_eq!(shop.ask(primary, 6379, "get page"), "new");
}

#[test]
fn a_cache_returns_without_its_last_primary() {
    let Some(mut shop) = Hosts::store("--profile cache") else { return };
    let [primary, first, second] = shop.roles();
    assert_eq!(shop.ask(first, 6379, "set page old"), "OK");
    for host in [first, second, primary] {
        shop.kill(host);
    }
    shop.start(first);
    shop.start(second);
    shop.await_write(first, "set page new");
    shop.start(primary);
    shop.await_health("sync set of 3");
    assert_eq!(shop.ask(primary, 6379, "get page"), "new");
}
