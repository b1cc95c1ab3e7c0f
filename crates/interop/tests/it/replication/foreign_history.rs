//! Tests a replica that was just told to follow another primary, and still holds other data. Its offset has no meaning
//! there. It must not replace that primary while another replica has the data.

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::sentinels::QUICK;
use quorate_interop::{Hosts, Make, Server, Talk, await_data, await_that, free_port, items, shown, tests};

#[test]
fn a_replica_reports_an_offset_only_in_the_history_of_its_primary() {
    let [mut primary, replica] = Server::pair(Ours, &[]).unwrap();
    primary.order("SET key value");
    await_data("the replica has the key", || replica.ask("GET key") == "value");
    let offset = replica.figure("slave_repl_offset");
    assert!(offset > 0);
    let role_offset = || shown(items(&replica.connect().reply("ROLE")).last().unwrap()).parse::<i64>().unwrap();

    primary.kill();
    replica.await_info("master_link_status", "down");
    assert!(replica.figure("slave_repl_offset") >= offset && role_offset() >= offset as i64);

    // No server answers there. The offset must change all the same, because the new primary has another history.
    replica.order(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    assert_eq!([replica.figure("slave_repl_offset"), replica.figure("slave_read_repl_offset")], [0, 0]);
    assert_eq!(role_offset(), -1);
    assert!(replica.figure("master_repl_offset") >= offset, "the end of the replica's own log must stay");
}

fn the_replica_with_the_data_is_promoted(servers: Make, sentinels: Make) {
    let Some(mut deployment) = Hosts::watched(&[servers; 3], &[sentinels; 3], QUICK) else { return };
    let [primary, good, foreign] = &deployment.servers[..] else { unreachable!("three were started") };
    // From now on, replicas that need a snapshot must wait for it.
    primary.order("CONFIG SET repl-diskless-sync-delay 1000");
    let mut client = foreign.connect();
    client.order("REPLICAOF NO ONE");
    client.fill(100, (0..100).map(|key| format!("SET other:{key} {}", "x".repeat(10_000))));
    client.must(&primary.replicaof());
    await_that("the replica waits for its first sync", || {
        let waits = |index| primary.info(index).contains("state=wait_bgsave");
        waits("slave0") || waits("slave1")
    });
    primary.connect().fill(100, (0..100).map(|key| format!("SET key:{key} value")));
    await_data("the good replica has all keys", || good.try_ask("DBSIZE") == "100");
    assert!(foreign.figure("master_repl_offset") > good.figure("slave_repl_offset"));

    assert_eq!(deployment.kill_primary(), 1, "the replica with other data must not lead");
    assert_eq!(deployment.servers[1].key_count(), 100);
    await_data("the other replica has all keys", || deployment.servers[2].try_ask("DBSIZE") == "100");
}

tests! {
    our_sentinels_promote_the_replica_with_the_data => the_replica_with_the_data_is_promoted(Ours, Ours);
    our_sentinels_promote_the_replica_with_the_data_of_a_real_primary =>
        the_replica_with_the_data_is_promoted(Redis, Ours);
    real_sentinels_promote_our_replica_with_the_data => the_replica_with_the_data_is_promoted(Ours, Redis);
}
