//! Tests durable writes (`sync-replication`): while one replica stands still, no client learns of a write. Each gets its
//! reply when the replica goes on.

use quorate_interop::{Make, Server, Wire, await_data, await_that, tool};

use super::exits::STUCK;
use super::{ALWAYS, cluster, leave_unconfirmed, run, set, shard};

/// A silent replica stays in the sync set, so nothing is settled meanwhile. The other one still lets the primary lead.
/// With a single network thread, the reply to a PING shows that all earlier requests have been run. A PING in the
/// replication log would let replies wait that show no write.
const DURABLE: &str = "sync-replication yes\nmin-sync-replicas 9\nnetwork-threads 1\n\
                       repl-ping-replica-period 3600\nnotify-keyspace-events K$";
const SUBSCRIBED: &str = "*3\r\n$9\r\nsubscribe\r\n$19\r\n__keyspace@0__:news\r\n:1\r\n";
/// The notification of a SET.
const SET: &str = "*3\r\n$7\r\nmessage\r\n$19\r\n__keyspace@0__:news\r\n$3\r\nset\r\n";

/// Requests and replies, each with the number of its connection.
type Talks = &'static [(usize, &'static str, &'static str)];

struct Case {
    name: &'static str,
    /// While all replicas work.
    before: Talks,
    /// While one stands still. An empty request waits for one more reply.
    held: Talks,
}

const CASES: &[Case] = &[
    Case { name: "a write", before: &[], held: &[(0, "SET plain 1", "+OK\r\n"), (1, "GET plain", "$1\r\n1\r\n")] },
    Case {
        name: "FLUSHALL",
        before: &[(0, "SET old 1", "+OK\r\n")],
        held: &[(0, "FLUSHALL", "+OK\r\n"), (1, "EXISTS old", ":0\r\n")],
    },
    Case {
        name: "a script",
        before: &[],
        held: &[(0, "EVAL \"return redis.call('INCR', KEYS[1])\" 1 n", ":1\r\n"), (1, "GET n", "$1\r\n1\r\n")],
    },
    Case {
        name: "a blocking pop",
        before: &[(1, "BLPOP list 0", "")],
        held: &[(0, "RPUSH list a", ":1\r\n"), (1, "", "*2\r\n$4\r\nlist\r\n$1\r\na\r\n")],
    },
    Case {
        name: "MULTI",
        before: &[],
        held: &[(0, "MULTI\r\nINCR multi\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n"), (1, "GET multi", "$1\r\n1\r\n")],
    },
    Case {
        name: "Pub/Sub",
        before: &[(1, "SUBSCRIBE __keyspace@0__:news", SUBSCRIBED)],
        held: &[(0, "SET news 1", "+OK\r\n"), (1, "", SET), (2, "SET news 2", "+OK\r\n"), (1, "", SET)],
    },
    Case {
        name: "a client that quits behind a blocking command",
        before: &[],
        held: &[
            (0, "SET before 1\r\nBLPOP jobs 0\r\nQUIT", "+OK\r\n*2\r\n$4\r\njobs\r\n$1\r\na\r\n+OK\r\n"),
            (1, "RPUSH jobs a", ":1\r\n"),
        ],
    },
    Case {
        name: "a client that no longer wants to wait",
        before: &[],
        held: &[(0, "SET last 1\r\nCLIENT SYNC-REPLICATION OFF", "+OK\r\n+OK\r\n")],
    },
];

fn check(case: &Case, primary: &Server, replica: &Server) {
    let mut talks = [(); 3].map(|()| primary.wire());
    for (number, request, reply) in case.before {
        talks[*number].ask(request, reply);
    }
    primary.await_turns();
    replica.signal("-STOP");
    for (number, request, _) in case.held.iter().filter(|(_, request, _)| !request.is_empty()) {
        talks[*number].say(request);
        primary.await_turns();
    }
    for (number, ..) in case.held {
        assert!(talks[*number].is_silent(), "{}: client {number} learns of a write that can be lost", case.name);
    }
    replica.signal("-CONT");
    for (number, _, reply) in case.held {
        talks[*number].expect(reply);
    }
}

/// A key that has expired is gone for clients only when the replicas know it.
fn check_expiry(primary: &Server, replica: &Server) {
    let mut talk = primary.wire();
    talk.ask("SET short 1 PX 300", "+OK\r\n");
    replica.signal("-STOP");
    await_that("the reply shows that the key has expired, and waits", || {
        talk.say("GET short");
        primary.await_turns();
        let is_held = talk.is_silent();
        if !is_held {
            talk.expect("$1\r\n1\r\n");
        }
        is_held
    });
    replica.signal("-CONT");
    talk.expect("$-1\r\n");
}

/// `reader` gets a write in `await_write`, but its clients don't learn of it before `replica` has it, too.
fn check_reader([primary, reader, replica]: [&Server; 3], key: &str, await_write: impl FnOnce(&Server)) {
    let mut writer = leave_unconfirmed(primary, replica, &format!("SET {key} 1"));
    await_write(reader);
    let mut talk = run(reader, &format!("GET {key}"));
    assert!(writer.is_silent() && talk.is_silent(), "{key}: a client learns of a write that can be lost");
    replica.signal("-CONT");
    writer.expect("+OK\r\n");
    talk.expect("$1\r\n1\r\n");
}

/// A long string is not in its reader's buffer at first. `reader` must be a client whose replies wait.
fn check_long_string(primary: &Server, replica: &Server, mut reader: Wire) {
    let value = "x".repeat(20_000);
    let mut writer = leave_unconfirmed(primary, replica, &format!("SET long {value}"));
    reader.say("*2\r\n$3\r\nGET\r\n$4\r\nlong");
    primary.await_turns();
    assert!(reader.is_silent(), "a client learns of a write that can be lost");
    replica.signal("-CONT");
    reader.expect(format!("$20000\r\n{value}\r\n"));
    writer.expect("+OK\r\n");
}

/// One client doesn't wait, and the others still do. INFO names the replica's silence as the reason.
fn check_choice(primary: &Server, replica: &Server) {
    let mut cache = primary.wire();
    let mut other = primary.wire();
    cache.ask("CLIENT SYNC-REPLICATION OFF", "+OK\r\n");
    replica.signal("-STOP");
    cache.ask("SET cache 1", "+OK\r\n");
    cache.ask("GET cache", "$1\r\n1\r\n");
    other.say("GET cache");
    primary.await_turns();
    assert!(other.is_silent(), "a client learns of a write that can be lost");
    primary.await_info("sync_repl_wait_reason", "lagging_member");
    let figures = ["sync_repl_lagging_members", "sync_repl_waiting_clients"].map(|field| primary.info(field));
    assert_eq!(figures, ["1", "1"]);
    replica.signal("-CONT");
    other.expect("$1\r\n1\r\n");
    primary.await_info("sync_repl_wait_reason", "none");
    cache.ask("RESET", "+RESET\r\n");
    assert!(primary.figure("sync_repl_waits") > 0);
}

#[test]
fn no_client_learns_of_a_write_before_all_replicas_have_it() {
    let [primary, replica] = Server::configured_pair(DURABLE);
    let chained = replica.replica(DURABLE);
    primary.await_info("sync_repl_members", "3");
    assert_eq!(chained.info("master_port"), primary.port().to_string(), "only replicas of the primary are members");
    let status = tool(&format!("status {}", primary.address()));
    assert!(status.out.contains("sync set of 3"), "{status}");

    for case in CASES {
        check(case, &primary, &replica);
    }
    check_expiry(&primary, &replica);
    let by_stream = |reader: &Server| {
        let end = primary.info("master_repl_offset");
        await_data("the other replica has the write", || reader.info("slave_repl_offset") == end);
    };
    check_reader([&primary, &replica, &chained], "replica", by_stream);
    check_reader([&primary, &chained, &replica], "chained", by_stream);
    check_long_string(&primary, &replica, primary.wire());
    check_choice(&primary, &replica);
    // A snapshot contains a write that is not settled.
    check_reader([&primary, &Server::configured(Make::Ours, DURABLE), &replica], "full", |newcomer| {
        newcomer.follow(&primary);
        await_that("it knows which writes are settled", || newcomer.figure("sync_repl_committed_offset") > 0);
    });
}

#[test]
fn a_reply_whose_write_is_on_disk_goes_on_waiting_for_the_replica() {
    let [primary, _replica] = shard(&format!("{DURABLE}\n{ALWAYS}"));
    let mut talk = primary.wire();
    for number in 1..=50 {
        talk.ask("INCR counter", &format!(":{number}\r\n"));
    }
}

#[test]
fn without_the_directive_a_client_can_ask_for_replies_that_wait() {
    let [primary, replica] = Server::configured_pair("network-threads 1\nrepl-ping-replica-period 3600");
    let mut careful = primary.wire();
    let mut other = primary.wire();
    careful.ask("CLIENT SYNC-REPLICATION ON", "+OK\r\n");
    careful.ask("SET key 1", "+OK\r\n");
    replica.signal("-STOP");
    careful.say("SET key 2");
    primary.await_turns();
    other.ask("GET key", "$1\r\n2\r\n");
    assert!(careful.is_silent(), "the reply must wait for the replica");
    replica.signal("-CONT");
    careful.expect("+OK\r\n");

    let mut reader = primary.wire();
    reader.ask("CLIENT SYNC-REPLICATION ON", "+OK\r\n");
    check_long_string(&primary, &replica, reader);

    replica.signal("-STOP");
    careful.ask("SET key 3", "-UNCOMMITTED ");
    other.ask("GET key", "$1\r\n3\r\n");
}

/// The source's bus hears nothing, so it doesn't learn that the target has taken the slot.
#[test]
fn a_slot_changes_hands_only_with_its_copies_and_shows_no_old_value() {
    let nodes = cluster(3, 6, STUCK);
    let [source, target, _, _, replica, _] = &nodes[..] else { unreachable!() };
    let id = target.id();
    let has_slot = || target.ask("CLUSTER NODES").contains(" 3300 ");
    let mut operator = source.wire();
    let mut reader = source.wire();
    operator.ask("SET b old\r\nDEBUG DROP-CLUSTER-PACKET-FILTER -2", "+OK\r\n+OK\r\n");

    replica.signal("-STOP");
    operator.ask(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {id}"), "+OK\r\n");
    await_that("the target waits for its replica", || target.info("sync_repl_wait_reason") != "none");
    assert!(!has_slot(), "the only copy of the key can be lost");
    replica.signal("-CONT");

    await_that("the target has the slot", has_slot);
    let mut writer = target.saying("SET b new");
    await_that("the write waits", || {
        // The target redirects until its claim is on disk.
        if !writer.is_silent() {
            writer.expect("-MOVED 3300 ");
            writer = target.saying("SET b new");
        }
        target.figure("planned_waiting_requests") > 0
    });
    reader.say("GET b");
    source.await_turns();
    assert!(reader.is_silent(), "the source answers for a slot that another node has");
    assert!(writer.is_silent(), "the source could still take the slot back");
    operator.ask("DEBUG DROP-CLUSTER-PACKET-FILTER -1", "+OK\r\n");
    operator.ask(&format!("DEBUG CLUSTERLINK KILL TO {id}"), "+OK\r\n");
    reader.expect("-MOVED 3300 ");
    writer.expect("+OK\r\n");
}

#[test]
fn a_leader_that_is_told_to_follow_its_own_replica_leads_again() {
    let [primary, replica] = Server::configured_pair("sync-replication yes");
    set(&primary, "key", "before");
    primary.order(&replica.replicaof());
    await_that("the primary leads again", || primary.is_primary() && primary.try_ask("SET key after") == "OK");
    await_data("the replica has the write", || replica.try_ask("GET key") == "after");
}
