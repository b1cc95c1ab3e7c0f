//! The cost of a message in a store, and the backlog for subscribers that are away.

use std::collections::BTreeSet;
use std::time::Instant;

use quorate_interop::{Hosts, Talk as _, await_that};

#[test]
fn the_bus_carries_messages_only_to_a_data_port_with_subscribers() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let mut publisher = shop.client_at(primary, 6379);
    let mut at_client_port = shop.client_at(replica, 6379);
    at_client_port.ask("SUBSCRIBE news");
    let sent_count = || {
        let info = shop.client_at(primary, 6380).ask("CLUSTER INFO");
        quorate_interop::field(&info, "cluster_stats_messages_publish_sent").to_owned()
    };
    await_that("the bus carries no message", || {
        let before = sent_count();
        for _ in 0..20 {
            assert_eq!(publisher.ask("PUBLISH news early"), "1");
            assert_eq!(at_client_port.hear(), "[message news early]");
        }
        !before.is_empty() && sent_count() == before
    });
    for round in 0..20 {
        let mut at_data_port = shop.client_at(replica, 6380);
        at_data_port.ask(&format!("SUBSCRIBE round:{round}"));
        publisher.ask(&format!("PUBLISH round:{round} first"));
        assert_eq!(at_data_port.hear(), format!("[message round:{round} first]"));
        at_data_port.ask("UNSUBSCRIBE");
        // After so many bytes, the primary asks again.
        publisher.ask_words(&["PUBLISH", "unheard", &"x".repeat(1 << 20)]);
    }
}

#[test]
fn the_backlog_keeps_the_messages_for_a_proxy_that_is_away() {
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut writer = shop.client_at(primary, 6379);
    writer.order("CONFIG SET repl-backlog-size 100mb");
    let proxy = shop.proxy("");
    let mut subscriber = proxy.log_in(&shop.password());
    subscriber.ask("SUBSCRIBE news");
    proxy.signal("-STOP");
    await_that("the primary gives the proxy up", || writer.ask("PUBSUB NUMSUB news") == "[news 0]");
    writer.ask("PUBLISH news missed");
    let value = "v".repeat(1_000_000);
    for _ in 0..40 {
        writer.ask_words(&["PUBLISH", "unheard", &value]);
    }
    // Otherwise the backlog would shrink to 32 MiB within this time.
    let mut node = shop.client_at(primary, 6380);
    let shrunk_at = node.figure("uptime_in_seconds") + 8;
    await_that("the writes are old", || node.figure("uptime_in_seconds") >= shrunk_at);
    proxy.signal("-CONT");
    assert_eq!(subscriber.hear(), "[message news missed]");
}

/// Each write to the append-only file states how much of it was synced before.
fn count_fsyncs(shop: &Hosts, host: usize) -> u64 {
    let directory = shop.client_at(host, 6380).ask("CONFIG GET dir");
    let directory = directory.trim_start_matches("[dir ").trim_end_matches(']');
    let mut sizes = BTreeSet::new();
    for file in std::fs::read_dir(format!("{directory}/appendonlydir")).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        sizes.extend(text.lines().filter(|line| line.starts_with("#SYNCED")).map(str::to_owned));
    }
    sizes.len() as u64
}

#[test]
fn a_write_needs_an_fsync_and_a_message_none_of_its_own() {
    let shop = Hosts::unencrypted();
    let hosts @ [_, replica, _] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let count_all = || hosts.iter().map(|host| count_fsyncs(&shop, *host)).sum::<u64>();
    let began = Instant::now();
    let before = count_all();
    for _ in 0..300 {
        assert_eq!(client.ask("PUBLISH news text"), "0");
    }
    let after_messages = count_all();
    let seconds = began.elapsed().as_secs();
    assert!(after_messages - before <= 3 * (seconds + 10), "{} in {seconds} s", after_messages - before);
    for _ in 0..50 {
        assert_eq!(client.ask("PUBLISH news text; SET key value"), "0; OK");
    }
    // The primary and at least one replica have synced each write.
    assert!(count_all() - after_messages >= 2 * 49);
}

#[test]
fn messages_for_a_node_that_hangs_take_little_memory() {
    // Otherwise the links to the node would be closed meanwhile.
    let shop = Hosts::empty().found(3, "--no-tls --set memory-limit=256mb --set cluster-node-timeout=60000");
    let [primary, replica, _] = shop.roles();
    let mut subscriber = shop.client_at(replica, 6380);
    subscriber.ask("SUBSCRIBE other");
    shop[replica].signal("-STOP");
    let mut publisher = shop.client_at(primary, 6379);
    let text = "m".repeat(1 << 20);
    for _ in 0..60 {
        assert_eq!(publisher.ask_words(&["PUBLISH", "news", &text]), "0");
    }
    let in_links = shop.client_at(primary, 6380).figure("mem_cluster_links");
    assert!(in_links < 30 << 20, "{in_links}");
}
