//! Follows docs/standby.md on two sites from `quorate init`. The application changes only its address.

use quorate_interop::{Hosts, Process, await_that, is_redis_installed, quorate};

fn start_link(shop: &Hosts, site: &str, host: usize) -> Process {
    let line = format!("link serve {site}/link --listen {}.{host}:7400", shop.network);
    Process::start(quorate(&line).current_dir(shop.place.path()))
}

#[track_caller]
fn await_readiness(shop: &Hosts) {
    for site in ["shop", "west"] {
        await_that("the link is ready", || {
            shop.tool(&format!("link status {site}/link --json")).json()["ready"] == true
        });
    }
}

#[test]
fn two_sites_lose_the_hosts_of_their_links_switch_switch_back_and_survive_a_power_failure_and_the_loss_of_one() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts #.1 #.2 #.3");
    shop.tool("init west --hosts #.4 #.5 #.6 --standby-of shop").must();

    shop.start_all(1..=6);
    shop.await_write(1, "set first 1");
    await_that("the second site is up", || shop.ask(4, 6379, "del none") == "0");
    let first_links = [start_link(&shop, "shop", 1), start_link(&shop, "west", 4)];
    await_readiness(&shop);
    for site in ["shop", "west"] {
        await_that("the site can lose a host", || {
            shop.tool(&format!("status {site}")).said().contains("sync set of 3")
        });
    }

    drop(first_links);
    for (site, host) in [("shop", 1), ("west", 4)] {
        shop.kill(host);
        std::fs::remove_dir_all(shop.path(&format!("host{host}"))).unwrap();
        std::fs::remove_dir_all(shop.path(&format!("{site}/link/data"))).unwrap();
    }
    shop.await_write(2, "set unlinked 1");
    await_that("the standby has a primary", || shop.ask(5, 6379, "del none").starts_with("READONLY"));
    let east_link = start_link(&shop, "shop", 2);
    let _west_link = start_link(&shop, "west", 6);
    for (site, new, old) in [("west", 5, 2), ("shop", 2, 5)] {
        await_readiness(&shop);
        let switch = format!("link switch --to {site}/link");
        await_that("the switch succeeds", || shop.tool(&switch).is_ok());
        await_that("it is done already", || shop.tool(&switch).said().contains("already"));
        shop.await_write(new, &format!("set {site} 1"));
        assert_ne!(shop.ask(old, 6379, "set stray 1"), "OK");
    }

    shop.kill_together(&[2, 3]);
    shop.start_all(2..=3);
    shop.await_write(2, "set restarted 1");
    shop.await_reply(5, "get restarted", "1");

    drop(east_link);
    shop.kill_together(&[2, 3]);
    shop.tool("link promote west/link --yes").must();
    shop.await_write(5, "set promoted 1");
    shop.start_all(2..=3);
    await_that("the old servers are fenced", || shop.ask(2, 6379, "del none").starts_with("READONLY"));
    let _east_link = start_link(&shop, "shop", 3);
    await_that("the old site rejoins", || shop.tool("link rejoin shop/link").is_ok());
    await_readiness(&shop);
    assert!(shop.tool("link verify shop/link").must().contains("No differences: 6 keys"));
}
