//! Tests slots that an operator moves key by key while a primary fails or the tool dies. Also tests shards that join
//! another one just before its primary fails. No key may be lost, and every slot must be served.

use quorate_client::Reply;
use quorate_interop::cluster::form;
use quorate_interop::{Make, Nodes, Server, Talk, await_data, await_that, cluster};

/// The slot of `{b}`, which the first of three primaries owns.
const SLOT: u16 = 3300;
const KEYS: [&str; 4] = ["{b}1", "{b}2", "{b}3", "{b}4"];

fn get(nodes: &[&Server], key: &str) -> String {
    let (mut to, mut asks) = (nodes[0], false);
    for _ in 0..10 {
        let mut client = to.connect();
        if asks {
            assert_eq!(client.ask("ASKING"), "OK");
        }
        let reply = match client.call(&["GET", key]).unwrap() {
            Reply::Null => return "(nothing)".to_owned(),
            Reply::Bulk(value) => return String::from_utf8(value).unwrap(),
            Reply::Error(error) => String::from_utf8(error).unwrap(),
            other => panic!("{other:?}"),
        };
        let port = reply.rsplit(':').next().and_then(|port| port.parse().ok());
        let Some(next) = nodes.iter().find(|node| Some(node.port()) == port) else { return reply };
        (to, asks) = (*next, reply.starts_with("ASK "));
    }
    "redirected forever".to_owned()
}

fn expect_ok(node: &Server, line: &str) {
    assert_eq!(node.ask(line), "OK", "{line}");
}

fn leads(node: &Server) -> bool {
    node.ask("INFO replication").contains("role:master")
}

fn begin_to_move(cluster: &Nodes, from: usize, to: usize) {
    let (source, target) = (cluster.node(from), cluster.node(to));
    let mut router = cluster.router(from);
    for key in KEYS {
        router.call(key.as_bytes(), &[b"SET", key.as_bytes(), key.as_bytes()]);
    }
    expect_ok(target, &format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", cluster.id(from)));
    expect_ok(source, &format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", cluster.id(to)));
    for key in &KEYS[..2] {
        expect_ok(source, &format!("MIGRATE 127.0.0.1 {} {key} 0 5000", target.port()));
    }
}

fn find_all(cluster: &Nodes) {
    let nodes: Vec<&Server> = cluster.running().collect();
    for start in 0..nodes.len() {
        let mut way = nodes.clone();
        way.swap(0, start);
        for key in KEYS {
            await_data(&format!("{key} is found by way of node {start}"), || get(&way, key) == key);
        }
    }
}

fn await_failover(cluster: &Nodes, replica: usize) {
    await_that("the replica leads, and all nodes know it", || {
        let id = cluster.id(replica);
        let knows = |node: &Server| {
            let nodes = node.ask("CLUSTER NODES");
            let line = nodes.lines().find(|line| line.starts_with(&id)).unwrap_or_default();
            line.contains("master") && line.contains('-') && node.ask("CLUSTER INFO").contains("cluster_state:ok")
        };
        leads(cluster.node(replica)) && cluster.running().all(knows)
    });
}

#[test]
fn keys_that_have_moved_survive_a_failover_of_their_new_primary() {
    for dies in [false, true] {
        let mut cluster = Nodes::form(3, 1, &["--cluster-node-timeout", "2000"]);
        begin_to_move(&cluster, 0, 1);
        await_data("the replica has the keys", || cluster.node(4).ask("DBSIZE") == "2");
        match dies {
            true => drop(cluster.nodes[1].take()),
            false => expect_ok(cluster.node(4), "CLUSTER FAILOVER"),
        }
        await_failover(&cluster, 4);
        find_all(&cluster);
        assert_eq!(cluster.node(4).ask("DBSIZE"), "2");
    }
}

#[test]
fn clients_find_keys_that_have_moved_after_a_failover_of_their_old_primary() {
    let mut cluster = Nodes::form(3, 1, &["--cluster-node-timeout", "2000"]);
    begin_to_move(&cluster, 0, 1);
    await_data("the replica has deleted the same keys", || cluster.node(3).ask("DBSIZE") == "2");
    drop(cluster.nodes[0].take());
    await_failover(&cluster, 3);
    find_all(&cluster);
    // A primary that imports one slot must still serve the others.
    assert!(cluster.node(1).ask("CLUSTER INFO").contains("cluster_state:ok"));
}

#[test]
fn a_restart_keeps_keys_that_have_moved_although_their_move_was_called_off() {
    let mut cluster = Nodes::form(2, 0, &["--appendonly", "yes", "--appendfsync", "always"]);
    begin_to_move(&cluster, 0, 1);
    let file = cluster.node(1).directory().join("nodes.conf");
    await_that("nodes.conf has the migration", || std::fs::read_to_string(&file).unwrap().contains("-<-"));
    for node in [0, 1] {
        expect_ok(cluster.node(node), &format!("CLUSTER SETSLOT {SLOT} STABLE"));
    }
    await_that("nodes.conf has no migration", || !std::fs::read_to_string(&file).unwrap().contains("-<-"));
    let port = cluster.node(1).connect().call(&["CONFIG", "GET", "cluster-port"]).unwrap();
    let Reply::Array(pair) = port else { panic!("{port:?}") };
    let Reply::Bulk(port) = &pair[1] else { panic!("{pair:?}") };
    let port = String::from_utf8(port.clone()).unwrap();
    let program = [quorate_interop::binary(), "server".into()];
    let options = ["--cluster-enabled", "yes", "--cluster-port", &port, "--appendonly", "yes"];
    cluster.nodes[1].as_mut().unwrap().kill_and_start(&program, &options);
    await_that("the log says where the keys are", || cluster.node(1).log().contains("It keeps the keys"));
    assert_eq!(cluster.node(1).ask("DBSIZE"), "2");
    assert!(cluster.node(1).ask("CLUSTER NODES").contains(&format!("[{SLOT}-<-")));
}

#[test]
fn a_slot_whose_old_owner_alone_was_told_is_served_by_the_new_one() {
    let cluster = Nodes::form(2, 0, &[]);
    begin_to_move(&cluster, 0, 1);
    for key in &KEYS[2..] {
        expect_ok(cluster.node(0), &format!("MIGRATE 127.0.0.1 {} {key} 0 5000", cluster.node(1).port()));
    }
    expect_ok(cluster.node(0), &format!("CLUSTER SETSLOT {SLOT} NODE {}", cluster.id(1)));
    find_all(&cluster);
}

#[test]
fn a_slot_goes_to_a_node_with_a_lower_epoch_when_both_are_told() {
    let cluster = Nodes::form(2, 0, &[]);
    // The second node owns this slot and has the greater epoch.
    let slot = 9000;
    expect_ok(cluster.node(0), &format!("CLUSTER SETSLOT {slot} NODE {}", cluster.id(0)));
    // The old owner still claims the slot, with the greater epoch. The new one must hear that before the old one is told.
    let count_heard = || {
        let info = cluster.node(0).ask("CLUSTER INFO");
        let count = info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_received:"));
        count.unwrap().trim().parse::<u64>().unwrap()
    };
    let before = count_heard();
    await_that("the nodes have exchanged messages", || count_heard() >= before + 3);
    expect_ok(cluster.node(1), &format!("CLUSTER SETSLOT {slot} NODE {}", cluster.id(0)));
    cluster.await_all("all know the new owner", |node| {
        let nodes = node.ask("CLUSTER NODES");
        let line = nodes.lines().find(|line| line.starts_with(&cluster.id(0))).unwrap().to_owned();
        line.split(' ').any(|word| word == slot.to_string())
    });
}

fn last_key() -> String {
    (0..).map(|number| format!("k{number}")).find(|key| cluster::slot(key.as_bytes()) == 16383).unwrap()
}

/// A shard with many writes joins one with few, whose primary fails before the new replicas have synced. Their offsets
/// are greater, but they belong to other data.
fn merge_and_fail(fail: impl Fn(&mut Vec<Option<Server>>)) {
    let nodes = form(Make::Ours, ["0 5460", "5461 10922", "10923 16382", "16383 16383"]).unwrap();
    let (few, many) = ("{b}few", last_key());
    expect_ok(&nodes[0], &format!("SET {few} 1"));
    for number in 0..2000 {
        expect_ok(&nodes[3], &format!("SET {many} {number}"));
    }
    for node in &nodes {
        expect_ok(node, "CONFIG SET cluster-replica-validity-factor 0");
    }
    // No replica gets a full sync during the test.
    expect_ok(&nodes[0], "CONFIG SET repl-diskless-sync-delay 600");
    let (target, source) = (nodes[0].ask("CLUSTER MYID"), nodes[3].ask("CLUSTER MYID"));
    expect_ok(&nodes[0], &format!("CLUSTER SETSLOT 16383 IMPORTING {source}"));
    expect_ok(&nodes[3], &format!("CLUSTER SETSLOT 16383 MIGRATING {target}"));
    expect_ok(&nodes[3], &format!("MIGRATE 127.0.0.1 {} {many} 0 5000", nodes[0].port()));
    expect_ok(&nodes[0], &format!("CLUSTER SETSLOT 16383 NODE {target}"));
    let port = format!("master_port:{}", nodes[0].port());
    await_that("the last shard follows the first", || {
        [3, 7].iter().all(|node: &usize| nodes[*node].ask("INFO replication").contains(&port))
    });
    await_data("the replica has the key", || nodes[4].ask("DBSIZE") == "2");
    let mut nodes: Vec<Option<Server>> = nodes.into_iter().map(Some).collect();
    fail(&mut nodes);
    let running = || nodes.iter().enumerate().filter(|(index, _)| *index != 0).filter_map(|(_, node)| node.as_ref());
    await_that("a replica leads the first shard", || running().filter(|node| leads(node)).count() == 3);
    let heir = nodes[4].as_ref().unwrap();
    assert!(leads(heir), "a replica without the shard's data took over");
    await_that("the cluster works", || running().all(|node| node.ask("CLUSTER INFO").contains("cluster_state:ok")));
    let known: Vec<&Server> = running().collect();
    assert_eq!((get(&known, few), get(&known, &many)), ("1".to_owned(), "1999".to_owned()));
    for node in [3, 7] {
        let log = nodes[node].as_ref().unwrap().log();
        let elections: Vec<&str> = log.lines().filter(|line| line.contains("Start of election")).collect();
        assert!(elections.iter().all(|line| line.contains("offset 0")), "{elections:?}");
    }
}

#[test]
fn a_replica_with_another_shards_data_does_not_take_over_from_a_primary_that_dies() {
    merge_and_fail(|nodes| drop(nodes[0].take()));
}

#[test]
fn a_replica_with_another_shards_data_does_not_take_over_from_a_primary_that_stands_still() {
    merge_and_fail(|nodes| quorate_interop::signal(nodes[0].as_ref().unwrap().pid(), "-STOP"));
}
