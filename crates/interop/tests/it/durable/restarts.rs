//! Restarts, other settings and copied directories lose no acknowledged write.

use std::process::{Command, Stdio};

use quorate_interop::{Process, TIMEOUT, assert_contains, await_result, fake, quorate, side_by_side, tool};

use super::*;

/// Without it, a primary goes on without a replica that a busy machine delays.
const KEEPS_REPLICA: &str = "min-sync-replicas 1";

/// Waits until a primary names this remedy. It must answer no read meanwhile.
fn await_refusal(primary: &Server, remedy: &str) {
    await_that(remedy, || {
        let reply = primary.try_ask("GET order");
        assert!(reply.starts_with("NOREPLICAS"), "{reply}");
        reply.ends_with(remedy)
    });
}

#[test]
fn the_first_handshake_of_a_member_names_its_shard() {
    let [primary, mut replica] = shard("");
    // A leader would call the replica back before its handshake.
    drop(primary);
    for _ in 0..8 {
        let (listener, address) = fake::listen();
        let (told, heard) = std::sync::mpsc::channel();
        fake::serve(listener, move |words, caller| {
            caller.send("+PONG\r\n");
            if words.iter().any(|word| word == "sync-member") {
                let _ = told.send(words.join(" "));
            }
        });
        replica.kill();
        replica.configure(&format!("replicaof 127.0.0.1 {}", address.port()));
        replica.spawn();
        assert_contains(&heard.recv_timeout(TIMEOUT).expect("the replica introduces itself"), &["sync-shard"]);
    }
}

/// The settings of the first process, what happens to it, and whether the next one may trust the files. That one always has
/// `appendfsync always`.
type Ending = (&'static str, fn(&mut Server), bool);

/// Ends a server, and leaves its directory as the first release would.
fn end_as_first_release(server: &mut Server) {
    server.kill();
    let _ = std::fs::remove_file(server.directory().join("sync-set.proof"));
    let text = server.read("sync-set.conf").replace("quorate-sync-set 2", "quorate-sync-set 1");
    std::fs::write(server.directory().join("sync-set.conf"), text).unwrap();
}

fn end_without_files(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.directory().join("appendonlydir")).unwrap();
}

const ENDINGS: [Ending; 10] = [
    (ALWAYS, end_as_first_release, true),
    ("", end_as_first_release, false),
    (ALWAYS, |_| {}, true),
    ("appendonly yes", |server| _ = server.shut_down(), true),
    ("", |server| _ = server.shut_down(), false),
    ("appendonly yes", |_| {}, false),
    ("appendonly yes\nappendfsync always\nno-appendfsync-on-rewrite yes", |_| {}, false),
    (ALWAYS, |server| server.order("CONFIG SET appendfsync everysec"), false),
    (ALWAYS, |server| server.order("CONFIG SET appendonly no"), false),
    (ALWAYS, end_without_files, false),
];

#[test]
fn only_a_record_of_the_last_process_shows_that_the_files_have_all_acknowledged_writes() {
    side_by_side(ENDINGS.iter().enumerate(), |(number, (lines, end, is_intact))| {
        let mut primary = durable(KEEPS_REPLICA);
        let mut replica = durable(&format!("{lines}\n{}", primary.replicaof()));
        set(&primary, "order", "paid");
        await_that("the replica is complete", || is_complete(&replica));
        replica.await_info("aof_rewrite_in_progress", "0");
        primary.kill();
        end(&mut replica);
        replica.kill();
        replica.configure(&format!("{ALWAYS}\nno-appendfsync-on-rewrite no"));
        replica.restart();
        let is_judged = |answer: &String| answer.contains(" complete ") || answer.contains(" lacking ");
        let answer = await_result("it has judged its files", || answer_to_candidate(&replica), is_judged);
        assert_eq!(answer.contains(" complete "), *is_intact, "ending {number}: {answer}");
        assert!(!is_intact || keys(&replica) == 1, "ending {number}");
    });
}

#[test]
fn a_primary_that_starts_with_an_append_only_file_for_the_first_time_does_not_lead_empty() {
    let [mut primary, first, second] = shard("");
    set(&primary, "order", "paid");
    primary.shut_down();
    primary.configure(ALWAYS);
    primary.restart();
    await_refusal(&primary, "Promote that one");
    assert_eq!([keys(&first), keys(&second)], [1, 1]);
}

#[test]
fn members_keep_their_writes_from_a_primary_without_the_directive_until_they_leave() {
    let [mut primary, member] = shard("");
    let plain = primary.replica("");
    set(&primary, "old", "1");
    await_value(&plain, "old", "1");
    plain.order("REPLICAOF NO ONE");
    set(&primary, "new", "1");
    primary.kill();
    member.order(&plain.replicaof());
    let refuses = || member.info("master_link_error").contains("without sync-replication");
    await_that("the member decides", || refuses() || keys(&member) < 2);
    assert_eq!(keys(&member), 2);

    member.order("SYNCSET LEAVE");
    member.await_link();
    assert_contains(&tool(&format!("status {}", plain.address())).said(), &["writes are not durable"]);
}

#[test]
fn a_primary_that_was_alone_and_returns_with_less_waits_for_the_replica_that_has_more() {
    let witness = Server::configured(Make::Ours, "");
    let [mut primary, replica] = shard(&format!("sync-witnesses {}", witness.address()));
    await_that("the witness votes", || voters(&replica) == 3);
    set(&primary, "old", "1");
    primary.order("SAVE");
    set(&primary, "new", "1");
    await_members(&primary, 2);
    replica.signal("-STOP");
    set(&primary, "old", "2");
    primary.restart();
    await_refusal(&primary, "Start that server");
    replica.signal("-CONT");
    await_refusal(&primary, "Promote that one");
    replica.order("REPLICAOF NO ONE");
    await_value(&replica, "new", "1");
    await_members(&replica, 2);
}

#[test]
fn a_second_server_in_the_same_directory_does_not_start() {
    let first = durable("");
    let mut second = quorate(&format!("server --bind 127.0.0.1 --port {} --sync-replication yes --dir", free_port()));
    let mut second = Process::start(second.arg(first.directory()).stdout(Stdio::piped()));
    assert_eq!(second.await_end(), Some(1));
    assert_contains(&std::io::read_to_string(second.stdout.take().unwrap()).unwrap(), &["Another process uses"]);
}

/// Starts a server with a copy of the directory of `original`. It must end, and name the original.
fn require_refusal_of_copy(original: &Server, lines: &str) {
    let place = tempfile::tempdir().unwrap();
    let copy = || Command::new("cp").arg("-aT").arg(original.directory()).arg(place.path()).status().unwrap();
    await_that("no file is replaced during the copy", || copy().success());
    let file = place.path().join("copy.conf");
    let own = format!("port {}\nbind 127.0.0.1\ndir {}\nlogfile copy.log", free_port(), place.path().display());
    std::fs::write(&file, format!("{own}\n{DURABLE}\n{lines}\n")).unwrap();
    assert_eq!(Process::start(quorate("server").arg(file)).await_end(), Some(1));
    let log = std::fs::read_to_string(place.path().join("copy.log")).unwrap();
    assert!(log.contains(&format!("a copy of the process at {}", original.address())), "{log}");
}

#[test]
fn a_server_with_a_copied_directory_neither_follows_nor_leads() {
    let witness = Server::configured(Make::Ours, "");
    let lines = format!("{ALWAYS}\nsync-witnesses {}", witness.address());
    let [primary, mut replica] = shard(&lines);
    set(&primary, "order", "new");
    await_that("the witness votes", || voters(&replica) == 3);
    for original in [&replica, &primary] {
        require_refusal_of_copy(original, &format!("{lines}\n{}", primary.replicaof()));
    }

    replica.kill();
    set(&primary, "order", "packed");
    await_members(&primary, 1);
    require_refusal_of_copy(&primary, &lines);
    set(&primary, "order", "paid");
    assert_eq!(primary.ask("GET order"), "paid");
}

#[test]
fn a_restarted_member_shows_sentinels_its_offset_although_no_primary_confirms_it() {
    let [mut primary, mut replica] = shard(&format!("{ALWAYS}\n{KEEPS_REPLICA}"));
    set(&primary, "order", "paid");
    replica.await_info("sync_repl_complete", "1");
    replica.await_info("aof_rewrite_in_progress", "0");
    primary.kill();
    replica.shut_down();
    replica.spawn();
    await_that("it shows its offset", || {
        let offset = replica.info("slave_repl_offset");
        offset.parse().is_ok_and(|offset: u64| offset > 0) && offset == replica.info("master_repl_offset")
    });
}

#[test]
fn writes_that_are_on_disk_leave_the_cache_of_the_kernel() {
    let server = durable(ALWAYS);
    server.order("SYNCSET FORCE");
    for _ in 0..20 {
        set(&server, "page", &"v".repeat(500_000));
    }
    let file = std::fs::File::open(server.directory().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    await_that("a read of its first byte would wait for the disk", || {
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        rustix::io::preadv2(&file, &mut [std::io::IoSliceMut::new(&mut [0])], 0, flags).is_err()
    });
}

#[test]
fn only_the_last_increment_is_prepared_and_a_clean_stop_leaves_no_zeros() {
    let mut server = durable(&format!("{ALWAYS}\naof-disable-auto-gc yes"));
    server.order("SYNCSET FORCE");
    let directory = server.directory().join("appendonlydir");
    let has_zeros = |number: u8| {
        std::fs::read(directory.join(format!("appendonly.aof.{number}.incr.aof"))).unwrap().ends_with(&[0])
    };
    set(&server, "first", "1");
    await_that("the file is prepared", || has_zeros(1));
    server.ask("BGREWRITEAOF");
    server.await_log("Background AOF rewrite finished successfully");
    set(&server, "second", "2");
    await_that("the next file is prepared", || has_zeros(2));
    assert!(!has_zeros(1));

    server.kill();
    assert!(tool(&format!("check-aof {}/appendonly.aof.manifest", directory.display())).is_ok());
    server.restart();
    set(&server, "third", "3");
    assert!(server.shut_down() && !has_zeros(2));
    if quorate_interop::is_redis_installed() {
        server.restart_as(Make::Redis, &["--appendonly", "yes"]);
        assert_eq!(server.ask("MGET first second third"), "[1 2 3]");
    }
}
