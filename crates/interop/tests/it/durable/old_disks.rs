//! A volume that is rolled back, and an address that passes to another shard, without Sentinels or a cluster.

use std::fs;

use quorate_interop::{Make, Server, await_that, free_port, localhost, try_ask};

use super::{ALWAYS, DURABLE, await_members, await_value, durable, is_complete, set, shard};

#[test]
fn a_replica_takes_over_by_itself_from_a_primary_whose_log_is_rolled_back() {
    let mut servers = shard::<3>(ALWAYS);
    set(&servers[0], "order", "open");
    let entries = fs::read_dir(servers[0].directory().join("appendonlydir")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let old_files = Vec::from_iter(paths.map(|path| (fs::read(&path).unwrap(), path)));
    set(&servers[0], "order", "paid");
    for server in &mut servers {
        server.kill();
    }
    for (bytes, path) in old_files {
        fs::write(path, bytes).unwrap();
    }
    for server in servers.iter_mut().rev() {
        server.restart();
    }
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
    let directories = [primary.directory().to_owned(), primary.directory().join("appendonlydir")];
    let paths = directories.iter().flat_map(|it| fs::read_dir(it).unwrap()).map(|entry| entry.unwrap().path());
    let old_files = Vec::from_iter(paths.filter_map(|path| Some((fs::read(&path).ok()?, path))));
    primary.restart();
    let mut replicas = [(); 2].map(|()| primary.replica(&format!("{DURABLE}\n{ALWAYS}")));
    await_members(&primary, 3);
    await_that("the replicas are complete", || replicas.iter().all(is_complete));
    set(&primary, "order", "paid");
    for server in replicas.iter_mut().chain([&mut primary]) {
        server.kill();
    }
    for (bytes, path) in old_files {
        fs::write(path, bytes).unwrap();
    }
    primary.restart();
    set(&primary, "order", "stray");
    for replica in &mut replicas {
        replica.restart();
    }
    await_that("a replica leads", || replicas.iter().any(|replica| replica.try_ask("SET probe 1") == "OK"));
    await_value(&primary, "order", "paid");
    assert_eq!(primary.figure("set_aside_tails") + primary.figure("set_aside_snapshots"), 1);
}

#[test]
fn a_gateway_forwards_nothing_to_another_shard_at_the_address_of_its_primary() {
    let plain = free_port();
    let mut primary = durable("");
    let gateway = primary.replica(&format!("{DURABLE}\nplain-port {plain}\nplain-wait-limit 300"));
    await_members(&primary, 2);
    await_that("the replica is complete", || is_complete(&gateway));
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
