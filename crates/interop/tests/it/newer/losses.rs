//! Tests that a migration which fails loses no data, and that nothing is dropped without a word.

use quorate_interop::cluster::{lone, shares};
use quorate_interop::{Hosts, Make, Server, Talk, assert_contains, await_data, await_that, tool};

use crate::cluster::SLOT;
use crate::cluster::databases::two_shards;

fn is_stuck(replica: &Server) -> bool {
    replica.ask("INFO replication").contains("master_link_error:")
}

#[test]
fn a_stuck_replica_reports_the_worst_priority_until_it_has_synced_again() {
    let Some(primary) = Server::of(Make::Redis88, &["--repl-diskless-sync-delay", "0"]) else { return };
    let port = primary.port().to_string();
    let [eager, never] =
        ["50", "0"].map(|priority| Server::start(&["--replicaof", "127.0.0.1", &port, "--replica-priority", priority]));
    await_that("the replicas are linked", || eager.is_linked() && never.is_linked());
    let has = |replica: &Server, priority: i32| replica.info("slave_priority") == priority.to_string();
    assert!(has(&eager, 50));
    primary.ask("ARSET slots 0 value");
    await_that("the replicas are stuck", || is_stuck(&eager) && is_stuck(&never));
    assert!(has(&eager, i32::MAX) && has(&never, 0));
    primary.ask("DEL slots");
    eager.ask(&format!("REPLICAOF 127.0.0.1 {port}"));
    await_that("the replica has synced", || eager.is_linked() && has(&eager, 50));
}

#[test]
fn sentinels_promote_the_complete_replica_and_not_the_stuck_one_with_the_better_priority() {
    let lines = "sentinel down-after-milliseconds mymaster 1000";
    let Some(mut all) = Hosts::watched_with(&[Make::Ours; 2], "databases 20", &[Make::Ours], lines) else { return };
    all.servers.push(all.servers[0].replica("replica-priority 50"));
    all.await_agreement();
    all.servers[0].ask("SELECT 18; SET far 1; SELECT 0; SET confirmed yes; WAIT 1 30000");
    await_that("the replica is stuck", || !all.servers[2].info("master_link_error").is_empty());
    let new = all.kill_primary();
    assert_eq!(all.servers[new].ask("GET confirmed"), "yes");
}

#[test]
fn fix_moves_the_keys_of_all_databases_of_a_valkey_cluster() {
    let Some([from, to]) = two_shards(Make::Valkey, ["4", "4"]) else { return };
    for db in [0, 1, 3] {
        from.order(&format!("SELECT {db}; SET {{b}}key {db}"));
    }
    from.open_slot(SLOT, &to);
    tool(&format!("cluster fix {} --yes", from.address())).must();
    for db in [0, 1, 3] {
        await_data("the new owner has the key", || {
            to.ask(&format!("SELECT {db}; GET {{b}}key")) == format!("OK; {db}")
        });
    }
}

#[test]
fn no_key_moves_to_a_node_that_lacks_one_of_the_databases() {
    let Some([from, to]) = two_shards(Make::Valkey, ["4", "1"]) else { return };
    from.order("SET {b}key value; SELECT 1; SET {b}key value");
    from.open_slot(SLOT, &to);
    let fix = tool(&format!("cluster fix {} --yes", from.address()));
    assert!(!fix.is_ok() && fix.said().contains("database"), "{fix}");
    assert_eq!(from.ask("DBSIZE; SELECT 1; DBSIZE"), "1; OK; 1");
}

#[test]
fn replicas_follow_both_sides_of_an_atomic_slot_migration_of_redis() {
    let Some(nodes) = Hosts::mixed(&[Make::Redis88; 2], &shares(2), &[]) else { return };
    let [from, to] = &nodes[..] else { unreachable!() };
    from.ask("MSET {b}1 1 {b}2 2; XADD {b}stream IDMP p 1 * a b; HSETEX {b}hash EX 9999 FIELDS 1 a b; SET c 1");
    let replicas = [from, to].map(|primary| {
        let replica = lone(&[]);
        tool(&format!("cluster add-node {} {1} --replica-of {1}", replica.address(), primary.address())).must();
        replica.await_link();
        replica
    });
    for (target, counts) in [(to, ["1", "4"]), (from, ["5", "0"])] {
        let import = format!("CLUSTER MIGRATION IMPORT {SLOT} {SLOT}");
        await_that("the import begins", || !target.ask(&import).starts_with("ERR"));
        await_data("the keys have moved on the primaries and their replicas", || {
            [[from, to], replicas.each_ref()].iter().all(|nodes| nodes.map(|node| node.ask("DBSIZE")) == counts)
        });
    }
    for replica in &replicas {
        assert_eq!(replica.log().matches("Full resync from").count(), 1, "{}", replica.log());
    }
}

#[test]
fn a_server_keeps_its_own_keys_when_it_refuses_a_snapshot() {
    for diskless in ["yes", "no"] {
        let options = ["--repl-diskless-sync-delay", "0", "--repl-diskless-sync", diskless];
        let Some(primary) = Server::of(Make::Redis88, &options) else { return };
        primary.ask("SET theirs 1; ARSET slots 0 value");
        let server = Server::start(&[]);
        server.order("SET own 1");
        server.order(&primary.replicaof());
        await_that("the snapshot is refused", || is_stuck(&server));
        assert_contains(&server.ask("INFO replication"), &["'slots'", "array"]);
        assert_eq!(["GET own", "DBSIZE"].map(|line| server.ask(line)), ["1", "1"]);
    }
}

/// Runs `quorate migrate check`, which must end with `code`, print all parts, and start no sync.
#[track_caller]
fn check(server: &Server, options: &str, code: i32, parts: &[&str]) {
    let checked = server.tool(&format!("migrate check @ {options}"));
    checked.require(code, "");
    assert_contains(&checked.said(), parts);
    assert_eq!(server.figure("sync_full"), 0);
}

#[test]
fn the_check_lists_what_blocks_a_migration_and_changes_nothing() {
    let Some(server) = Server::of(Make::Redis88, &[]) else { return };
    server.order("SET plain 1; ACL SETUSER app on nopass +@read +delex -@array");
    check(&server, "", 0, &[]);
    server.ask("SELECT 3; ARSET slots 0 value");
    server.order("CONFIG SET notify-keyspace-events KEo");
    let before = server.figure("rdb_changes_since_last_save");
    let parts = ["type array, which 1 key of database 3", "'slots'", "lacks ARSET", "'notify-keyspace-events'"];
    check(&server, "", 1, &parts);
    assert_eq!(server.figure("rdb_changes_since_last_save"), before);
}

#[test]
fn the_check_tells_an_old_call_from_a_present_one() {
    let Some(server) = Server::of(Make::Redis88, &[]) else { return };
    std::thread::scope(|scope| {
        let checking = scope.spawn(|| check(&server, "", 1, &["lacks ARLEN, which clients use now"]));
        await_that("the check ends", || server.ask("ARLEN none") == "0" && checking.is_finished());
    });
    check(&server, "", 1, &["not during this check. If no client uses it any more, send CONFIG RESETSTAT"]);
    server.order("CONFIG RESETSTAT");
    check(&server, "", 0, &[]);
}

#[test]
fn the_check_examines_every_node_of_a_cluster() {
    let Some([first, second]) = two_shards(Make::Valkey, ["2", "2"]) else { return };
    first.order("SELECT 1; SET {b} 1");
    first.open_slot(SLOT, &second);
    check(&second, "--json", 0, &["slot 3300 is being moved", "'cluster-databases' above 1"]);
    first.order("ACL SETUSER tenant on nopass db=1 +@all");
    let report = second.tool("migrate check @ --json").json();
    assert_eq!(report["ready"], false);
    assert_eq!(report["findings"][0]["server"], first.address().to_string());
    assert_eq!(report["findings"][0]["topic"], "users");
}

#[test]
fn the_check_predicts_whether_a_link_works_and_starts_no_sync() {
    let Some(server) = Server::of(Make::Redis88, &["--repl-backlog-size", "16kb"]) else { return };
    let mut client = server.connect();
    client.ask("SELECT 3; MSET a 1 b 2; RENAME a c; DEL a b");
    let parts = ["have called RENAME. ", "'databases 4'", "repl-backlog-size lasts", "can follow"];
    std::thread::scope(|scope| {
        let checking = scope.spawn(|| check(&server, "--link", 0, &parts));
        await_that("the check ends", || client.ask(&format!("SET a {:09000}", 0)) == "OK" && checking.is_finished());
    });
    server.ask("ACL SETUSER default -psync -replconf -function|dump");
    check(&server, "", 0, &["needs PSYNC", "needs REPLCONF", "needs FUNCTION DUMP"]);
    server.ask("ACL SETUSER default +@all -acl|dryrun");
    check(&server, "--link", 2, &["has +psync"]);
    let Some(managed) = Server::of(Make::Valkey, &["--rename-command", "psync", "hidden"]) else { return };
    check(&managed, "--link", 1, &["needs PSYNC"]);
}
