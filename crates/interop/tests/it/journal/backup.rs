//! Backups that run through faults, and their restores.

use std::process::Command;
use std::time::Duration;

use quorate_interop::delay::distant;
use quorate_interop::s3::{S3, SECRET_KEY};
use quorate_interop::{Server, Talk as _, assert_contains, await_that, side_by_side, tests};

use super::bank::Layout::Spread;
use super::bank::{Bank, audit, require};
use super::site::{self, await_equal};
use super::tools::{QUICK, Tools};
use super::{drawn, now, size};

/// On an idle machine, a restore ends at most this many milliseconds before the time that it was given.
const EXACT: i64 = 50;

#[test]
fn large_values_of_each_type_come_back_whole() {
    let tools = Tools::new();
    let source = site::start(1, 0);
    let mut client = source.connect(0);
    let text = "x".repeat(1000);
    for (key, command) in [("hash", "HSET"), ("fields", "HSET"), ("list", "RPUSH"), ("set", "SADD"), ("zset", "ZADD")] {
        client.fill(100, (0..1000).map(|number| format!("{command} {key} {number}.5 {number}{text}")));
    }
    client.fill(100, (0..1000).map(|number| format!("APPEND string {number}{text}")));
    client.fill(100, (1..=1000).map(|number| format!("XADD stream {number}-1 field {number}{text}")));
    client.ask("XGROUP CREATE stream workers 0; XREADGROUP GROUP workers ada COUNT 5 STREAMS stream >");
    client.ask("XDEL stream 1-1 3-1 1000-1");
    client.ask("HEXPIRE fields 9000 FIELDS 3 1.5 500.5 999.5; EXPIRE set 9000; EXPIRE string 9000");
    tools.must(&format!("backup take {} archive", source.plain_address(0)));

    let target = site::start(1, 0);
    let said = tools.must(&format!("backup restore archive {} --dry-run", target.plain_address(0)));
    assert!(said.contains(" 7 keys of a full copy"), "{said}");
    tools.must(&format!("backup restore archive {}", target.plain_address(0)));
    let question =
        "DEBUG DIGEST; PEXPIRETIME set; PEXPIRETIME string; HPEXPIRETIME fields FIELDS 4 1.5 2.5 500.5 999.5";
    assert_eq!(target.node(0).ask(question), source.node(0).ask(question));
    // The number of nodes may differ.
    let [copy, original] = [&target, &source].map(|site| site.node(0).ask("XINFO STREAM stream FULL COUNT 5"));
    let [copy, original] = [&copy, &original].map(|text| text.split_once("last-generated-id").unwrap().1);
    assert_eq!(copy, original);
}

/// Restores drawn instants of a bank, into each of these numbers of shards. `disturb` runs between the source's faults.
fn restore_instants(tools: &Tools, mut disturb: impl FnMut()) {
    let location = &tools.location;
    let mut rng = drawn();
    let mut source = site::filled(3, 1);
    let mut backup = tools.record(source.plain_address(0), "--dir spool --upload-every 500ms");
    let bank = Bank::open(&site::directory(&source), Spread);
    let first = now();
    let phase = size(40, 400);
    for _ in 0..size(1, 2) {
        bank.go_on(phase);
        site::kill_primary(&mut source, &mut rng);
        bank.go_on(phase);
        disturb();
        site::move_some_slots(&source, &mut rng);
    }
    bank.go_on(phase);
    let transfers = bank.close();
    let last = now();
    assert!(backup.shut_down());
    tools.must(&format!("backup check {location}"));
    assert!(!backup.log().contains(SECRET_KEY));

    let instants = Vec::from_iter((0..size(3, 50)).map(|_| first + rng.below((last - first) as u64) as i64));
    for target in side_by_side([5, 2, 1], |shards| site::start(shards, 0)) {
        let restore = format!("backup restore {location} {}", target.plain_address(0));
        for at in &instants {
            let said = tools.must(&format!("{restore} --at {at}"));
            let present = audit(&site::directory(&target), Spread);
            let instant = said.split("Restored the state of ").nth(1).unwrap().split(',').next().unwrap();
            let instant = instant.parse::<jiff::Timestamp>().unwrap().as_millisecond();
            require(&present, transfers.iter().filter(|it| it.acknowledged < instant), &format!("{said}at {at}"));
            assert!(at - instant <= 3000 || said.contains("nothing at the time"), "{said}at {at}");
            assert!(!quorate_interop::is_measurement() || at - instant <= EXACT, "{said}at {at}");
            let late = transfers.iter().find(|it| it.sent > *at && present.contains(&it.id));
            assert!(late.is_none() || said.contains("a range begins or ends"), "the restore of {at} has {late:?}");
            target.connect(0).order("FLUSHALL");
        }
        tools.must(&restore);
        await_equal(&source, &target);
        assert_eq!(target.connect(0).ask("AUTH app password; GET app:1"), "OK; nil");
    }
    println!("{} instants of {} transfers are restored into 5, 2 and 1 shards", instants.len(), transfers.len());
}

/// The restore is killed when the target has some keys.
fn resume_restore(tools: &Tools) {
    let location = &tools.location;
    const KEYS: u64 = 100_000;
    let source = site::start(1, 0);
    let target = site::start(1, 0);
    source.node(0).order(&format!("DEBUG POPULATE {KEYS} key 100"));
    tools.must(&format!("backup take {} {location}", source.plain_address(0)));
    let slow = distant(target.node(0).address(), Duration::from_millis(100));
    let mut restore = tools.start(&format!("backup restore {location} {slow}"));
    await_that("keys arrive", || target.node(0).ask("DBSIZE") != "0");
    restore.kill();
    assert!(target.node(0).ask("SET early 1").starts_with("READONLY"));
    // The second run must not choose this newer instant.
    let digest = source.node(0).ask("DEBUG DIGEST");
    source.node(0).order("FLUSHALL");
    tools.must(&format!("backup take {} {location}", source.plain_address(0)));
    assert!(tools.must(&format!("backup restore {location} {}", target.plain_address(0))).contains("Resuming"));
    assert_eq!(target.node(0).ask("DEBUG DIGEST"), digest);
    assert_eq!(target.node(0).ask("DBSIZE; SET late 1"), format!("{KEYS}; OK"));
}

/// The recorder is killed while it takes full copies and deletes old ones.
fn keep_recent(tools: &Tools) {
    let location = &tools.location;
    const KEEP: i64 = 3000;
    let source = site::start(3, 0);
    let target = site::start(1, 0);
    let mut backup = tools.record(source.plain_address(0), &format!("{QUICK} --full-every 1s --keep {KEEP}ms"));
    let bank = Bank::open(&site::directory(&source), Spread);
    for deletions in 1..=size(2, 10) {
        await_that("a journal is deleted", || backup.log().matches("Deleted the journal").count() >= deletions);
        backup.spawn();
        tools.await_upload();
    }
    let transfers = bank.close();
    assert!(backup.shut_down());
    let oldest = now() - KEEP;
    tools.must(&format!("backup check {location}"));
    let restore = format!("backup restore {location} {}", target.plain_address(0));
    tools.must(&format!("{restore} --at {oldest}"));
    assert!(!audit(&site::directory(&target), Spread).is_empty());
    target.connect(0).order("FLUSHALL");
    tools.must(&restore);
    require(&audit(&site::directory(&target), Spread), &transfers, "the last instant");
}

tests! {
    any_instant_through_a_failover_and_a_slot_migration_is_restored_into_any_shape =>
        restore_instants(&Tools::new(), || {});
    a_killed_restore_resumes => resume_restore(&Tools::new());
    retention_keeps_the_oldest_promised_instant => keep_recent(&Tools::new());
}

/// One test, because the server is slow to start.
#[test]
fn a_bucket_does_all_that_while_its_server_is_killed() {
    let Some(mut s3) = S3::start() else { return };
    let tools = |s3: &S3, prefix: &str| {
        let mut tools = Tools::new();
        tools.environment.extend(s3.environment());
        tools.location = s3.location(prefix);
        tools
    };
    super::bucket::check_operations_and_refusals(&s3);
    super::bucket::kill_during_uploads(&mut s3);
    restore_instants(&tools(&s3, "bank"), || s3.restart());
    if quorate_interop::is_measurement() {
        resume_restore(&tools(&s3, "resumed"));
        keep_recent(&tools(&s3, "kept"));
    }
}

#[test]
fn a_killed_backup_resumes_and_undoes_a_flush_and_a_damaged_one_is_refused() {
    let tools = Tools::new();
    let source = site::start(3, 0);
    let target = Server::start(&[]);
    let mut client = source.connect(0);
    assert_eq!(client.ask("MSET a 1 b 2 c 3; ACL SETUSER app on"), "OK; OK");
    let mut backup = tools.record(source.plain_address(0), QUICK);
    backup.kill();
    assert_eq!(client.ask("MULTI; INCR a; DECR b; EXEC; RPUSH list x"), "OK; QUEUED; QUEUED; [2 1]; 1");
    backup.spawn();
    tools.await_upload();
    assert!(source.running().all(|node| node.figure("sync_full") == 1));
    client.order("FLUSHALL");
    assert!(backup.shut_down());

    let restore = format!("backup restore archive {} --before-flush", target.address());
    tools.must(&restore);
    assert_eq!(target.ask("MGET a b c; LPOP list; ACL USERS"), "[2 1 3]; x; [app default]");
    tools.run(&restore).require_refusal("must be empty");

    let object = &tools.files(tools.files("archive")[0].to_str().unwrap())[0];
    std::fs::write(object, &std::fs::read(object).unwrap()[..40]).unwrap();
    target.order("FLUSHALL");
    let name = object.file_name().unwrap().to_str().unwrap();
    for line in ["backup check archive", &restore] {
        let refusal = tools.run(line);
        assert!(!refusal.is_ok() && refusal.said().contains(name), "{refusal}");
    }
    assert_eq!(target.ask("DBSIZE; SET a 1"), "0; OK");
}

#[test]
fn a_running_backup_keeps_its_location_and_is_not_forgotten() {
    let tools = Tools::new();
    let first = site::start(1, 0);
    let second = site::start(1, 0);
    let mut backup = tools.record(first.plain_address(0), QUICK);
    tools.must(&format!("backup take {} archive", first.plain_address(0)));
    let stranger = second.plain_address(0);
    for line in [format!("backup take {stranger} archive"), format!("backup run {stranger} archive --dir other")] {
        tools.run(&line).require_refusal("another deployment writes to");
    }
    let forget = format!("backup forget {} archive", first.plain_address(0));
    tools.run(&forget).require_refusal("is running");
    assert!(backup.shut_down());
    tools.must(&forget);
    assert_eq!(first.node(0).info("journal0"), "");

    // The second deployment takes the location over.
    let _heir = tools.record(stranger, "--dir other --upload-every 100ms");
    backup.spawn();
    backup.await_log("another deployment writes to");
}

/// Backups are kept for years, so the files of this test must never be made anew.
#[test]
fn a_backup_of_the_first_format_is_restored() {
    let tools = Tools::new();
    let target = Server::start(&[]);
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/backup-0.2.0");
    assert!(Command::new("cp").args(["-r", stored]).arg(tools.path("archive")).status().unwrap().success());
    tools.must("backup check archive");
    for (option, flushed, last) in [(" --before-flush", "1", "nil"), ("", "nil", "1")] {
        tools.must(&format!("backup restore archive {}{option}", target.address()));
        let keys = "MGET a b c last; LRANGE list 0 -1; HGET hash f; PEXPIRETIME later";
        assert_eq!(target.ask(keys), format!("[2 1 3 {last}]; [x y]; v; 4102444800000"));
        assert_eq!(target.ask("SELECT 2; GET moved; SELECT 3; GET flushed"), format!("OK; 1; OK; {flushed}"));
        assert_eq!(target.ask("FCALL answer 0; FLUSHALL; AUTH app password"), "42; OK; OK");
    }
}

#[test]
fn a_backup_overwrites_no_object_and_begins_anew_in_a_location_that_has_vanished() {
    let tools = Tools::new();
    let source = site::start(1, 0);
    let _backup = tools.record(source.plain_address(0), QUICK);
    let write = || {
        source.node(0).ask("INCR count");
        tools.await_upload();
    };
    write();
    let journal = &tools.files("archive")[0];
    let paths = [journal.join("head"), journal.join("identity"), tools.path("archive/source")];
    let times = || paths.each_ref().map(|path| path.metadata().unwrap().modified().unwrap());
    let before = times();
    let renewals = tools.files("archive/renewals");
    write();
    await_that("the lease is renewed", || tools.files("archive/renewals").iter().all(|new| !renewals.contains(new)));
    assert_eq!(times(), before);

    // An upload that is under way goes on in the new location, which then lacks only the earlier objects.
    std::fs::remove_file(&tools.files(&journal.to_string_lossy())[0]).unwrap();
    std::fs::remove_file(&paths[0]).unwrap();
    write();
    std::fs::rename(tools.path("archive"), tools.path("elsewhere")).unwrap();
    write();
    tools.must("backup restore archive --dry-run");
}

#[test]
fn a_restore_names_a_standby_asks_before_an_eviction_and_counts_expiring_keys_apart() {
    let tools = Tools::new();
    let source = site::start(1, 0);
    let target = Server::start(&["--maxmemory", "29mb", "--maxmemory-policy", "allkeys-lru"]);
    source.node(0).order("DEBUG POPULATE 3000 key 10000; SET session 1 EX 1000");
    source.node(0).ask("JOURNAL REGISTER west standby 1; JOURNAL FENCE west 2");
    tools.must(&format!("backup take {} archive", source.plain_address(0)));
    let list = tools.json("backup list archive");
    assert_eq!(list["standby"], list["ranges"]);
    let restore = format!("backup restore archive {}", target.address());
    tools.run(&restore).require(1, "would evict keys");
    target.order("CONFIG SET maxmemory 0");
    assert_contains(&tools.must(&restore), &["from a standby", "3000 keys that never expire and at most 1 "]);
}

#[test]
fn a_backup_needs_no_copy_after_its_source_has_changed_its_history_twice() {
    let tools = Tools::new();
    let options = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "999"];
    let mut source = Server::start(&options);
    let mut backup = tools.record(source.address(), QUICK);
    assert!(backup.shut_down());
    for _ in 0..2 {
        source.restart();
        source.await_info("loading", "0");
        source.ask("INCR count");
    }
    backup.spawn();
    tools.await_upload();
    assert_eq!(source.figure("sync_full"), 0);
    assert!(tools.must("backup restore archive --dry-run").contains("2 later writes"));
}
