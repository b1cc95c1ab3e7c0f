//! Servers join, leave, move and return, and the shard goes on without SYNCSET FORCE.

use std::net::SocketAddr;

use quorate_interop::{await_that, free_port};

use super::*;

#[test]
fn replicas_change_shards_and_leave_the_cluster_while_their_primaries_go_on() {
    let mut nodes = cluster([2, 1], "");
    let (first, second) = (&nodes[0], &nodes[1]);
    set(first, "b", "1");
    set(second, "a", "2");
    let term = sync_set(first, "term");

    assert_eq!(ask(&nodes[3], &format!("CLUSTER REPLICATE {}", ask(second, "CLUSTER MYID"))), "OK");
    await_members(second, 3);
    await_members(first, 2);

    // The last replica goes, and then a witness. Neither stays a voter.
    for removed in [2, 4] {
        let (address, seed) = (nodes[removed].address().to_string(), nodes[0].address().to_string());
        let said = tool(&["cluster", "del-node", &seed, &ask(&nodes[removed], "CLUSTER MYID"), "--yes"]);
        await_that(&format!("{address} no longer votes: {said}"), || !sync_set(&nodes[0], "voters").contains(&address));
        await_that("the removed node has left its shard", || sync_set(&nodes[removed], "shard").is_empty());
        nodes[removed].kill();
        set(&nodes[0], "b", "3");
    }
    assert_eq!(sync_set(&nodes[0], "term"), term, "the primary was deposed");
}

#[test]
fn a_cluster_elects_the_replica_that_has_more_data_after_a_crash_of_the_whole_shard() {
    let mut nodes = cluster([1, 0, 0], "");
    for (saver, value) in [(0, "old"), (3, "new")] {
        set(&nodes[0], "b", value);
        await_members(&nodes[0], 2);
        assert_eq!(ask(&nodes[saver], "SAVE"), "OK");
    }
    nodes[3].signal("-STOP");
    [0, 3].into_iter().for_each(|index| nodes[index].kill());
    [0, 3].into_iter().for_each(|index| nodes[index].restart());
    await_members(&nodes[3], 2);
    await_value(&nodes[3], "b", "new");
}

#[test]
fn a_replica_follows_the_leader_of_another_shard_when_it_has_left_its_own() {
    let [old, replica] = shard("");
    let [new, _other] = shard("");
    set(&old, "order", "paid");
    assert_eq!(ask(&replica, &following(&new)), "OK");
    await_that("it names the reason", || replica.info("master_link_error").contains("another shard"));
    assert_eq!((keys(&replica), ask(&replica, "SYNCSET LEAVE")), (1, "OK".to_owned()));
    await_members(&new, 3);
    await_members(&old, 1);
}

#[test]
fn a_primary_that_has_all_data_after_its_restart_leads_again() {
    let [mut primary, _first, _second] = shard("appendonly yes");
    for (value, end) in [("clean", shut_down as fn(&mut Server)), ("killed", Server::kill)] {
        set(&primary, "order", value);
        end(&mut primary);
        primary.restart();
        await_value(&primary, "order", value);
        await_members(&primary, 3);
    }
}

#[test]
fn all_servers_return_at_new_addresses() {
    let mut old: [Server; 3] = shard("appendonly yes");
    set(&old[0], "order", "paid");
    old.iter_mut().for_each(Server::kill);
    let start = |old: &Server, more: &str| durable(&format!("appendonly yes\ndir {}\n{more}", folder(old).display()));
    let primary = start(&old[0], "");
    let _replicas = [&old[1], &old[2]].map(|old| start(old, &following(&primary)));
    await_value(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn all_servers_return_with_the_roles_that_they_had_before_a_handover() {
    let mut servers: [Server; 3] = shard("appendonly yes");
    set(&servers[0], "order", "paid");
    assert_eq!(ask(&servers[0], &format!("FAILOVER TO 127.0.0.1 {}", servers[1].port())), "OK");
    await_members(&servers[1], 3);
    [1, 0, 2].into_iter().for_each(|index| shut_down(&mut servers[index]));
    [1, 2, 0].into_iter().for_each(|index| servers[index].restart());
    let leads = |server: &Server| server.info("sync_repl_members") == "3" && ask(server, "GET order") == "paid";
    await_that("a server leads all", || servers.iter().any(leads));
}

#[test]
fn empty_replicas_follow_a_restored_primary_unless_one_has_data() {
    let [mut primary, mut first, mut second] = shard("");
    set(&primary, "order", "paid");
    assert_eq!(ask(&primary, "SAVE"), "OK");
    set(&primary, "order", "shipped");
    await_members(&primary, 3);
    let empty = |replica: &mut Server| {
        replica.kill();
        let _ = std::fs::remove_file(folder(replica).join("dump.rdb"));
        replica.restart();
    };
    primary.kill();
    std::fs::remove_file(folder(&primary).join("sync-set.conf")).unwrap();
    empty(&mut first);
    primary.restart();
    let refusal = ask(&primary, "GET order");
    assert!(refusal.starts_with("NOREPLICAS") && keys(&second) == 1, "{refusal}");
    empty(&mut second);
    await_value(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn the_only_replica_returns_without_its_folder() {
    let [primary, mut replica] = shard("");
    set(&primary, "order", "paid");
    replica.kill();
    std::fs::remove_file(folder(&replica).join("sync-set.conf")).unwrap();
    replica.restart();
    await_value(&replica, "order", "paid");
    set(&primary, "order", "shipped");
    await_members(&primary, 2);
}

#[test]
fn a_primary_that_syncs_its_disk_accepts_replicas_that_do_not() {
    let primary = durable(ALWAYS);
    let _replicas = ["", "appendonly yes"].map(|lines| durable(&format!("{lines}\n{}", following(&primary))));
    set(&primary, "order", "paid");
    await_members(&primary, 3);
}

#[test]
fn a_shard_shrinks_to_one_server() {
    let [mut primary, running, mut dead] = shard("appendonly yes");
    let retire = |server: &Server, voter: &Server| ask(server, &format!("SYNCSET RETIRE {}", voter.address()));
    assert!(retire(&running, &dead).starts_with("ERR Only the leader"));
    assert!(ask(&primary, "SYNCSET RETIRE nobody").starts_with("ERR No voter"));
    assert!(ask(&primary, "SYNCSET LEAVE").starts_with("ERR Only a replica"));
    assert_eq!(retire(&primary, &running), "OK");
    await_that("two voters are left", || voters(&dead) == 2);
    drop(running);
    set(&primary, "order", "new");
    dead.kill();
    assert_eq!(retire(&primary, &dead), "OK");
    set(&primary, "order", "paid");
    primary.kill();
    primary.restart();
    await_value(&primary, "order", "paid");
}

#[test]
fn servers_that_listen_on_one_address_each_find_each_other() {
    let start = |last: u8, lines: &str| {
        Server::configured_at(
            SocketAddr::from(([127, 0, 0, last], free_port())),
            Make::Ours,
            &format!("{DURABLE}\n{lines}"),
        )
    };
    let mut primary = start(2, "");
    let [first, second] = [3, 4].map(|last| start(last, &following(&primary)));
    await_members(&primary, 3);
    set(&primary, "order", "paid");
    await_that("the replica knows all", || is_complete(&first) && sync_set(&first, "sync-set").split(' ').count() == 3);
    primary.kill();
    assert_eq!(ask(&first, "REPLICAOF NO ONE"), "OK");
    await_value(&second, "order", "paid");
    await_members(&first, 2);
}

#[test]
fn a_primary_without_masterauth_says_so() {
    let primary = durable("");
    let mut replica = durable("");
    replica.kill();
    configure(&replica, &format!("requirepass secret\n{}", following(&primary)));
    replica.spawn();
    await_that("the error names the directive", || ask(&primary, "SET order paid").contains("Set masterauth"));
    assert_eq!(ask(&primary, "CONFIG SET masterauth secret"), "OK");
    set(&primary, "order", "paid");
}

#[test]
fn a_server_that_has_followed_without_the_directive_claims_no_shard_later() {
    let [_primary, mut replica] = shard("");
    let (file, before) = (folder(&replica).join("sync-set.conf"), sync_set(&replica, "shard"));
    shut_down(&mut replica);
    let plain = Server::configured(Make::Ours, "repl-diskless-sync-delay 0");
    configure(&replica, &format!("sync-replication no\n{}", following(&plain)));
    replica.spawn();
    await_that("it has left", || std::fs::read_to_string(&file).unwrap().contains(&format!("left {before}")));
    shut_down(&mut replica);
    set(&plain, "order", "paid");
    configure(&replica, "sync-replication yes");
    replica.spawn();
    await_that("it takes the snapshot of its primary", || keys(&replica) == 1);
}

#[test]
fn the_transaction_of_a_sentinel_promotes_a_server_that_has_no_replica_yet() {
    let plain = Server::configured(Make::Ours, "repl-diskless-sync-delay 0");
    let replica = durable(&following(&plain));
    replica.await_link();
    let mut sentinel = replica.connect();
    let lines = ["MULTI", "SLAVEOF NO ONE", "CLIENT KILL TYPE pubsub", "EXEC"];
    let replies = lines.map(|line| text(&sentinel.call(&line.split(' ').collect::<Vec<_>>()).unwrap()));
    assert_eq!(replies, ["OK", "QUEUED", "QUEUED", "OK 0"]);
}

#[test]
fn clients_of_the_old_primary_are_served_after_a_handover_to_a_server_without_the_directive() {
    let [old, mut new, _voter] = shard("");
    shut_down(&mut new);
    configure(&new, "sync-replication no");
    new.spawn();
    set(&old, "order", "open");
    await_members(&old, 2);
    await_value(&new, "order", "open");
    let mut client = old.connect();
    let mut say = |line: &str| text(&client.call(&line.split(' ').collect::<Vec<_>>()).unwrap());
    assert_eq!(say("SADD paid 1"), "1");
    assert_eq!(ask(&old, &format!("FAILOVER TO {} {}", new.address().ip(), new.port())), "OK");
    await_that("the old primary follows", || old.is_linked());

    // The new primary never reports this write as committed.
    set(&new, "receipt", "sent");
    await_that("the old primary has the write", || keys(&old) == 3);
    assert_eq!(say("SADD paid 2"), "1");
    assert_eq!(say("SSCAN paid 0"), "0 1 2");
}

#[test]
fn a_replica_answers_reads_at_once_only_while_its_primary_lacks_the_directive() {
    let mut primary = Server::configured(Make::Ours, "repl-diskless-sync-delay 0\nappendonly yes");
    let replica = durable(&following(&primary));
    set(&primary, "order", "open");
    await_that("the replica has the write", || keys(&replica) == 1);
    assert_eq!(ask(&replica, "GET order"), "open");

    shut_down(&mut primary);
    // A frozen replica stays in the sync set, so nothing is committed.
    configure(&primary, &format!("{DURABLE}\nmin-sync-replicas 9"));
    primary.spawn();
    let slow = durable(&following(&primary));
    await_members(&primary, 3);
    let mut writer = primary.connect();
    slow.signal("-STOP");
    writer.push(&["SET", "receipt", "sent"]);
    writer.flush().unwrap();
    await_that("the replica has the write", || keys(&replica) == 2);
    assert!(ask(&replica, "GET receipt").starts_with("UNCOMMITTED"));
}
