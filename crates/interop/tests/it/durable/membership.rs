//! Servers join, leave, move and return, and the shard goes on without SYNCSET FORCE.
//! That command either makes a primary lead, or is refused.

use std::net::SocketAddr;

use quorate_interop::{Talk, assert_begins, assert_contains, tool};

use super::*;

#[test]
fn replicas_change_shards_and_leave_the_cluster_while_their_primaries_go_on() {
    let mut nodes = cluster(2, 5, "");
    let first = &nodes[0];
    let second = &nodes[1];
    set(first, "b", "1");
    set(second, "a", "2");
    let term = sync_set(first, "term");

    nodes[4].order(&format!("CLUSTER REPLICATE {}", second.id()));
    await_members(second, 3);
    await_members(first, 2);

    // The last replica goes, and then a witness. Neither stays a voter.
    for removed in [2, 3] {
        let address = nodes[removed].address().to_string();
        let said = tool(&format!("cluster del-node {} {} --yes", nodes[0].address(), nodes[removed].id())).said();
        await_that(&format!("{address} no longer votes: {said}"), || !sync_set(&nodes[0], "voters").contains(&address));
        await_that("the removed node has left its shard", || sync_set(&nodes[removed], "shard").is_empty());
        nodes[removed].kill();
        set(&nodes[0], "b", "3");
    }
    assert_eq!(sync_set(&nodes[0], "term"), term, "the primary was deposed");
}

#[test]
fn a_cluster_elects_the_replica_that_has_more_data_after_a_crash_of_the_whole_shard() {
    let mut nodes = cluster(3, 4, "");
    for (saver, value) in [(0, "old"), (3, "new")] {
        set(&nodes[0], "b", value);
        await_members(&nodes[0], 2);
        nodes[saver].order("SAVE");
    }
    nodes.kill_together(&[3, 0]);
    nodes.start_all([0, 3]);
    await_members(&nodes[3], 2);
    await_value(&nodes[3], "b", "new");
}

#[test]
fn a_replica_follows_the_leader_of_another_shard_when_it_has_left_its_own() {
    let [old, replica] = shard("");
    let [new, _other] = shard("");
    set(&old, "order", "paid");
    replica.order(&new.replicaof());
    await_that("it names the reason", || replica.info("master_link_error").contains("another shard"));
    assert_eq!((keys(&replica), replica.try_ask("SYNCSET LEAVE")), (1, "OK".to_owned()));
    await_members(&new, 3);
    await_members(&old, 1);
}

#[test]
fn a_primary_that_has_all_data_after_its_restart_leads_again() {
    let [mut primary, _first, _second] = shard("appendonly yes");
    for (value, end) in [("clean", (|server| _ = server.shut_down()) as fn(&mut Server)), ("killed", Server::kill)] {
        set(&primary, "order", value);
        end(&mut primary);
        primary.restart();
        await_value(&primary, "order", value);
        await_members(&primary, 3);
    }
}

#[test]
fn all_servers_return_at_new_addresses() {
    let mut old = Hosts::of(shard::<3>("appendonly yes").into());
    set(&old[0], "order", "paid");
    old.kill_all();
    let start =
        |old: &Server, more: &str| durable(&format!("appendonly yes\ndir {}\n{more}", old.directory().display()));
    let primary = start(&old[0], "");
    let _replicas = [&old[1], &old[2]].map(|old| start(old, &primary.replicaof()));
    await_value(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn all_servers_return_with_the_roles_that_they_had_before_a_handover() {
    let mut servers = Hosts::of(shard::<3>("appendonly yes").into());
    set(&servers[0], "order", "paid");
    servers[0].order(&format!("FAILOVER TO 127.0.0.1 {}", servers[1].port()));
    await_members(&servers[1], 3);
    for index in [1, 0, 2] {
        servers[index].shut_down();
    }
    servers.start_all([1, 2, 0]);
    let leads = |server: &Server| server.info("sync_repl_members") == "3" && server.try_ask("GET order") == "paid";
    await_data("a server leads all", || servers.iter().any(leads));
}

#[test]
fn empty_replicas_follow_a_restored_primary_unless_one_has_data() {
    let [mut primary, mut first, mut second] = shard("");
    set(&primary, "order", "paid");
    primary.order("SAVE");
    set(&primary, "order", "shipped");
    await_members(&primary, 3);
    primary.kill();
    first.restart_without_snapshot();
    primary.restart_without("sync-set.conf");
    let refusal = primary.try_ask("GET order");
    assert!(refusal.starts_with("NOREPLICAS") && keys(&second) == 1, "{refusal}");
    second.restart_without_snapshot();
    await_value(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn two_servers_without_their_votes_found_no_shard_beside_the_third() {
    let [mut primary, mut first, second] = shard("");
    set(&primary, "order", "paid");
    primary.order("SAVE");
    set(&primary, "order", "shipped");
    await_members(&primary, 3);
    primary.kill();
    first.restart_without("sync-set.conf");
    primary.restart_without("sync-set.conf");
    first.await_link();
    await_that("the primary names the third server", || {
        let reply = primary.try_ask("GET order");
        assert_ne!(reply, "paid");
        reply.contains("belongs to another shard")
    });
    assert_eq!(keys(&second), 1);
}

#[test]
fn the_only_replica_returns_without_its_directory() {
    let [primary, mut replica] = shard("");
    set(&primary, "order", "paid");
    replica.restart_without("sync-set.conf");
    await_value(&replica, "order", "paid");
    set(&primary, "order", "shipped");
    await_members(&primary, 2);
}

#[test]
fn a_primary_that_syncs_its_disk_accepts_replicas_that_do_not() {
    let primary = durable(ALWAYS);
    let _replicas = ["", "appendonly yes"].map(|lines| durable(&format!("{lines}\n{}", primary.replicaof())));
    set(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn a_shard_shrinks_to_one_server() {
    let [mut primary, running, mut dead] = shard("appendonly yes");
    let retire = |server: &Server, voter: &Server| server.try_ask(&format!("SYNCSET RETIRE {}", voter.address()));
    assert!(retire(&running, &dead).starts_with("ERR Only the leader"));
    assert!(primary.try_ask("SYNCSET RETIRE nobody").starts_with("ERR No voter"));
    assert!(primary.try_ask("SYNCSET LEAVE").starts_with("ERR Only a replica"));
    assert_eq!(retire(&primary, &running), "OK");
    await_that("two voters are left", || voters(&dead) == 2);
    drop(running);
    set(&primary, "order", "new");
    dead.kill();
    assert_eq!(retire(&primary, &dead), "OK");
    set(&primary, "order", "paid");
    primary.restart();
    await_value(&primary, "order", "paid");
}

#[test]
fn servers_that_listen_on_one_address_each_find_each_other() {
    let at = |last: u8| SocketAddr::from(([127, 0, 0, last], free_port()));
    let start = |last: u8, lines: &str| Server::configured_at(at(last), Make::Ours, &format!("{DURABLE}\n{lines}"));
    let mut primary = start(2, "");
    let [first, second] = [3, 4].map(|last| start(last, &primary.replicaof()));
    await_members(&primary, 3);
    set(&primary, "order", "paid");
    await_that("the replica knows all", || is_complete(&first) && members(&first) == 3);
    primary.kill();
    first.order("REPLICAOF NO ONE");
    await_value(&second, "order", "paid");
    await_members(&first, 2);
}

#[test]
fn a_primary_without_masterauth_says_so() {
    let primary = durable("");
    let mut replica = durable("");
    replica.configure(&format!("requirepass secret\n{}", primary.replicaof()));
    replica.spawn();
    await_that("the error names the directive", || primary.try_ask("SET order paid").contains("Set masterauth"));
    primary.order("CONFIG SET masterauth secret");
    set(&primary, "order", "paid");
}

#[test]
fn a_server_that_has_followed_without_the_directive_claims_no_shard_later() {
    let [_primary, mut replica] = shard("");
    let before = sync_set(&replica, "shard");
    let plain = Server::configured(Make::Ours, "");
    reconfigure(&mut replica, &format!("sync-replication no\n{}", plain.replicaof()));
    await_that("it has left", || replica.read("sync-set.conf").contains(&format!("left {before}")));
    replica.shut_down();
    set(&plain, "order", "paid");
    replica.configure("sync-replication yes");
    replica.spawn();
    await_that("it takes the snapshot of its primary", || keys(&replica) == 1);
}

#[test]
fn a_primary_keeps_the_writes_that_it_took_alone_without_the_directive() {
    let mut servers = Hosts::of(shard::<3>(ALWAYS).into());
    set(&servers[0], "order", "open");
    servers.kill_all();
    servers[0].configure("sync-replication no");
    servers[0].spawn();
    set(&servers[0], "order", "paid");
    reconfigure(&mut servers[0], "sync-replication yes");
    servers[1].spawn();
    servers[2].spawn();
    for server in &servers {
        await_value(server, "order", "paid");
    }
}

#[test]
fn the_transaction_of_a_sentinel_promotes_a_server_that_has_no_replica_yet() {
    let plain = Server::configured(Make::Ours, "");
    let replica = durable(&plain.replicaof());
    replica.await_link();
    assert_eq!(replica.ask("MULTI; SLAVEOF NO ONE; CLIENT KILL TYPE pubsub; EXEC"), "OK; QUEUED; QUEUED; [OK 0]");
}

#[test]
fn clients_of_the_old_primary_are_served_after_a_handover_to_a_server_without_the_directive() {
    let [old, mut new, _voter] = shard("");
    reconfigure(&mut new, "sync-replication no");
    set(&old, "order", "open");
    await_members(&old, 2);
    await_value(&new, "order", "open");
    let mut client = old.connect();
    assert_eq!(client.ask("SADD paid 1"), "1");
    old.order(&format!("FAILOVER TO {} {}", new.address().ip(), new.port()));
    await_that("the old primary follows", || old.is_linked());

    // The new primary never reports this write as committed.
    set(&new, "receipt", "sent");
    await_that("the old primary has the write", || keys(&old) == 3);
    client.converse(&[("SADD paid 2", "1"), ("SSCAN paid 0", "[0 [1 2]]")]);
}

#[test]
fn a_replica_answers_reads_at_once_only_while_its_primary_lacks_the_directive() {
    let mut primary = Server::configured(Make::Ours, "appendonly yes");
    let replica = durable(&primary.replicaof());
    set(&primary, "order", "open");
    await_that("the replica has the write", || keys(&replica) == 1);
    assert_eq!(replica.ask("GET order"), "open");

    // A frozen replica stays in the sync set, so nothing is committed.
    reconfigure(&mut primary, &format!("{DURABLE}\nmin-sync-replicas 9"));
    let slow = durable(&primary.replicaof());
    await_members(&primary, 3);
    slow.signal("-STOP");
    let _writer = primary.begin("SET receipt sent");
    await_that("the replica has the write", || keys(&replica) == 2);
    assert!(replica.try_ask("GET receipt").starts_with("UNCOMMITTED"));
}

#[test]
fn a_replica_deposes_nobody_by_force_or_with_priority_0() {
    let [primary, replica] = shard("");
    assert_eq!(replica.ask("SYNCSET FORCE"), "ERR Only a primary can be forced to lead. Promote this replica first");
    set(&primary, "key", "1");

    replica.order("CONFIG SET replica-priority 0");
    assert_contains(&replica.ask("REPLICAOF NO ONE"), &["replica-priority 0"]);
    set(&primary, "key", "old");
    replica.order("CONFIG SET replica-priority 1; REPLICAOF NO ONE");
    set(&replica, "key", "new");
}

#[test]
fn a_server_that_loads_refuses_to_be_forced() {
    let mut server = Server::configured(Make::Ours, "enable-debug-command yes");
    server.order("DEBUG POPULATE 10000; SAVE");
    server.configure(&format!("{DURABLE}\nkey-load-delay 10000"));
    server.spawn();
    server.await_info("loading", "1");
    assert_begins(&server.try_ask("SYNCSET FORCE"), "LOADING");
}

#[test]
fn syncset_force_holds_as_the_first_request_to_a_new_server() {
    let mut server = durable("");
    server.kill();
    std::fs::remove_file(server.directory().join("log")).unwrap();
    // The start looks through the directory before it takes its role.
    for number in 0..30_000 {
        std::fs::hard_link(server.file(), server.directory().join(number.to_string())).unwrap();
    }
    server.spawn();
    await_that("the server answers", || server.try_ask("SYNCSET FORCE") == "OK");
    server.await_log("Ready to accept");
    await_data("the server takes writes", || server.try_ask("SET key 1") == "OK" && is_complete(&server));
}
