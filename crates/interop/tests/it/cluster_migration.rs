//! Tests CLUSTER MIGRATESLOTS: slots move with all their keys while clients go on.

use quorate_interop::cluster::{Router, ask_owner};
use quorate_interop::{Nodes, Server, Talk, Traffic, await_data, await_that, fields, items};

/// The states of its migrations, the newest first.
fn states(node: &Server) -> Vec<String> {
    node.migrations().into_iter().map(|fields| fields["state"].clone()).collect()
}

/// Large values are sent in pieces, so each kind has a small and a large key.
fn fill(router: &mut Router, tags: u32) -> Vec<String> {
    let mut keys = Vec::new();
    for tag in 0..tags {
        let mut add = |kind: &str, name: &str, rest: &str| {
            let key = format!("{{{tag}}}{kind}");
            let reply = ask_owner(router, &format!("{name} {key} {rest}"));
            assert!(reply == "OK" || reply.parse::<u32>().is_ok(), "{key}: {reply}");
            keys.push(key);
        };
        add("string", "SET", &tag.to_string());
        add("volatile", "SET", "soon EX 10000");
        add("long-string", "SET", &"x".repeat(600_000));
        for count in [5, 3000] {
            let each = |form: &str| Vec::from_iter((0..count).map(|n| form.replace('#', &n.to_string()))).join(" ");
            add(&format!("list{count}"), "RPUSH", &each("#"));
            add(&format!("ints{count}"), "SADD", &each("#"));
            add(&format!("set{count}"), "SADD", &each("member-#"));
            add(&format!("hash{count}"), "HSET", &each("# value-#"));
            add(&format!("zset{count}"), "ZADD", &each("# value-#"));
        }
    }
    keys
}

/// The type and the whole value of each key.
fn values(router: &mut Router, keys: &[String]) -> Vec<String> {
    let value = |key: &String| {
        let kind = ask_owner(router, &format!("TYPE {key}"));
        let value = match &*kind {
            "string" => ask_owner(router, &format!("GET {key}")),
            "list" => ask_owner(router, &format!("LRANGE {key} 0 -1")),
            "set" => ask_owner(router, &format!("SORT {key} ALPHA")),
            "hash" => format!("{:?}", fields(&router.call(key.as_bytes(), &[b"HGETALL", key.as_bytes()]))),
            "zset" => ask_owner(router, &format!("ZRANGE {key} 0 -1 WITHSCORES")),
            other => panic!("{key} is a {other}"),
        };
        format!("{key} {kind} {value}")
    };
    keys.iter().map(value).collect()
}

fn migrate(cluster: &Nodes, from: usize, to: usize) {
    cluster.node(from).migrate_slots(0, 5000, cluster.node(to));
}

fn await_state(cluster: &Nodes, index: usize, state: &str) {
    const ENDS: [&str; 3] = ["success", "failed", "cancelled"];
    await_that(&format!("node {index} says {state}"), || {
        let Some(newest) = cluster.node(index).migrations().into_iter().next() else { return false };
        assert!(newest["state"] == state || !ENDS.contains(&&*newest["state"]), "not {state}: {newest:?}");
        newest["state"] == state
    });
}

#[test]
fn what_slots_hold_goes_with_them_and_nothing_stays() {
    let cluster = Nodes::form(3, 1, &[]);
    let mut router = cluster.router(0);
    let keys = fill(&mut router, 40);
    let before = values(&mut router, &keys);
    migrate(&cluster, 0, 1);
    await_state(&cluster, 0, "success");
    await_state(&cluster, 1, "success");
    assert_eq!(values(&mut router, &keys), before);
    let ttl: i64 = ask_owner(&mut router, "TTL {0}volatile").parse().unwrap();
    assert!((9000..=10000).contains(&ttl), "{ttl}");
    let counts = Vec::from_iter((0..=5000).map(|slot| format!("CLUSTER COUNTKEYSINSLOT {slot}"))).join("; ");
    for index in [0, 3] {
        await_data("the source has deleted the keys", || {
            cluster.node(index).ask(&counts).split("; ").all(|it| it == "0")
        });
    }
    let size = |index: usize| cluster.node(index).ask("DBSIZE");
    await_data("the replica has the keys", || size(1) == size(4) && size(1) != "0");
    let (to, order) = (cluster.id(0), "CLUSTER MIGRATESLOTS SLOTSRANGE 0 100 200 2000 NODE");
    let order = format!("{order} {to} SLOTSRANGE 101 199 2001 5000 NODE {to}");
    cluster.node(1).order(&order);
    await_that("both migrations succeed", || states(cluster.node(1))[..2] == ["success"; 2]);
    assert_eq!(values(&mut router, &keys), before);
}

/// Changes the keys with this tag, and returns the number of its rounds.
fn write(mut router: Router, tag: usize, traffic: &Traffic) -> u32 {
    let writes = [
        "INCR @counter",
        "RPUSH @queue #",
        "HINCRBY @hash3000 total 1",
        "ZINCRBY @zset3000 1 total",
        "HSET @hash3000 # #",
    ];
    let mut round = 0;
    while traffic.goes_on() {
        for request in writes.map(|write| write.replace('@', &format!("{{{tag}}}")).replace('#', &round.to_string())) {
            let reply = ask_owner(&mut router, &request);
            assert!(reply.parse::<u32>().is_ok(), "{request}: {reply}");
        }
        round += 1;
    }
    round
}

#[test]
fn writers_go_on_while_slots_move_and_lose_nothing() {
    let cluster = Nodes::form(3, 1, &[]);
    fill(&mut cluster.router(0), 20);
    let writer = |tag, traffic: &Traffic| write(cluster.router(0), tag, traffic);
    let rounds = Traffic::during(20, writer, |_| {
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            migrate(&cluster, from, to);
            await_state(&cluster, from, "success");
        }
    });
    let mut router = cluster.router(0);
    for (tag, rounds) in rounds.into_iter().enumerate() {
        let reads = ["GET @counter", "LLEN @queue", "HGET @hash3000 total", "ZSCORE @zset3000 total", "HLEN @hash3000"];
        let found = reads.map(|read| ask_owner(&mut router, &read.replace('@', &format!("{{{tag}}}"))));
        assert_eq!(found, [rounds, rounds, rounds, rounds, rounds.max(3000) + 1].map(|it| it.to_string()), "tag {tag}");
        assert!(rounds > 0);
    }
}

#[test]
fn what_operators_must_not_ask_for_is_refused_in_valkeys_words() {
    let cluster = Nodes::form(3, 1, &[]);
    let (zero, one, two) = (cluster.id(0), cluster.id(1), cluster.id(2));
    let nobody = "a".repeat(40);
    let cases: Vec<(usize, String, &str)> = vec![
        (0, "MIGRATESLOTS INVALID 0 1 2".into(), "syntax error"),
        (0, "MIGRATESLOTS SLOTSRANGE 0 NODE x".into(), "No end slot for final slot range"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 16385 16388 NODE {one}"), "Invalid or out of range slot"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 1 0 NODE {one}"), "Start slot number 1 is greater than end slot number 0"),
        (0, format!("MIGRATESLOTS SLOTSRANGE a 0 NODE {one}"), "No slot ranges specified"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 0 16383 NODE {one}"), "Requested slots span multiple shards"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 0 5 3 6 NODE {one}"), "Slot range 3-6 overlaps with previous range 0-5"),
        (0, "MIGRATESLOTS SLOTSRANGE 0 0 NODE blah".into(), "Invalid node name"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 0 0 NODE {nobody}"), "Unknown node name"),
        (
            0,
            format!("MIGRATESLOTS SLOTSRANGE 1 1 NODE {one} SLOTSRANGE 0 2 NODE {two}"),
            "Slot ranges in migrations overlap",
        ),
        (3, format!("MIGRATESLOTS SLOTSRANGE 0 0 NODE {one}"), "Slot migration can only be used on primary nodes"),
        (2, format!("MIGRATESLOTS SLOTSRANGE 0 0 NODE {zero}"), "Slots are not served by this node"),
        (0, format!("MIGRATESLOTS SLOTSRANGE 0 0 NODE {zero}"), "Target node can not be this node"),
        (0, "CANCELSLOTMIGRATIONS".into(), "No migrations ongoing"),
    ];
    for (node, order, error) in cases {
        let answer = cluster.node(node).ask(&format!("CLUSTER {order}"));
        assert!(answer.contains(error), "{order}: {answer}");
    }
}

fn dies(victim: usize, at: &str) {
    let mut cluster = Nodes::form(3, 1, &[]);
    let keys = fill(&mut cluster.router(0), 30);
    let before = values(&mut cluster.router(0), &keys);
    let size = |index: usize| cluster.node(index).key_count();
    await_data("the replicas have the keys", || (0..3).all(|index| size(index) == size(index + 3)));
    migrate(&cluster, 0, 1);
    await_that("the migration has reached this state", || {
        states(cluster.node(0)).first().is_some_and(|state| state == at || state == "success")
    });
    cluster.nodes[victim] = None;
    cluster.await_all("the cluster works again", |node| {
        let nodes = node.ask("CLUSTER NODES");
        let leading = nodes.lines().filter(|line| line.contains("master") && !line.contains("fail")).count();
        leading == 3 && node.is_cluster_ok()
    });
    assert_eq!(values(&mut cluster.router(2), &keys), before, "{victim} died when {at}");
    await_data("each key exists once", || {
        cluster.running().filter(|node| node.is_primary()).map(Server::key_count).sum::<usize>() == keys.len()
    });
}

#[test]
fn the_source_may_die_and_its_replica_has_everything() {
    dies(0, "snapshotting");
}

#[test]
fn the_target_may_die_over_a_snapshot_and_nothing_has_happened() {
    dies(1, "snapshotting");
}

#[test]
fn the_target_may_die_when_it_may_take_over_and_its_replica_has_everything() {
    dies(1, "failover-granted");
}

#[test]
fn what_is_called_off_leaves_nothing_behind() {
    let cluster = Nodes::form(3, 0, &[]);
    let mut router = cluster.router(0);
    let keys = fill(&mut router, 30);
    let before = values(&mut router, &keys);
    let own = cluster.node(1).key_count();
    migrate(&cluster, 0, 1);
    let answer = cluster.node(0).ask("CLUSTER CANCELSLOTMIGRATIONS");
    // The migration may have ended before this.
    if answer == "OK" {
        await_state(&cluster, 0, "cancelled");
        await_state(&cluster, 1, "failed");
        await_data("the target deleted the keys", || cluster.node(1).key_count() == own);
    } else {
        assert_eq!(answer, "ERR No migrations ongoing");
    }
    assert_eq!(values(&mut router, &keys), before);
}

#[test]
fn slots_tell_what_they_hold_and_cost_and_links_what_waits_on_them() {
    let cluster = Nodes::form(3, 0, &[]);
    // The last node owns the slot of `{0}`.
    let mut holder = cluster.node(2).connect();
    holder.fill(7, (0..7).map(|number| format!("SET {{0}}{number} x")));
    let by_cost = "CLUSTER SLOT-STATS ORDERBY network-bytes-in LIMIT 1";
    holder.converse(&[
        ("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 1", "[[13907 [key-count 7]]]"),
        ("CLUSTER SLOT-STATS SLOTSRANGE 13907 13908", "[[13907 [key-count 7]] [13908 [key-count 0]]]"),
        ("CLUSTER SLOT-STATS ORDERBY fame", "ERR Unrecognized sort metric for ORDERBY."),
        (by_cost, "ERR *"),
        ("CONFIG SET cluster-slot-stats-enabled yes", "OK"),
        ("SET {0}0 1234567890", "OK"),
    ]);
    let (costs, sent) = (holder.ask(by_cost), "*3\r\n$3\r\nSET\r\n$4\r\n{0}0\r\n$10\r\n1234567890\r\n".len());
    assert!(costs.starts_with("[[13907 [key-count 7 cpu-usec "), "{costs}");
    assert!(costs.ends_with(&format!(" network-bytes-in {sent} network-bytes-out 5]]]")), "{costs}");
    // A node sends through the links that it has opened, and each of these has a buffer.
    let links = Vec::from_iter(items(&cluster.node(0).connect().reply("CLUSTER LINKS")).iter().map(fields));
    assert!(links.iter().filter(|link| link["send-buffer-allocated"] != "0").count() >= 2, "{links:?}");
}
