//! Tests disks that hang. A primary whose writes wait for one is replaced, and no lease or heartbeat waits for one.

use std::process::Command;
use std::time::Duration;

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::cluster::shares;
use quorate_interop::harness::SlowDisk;
use quorate_interop::sentinels::NAME;
use quorate_interop::{
    Hosts, Make, Server, Talk, await_data, await_that, cluster, connect, fields, free_port, side_by_side, skip_unless,
    tests, tool,
};

use super::{ALWAYS, set};

/// A key of the first of up to three shards.
const KEY: &str = "b";

/// A primary and its replicas, each on its own disk.
fn servers(disks: &[SlowDisk], lines: &str) -> Vec<Server> {
    let primary = Server::configured(Ours, lines).under(disks[0].prefix());
    let replicas = Vec::from_iter(disks[1..].iter().map(|disk| primary.replica(lines).under(disk.prefix())));
    for replica in &replicas {
        replica.await_link();
    }
    [primary].into_iter().chain(replicas).collect()
}

fn monitor(name: &str, primary: &Server, down_after: u32) -> String {
    let port = primary.port();
    format!("sentinel monitor {name} 127.0.0.1 {port} 2\nsentinel down-after-milliseconds {name} {down_after}\n")
}

fn sentinel(make: Make, number: usize, lines: &str) -> Server {
    Server::sentinel(make, &format!("sentinel myid {number:040x}\n{lines}"))
}

/// The disks of the primary and of its preferred replica hang.
fn sentinels_replace_a_primary_whose_disk_hangs(make: Make, lines: &str) {
    skip_unless!(make.program().is_some());
    let disks: [SlowDisk; 3] = Default::default();
    let servers = servers(&disks, &format!("{ALWAYS}\n{lines}"));
    // Redis' Sentinels may find the primary down a moment before the replica.
    let (hanging, priority) = if make == Ours { (2, 1) } else { (1, 200) };
    servers[1].order(&format!("CONFIG SET replica-priority {priority}"));
    let lines = monitor(NAME, &servers[0], 2000);
    let deployment = Hosts::under((1..=3).map(|number| sentinel(make, number, &lines)).collect(), servers);
    let [old, _, successor] = &deployment.servers[..] else { unreachable!() };
    set(old, "kept", "1");
    await_that("all are members", || ["", "3"].contains(&&*old.info("sync_repl_members")));

    for slow_disk in &disks[..hanging] {
        slow_disk.hang();
    }
    let _waiting = old.begin("SET late 1");
    old.await_info("disk_status", "blocks_writes");
    let status = tool(&format!("status --timeout 8000 {}", old.address()));
    assert!(status.out.contains("its disk hangs") && status.out.contains("Repair the disk"), "{status}");
    assert_eq!(deployment.await_successor(old.port()), 2);

    disks[1].delay(Duration::ZERO);
    set(successor, "after", "1");
    if make == Redis {
        crate::sentinel::hurry(&deployment.sentinels);
    }
    disks[0].delay(Duration::ZERO);
    deployment.await_agreement();
    assert_eq!(deployment.primary(), 2);
    await_data("the old primary has all keys", || old.try_ask("EXISTS kept after") == "2");
}

tests! {
    a_cluster_replaces_a_plain_or_durable_primary_whose_disk_hangs =>
        side_by_side(["no", "yes"], a_cluster_replaces_a_primary_whose_disk_hangs);
    our_sentinels_replace_a_plain_or_durable_primary_whose_disk_hangs =>
        side_by_side(["", "sync-replication yes"], |lines| sentinels_replace_a_primary_whose_disk_hangs(Ours, lines));
    redis_sentinels_replace_a_primary_whose_disk_hangs => sentinels_replace_a_primary_whose_disk_hangs(Redis, "");
}

#[test]
fn a_durable_primary_goes_on_without_a_replica_whose_disk_hangs() {
    let disks: [SlowDisk; 3] = Default::default();
    let servers = servers(&disks, &format!("{ALWAYS}\nsync-replication yes"));
    servers[0].await_info("sync_repl_members", "3");
    disks[1].hang();
    await_that("the primary takes writes", || servers[0].ask("SET key 1") == "OK");
}

#[test]
fn an_fsync_that_no_reply_waits_for_is_no_failure() {
    let disk = SlowDisk::default();
    let server = Server::configured(Ours, "appendonly yes").under(disk.prefix());
    disk.hang();
    let is_served = || server.ask("INCR key").parse::<u64>().is_ok();
    await_that("INFO tells of the disk", || is_served() && server.info("disk_status") == "hangs");
    let mut sentinel = crate::sentinel::observer(&server);
    assert_eq!(sentinel.ask("PING"), "PONG");

    for priority in [7, 8, 9] {
        let said =
            sentinel.ask(&format!("MULTI; CONFIG SET replica-priority {priority}; CONFIG REWRITE; EXEC; SET key 1"));
        assert!(said.contains("the disk hangs") && said.ends_with("OK"), "{said}");
    }
    disk.delay(Duration::ZERO);
    await_that("the file has the last value", || server.read("conf").contains("replica-priority 9"));
}

#[test]
fn sentinels_renew_leases_while_their_disks_and_logs_hang_and_then_elect_with_slow_disks() {
    let pair = || Server::pair(Ours, &[]).unwrap();
    let healthy = pair();
    let mut doomed = [pair(), pair(), pair()];
    let names = ["a", "b", "c"];
    let others: String = names.iter().zip(&doomed).map(|(name, pair)| monitor(name, &pair[0], 30_000)).collect();
    let lines = format!("logfile events\n{}{others}", monitor(NAME, &healthy[0], 30_000));
    let disks: [SlowDisk; 3] = Default::default();
    let sentinels = disks.iter().zip(1..).map(|(disk, number)| sentinel(Ours, number, &lines).under(disk.prefix()));
    let deployment = Hosts::under(sentinels.collect(), healthy.into());
    let all_say =
        |text: &str, count: usize| deployment.sentinels.iter().all(|it| it.ask("INFO").matches(text).count() == count);
    await_that("the Sentinels know all groups", || all_say("slaves=1,sentinels=3", 4));
    deployment.servers[0].await_info("tenure", "confirmed");

    for (sentinel, disk) in deployment.sentinels.iter().zip(&disks) {
        // A pipe without a reader can't be opened.
        let pipe = sentinel.directory().join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::fs::rename(&pipe, pipe.with_file_name("events")).unwrap();
        disk.hang();
    }
    for pair in &mut doomed {
        pair[0].kill();
    }
    await_that("the Sentinels find the others down", || all_say("status=odown", 3));
    let mut client = deployment.servers[0].connect();
    for count in 1..=5 {
        // Together these take longer than any lease.
        assert_eq!(client.ask("BLPOP empty 0.2; INCR key").rsplit(' ').next(), Some(&*count.to_string()));
    }
    for disk in &disks {
        disk.delay(Duration::from_millis(150));
    }
    await_that("all replicas are promoted", || doomed.iter().all(|pair| pair[1].is_primary()));
}

/// Three shards with one replica each. The first primary has the disk.
fn cluster(disk: &SlowDisk, options: &str) -> Hosts {
    let start = |index: usize| {
        let options = format!("--plain-port {} {options}", free_port());
        let node = cluster::lone(&Vec::from_iter(options.split(' ')));
        if index == 0 { node.under(disk.prefix()) } else { node }
    };
    let nodes = Hosts::join((0..6).map(start).collect(), &shares(3));
    await_that("the first shard takes writes", || nodes[0].ask(&format!("SET {KEY} kept")) == "OK");
    await_saved(&nodes, " cluster ");
    nodes
}

/// A node is silent while a change of its own state waits for the disk. So the disk must not hang before the last one.
fn await_saved(nodes: &[Server], text: &str) {
    await_that("nodes.conf is complete", || nodes[0].read("nodes.conf").contains(text));
    // The directory is synced after the file has changed. A message leaves only after that.
    assert_bus_works(nodes);
}

fn assert_bus_works(nodes: &[Server]) {
    let mut subscriber = nodes[1].connect();
    subscriber.ask("SUBSCRIBE news");
    nodes[0].ask("PUBLISH news heard");
    assert!(subscriber.hear().contains("heard"), "the bus works");
}

fn a_cluster_replaces_a_primary_whose_disk_hangs(is_durable: &str) {
    let disk = SlowDisk::default();
    let options =
        format!("--cluster-node-timeout 2000 --appendonly yes --appendfsync always --sync-replication {is_durable}");
    let nodes = cluster(&disk, &options);
    await_saved(&nodes, " savers ");
    disk.hang();
    let _waiting = nodes[0].begin(&format!("SET {{{KEY}}}late 1"));
    nodes[0].await_info("disk_status", "blocks_writes");
    let mut reader = connect(fields(&nodes[1].connect().reply("CONFIG GET plain-port"))["plain-port"].parse().unwrap());
    reader.send(&format!("EXISTS {KEY}"));
    await_that("the replica takes writes", || nodes[3].ask(&format!("APPEND {KEY} !")) == "5");
    let heard = reader.hear();
    assert!(heard == "1" || heard.contains("LOADING"), "a read of the client port stays at the old primary: {heard}");
    disk.delay(Duration::ZERO);
    nodes[0].await_info("master_link_status", "up");
    await_data("it has the write", || nodes[0].ask(&format!("READONLY; STRLEN {KEY}")) == "OK; 5");
}

#[test]
fn a_node_serves_while_it_cannot_store_the_news_and_votes_of_other_shards() {
    let disk = SlowDisk::default();
    let mut nodes = cluster(&disk, "--cluster-node-timeout 5000 --sync-replication yes --min-sync-replicas 0");
    await_that("the last shard has two members and five voters", || {
        let voters = nodes[2].ask("SYNCSET INFO");
        voters.matches(':').count() == 2 + 5 && nodes[..3].iter().all(|node| node.info("sync_repl_members") == "2")
    });
    disk.hang();
    drop(nodes.pop());
    await_that("the other shard goes on alone", || nodes[2].ask("SET a 1") == "OK");
    nodes[0].await_info("disk_status", "hangs");
    nodes[0].order(&format!("SET {KEY} again"));
    assert_bus_works(&nodes);
}

/// The primary asks for the rewind before the restarted server has opened its append-only file.
#[test]
fn a_server_that_starts_on_a_slow_disk_rewinds_without_a_full_sync() {
    let disks: [SlowDisk; 3] = Default::default();
    let mut servers = servers(&disks, &format!("{ALWAYS}\nsync-replication yes\nsync-require-second-copy yes"));
    let [old, new, third] = &mut servers[..] else { unreachable!() };
    old.await_info("sync_repl_members", "3");
    old.order("SET kept 1");
    for replica in [&*new, &*third] {
        replica.await_info("sync_repl_complete", "1");
        replica.await_info("aof_rewrite_in_progress", "0");
    }
    // The replicas still renew the lease, but apply nothing.
    new.order("CLIENT PAUSE 60000 WRITE");
    third.order("CLIENT PAUSE 60000 WRITE");
    let _waiting = old.begin("SET lost 1");
    await_that("the file has the write", || old.read("appendonlydir/appendonly.aof.1.incr.aof").contains("lost"));
    new.kill();
    third.kill();
    old.kill();
    new.restart();
    third.restart();
    new.order("REPLICAOF NO ONE");
    third.follow(new);
    set(new, "later", "1");

    old.configure(&format!("replicaof 127.0.0.1 {}", new.port()));
    disks[0].delay(Duration::from_millis(100));
    old.restart();
    disks[0].delay(Duration::ZERO);
    old.await_link();
    await_data("it has the new primary's keys", || old.try_ask("EXISTS kept later; EXISTS lost") == "2; 0");
    assert!(!old.log().contains("Full resync from"), "{}", old.log());
}
