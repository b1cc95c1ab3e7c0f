//! The clients of a former primary: their requests for data reach the new one, and everything else stays.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use quorate_interop::{Make, Server, TIMEOUT, await_that};

use super::{SERVER, ask, hand_over, pair, replica_of, say, sentinel_of, shown};

/// No test depends on the time for which new clients are relayed.
const LONG: &str = "failover-relay-time 600";

#[test]
fn commands_about_a_server_reach_the_server_of_the_connection() {
    let [mut old, new] = pair(LONG);
    let mut operator = old.connect();
    hand_over(&old);
    let said = say(&mut operator, "SET a 1; CONFIG GET port; INCR a; NONSENSE; DBSIZE; CLIENT SETNAME me; GET a");
    let unknown = "-ERR unknown command 'NONSENSE', with args beginning with: ";
    assert_eq!(said, format!("OK; port {}; 2; {unknown}; 1; OK; 2", old.port()));
    assert!(say(&mut operator, "ROLE").starts_with("slave"));
    assert!(say(&mut operator, "FLUSHALL").starts_with("-READONLY"));
    let mixed = say(&mut operator, "MULTI; INCR a; CONFIG SET maxmemory-samples 7; EXEC");
    assert!(mixed.contains("-EXECABORT"), "{mixed}");
    assert!(operator.call(&["SHUTDOWN", "NOSAVE"]).is_err());
    await_that("the old primary has ended", || old.ended().is_some());
    assert_eq!(ask(&new, "GET a; CONFIG GET maxmemory-samples"), "2; maxmemory-samples 5");
}

#[test]
fn a_connection_keeps_its_scripts_in_both_directions() {
    let [old, new] = pair(LONG);
    let mut client = old.connect();
    let script = |number: u32| format!("return(redis.call('incrby',KEYS[1],{number}))");
    let before = say(&mut client, &format!("SCRIPT LOAD {}", script(1)));
    hand_over(&old);
    let after = say(&mut client, &format!("SCRIPT LOAD {}", script(10)));
    assert_eq!(ask(&new, &format!("SCRIPT EXISTS {after}")), "1");
    let transaction = format!("MULTI; EVALSHA {before} 1 n; EVALSHA {after} 1 n; EXEC; SCRIPT EXISTS {before} {after}");
    assert_eq!(say(&mut client, &transaction), "OK; QUEUED; QUEUED; 1 11; 1 1");
    assert_eq!(say(&mut client, &format!("EVAL {} 1 n", script(100))), "111");
    let evaluated = ask(&new, &format!("SCRIPT LOAD {}", script(100)));
    hand_over(&new);
    assert_eq!(say(&mut client, &format!("EVALSHA {after} 1 n; EVALSHA {evaluated} 1 n")), "121; 221");
}

#[test]
fn a_connection_keeps_its_settings_and_its_transactions() {
    let [old, new] = pair(LONG);
    let [mut client, mut watcher] = [(); 2].map(|()| old.connect());
    assert_eq!(say(&mut client, "SELECT 3; MULTI; SET a 1"), "OK; OK; QUEUED");
    assert_eq!(say(&mut watcher, "WATCH w"), "OK");
    hand_over(&old);
    assert_eq!(
        say(&mut client, "INCR a; SELECT 4; EXEC; SET a 4; SELECT 3; GET a"),
        "QUEUED; QUEUED; OK 2 OK; OK; OK; 2"
    );
    assert_eq!(say(&mut client, "RESET; GET a"), "RESET; nil");
    assert_eq!(ask(&new, "SELECT 4; GET a"), "OK; 4");

    let transaction = "MULTI; INCR w; EXEC";
    assert_eq!(say(&mut watcher, transaction), "OK; QUEUED; nil", "the new primary has not watched the key");
    assert_eq!(say(&mut watcher, &format!("WATCH w; {transaction}")), "OK; OK; QUEUED; 1");
    for (between, reply) in [("PING", "nil"), ("UNWATCH", "4"), ("MULTI; DISCARD", "6")] {
        assert_eq!(say(&mut watcher, "WATCH w"), "OK");
        ask(&new, "INCR w");
        say(&mut watcher, between);
        assert_eq!(say(&mut watcher, transaction), format!("OK; QUEUED; {reply}"), "{between}");
    }
    assert_eq!(say(&mut watcher, "WATCH w"), "OK");
    hand_over(&new);
    assert_eq!(say(&mut watcher, transaction), "OK; QUEUED; nil", "this server has not watched the key");
}

#[test]
fn wait_counts_the_replicas_that_have_the_writes_from_before() {
    let [old, _new] = pair(LONG);
    let stuck = replica_of(&old, "replica-priority 0");
    assert_eq!(ask(&stuck, "CLIENT PAUSE 600000 WRITE"), "OK");
    let [mut early, mut late] = [(); 2].map(|()| old.connect());
    assert_eq!(say(&mut late, "SET lock mine"), "OK");
    early.push(&["SET", "other", "mine"]);
    early.push(&["WAIT", "2", "0"]);
    early.flush().unwrap();
    await_that("the client waits", || old.info("blocked_clients") == "1");
    hand_over(&old);
    assert_eq!(say(&mut late, "WAIT 1 0; WAIT 2 100"), "1; 1");
    assert_eq!(ask(&stuck, "CLIENT UNPAUSE"), "OK");
    assert_eq!([(); 2].map(|()| shown(&early.receive().unwrap())), ["OK", "2"]);
}

#[test]
fn a_scan_misses_no_key_across_a_handover() {
    let [old, _new] = pair(LONG);
    let mut client = old.connect();
    (0..300)
        .for_each(|key| assert_eq!(say(&mut client, &format!("SADD {{a}}set member{key}; SET {{a}}{key} 1")), "1; OK"));
    let mut scans = ["SCAN", "SSCAN {a}set"].map(|command| (command, "0".to_owned(), BTreeSet::new()));
    let mut step = |(command, cursor, found): &mut (&str, String, BTreeSet<String>)| {
        let said = say(&mut client, &format!("{command} {cursor} COUNT 50"));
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
    assert_eq!(say(&mut client, "SADD new one; SSCAN new 0"), "1; 0 one");
}

#[test]
fn a_blocked_client_that_leaves_takes_no_element() {
    let [old, new] = pair(LONG);
    hand_over(&old);
    let mut client = old.connect();
    client.push(&["INCR", "n"]);
    client.push(&["BLPOP", "jobs", "0"]);
    client.flush().unwrap();
    assert_eq!(shown(&client.receive().unwrap()), "1");
    let await_blocked = |count| await_that("clients block", || new.info("blocked_clients") == count);
    await_blocked("1");
    drop(client);
    await_blocked("0");
}

/// Many libraries repeat their open requests at the new primary as soon as a Sentinel names it.
#[test]
fn under_sentinels_a_client_has_time_to_leave_before_its_writes_run() {
    let [old, new] = pair(LONG);
    let mut hellos = old.connect();
    say(&mut hellos, "SUBSCRIBE __sentinel__:hello");
    let _sentinel = sentinel_of(&old, Make::Ours, "");
    assert!(shown(&hellos.receive().unwrap()).starts_with("message"));
    let [mut leaves, mut stays] = [(); 2].map(|()| old.connect());
    let (asked, time_to_leave) = (Instant::now(), Duration::from_secs(1));
    assert_eq!(ask(&old, &format!("FAILOVER TO 127.0.0.1 {}", new.port())), "OK");
    await_that("the failover has ended", || {
        old.info("master_failover_state") == "no-failover" && old.info("role") == "slave"
    });
    leaves.push(&["INCR", "repeated"]);
    leaves.flush().unwrap();
    assert_eq!(ask(&old, "EXISTS other"), "0", "reads are relayed at once");
    drop(leaves);
    let has_left_early = asked.elapsed() < time_to_leave / 2;
    assert_eq!(say(&mut stays, "INCR once"), "1");
    assert!(asked.elapsed() >= time_to_leave, "{:?}", asked.elapsed());
    assert!(!has_left_early || ask(&new, "INCR repeated") == "1");
}

#[test]
fn no_request_reaches_a_server_of_another_deployment() {
    let [old, _new] = pair(LONG);
    hand_over(&old);
    let mut client = old.connect();
    assert_eq!(say(&mut client, "SET a 1"), "OK");
    let stranger = Server::configured(Make::Ours, SERVER);
    assert_eq!(ask(&stranger, "SET theirs 1"), "OK");
    assert_eq!(ask(&old, &format!("REPLICAOF 127.0.0.1 {}", stranger.port())), "OK");
    await_that("it follows the stranger", || old.is_linked());
    for mut client in [client, old.connect()] {
        say(&mut client, "SET a 2");
    }
    assert_eq!(ask(&stranger, "KEYS *"), "theirs");
}

#[test]
fn the_relay_reaches_the_address_of_a_name_that_replication_has_reached() {
    // The first address of this name may be ::1, at which nobody listens.
    let [old, new] = pair(&format!("{LONG}\nreplica-announce-ip localhost"));
    hand_over(&old);
    assert_eq!((ask(&old, "SET a 1"), ask(&new, "GET a")), ("OK".to_owned(), "1".to_owned()));
}

#[test]
fn moving_comes_only_if_it_is_switched_on_and_costs_the_client_no_state() {
    for is_on in [false, true] {
        let [old, _new] = pair(if is_on { "failover-send-moving yes" } else { "" });
        let states = ["PING", "WATCH a", "MULTI", "SUBSCRIBE news"];
        let streams = states.map(|request| {
            let mut stream = TcpStream::connect(old.address()).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            // In one packet, or the request could arrive after the handover.
            stream.write_all(format!("HELLO 3\r\nCLIENT MAINT_NOTIFICATIONS ON\r\n{request}\r\n").as_bytes()).unwrap();
            stream
        });
        await_that("all listen", || old.info("maintenance_clients") == "4");
        hand_over(&old);
        for (state, mut stream) in states.into_iter().zip(streams) {
            let moves = is_on && state == "PING";
            let (mut heard, mut lines) = (String::new(), BufReader::new(stream.try_clone().unwrap()));
            // The tool ends when the new primary leads. The old one may learn of that later.
            while !heard.contains(if moves { "MOVING" } else { "FAILED_OVER" }) {
                assert!(lines.read_line(&mut heard).is_ok_and(|bytes| bytes > 0), "{state}: {heard}");
            }
            stream.write_all(b"QUIT\r\n").unwrap();
            lines.read_to_string(&mut heard).unwrap();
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
    assert_eq!(say(&mut client, "SET a 1; AUTH replica secret"), "OK; OK");
    assert!(say(&mut client, "SET a 2").starts_with("-NOPERM"));
    assert!(say(&mut client, "AUTH other other; SET a 3").starts_with("OK; -READONLY"));
    assert_eq!(ask(&old, "ACL SETUSER default -del"), "OK");
    assert!(ask(&old, "INCR a; DEL a; INCR a").ends_with("command; 3"));
    assert_eq!(ask(&new, "GET a"), "3");
}
