//! Hosts that return with a cut log, or with the folder that `quorate init` once wrote.

use std::fs;
use std::process::{Command, Stdio};

use quorate_interop::{Process, await_that, binary, is_redis_installed};

use super::{Shop, three_hosts};

const HOSTS: [u8; 3] = [1, 2, 3];

fn lose_power(shop: &mut Shop) {
    for server in shop.servers.values_mut() {
        server.signal("-STOP");
    }
    shop.servers.clear();
}

fn write(shop: &Shop, key: &str) {
    await_that("the store takes a write", || shop.ask(1, 6379, &format!("set {key} 1")) == "OK");
}

fn start_and_require(shop: &mut Shop, key: &str) {
    for host in HOSTS {
        shop.start(host);
    }
    write(shop, "probe");
    let mut reply = String::new();
    await_that("the store answers", || {
        reply = shop.ask(1, 6379, &format!("exists {key}"));
        reply.parse::<u8>().is_ok()
    });
    assert_eq!(reply, "1", "{key}");
}

fn replace_folder(shop: &Shop, host: u8, source: &str) {
    fs::remove_dir_all(shop.path(&format!("host{host}"))).unwrap();
    shop.run("cp", &format!("-a {source} host{host}")).must();
}

#[test]
fn a_primary_with_a_cut_log_yields_to_its_replicas() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = three_hosts(70);
    let [primary, ..] = shop.roles();
    write(&shop, "earlier");
    write(&shop, "acknowledged");
    lose_power(&mut shop);
    for entry in fs::read_dir(shop.path(&format!("host{primary}/appendonlydir"))).unwrap() {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let place = bytes.windows(12).position(|word| word == b"acknowledged");
        if let Some(length) = place
            && path.extension().is_some_and(|end| end == "aof")
        {
            fs::write(&path, &bytes[..length]).unwrap();
        }
    }
    start_and_require(&mut shop, "acknowledged");
}

#[test]
fn emptied_hosts_found_no_second_store_and_admit_no_ended_password() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Shop::new(71);
    shop.init("--hosts #.1 #.2 #.3");
    shop.run("cp", "-a shop fresh").must();
    for host in HOSTS {
        shop.start(host);
    }
    shop.await_health("sync set of 3");
    let old_password = shop.password();
    let old_login = format!("auth {old_password}");
    shop.run(binary(), "password shop").must();
    shop.run(binary(), "password shop --end-old").must();
    await_that("the last host has saved the change", || {
        let text = fs::read_to_string(shop.path("host3/shared-settings.conf")).unwrap_or_default();
        let last_change = text.lines().rfind(|line| line.starts_with("user default"));
        last_change.is_some_and(|line| line.split("replaces").next().unwrap().matches('#').count() == 1)
    });
    lose_power(&mut shop);
    for host in [1, 2] {
        replace_folder(&shop, host, &format!("fresh/#.{host}"));
        shop.start(host);
    }
    let refusal = |shop: &Shop, host| {
        let reply = shop.ask(host, 6379, &old_login);
        assert!(!reply.lines().any(|line| line == "OK"), "{reply}");
        reply
    };
    await_that("the two have met", || refusal(&shop, 1).contains("2 of 3 expected nodes"));
    // Without a profile, they would found a cluster after 5 s.
    let met_at = std::time::Instant::now();
    await_that("the two have waited", || {
        refusal(&shop, 2).contains("no cluster yet") && met_at.elapsed().as_secs() >= 7
    });
    // The node's own port admits the password of its config file for now.
    let line = format!("--tls --insecure -h {}.1 -p 6380 subscribe early", shop.network);
    let mut subscriber = Process::start(
        Command::new("redis-cli").args(line.split(' ')).env("REDISCLI_AUTH", &old_password).stdout(Stdio::null()),
    );
    await_that("it has subscribed", || {
        shop.ask(1, 6380, &format!("-a {old_password} pubsub channels")).contains("early")
    });
    shop.start(3);
    subscriber.await_end();
    for host in [1, 2] {
        await_that("the host has the users", || refusal(&shop, host).contains("WRONGPASS"));
    }
}

/// The files of a host's append-only folder with this ending.
fn parts_of(shop: &Shop, host: u8, ending: &str) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(shop.path(&format!("host{host}/appendonlydir"))).unwrap();
    entries.map(|entry| entry.unwrap().path()).filter(|path| path.to_str().unwrap().ends_with(ending)).collect()
}

#[test]
fn a_changed_byte_or_an_emptied_base_harms_only_its_own_host() {
    let mut shop = three_hosts(72);
    let [primary, replica, _] = shop.roles();
    write(&shop, "acknowledged");
    lose_power(&mut shop);
    for log in parts_of(&shop, primary, ".incr.aof") {
        fs::write(&log, fs::read_to_string(&log).unwrap().replace("acknowledged", "acknowledgeD")).unwrap();
    }
    start_and_require(&mut shop, "acknowledged");

    shop.kill(replica);
    for base in parts_of(&shop, replica, ".base.rdb") {
        fs::write(base, "").unwrap();
    }
    shop.start(replica);
    assert_eq!(shop.servers.get_mut(&replica).unwrap().await_end(), Some(1));
}
