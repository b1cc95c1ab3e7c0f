//! Follows docs/standby.md on two sites from `quorate init`. The application changes only its address.

use quorate_interop::{Process, await_data, await_that, binary, is_redis_installed, quorate};

use super::Shop;

fn start_link(shop: &Shop, site: &str, host: u8) -> Process {
    let line = format!("link serve {site}/link --listen {}.{host}:7400", shop.network);
    Process::start(quorate(&line).current_dir(shop.place.path()))
}

#[track_caller]
fn await_readiness(shop: &Shop) {
    for site in ["shop", "west"] {
        await_that("the link is ready", || {
            shop.run(binary(), &format!("link status {site}/link --json")).json()["ready"] == true
        });
    }
}

#[test]
fn two_sites_lose_the_hosts_of_their_links_switch_switch_back_and_survive_a_power_failure_and_the_loss_of_one() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Shop::new();
    shop.init("--hosts #.1 #.2 #.3");
    shop.run(binary(), "init west --hosts #.4 #.5 #.6 --standby-of shop").must();
    for host in 4..=6 {
        std::fs::rename(shop.path(&format!("west/#.{host}")), shop.path(&format!("host{host}"))).unwrap();
    }
    for host in 1..=6 {
        shop.start(host);
    }
    let write = |shop: &Shop, host, key: &str| {
        await_that("the site takes a write", || shop.ask(host, 6379, &format!("set {key} 1")) == "OK");
    };
    write(&shop, 1, "first");
    await_that("the second site is up", || shop.ask(4, 6379, "del none") == "0");
    let first_links = [start_link(&shop, "shop", 1), start_link(&shop, "west", 4)];
    await_readiness(&shop);
    for site in ["shop", "west"] {
        await_that("the site can lose a host", || {
            shop.run(binary(), &format!("status {site}")).said().contains("sync set of 3")
        });
    }

    drop(first_links);
    for (site, host) in [("shop", 1), ("west", 4)] {
        shop.servers.remove(&host);
        std::fs::remove_dir_all(shop.path(&format!("host{host}"))).unwrap();
        std::fs::remove_dir_all(shop.path(&format!("{site}/link/data"))).unwrap();
    }
    write(&shop, 2, "unlinked");
    await_that("the standby has a primary", || shop.ask(5, 6379, "del none").starts_with("READONLY"));
    let east_link = start_link(&shop, "shop", 2);
    let _west_link = start_link(&shop, "west", 6);
    for (site, new, old) in [("west", 5, 2), ("shop", 2, 5)] {
        await_readiness(&shop);
        let switch = format!("link switch --to {site}/link");
        await_that("the switch succeeds", || shop.run(binary(), &switch).is_ok());
        await_that("it is done already", || shop.run(binary(), &switch).said().contains("already"));
        write(&shop, new, site);
        assert_ne!(shop.ask(old, 6379, "set stray 1"), "OK");
    }

    shop.servers.retain(|host, _| *host > 3);
    for host in 2..=3 {
        shop.start(host);
    }
    write(&shop, 2, "restarted");
    await_data("the standby goes on without an operator", || shop.ask(5, 6379, "get restarted") == "1");

    drop(east_link);
    shop.servers.retain(|host, _| *host > 3);
    shop.run(binary(), "link promote west/link --yes").must();
    write(&shop, 5, "promoted");
    for host in 2..=3 {
        shop.start(host);
    }
    await_that("the old servers are fenced", || shop.ask(2, 6379, "del none").starts_with("READONLY"));
    let _east_link = start_link(&shop, "shop", 3);
    await_that("the old site rejoins", || shop.run(binary(), "link rejoin shop/link").is_ok());
    await_readiness(&shop);
    assert!(shop.run(binary(), "link verify shop/link").must().contains("No differences: 6 keys"));
}
