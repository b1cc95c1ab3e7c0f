//! Heavy work at a healthy store.

use quorate_client::Client;
use quorate_interop::{Hosts, Talk, assert_in_time, await_data, await_that};
use quorate_stdx::info::field;

#[test]
fn a_rename_copies_its_value_only_for_an_old_backup_and_each_member_keeps_the_backlog_for_that() {
    let mut shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut client = shop.client_at(primary, 6379);
    let numbers = String::from_iter((0..200_000_u64).map(|number| (number * number).to_string()));
    let length = numbers.len().to_string();
    client.ask_words(&["SET", "a", &numbers]);
    let logged_by = |shop: &Hosts, primary, requests| {
        let mut node = shop.client_at(primary, 6380);
        let before = node.figure("master_repl_offset");
        shop.client_at(primary, 6379).ask(requests);
        node.figure("master_repl_offset") - before
    };
    assert!(logged_by(&shop, primary, "RENAME a b; MULTI; RENAMENX b c; SET d 1; EXEC") < 10_000);

    shop.kill_all();
    for host in 1..=3 {
        shop.configure(&format!("host{host}"), "repl-backlog-size 100mb");
        shop.start(host);
    }
    let hosts @ [primary, ..] = shop.roles();
    let mut client = shop.client_at(primary, 6379);
    await_data("the files have the RENAME", || client.ask("STRLEN c; EXISTS a b") == format!("{length}; 0"));

    let mut node = shop.client_at(primary, 6380);
    node.ask("JOURNAL REGISTER /archive backup 0 DERIVATIONS");
    assert!(logged_by(&shop, primary, "COPY c a; BITOP NOT b c; RENAME a c; DEL b") < 10_000);
    node.ask("JOURNAL REGISTER /archive backup 0");
    assert!(logged_by(&shop, primary, "RENAME c a") > 500_000);
    for _ in 0..20 {
        assert_eq!(client.ask_words(&["SET", "a", &numbers]), "OK");
    }
    // Without a backup, the backlog would shrink to 32 MiB within this time.
    let until = node.figure("uptime_in_seconds") + 8;
    await_that("the writes are old", || node.figure("uptime_in_seconds") >= until);
    for host in hosts {
        assert!(shop.client_at(host, 6380).figure("repl_backlog_histlen") > 40_000_000);
    }
}

/// Sends a request `count` times, and returns the number of replies that are no errors.
fn pipe(client: &mut Client, words: &[&str], count: usize) -> usize {
    for _ in 0..count {
        client.push(words);
    }
    if client.flush().is_err() {
        return 0;
    }
    (0..count).filter(|_| client.receive().is_ok_and(|reply| reply.error().is_none())).count()
}

#[test]
fn a_flood_of_messages_deposes_nobody_and_passes_the_bus_completely() {
    const PUBLISHERS: usize = 20;
    const PIPES: usize = 40;
    const DEPTH: usize = 100;
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    // Any subscriber makes the bus carry all messages to its node.
    let mut subscriber = shop.client_at(replica, 6380);
    subscriber.ask("SUBSCRIBE other");
    let text = "m".repeat(200);
    let publish = || {
        let mut client = shop.client_at(primary, 6379);
        (0..PIPES).map(|_| pipe(&mut client, &["PUBLISH", "news", &text], DEPTH)).sum::<usize>()
    };
    let published: usize = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..PUBLISHERS).map(|_| scope.spawn(publish)));
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_in_time!(shop.roles()[0] == primary, "the primary was replaced");
    assert_in_time!(published == PUBLISHERS * PIPES * DEPTH, "only {published} messages were taken");
    let mut node = shop.client_at(replica, 6380);
    await_that("the replica has got each message from the bus", || {
        field(&node.ask("CLUSTER INFO"), "cluster_stats_messages_publish_received") == Some(&published.to_string())
    });
}

#[test]
fn one_entry_for_many_readers_closes_none_of_them() {
    const READERS: usize = 200;
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut writer = shop.client_at(primary, 6379);
    writer.order("CONFIG SET maxmemory-clients 32mb");
    let body = "b".repeat(500_000);
    std::thread::scope(|scope| {
        for number in 0..READERS {
            let mut reader = shop.client_at(primary, [6379, 6380][number % 2]);
            reader.send("XREAD BLOCK 0 STREAMS news 0");
            let expected_len = body.len();
            scope.spawn(move || assert!(reader.hear().len() > expected_len, "reader {number} is closed"));
        }
        let mut node = shop.client_at(primary, 6380);
        await_that("all readers wait", || node.figure("blocked_clients") >= READERS as u64);
        writer.ask_words(&["XADD", "news", "*", "body", &body]);
    });
}

#[test]
fn many_large_writes_enter_the_log_no_faster_than_the_members_commit() {
    const WRITERS: usize = 50;
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let value = "v".repeat(1 << 20);
    let write = || pipe(&mut shop.client_at(primary, 6379), &["SET", "large", &value], 2);
    let mut node = shop.client_at(primary, 6380);
    let mut most_uncommitted = 0;
    let written: usize = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..WRITERS).map(|_| scope.spawn(write)));
        await_that("all writers have their replies", || {
            let info = node.ask("INFO replication");
            let offset = |name| field(&info, name).and_then(|text| text.parse::<u64>().ok());
            if let (Some(end), Some(committed)) = (offset("master_repl_offset"), offset("sync_repl_committed_offset")) {
                most_uncommitted = most_uncommitted.max(end.saturating_sub(committed));
            }
            threads.iter().all(|thread| thread.is_finished())
        });
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_in_time!(shop.roles()[0] == primary, "the primary was replaced");
    assert_in_time!(written == 2 * WRITERS, "only {written} writes were taken");
    assert!(most_uncommitted < 12 << 20, "{most_uncommitted} bytes");
}

#[test]
fn a_replica_leaves_a_long_reply_to_the_primary() {
    let shop = Hosts::unencrypted();
    let [_, replica, _] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let mut node = shop.client_at(replica, 6380);
    assert_eq!(pipe(&mut client, &["RPUSH", "list", &"v".repeat(10_000)], 200), 200);
    await_that("the replica answers short reads", || {
        client.ask("LRANGE list 0 1");
        node.figure("plain_replica_reads") > 0
    });
    let before = node.figure("plain_replica_reads");
    for _ in 0..5 {
        assert_eq!(client.ask("LRANGE list 0 -1").len(), 200 * 10_001 + 1);
    }
    assert_eq!(node.figure("plain_replica_reads"), before);
}
