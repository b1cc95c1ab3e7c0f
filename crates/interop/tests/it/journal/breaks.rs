//! Backups whose source or target is no longer what it was.

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::{Hosts, Server, await_that, side_by_side, tests};

use super::tools::{QUICK, Tools};

#[test]
fn the_last_instant_before_a_break_outlasts_the_spool_and_retention() {
    let tools = Tools::new();
    let [lost, heir, target] = [(); 3].map(|()| Server::start(&[]));
    lost.order("MSET a 1 b 2");
    tools.must(&format!("backup take {} archive", lost.address()));
    let mut backup = tools.record(heir.address(), &format!("{QUICK} --full-every 1s --keep 1s"));
    backup.await_log("Deleted the journal");
    assert!(backup.shut_down());

    let list = tools.json("backup list archive");
    assert_eq!(list["breaks"].as_array().map(Vec::len), Some(1), "{list}");
    assert_eq!(list["flushes_ms"].as_array().map(Vec::len), Some(0), "{list}");
    let restore = format!("backup restore archive {}", target.address());
    let said = tools.must(&restore);
    assert!(said.contains("The target has 0 keys"), "{said}");
    let advice = said.split("before it, use ").nth(1).unwrap().lines().next().unwrap();
    assert!(tools.must(&format!("{restore} {advice} --dry-run")).contains("2 keys of a full copy"));
    assert!(!tools.must(&format!("{restore} {advice}")).contains("Warning"));
    assert_eq!(target.ask("MGET a b"), "[1 2]");
}

#[test]
fn a_backup_spares_foreign_files_and_keeps_the_producers_of_streams() {
    let tools = Tools::new();
    let [source, target] = [(); 2].map(|()| Server::start(&[]));
    let add = "XADD orders IDMP shop first * pay 1";
    let id = source.ask(add);
    let take = format!("backup take {} archive", source.address());
    std::fs::create_dir(tools.path("archive")).unwrap();
    std::fs::write(tools.path("archive/source"), "my notes").unwrap();
    tools.run(&take).require_refusal("not from a backup");
    std::fs::rename(tools.path("archive/source"), tools.path("archive/README")).unwrap();
    tools.must(&take);
    assert_eq!(std::fs::read_to_string(tools.path("archive/README")).unwrap(), "my notes");
    tools.must(&format!("backup restore archive {}", target.address()));
    assert_eq!(target.ask(add), id);
}

#[test]
fn a_backup_stays_with_its_primary_when_a_stranger_gets_the_address_of_a_replica() {
    let tools = Tools::new();
    let [primary, mut retired, follower, target] =
        [(); 4].map(|()| Server::start(&["--repl-diskless-sync-delay", "0"]));
    primary.order("SET ours 1");
    retired.follow(&primary);
    let mut backup = tools.record(primary.address(), QUICK);
    retired.restart_without_snapshot();
    retired.order("SET theirs 1");
    follower.follow(&retired);
    // The second instant follows a look at all addresses.
    for _ in 0..2 {
        tools.await_upload();
    }
    assert!(backup.shut_down());
    tools.must(&format!("backup restore archive {}", target.address()));
    assert_eq!(target.ask("MGET ours theirs"), "[1 nil]");
}

#[test]
fn the_advised_flush_of_a_used_target_spoils_no_restore() {
    side_by_side(["", " --before-flush"], |option| {
        let tools = Tools::new();
        let server = Server::start(&[]);
        server.order("SET order paid");
        let _backup = tools.record(server.address(), QUICK);
        if !option.is_empty() {
            server.order("FLUSHALL; SET session new");
            tools.await_upload();
        }
        let restore = format!("backup restore archive {}{option}", server.address());
        let refusal = tools.run(&restore).said();
        let advice = refusal.split("repeat this command with ").nth(1).expect(&refusal).trim();
        server.order("FLUSHALL");
        tools.await_upload();
        if !option.is_empty() {
            assert!(tools.must(&format!("{restore} --dry-run")).contains(&format!("has removed, add {advice}")));
        }
        tools.must(&format!("{restore} {advice}"));
        assert_eq!(server.ask("MGET order session"), "[paid nil]");
    });
}

#[test]
fn an_undo_takes_no_older_flush_and_adds_none() {
    let tools = Tools::new();
    let server = Server::start(&[]);
    let backup = tools.record(server.address(), QUICK);
    server.order("SET pilot 1; FLUSHALL; SET order paid");
    tools.await_upload();
    backup.signal("-STOP");
    server.order("FLUSHALL");
    let restore = format!("backup restore archive {} --before-flush", server.address());
    let refusal = tools.run(&restore);
    assert!(!refusal.is_ok() && refusal.out.contains("may lack the flush that has emptied the target"), "{refusal}");

    let other = Server::start(&[]);
    let said = tools.must(&format!("backup restore archive {} --before-flush", other.address()));
    assert!(said.contains("may lack the latest flush"), "{said}");

    backup.signal("-CONT");
    tools.await_upload();
    tools.must(&restore);
    assert_eq!(server.ask("MGET pilot order"), "[nil paid]");
    tools.await_upload();
    let list = tools.json("backup list archive");
    assert_eq!(list["flushes_ms"].as_array().map(Vec::len), Some(2), "{list}");

    let flush = list["flushes_ms"][1].as_i64().unwrap();
    let target = Server::start(&[]);
    tools.must(&format!("backup restore archive {} --before-flush --at {}", target.address(), flush / 1000));
    assert_eq!(target.ask("MGET pilot order"), "[nil paid]", "a time in seconds names each flush of that second");
}

tests! {
    a_break_after_a_flush_does_not_hide_that_flush => lose_source_after_flush(None, 1);
    one_loss_is_one_break_and_hides_no_flush_of_an_earlier_journal => lose_source_after_flush(Some("1h"), 1);
    one_loss_is_one_break_also_for_two_journals => lose_source_after_flush(Some("2s"), 2);
}

/// With `full_every`, a backup with another spool takes over between the flush and the loss.
fn lose_source_after_flush(full_every: Option<&str>, copies: u64) {
    let tools = Tools::new();
    let [mut source, target] = [(); 2].map(|()| Server::start(&["--save", ""]));
    source.order("SET a 1");
    let mut backup = tools.record(source.address(), QUICK);
    source.order("FLUSHALL");
    if let Some(time) = full_every {
        assert!(backup.shut_down());
        backup = tools.record(source.address(), &format!("--dir second --upload-every 100ms --full-every {time}"));
    } else {
        tools.await_upload();
    }
    source.restart();
    await_that("the journals have copied the new server", || source.figure("sync_full") >= copies);
    tools.await_upload();
    assert!(backup.shut_down());
    let list = tools.json("backup list archive");
    assert_eq!(list["breaks"].as_array().map(Vec::len), Some(1), "{list}");
    tools.must(&format!("backup restore archive {} --before-flush", target.address()));
    assert_eq!(target.ask("GET a"), "1");
}

#[test]
fn a_restore_names_the_instant_before_a_flush_that_the_backup_may_have_missed() {
    let tools = Tools::new();
    let [source, target] = [(); 2].map(|()| Server::start(&["--repl-backlog-size", "16kb"]));
    let mut backup = tools.record(source.address(), QUICK);
    assert_eq!(source.ask("SET a old; FLUSHALL; SET a new"), "OK; OK; OK");
    assert!(backup.shut_down());
    let dry_run = "backup restore archive --before-flush --dry-run";
    let said = tools.must(dry_run);
    assert!(!said.contains("Warning") && said.contains("To undo a later one, leave --before-flush out"), "{said}");
    let offset = source.figure("master_repl_offset");
    await_that("the backlog has moved on", || {
        source.order(&format!("SET filler {}", "x".repeat(60_000)));
        source.figure("repl_backlog_first_byte_offset") > offset + 1
    });
    source.order("FLUSHALL");
    backup.spawn();
    tools.await_upload();
    let said = tools.must(dry_run);
    let advice = said.split("--before-flush by ").nth(1).expect(&said).lines().next().unwrap();
    tools.must(&format!("backup restore archive {} {advice}", target.address()));
    assert_eq!(target.ask("GET a"), "new");
}

#[test]
fn a_restore_leaves_a_deposed_primary_alone() {
    let Some(Hosts { servers, sentinels, .. }) = &Hosts::watched(&[Ours; 2], &[Redis], "") else { return };
    let tools = Tools::new();
    let source = Server::start(&[]);
    source.order("SET hello world");
    tools.must(&format!("backup take {} archive", source.address()));
    await_that("the failover begins", || sentinels[0].ask("SENTINEL FAILOVER mymaster") == "OK");
    let [old, new] = [&servers[0], &servers[1]];
    await_that("the failover ends", || sentinels[0].field("port") == Some(new.port().to_string()));
    await_that("the Sentinel has connected again", || old.ask("PUBSUB CHANNELS").contains("hello"));
    tools.must(&format!("backup restore archive {}", old.address()));
    assert_eq!(new.ask("GET hello"), "world");
}
