//! Restarts, other settings and copied folders lose no acknowledged write.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;

use quorate_interop::{TIMEOUT, await_that, free_port};

use super::*;

/// Waits until a primary names this remedy. It must answer no read meanwhile.
fn await_refusal(primary: &Server, remedy: &str) {
    await_that(remedy, || {
        let reply = ask(primary, "GET order");
        assert!(reply.starts_with("NOREPLICAS"), "{reply}");
        reply.ends_with(remedy)
    });
}

#[test]
fn the_first_handshake_of_a_member_names_its_shard() {
    let [_primary, mut replica] = shard("");
    for _ in 0..8 {
        replica.kill();
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        configure(&replica, &format!("replicaof 127.0.0.1 {}", other.local_addr().unwrap().port()));
        replica.spawn();
        let (mut link, _) = other.accept().unwrap();
        link.set_read_timeout(Some(TIMEOUT)).unwrap();
        link.write_all(b"+PONG\r\n").unwrap();
        let (mut heard, mut bytes) = (String::new(), [0; 4096]);
        // The leader may have called the replica back meanwhile.
        while !heard.contains("sync-member")
            && let Ok(count @ 1..) = link.read(&mut bytes)
        {
            heard.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        assert_eq!(heard.contains("sync-member"), heard.contains("sync-shard"), "{heard}");
    }
}

/// The settings of the first process, what happens to it, and whether the next one may trust the files. That one always has
/// `appendfsync always`.
type Ending = (&'static str, fn(&mut Server), bool);

/// Ends a server, and leaves its folder as the first release would.
fn end_as_first_release(server: &mut Server) {
    server.kill();
    let _ = std::fs::remove_file(folder(server).join("sync-set.proof"));
    let file = folder(server).join("sync-set.conf");
    let text = std::fs::read_to_string(&file).unwrap().replace("quorate-sync-set 2", "quorate-sync-set 1");
    std::fs::write(file, text).unwrap();
}

const ENDINGS: [Ending; 10] = [
    (ALWAYS, end_as_first_release, true),
    ("", end_as_first_release, false),
    (ALWAYS, |_| {}, true),
    ("appendonly yes", shut_down, true),
    ("", shut_down, false),
    ("appendonly yes", |_| {}, false),
    ("appendonly yes\nappendfsync always\nno-appendfsync-on-rewrite yes", |_| {}, false),
    (ALWAYS, |server| assert_eq!(ask(server, "CONFIG SET appendfsync everysec"), "OK"), false),
    (ALWAYS, |server| assert_eq!(ask(server, "CONFIG SET appendonly no"), "OK"), false),
    (ALWAYS, |server| std::fs::remove_dir_all(folder(server).join("appendonlydir")).unwrap(), false),
];

#[test]
fn only_a_record_of_the_last_process_shows_that_the_files_have_all_acknowledged_writes() {
    let check = |number: usize, (lines, end, is_intact): &Ending| {
        let mut primary = durable("");
        let mut replica = durable(&format!("{lines}\n{}", following(&primary)));
        set(&primary, "order", "paid");
        await_that("the replica is complete", || is_complete(&replica));
        await_that("its first base is written", || replica.info("aof_rewrite_in_progress") == "0");
        primary.kill();
        end(&mut replica);
        replica.kill();
        configure(&replica, &format!("{ALWAYS}\nno-appendfsync-on-rewrite no"));
        replica.restart();
        let mut answer = String::new();
        await_that("it has judged its files", || {
            answer = answer_to_candidate(&replica);
            answer.contains(" complete ") || answer.contains(" lacking ")
        });
        assert_eq!(answer.contains(" complete "), *is_intact, "ending {number}: {answer}");
        assert!(!is_intact || keys(&replica) == 1, "ending {number}");
    };
    std::thread::scope(|scope| {
        ENDINGS.iter().enumerate().for_each(|(number, ending)| _ = scope.spawn(move || check(number, ending)));
    });
}

#[test]
fn a_primary_that_starts_with_an_append_only_file_for_the_first_time_does_not_lead_empty() {
    let [mut primary, first, second] = shard("");
    set(&primary, "order", "paid");
    shut_down(&mut primary);
    configure(&primary, ALWAYS);
    primary.restart();
    await_refusal(&primary, "Promote that one");
    assert_eq!([keys(&first), keys(&second)], [1, 1]);
}

#[test]
fn members_keep_their_writes_from_a_primary_without_the_directive_until_they_leave() {
    let [mut primary, member] = shard("");
    let plain = Server::configured(Make::Ours, &format!("repl-diskless-sync-delay 0\n{}", following(&primary)));
    set(&primary, "old", "1");
    await_value(&plain, "old", "1");
    assert_eq!(ask(&plain, "REPLICAOF NO ONE"), "OK");
    set(&primary, "new", "1");
    primary.kill();
    assert_eq!(ask(&member, &following(&plain)), "OK");
    await_that("the member decides", || {
        member.info("master_link_error").contains("without sync-replication") || keys(&member) < 2
    });
    assert_eq!(keys(&member), 2);

    assert_eq!(ask(&member, "SYNCSET LEAVE"), "OK");
    member.await_link();
    let status = tool(&["status", &plain.address().to_string()]);
    assert!(status.contains("writes are not durable"), "{status}");
}

#[test]
fn a_primary_that_was_alone_and_returns_with_less_waits_for_the_replica_that_has_more() {
    let witness = Server::configured(Make::Ours, "");
    let [mut primary, replica] = shard(&format!("sync-witnesses {}", witness.address()));
    await_that("the witness votes", || voters(&replica) == 3);
    set(&primary, "old", "1");
    assert_eq!(ask(&primary, "SAVE"), "OK");
    set(&primary, "new", "1");
    await_members(&primary, 2);
    replica.signal("-STOP");
    set(&primary, "old", "2");
    primary.kill();
    primary.restart();
    await_refusal(&primary, "Start that server");
    replica.signal("-CONT");
    await_refusal(&primary, "Promote that one");
    assert_eq!(ask(&replica, "REPLICAOF NO ONE"), "OK");
    await_value(&replica, "new", "1");
    await_members(&replica, 2);
}

#[test]
fn a_second_server_in_the_same_folder_does_not_start() {
    let first = durable("");
    let (port, place) = (free_port().to_string(), folder(&first));
    let words = [
        "server",
        "--bind",
        "127.0.0.1",
        "--port",
        &port,
        "--sync-replication",
        "yes",
        "--dir",
        place.to_str().unwrap(),
    ];
    let output = Command::new("timeout").arg("20").arg(quorate_interop::binary()).args(words).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("Another process uses"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

/// Starts a server with a copy of the folder of `original`.
fn copy_of(original: &Server, lines: &str) -> (Server, tempfile::TempDir) {
    let place = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-aT").arg(folder(original)).arg(place.path()).status().unwrap().success());
    (durable(&format!("dir {}\n{lines}", place.path().display())), place)
}

#[test]
fn a_server_with_a_copied_folder_neither_follows_nor_leads() {
    let witness = Server::configured(Make::Ours, "");
    let lines = format!("{ALWAYS}\nsync-witnesses {}", witness.address());
    let [primary, mut replica] = shard(&lines);
    set(&primary, "order", "new");
    await_that("the witness votes", || voters(&replica) == 3);
    for original in [&replica, &primary] {
        let (copy, _place) = copy_of(original, &format!("{lines}\n{}", following(&primary)));
        await_that("the copy is refused", || copy.info("master_link_error").contains("its folder is a copy"));
    }

    replica.kill();
    set(&primary, "order", "packed");
    await_members(&primary, 1);
    let (copy, _place) = copy_of(&primary, &lines);
    set(&primary, "order", "paid");
    await_that("the copy finds the original", || ask(&copy, "GET order").contains("this folder is a copy"));
    assert_eq!(ask(&primary, "GET order"), "paid");
}

#[test]
fn a_restarted_member_shows_sentinels_its_offset_although_no_primary_confirms_it() {
    let [mut primary, mut replica] = shard(ALWAYS);
    set(&primary, "order", "paid");
    primary.kill();
    shut_down(&mut replica);
    replica.spawn();
    await_that("it shows its offset", || {
        let offset = replica.info("slave_repl_offset");
        offset.parse().is_ok_and(|offset: u64| offset > 0) && offset == replica.info("master_repl_offset")
    });
}
