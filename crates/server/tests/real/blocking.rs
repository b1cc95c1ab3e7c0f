//! Clients that wait for keys, on a server with several network threads.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::Client;

use crate::server::{Server, await_that, receive, send};

fn start() -> Server {
    Server::start(&["--network-threads", "4"])
}

/// Runs a line and returns its reply as text.
fn run(client: &mut Client, line: &str) -> String {
    crate::server::run(client, &Vec::from_iter(line.split(' ')))
}

/// Sends a blocking command, and returns when `count` clients are blocked.
fn block(client: &mut Client, line: &str, watcher: &mut Client, count: usize) {
    send(client, &Vec::from_iter(line.split(' ')));
    await_blocked(watcher, count);
}

fn await_blocked(watcher: &mut Client, count: usize) {
    let wanted = format!("blocked_clients:{count}\r\n");
    await_that(&format!("{count} clients are blocked"), || run(watcher, "INFO clients").contains(&wanted));
}

#[test]
fn who_waits_first_is_served_first() {
    let server = start();
    let (mut watcher, mut clients) = (server.connect(), [server.connect(), server.connect(), server.connect()]);
    for (index, client) in clients.iter_mut().enumerate() {
        block(client, "BLPOP k 0", &mut watcher, index + 1);
    }
    assert_eq!(run(&mut watcher, "RPUSH k a b"), "2");
    assert_eq!(receive(&mut clients[0]), "[k a]");
    assert_eq!(receive(&mut clients[1]), "[k b]");
    await_blocked(&mut watcher, 1);
    assert_eq!(run(&mut watcher, "EXISTS k"), "0");
    assert_eq!(run(&mut watcher, "RPUSH k c"), "1");
    assert_eq!(receive(&mut clients[2]), "[k c]");
}

#[test]
fn only_a_key_that_has_become_a_list_wakes_who_waits_for_one() {
    let server = start();
    let (mut watcher, mut client) = (server.connect(), server.connect());
    block(&mut client, "BRPOP k 0", &mut watcher, 1);
    for line in ["SET k v", "DEL k", "ZADD k 1 m", "DEL k", "MULTI", "RPUSH k gone", "DEL k", "SET k v", "EXEC"] {
        run(&mut watcher, line);
    }
    await_blocked(&mut watcher, 1);
    run(&mut watcher, "DEL k");
    run(&mut watcher, "RPUSH other x");
    assert_eq!(run(&mut watcher, "RENAME other k"), "OK");
    assert_eq!(receive(&mut client), "[k x]");
}

#[test]
fn an_element_goes_from_hand_to_hand_across_slots() {
    let server = start();
    let (mut watcher, mut first, mut second, mut third) =
        (server.connect(), server.connect(), server.connect(), server.connect());
    block(&mut third, "BLPOP none c 0", &mut watcher, 1);
    block(&mut second, "BLMOVE b c LEFT RIGHT 0", &mut watcher, 2);
    block(&mut first, "BRPOPLPUSH a b 0", &mut watcher, 3);
    assert_eq!(run(&mut watcher, "RPUSH a x"), "1");
    assert_eq!(receive(&mut first), "x");
    assert_eq!(receive(&mut second), "x");
    assert_eq!(receive(&mut third), "[c x]");
    assert_eq!(run(&mut watcher, "EXISTS a b c"), "0");
}

#[test]
fn waiting_ends_with_the_time_or_when_somebody_says_so() {
    let server = start();
    let (mut watcher, mut client) = (server.connect(), server.connect());
    let id = run(&mut client, "CLIENT ID");
    assert_eq!(run(&mut client, "BLPOP k 0.01"), "nil");
    assert_eq!(run(&mut client, "BLMOVE k d LEFT LEFT 0.01"), "nil");
    block(&mut client, "BLMPOP 0 1 k LEFT", &mut watcher, 1);
    assert_eq!(run(&mut watcher, &format!("CLIENT UNBLOCK {id}")), "1");
    assert_eq!(receive(&mut client), "nil");
    block(&mut client, "BLPOP k 0", &mut watcher, 1);
    assert_eq!(run(&mut watcher, &format!("CLIENT UNBLOCK {id} ERROR")), "1");
    assert_eq!(receive(&mut client), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    assert_eq!(run(&mut watcher, &format!("CLIENT UNBLOCK {id}")), "0");
    assert_eq!(run(&mut watcher, "RPUSH k x"), "1");
    assert_eq!(run(&mut client, "BLPOP k 0"), "[k x]");
}

#[test]
fn each_element_reaches_exactly_one_of_many() {
    const EACH: usize = 400;
    let server = start();
    let keys = ["a", "b", "c"];
    let mut taken: Vec<String> = std::thread::scope(|scope| {
        let producers = keys.map(|key| {
            let mut producer = server.connect();
            scope.spawn(move || {
                for number in 0..EACH {
                    run(&mut producer, &format!("RPUSH {key} {key}{number}"));
                }
            })
        });
        let consumers: Vec<_> = (0..4)
            .map(|index| {
                let mut consumer = server.connect();
                scope.spawn(move || {
                    let mut taken = Vec::new();
                    loop {
                        // Three consumers wait in the slots of all keys, and one in the slot of a single key.
                        let line = if index < 3 { "BLPOP a b c stop 0" } else { "BLPOP b 0.5" };
                        let reply = run(&mut consumer, line);
                        match reply.trim_matches(['[', ']']).split_once(' ') {
                            Some(("stop", _)) | None => return taken,
                            Some((_, element)) => taken.push(element.to_owned()),
                        }
                    }
                })
            })
            .collect();
        for producer in producers {
            producer.join().expect("it does not panic");
        }
        let mut watcher = server.connect();
        await_that("the clients have taken all elements", || {
            run(&mut watcher, "EXISTS a b c") == "0" && consumers[3].is_finished()
        });
        await_blocked(&mut watcher, 3);
        run(&mut watcher, "RPUSH stop 1 2 3");
        consumers.into_iter().flat_map(|consumer| consumer.join().expect("it does not panic")).collect()
    });
    taken.sort_unstable();
    let mut expected: Vec<String> =
        keys.iter().flat_map(|key| (0..EACH).map(move |number| format!("{key}{number}"))).collect();
    expected.sort_unstable();
    assert_eq!(taken, expected);
}

/// Other threads send invalidations as soon as they are recorded. This may be before the waiting client's reply is
/// complete.
#[test]
fn who_is_served_hears_what_that_has_made_stale_behind_the_reply() {
    const ROUNDS: usize = 3000;
    let server = start();
    let (mut watcher, mut client) = (server.connect(), server.connect());
    run(&mut client, "HELLO 3");
    run(&mut client, "CLIENT TRACKING ON");
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let mut other = server.connect();
            let done = &done;
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    run(&mut other, "PING");
                }
            });
        }
        let heard: Vec<_> = (0..ROUNDS)
            .map(|_| {
                run(&mut client, "LRANGE to 0 -1");
                block(&mut client, "BLMOVE from to LEFT LEFT 0", &mut watcher, 1);
                run(&mut watcher, "RPUSH from x");
                let heard = [receive(&mut client), receive(&mut client)];
                run(&mut watcher, "DEL to");
                heard
            })
            .collect();
        done.store(true, Ordering::Relaxed);
        let wrong: Vec<_> = heard.iter().filter(|heard| heard[0] != "x" || !heard[1].contains("Push")).collect();
        assert!(wrong.is_empty(), "{} of {ROUNDS}: {:?}", wrong.len(), wrong[0]);
    });
}
