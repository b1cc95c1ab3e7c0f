//! Tests clusters of our nodes and Redis', which redis-cli forms.

use std::collections::BTreeSet;

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::{Make, Server, TIMEOUT, Talk, assert_in_time, await_that};

use quorate_interop::Make::{Ours, Redis};

struct Nodes(Vec<Option<Server>>);

impl Nodes {
    fn form(makes: &[Make], options: &[&str]) -> Option<Nodes> {
        let mut nodes = Vec::new();
        for make in makes {
            nodes.push(Some(start(*make, options)?));
        }
        let replicas = (makes.len() / 3 - 1).to_string();
        let nodes = Nodes(nodes);
        let mut command = Command::new("redis-cli");
        command.args(["--cluster", "create"]).args(nodes.running().map(|node| node.address().to_string()));
        let Ok(output) = command.args(["--cluster-replicas", &replicas, "--cluster-yes"]).output() else {
            quorate_stdx::skip_without("redis-cli");
            return None;
        };
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("[OK] All 16384 slots covered."), "{text}");
        nodes.await_all("the cluster works", |node| node.ask("CLUSTER INFO").contains("cluster_state:ok"));
        nodes.await_all("replicas follow", |node| {
            let text = node.ask("INFO replication");
            text.contains("role:master") || text.contains("master_link_status:up")
        });
        // A Redis node gives a replica no vote before it knows that it is one.
        nodes.await_agreement();
        Some(nodes)
    }

    fn running(&self) -> impl Iterator<Item = &Server> {
        self.0.iter().flatten()
    }

    fn node(&self, index: usize) -> &Server {
        self.0[index].as_ref().unwrap()
    }

    fn await_all(&self, what: &str, is_so: impl Fn(&Server) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.running().all(&is_so) {
            assert_in_time!(
                Instant::now() < deadline,
                "timed out waiting until {what}\n{}",
                self.node_alive().ask("CLUSTER NODES")
            );
            quorate_interop::pause();
        }
    }

    fn node_alive(&self) -> &Server {
        self.running().next().unwrap()
    }

    fn await_agreement(&self) {
        let first = || told_by(self.node_alive());
        self.await_all("all nodes report the same cluster", |node| told_by(node) == first());
    }

    /// redis-cli asks one node after the other while gossip goes on, so a first check can fail.
    fn await_clean_check(&self) {
        await_that("redis-cli finds nothing wrong", || {
            let mut command = Command::new("redis-cli");
            command.args(["--cluster", "check"]).arg(self.node_alive().address().to_string());
            let told = String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned();
            println!("{told}");
            told.contains("[OK] All 16384 slots covered") && !told.contains("[ERR]")
        });
    }

    fn set(&self, key: &str, value: &str) -> bool {
        self.running().any(|node| {
            let mut client = node.connect();
            client.call(&["SET", key, value]).is_ok_and(|reply| reply == Reply::Simple(b"OK".to_vec()))
        })
    }

    fn get(&self, key: &str) -> Option<String> {
        self.running().find_map(|node| match node.connect().call(&["GET", key]) {
            Ok(Reply::Bulk(value)) => Some(String::from_utf8(value).unwrap()),
            _ => None,
        })
    }
}

fn start(make: Make, options: &[&str]) -> Option<Server> {
    quorate_interop::cluster::start(make, options).map(|(node, _)| node)
}

/// Removes the parts of CLUSTER NODES that differ from node to node: `myself`, and the times of the last heartbeats.
fn told_by(node: &Server) -> BTreeSet<String> {
    let text = node.ask("CLUSTER NODES");
    let line = |line: &str| {
        let mut words: Vec<String> = line.replace("myself,", "").split(' ').map(str::to_owned).collect();
        words.drain(4..6);
        words.join(" ")
    };
    text.lines().map(line).collect()
}

#[test]
fn our_nodes_and_real_ones_are_one_cluster_and_replace_each_other() {
    let Some(mut nodes) = Nodes::form(&[Ours, Redis, Ours, Redis, Ours, Redis], &[]) else { return };
    nodes.await_agreement();
    let keys: Vec<String> = (0..100).map(|number| format!("key:{number}")).collect();
    assert!(keys.iter().all(|key| nodes.set(key, "1")));
    nodes.await_all("the replicas have the keys", |node| node.ask("DBSIZE") != "0");

    // Our replica must take over long before the node timeout of 15 s.
    nodes.0[1] = None;
    let killed = Instant::now();
    let deadline = killed + TIMEOUT;
    while !keys.iter().all(|key| nodes.set(key, "2")) {
        assert_in_time!(Instant::now() < deadline, "{}", nodes.node(0).log());
    }
    assert_in_time!(killed.elapsed() < Duration::from_secs(10), "took over after {:?}", killed.elapsed());
    assert!(keys.iter().all(|key| nodes.get(key).as_deref() == Some("2")));
    let leads = |node: &&Server| node.ask("INFO replication").contains("role:master");
    assert_eq!(nodes.running().filter(leads).count(), 3);
    nodes.await_agreement();
}

/// However short its link was, the replica has every acknowledged write.
#[test]
fn a_replica_whose_primary_dies_as_soon_as_it_has_its_data_takes_over() {
    let Some(mut nodes) = Nodes::form(&[Ours; 3], &[]) else { return };
    let keys: Vec<String> = (0..100).map(|number| format!("key:{number}")).collect();
    assert!(keys.iter().all(|key| nodes.set(key, "1")));
    let (replica, primary) = (start(Ours, &[]).unwrap(), nodes.node(0).ask("CLUSTER MYID"));
    let mut client = replica.connect();
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", nodes.node(0).address().port(), bus_port(nodes.node(0)));
    assert_eq!(client.ask(&meet), "OK");
    nodes.0.push(Some(replica));
    nodes.await_all("all know each other", |node| node.ask("CLUSTER INFO").contains("cluster_known_nodes:4"));
    let deadline = Instant::now() + TIMEOUT;
    while client.ask(&format!("CLUSTER REPLICATE {primary}")) != "OK" {
        assert_in_time!(Instant::now() < deadline, "{}", nodes.node(3).log());
        quorate_interop::pause();
    }
    while !client.ask("INFO replication").contains("master_link_status:up") {
        assert_in_time!(Instant::now() < deadline, "{}", nodes.node(3).log());
    }
    nodes.0[0] = None;
    let deadline = Instant::now() + TIMEOUT;
    while !keys.iter().all(|key| nodes.get(key).as_deref() == Some("1")) {
        assert!(Instant::now() < deadline, "keys are lost\n{}", nodes.node(3).log());
        quorate_interop::pause();
    }
}

/// The empty primary is back before a node has missed it. A full sync would then empty its replica.
#[test]
fn a_primary_that_is_back_at_once_with_nothing_yields_to_a_replica_that_has_everything() {
    let Some(mut nodes) = Nodes::form(&[Ours; 6], &[]) else { return };
    let keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    assert!(keys.iter().all(|key| nodes.set(key, "1")));
    // Acknowledged writes may still be on their way to the replicas, which must have them before the primary dies.
    for primary in 0..3 {
        assert_eq!(nodes.node(primary).ask("WAIT 1 30000"), "1");
    }
    let bus = bus_port(nodes.node(0));
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let began = Instant::now();
    let program = [quorate_interop::binary(), "server".into()];
    nodes.0[0].as_mut().unwrap().kill_and_start(&program, &options);
    println!("back after {:?}", began.elapsed());
    let mut first = nodes.node(0).connect();
    assert!(matches!(first.call(&["SET", "key:0", "2"]).unwrap(), Reply::Error(_)), "the node must refuse writes");
    let deadline = Instant::now() + TIMEOUT;
    while !keys.iter().all(|key| nodes.get(key).as_deref() == Some("1")) {
        assert!(Instant::now() < deadline, "keys are lost\n{}", nodes.node(0).log());
        quorate_interop::pause();
    }
    let follows = |node: &Server| {
        let text = node.ask("INFO replication");
        text.contains("role:slave") && text.contains("master_link_status:up")
    };
    while !follows(nodes.node(0)) {
        assert_in_time!(Instant::now() < deadline, "{}", nodes.node(0).log());
        quorate_interop::pause();
    }
    nodes.await_agreement();
}

fn bus_port(node: &Server) -> String {
    let text = node.ask("CLUSTER NODES");
    let own = text.lines().find(|line| line.contains("myself")).unwrap();
    let address = own.split(' ').nth(1).unwrap().split(',').next().unwrap();
    address.split_once('@').unwrap().1.to_owned()
}

#[test]
fn a_manual_failover_swaps_our_node_and_a_real_one_and_loses_nothing() {
    let Some(nodes) = Nodes::form(&[Ours, Redis, Ours, Redis, Ours, Redis], &[]) else { return };
    let keys: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    assert!(keys.iter().all(|key| nodes.set(key, "1")));
    for replica in [3, 4] {
        assert_eq!(nodes.node(replica).ask("CLUSTER FAILOVER"), "OK");
        let deadline = Instant::now() + TIMEOUT;
        while !nodes.node(replica).ask("INFO replication").contains("role:master") {
            assert_in_time!(Instant::now() < deadline, "{}", nodes.node(replica).log());
            quorate_interop::pause();
        }
        nodes.await_agreement();
        assert!(keys.iter().all(|key| nodes.get(key).as_deref() == Some("1")));
    }
    nodes.await_clean_check();
}

#[test]
fn redis_cli_moves_slots_between_our_node_and_a_real_one_both_ways() {
    let Some(nodes) = Nodes::form(&[Ours, Redis, Ours, Redis, Ours, Redis], &[]) else { return };
    let keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    assert!(keys.iter().all(|key| nodes.set(key, key)));
    let id = |index: usize| nodes.node(index).ask("CLUSTER MYID");
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        nodes.await_clean_check();
        let mut command = Command::new("redis-cli");
        command.args(["--cluster", "reshard"]).arg(nodes.node(0).address().to_string());
        command.args(["--cluster-from", &id(from), "--cluster-to", &id(to), "--cluster-slots", "300", "--cluster-yes"]);
        let text = String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned();
        let tail = &text[text.len().saturating_sub(600)..];
        assert!(!text.contains("ERR"), "{tail}");
        nodes.await_agreement();
        assert!(keys.iter().all(|key| nodes.get(key).as_ref() == Some(key)), "after {from} to {to}");
    }
    nodes.await_clean_check();
}
