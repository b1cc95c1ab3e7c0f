//! Migrates to Quorate and back while clients write: one server, with Sentinels, a cluster node by node, and slots. The
//! other side is Redis 7.0, 8.6 or 8.8, or Valkey 9.1. At the end, every key must have its value, and no write may be
//! missing.

use std::net::SocketAddr;

use quorate_client::Reply;
use quorate_interop::Make::{Ours, Redis, Redis86, Redis88, Valkey};
use quorate_interop::cluster::{slot, start_all};
use quorate_interop::sentinels::NAME;
use quorate_interop::specimens::{Finder, Specimens};
use quorate_interop::{Make, Server, Talk, Traffic, await_data, await_that, cluster, pause, tests, tool};

use crate::cluster::QUICK_GOSSIP;

fn addresses(servers: &[Server]) -> Vec<SocketAddr> {
    servers.iter().map(Server::address).collect()
}

/// Tags whose slots are near the end of each third of all slots. `quorate cluster rebalance` moves these first.
fn tags(name: &str, count: u32) -> Vec<String> {
    let all = (0..).map(|number: u32| format!("{{{name}:{number}}}"));
    all.filter(|tag| slot(tag.as_bytes()) % 5461 > 5300).take(count as usize).collect()
}

fn fill(servers: &[SocketAddr], make: Make, large: u32) -> Specimens {
    Specimens::write(servers, make, &tags("data", 10), large)
}

const WRITERS: u32 = 2;
/// Tags of each writer.
const TAGS: u32 = 50;
/// The keys that a writer has for each tag.
const KINDS: u32 = 6;

fn tags_of(writer: u32) -> Vec<String> {
    tags(&format!("writer:{writer}"), TAGS)
}

/// Adds an element to one key of each type.
fn write(client: &mut Finder, tag: &str, number: u32) {
    client.call(tag, &format!("SET {tag}string {number}"));
    client.call(tag, &format!("RPUSH {tag}list {number}"));
    client.call(tag, &format!("SADD {tag}set {number}"));
    client.call(tag, &format!("HSET {tag}hash {number} value"));
    client.call(tag, &format!("ZADD {tag}zset {number} {number}"));
    client.call(tag, &format!("XADD {tag}stream {}-1 number {number}", number + 1));
}

/// Checks that each write has had its effect once. `rounds` are those of each writer.
fn assert_written(client: &mut Finder, rounds: &[u32]) {
    for (writer, rounds) in (0..).zip(rounds) {
        assert!(*rounds >= TAGS, "the writers must have written to all keys");
        for (number, tag) in (0..).zip(tags_of(writer)) {
            let count = rounds / TAGS + u32::from(number < rounds % TAGS);
            let all = Reply::Array((0..count).map(|number| Reply::Bulk(number.to_string().into_bytes())).collect());
            assert_eq!(client.text(&tag, &format!("GET {tag}string")), (count - 1).to_string(), "{tag}");
            assert_eq!(client.call(&tag, &format!("LRANGE {tag}list 0 -1")), all, "{tag}");
            assert_eq!(client.call(&tag, &format!("ZRANGE {tag}zset 0 -1")), all, "{tag}");
            for (size, kind) in [("SCARD", "set"), ("HLEN", "hash"), ("XLEN", "stream")] {
                assert_eq!(client.text(&tag, &format!("{size} {tag}{kind}")), count.to_string(), "{tag}{kind}");
            }
        }
    }
}

/// Runs `work` while clients write. It gets a function that waits until they have written more. Returns the number of
/// rounds of each writer.
fn under_writes(known: &[SocketAddr], switch: Switch, work: impl FnOnce(&dyn Fn())) -> Vec<u32> {
    let writer = |writer: usize, traffic: &Traffic| {
        let mut client = Finder::new(known);
        let tags = tags_of(writer as u32);
        let mut round = 0;
        client.reconnects = switch == Switch::Sentinel;
        while traffic.goes_on() {
            write(&mut client, &tags[(round % TAGS) as usize], round / TAGS);
            round += 1;
            traffic.step();
            pause();
        }
        round
    };
    Traffic::during(0..WRITERS as usize, writer, |traffic| work(&|| traffic.await_steps(u64::from(2 * WRITERS * TAGS))))
}

/// Who exchanges the roles.
#[derive(Clone, Copy, PartialEq)]
enum Switch {
    Servers,
    /// It closes the connections of all clients, while both servers refuse writes.
    Sentinel,
}

/// Lets a Sentinel of the primary's make promote the replica, in the steps of docs/howto/replace.md.
fn ask_sentinel(make: Make, from: &Server, to: &Server) {
    to.await_link();
    let lines = format!("sentinel myid {:040}\nsentinel monitor {NAME} 127.0.0.1 {} 1", 1, from.port());
    let sentinel = Server::sentinel(make, &lines);
    from.order("CONFIG SET min-replicas-to-write 99");
    let end = from.figure("master_repl_offset");
    await_data("the replica has all writes", || to.figure("slave_repl_offset") >= end);
    await_that("the failover begins", || sentinel.try_ask(&format!("SENTINEL FAILOVER {NAME}")) == "OK");
    await_that("the Sentinel names the replica", || sentinel.named_primary() == Some(to.port()));
    drop(sentinel);
    // Its last order may still be on its way, and closes the connections of all clients.
    for server in [from, to] {
        await_that("the Sentinel's connections have ended", || {
            let clients = server.try_ask("CLIENT LIST");
            !clients.is_empty() && !clients.contains("name=sentinel-")
        });
    }
    // A Sentinel of Redis does this only after some seconds.
    from.ask(&to.replicaof());
    from.order("CONFIG SET min-replicas-to-write 0");
}

fn migrate_server(make: Make, switch: Switch) {
    let Some(old) = Server::of(make, &["--repl-diskless-sync-delay", "0"]) else { return };
    let new = Server::start(&[]);
    let known = [old.address(), new.address()];
    let library = "#!lua name=numbers\nredis.register_function{function_name='twice', flags={'no-writes'}, \
                   callback=function(keys, args) return args[1] * 2 end}";
    assert_eq!(old.ask_words(&["FUNCTION", "LOAD", library]), "numbers");
    let before = fill(&known, make, 600);
    let rounds = under_writes(&known, switch, |await_writes| {
        new.order(&old.replicaof());
        for (make, from, to) in [(make, &old, &new), (Ours, &new, &old)] {
            let order = format!("FAILOVER TO 127.0.0.1 {}", to.port());
            match switch {
                // The order is refused until the replica is online.
                Switch::Servers => await_that("the failover begins", || from.ask(&order) == "OK"),
                Switch::Sentinel => ask_sentinel(make, from, to),
            }
            await_that("the servers have exchanged their roles", || to.is_primary() && from.is_linked());
            await_writes();
            before.require_at(&[to.address()]);
        }
    });
    let mut last = old.connect();
    last.order("SET last write");
    assert_eq!(last.ask("WAIT 1 30000"), "1", "the replica must have everything");
    // Only a write shows the idempotent IDs of a stream, and a replica refuses it.
    let mut readable = before.clone();
    readable.keys.retain(|key, _| !key.ends_with("marked"));
    for (server, specimens) in [(&old, &before), (&new, &readable)] {
        specimens.require_at(&[server.address()]);
        assert_written(&mut Finder::new(&[server.address()]), &rounds);
        assert_eq!(server.ask("FCALL_RO twice 0 21"), "42");
        assert_eq!(server.ask("DBSIZE"), (before.keys.len() as u32 + WRITERS * TAGS * KINDS + 1).to_string());
    }
}

/// The old owner of a slot may still delete its copies.
fn await_single_copies(primaries: &[Server], before: &Specimens) {
    let wanted = before.keys.len() + (WRITERS * TAGS * KINDS) as usize;
    await_data("each key exists once", || primaries.iter().map(Server::key_count).sum::<usize>() == wanted);
}

fn migrate_cluster(make: Make) {
    let Some(old) = start_all(&[make; 3], &QUICK_GOSSIP) else { return };
    let new = start_all(&[Ours; 3], &QUICK_GOSSIP).unwrap();
    cluster::create(&old, 0);
    let first = old[0].address();
    let known = addresses(&old);
    let before = fill(&known, make, 600);
    let take_over = |from: &Server, to: &Server| {
        await_data("the replica has the data", || to.is_linked());
        tool(&format!("cluster failover {first} {}", to.address())).must();
        await_that("the old primary follows the new one", || from.is_linked());
    };
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        for (old, new) in old.iter().zip(&new) {
            tool(&format!("cluster add-node {} {first} --replica-of {}", new.address(), old.address())).must();
            take_over(old, new);
        }
        await_writes();
        before.require_at(&addresses(&new));
        for (old, new) in old.iter().zip(&new) {
            take_over(new, old);
        }
        await_writes();
    });
    before.require_at(&known);
    assert_written(&mut Finder::new(&known), &rounds);
    await_single_copies(&old, &before);
    for (old, new) in old.iter().zip(&new) {
        await_data("the replica has all keys", || old.ask("DBSIZE") == new.ask("DBSIZE"));
    }
}

fn migrate_slots(make: Make) {
    let Some(mut nodes) = start_all(&[make; 2], &QUICK_GOSSIP) else { return };
    nodes.push(cluster::lone(&[]));
    cluster::create(&nodes, 0);
    let known = addresses(&nodes);
    let before = fill(&known, make, 2000);
    let how = if make == Valkey { "as a whole" } else { "key by key" };
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        // A weight of 1.1 moves 352 slots to our node, and equal weights move them back.
        let weight = format!("--weight {}=1.1", known[2]);
        await_writes();
        for more in [&*weight, ""] {
            let told = tool(&format!("cluster rebalance {} --yes {more}", known[0])).must();
            let is_move = |line: &str| line.starts_with("[1/") && line.ends_with(how);
            assert!(told.contains("Moving") && told.lines().any(is_move), "{told}");
            await_writes();
            before.require_at(&known);
            await_single_copies(&nodes, &before);
        }
    });
    assert_written(&mut Finder::new(&known), &rounds);
}

tests! {
    a_server_of_redis_7_moves_here_and_back => migrate_server(Redis, Switch::Servers);
    a_server_of_redis_7_with_sentinels_moves_here_and_back => migrate_server(Redis, Switch::Sentinel);
    a_cluster_of_redis_7_moves_here_and_back_node_by_node => migrate_cluster(Redis);
    slots_of_redis_7_move_here_and_back => migrate_slots(Redis);
    a_server_of_redis_8_6_moves_here_and_back => migrate_server(Redis86, Switch::Servers);
    a_server_of_redis_8_6_with_sentinels_moves_here_and_back => migrate_server(Redis86, Switch::Sentinel);
    a_cluster_of_redis_8_6_moves_here_and_back_node_by_node => migrate_cluster(Redis86);
    slots_of_redis_8_6_move_here_and_back => migrate_slots(Redis86);
    a_server_of_redis_8_8_moves_here_and_back => migrate_server(Redis88, Switch::Servers);
    a_server_of_redis_8_8_with_sentinels_moves_here_and_back => migrate_server(Redis88, Switch::Sentinel);
    a_cluster_of_redis_8_8_moves_here_and_back_node_by_node => migrate_cluster(Redis88);
    slots_of_redis_8_8_move_here_and_back => migrate_slots(Redis88);
    a_server_of_valkey_9_moves_here_and_back => migrate_server(Valkey, Switch::Servers);
    a_server_of_valkey_9_with_sentinels_moves_here_and_back => migrate_server(Valkey, Switch::Sentinel);
    a_cluster_of_valkey_9_moves_here_and_back_node_by_node => migrate_cluster(Valkey);
    slots_of_valkey_9_move_here_and_back => migrate_slots(Valkey);
}
