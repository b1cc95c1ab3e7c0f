//! Which server takes over, and which ones a Sentinel takes for the same.

use quorate_interop::deployment::Deployment;
use quorate_interop::{Make, Server, await_that, cluster, is_redis_installed};

use super::{SERVER, ask, hand_over, leads, pair, replica_of, run, say, sentinel_of, tool};

#[test]
fn the_priorities_of_replicas_decide() {
    let primary = Server::configured(Make::Ours, SERVER);
    let excluded = replica_of(&primary, "replica-priority 0");
    let (is_done, said) = run(&mut tool(&primary.address(), 60));
    assert!(!is_done && said.contains("replica-priority 0") && leads(&primary), "{said}");
    let others = ["replica-priority 100", "replica-priority 10", ""].map(|line| replica_of(&primary, line));
    hand_over(&primary);
    assert!(leads(&others[1]));
    assert_eq!(excluded.info("master_port"), others[1].port().to_string());
}

#[test]
fn a_sentinel_knows_a_priority_that_has_just_changed() {
    let [primary, usual] = pair("");
    let preferred = replica_of(&primary, "replica-priority 1");
    let _sentinel = sentinel_of(&primary, Make::Ours, "");
    assert_eq!(ask(&preferred, "CONFIG SET replica-priority 0"), "OK");
    hand_over(&primary);
    assert!(leads(&usual));
}

#[test]
fn a_replica_of_a_cluster_that_must_not_fail_over_is_not_asked() {
    let nodes = cluster::form(Make::Ours, ["0 16383"]).unwrap();
    assert_eq!(nodes[1].ask("CONFIG SET cluster-replica-no-failover yes"), "OK");
    await_that("the primary knows it", || nodes[0].ask("CLUSTER NODES").contains("nofailover"));
    let (is_done, said) = run(&mut tool(&nodes[0].address(), 60));
    assert!(!is_done && said.contains("cluster-replica-no-failover"), "{said}");

    // As `del-node` leaves it.
    assert_eq!(nodes[1].ask("CLUSTER RESET SOFT"), "OK");
    assert_eq!(nodes[1].ask("GET b"), format!("MOVED 3300 {}", nodes[0].address()));
    assert_eq!(nodes[1].ask("CLUSTER ADDSLOTS 1"), "OK");
    assert!(nodes[1].ask("GET b").starts_with("CLUSTERDOWN"));
}

#[test]
fn a_server_with_a_name_and_an_address_is_one_server() {
    let [first, second] = pair("replica-announce-ip localhost");
    // The Sentinel knows the first server by its address, and learns its name when it has become a replica.
    let sentinel = sentinel_of(&first, Make::Ours, "sentinel resolve-hostnames yes");
    for (old, new) in [(&first, &second), (&second, &first), (&first, &second)] {
        hand_over(old);
        await_that("the Sentinel names the new primary", || sentinel.named_primary() == Some(new.port()));
        assert!(leads(new));
    }
    assert_eq!(sentinel.log().matches("+try-failover").count(), 3);
    assert_eq!(sentinel.field("num-slaves").as_deref(), Some("1"));
}

#[test]
fn failover_accepts_the_address_of_a_replica_that_announces_a_name() {
    let [primary, replica] = pair("replica-announce-ip localhost");
    assert_eq!(ask(&primary, &format!("FAILOVER TO 127.0.0.1 {}", replica.port())), "OK");
    await_that("the replica leads", || leads(&replica));
    assert_eq!(primary.info("master_host"), "localhost");
}

#[test]
fn a_primary_of_redis_is_paused_until_it_follows() {
    if !is_redis_installed() {
        return;
    }
    let primary = Server::configured(Make::Redis, "repl-diskless-sync-delay 0");
    let replica = replica_of(&primary, "");
    let _sentinel = sentinel_of(&primary, Make::Redis, "");
    let mut client = primary.connect();
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut write = || client.call(&["INCR", "n"]).is_ok_and(|reply| !super::shown(&reply).starts_with('-'));
            (0..60_000).take_while(|_| write()).inspect(|_| quorate_interop::pause()).count()
        });
        hand_over(&primary);
        writer.join().unwrap()
    });
    assert_eq!(say(&mut replica.connect(), "GET n"), acknowledged.to_string());
}

#[test]
fn a_primary_that_loads_its_data_is_not_taken_for_empty() {
    let [mut primary, mut replica] = pair("appendonly yes");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    (0..20).for_each(|key| assert_eq!(ask(&primary, &format!("SET {key} 1; WAIT 1 0")), "OK; 1"));
    let has_offset = || !ask(&sentinel, "SENTINEL REPLICAS mymaster").contains("slave-repl-offset 0 ");
    await_that("the Sentinel knows that the replica has data", has_offset);
    replica.kill();
    ask(&primary, "CONFIG SET shutdown-handover-timeout 0");
    primary.signal("-TERM");
    await_that("the primary has ended", || primary.ended().is_some());
    let slow = "\nkey-load-delay 100000\nloading-process-events-interval-bytes 1024\n";
    std::fs::write(primary.file(), std::fs::read_to_string(primary.file()).unwrap() + slow).unwrap();
    primary.restart();
    await_that("the Sentinel confirms the primary", || primary.info("tenure") == "confirmed");
    let explained = ask(&sentinel, "SENTINEL EXPLAIN mymaster");
    assert!(sentinel.log().contains("+reboot") && !explained.contains("without the data"), "{explained}");
    assert_eq!(sentinel.log().matches("+sdown master").count(), 1);
}

#[test]
fn a_primary_writes_again_as_soon_as_an_attempt_to_replace_it_has_failed() {
    let mut deployment = Deployment::start(&[Make::Ours], &[Make::Ours; 3], "").unwrap();
    let primary = &mut deployment.servers[0];
    await_that("all Sentinels confirm the primary", || primary.info("tenure_monitors") == "3");
    for sentinel in &deployment.sentinels {
        assert_eq!(ask(sentinel, "SENTINEL DEBUG ELECTION-TIMEOUT 300000"), "OK");
    }
    primary.kill();
    let has_failed = |sentinel: &Server| sentinel.log().contains("-failover-abort-no-good-slave");
    await_that("an elected Sentinel finds no replica", || deployment.sentinels.iter().any(has_failed));
    primary.restart();
    await_that("all Sentinels confirm it again", || primary.info("tenure_monitors") == "3");
    assert_eq!(ask(primary, "SET key value"), "OK");
}
