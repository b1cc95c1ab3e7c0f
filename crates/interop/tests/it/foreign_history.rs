//! Tests a replica that was just told to follow another primary, and still holds other data. Its offset has no meaning
//! there. It must not replace that primary while another replica has the data.

use quorate_client::Reply;
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::deployment::Deployment;
use quorate_interop::{Make, Server, await_data, await_that};

/// With these settings, Redis' Sentinels fail over within seconds.
const QUICK: &str = "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 10000";

fn number(server: &Server, field: &str) -> u64 {
    server.info(field).parse().unwrap_or(0)
}

fn role_offset(server: &Server) -> Option<Reply> {
    let Some(Reply::Array(mut items)) = server.call(&["ROLE"]) else { return None };
    items.pop()
}

#[test]
fn a_replica_reports_an_offset_only_in_the_history_of_its_primary() {
    let mut primary = Server::configured(Ours, "repl-diskless-sync-delay 0");
    let port = primary.port().to_string();
    let replica = Server::configured(Ours, "repl-diskless-sync-delay 0");
    replica.call(&["REPLICAOF", "127.0.0.1", &port]);
    replica.await_link();
    primary.call(&["SET", "key", "value"]);
    await_data("the replica has the key", || replica.call(&["GET", "key"]) == Some(Reply::Bulk(b"value".to_vec())));
    let offset = number(&replica, "slave_repl_offset");
    assert!(offset > 0);

    primary.kill();
    await_that("the link is down", || replica.info("master_link_status") == "down");
    assert!(number(&replica, "slave_repl_offset") >= offset);
    assert!(matches!(role_offset(&replica), Some(Reply::Int(at)) if at as u64 >= offset));

    // No server answers there. The offset must change all the same, because the new primary has another history.
    let other = quorate_interop::free_port().to_string();
    replica.call(&["REPLICAOF", "127.0.0.1", &other]);
    assert_eq!((number(&replica, "slave_repl_offset"), number(&replica, "slave_read_repl_offset")), (0, 0));
    assert_eq!(role_offset(&replica), Some(Reply::Int(-1)));
    assert!(number(&replica, "master_repl_offset") >= offset, "the end of the replica's own log must stay");
}

fn the_replica_with_the_data_is_promoted(servers: Make, sentinels: Make) {
    let Some(mut deployment) = Deployment::start(&[servers; 3], &[sentinels; 3], QUICK) else { return };
    let [primary, good, foreign] = &deployment.servers[..] else { unreachable!("three were started") };
    // From now on, replicas that need a snapshot must wait for it.
    primary.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "1000"]);
    foreign.call(&["REPLICAOF", "NO", "ONE"]);
    let value = "x".repeat(10_000);
    for key in 0..100 {
        foreign.call(&["SET", &format!("other:{key}"), &value]);
    }
    let port = primary.port();
    foreign.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]);
    await_that("the replica waits for its first sync", || {
        let waits = |index| primary.info(index).contains("state=wait_bgsave");
        waits("slave0") || waits("slave1")
    });
    for key in 0..100 {
        primary.call(&["SET", &format!("key:{key}"), "value"]);
    }
    await_data("the good replica has all keys", || good.call(&["DBSIZE"]) == Some(Reply::Int(100)));
    assert!(number(foreign, "master_repl_offset") > number(good, "slave_repl_offset"));

    deployment.servers[0].kill();
    assert_eq!(deployment.await_successor(port), 1, "the replica with other data must not lead");
    assert_eq!(deployment.servers[1].call(&["DBSIZE"]), Some(Reply::Int(100)));
    await_data("the other replica has all keys", || deployment.servers[2].call(&["DBSIZE"]) == Some(Reply::Int(100)));
}

#[test]
fn our_sentinels_promote_the_replica_with_the_data() {
    the_replica_with_the_data_is_promoted(Ours, Ours);
}

#[test]
fn our_sentinels_promote_the_replica_with_the_data_of_a_real_primary() {
    the_replica_with_the_data_is_promoted(Redis, Ours);
}

#[test]
fn real_sentinels_promote_our_replica_with_the_data() {
    the_replica_with_the_data_is_promoted(Ours, Redis);
}
