//! Hosts that return with a cut log, or with the directory that `quorate init` once wrote.

use std::fs;

use quorate_interop::{Hosts, Process, Server, await_result, await_that};

use super::operator::{await_text, parts_of, run, shell, written_for_cli};

const HOSTS: [usize; 3] = [1, 2, 3];

fn write(shop: &Hosts, key: &str) {
    shop.await_write(1, &format!("set {key} 1"));
}

/// Writes a key, and lets `damage` change files after a power failure. The store must return with the key.
fn require_key_despite(shop: &mut Hosts, key: &str, damage: impl FnOnce(&Hosts)) {
    write(shop, key);
    shop.kill_all();
    damage(shop);
    shop.start_all(HOSTS);
    write(shop, "probe");
    let exists = || shop.ask(1, 6379, &format!("exists {key}"));
    let reply = await_result("the store answers", exists, |reply| reply.parse::<u8>().is_ok());
    assert_eq!(reply, "1", "{key}");
}

#[test]
fn a_primary_with_a_cut_log_yields_to_its_replicas() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, ..] = shop.roles();
    write(&shop, "earlier");
    require_key_despite(&mut shop, "acknowledged", |shop| cut_last_write(shop, primary));
}

#[test]
fn a_recovery_prefers_the_whole_replica_to_a_primary_with_a_cut_log() {
    let mut shop = Hosts::empty().found(5, "");
    shop.await_health("sync set of 5");
    let primary = shop.primary();
    let replica = if primary == 1 { 2 } else { 1 };
    write(&shop, "acknowledged");
    // A slow replica may have left the sync set.
    await_that("the replica has the write", || {
        let logs = parts_of(&shop, replica, ".aof");
        shop.ask(1, 6379, "set acknowledged 1") == "OK"
            && logs.iter().any(|log| fs::read(log).unwrap_or_default().windows(12).any(|word| word == b"acknowledged"))
    });
    shop.kill_all();
    cut_last_write(&shop, primary);
    shop.start_all([primary, replica]);
    for host in [primary, replica] {
        await_that("three hosts are missed", || shop.ask(host, 6380, "cluster nodes").matches("fail").count() >= 3);
    }
    shop.must(&format!("cluster recover host{replica} --yes"));
    write(&shop, "probe");
    assert_eq!(shop.ask(1, 6379, "exists acknowledged"), "1");
}

#[test]
fn hosts_that_return_after_a_recovery_do_not_replace_the_recovered_one() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, survivor] = shop.roles();
    let lost = [primary, replica];
    write(&shop, "before");
    shop.kill(survivor);
    shop.await_write(primary, "set missed 1");
    shop.kill_together(&[replica, primary]);
    shop.start(survivor);
    recover_and_start(&mut shop, survivor, lost);
    for host in lost {
        await_that("it is refused", || shop.ask(host, 6380, "info replication").contains("data of another shard"));
    }
    shop.kill(survivor);
    await_that("the survivor has failed", || shop.ask(primary, 6380, "cluster nodes").contains("master,fail "));
    shop.start(survivor);
    await_that("it leads again", || shop.ask(survivor, 6380, "info replication").contains("sync_repl_members:1"));
    for host in lost {
        assert!(shop.ask(host, 6380, "role").starts_with("slave"));
        assert_eq!(shop.ask(host, 6380, "syncset leave"), "OK");
    }
    write(&shop, "probe");
    assert_eq!(shop.ask(1, 6379, "exists acknowledged"), "1");
}

#[test]
fn hosts_that_return_after_a_recovery_join_by_themselves_if_that_loses_nothing() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, survivor] = shop.roles();
    write(&shop, "before");
    shop.kill_together(&[replica, primary]);
    recover_and_start(&mut shop, survivor, [primary, replica]);
    await_that("all are members", || shop.ask(survivor, 6380, "info replication").contains("sync_repl_members:3"));
    shop.start(survivor);
    write(&shop, "probe");
    assert_eq!(shop.ask(1, 6379, "exists acknowledged"), "1");
}

fn recover_and_start(shop: &mut Hosts, survivor: usize, lost: [usize; 2]) {
    await_that("both are missed", || shop.ask(survivor, 6380, "cluster nodes").matches("fail").count() >= 2);
    shop.must(&format!("cluster recover host{survivor} --yes"));
    assert_eq!(shop.ask(survivor, 6379, "set acknowledged 1"), "OK");
    shop.start_all(lost);
}

fn cut_last_write(shop: &Hosts, primary: usize) {
    for path in parts_of(shop, primary, ".aof") {
        let bytes = fs::read(&path).unwrap();
        if let Some(length) = bytes.windows(12).position(|word| word == b"acknowledged") {
            fs::write(&path, &bytes[..length]).unwrap();
        }
    }
}

#[test]
fn emptied_hosts_found_no_second_store_and_admit_no_ended_password() {
    let Some(mut shop) = written_for_cli("") else { return };
    shop.run("cp", "-a shop fresh").must();
    shop.start_all(HOSTS);
    shop.await_health("sync set of 3");
    let old_password = shop.password();
    let old_login = format!("auth {old_password}");
    shop.must("password shop");
    shop.must("password shop --end-old");
    await_that("the last host has saved the change", || {
        let text = fs::read_to_string(shop.path("host3/shared-settings.conf")).unwrap_or_default();
        let last_change = text.lines().rfind(|line| line.starts_with("user default"));
        last_change.is_some_and(|line| line.split("replaces").next().unwrap().matches('#').count() == 1)
    });
    shop.kill_all();
    for host in [1, 2] {
        run(&shop, &format!("rm -r host{host} && cp -a fresh/#.{host} host{host}")).must();
        shop.start(host);
    }
    let refusal = |shop: &Hosts, host| {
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
    let client = format!("exec redis-cli --tls --insecure -h #.1 -p 6380 -a {old_password} subscribe early >/dev/null");
    let mut subscriber = Process::start(&mut shell(&shop, &client));
    await_text(&shop, 1, 6380, &format!("-a {old_password} pubsub channels"), "early");
    shop.start(3);
    subscriber.await_end();
    for host in [1, 2] {
        await_that("the host has the users", || refusal(&shop, host).contains("WRONGPASS"));
    }
}

#[test]
fn a_changed_byte_or_an_emptied_base_harms_only_its_own_host() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, _] = shop.roles();
    require_key_despite(&mut shop, "acknowledged", |shop| {
        for log in parts_of(shop, primary, ".incr.aof") {
            fs::write(&log, fs::read_to_string(&log).unwrap().replace("acknowledged", "acknowledgeD")).unwrap();
        }
    });

    shop.kill(replica);
    for base in parts_of(&shop, replica, ".base.rdb") {
        fs::write(base, "").unwrap();
    }
    shop.start(replica);
    assert_eq!(shop[replica].await_exit_code(), Some(1));
}

#[test]
fn a_longer_log_that_was_written_elsewhere_harms_only_its_own_host() {
    let Some(mut shop) = Hosts::store("") else { return };
    for (round, (is_primary, is_related)) in [(false, true), (true, true), (false, false)].into_iter().enumerate() {
        await_that("all hosts are in sync", || shop.status().out.contains("sync set of 3"));

        // A replica with another dataset serves nobody, and our client is at host 1.
        let host = HOSTS.into_iter().rfind(|host| shop.leads(*host) == is_primary).unwrap();
        write(&shop, "earlier");

        let mut drill = Server::start(&["--appendonly", "yes", "--appendfsync", "always"]);
        let files = drill.directory().join("appendonlydir");
        if is_related {
            drill.kill();
            let line = format!("-r host{host}/appendonlydir/. {}", files.display());
            await_that("no file is removed during the copy", || shop.run("cp", &line).is_ok());
            drill.restart();
        }
        // Only a server with a replica counts offsets from its start.
        let replica = drill.replica("");
        replica.await_link();
        drill.order(&format!("SET test {}", "x".repeat(50_000)));
        drill.kill();

        require_key_despite(&mut shop, &format!("acknowledged{round}"), |shop| {
            shop.run("cp", &format!("-r {}/. host{host}/appendonlydir", files.display())).must();
        });
    }
}
