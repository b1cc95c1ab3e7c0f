//! Tests that a migration which fails loses no data, and that nothing is dropped without a word.

use std::process::{Command, Output};

use quorate_client::Reply;
use quorate_interop::deployment::Deployment;
use quorate_interop::{Make, Server, Talk, await_data, await_that, binary, free_port};

/// The slot of the tag `{b}`.
const SLOT: u16 = 3300;

fn ask_in(server: &Server, db: u8, line: &str) -> String {
    let mut client = server.connect();
    assert_eq!(client.ask(&format!("SELECT {db}")), "OK");
    client.ask(line)
}

fn quorate(words: &[&str]) -> Output {
    Command::new(binary()).args(words).output().unwrap()
}

fn told(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn is_stuck(replica: &Server) -> bool {
    replica.ask("INFO replication").contains("master_link_error:")
}

fn start_node(version: Option<Make>, more: &[&str]) -> Option<Server> {
    let bus = free_port().to_string();
    let options =
        [&["--cluster-enabled", "yes", "--cluster-port", &bus, "--repl-diskless-sync-delay", "0"], more].concat();
    match version {
        Some(version) => Server::of(version, &options),
        None => Some(Server::start(&options)),
    }
}

/// Makes a cluster of two primaries. The first owns [`SLOT`].
fn form(first: &Server, second: &Server) {
    let bus = |node: &Server| node.ask("CLUSTER NODES").split(['@', ',', ' ']).nth(2).unwrap().to_owned();
    for (node, epoch, slots) in [(first, 1, "0 8000"), (second, 2, "8001 16383")] {
        assert_eq!(node.ask(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}")), "OK");
        assert_eq!(node.ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "OK");
    }
    assert_eq!(first.ask(&format!("CLUSTER MEET 127.0.0.1 {} {}", second.port(), bus(second))), "OK");
    await_that("the cluster works", || {
        [first, second].iter().all(|node| node.ask("CLUSTER INFO").contains("state:ok"))
    });
}

fn open_slot(from: &Server, to: &Server) {
    assert_eq!(to.ask(&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", from.ask("CLUSTER MYID"))), "OK");
    assert_eq!(from.ask(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", to.ask("CLUSTER MYID"))), "OK");
}

#[test]
fn a_stuck_replica_reports_the_worst_priority_until_it_has_synced_again() {
    let Some(primary) = Server::of(Make::Redis88, &["--repl-diskless-sync-delay", "0"]) else { return };
    let port = primary.port().to_string();
    let [eager, never] =
        ["50", "0"].map(|priority| Server::start(&["--replicaof", "127.0.0.1", &port, "--replica-priority", priority]));
    await_that("the replicas are linked", || eager.is_linked() && never.is_linked());
    let has = |replica: &Server, priority: i32| {
        replica.ask("INFO replication").contains(&format!("slave_priority:{priority}\r"))
    };
    assert!(has(&eager, 50));
    primary.ask("ARSET slots 0 value");
    await_that("the replicas are stuck", || is_stuck(&eager) && is_stuck(&never));
    assert!(has(&eager, i32::MAX) && has(&never, 0));
    primary.ask("DEL slots");
    eager.ask(&format!("REPLICAOF 127.0.0.1 {port}"));
    await_that("the replica has synced", || eager.is_linked() && has(&eager, 50));
}

#[test]
fn sentinels_promote_the_complete_replica_and_not_the_stuck_one_with_the_better_priority() {
    let lines = "sentinel down-after-milliseconds mymaster 1000";
    let Some(mut all) = Deployment::start_with(&[Make::Ours; 2], "databases 20", &[Make::Ours], lines) else { return };
    let old = all.servers[0].port();
    all.servers.push(Server::configured(Make::Ours, &format!("replicaof 127.0.0.1 {old}\nreplica-priority 50")));
    all.await_discovery();
    let mut client = quorate_client::Client::connect(all.servers[0].address(), quorate_interop::TIMEOUT).unwrap();
    for line in ["SELECT 18", "SET far 1", "SELECT 0", "SET confirmed yes", "WAIT 1 30000"] {
        client.ask(line);
    }
    await_that("the replica is stuck", || !all.servers[2].info("master_link_error").is_empty());
    all.servers[0].kill();
    let new = all.await_successor(old);
    assert_eq!(all.servers[new].call(&["GET", "confirmed"]), Some(Reply::Bulk(b"yes".to_vec())));
}

#[test]
fn fix_moves_the_keys_of_all_databases_of_a_valkey_cluster() {
    let start = || start_node(Some(Make::Valkey), &["--cluster-databases", "4"]);
    let (Some(from), Some(to)) = (start(), start()) else { return };
    form(&from, &to);
    for db in [0, 1, 3] {
        assert_eq!(ask_in(&from, db, &format!("SET {{b}}key {db}")), "OK");
    }
    open_slot(&from, &to);
    let output = quorate(&["cluster", "fix", &from.address().to_string(), "--yes"]);
    assert!(output.status.success(), "{}", told(&output));
    for db in [0, 1, 3] {
        await_data("the new owner has the key", || ask_in(&to, db, "GET {b}key") == db.to_string());
    }
}

#[test]
fn no_key_moves_to_a_node_that_lacks_one_of_the_databases() {
    let start = |databases| start_node(Some(Make::Valkey), &["--cluster-databases", databases]);
    let (Some(from), Some(to)) = (start("4"), start("1")) else { return };
    form(&from, &to);
    for db in [0, 1] {
        assert_eq!(ask_in(&from, db, "SET {b}key value"), "OK");
    }
    open_slot(&from, &to);
    let output = quorate(&["cluster", "fix", &from.address().to_string(), "--yes"]);
    assert!(!output.status.success() && told(&output).contains("database"), "{}", told(&output));
    assert_eq!([0, 1].map(|db| ask_in(&from, db, "DBSIZE")), ["1", "1"]);
}

#[test]
fn replicas_follow_both_sides_of_an_atomic_slot_migration_of_redis() {
    let start = || start_node(Some(Make::Redis88), &[]);
    let (Some(from), Some(to)) = (start(), start()) else { return };
    form(&from, &to);
    for line in
        ["MSET {b}1 1 {b}2 2", "XADD {b}stream IDMP p 1 * a b", "HSETEX {b}hash EX 9999 FIELDS 1 a b", "SET c 1"]
    {
        from.ask(line);
    }
    let replicas = [&from, &to].map(|primary| {
        let replica = start_node(None, &[]).unwrap();
        let [new, old] = [&replica, primary].map(|node| node.address().to_string());
        let output = quorate(&["cluster", "add-node", &new, &old, "--replica-of", &old]);
        assert!(output.status.success(), "{}", told(&output));
        replica.await_link();
        replica
    });
    for (target, counts) in [(&to, ["1", "4"]), (&from, ["5", "0"])] {
        let import = format!("CLUSTER MIGRATION IMPORT {SLOT} {SLOT}");
        await_that("the import begins", || !target.ask(&import).starts_with("ERR"));
        await_data("the keys have moved on the primaries and their replicas", || {
            [[&from, &to], replicas.each_ref()].iter().all(|nodes| nodes.map(|node| node.ask("DBSIZE")) == counts)
        });
    }
    for replica in &replicas {
        assert_eq!(replica.log().matches("Full resync from").count(), 1, "{}", replica.log());
    }
}

#[test]
fn the_log_names_a_module_whose_data_are_dropped() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let index = b"\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x19\x02\x01\x02\x01\x05\x03idx\x00";
    std::fs::write(&file, [b"REDIS0012", &index[..], b"\xfe\x00\x00\x01a\x011\xff\0\0\0\0\0\0\0\0"].concat()).unwrap();
    let server = Server::start_with(&[], file.path());
    assert_eq!(server.ask("GET a"), "1");
    await_that("the log names the module", || server.log().contains("ft_index0"));
}

#[test]
fn a_server_keeps_its_own_keys_when_it_refuses_a_snapshot() {
    for diskless in ["yes", "no"] {
        let options = ["--repl-diskless-sync-delay", "0", "--repl-diskless-sync", diskless];
        let Some(primary) = Server::of(Make::Redis88, &options) else { return };
        primary.ask("SET theirs 1");
        primary.ask("ARSET slots 0 value");
        let server = Server::start(&[]);
        server.ask("SET own 1");
        server.ask(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        await_that("the snapshot is refused", || is_stuck(&server));
        let info = server.ask("INFO replication");
        assert!(info.contains("'slots'") && info.contains("array"), "{info}");
        assert_eq!(["GET own", "DBSIZE"].map(|line| server.ask(line)), ["1", "1"]);
    }
}

#[test]
fn the_check_lists_what_blocks_a_migration_and_changes_nothing() {
    let Some(server) = Server::of(Make::Redis88, &[]) else { return };
    let check = || quorate(&["migrate", "check", &server.address().to_string()]);
    server.ask("SET plain 1");
    server.ask("ACL SETUSER app on nopass +@read +delex -@array");
    let output = check();
    assert!(output.status.success(), "{}", told(&output));
    ask_in(&server, 3, "ARSET slots 0 value");
    server.ask("CONFIG SET notify-keyspace-events KEo");
    let changes =
        || server.ask("INFO persistence").lines().find(|line| line.starts_with("rdb_changes")).map(str::to_owned);
    let (before, output) = (changes(), check());
    assert_eq!((output.status.code(), changes()), (Some(1), before));
    for part in ["type array, which 1 key of database 3", "'slots'", "lacks ARSET", "'notify-keyspace-events'"] {
        assert!(told(&output).contains(part), "{part}: {}", told(&output));
    }
}

#[test]
fn the_check_examines_every_node_of_a_cluster() {
    let start = || start_node(Some(Make::Valkey), &["--cluster-databases", "2"]);
    let (Some(first), Some(second)) = (start(), start()) else { return };
    form(&first, &second);
    let check = || quorate(&["migrate", "check", &second.address().to_string(), "--json"]);
    assert_eq!(ask_in(&first, 1, "SET {b} 1"), "OK");
    open_slot(&first, &second);
    let output = check();
    assert!(output.status.success(), "{}", told(&output));
    for part in ["slot 3300 is being moved", "'cluster-databases' above 1"] {
        assert!(told(&output).contains(part), "{part}: {}", told(&output));
    }
    assert_eq!(first.ask("ACL SETUSER tenant on nopass db=1 +@all"), "OK");
    let report: serde_json::Value = serde_json::from_slice(&check().stdout).unwrap();
    assert_eq!(report["ready"], false);
    assert_eq!(report["findings"][0]["server"], first.address().to_string());
    assert_eq!(report["findings"][0]["topic"], "users");
}

#[test]
fn the_check_predicts_whether_a_link_works_and_starts_no_sync() {
    let check = |server: &Server, options: &[&str], code, parts: &[&str]| {
        let output = quorate(&[&["migrate", "check", &server.address().to_string()], options].concat());
        let said = told(&output);
        assert!(output.status.code() == Some(code) && parts.iter().all(|part| said.contains(part)), "{said}");
        assert_eq!(server.figure("sync_full"), 0);
    };
    let Some(server) = Server::of(Make::Redis88, &["--repl-backlog-size", "16kb"]) else { return };
    let mut client = server.connect();
    client.ask("SELECT 3; MSET a 1 b 2; RENAME a c; DEL a b");
    std::thread::scope(|scope| {
        let parts = ["have called RENAME. ", "'databases 4'", "repl-backlog-size lasts", "can follow"];
        let server = &server;
        let checking = scope.spawn(move || check(server, &["--link"], 0, &parts));
        await_that("the check ends", || client.ask(&format!("SET a {:09000}", 0)) == "OK" && checking.is_finished());
    });
    server.ask("ACL SETUSER default -psync -replconf -function|dump");
    check(&server, &[], 0, &["needs PSYNC", "needs REPLCONF", "needs FUNCTION DUMP"]);
    server.ask("ACL SETUSER default +@all -acl|dryrun");
    check(&server, &["--link"], 2, &["has +psync"]);
    let Some(managed) = Server::of(Make::Valkey, &["--rename-command", "psync", "hidden"]) else { return };
    check(&managed, &["--link"], 1, &["needs PSYNC"]);
}
