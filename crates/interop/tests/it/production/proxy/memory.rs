//! A proxy stays within `--max-memory`, and keeps nothing of a refused request. Its clients don't fill the memory of a host either.

use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::{Hosts, Talk, assert_contains, await_that, memory_of};

const MAX_MEMORY: u64 = 16 << 20;

#[test]
fn greedy_clients_are_refused_within_the_limit_and_the_others_get_no_error() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy(&format!("--max-memory {MAX_MEMORY} --wait-limit 30s"));
    let mut modest = proxy.log_in(&shop.password());
    modest.order("WATCH n");
    let idle = memory_of(proxy.pid(), "VmRSS");
    let mut check = |story: &str| {
        assert_eq!(modest.ask("GET n"), "nil", "{story}");
        let growth = memory_of(proxy.pid(), "VmHWM") - idle;
        assert!(growth < MAX_MEMORY + (12 << 20), "{story}: {growth} bytes");
    };
    let megabyte = "x".repeat(1 << 20);

    let mut reader = proxy.log_in(&shop.password());
    assert_eq!(reader.ask_words(&["SET", "page", &megabyte.repeat(4)]), "OK");
    assert_eq!(reader.ask("GET page").len(), 4 << 20);
    assert_contains(&reader.ask(&format!("MGET{}", " page".repeat(12))), &["--max-memory"]);
    check("a huge reply");

    let mut writer = proxy.wire();
    writer.ask(&format!("AUTH {}", shop.password()), "+OK\r\n");
    writer.say("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$50000000");
    assert!(writer.until("\r\n").contains("--max-memory"));
    let mut queuer = proxy.log_in(&shop.password());
    queuer.order("MULTI");
    let replies = queuer.ask(&(format!("SET k {megabyte}; ").repeat(30) + "EXEC"));
    assert_contains(&replies, &["The transaction is too large for --max-memory"]);
    let refusal = proxy.log_in(&shop.password()).ask_words(&["SCRIPT", "LOAD", &megabyte.repeat(3)]);
    assert!(refusal.contains("--max-memory"), "{refusal}");
    check("huge requests");

    let mut subscribers = Vec::from_iter((0..50).map(|_| proxy.log_in(&shop.password())));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
    }
    let mut publisher = shop.client_at(1, 6379);
    await_that("most subscribers are closed", || {
        publisher.ask_words(&["PUBLISH", "news", &megabyte]).parse::<u32>().unwrap() < 10
    });
    check("slow subscribers");
    assert_eq!(modest.ask("MULTI; INCR n; EXEC"), "OK; QUEUED; [1]");
}

#[test]
fn a_host_never_holds_the_replies_to_all_clients_of_a_proxy() {
    for (client_count, reply_len) in [(900, 60_000), (200, 1_000_000)] {
        let shop = Hosts::unencrypted();
        let [primary, ..] = shop.roles();
        let proxy = shop.proxy("--wait-limit 30s");
        let page = "x".repeat(reply_len);
        assert_eq!(proxy.log_in(&shop.password()).ask_words(&["SET", "page", &page]), "OK");
        let mut clients = Vec::from_iter((0..client_count).map(|_| proxy.log_in(&shop.password())));
        let host = shop[primary].pid();
        let peak_before = memory_of(host, "VmHWM");

        // The proxy then finds all requests at once.
        proxy.signal("-STOP");
        for client in &mut clients {
            client.send("GET page");
        }
        proxy.signal("-CONT");
        for client in &mut clients {
            assert!(client.hear() == page);
        }
        let growth = memory_of(host, "VmHWM") - peak_before;
        assert!(growth < 48 << 20, "{client_count} clients: {growth} bytes");
    }
}

#[test]
fn only_the_scripts_that_a_host_has_accepted_stay() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy("");
    let mut direct = shop.client_at(1, 6379);
    direct.order("ACL SETUSER reader on >word +get +multi +exec");
    let mut stranger = proxy.connect();
    let [mut client, mut reader] = [shop.password(), "reader word".to_owned()].map(|login| proxy.log_in(&login));
    assert!(stranger.ask("EVAL return(1) 0").starts_with("NOAUTH"));
    assert!(reader.ask("MULTI; EVAL return(2) 0; EXEC").contains("EXECABORT"));
    client.ask("GET a; EVAL return(3 0; EVAL return(4) 0; MULTI; EVAL return(5) 0; EXEC; EVAL return(6) 1");
    assert!(client.ask("SCRIPT LOAD return(7").starts_with("ERR Error compiling"));
    client.ask("SCRIPT LOAD return(8)");
    let sources = "return(1) return(2) return(3 return(4) return(5) return(6) return(7 return(8)".split(' ');
    let digests = sources.map(|source| direct.ask(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {source}")));
    assert_eq!(client.ask(&format!("SCRIPT EXISTS {}", Vec::from_iter(digests).join(" "))), "[0 0 0 1 1 0 0 1]");
}

#[test]
fn writers_wait_in_their_sockets_while_the_primary_stands_still_and_each_write_runs_once() {
    const WRITERS: usize = 200;
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    shop.client_at(primary, 6379).order("CONFIG SET cluster-node-timeout 60000 cluster-quick-failover no");
    let proxy = shop.proxy(&format!("--max-memory {MAX_MEMORY} --wait-limit 30s"));
    let mut writers = Vec::from_iter((0..WRITERS).map(|_| proxy.log_in(&shop.password())));
    let request = format!("RPUSH jobs {}", "j".repeat(100_000));
    shop[primary].signal("-STOP");
    for writer in &mut writers {
        writer.send(&request);
    }
    let sent_at = Instant::now();
    await_that("the proxy has had time to read", || sent_at.elapsed() > Duration::from_secs(1));
    shop[primary].signal("-CONT");
    for writer in &mut writers {
        assert!(matches!(writer.receive(), Ok(Reply::Int(_))));
    }
    assert_eq!(proxy.log_in(&shop.password()).ask("LLEN jobs"), WRITERS.to_string());
}
