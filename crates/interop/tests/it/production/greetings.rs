//! Tests the replies by which a library sets itself up, at each way into a store.

use quorate_client::Client;
use quorate_interop::{Hosts, Talk, await_that, fields, items};

fn reports(client: &mut Client, version: &str) -> bool {
    fields(&client.reply("HELLO"))["version"] == version && client.info("redis_version") == version
}

#[test]
fn each_way_in_reports_the_version_of_the_directive() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy("");
    let mut proxied = proxy.log_in(&shop.password());
    let mut direct = [6379, 6380, 26379, 26380].map(|port| shop.client_at(2, port));
    let script = ["EVAL", "return redis.REDIS_VERSION", "0"];
    assert!(reports(&mut proxied, "8.6.0") && direct.iter_mut().all(|client| reports(client, "8.6.0")));
    assert_eq!(proxied.ask_words(&script), "8.6.0");

    assert!(proxied.ask("CONFIG SET reported-version 7.2").contains("three numbers"));
    proxied.order("CONFIG SET reported-version 7.2.4");
    await_that("all report the older version", || {
        reports(&mut proxied, "7.2.4")
            && proxied.ask_words(&script) == "7.2.4"
            && direct.iter_mut().all(|client| reports(client, "7.2.4"))
    });
    // A new proxy may hear any host first.
    await_that("all hosts have the setting", || (1..=3).all(|host| reports(&mut shop.client_at(host, 6380), "7.2.4")));
    // A library reads the version only once, so the first client of a new proxy must get it too.
    let later = shop.proxy("");
    assert!(reports(&mut later.log_in(&shop.password()), "7.2.4"));
}

/// From version 8 on, rueidis asks CLUSTER SHARDS in place of CLUSTER SLOTS, and forgets the nodes that are not online.
#[test]
fn the_empty_replicas_of_a_new_store_are_online() {
    let shop = Hosts::unencrypted();
    let mut client = shop.client_at(1, 6380);
    await_that("three nodes are online", || {
        let shards = client.reply("CLUSTER SHARDS");
        let nodes = items(&items(&items(&shards)[0])[3]);
        nodes.iter().filter(|node| fields(node)["health"] == "online").count() == 3
    });
}
