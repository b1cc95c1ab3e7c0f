//! Tests nodes that form a cluster by themselves, and nodes that stay outside: those of another cluster, and those
//! without the secret. Also tests a cluster that has lost most of its primaries, and one with a witness.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::cluster::{form, node, slot};
use quorate_interop::steady::{Plan, Steady};
use quorate_interop::{
    Make, Nodes, Server, Talk, assert_in_time, await_data, await_that, binary, free_port, is_measurement,
};
use quorate_stdx::Rng;
use rustix::process::{Pid, Signal, kill_process};

fn count_known(node: &Server) -> usize {
    node.cluster_info("cluster_known_nodes").parse().unwrap()
}

fn meet(node: &Server, other: &Server, bus: u16) {
    assert_eq!(node.ask(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port())), "OK");
}

/// The ports of a node: for clients, and of the bus.
type Ports = (u16, u16);

fn free_ports(count: usize) -> Vec<Ports> {
    (0..count).map(|_| (free_port(), free_port())).collect()
}

/// The options of the node with these ports. All nodes have the same, except for the ports.
fn options((_, bus): Ports, seeds: &[Ports]) -> Vec<String> {
    let common = "--cluster-enabled yes --appendonly yes --network-threads 1 --cluster-node-timeout 2000 \
                  --cluster-secret correct-horse";
    let seeds = seeds.iter().map(|(port, bus)| format!("127.0.0.1:{port}@{bus}"));
    let own = ["--cluster-port".to_owned(), bus.to_string(), "--cluster-join".to_owned()];
    common.split_whitespace().map(str::to_owned).chain(own).chain(seeds).collect()
}

fn start(ports: Ports, seeds: &[Ports]) -> Server {
    let options = options(ports, seeds);
    Server::start_at(ports.0, &options.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Waits until the nodes are one cluster that works, with three primaries. Returns its ID.
fn await_cluster(nodes: &[Server]) -> String {
    let count = nodes.len().to_string();
    let expected = [("cluster_state", "ok"), ("cluster_slots_ok", "16384"), ("cluster_size", "3")];
    let is_whole = |node: &Server| {
        let is_complete = node.cluster_info("cluster_known_nodes") == count;
        is_complete && expected.iter().all(|(field, value)| node.cluster_info(field) == *value)
    };
    await_that("the nodes form a cluster", || nodes.iter().all(is_whole));
    let mut ids: Vec<String> = nodes.iter().map(|node| node.cluster_info("cluster_id")).collect();
    ids.dedup();
    assert!(ids.len() == 1 && !ids[0].is_empty(), "{ids:?}");
    ids.remove(0)
}

/// Sends a request about each of some keys, which are in slots of all primaries.
fn for_all_keys(nodes: Vec<Server>, command: &str) -> (Vec<Server>, Vec<Reply>) {
    let cluster = Nodes { nodes: nodes.into_iter().map(Some).collect(), plain_ports: Vec::new() };
    let mut router = cluster.router(0);
    let keys = (0..50).map(|number| format!("key:{number}"));
    let ask = |key: String| {
        let words = [command.as_bytes(), key.as_bytes(), b"value"];
        router.call(key.as_bytes(), &words[..if command == "SET" { 3 } else { 2 }])
    };
    let replies = keys.map(ask).collect();
    (cluster.nodes.into_iter().flatten().collect(), replies)
}

#[test]
fn six_nodes_form_one_cluster_whatever_the_order_of_their_starts() {
    for seed in 0..if is_measurement() { 20 } else { 2 } {
        let mut rng = Rng::new(seed);
        let seeds = free_ports(6);
        let mut left = seeds.clone();
        let mut nodes = Vec::new();
        while !left.is_empty() {
            nodes.push(start(left.swap_remove(rng.below(left.len() as u64) as usize), &seeds));
        }
        let begun = Instant::now();
        await_cluster(&nodes);
        let (nodes, replies) = for_all_keys(nodes, "SET");
        println!("order {seed}: all slots accept writes after {:.1?}", begun.elapsed());
        let limit = Duration::from_secs(if is_measurement() { 5 } else { 10 });
        assert_in_time!(begun.elapsed() < limit, "the cluster has formed after {:?}", begun.elapsed());
        assert!(replies.iter().all(|reply| *reply == Reply::Simple(b"OK".to_vec())), "{replies:?}");
        let count_replicas = || nodes[0].ask("CLUSTER NODES").lines().filter(|line| line.contains("slave")).count();
        await_that("each primary has a replica", || count_replicas() == 3);
    }
}

#[test]
fn nodes_find_each_other_again_when_all_have_new_addresses() {
    let seeds = free_ports(6);
    let mut nodes: Vec<Server> = seeds.iter().map(|ports| start(*ports, &seeds)).collect();
    let id = await_cluster(&nodes);
    let late = free_ports(1);
    nodes.push(start(late[0], &seeds));
    assert_eq!(await_cluster(&nodes), id, "a later node joins the cluster");
    let (mut nodes, _) = for_all_keys(nodes, "SET");
    for node in &nodes[..6] {
        await_data("each replica has the keys of its primary", || {
            let role = node.ask("INFO replication");
            role.contains("role:master") || role.contains("master_link_status:up")
        });
    }

    for node in &nodes {
        kill_process(Pid::from_raw(node.pid().try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    }
    let seeds = free_ports(7);
    for (node, ports) in nodes.iter_mut().zip(&seeds) {
        let options = options(*ports, &seeds);
        node.move_to(ports.0, &options.iter().map(String::as_str).collect::<Vec<_>>());
    }
    assert_eq!(await_cluster(&nodes), id);
    let (_, replies) = for_all_keys(nodes, "GET");
    assert!(replies.iter().all(|reply| *reply == Reply::Bulk(b"value".to_vec())), "{replies:?}");
}

#[test]
fn two_clusters_stay_apart_whoever_meets_whom() {
    let nodes = [0; 2].map(|_| node(Make::Ours).unwrap());
    for (node, _) in &nodes {
        assert_eq!(node.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    }
    let [(one, _), (other, bus)] = &nodes;
    await_that("both clusters have an ID", || {
        [one, other].iter().all(|node| !node.cluster_info("cluster_id").is_empty())
    });
    let ids = [one, other].map(|node| node.cluster_info("cluster_id"));
    assert_ne!(ids[0], ids[1]);

    meet(one, other, *bus);
    for (node, other) in [(one, &ids[1]), (other, &ids[0])] {
        let text = format!("it belongs to cluster {other}, and this node to");
        await_that("the log names the other cluster", || node.log().contains(&text));
    }
    await_that("the handshake has ended", || count_known(one) == 1);
    assert_eq!((count_known(other), one.cluster_info("cluster_size").as_str()), (1, "1"));

    // An operator can move a node on purpose.
    assert_eq!(other.ask("CLUSTER RESET"), "OK");
    meet(one, other, *bus);
    await_that("it has joined", || other.cluster_info("cluster_id") == ids[0]);
}

#[test]
fn a_replica_copies_nothing_from_another_node_at_the_address_of_its_primary() {
    let mut nodes = form(Make::Ours, ["0 16383"]).unwrap();
    let (replica, primary) = (nodes.pop().unwrap(), nodes.pop().unwrap());
    assert_eq!(replica.ask("CONFIG SET replica-refuse-empty-primary no"), "OK");
    assert_eq!(primary.ask("SET ours 1"), "OK");
    let count_keys = || replica.ask("DBSIZE");
    await_data("the replica has the key", || count_keys() == "1");

    let bus = free_port().to_string();
    let other = primary.replace(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    assert_eq!(other.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    await_that("the other node has keys", || other.ask("SET theirs 1") == "OK" && other.ask("SET more 1") == "OK");
    let refusals = || replica.log().matches("The address of our master belongs to another node").count();
    let before = refusals();
    await_that("the replica tries again", || refusals() > before);
    assert_eq!(count_keys(), "1");
}

#[test]
fn a_node_joins_only_with_the_secret_unless_it_can_know_none() {
    let [(member, member_bus), (other, _)] = [0; 2].map(|_| node(Make::Ours).unwrap());
    assert_eq!(member.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    assert_eq!(member.ask("CONFIG SET cluster-secret correct-horse"), "OK");
    // A handshake without an answer lasts as long as this, and the next one can't begin before.
    assert_eq!(other.ask("CONFIG SET cluster-node-timeout 1000"), "OK");
    meet(&other, &member, member_bus);
    await_that("the node is refused", || member.log().contains("it doesn't prove that it knows cluster-secret"));
    assert_eq!(other.ask("CONFIG SET cluster-secret battery-staple"), "OK");
    await_that("its secret is refused", || {
        meet(&other, &member, member_bus);
        member.log().contains("its cluster-secret differs from ours")
    });
    assert_eq!(count_known(&member), 1);
    assert_eq!(other.ask("CONFIG SET cluster-secret correct-horse"), "OK");
    await_that("the node joins", || {
        meet(&other, &member, member_bus);
        other.cluster_info("cluster_slots_assigned") == "16384"
    });

    let Some((redis, _)) = node(Make::Redis) else { return };
    assert_eq!(redis.ask("CONFIG SET cluster-node-timeout 1000"), "OK");
    let places = [&redis, &member].map(|node| node.address().to_string());
    let mut command = Command::new(binary());
    let joined = command.args(["cluster", "add-node", "--no-rebalance"]).args(&places).output().unwrap();
    assert!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    let nodes = [&redis, &member, &other];
    await_that("all nodes know the node of Redis", || nodes.iter().all(|node| count_known(node) == 3));
}

#[test]
fn one_command_recovers_a_cluster_that_has_lost_its_majority() {
    let options = "--cluster-node-timeout 1000 --cluster-allow-reads-when-down yes --network-threads 1";
    let cluster = Nodes::form(3, 1, &options.split(' ').collect::<Vec<_>>());
    let (mut nodes, _) = for_all_keys(cluster.nodes.into_iter().flatten().collect(), "SET");
    let count_keys = |index: usize| nodes[index].connect().call(&["DBSIZE"]).unwrap();
    await_data("the replicas have all keys", || (0..3).all(|index| count_keys(index) == count_keys(index + 3)));

    // The first shard loses its replica, too.
    drop((nodes.remove(3), nodes.drain(..2)));
    let is_down = |node: &Server| node.cluster_info("cluster_state") == "fail";
    await_that("the rest notices", || nodes.iter().all(is_down));
    let is_in_second = |key: &String| (5461..10922).contains(&slot(key.as_bytes()));
    let key = (0..50).map(|number| format!("key:{number}")).find(is_in_second).unwrap();
    let mut client = nodes[1].connect();
    assert_eq!(client.ask("READONLY"), "OK");
    assert_eq!(client.ask(&format!("GET {key}")), "value");

    let (entry, replica) = (nodes[0].address().to_string(), nodes[1].address());
    let recover = |option: &str| Command::new(binary()).args(["cluster", "recover", option, &entry]).output().unwrap();
    await_that("each node misses the lost ones", || recover("--dry-run").status.success());
    let told = String::from_utf8(recover("--dry-run").stdout).unwrap();
    assert!(told.contains(&format!("{replica} takes over")) && told.contains("No replica answers"), "{told}");
    let recovered = recover("--yes");
    assert!(recovered.status.success(), "{}", String::from_utf8_lossy(&recovered.stderr));

    let (nodes, values) = for_all_keys(nodes, "GET");
    for (number, value) in values.into_iter().enumerate() {
        let is_lost = slot(format!("key:{number}").as_bytes()) < 5461;
        let expected = if is_lost { Reply::Null } else { Reply::Bulk(b"value".to_vec()) };
        assert_eq!(value, expected, "key:{number}");
    }
    let (_, replies) = for_all_keys(nodes, "SET");
    assert!(replies.iter().all(|reply| *reply == Reply::Simple(b"OK".to_vec())), "{replies:?}");
}

/// A witness, a primary and a replica, in this order.
fn shard_with_witness() -> Vec<Server> {
    let seeds = free_ports(3);
    let start = |(ports, vote): (&Ports, &str)| {
        let options = options(*ports, &seeds);
        let more =
            ["--cluster-shards", "1", "--cluster-node-timeout", "1000", "--appendonly", "no", "--cluster-vote", vote];
        Server::start_at(ports.0, &options.iter().map(String::as_str).chain(more).collect::<Vec<_>>())
    };
    let mut nodes: Vec<Server> = seeds.iter().zip(["witness", "always", "always"]).map(start).collect();
    let is_replica = |node: &Server| node.ask("INFO replication").contains("master_link_status:up");
    let works =
        |node: &Server| node.cluster_info("cluster_voters") == "3" && node.cluster_info("cluster_state") == "ok";
    await_that("all three nodes vote", || nodes.iter().all(works) && nodes.iter().any(is_replica));
    nodes.sort_by_key(is_replica);
    nodes
}

#[test]
fn two_nodes_and_a_witness_survive_the_loss_of_any_one() {
    // A stopped process is as silent as a dead machine.
    for (signal, limit) in [(Signal::KILL, 500), (Signal::STOP, 1500)] {
        for (victim, name) in ["witness", "primary", "replica"].into_iter().enumerate() {
            let nodes = shard_with_witness();
            let seeds = nodes.iter().map(Server::address).collect();
            let client = Steady::start(Plan { seeds, rate: 4000, timeout: Duration::from_millis(50), password: None });
            kill_process(Pid::from_raw(nodes[victim].pid().try_into().unwrap()).unwrap(), signal).unwrap();
            await_that("the others agree", || nodes[(victim + 1) % 3].ask("CLUSTER NODES").contains(",fail "));
            let report = client.finish();
            println!("{signal:?} to the {name}: {report}");
            assert_eq!(report.lost, 0);
            assert!(!is_measurement() || report.latency(1.0) <= Duration::from_millis(limit));
        }
    }
}

#[test]
fn a_witness_takes_no_data_and_does_not_vote_beside_redis() {
    let nodes = shard_with_witness();
    let (witness, primary) = (&nodes[0], nodes[1].ask("CLUSTER MYID"));
    for order in [format!("REPLICATE {primary}"), "ADDSLOTS 1".to_owned(), format!("SETSLOT 1 IMPORTING {primary}")] {
        assert!(witness.ask(&format!("CLUSTER {order}")).contains("This node is a witness"), "{order}");
    }
    let status = Command::new(binary()).args(["status", &witness.address().to_string()]).output().unwrap();
    assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stdout));
    let rebalance = Command::new(binary())
        .args(["cluster", "rebalance", "--yes", &witness.address().to_string()])
        .output()
        .unwrap();
    assert!(rebalance.status.success(), "{}", String::from_utf8_lossy(&rebalance.stderr));
    let memory = std::fs::read_to_string(format!("/proc/{}/status", witness.pid())).unwrap();
    memory.lines().filter(|line| line.starts_with("Rss")).for_each(|line| println!("witness: {line}"));

    let Some((redis, bus)) = node(Make::Redis) else { return };
    meet(witness, &redis, bus);
    await_that("only the primary votes", || nodes.iter().all(|node| node.cluster_info("cluster_voters") == "1"));
    await_that("the log tells why", || witness.log().contains("cluster-vote has no effect"));
    await_that("Redis sees a cluster that works", || {
        count_known(&redis) == 4 && redis.cluster_info("cluster_state") == "ok"
    });
}
