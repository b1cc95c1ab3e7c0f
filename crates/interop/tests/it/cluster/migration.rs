//! Tests the commands on whole slots. With CLUSTER MIGRATESLOTS, slots move with all their keys while clients go on.

use quorate_interop::cluster::keys_in;
use quorate_interop::specimens::Specimens;
use quorate_interop::{
    Hosts, Make, Server, Talk, await_data, await_result, await_that, cluster, fields, items, side_by_side,
};

/// The states of its migrations, the newest first.
fn states(node: &Server) -> Vec<String> {
    node.migrations().into_iter().map(|fields| fields["state"].clone()).collect()
}

/// Eight tags have slots that move, and one of each shard stays. Values of this size are sent in pieces.
fn fill(cluster: &Hosts) -> Specimens {
    let staying = [5001..5461, 5461..10922, 10922..16384].into_iter().filter_map(|slots| keys_in(slots).next());
    let tags = Vec::from_iter(keys_in(0..5001).take(8).chain(staying).map(|tag| format!("{{{tag}}}")));
    Specimens::write(&[cluster.node(0).address()], Make::Ours, &tags, 3000)
}

/// Waits until its newest migration has ended, which must be in this state.
#[track_caller]
pub(super) fn await_state(node: &Server, state: &str) {
    let has_ended =
        |all: &Vec<String>| all.first().is_some_and(|it| ["success", "failed", "cancelled"].contains(&&**it));
    assert_eq!(await_result("the migration ends", || states(node), has_ended)[0], state, "{:?}", node.migrations());
}

/// These are the requests of `redis-cli --cluster reshard` since Redis 8.10.
#[test]
fn the_target_can_ask_for_slots_as_in_redis() {
    let cluster = Hosts::form(3, 0, &[]);
    let before = fill(&cluster);
    let target = cluster.node(1);
    target.connect().converse(&[
        ("CLUSTER MIGRATION IMPORT 0 1 16000 16001", "ERR slots belong to different source nodes"),
        ("CLUSTER MIGRATION IMPORT 6000 6000", "ERR this node is already the owner of the slot range"),
    ]);
    let status = |node: &Server, id: &str| {
        let tasks = node.connect().reply(&format!("CLUSTER MIGRATION STATUS ID {id}"));
        items(&tasks).first().map(fields)
    };
    let await_task = |node: &Server, id: &str, state: &str| {
        await_that(&format!("the task is {state}"), || status(node, id).is_some_and(|task| task["state"] == state));
        status(node, id).unwrap()
    };
    let id = target.ask("CLUSTER MIGRATION IMPORT 0 99 100 5000");
    for (node, operation) in [(cluster.node(0), "migrate"), (target, "import")] {
        let task = await_task(node, &id, "completed");
        assert_eq!([&task["operation"], &task["slots"], &task["dest"]], [operation, "0-5000", &target.id()]);
    }
    before.require_at(&[target.address()]);
    assert_eq!(target.ask(&format!("CLUSTER MIGRATION CANCEL ID {id}")), "0");

    cluster.node(2).order(&format!("CLUSTER SETSLOT 16383 MIGRATING {}", cluster.node(0).id()));
    let refused = target.ask("CLUSTER MIGRATION IMPORT 16000 16000");
    assert!(await_task(target, &refused, "failed")["last_error"].contains("manually migrated"));

    cluster.node(0).signal("-STOP");
    let stuck = target.ask("CLUSTER MIGRATION IMPORT 5001 5001");
    assert_eq!(target.ask("CLUSTER MIGRATION CANCEL ALL"), "1");
    cluster.node(0).signal("-CONT");
    await_task(target, &stuck, "canceled");
    await_that("the source gives up", || status(cluster.node(0), &stuck).is_some_and(|task| task["end_time"] != "-1"));
    assert_ne!(status(cluster.node(0), &stuck).unwrap()["state"], "completed");
}

#[test]
fn what_slots_hold_goes_with_them_and_nothing_stays() {
    let cluster = Hosts::form(3, 1, &[]);
    what_operators_must_not_ask_for_is_refused_in_valkeys_words(&cluster);
    let before = fill(&cluster);
    cluster[0].migrate_slots(0, 5000, &cluster[1]);
    await_state(&cluster[0], "success");
    await_state(&cluster[1], "success");
    before.require_at(&[cluster.node(0).address()]);
    let counts = Vec::from_iter((0..=5000).map(|slot| format!("CLUSTER COUNTKEYSINSLOT {slot}"))).join("; ");
    let is_empty = |index: usize| cluster.node(index).ask(&counts).split("; ").all(|it| it == "0");
    await_data("the source and its replica have deleted the keys", || is_empty(0) && is_empty(3));
    let size = |index: usize| cluster.node(index).ask("DBSIZE");
    await_data("the replica has the keys", || size(1) == size(4) && size(1) != "0");
    let to = cluster.id(0);
    let order = "CLUSTER MIGRATESLOTS SLOTSRANGE 0 100 200 200 202 2000 NODE";
    cluster.node(1).order(&format!("{order} {to} SLOTSRANGE 101 199 201 201 2001 5000 NODE {to}"));
    await_that("both migrations succeed", || states(cluster.node(1))[..2] == ["success"; 2]);
    // valkey-cli finds its migration by the text of the ranges.
    assert!(cluster.node(1).migrations().iter().any(|fields| fields["slot_ranges"] == "0-100 200-200 202-2000"));
    before.require_at(&[cluster.node(0).address()]);
}

fn what_operators_must_not_ask_for_is_refused_in_valkeys_words(cluster: &Hosts) {
    let [zero, one, two] = [0, 1, 2].map(|host| cluster.id(host));
    let nobody = "a".repeat(40);
    for (node, ranges, target, error) in [
        (0, "0", "x", "No end slot for final slot range"),
        (0, "16385 16388", &one, "Invalid or out of range slot"),
        (0, "1 0", &one, "Start slot number 1 is greater than end slot number 0"),
        (0, "a 0", &one, "No slot ranges specified"),
        (0, "0 16383", &one, "Requested slots span multiple shards"),
        (0, "0 5 3 6", &one, "Slot range 3-6 overlaps with previous range 0-5"),
        (0, "0 0", "blah", "Invalid node name"),
        (0, "0 0", &nobody, "Unknown node name"),
        (0, &format!("1 1 NODE {one} SLOTSRANGE 0 2"), &two, "Slot ranges in migrations overlap"),
        (3, "0 0", &one, "Slot migration can only be used on primary nodes"),
        (2, "0 0", &zero, "Slots are not served by this node"),
        (0, "0 0", &zero, "Target node can not be this node"),
    ] {
        let answer = cluster.node(node).ask(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {target}"));
        assert!(answer.contains(error), "{ranges}: {answer}");
    }
    assert_eq!(cluster.node(0).ask("CLUSTER MIGRATESLOTS INVALID 0 1 2"), "ERR syntax error");
    assert_eq!(cluster.node(0).ask("CLUSTER CANCELSLOTMIGRATIONS"), "ERR No migrations ongoing");
}

#[test]
fn the_source_or_the_target_may_die_and_each_key_still_exists_once() {
    side_by_side([(0, "snapshotting"), (1, "snapshotting"), (1, "failover-granted")], |(victim, at)| {
        let mut cluster = Hosts::form(3, 1, &[]);
        let before = fill(&cluster);
        let size = |index: usize| cluster.node(index).key_count();
        await_data("the replicas have the keys", || (0..3).all(|index| size(index) == size(index + 3)));
        cluster[0].migrate_slots(0, 5000, &cluster[1]);
        await_that("the migration has reached this state", || {
            states(cluster.node(0)).first().is_some_and(|state| state == at || state == "success")
        });
        cluster.kill(victim);
        cluster.await_all("the cluster works again", |node| {
            let nodes = node.ask("CLUSTER NODES");
            let leading = nodes.lines().filter(|line| line.contains("master") && !line.contains("fail")).count();
            leading == 3 && node.is_cluster_ok()
        });
        before.require_at(&[cluster.node(2).address()]);
        await_data("each key exists once", || {
            cluster.running().filter(|node| node.is_primary()).map(Server::key_count).sum::<usize>()
                == before.keys.len()
        });
    });
}

#[test]
fn what_is_called_off_leaves_nothing_behind() {
    let cluster = Hosts::form(3, 0, &[]);
    let before = fill(&cluster);
    let own = cluster.node(1).key_count();
    cluster[0].migrate_slots(0, 5000, &cluster[1]);
    let answer = cluster.node(0).ask("CLUSTER CANCELSLOTMIGRATIONS");
    // The migration may have ended before this.
    if answer == "OK" {
        await_state(&cluster[0], "cancelled");
        await_state(&cluster[1], "failed");
        await_data("the target deleted the keys", || cluster.node(1).key_count() == own);
    } else {
        assert_eq!(answer, "ERR No migrations ongoing");
    }
    before.require_at(&[cluster.node(0).address()]);
}

#[test]
fn slots_tell_what_they_hold_and_cost_and_links_what_waits_on_them() {
    let cluster = Hosts::form(3, 0, &[]);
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
    let costs = holder.ask(by_cost);
    let sent = "*3\r\n$3\r\nSET\r\n$4\r\n{0}0\r\n$10\r\n1234567890\r\n".len();
    assert!(costs.starts_with("[[13907 [key-count 7 cpu-usec "), "{costs}");
    assert!(costs.ends_with(&format!(" network-bytes-in {sent} network-bytes-out 5]]]")), "{costs}");
    // A node sends through the links that it has opened, and each of these has a buffer.
    let links = Vec::from_iter(items(&cluster.node(0).connect().reply("CLUSTER LINKS")).iter().map(fields));
    assert!(links.iter().filter(|link| link["send-buffer-allocated"] != "0").count() >= 2, "{links:?}");
}

#[test]
fn a_flushed_slot_is_empty_here_and_at_replicas() {
    let cluster = Hosts::form(1, 1, &[]);
    let mut primary = cluster.node(0).connect();
    let mut replica = cluster.node(1).connect();
    for option in ["", " ASYNC", " SYNC"] {
        primary.ask("SET a 1; SADD {a}b x y; SET b 1");
        primary.order(&format!("CLUSTER FLUSHSLOT 15495{option}"));
        assert_eq!(primary.ask("DBSIZE"), "1", "{option}");
        primary.order("SET b 2");
        assert_eq!(primary.ask("WAIT 1 30000"), "1");
        assert_eq!(replica.ask("DBSIZE"), "1", "{option}");
    }
}

#[test]
fn the_replies_to_flushslot_are_those_of_valkey() {
    let too_many = "ERR unknown subcommand or wrong number of arguments for 'flushslot'. Try CLUSTER HELP.";
    for node in [Make::Ours, Make::Valkey].into_iter().filter_map(cluster::node) {
        node.connect().converse(&[
            ("cluster flushslot 1", "OK"),
            ("cluster flushslot 1 async", "OK"),
            ("cluster flushslot x", "ERR Invalid or out of range slot"),
            ("cluster flushslot 16384", "ERR Invalid or out of range slot"),
            ("cluster flushslot 1 later", "ERR syntax error"),
            ("cluster flushslot", "ERR wrong number of arguments for 'cluster|flushslot' command"),
            ("cluster flushslot 1 sync x", too_many),
        ]);
    }
    assert_eq!(Server::start(&[]).ask("cluster flushslot 1"), "ERR This instance has cluster support disabled");
}
