//! Tests that a replica keeps or sets aside the writes that its primary lacks, and that an operator gets them back.

use std::path::PathBuf;

use quorate_interop::{Hosts, Make, Server, Talk, assert_contains, await_data, await_that, connect, free_port, tool};

const AOF: [&str; 4] = ["--appendonly", "yes", "--save", ""];

fn files(server: &Server) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(server.directory().join("set-aside")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn rejoin(replica: &Server, primary: &Server) {
    replica.order(&format!("REJOIN 127.0.0.1 {}", primary.port()));
    replica.await_link();
}

/// Starts a primary, and a server that is told to follow it.
fn pair(primary: &[&str], replica: &[&str]) -> [Server; 2] {
    let [primary, replica] = [primary, replica].map(Server::start);
    replica.follow(&primary);
    [primary, replica]
}

/// An old primary and its promoted replica. Both have the key `shared` in database 3.
fn split(options: &[&str]) -> (Server, Server) {
    let [old, new] = pair(options, options);
    assert_eq!(old.ask("SELECT 3; SET shared 1; WAIT 1 0"), "OK; OK; 1");
    assert_eq!(new.ask("REPLICAOF NO ONE; SET new 1"), "OK; OK");
    (old, new)
}

#[test]
fn the_tail_of_an_old_primary_is_set_aside_and_replayed_in_its_databases() {
    for (restarts, load) in [(false, "disabled"), (true, "disabled"), (false, "swapdb"), (true, "flushdb")] {
        let (mut old, new) = split(&[&AOF[..], &["--repl-diskless-load", load]].concat());
        old.ask("SELECT 3; INCR shared; PUBLISH news 1; MULTI; SET a 1; SELECT 4; SET b 2; EXEC; SELECT 5; SET c 3; FLUSHDB");
        if restarts {
            old.restart();
        }
        rejoin(&old, &new);
        let [file] = &files(&old)[..] else { panic!("{}", old.log()) };
        assert_eq!([old.figure("set_aside_tails"), old.figure("set_aside_snapshots")], [1, 0]);
        let file = file.to_str().unwrap();
        new.tool("status @").require(0, "has set aside 1 tail");
        tool(&format!("set-aside list {}", old.directory().display())).require(0, file);
        assert!(tool(&format!("set-aside show {file}")).said().starts_with("db3 \"INCR\" \"shared\"\ndb3 \"MULTI\""));

        let replay = format!("set-aside replay {file} @");
        let refused = old.tool(&replay);
        refused.require(1, "--skip 0");
        refused.require(1, "READONLY");
        assert_contains(&new.tool(&replay).must(), &["Applied 3 writes; 1 left out, 0 failed"]);
        assert_eq!(new.ask("SELECT 3; MGET shared a; SELECT 4; GET b; SELECT 5; GET c"), "OK; [2 1]; OK; 2; OK; 3");

        assert_eq!(tool(&format!("set-aside remove {file} {}", old.file().display())).code, Some(1));
        tool(&format!("set-aside remove {file}")).must();
        await_that("the server has counted its files again", || old.figure("set_aside_tails") == 0);
    }
}

#[test]
fn nothing_is_set_aside_for_a_covered_copy_or_a_cache() {
    let off = [&AOF[..], &["--set-aside", "no"]].concat();
    let cache = ["--save", ""];
    for (options, request) in [(&AOF[..], "PUBLISH news 1"), (&off, "SET old 1"), (&cache, "SET old 1")] {
        let (old, new) = split(options);
        old.ask(request);
        rejoin(&old, &new);
        assert_eq!((old.ask("MGET old new"), files(&old)), ("[nil 1]".to_owned(), Vec::new()), "{options:?}");
    }
}

#[test]
fn a_foreign_dataset_is_set_aside_whole_and_its_replay_overwrites_nothing() {
    let ours = Server::start(&AOF);
    let theirs = Server::start(&AOF);
    ours.ask("SET both old; SELECT 2; RPUSH list a b; SET brief 1 EX 1000");
    theirs.ask("SET both new");
    ours.follow(&theirs);
    let file = files(&ours)[0].display().to_string();
    let status = theirs.tool("status @");
    status.require(1, "has set aside 1 snapshot");
    status.require(1, "holds 3 keys");
    assert_contains(&theirs.tool(&format!("set-aside replay {file} @")).said(), &["Applied 2 writes; 1 left out"]);
    assert_eq!(theirs.ask("GET both; SELECT 2; LRANGE list 0 -1; PERSIST brief"), "new; OK; [a b]; 1");
    let said = theirs.tool(&format!("set-aside replay --replace {file} @")).said();
    assert_eq!(theirs.ask("GET both"), "old");
    let saved = said.lines().find(|line| line.starts_with("Saved")).unwrap().rsplit(' ').next().unwrap();
    theirs.tool(&format!("set-aside replay {saved} @")).must();
    assert_eq!(theirs.ask("GET both"), "new");
}

#[test]
fn only_the_newest_snapshots_and_the_largest_one_are_kept() {
    let ours = Server::start(&AOF);
    ours.order("SET first 1; SET second 2; SET third 3");
    // The lineage in each later file is longer than these keys.
    ours.connect().fill(100, (0..100).map(|key| format!("SET filler{key} 1")));
    for round in 1..=5 {
        ours.ask("REPLICAOF NO ONE; SET key 1");
        rejoin(&ours, &Server::start(&AOF));
        assert_eq!(files(&ours).len(), round.min(3));
    }
    let has_dataset = |file: &PathBuf| String::from_utf8_lossy(&std::fs::read(file).unwrap()).contains("second");
    assert!(files(&ours).iter().any(has_dataset));
}

#[test]
fn a_replica_that_cannot_set_its_writes_aside_keeps_them() {
    let (old, new) = split(&AOF);
    let obstacle = old.directory().join("set-aside");
    std::fs::write(&obstacle, "").unwrap();
    assert_eq!(old.ask(&format!("SET old 1; REJOIN 127.0.0.1 {}", new.port())), "OK; OK");
    await_that("the replica reports the obstacle", || old.ask("INFO replication").contains("can't set aside"));
    assert_eq!(old.ask("MGET old new"), "[1 nil]");
    assert_eq!(old.info("slave_priority"), "0", "its promotion would undo the primary's writes");
    std::fs::remove_file(obstacle).unwrap();
    old.await_link();
    assert_eq!(old.info("slave_priority"), "100");
    assert_eq!((old.ask("MGET old new"), files(&old).len()), ("[nil 1]".to_owned(), 1));
}

#[test]
fn the_lineage_survives_restarts_with_each_kind_of_file() {
    let as_commands = [&AOF[..], &["--aof-use-rdb-preamble", "no"]].concat();
    for options in [&AOF[..], &as_commands, &["--save", "3600 1"]] {
        let mut server = Server::start(options);
        for _ in 0..3 {
            server.ask("INCR count; SAVE");
            let before = server.info("lineage");
            server.restart();
            let after = server.info("lineage");
            let (branches, written) = before.rsplit_once(',').unwrap();
            assert!(after.starts_with(branches) && after.ends_with(written), "{options:?}: {before} became {after}");
        }
    }
}

#[test]
fn a_replica_follows_an_old_snapshot_and_sets_its_further_writes_aside() {
    let [mut primary, replica] = pair(&["--save", "3600 1"], &AOF);
    assert_eq!(primary.ask("SET first 1; SAVE; MSET a 1 b 2 c 3; WAIT 1 0"), "OK; OK; OK; 1");
    primary.restart();
    await_data("the replica has the snapshot", || replica.try_ask("DBSIZE") == "1");
    assert_eq!(files(&replica).len(), 1);
}

#[test]
fn replicas_set_their_data_aside_and_follow_an_emptied_primary_that_has_new_keys() {
    let mut primary = Server::start(&["--save", ""]);
    let replicas = [Server::start(&["--save", ""]), Server::start(&AOF)];
    let strict = Server::start(&["--save", "", "--replica-refuse-empty-primary", "yes"]);
    for replica in replicas.iter().chain([&strict]) {
        replica.follow(&primary);
    }
    assert_eq!(primary.ask("SET price old; WAIT 3 0"), "OK; 3");
    primary.restart();
    primary.order("SET price new");
    for replica in &replicas {
        await_data("the replica has the new value", || replica.try_ask("GET price") == "new");
    }
    assert_eq!(replicas.each_ref().map(|replica| files(replica).len()), [0, 1]);
    await_that("the other one refuses again", || strict.log().matches("Full resync refused").count() >= 2);
    assert_eq!(strict.ask("GET price"), "old");
    await_that("no Sentinel would promote it", || strict.info("slave_priority") == "0");
}

#[test]
fn replicas_that_refuse_an_empty_primary_count_for_its_first_write() {
    let [mut primary, replica] = pair(&["--min-replicas-to-write", "1"], &[]);
    await_that("the primary takes writes", || primary.ask("SET price old; WAIT 1 1000") == "OK; 1");
    primary.restart();
    await_that("it takes writes again", || primary.ask("SET price new") == "OK");
    await_data("the replica has the new value", || replica.try_ask("GET price") == "new");
}

#[test]
fn replicas_keep_their_keys_from_an_empty_snapshot_and_status_names_the_way_out() {
    let plain = free_port();
    let options = ["--save", "3600 1", "--plain-port", &plain.to_string(), "--plain-wait-limit", "100"];
    let [mut primary, replica] = pair(&["--save", "3600 1"], &options);
    assert_eq!(primary.ask("SAVE; SET first 1; MSET a 1 b 2 c 3; WAIT 1 0"), "OK; OK; OK; 1");
    primary.restart();
    await_that("the replica refuses", || replica.ask("INFO replication").contains("full resync refused"));
    let mut gateway = connect(plain);
    await_that("the client port doesn't deny the key", || gateway.ask("GET a") != "nil");

    let at = primary.address();
    let to = replica.address();
    let steps = format!("(1) at {to}: REPLICAOF NO ONE (2) at {at}: REJOIN 127.0.0.1 {}", to.port());
    tool(&format!("status {to}")).require(2, &steps);
    replica.ask("REPLICAOF NO ONE");
    rejoin(&primary, &replica);
    await_data("the old primary has all keys", || primary.ask("DBSIZE") == "4");
}

#[test]
fn a_strict_replica_in_a_cluster_keeps_another_dataset_until_it_is_told_to_rejoin() {
    let mut nodes = Hosts::cluster(1, 1, &["--save", "3600 1", "--replica-refuse-empty-primary", "yes"]);
    let other = Server::start(&[]);
    assert_eq!(other.ask("MSET a 1 b 2; SAVE"), "OK; OK");
    nodes.node(0).order("SET new 1");
    assert_eq!(nodes.node(0).ask("REJOIN"), "ERR This node follows no primary. Send REJOIN to a replica");
    let file = nodes.node(1).directory().join("dump.rdb");
    nodes.signal(1, "STOP");
    std::fs::copy(other.directory().join("dump.rdb"), file).unwrap();
    nodes.start(1);
    let replica = nodes.node(1);
    let step = format!("(1) at {}: REJOIN", replica.address());
    await_that("status names the way out", || replica.tool("status @").out.contains(&step));
    replica.order("REJOIN");
    replica.await_link();
    assert_eq!((replica.ask("DBSIZE").as_str(), replica.figure("set_aside_snapshots")), ("1", 1));
}

#[test]
fn a_durable_server_that_stops_still_passes_on_the_job_of_a_relayed_worker() {
    let nodes = Hosts::replicated(2, &["--sync-replication", "yes", "--save", "3600 1"]);
    let old = nodes.node(0);
    let new = nodes.node(1);
    await_that("all are members", || old.figure("sync_repl_members") == 3 && new.figure("sync_repl_complete") == 1);
    let mut worker = old.begin("BLPOP jobs 0");
    await_that("the worker waits", || old.figure("blocked_clients") == 1);
    old.order(&format!("FAILOVER TO 127.0.0.1 {}", new.port()));
    await_that("the handover has ended", || old.info("master_failover_state") == "no-failover");
    await_that("it waits at the new primary", || new.figure("blocked_clients") == 1);
    old.signal("-TERM");
    old.await_log("DB saved on disk");
    assert_eq!(new.ask("RPUSH jobs job"), "1");
    assert!(worker.hear() == "[jobs job]" || new.ask("LLEN jobs") == "1", "the job is lost");
}

#[test]
fn a_mistyped_target_of_a_failover_keeps_its_role_and_its_data() {
    let primary = Server::start(&[]);
    let stranger = Server::start(&[]);
    primary.ask("SET ours 1");
    stranger.ask("SET theirs 1");
    let sentinel = Server::sentinel(Make::Ours, &format!("sentinel monitor m 127.0.0.1 {} 1", primary.port()));
    for _ in 0..2 {
        let reply = sentinel.ask(&format!("SENTINEL FAILOVER m TO 127.0.0.1 {}", stranger.port()));
        assert!(reply.contains("no known replica"), "{reply}");
        await_that("the Sentinel has forgotten it", || sentinel.ask("SENTINEL REPLICAS m") == "[]");
    }
    assert_eq!([stranger.ask("GET theirs"), stranger.info("role")], ["1", "master"]);
}

#[test]
fn hellos_do_not_raise_the_offset_of_a_closed_primary() {
    let options = ["--sync-replication", "yes"];
    let [mut primary, mut replica] = pair(&options, &options);
    await_that("both are members", || primary.figure("sync_repl_members") == 2);
    assert_eq!(primary.ask("SET key 1; SAVE"), "OK; OK");
    replica.kill();
    primary.restart();
    let before = primary.figure("master_repl_offset");
    assert!(before > 0);
    assert_eq!(primary.ask("CLIENT SETNAME sentinel-1-cmd; PUBLISH __sentinel__:hello hello"), "OK; 0");
    assert_eq!(primary.figure("master_repl_offset"), before);
}

/// Lets a primary save the key `old` and lose it. Returns the snapshot.
fn save_and_flush(primary: &Server) -> Vec<u8> {
    primary.order("SET old 1; SAVE");
    let snapshot = std::fs::read(primary.directory().join("dump.rdb")).unwrap();
    assert_eq!(primary.ask("FLUSHALL; SET later 1; WAIT 1 0"), "OK; OK; 1");
    snapshot
}

fn await_restore(primary: &Server, replica: &Server) {
    await_data("the replica has the restored key", || replica.try_ask("KEYS *") == "[old]");
    await_that("the primary takes writes", || primary.try_ask("SET new 1") == "OK");
    assert_eq!(files(replica).len(), 1);
}

#[test]
fn sentinels_and_clusters_follow_an_old_or_foreign_snapshot_after_a_clean_end() {
    let other = Server::start(&[]);
    other.order("SET old 1; SAVE");
    let foreign = std::fs::read(other.directory().join("dump.rdb")).unwrap();
    let watched: fn() -> Hosts = || Hosts::watched_with(&[Make::Ours; 2], "save 3600 1", &[Make::Ours], "").unwrap();
    let cluster: fn() -> Hosts = || Hosts::cluster(1, 1, &["--save", "3600 1"]);
    for (found, other_snapshot) in [(watched, None), (watched, Some(foreign)), (cluster, None)] {
        let mut hosts = found();
        let own = save_and_flush(&hosts[0]);
        assert!(hosts[0].shut_down());
        std::fs::write(hosts[0].directory().join("dump.rdb"), other_snapshot.unwrap_or(own)).unwrap();
        hosts.start(0);
        await_restore(&hosts[0], &hosts[1]);
    }
}

#[test]
fn a_replica_replaces_a_primary_with_an_old_snapshot_only_after_a_crash() {
    let lines = "save 3600 1\nshutdown-on-sigterm nosave";
    for (has_crashed, value) in [(true, "new"), (false, "old")] {
        let mut deployment = Hosts::watched_with(&[Make::Ours; 2], lines, &[Make::Ours], "").unwrap();
        let [primary, replica] = &mut deployment.servers[..] else { unreachable!("two were started") };
        await_that("the primary knows its Sentinel", || primary.directory().join("primary.tenure").exists());
        assert_eq!(primary.ask("SET key old; SAVE; SET key new; WAIT 1 0"), "OK; OK; OK; 1");
        assert!(has_crashed || primary.shut_down());
        primary.restart();
        await_data("both agree", || primary.try_ask("GET key") == value && replica.try_ask("GET key") == value);
    }
}

#[test]
fn status_keeps_a_primary_that_serves_and_says_what_that_loses() {
    let [mut primary, replica] = Server::pair(Make::Ours, &["--save", "3600 1"]).unwrap();
    replica.order("CONFIG SET replica-refuse-empty-primary yes");
    assert_eq!(primary.ask("MSET a 1 b 2 c 3 d 4; WAIT 1 0"), "OK; 1");
    primary.restart();
    primary.order("SET new 1");
    await_that("the replica refuses", || replica.ask("INFO replication").contains("full resync refused"));
    let at = replica.address();
    let report = tool(&format!("status {at}")).out;
    assert!(report.contains(&format!("Step 1 replaces the data of {at}")), "{report}");
    assert!(!report.contains("lose no write") && !report.contains("Writes fail"), "{report}");
}

#[test]
fn replicas_follow_a_log_from_which_flushall_was_cut() {
    let [mut primary, replica] = Server::pair(Make::Ours, &AOF).unwrap();
    primary.order("SET old 1; FLUSHALL; SET later a-value-that-is-longer-than-the-removed-command");
    await_data("the replica has the last write", || replica.try_ask("KEYS *") == "[later]");
    assert!(primary.shut_down());
    let increment = primary.directory().join("appendonlydir/appendonly.aof.1.incr.aof");
    let log = std::fs::read_to_string(&increment).unwrap();
    assert!(log.contains("FLUSHALL"));
    std::fs::write(increment, log.replace("*1\r\n$8\r\nFLUSHALL\r\n", "")).unwrap();
    primary.restart();
    await_data("the replica has the rescued key", || replica.try_ask("GET old") == "1");
}

#[test]
fn a_restore_takes_effect_if_the_file_comes_before_the_stop_or_at_the_second_try() {
    for tries_twice in [false, true] {
        let mut deployment = Hosts::watched_with(&[Make::Ours; 2], "save 3600 1", &[Make::Ours], "").unwrap();
        let [primary, replica] = &mut deployment.servers[..] else { unreachable!("two were started") };
        let dump = primary.directory().join("dump.rdb");
        await_that("the primary knows its Sentinel", || primary.directory().join("primary.tenure").exists());
        let snapshot = save_and_flush(primary);
        if tries_twice {
            deployment.sentinels[0].kill();
            assert!(replica.shut_down() && primary.shut_down());
            std::fs::remove_file(&dump).unwrap();
            primary.restart();
        }
        assert_eq!(primary.ask_words(&["CONFIG", "SET", "save", ""]), "OK");
        std::fs::write(&dump, snapshot).unwrap();
        assert!(primary.shut_down());
        primary.restart();
        if tries_twice {
            replica.restart();
            deployment.sentinels[0].restart();
        }
        await_restore(primary, replica);
    }
}

#[test]
fn an_operators_command_to_follow_counts_however_late_the_login_works() {
    let primary = Server::start(&[]);
    primary.order("SET test primary");
    let ordered = Server::start(&["--save", "3600 1", "--repl-timeout", "1"]);
    ordered.order(&format!("SET test replica; CONFIG SET masteruser nobody masterauth wrong; {}", primary.replicaof()));
    let began = std::time::Instant::now();
    await_that("repl-timeout has passed", || began.elapsed().as_secs() >= 2);
    primary.order("ACL SETUSER nobody on >wrong +@all");
    await_data("the command still counts", || ordered.try_ask("GET test") == "primary");
    assert_eq!(files(&ordered).len(), 1);
}
