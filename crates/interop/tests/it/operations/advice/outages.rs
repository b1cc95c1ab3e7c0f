//! The numbered commands that `quorate status` plans after an outage.

use quorate_advice::Advice;
use quorate_interop::cluster::{ask_any, shares};
use quorate_interop::harness::fault::Fault;
use quorate_interop::sentinels::NAME;
use quorate_interop::{Hosts, Make, Server, await_data, await_that, tool, try_ask};
use quorate_topology::Address;
use quorate_topology::recovery::Trouble;

use super::{await_advice, await_healthy, await_status, download, follow, send};
use crate::durable::{ALWAYS, is_complete, set, shard};

const SAVES: [&str; 2] = ["--save", "3600 1"];

fn address(server: &Server) -> Address {
    Address::parse(&server.address().to_string()).unwrap()
}

/// Waits for the plan, and runs its commands once. Afterwards all servers must have the key `kept`.
#[track_caller]
fn follow_plan(servers: &mut [Server], trouble: Trouble) -> Trouble {
    let beginning = format!("{trouble}. ");
    let report = await_advice(&*servers, &beginning);
    let line = report.lines().find(|line| line.contains(&beginning)).unwrap();
    for step in line.split(" (").skip(1) {
        let (_, step) = step.split_once(") ").unwrap();
        if let Some(rest) = step.strip_prefix("back up ") {
            download(rest.split(' ').next().unwrap().parse().unwrap());
        } else {
            let (at, command) = step.strip_prefix("at ").unwrap().split_once(": ").unwrap();
            let at = at.parse().unwrap();
            if command.starts_with("SENTINEL") && line.contains("Repeat the first command") {
                await_that("the Sentinel knows the server", || !try_ask(at, command).starts_with("NOGOODSLAVE"));
            } else {
                send(at, command);
            }
        }
    }
    for server in servers.iter_mut().filter(|server| server.info("redis_mode") != "sentinel") {
        await_that("the server leads or follows", || server.is_primary() || server.is_linked());
        if server.figure("set_aside_snapshots") > 0 {
            follow(&Advice::ClearSetAside { directory: server.directory().display().to_string() }, server);
        }
    }
    await_healthy(&*servers);
    await_data("the key is there", || ask_any(&*servers, "GET kept") == "1");
    trouble
}

/// They have no config files.
fn pair() -> [Server; 2] {
    let servers = Server::pair(Make::Ours, &SAVES).unwrap();
    assert_eq!(servers[0].ask("SET kept 1; WAIT 1 0"), "OK; 1");
    servers
}

pub(super) fn two_primaries_become_one() -> Trouble {
    let mut servers = pair();
    servers[1].order("REPLICAOF NO ONE; SET later 1");
    let first = servers.iter().map(address).min().unwrap();
    follow_plan(&mut servers, Trouble::SecondPrimary { first })
}

pub(super) fn the_replica_of_an_emptied_primary_leads() -> Trouble {
    let mut servers = pair();
    servers[0].restart();
    follow_plan(&mut servers, Trouble::KeepsKeys { count: 1 })
}

pub(super) fn sentinels_name_a_primary_again() -> Trouble {
    let [primary, replica] = pair();
    let sentinel = Server::sentinel(Make::Ours, &format!("sentinel monitor {NAME} 127.0.0.1 {} 1", replica.port()));
    follow_plan(&mut [primary, replica, sentinel], Trouble::NamedAsPrimary)
}

pub(super) fn a_replica_changes_its_sync_set() -> Trouble {
    let [primary, replica] = shard(ALWAYS);
    let [other_primary, stranger] = shard(ALWAYS);
    set(&primary, "kept", "1");
    drop(other_primary);
    stranger.order(&primary.replicaof());
    follow_plan(&mut [primary, replica, stranger], Trouble::OtherSyncSet)
}

pub(super) fn a_primary_without_its_sync_set_is_replaced() -> Trouble {
    let options = ["--sync-replication", "yes", "--appendonly", "yes", "--appendfsync", "always"];
    let mut nodes = Hosts::mixed(&[Make::Ours; 3], &shares(1), &options).unwrap();
    await_that("all are members", || nodes.iter().all(is_complete));
    set(&nodes[0], "kept", "1");
    nodes[0].restart_without("sync-set.conf");
    let report = await_advice(&nodes, "has lost the sync set");
    let mut troubles = nodes.iter().map(|node| Trouble::LostSyncSet { replica: address(node) });
    let trouble = troubles.find(|trouble| report.contains(&trouble.to_string())).unwrap();
    follow_plan(&mut nodes, trouble)
}

pub(super) fn an_incomplete_primary_is_replaced() -> Trouble {
    let mut servers: [Server; 3] = shard("");
    set(&servers[0], "kept", "1");
    servers[0].restart();
    follow_plan(&mut servers, Trouble::CannotLead)
}

pub(super) fn a_circle_of_replicas_gets_a_primary() -> Trouble {
    let mut servers = pair();
    servers[0].order(&servers[1].replicaof());
    follow_plan(&mut servers, Trouble::Circle)
}

pub(super) fn separate_servers_are_joined() -> Trouble {
    let [primary, replica] = pair();
    follow_plan(&mut [Server::start(&[]), primary, replica], Trouble::Separate)
}

/// One `cluster-join` founds a second cluster, because most nodes have lost their directories while the last one is down.
pub(super) fn two_foundings_are_reported_and_keep_both_datasets() -> Trouble {
    let mut cluster =
        Hosts::joined(3, "--cluster-shards 1 --cluster-replicas 2 --cluster-vote always --appendonly yes");
    cluster.write(0..10);
    let (primaries, emptied) = cluster.owners_and_others();
    let old = primaries[0];
    assert!(cluster[old].ask("REJOIN NEWCLUSTER").starts_with("ERR No node of a second cluster"));
    cluster[old].order("CLUSTER SAVECONFIG");
    cluster.kill_together(&[0, 1, 2]);
    for host in &emptied {
        cluster.strike(&Fault::LostDirectory(*host));
    }
    cluster.await_agreement();
    cluster.write(10..15);
    cluster.start(old);
    let founder = &cluster[emptied[0]];
    await_status([founder], "there is a second cluster", |report| report.said().contains("a second cluster"));

    let node = &cluster[old];
    await_advice([founder, node], &format!("at {}: REJOIN NEWCLUSTER", node.address()));
    assert!(download(node.address()).contains(" 10 keys"));
    node.order("REJOIN NEWCLUSTER");
    cluster.await_agreement();
    await_data("the old node has the new keys", || node.info("db0").starts_with("keys=5,"));
    let file = std::fs::read_dir(node.directory().join("set-aside")).unwrap().next().unwrap().unwrap().path();
    let shown = tool(&format!("set-aside show {}", file.display())).must();
    assert!((0..10).all(|number| shown.contains(&format!("key:{number}"))), "{shown}");
    tool(&format!("set-aside remove {}", file.display())).must();
    await_healthy([node]);
    Trouble::SecondFounding
}
