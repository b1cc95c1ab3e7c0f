//! A volume that is rolled back, and an address that passes to another shard, without Sentinels or a cluster.

use std::fs;

use quorate_interop::{Hosts, Make, Server, await_data, await_that, free_port, localhost, try_ask};

use super::*;

/// Reads the files in these directories of a server. The result writes them back.
fn keep_files(server: &Server, directories: &[&str]) -> impl FnOnce() + use<> {
    let entries = directories.iter().flat_map(|name| fs::read_dir(server.directory().join(name)).unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let files = Vec::from_iter(paths.filter_map(|path| Some((fs::read(&path).ok()?, path))));
    || {
        for (bytes, path) in files {
            fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn a_replica_takes_over_by_itself_from_a_primary_whose_log_is_rolled_back() {
    let mut servers = Hosts::of(shard::<3>(ALWAYS).into());
    set(&servers[0], "order", "open");
    let roll_back = keep_files(&servers[0], &["appendonlydir"]);
    set(&servers[0], "order", "paid");
    servers.kill_all();
    roll_back();
    servers.start_all([2, 1, 0]);
    await_that("a server takes a write", || servers.iter().any(|server| server.try_ask("SET probe 1") == "OK"));
    for server in &servers {
        await_value(server, "order", "paid");
    }
}

#[test]
fn a_primary_with_its_disk_from_before_the_replicas_yields_when_they_return() {
    let mut primary = durable(ALWAYS);
    await_that("it leads alone", || primary.try_ask("SYNCSET FORCE") == "OK");
    set(&primary, "order", "open");
    primary.kill();
    let roll_back = keep_files(&primary, &[".", "appendonlydir"]);
    primary.restart();
    let mut replicas = Hosts::of(add_members(&primary, 2, ALWAYS));
    set(&primary, "order", "paid");
    replicas.kill_all();
    primary.kill();
    roll_back();
    primary.restart();
    set(&primary, "order", "stray");
    replicas.start_all(0..2);
    await_that("a replica leads", || replicas.iter().any(|replica| replica.try_ask("SET probe 1") == "OK"));
    await_value(&primary, "order", "paid");
    assert_eq!(primary.figure("set_aside_tails") + primary.figure("set_aside_snapshots"), 1);
}

#[test]
fn a_gateway_forwards_nothing_to_another_shard_at_the_address_of_its_primary() {
    let plain = free_port();
    let mut primary = durable("");
    let gateway = add_members(&primary, 1, &format!("plain-port {plain}\nplain-wait-limit 300")).remove(0);
    await_that("it forwards", || try_ask(localhost(plain), "SET owner first") == "OK");
    gateway.signal("-STOP");
    primary.kill();
    let stranger = Server::configured_at(primary.address(), Make::Ours, DURABLE);
    let _its_replica = stranger.replica(DURABLE);
    set(&stranger, "owner", "second");
    gateway.signal("-CONT");
    assert_ne!(try_ask(localhost(plain), "SET owner early"), "OK");
    await_that("it refuses the stranger", || gateway.info("master_link_error").contains("another shard"));
    assert_ne!(try_ask(localhost(plain), "SET owner late"), "OK");
    await_value(&stranger, "owner", "second");
}

#[test]
fn a_log_keeps_its_term_beside_the_votes_of_a_later_one() {
    let [mut primary, mut replica] = shard(ALWAYS);
    set(&primary, "key", "1");
    let roll_back = keep_files(&primary, &["appendonlydir"]);
    primary.restart();
    set(&primary, "key", "2");
    await_that("the replica has the new term", || replica.figure("sync_repl_log_term") > 1);
    replica.kill();
    primary.kill();
    roll_back();
    primary.spawn();
    primary.await_info("sync_repl_log_term", "1");
}

#[test]
fn a_disk_from_before_the_replicas_joined_does_not_overrule_them() {
    let mut primary = durable(ALWAYS);
    primary.order("SYNCSET FORCE");
    set(&primary, "order", "new");
    let roll_back = keep_files(&primary, &[".", "appendonlydir"]);
    let replicas = add_members(&primary, 2, ALWAYS);
    // The primary counts a member before it has told the others. Until then, the replicas alone are no majority.
    await_that("the replicas know all voters", || replicas.iter().all(|replica| voters(replica) == 3));
    set(&primary, "order", "paid");
    primary.kill();
    roll_back();
    await_that("the replicas pause between their attempts", || {
        replicas.iter().all(|replica| replica.info("master_link_down_since_seconds").parse().unwrap_or(0) >= 4)
    });
    primary.restart();
    await_data("a primary has the acknowledged write", || {
        replicas.iter().any(|server| server.is_primary() && server.try_ask("GET order") == "paid")
    });
}
