//! Tests disks that fill up or stay slow, and files that another program damages.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_interop::Make::Ours;
use quorate_interop::harness::Disk;
use quorate_interop::{Hosts, Server, Talk as _, assert_in_time, await_data, await_that};

use super::operator::written_for_cli;
use crate::durable::ALWAYS;

const MIB: usize = 1 << 20;

fn disk() -> Option<Disk> {
    Disk::create().inspect_err(|why| println!("SKIPPED mount: {why}")).ok()
}

/// Another program takes all but `bytes` of the free space.
fn leave_free(disk: &Disk, bytes: usize) {
    let space = rustix::fs::statvfs(disk.path()).unwrap();
    let length = space.f_bavail * space.f_frsize - bytes as u64;
    let filler = fs::File::create(disk.path().join("filler")).unwrap();
    rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, length).unwrap();
}

fn on(disk: &Disk, lines: &str) -> Server {
    let server = Server::configured(Ours, &format!("{ALWAYS}\ndir {}\n{lines}", disk.path().display()));
    server.await_info("disk_full", "0");
    server
}

#[test]
fn a_store_serves_reads_with_any_disks_full_and_writes_while_two_have_room() {
    let Some(disks) = (0..3).map(|_| disk()).collect::<Option<Vec<Disk>>>() else { return };
    let Some(mut shop) = written_for_cli("") else { return };
    for (host, disk) in (1..).zip(&disks) {
        shop.run("cp", &format!("-aT shop/#.{host} {}", disk.path().display())).must();
        std::os::unix::fs::symlink(disk.path(), shop.path(&format!("host{host}"))).unwrap();
        shop.start(host);
    }
    let fill = |host: usize| disks[host - 1].set_full(true);
    let is_readable = |shop: &Hosts| (1..=3).all(|host| shop.ask(host, 6379, "get order") == "paid");

    let first = shop.roles()[0];
    let filled_at = std::time::Instant::now();
    fill(first);
    while !shop.ask(first, 6380, "role").starts_with("slave") {
        let replies = shop.ask(first, 6379, "-r 20 -i 0.01 set other 0");
        let has_waited = filled_at.elapsed().as_secs() >= 2;
        assert!(has_waited || !replies.contains("MISCONF"), "{replies}");
        assert_in_time!(filled_at.elapsed().as_secs() < 60, "no replica has taken over");
    }
    shop.await_write(first, "set order paid");

    let second = shop.primary();
    fill(6 - first - second);
    await_that("writes are refused", || shop.ask(first, 6379, "set other 1").contains("replicas are full"));
    await_data("all hosts serve reads", || is_readable(&shop));

    await_that("the primary may go on alone", || shop.ask(second, 6380, "syncset alone") == "OK");
    shop.await_write(first, "set other 1");

    fill(second);
    await_that("status names all disks", || shop.status().said().matches("its disk is full").count() == 3);
    let large_user = format!("acl setuser app ~{}", "x".repeat(20_000));
    await_that("a change is reported as unsaved", || shop.ask(1, 6379, &large_user).starts_with("MISCONF"));
    shop.restart_all();
    await_data("all hosts serve reads after a restart", || is_readable(&shop));
    await_that("writes are refused", || shop.ask(1, 6379, "set other 2").starts_with("MISCONF"));

    for disk in &disks {
        disk.set_full(false);
    }
    shop.await_write(1, "set other 3");
    shop.await_health("sync set of 3");
}

#[test]
fn a_server_warns_and_then_refuses_writes_before_they_run() {
    let Some(disk) = disk() else { return };
    let mut server = on(&disk, "rdbcompression no\nauto-aof-rewrite-percentage 0");
    assert_eq!(server.info("disk_space_low"), "0");
    leave_free(&disk, 24 * MIB);
    server.await_info("disk_space_low", "1");
    server.tool("status @").require(0, "its disk is nearly full");

    let set = |key: &str, size: usize| server.ask_words(&["SET", key, &"x".repeat(size)]);
    assert!(set("huge", 30 * MIB).contains("MISCONF"));
    let stored = (0..30).take_while(|number| set(&format!("key{number}"), MIB) == "OK").count();
    assert!((10..24).contains(&stored), "{stored}");
    assert_eq!(server.ask("PING; DBSIZE"), format!("PONG; {stored}"));
    server.ask("BGREWRITEAOF");
    server.await_info("aof_last_bgrewrite_status", "err");

    disk.set_full(false);
    server.await_info("aof_last_bgrewrite_status", "ok");
    await_that("writes resume", || set("last", 1) == "OK");
    server.kill();
    disk.lose_power();
    server.restart();
    assert_eq!(server.key_count(), stored + 1);
}

#[test]
fn a_replica_with_a_full_disk_keeps_no_endless_log_and_writes_its_files_later() {
    let Some(disk) = disk() else { return };
    let mut primary = Server::configured(Ours, "");
    let mut replica = on(&disk, &primary.replicaof());
    replica.await_link();
    replica.await_info("aof_follows_data", "1");
    disk.set_full(true);
    for _ in 0..72 {
        assert_eq!(primary.ask_words(&["SET", "large", &"x".repeat(MIB)]), "OK");
        primary.ask("INCR count");
    }
    replica.await_info("aof_follows_data", "0");
    replica.await_info("aof_buffer_length", "0");
    assert_eq!(primary.ask("INCR count; WAITAOF 0 1 200"), "73; [0 0]");

    disk.set_full(false);
    assert_eq!(primary.ask("INCR count; WAITAOF 0 1 0"), "74; [0 1]");
    primary.kill();
    replica.kill();
    disk.lose_power();
    replica.restart();
    assert_eq!(replica.ask("GET count"), "74");
}

#[test]
fn a_full_sync_that_did_not_fit_begins_again_as_soon_as_there_is_room() {
    let Some(disk) = disk() else { return };
    let primary = Server::configured(Ours, "repl-diskless-sync-delay 0");
    let replica = on(&disk, "repl-diskless-load disabled");
    disk.set_full(true);
    replica.order(&primary.replicaof());
    replica.await_log("The next attempt is in 10 s");
    let paused_at = Instant::now();
    replica.await_info("disk_full", "1");
    disk.set_full(false);
    replica.await_link();
    assert_in_time!(paused_at.elapsed() < Duration::from_secs(9), "the replica has waited for the end of its pause");
}

#[test]
fn a_server_writes_damaged_files_again_before_it_ends() {
    const INCREMENT: &str = "appendonly.aof.1.incr.aof";
    let accidents: [fn(&Path) -> std::io::Result<()>; 5] = [
        |directory| fs::rename(directory, directory.with_file_name("moved")),
        |directory| fs::remove_file(directory.join("appendonly.aof.manifest")),
        |directory| fs::remove_file(directory.join("appendonly.aof.1.base.rdb")),
        |directory| fs::write(directory.join(INCREMENT), ""),
        |directory| {
            fs::copy(directory.join(INCREMENT), directory.join("copy"))?;
            fs::rename(directory.join("copy"), directory.join(INCREMENT))
        },
    ];
    for (number, accident) in accidents.into_iter().enumerate() {
        let mut server = Server::configured(Ours, ALWAYS);
        server.order("SET before 1");
        accident(&server.directory().join("appendonlydir")).unwrap();
        await_that("it takes a write", || server.ask("SET after 1") == "OK");
        server.shut_down();
        server.restart();
        assert_eq!(server.key_count(), 2, "accident {number}");
    }
}

#[test]
fn a_store_writes_its_deleted_files_again_and_reports_what_it_cannot_mend() {
    const FILES: [&str; 3] = ["nodes.conf", "sync-set.conf", "sync-set.proof"];
    let Some(mut shop) = Hosts::store("") else { return };
    assert_eq!(shop.ask(shop.roles()[0], 6379, "set order paid"), "OK");
    let homes = [1, 2, 3].map(|host| shop.path(&format!("host{host}")));
    for home in &homes {
        for name in FILES {
            fs::remove_file(home.join(name)).unwrap();
        }
        fs::rename(home.join("appendonlydir"), home.join("trash")).unwrap();
    }
    for name in ["appendonlydir/appendonly.aof.manifest"].into_iter().chain(FILES) {
        await_that(&format!("{name} is back"), || homes.iter().all(|home| home.join(name).exists()));
    }
    shop.await_health("sync set of 3");
    shop.restart_all();
    shop.await_reply(1, "get order", "paid");

    shop.await_health("sync set of 3");
    fs::rename(&homes[1], shop.path("elsewhere")).unwrap();
    assert_eq!(shop.ask(3, 6380, "config set appendonly no"), "OK");
    assert_eq!(shop.ask(1, 6380, "config set appendfsync everysec"), "OK");
    for text in ["Move the directory back", "Set appendonly yes", "Set appendfsync always"] {
        await_that(&format!("status says: {text}"), || shop.status().said().contains(text));
    }
}

/// The host first gives up its role, and then its place in the sync set.
#[test]
fn a_primary_with_a_slow_disk_hands_over_and_stays_out_until_it_keeps_up() {
    let shop = Hosts::empty().found(3, "--no-tls --set enable-debug-command=yes");
    let [slow, replica, other] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let mut count = 0;
    let mut write_until = |what: &str, members: &str| {
        await_that(what, || {
            count += 1;
            assert_eq!(client.ask("INCR count"), count.to_string());
            [replica, other].into_iter().any(|host| shop.client_at(host, 6380).info("sync_repl_members") == members)
        });
    };
    shop.client_at(slow, 6380).order("DEBUG AOF-FLUSH-SLEEP 100000");
    write_until("another host leads", "3");
    write_until("the slow host is out", "2");
    shop.client_at(slow, 6380).order("DEBUG AOF-FLUSH-SLEEP 0");
    write_until("it is back", "3");
}
