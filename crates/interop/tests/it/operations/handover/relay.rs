//! The clients of a former primary: their requests for data reach the new one, and everything else stays.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_interop::{Make, Server, Talk, assert_begins, assert_contains, await_that};

use super::{SERVER, hand_over, pair, replica_of, sentinel_of};

/// No test depends on the time for which new clients are relayed.
const LONG: &str = "failover-relay-time 600";

#[test]
fn commands_about_a_server_and_those_of_sentinels_reach_the_server_of_the_connection() {
    let [mut old, new] = pair(LONG);
    let mut operator = old.connect();
    hand_over(&old);
    let said = operator.ask("SET a 1; CONFIG GET port; INCR a; NONSENSE; DBSIZE; CLIENT SETNAME me; GET a");
    let unknown = "ERR unknown command 'NONSENSE', with args beginning with: ";
    assert_eq!(said, format!("OK; [port {}]; 2; {unknown}; 1; OK; 2", old.port()));
    old.order("CLIENT SETNAME application; SET key value");
    assert_begins(&old.ask("CLIENT SETNAME sentinel-01234567-cmd; SET key value"), "OK; READONLY");
    operator.converse(&[("ROLE", "[slave *"), ("FLUSHALL", "READONLY *")]);
    assert_contains(&operator.ask("MULTI; INCR a; CONFIG SET maxmemory-samples 7; EXEC"), &["EXECABORT"]);
    assert_eq!(operator.ask("SHUTDOWN NOSAVE"), "closed");
    old.await_end();
    assert_eq!(new.ask("GET a; CONFIG GET maxmemory-samples"), "2; [maxmemory-samples 5]");
}

#[test]
fn a_connection_keeps_its_scripts_in_both_directions() {
    let [old, new] = pair(LONG);
    let mut client = old.connect();
    let script = |number: u32| format!("return(redis.call('incrby',KEYS[1],{number}))");
    let before = client.ask(&format!("SCRIPT LOAD {}", script(1)));
    hand_over(&old);
    let after = client.ask(&format!("SCRIPT LOAD {}", script(10)));
    assert_eq!(new.ask(&format!("SCRIPT EXISTS {after}")), "[1]");
    let transaction = format!("MULTI; EVALSHA {before} 1 n; EVALSHA {after} 1 n; EXEC; SCRIPT EXISTS {before} {after}");
    assert_eq!(client.ask(&transaction), "OK; QUEUED; QUEUED; [1 11]; [1 1]");
    assert_eq!(client.ask(&format!("EVAL {} 1 n", script(100))), "111");
    let evaluated = new.ask(&format!("SCRIPT LOAD {}", script(100)));
    hand_over(&new);
    assert_eq!(client.ask(&format!("EVALSHA {after} 1 n; EVALSHA {evaluated} 1 n")), "121; 221");
}

#[test]
fn a_connection_keeps_its_settings_and_its_transactions() {
    let [old, new] = pair(LONG);
    let mut client = old.connect();
    let mut watcher = old.connect();
    assert_eq!(client.ask("SELECT 3; MULTI; SET a 1"), "OK; OK; QUEUED");
    watcher.order("WATCH w");
    hand_over(&old);
    let replies = client.ask("INCR a; SELECT 4; EXEC; SET a 4; SELECT 3; GET a");
    assert_eq!(replies, "QUEUED; QUEUED; [OK 2 OK]; OK; OK; 2");
    assert_eq!(client.ask("RESET; GET a"), "RESET; nil");
    assert_eq!(new.ask("SELECT 4; GET a"), "OK; 4");

    let transaction = "MULTI; INCR w; EXEC";
    assert_eq!(watcher.ask(transaction), "OK; QUEUED; nil", "the new primary has not watched the key");
    assert_eq!(watcher.ask(&format!("WATCH w; {transaction}")), "OK; OK; QUEUED; [1]");
    for (between, reply) in [("PING", "nil"), ("UNWATCH", "[4]"), ("MULTI; DISCARD", "[6]")] {
        watcher.order("WATCH w");
        new.ask("INCR w");
        watcher.ask(between);
        assert_eq!(watcher.ask(transaction), format!("OK; QUEUED; {reply}"), "{between}");
    }
    watcher.order("WATCH w");
    hand_over(&new);
    assert_eq!(watcher.ask(transaction), "OK; QUEUED; nil", "this server has not watched the key");
}

#[test]
fn wait_counts_the_replicas_that_have_the_writes_from_before() {
    let [old, _new] = pair(LONG);
    let stuck = replica_of(&old, "replica-priority 0");
    stuck.order("CLIENT PAUSE 600000 WRITE");
    let mut early = old.connect();
    let mut late = old.connect();
    late.order("SET lock mine");
    early.send("SET other mine; WAIT 2 0");
    await_that("the client waits", || old.info("blocked_clients") == "1");
    hand_over(&old);
    assert_eq!(late.ask("WAIT 1 0; WAIT 2 100"), "1; 1");
    stuck.order("CLIENT UNPAUSE");
    assert_eq!([early.hear(), early.hear()], ["OK", "2"]);
}

#[test]
fn a_scan_misses_no_key_across_a_handover() {
    let [old, _new] = pair(LONG);
    let mut client = old.connect();
    for key in 0..300 {
        assert_eq!(client.ask(&format!("SADD {{a}}set member{key}; SET {{a}}{key} 1")), "1; OK");
    }
    let mut scans = ["SCAN", "SSCAN {a}set"].map(|command| (command, "0".to_owned(), BTreeSet::new()));
    let mut step = |(command, cursor, found): &mut (&str, String, BTreeSet<String>)| {
        let said = client.ask(&format!("{command} {cursor} COUNT 50")).replace(['[', ']'], "");
        let mut words = said.split_whitespace().map(str::to_owned);
        *cursor = words.next().unwrap();
        found.extend(words);
        cursor != "0"
    };
    assert!(scans.iter_mut().all(&mut step));
    hand_over(&old);
    for scan in &mut scans {
        assert!((0..1000).any(|_| !step(scan)));
    }
    assert_eq!(scans.map(|(.., found)| found.len()), [301, 300]);
    assert_eq!(client.ask("SADD new one; SSCAN new 0"), "1; [0 [one]]");
}

#[test]
fn a_blocked_client_that_leaves_takes_no_element() {
    let [old, new] = pair(LONG);
    hand_over(&old);
    let mut client = old.begin("INCR n; BLPOP jobs 0");
    assert_eq!(client.hear(), "1");
    new.await_info("blocked_clients", "1");
    drop(client);
    new.await_info("blocked_clients", "0");
}

/// Many libraries repeat their open requests at the new primary as soon as a Sentinel names it.
#[test]
fn under_sentinels_a_client_has_time_to_leave_before_its_writes_run() {
    let [old, new] = pair(LONG);
    let mut hellos = old.connect();
    hellos.ask("SUBSCRIBE __sentinel__:hello");
    let _sentinel = sentinel_of(&old, Make::Ours, "");
    assert!(hellos.hear().starts_with("[message"));
    let mut leaves = old.connect();
    let mut stays = old.connect();
    let asked = Instant::now();
    let time_to_leave = Duration::from_secs(1);
    old.order(&format!("FAILOVER TO 127.0.0.1 {}", new.port()));
    await_that("the failover has ended", || {
        old.info("master_failover_state") == "no-failover" && old.info("role") == "slave"
    });
    leaves.send("INCR repeated");
    assert_eq!(old.ask("EXISTS other"), "0", "reads are relayed at once");
    drop(leaves);
    let has_left_early = asked.elapsed() < time_to_leave / 2;
    assert_eq!(stays.ask("INCR once"), "1");
    assert!(asked.elapsed() >= time_to_leave, "{:?}", asked.elapsed());
    assert!(!has_left_early || new.ask("INCR repeated") == "1");
}

#[test]
fn no_request_reaches_a_server_of_another_deployment() {
    let [old, _new] = pair(LONG);
    hand_over(&old);
    let mut client = old.connect();
    client.order("SET a 1");
    let stranger = Server::configured(Make::Ours, SERVER);
    stranger.order("SET theirs 1");
    old.follow(&stranger);
    for mut client in [client, old.connect()] {
        client.ask("SET a 2");
    }
    assert_eq!(stranger.ask("KEYS *"), "[theirs]");
}

#[test]
fn moving_comes_only_if_it_is_switched_on_and_costs_the_client_no_state() {
    for is_on in [false, true] {
        let [old, _new] = pair(if is_on { "failover-send-moving yes" } else { "" });
        let states = ["PING", "WATCH a", "MULTI", "SUBSCRIBE news"];
        // In one packet, or the request could arrive after the handover.
        let wires = states.map(|request| old.saying(&format!("HELLO 3\r\nCLIENT MAINT_NOTIFICATIONS ON\r\n{request}")));
        await_that("all listen", || old.info("maintenance_clients") == "4");
        hand_over(&old);
        for (state, mut wire) in states.into_iter().zip(wires) {
            let moves = is_on && state == "PING";
            // The tool ends when the new primary leads. The old one may learn of that later.
            let mut heard = wire.until(if moves { "MOVING" } else { "FAILED_OVER" });
            wire.say("QUIT");
            heard += &wire.rest();
            assert!(heard.contains("FAILED_OVER"), "{heard}");
            assert_eq!(heard.contains("MOVING"), moves, "{state}: {heard}");
        }
    }
}

#[test]
fn the_default_user_is_relayed_with_its_own_rights() {
    let users = "user replica on >secret +psync +replconf +ping +info\nuser other on >other ~* +@all";
    let [old, new] = pair(&format!("{LONG}\n{users}\nmasteruser replica\nmasterauth secret"));
    hand_over(&old);
    let mut client = old.connect();
    assert_eq!(client.ask("SET a 1; AUTH replica secret"), "OK; OK");
    assert!(client.ask("SET a 2").starts_with("NOPERM"));
    assert!(client.ask("AUTH other other; SET a 3").starts_with("OK; READONLY"));
    old.order("ACL SETUSER default -del");
    assert!(old.ask("INCR a; DEL a; INCR a").ends_with("command; 3"));
    assert_eq!(new.ask("GET a"), "3");
}
