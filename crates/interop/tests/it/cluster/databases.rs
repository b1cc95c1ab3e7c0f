//! Tests `cluster-databases`: slots move with the keys of all databases, also to and from Valkey.

use std::collections::BTreeMap;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::shares;
use quorate_interop::{Hosts, Make, Server, Talk, Traffic, await_data, await_that, cluster, side_by_side, tests, tool};
use quorate_stdx::Rng;

use super::SLOT;

const DATABASES: u64 = 4;

fn start(make: Make, databases: &str) -> Option<Server> {
    cluster::start(make, &["--cluster-databases", databases])
}

/// Two primaries with these numbers of databases.
pub(crate) fn two_shards(make: Make, databases: [&str; 2]) -> Option<[Server; 2]> {
    let started = databases.into_iter().map(|count| start(make, count)).collect::<Option<_>>()?;
    Hosts::join(started, &shares(2)).servers.try_into().ok()
}

fn connect(node: &Server, db: u64) -> Client {
    let mut client = node.connect();
    client.order(&format!("SELECT {db}"));
    client
}

/// Counters by database and key.
type Counters = BTreeMap<(u64, String), i64>;

/// Changes counters in all databases, and moves and copies them between these. Follows the slot to the second node.
fn work(nodes: &[Server], mut counters: Counters, traffic: &Traffic) -> Counters {
    let mut clients = [0, 1].map(|node| Vec::from_iter((0..DATABASES).map(|db| connect(&nodes[node], db))));
    let mut rng = Rng::new(1);
    let mut owner = 0;
    while traffic.goes_on() {
        let db = rng.below(DATABASES);
        let key = format!("{{b}}{}", rng.below(1000));
        let other = (db + 1 + rng.below(DATABASES - 1)) % DATABASES;
        let makes =
            [format!("INCR {key}"), format!("MOVE {key} {other}"), format!("COPY {key} {key} DB {other} REPLACE")];
        let make = rng.below(3) as usize;
        let reply = clients[owner][db as usize].ask(&makes[make]);
        if reply.starts_with("MOVED") {
            owner = 1 - owner;
            continue;
        }
        let number: i64 = reply.parse().unwrap_or_else(|_| panic!("{}: {reply}", makes[make]));
        let here = (db, key.clone());
        let there = (other, key);
        let (changed, value) = match (make, number) {
            (0, _) => (here.clone(), counters.get(&here).map_or(1, |value| value + 1)),
            (_, 0) => continue,
            (1, _) => (there, counters.remove(&here).unwrap()),
            _ => (there, counters[&here]),
        };
        counters.insert(changed, value);
        traffic.step();
    }
    counters
}

/// Moves a slot under writes, from a node of the first make to one of the second. Each has a replica of the other make.
fn migrate(makes: [Make; 2]) {
    let Some(started) = [0, 1, 1, 0].map(|at| start(makes[at], "4")).into_iter().collect() else { return };
    let nodes = Hosts::join(started, &shares(2));
    let mut counters = Counters::new();
    // Database 2 gets its first key during the migration.
    for db in [0, 1, 3] {
        let mut client = connect(&nodes[0], db);
        let fill = "for i = 0, 599 do redis.call('SET', '{b}' .. i, i) end \
                    for i = 1, 3000 do redis.call('RPUSH', KEYS[1], ARGV[1]) end return 0";
        assert_eq!(client.call(&["EVAL", fill, "1", "{b}list", &db.to_string()]).unwrap(), Reply::Int(0));
        counters.extend((0..600).map(|number| ((db, format!("{{b}}{number}")), number)));
    }
    let writer = |_, traffic: &Traffic| work(&nodes, counters.clone(), traffic);
    let mut written = Traffic::during(0..1, writer, |traffic| {
        nodes[0].migrate_slots(SLOT, SLOT, &nodes[1]);
        await_that("the slot has moved", || nodes[1].ask("EXISTS {b}list") == "1");
        traffic.await_steps(20);
    });
    let counters = written.remove(0);
    for db in 0..DATABASES {
        let mut client = connect(&nodes[1], db);
        let expected = Vec::from_iter(counters.iter().filter(|((of, _), _)| *of == db));
        for ((_, key), value) in &expected {
            assert_eq!(client.ask(&format!("GET {key}")), value.to_string(), "{key} in database {db}");
        }
        if db != 2 {
            assert_eq!(["LLEN {b}list", "LINDEX {b}list -1"].map(|line| client.ask(line)), ["3000", &db.to_string()]);
        }
        let keys = (expected.len() + usize::from(db != 2)).to_string();
        assert_eq!(client.ask(&format!("CLUSTER COUNTKEYSINSLOT {SLOT}")), keys);
        for (node, wanted) in [(0, "0"), (2, "0"), (3, &keys)] {
            await_data("each node has its keys", || connect(&nodes[node], db).ask("DBSIZE") == wanted);
        }
    }
}

tests! {
    a_slot_moves_with_all_databases => migrate([Make::Ours; 2]);
    a_slot_moves_to_and_from_valkey_with_all_databases =>
        side_by_side([[Make::Ours, Make::Valkey], [Make::Valkey, Make::Ours]], migrate);
}

#[test]
fn no_request_uses_two_databases_while_its_slot_moves_key_by_key() {
    let nodes = two_shards(Make::Ours, ["2", "2"]).unwrap();
    let mut client = nodes[0].connect();
    client.order(&format!("SET {{b}}key zero; CLUSTER SETSLOT {SLOT} MIGRATING {}; MULTI", nodes[1].id()));
    assert_eq!(client.ask("SELECT 1; INCR {b}key"), "QUEUED; QUEUED");
    let scripts =
        ["redis.call('SELECT',1)", "redis.call('MOVE',KEYS[1],1)"].map(|code| format!("EVAL {code} 1 {{b}}key"));
    for line in ["EXEC", "MOVE {b}key 1", "COPY {b}key {b}key DB 1", &scripts[0], &scripts[1]] {
        client.converse(&[(line, "TRYAGAIN*")]);
    }
    assert_eq!(connect(&nodes[0], 1).ask("DBSIZE"), "0");
}

#[test]
fn a_replica_of_redis_is_refused_because_it_would_mix_the_databases() {
    let (Some(ours), Some(redis)) = (start(Make::Ours, "2"), cluster::start(Make::Redis, &[])) else { return };
    ours.order("CLUSTER ADDSLOTSRANGE 0 16383");
    redis.meet(&ours);
    redis.replicate(&ours);
    redis.await_log("With cluster-databases");
    assert!(ours.ask("INFO replication").contains("connected_slaves:0"));
}

#[test]
fn an_import_or_a_migration_keeps_the_databases_or_changes_nothing() {
    let source = Server::start(&[]);
    let keys = || [0, 2].into_iter().flat_map(|db| ["a", "b"].map(|key| (db, key)));
    for (db, key) in keys() {
        assert_eq!(connect(&source, db).ask(&format!("SET {key} {db}")), "OK");
    }
    let import = |databases: [&str; 2]| {
        let nodes = two_shards(Make::Ours, databases).unwrap();
        let said = tool(&format!("cluster import {} --from {} --yes", nodes[0].address(), source.address())).said();
        (nodes, said)
    };
    for too_few in ["1", "2"] {
        let (nodes, said) = import(["3", too_few]);
        assert!(said.contains("start all nodes with cluster-databases 3"), "{said}");
        assert!(nodes.iter().all(|node| node.ask("DBSIZE") == "0"));
        connect(&nodes[0], 2).order("SET {b}key two");
        nodes[0].migrate_slots(SLOT, SLOT, &nodes[1]);
        nodes[0].await_log("same cluster-databases");
        assert_eq!(connect(&nodes[0], 2).ask("GET {b}key"), "two");
    }

    let (nodes, said) = import(["3", "3"]);
    assert!(said.contains("[OK] 4 keys moved"), "{said}");
    for (db, key) in keys() {
        let owner = &nodes[usize::from(key == "a")];
        assert_eq!(connect(owner, db).ask(&format!("GET {key}")), db.to_string());
    }
}
