//! Tests `quorate cluster` with our nodes, with Redis', and with both.

use std::io::BufReader;
use std::process::Stdio;

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::cluster::{addresses, keys_in, lone, start_all};
use quorate_interop::{
    Make, Process, Ran, Server, Talk, Traffic, assert_contains, await_data, await_that, cluster, quorate, tool,
};
use serde_json::Value;

use super::{QUICK_GOSSIP, load_function, order_all};

const KEYS: usize = 500;

/// Runs `quorate cluster`. `@1` stands for the address of `nodes[1]`.
fn run(nodes: &[Server], line: &str) -> Ran {
    let place =
        |line: String, (index, node): (usize, &Server)| line.replace(&format!("@{index}"), &node.address().to_string());
    tool(&nodes.iter().enumerate().fold(format!("cluster {line}"), place))
}

fn form(makes: &[Make], replicas: usize) -> Option<Vec<Server>> {
    let nodes = start_all(makes, &QUICK_GOSSIP)?;
    assert_contains(&cluster::create(&nodes, replicas), &["[OK] All 16384 slots covered."]);
    nodes[0].write_keys(0..KEYS);
    Some(nodes)
}

fn assert_all_there(nodes: &[Server]) {
    await_data("the cluster has all keys", || nodes[0].lost_keys(0..KEYS).is_empty());
}

/// The numbers of slots of the primaries, in ascending order.
fn sizes(nodes: &[Server]) -> Vec<usize> {
    let count = |line: &str| line.split_once(" slots) master")?.0.rsplit_once('(')?.1.parse().ok();
    let mut sizes = Vec::from_iter(run(nodes, "check @0").must().lines().filter_map(count));
    sizes.sort_unstable();
    sizes
}

#[test]
fn nodes_come_and_go_by_one_command_each_and_leave_the_cluster_balanced() {
    let mut nodes = form(&[Ours; 6], 1).unwrap();
    nodes.extend([lone(&[]), lone(&[])]);
    run(&nodes, "add-node @6 @0").must();
    assert_eq!(sizes(&nodes), [4096; 4]);
    assert_all_there(&nodes);
    // It must follow the primary without a replica.
    run(&nodes, "add-node @7 @0 --replica-of").must();
    nodes[6].await_info("connected_slaves", "1");
    run(&nodes, "del-node @0 @6 --yes").must();
    let all = sizes(&nodes);
    assert_eq!(all.iter().sum::<usize>(), 16384);
    assert!(all.len() == 3 && all[2] - all[0] <= 2, "{all:?}");
    assert_all_there(&nodes);
    assert_eq!(["cluster_known_nodes", "cluster_slots_assigned"].map(|name| nodes[6].cluster_info(name)), ["1", "0"]);
}

fn a_dry_run_shows_and_changes_nothing(nodes: &[Server]) {
    let told = run(nodes, "rebalance @0 --weight @1=0 --dry-run --json").must();
    assert!(told.starts_with("{\"moves\":[{\"from\":") && told.contains("\"atomic\":true"), "{told}");
    assert_eq!(sizes(nodes).len(), 3);
    assert!(!run(nodes, "rebalance @0 --weight @1=0").is_ok(), "the command must not run without --yes");
    run(nodes, "rebalance @0 --weight @1=0 --yes").must();
    assert!(sizes(nodes).contains(&8192), "{:?}", sizes(nodes));
    assert_all_there(nodes);
}

#[test]
fn what_slots_weigh_is_shared_out_as_their_number_is() {
    let nodes = form(&[Ours; 3], 0).unwrap();
    // All of these keys are in one third of the slots, so equal shares of the slots are unequal shares of the keys.
    let keys = Vec::from_iter(keys_in(0..5461).take(300));
    nodes[0].connect().fill(100, keys.iter().map(|key| format!("SET {key} 1")));
    let counts = || nodes.iter().map(Server::key_count);
    run(&nodes, "rebalance @0 --by keys --dry-run").require(0, ">>> Shares of the keys:");
    assert!(counts().max() > Some(400));
    run(&nodes, "rebalance @0 --by keys --yes").must();
    let is_even = || counts().all(|count| count.abs_diff(266) <= 8);
    await_data("each has a third of the keys", || counts().sum::<usize>() == 800 && is_even());
    assert_all_there(&nodes);
    run(&nodes, "rebalance @0 --by load --yes").require_refusal("cluster-slot-stats-enabled yes");
    order_all(nodes.iter(), "CONFIG SET cluster-slot-stats-enabled yes");
    let reader = |_, traffic: &Traffic| {
        let mut client = nodes[0].connect();
        let hot = std::iter::repeat_n(&keys[0], 100);
        for key in hot.chain(&keys).cycle().take_while(|_| traffic.goes_on()) {
            drop(client.ask(&format!("GET {key}")));
        }
    };
    Traffic::during(0..1, reader, |_| {
        let told = run(&nodes, "rebalance @0 --by traffic --measure 1 --dry-run --json").must();
        assert!(told.starts_with("{\"moves\":[{\"from\":"), "{told}");
    });
}

fn a_backup_is_a_snapshot_of_each_shard(nodes: &[Server]) {
    let place = tempfile::tempdir().unwrap();
    std::fs::write(place.path().join("redis-node-of-a-former-primary.rdb"), "").unwrap();
    run(nodes, &format!("backup @0 {}", place.path().display())).must();
    assert!(place.path().join("redis-node-of-a-former-primary.rdb.old").exists());
    let files = std::fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().path());
    let snapshots: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "rdb")).collect();
    assert_eq!(snapshots.len(), 3);
    assert_eq!(snapshots.iter().map(|path| Server::start_with(&[], path).key_count()).sum::<usize>(), KEYS);
    let listed: Value = serde_json::from_slice(&std::fs::read(place.path().join("nodes.json")).unwrap()).unwrap();
    assert_eq!(listed.as_array().unwrap().len(), 3);
}

#[test]
fn real_nodes_are_managed_alike() {
    let Some(mut nodes) = form(&[Redis; 3], 0) else { return };
    a_backup_is_a_snapshot_of_each_shard(&nodes);
    nodes.extend(start_all(&[Redis; 2], &QUICK_GOSSIP).unwrap());
    run(&nodes, "add-node @3 @0 --no-rebalance").must();
    run(&nodes, "reshard @0 --to @3 --slots 100 --yes").require(0, "key by key");
    assert_eq!(sizes(&nodes)[0], 100);
    // A Redis node that has just joined reports the cluster as down for two seconds. `reshard` must wait for that.
    nodes[4].meet(&nodes[0]);
    let knows_all = |node: &Server| node.cluster_info("cluster_known_nodes") == "5";
    await_that("all nodes know the new one", || nodes.iter().all(knows_all));
    run(&nodes, "reshard @0 --to @4 --slots 300 --yes").must();
    assert_all_there(&nodes);
}

#[test]
fn slots_and_functions_move_between_our_node_and_a_real_one_key_by_key() {
    let Some(nodes) = form(&[Ours, Redis, Ours], 0) else { return };
    load_function(&mut nodes[0].connect(), "one", 1);
    for (from, to, how) in [(0, 1, "key by key"), (1, 2, "key by key"), (2, 0, "as a whole")] {
        run(&nodes, &format!("reshard @0 --from @{from} --to @{to} --slots 100 --yes")).require(0, how);
        assert_eq!(nodes[1].ask("FCALL one 0"), "1");
        assert_all_there(&nodes);
    }
}

/// Redis may become a replica before it is told its last slot's new owner, and then refuses. 7.0 can lose a returning slot (redis#12564).
#[test]
fn real_nodes_can_give_their_last_slots_away_and_go() {
    let Some(mut nodes) = start_all(&[Make::Redis86; 3], &QUICK_GOSSIP) else { return };
    cluster::create(&nodes, 0);
    for _ in 0..8 {
        nodes.push(cluster::start(Make::Redis86, &[]).unwrap());
        for line in ["add-node @3 @0 --no-rebalance", "reshard @0 --to @3 --slots 2 --yes", "del-node @0 @3 --yes"] {
            run(&nodes, line).must();
        }
        nodes.pop();
    }
    run(&nodes, "check @0").must();
}

fn what_was_broken_off_is_finished_and_what_nobody_has_is_given_to_somebody(nodes: &[Server]) {
    // Slot 0 is moving, slot 1 is marked on one side only, and slot 2 has no owner.
    nodes[0].open_slot(0, &nodes[1]);
    nodes[0].order(&format!("CLUSTER SETSLOT 1 MIGRATING {}", nodes[1].id()));
    order_all(nodes.iter(), "CLUSTER DELSLOTS 2");
    assert!(!run(nodes, "check @0").is_ok());
    run(nodes, "fix @0 --yes").must();
    await_that("all nodes agree", || run(nodes, "check @0").is_ok());
    assert_all_there(nodes);
}

#[test]
fn every_node_is_restarted_in_its_turn_and_no_write_is_lost() {
    let mut nodes = form(&[Ours; 6], 1).unwrap();
    let places = addresses(&nodes);
    let mut upgrade = Process::start(quorate(&format!("cluster upgrade {} --yes", places[0])).stdout(Stdio::piped()));
    let mut restarted = Vec::new();
    let mut awaited = 0;
    for line in std::io::BufRead::lines(BufReader::new(upgrade.stdout.take().unwrap())).map(Result::unwrap) {
        println!("{line}");
        awaited += usize::from(line.starts_with(">>> Waiting for "));
        let Some(index) = places.iter().position(|place| line == format!(">>> Restart {place} now")) else { continue };
        assert_eq!(nodes[index].info("role"), "slave", "{line}");
        nodes[index].restart();
        restarted.push(index);
    }
    assert_eq!(upgrade.await_end(), Some(0));
    assert!(awaited > 0, "the command does not say what it is waiting for");
    restarted.sort_unstable();
    assert_eq!(restarted, [0, 1, 2, 3, 4, 5]);
    assert_all_there(&nodes);
}

fn the_keys_of_a_server_that_stands_alone_are_taken_over(nodes: &[Server]) {
    for alone in Server::each(&[Ours, Redis], &[]) {
        alone.connect().fill(100, (0..1000).map(|number| format!("SET alone:{number} {number}")));
        let import = |options: &str| run(nodes, &format!("import @0 --from {} --yes {options}", alone.address()));
        import("--copy --replace").require(0, "[OK] 1000 keys copied.");
        assert!(!import("").is_ok(), "the import must not replace existing keys");
        import("--replace").must();
        assert_eq!((alone.key_count(), nodes.iter().map(Server::key_count).sum()), (0, KEYS + 1000));
    }
}

#[test]
fn a_cluster_is_saved_repaired_filled_and_rebalanced() {
    let nodes = form(&[Ours; 3], 0).unwrap();
    a_backup_is_a_snapshot_of_each_shard(&nodes);
    what_was_broken_off_is_finished_and_what_nobody_has_is_given_to_somebody(&nodes);
    the_keys_of_a_server_that_stands_alone_are_taken_over(&nodes);
    a_dry_run_shows_and_changes_nothing(&nodes);
}

#[test]
fn the_server_that_gives_its_keys_does_not_get_the_password_of_the_cluster() {
    let node = lone(&[]);
    let source = Server::start(&[]);
    node.order("CLUSTER ADDSLOTSRANGE 0 16383; CONFIG SET requirepass secret");
    let import = |password: Option<&str>| {
        let mut command = quorate(&format!("cluster import {} --from {} --dry-run", node.address(), source.address()));
        Ran::of(command.env("REDISCLI_AUTH", "secret").envs(password.map(|password| ("QUORATE_FROM_AUTH", password))))
    };
    // A server without a password refuses any password.
    import(None).must();
    source.order("CONFIG SET requirepass other");
    assert!(!import(None).is_ok());
    import(Some("other")).must();
}

#[test]
fn a_dead_replica_is_deleted_before_redis_suspects_it() {
    let Some(mut nodes) = form(&[Redis; 6], 1) else { return };
    order_all(nodes.iter(), "CONFIG SET cluster-node-timeout 600000");
    let id = nodes.remove(nodes.iter().rposition(|node| !node.is_primary()).unwrap()).id();
    let told = run(&nodes, "call --dry-run @0 CONFIG SET maxmemory 123456789");
    assert!(told.is_ok() && told.errors.contains("not sent: "), "{told}");
    assert!(nodes.iter().all(|node| node.info("maxmemory") != "123456789"));
    run(&nodes, "call @0 DEL key --dry-run").require_refusal("before the command");
    run(&nodes, "call @0 RPUSH list a --only-primaries").require_refusal("before the command");
    await_that("the node can be deleted", || run(&nodes, &format!("del-node @0 {id} --yes")).is_ok());
    assert!(nodes.iter().all(|node| !node.ask("CLUSTER NODES").contains(&id)));
}
