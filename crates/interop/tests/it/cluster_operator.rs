//! Tests `quorate cluster` with our nodes, with Redis', and with both.

use std::process::{Command, Output};

use quorate_client::Reply;
use quorate_interop::{Make, Server, Talk, await_data, await_that, binary};

use quorate_interop::Make::{Ours, Redis};

fn start(make: Make) -> Option<Server> {
    quorate_interop::cluster::start(make, &[]).map(|(node, _)| node)
}

fn run(words: &[&str]) -> Output {
    let output = Command::new(binary()).arg("cluster").args(words).output().unwrap();
    println!("{words:?}\n{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    output
}

fn succeed(words: &[&str]) -> String {
    let output = run(words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn form(makes: &[Make], replicas: usize) -> Option<(Vec<Server>, Vec<String>)> {
    let nodes: Vec<Server> = makes.iter().map(|make| start(*make)).collect::<Option<_>>()?;
    let places: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
    let mut words = vec!["create"];
    words.extend(places.iter().map(String::as_str));
    let replicas = replicas.to_string();
    words.extend(["--replicas", &replicas, "--yes"]);
    let told = succeed(&words);
    assert!(told.contains("[OK] All 16384 slots covered."), "{told}");
    for number in 0..500 {
        set(&nodes, &format!("key:{number}"));
    }
    Some((nodes, places))
}

fn set(nodes: &[Server], key: &str) {
    let takes = |node: &Server| {
        node.connect().call(&["SET", key, key]).is_ok_and(|reply| reply == Reply::Simple(b"OK".to_vec()))
    };
    await_that("a node accepts the write", || nodes.iter().any(takes));
}

fn assert_all_there(nodes: &[Server]) {
    let clients = std::cell::RefCell::new(nodes.iter().map(Server::connect).collect::<Vec<_>>());
    for number in 0..500 {
        let key = format!("key:{number}");
        // A node may still report the cluster as down for a moment.
        await_that(&key, || {
            let is_it = |reply| reply == Reply::Bulk(key.clone().into());
            clients.borrow_mut().iter_mut().any(|client| is_it(client.call(&["GET", &key]).unwrap()))
        });
    }
}

fn sizes(place: &str) -> Vec<usize> {
    let told = succeed(&["check", place]);
    let count = |line: &str| line.split_once(" slots) master")?.0.rsplit_once('(')?.1.parse().ok();
    told.lines().filter_map(count).collect()
}

#[test]
fn nodes_come_and_go_by_one_command_each_and_leave_the_cluster_balanced() {
    let (mut nodes, places) = form(&[Ours; 6], 1).unwrap();
    let first = places[0].as_str();
    nodes.push(start(Ours).unwrap());
    let new = nodes[6].address().to_string();
    succeed(&["add-node", &new, first]);
    let mut all = sizes(first);
    all.sort_unstable();
    assert_eq!(all, [4096, 4096, 4096, 4096]);
    assert_all_there(&nodes);
    nodes.push(start(Ours).unwrap());
    let follower = nodes[7].address().to_string();
    succeed(&["add-node", &follower, first, "--replica-of"]);
    await_that("the node follows the primary without a replica", || {
        nodes[6].ask("INFO replication").contains("connected_slaves:1")
    });
    succeed(&["del-node", first, &new, "--yes"]);
    let mut all = sizes(first);
    all.sort_unstable();
    assert_eq!(all.iter().sum::<usize>(), 16384);
    assert!(all.len() == 3 && all[2] - all[0] <= 2, "{all:?}");
    assert_all_there(&nodes[..6]);
    assert_eq!(nodes[6].ask("CLUSTER INFO").lines().nth(5), Some("cluster_known_nodes:1"));
}

#[test]
fn a_dry_run_shows_and_changes_nothing() {
    let (nodes, places) = form(&[Ours; 3], 0).unwrap();
    let weight = format!("{}=0", places[1]);
    let told = succeed(&["rebalance", &places[0], "--weight", &weight, "--dry-run", "--json"]);
    assert!(told.starts_with("{\"moves\":[{\"from\":") && told.contains("\"atomic\":true"), "{told}");
    assert_eq!(sizes(&places[0]).len(), 3);
    let refused = run(&["rebalance", &places[0], "--weight", &weight]);
    assert!(!refused.status.success(), "the command must not run without --yes");
    succeed(&["rebalance", &places[0], "--weight", &weight, "--yes"]);
    let all = sizes(&places[0]);
    assert!(all.contains(&8192), "{all:?}");
    assert_all_there(&nodes);
}

fn counts(nodes: &[Server]) -> Vec<i64> {
    nodes.iter().map(|node| node.ask("DBSIZE").parse().unwrap()).collect()
}

#[test]
fn what_slots_weigh_is_shared_out_as_their_number_is() {
    let (nodes, places) = form(&[Ours; 3], 0).unwrap();
    // All of these keys are in one third of the slots, so equal shares of the slots are unequal shares of the keys.
    let of_first = |number: &u32| quorate_interop::cluster::slot(format!("{{{number}}}").as_bytes()) < 5461;
    let tags: Vec<u32> = (0..).filter(of_first).take(300).collect();
    for tag in &tags {
        set(&nodes, &format!("{{{tag}}}"));
    }
    let told = succeed(&["rebalance", &places[0], "--by", "keys", "--dry-run"]);
    assert!(told.contains(">>> Shares of the keys:") && counts(&nodes).iter().max() > Some(&400), "{told}");
    succeed(&["rebalance", &places[0], "--by", "keys", "--yes"]);
    await_data("each has a third of the keys", || {
        let counts = counts(&nodes);
        counts.iter().sum::<i64>() == 800 && counts.iter().all(|count| (*count - 266).abs() <= 8)
    });
    assert_all_there(&nodes);
    let refused = run(&["rebalance", &places[0], "--by", "load", "--yes"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cluster-slot-stats-enabled yes"));
    for node in &nodes {
        assert_eq!(node.ask("CONFIG SET cluster-slot-stats-enabled yes"), "OK");
    }
    let stop = std::sync::atomic::AtomicBool::new(false);
    let told = std::thread::scope(|scope| {
        scope.spawn(|| {
            let begun = std::time::Instant::now();
            while !stop.load(std::sync::atomic::Ordering::Relaxed) && begun.elapsed().as_secs() < 60 {
                let mut client = nodes[0].connect();
                (0..100).for_each(|_| drop(client.call(&["GET", &format!("{{{}}}", tags[0])])));
                tags.iter().for_each(|tag| drop(client.call(&["GET", &format!("{{{tag}}}")])));
            }
        });
        let told = succeed(&["rebalance", &places[0], "--by", "traffic", "--measure", "1", "--dry-run", "--json"]);
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        told
    });
    assert!(told.starts_with("{\"moves\":[{\"from\":"), "{told}");
}

#[test]
fn real_nodes_are_managed_alike() {
    let Some((mut nodes, places)) = form(&[Redis; 3], 0) else { return };
    nodes.push(start(Redis).unwrap());
    let new = nodes[3].address().to_string();
    succeed(&["add-node", &new, &places[0], "--no-rebalance"]);
    let told = succeed(&["reshard", &places[0], "--to", &new, "--slots", "100", "--yes"]);
    assert!(told.contains("key by key"), "{told}");
    let mut all = sizes(&places[0]);
    all.sort_unstable();
    assert_eq!(all[0], 100);
    // A Redis node that has just joined reports the cluster as down for two seconds. `reshard` must wait for that.
    nodes.push(start(Redis).unwrap());
    let newest = nodes[4].address();
    let known = nodes[0].ask("CLUSTER NODES");
    let myself = known.lines().find(|line| line.contains("myself")).unwrap();
    let bus = myself.split(['@', ' ']).nth(2).unwrap();
    let place = nodes[0].address();
    let met = nodes[4].ask(&format!("CLUSTER MEET {} {} {bus}", place.ip(), place.port()));
    assert_eq!(met, "OK");
    let known = |node: &Server| node.ask("CLUSTER INFO").contains("cluster_known_nodes:5\r");
    await_that("all nodes know the new one", || nodes.iter().all(known));
    succeed(&["reshard", &places[0], "--to", &newest.to_string(), "--slots", "900", "--yes"]);
    assert_all_there(&nodes);
}

#[test]
fn slots_move_between_our_node_and_a_real_one_key_by_key() {
    let Some((nodes, places)) = form(&[Ours, Redis, Ours], 0) else { return };
    for (from, to) in [(0, 1), (1, 2)] {
        let words = ["reshard", &places[0], "--from", &places[from], "--to", &places[to], "--slots", "200", "--yes"];
        let told = succeed(&words);
        assert!(told.contains("key by key"), "{told}");
        assert_all_there(&nodes);
    }
    let told = succeed(&["reshard", &places[0], "--from", &places[2], "--to", &places[0], "--slots", "200", "--yes"]);
    assert!(told.contains("as a whole"), "{told}");
    assert_all_there(&nodes);
}

#[test]
fn what_was_broken_off_is_finished_and_what_nobody_has_is_given_to_somebody() {
    let (nodes, places) = form(&[Ours; 3], 0).unwrap();
    let id = |index: usize| nodes[index].ask("CLUSTER MYID");
    let say = |index: usize, line: &str| nodes[index].ask(line);
    // Slot 0 is moving, slot 1 is marked on one side only, and slot 2 has no owner.
    assert_eq!(say(1, &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(0))), "OK");
    assert_eq!(say(0, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(1))), "OK");
    assert_eq!(say(0, &format!("CLUSTER SETSLOT 1 MIGRATING {}", id(1))), "OK");
    (0..3).for_each(|index| assert_eq!(say(index, "CLUSTER DELSLOTS 2"), "OK"));
    assert!(!run(&["check", &places[0]]).status.success());
    succeed(&["fix", &places[0], "--yes"]);
    await_that("all nodes agree", || run(&["check", &places[0]]).status.success());
    assert_all_there(&nodes);
}

#[test]
fn every_node_is_restarted_in_its_turn_and_no_write_is_lost() {
    let (mut nodes, places) = form(&[Ours; 6], 1).unwrap();
    let buses: Vec<String> = nodes.iter().map(bus_of).collect();
    let mut command = Command::new(binary());
    command.args(["cluster", "upgrade", &places[0], "--yes"]).stdout(std::process::Stdio::piped());
    let mut upgrade = command.spawn().unwrap();
    let told = std::io::BufReader::new(upgrade.stdout.take().unwrap());
    let (mut restarted, mut awaited) = (Vec::new(), 0);
    for line in std::io::BufRead::lines(told) {
        let line = line.unwrap();
        println!("{line}");
        awaited += usize::from(line.starts_with(">>> Waiting for "));
        let Some(place) = line.strip_prefix(">>> Restart ").and_then(|rest| rest.strip_suffix(" now")) else {
            continue;
        };
        let index = places.iter().position(|known| known == place).unwrap();
        assert!(nodes[index].ask("INFO replication").contains("role:slave"), "{place} still leads");
        let options = ["--cluster-enabled", "yes", "--cluster-port", &buses[index]];
        nodes[index].restart_as(Make::Ours, &options);
        restarted.push(index);
    }
    assert!(upgrade.wait().unwrap().success());
    assert!(awaited > 0, "the command does not say what it is waiting for");
    restarted.sort_unstable();
    assert_eq!(restarted, [0, 1, 2, 3, 4, 5]);
    assert_all_there(&nodes);
}

fn bus_of(node: &Server) -> String {
    let known = node.ask("CLUSTER NODES");
    let myself = known.lines().find(|line| line.contains("myself")).unwrap();
    myself.split(['@', ' ', ',']).nth(2).unwrap().to_owned()
}

#[test]
fn a_backup_is_a_snapshot_of_each_shard() {
    for make in [Ours, Redis] {
        let Some((_nodes, places)) = form(&[make; 3], 0) else { return };
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("redis-node-of-a-former-primary.rdb"), "").unwrap();
        succeed(&["backup", &places[0], &place.path().display().to_string()]);
        assert!(place.path().join("redis-node-of-a-former-primary.rdb.old").exists());
        let files = std::fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().path());
        let snapshots: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "rdb")).collect();
        assert_eq!(snapshots.len(), 3);
        let count =
            |path: &std::path::PathBuf| -> usize { Server::start_with(&[], path).ask("DBSIZE").parse().unwrap() };
        assert_eq!(snapshots.iter().map(count).sum::<usize>(), 500);
        let listed: serde_json::Value =
            serde_json::from_slice(&std::fs::read(place.path().join("nodes.json")).unwrap()).unwrap();
        assert_eq!(listed.as_array().unwrap().len(), 3);
    }
}

#[test]
fn the_keys_of_a_server_that_stands_alone_are_taken_over() {
    let (nodes, places) = form(&[Ours; 3], 0).unwrap();
    for make in [Ours, Redis] {
        let Some(alone) = Server::of(make, &[]) else { return };
        let mut client = alone.connect();
        for number in 0..1000 {
            assert_eq!(client.ask(&format!("SET alone:{number} {number}")), "OK");
        }
        let from = alone.address().to_string();
        let copy = succeed(&["import", &places[0], "--from", &from, "--copy", "--yes", "--replace"]);
        assert!(copy.contains("[OK] 1000 keys copied."), "{copy}");
        let refused = run(&["import", &places[0], "--from", &from, "--yes"]);
        assert!(!refused.status.success(), "the import must not replace existing keys");
        succeed(&["import", &places[0], "--from", &from, "--replace", "--yes"]);
        assert_eq!(client.ask("DBSIZE"), "0");
        let count = |node: &Server| node.ask("DBSIZE").parse::<usize>().unwrap();
        assert_eq!(nodes.iter().map(count).sum::<usize>(), 1500);
    }
}

#[test]
fn the_server_that_gives_its_keys_does_not_get_the_password_of_the_cluster() {
    let node = start(Ours).unwrap();
    let source = Server::start(&[]);
    for line in ["CLUSTER ADDSLOTSRANGE 0 16383", "CONFIG SET requirepass secret"] {
        assert_eq!(node.ask(line), "OK");
    }
    let [to, from] = [&node, &source].map(|server| server.address().to_string());
    let imports = |password: Option<&str>| {
        let mut command = Command::new(binary());
        command.args(["cluster", "import", &to, "--from", &from, "--dry-run"]).env("REDISCLI_AUTH", "secret");
        let output = command.envs(password.map(|password| ("QUORATE_FROM_AUTH", password))).output().unwrap();
        println!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.success()
    };
    // A server without a password refuses any password.
    assert!(imports(None));
    assert_eq!(source.ask("CONFIG SET requirepass other"), "OK");
    assert!(!imports(None) && imports(Some("other")));
}

#[test]
fn a_dead_replica_is_deleted_before_redis_suspects_it() {
    let Some((mut nodes, places)) = form(&[Redis; 6], 1) else { return };
    let say = |node: &Server, line| node.ask(line);
    let replica = nodes.iter().rposition(|node| say(node, "INFO replication").contains("role:slave")).unwrap();
    for node in &nodes {
        assert_eq!(say(node, "CONFIG SET cluster-node-timeout 600000"), "OK");
    }
    let id = say(&nodes.remove(replica), "CLUSTER MYID");
    await_that("the node can be deleted", || run(&["del-node", &places[0], &id, "--yes"]).status.success());
    assert!(nodes.iter().all(|node| !say(node, "CLUSTER NODES").contains(&id)));
}
