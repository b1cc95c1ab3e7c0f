//! Tests `sync-replication` with two data servers and a voter without data: a Sentinel, or a server that
//! `sync-witnesses` names.

use std::time::{Duration, Instant};

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::sentinels::QUICK;
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{
    Hosts, Server, Talk, assert_begins, assert_contains, await_data, await_that, fake, free_port, side_by_side, tool,
};

use super::{is_complete, members, set, voters};

const SYNC: &str = "sync-replication yes";

/// Waits until both servers have all data, and a third voter has joined them.
fn await_witness(primary: &Server, replica: &Server) {
    await_that("two servers and a witness vote", || (members(primary), voters(primary)) == (2, 3));
    await_data("the replica has everything", || is_complete(replica));
}

/// A primary and a replica under one Sentinel, which votes.
fn watched(server_lines: &str, lines: &str) -> Hosts {
    let hosts = Hosts::watched_with(&[Ours; 2], &format!("{SYNC}\n{server_lines}"), &[Ours], lines).unwrap();
    await_witness(&hosts[0], &hosts[1]);
    hosts
}

/// A primary, a replica, and a server without `sync-replication` that votes for them.
fn trio() -> [Server; 3] {
    let witness = Server::configured(Ours, "");
    let [primary, replica] = Server::configured_pair(&format!("{SYNC}\nsync-witnesses {}", witness.address()));
    await_witness(&primary, &replica);
    [primary, replica, witness]
}

/// Kills the primary while a client writes there.
fn kill_under_writes(primary: &mut Server) -> Writers {
    let mut writers = Writers::start([Plan::new(Directory::of(Discovery::Pinned, [&*primary]), "orders")]);
    writers.await_more(500);
    primary.kill();
    writers.finish();
    writers
}

/// Waits until the new primary answers. It must have all acknowledged writes, and take the next one.
fn assert_has_all(server: &Server, mut writers: Writers) {
    await_that("the new primary answers", || server.try_ask("SCARD orders").parse::<u64>().is_ok());
    writers.require_at(server);
    server.order("SET key value");
}

#[test]
fn a_dead_replica_stops_writes_for_less_than_half_a_second() {
    let mut deployment = watched("", "");
    let mut stops = Vec::new();
    // A busy machine may delay a single round.
    while stops.len() < 3 && !stops.iter().any(|stop| *stop < Duration::from_millis(500)) {
        await_witness(&deployment[0], &deployment[1]);
        let mut client = deployment[0].connect();
        client.order("SET key before");
        deployment[1].kill();
        let killed = Instant::now();
        client.order("SET key after");
        stops.push(killed.elapsed());
        deployment[1].restart();
    }
    assert!(stops.iter().any(|stop| *stop < Duration::from_millis(500)), "writes stopped for {stops:?}");
}

#[test]
fn a_sentinel_replaces_a_dead_primary_and_no_acknowledged_write_is_lost() {
    let mut deployment = watched("", QUICK);
    let writers = kill_under_writes(&mut deployment[0]);
    assert_has_all(&deployment[deployment.await_successor(deployment[0].port())], writers);
}

#[test]
fn sentinels_need_no_timeout_to_name_the_replica_that_an_operator_has_promoted() {
    let deployment = watched("", "sentinel down-after-milliseconds mymaster 600000");
    deployment[0].order("SET counter 7");
    deployment[1].order("REPLICAOF NO ONE");
    assert_eq!(deployment.await_successor(deployment[0].port()), 1);
    await_that("the new primary answers", || deployment[1].try_ask("EXISTS counter").parse::<u64>().is_ok());
    assert_eq!(deployment[1].ask("INCR counter"), "8");
}

#[test]
fn a_server_without_sync_replication_votes_if_it_is_named_and_is_reported_while_it_is_dead() {
    let [mut primary, replica, mut witness] = trio();
    let obstacle = || primary.info("sync_repl_obstacle");
    let name = witness.address().to_string();
    witness.kill();
    await_that("the primary names it", || obstacle().contains(&name));
    witness.restart();
    await_that("all is well", || obstacle().is_empty());

    // It still knows the membership after a restart.
    witness.restart();
    let writers = kill_under_writes(&mut primary);
    replica.order("REPLICAOF NO ONE");
    assert_has_all(&replica, writers);
    assert!(witness.try_ask("SYNCSET INFO").starts_with("ERR sync-replication is off"));
}

#[test]
fn the_vote_of_a_sentinel_keeps_its_place_among_other_replies_and_outlasts_a_restart() {
    let mut sentinel = Server::sentinel(Ours, &format!("sentinel monitor mymaster 127.0.0.1 {} 1", free_port()));
    assert_begins(&sentinel.ask("COMMAND INFO syncset|vote"), "[[syncset|vote ");
    let [shard, first, second] = ["a", "b", "c"].map(|digit| digit.repeat(40));
    let elect = |candidate: &str| format!("elect {shard} 7 {candidate} 0 0");
    let mut client = sentinel.connect();
    client.push(&["SYNCSET", "VOTE", &elect(&first)]);
    client.send("PING; SYNCSET VOTE nonsense; SYNCSET FORCE");
    // The reply begins with the id of the voter, its term, and the verdict.
    let reply = client.hear();
    let voter = reply.split_once(" 7 granted ").unwrap_or_else(|| panic!("{reply}")).0;
    assert_eq!(client.hear(), "PONG");
    assert_begins(&client.hear(), "ERR invalid request for a vote");
    assert_begins(&client.hear(), "ERR unknown subcommand");
    sentinel.restart();
    for (candidate, verdict) in [(&second, "refused"), (&first, "granted")] {
        assert_begins(&sentinel.ask_words(&["SYNCSET", "VOTE", &elect(candidate)]), &format!("{voter} 7 {verdict} "));
    }
}

#[test]
fn servers_log_in_to_a_sentinel_with_the_password_that_it_has_for_them() {
    let server_lines = "masteruser rep\nmasterauth secret\nuser rep on >secret ~* &* +@all";
    // Without a login, nobody gets a vote.
    let lines = "user default on nopass resetchannels -@all +ping +sentinel +client|list\n\
                 sentinel auth-user mymaster rep\nsentinel auth-pass mymaster secret";
    let deployment = watched(server_lines, lines);
    let sentinel = &deployment.sentinels[0];
    assert!(sentinel.ask("SYNCSET HELP").starts_with("NOPERM"));
    assert!(sentinel.ask("CLIENT LIST").contains("user=quorate-server"));
    // This login is only for votes.
    sentinel.connect().converse(&[
        ("AUTH quorate-server wrong", "WRONGPASS *"),
        ("AUTH quorate-server secret", "OK"),
        ("SENTINEL MYID", "NOPERM *"),
    ]);
}

#[test]
fn a_sentinel_with_the_only_password_is_named_until_the_servers_have_it() {
    let [primary, replica] = Server::configured_pair(SYNC);
    await_that("the shard is founded", || members(&primary) == 2);
    let users = "user default on nopass -@all +ping\nuser voter on >secret +syncset|vote";
    let lines = format!("{users}\nsentinel monitor mymaster 127.0.0.1 {} 1", primary.port());
    let _sentinel = Server::sentinel(Ours, &lines);
    let obstacle = || primary.info("sync_repl_obstacle");
    await_that("the primary names the refusal", || obstacle().contains("NOPERM"));
    primary.order("CONFIG SET sentinel-login-user voter sentinel-login-pass secret");
    await_witness(&primary, &replica);
    assert_eq!(obstacle(), "");
}

#[test]
fn a_sentinel_that_knows_no_votes_is_left_alone() {
    let (listener, address) = fake::listen();
    let (connected, connections) = std::sync::mpsc::channel();
    // Redis' Sentinel answers like this.
    fake::serve(listener, move |_, caller| {
        caller.send("-ERR unknown command 'SYNCSET'\r\n");
        let _ = connected.send(caller.number);
    });
    let [primary, _replica] = Server::configured_pair(&format!("{SYNC}\nsync-witnesses {address}"));
    primary.await_log("doesn't vote for this shard");
    let refused = Instant::now();
    await_that("a second has passed", || refused.elapsed() >= Duration::from_secs(1));
    assert_eq!(connections.try_iter().max(), Some(0), "the primary has connected again");
    primary.order("SET key value");
}

#[test]
fn a_client_that_has_found_a_primary_gets_no_data_from_it_as_a_replica() {
    let [primary, replica, _witness] = trio();
    let mut client = primary.connect();
    client.call(&["ROLE"]).unwrap();
    replica.order("REPLICAOF NO ONE");
    primary.await_info("role", "slave");
    await_witness(&replica, &primary);
    assert!(client.ask("GET key").starts_with("UNCOMMITTED"));
}

#[test]
fn an_old_primary_follows_the_leader_only_after_it_has_loaded_its_dataset() {
    let [mut primary, replica, _witness] = trio();
    primary.connect().fill(1, (0..50).map(|number| format!("SET {number} {}", "x".repeat(2000))));
    primary.order("CONFIG SET key-load-delay 10000 loading-process-events-interval-bytes 1024 rdbcompression no");
    primary.order("CONFIG REWRITE; SAVE");
    primary.kill();
    replica.order("REPLICAOF NO ONE");
    set(&replica, "key", "value");
    primary.restart();
    await_witness(&replica, &primary);
    let log = primary.log();
    assert!(log.find("DB loaded from disk").unwrap() < log.find("Following").unwrap());
}

#[test]
fn a_sentinel_takes_back_a_server_that_returns_as_a_primary_without_its_directory() {
    let mut deployment = watched("", "sentinel down-after-milliseconds mymaster 1000");
    let replica = &mut deployment[1];
    replica.kill();
    replica.edit(|text| text.replace("replicaof", "# replicaof"));
    replica.restart_without("sync-set.conf");
    replica.await_link();
}

#[test]
fn a_sentinel_of_redis_replaces_a_primary_that_returns_empty_after_a_long_time() {
    let slow = "sentinel down-after-milliseconds mymaster 20000\nsentinel failover-timeout mymaster 2000";
    let Some(mut hosts) = Hosts::watched_with(&[Ours; 3], SYNC, &[Redis], slow) else { return };
    let (primary, replicas) = hosts.servers.split_first_mut().unwrap();
    let sentinel = &mut hosts.sentinels[0];
    await_that("all servers are members", || members(primary) == 3);
    sentinel.kill();
    let writers = kill_under_writes(primary);
    // The Sentinel's limit is ten times `down-after-milliseconds`.
    let down_for = |replica: &Server| replica.info("master_link_down_since_seconds").parse().ok();
    await_that("the replicas seem outdated", || replicas.iter().all(|replica| down_for(replica) >= Some(5)));
    primary.restart();
    await_that("the primary refuses requests", || primary.try_ask("GET counter").starts_with("NOREPLICAS"));

    assert_contains(&primary.ask("CLIENT SETNAME sentinel-01234567-cmd; PING"), &["; NOREPLICAS"]);

    sentinel.edit(|text| text.replace("mymaster 20000", "mymaster 300"));
    sentinel.restart();
    let successor = || replicas.iter().find(|replica| replica.try_ask("SET key value") == "OK");
    await_that("a replica leads", || successor().is_some());
    assert_has_all(successor().unwrap(), writers);
}

#[test]
fn a_node_of_a_cluster_that_takes_over_without_all_writes_gives_the_slots_back() {
    // The second node has not even joined the shard.
    side_by_side([|_| (), |replica| replica.order("SYNCSET LEAVE")] as [fn(&Server); 2], |prepare| {
        let cluster = Hosts::form(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "2000"]);
        let primary = cluster.node(0);
        let replica = cluster.node(3);
        await_that("the shard accepts writes", || primary.ask("SET b old") == "OK");
        await_that("the replica has noted its sync", || !replica.read("nodes.conf").contains("other-shard"));
        primary.order("ACL SETUSER default -psync -sync");
        assert_eq!(primary.ask("CLIENT KILL TYPE replica"), "1");
        await_that("the primary goes on alone", || primary.ask("SET b new") == "OK");
        prepare(replica);
        replica.order("CLUSTER FAILOVER TAKEOVER");
        primary.await_log("Failover election won");
        await_data("it has the write", || primary.ask("GET b") == "new");
    });
}

#[test]
fn a_replica_that_has_never_synced_takes_over_only_in_a_recovery() {
    let mut cluster = Hosts::form(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "2000"]);
    await_that("the shard accepts writes", || cluster.node(0).ask("SET b old") == "OK");
    cluster.node(0).order("ACL SETUSER default -psync -sync");
    cluster.node(4).order(&format!("CLUSTER REPLICATE {}", cluster.id(0)));
    for option in ["FORCE", "TAKEOVER"] {
        let refusal = cluster.node(4).ask(&format!("CLUSTER FAILOVER {option}"));
        assert!(refusal.contains("none of the acknowledged writes"), "{refusal}");
    }
    cluster.kill(3);
    cluster.kill(0);
    let has_failed = |line: &&str| line.contains(",fail ");
    cluster.await_all("both have failed", |node| node.ask("CLUSTER NODES").lines().filter(has_failed).count() == 2);
    tool(&format!("cluster recover --yes {}", cluster.node(4).address())).must();
    await_that("it accepts writes", || cluster.node(4).ask("SET b new") == "OK");
}

/// Neither case makes the member silent: the first has no writes, and the second may not go on without it.
#[test]
fn a_member_that_restarts_without_data_gets_them_from_an_idle_or_waiting_primary() {
    for minimum in [0, 1] {
        let lines = format!("{SYNC}\nmin-sync-replicas {minimum}\nrepl-ping-replica-period 3600");
        let [primary, mut replica] = Server::configured_pair(&lines);
        set(&primary, "key", "old");
        await_that("the replica answers", || replica.try_ask("GET key") == "old");
        replica.restart_without_snapshot();
        await_data("it has the data again", || replica.try_ask("GET key") == "old");
        await_that("it is a member", || members(&primary) == 2);
        set(&primary, "key", "new");
    }
}
