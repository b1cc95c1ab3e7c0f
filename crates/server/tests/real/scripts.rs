//! Scripts and functions, on a server with several network threads.

use quorate_client::Client;
use quorate_resp::Reply;

use crate::server::{Server, await_that, receive, run, send};

/// Starts a server with several network threads, on which scripts are busy after 10 ms.
fn start(arguments: &[&str]) -> Server {
    let common = ["--network-threads", "4", "--busy-reply-threshold", "10", "--enable-debug-command", "yes"];
    Server::start(&[&common[..], arguments].concat())
}

/// Waits for a -BUSY reply and returns it.
fn await_busy(client: &mut Client) -> String {
    let mut reply = String::new();
    await_that("a script is busy", || {
        reply = run(client, &["GET", "elsewhere"]);
        reply.starts_with("BUSY")
    });
    reply
}

#[test]
fn a_script_that_touches_keys_it_did_not_declare_does_all_of_it_once() {
    let server = Server::start(&["--network-threads", "4"]);
    let source = "redis.call('INCR', KEYS[1]) redis.call('RPUSH', 'undeclared:' .. ARGV[1], KEYS[2]) \
                  return redis.call('INCR', 'undeclared')";
    let workers: Vec<_> = (0..4)
        .map(|worker| {
            let mut client = server.connect();
            std::thread::spawn(move || {
                let (own, worker) = (format!("own:{worker}"), worker.to_string());
                for _ in 0..100 {
                    let reply = client.call(&["EVAL", source, "2", &own, "second", &worker]).expect("a reply");
                    assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
                }
            })
        })
        .collect();
    for worker in workers {
        worker.join().expect("all scripts were answered");
    }
    let mut client = server.connect();
    assert_eq!(run(&mut client, &["GET", "undeclared"]), "400");
    for worker in 0..4 {
        assert_eq!(run(&mut client, &["GET", &format!("own:{worker}")]), "100");
        assert_eq!(client.call(&["LLEN", &format!("undeclared:{worker}")]).expect("a reply"), Reply::Int(100));
        assert_eq!(run(&mut client, &["LINDEX", &format!("undeclared:{worker}"), "-1"]), "second");
    }
}

#[test]
fn a_busy_script_keeps_everybody_waiting_until_it_is_killed() {
    let server = start(&[]);
    let (mut caller, mut others) = (server.connect(), [server.connect(), server.connect(), server.connect()]);
    assert!(run(&mut others[0], &["SCRIPT", "KILL"]).starts_with("NOTBUSY"));
    send(&mut caller, &["EVAL", "while true do end", "1", "key"]);
    for other in &mut others {
        assert!(await_busy(other).ends_with("You can only call SCRIPT KILL or SHUTDOWN NOSAVE."));
        assert!(run(other, &["FUNCTION", "KILL"]).starts_with("BUSY"));
    }
    assert_eq!(run(&mut others[0], &["MULTI"]), "OK");
    assert!(run(&mut others[0], &["SET", "elsewhere", "1"]).starts_with("BUSY"));
    assert_eq!(run(&mut others[1], &["SCRIPT", "KILL"]), "OK");
    assert!(receive(&mut caller).contains("Script killed by user"));
    assert!(run(&mut others[0], &["EXEC"]).starts_with("EXECABORT"));
    assert_eq!(run(&mut others[2], &["SET", "key", "1"]), "OK");
}

/// The script may hold the key that must be evicted.
#[test]
fn a_busy_script_can_be_killed_while_memory_is_short() {
    let server = Server::start(&["--busy-reply-threshold", "300", "--hz", "500", "--enable-debug-command", "yes"]);
    let (mut caller, mut other) = (server.connect(), server.connect());
    assert_eq!(run(&mut other, &["DEBUG", "POPULATE", "20000"]), "OK");
    assert_eq!(run(&mut other, &["SET", "key", "1"]), "OK");
    // All keys must be evicted, and hardly any is when the script begins.
    caller.push(&["CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", "1"]);
    send(&mut caller, &["EVAL", "while true do end", "1", "key"]);
    await_busy(&mut other);
    assert_eq!(run(&mut other, &["SCRIPT", "KILL"]), "OK");
    assert_eq!(receive(&mut caller), "OK");
    assert!(receive(&mut caller).contains("Script killed by user"));
}

/// The memory of a script is freed with the script. So no key is evicted for it, and no command is refused.
#[test]
fn memory_that_a_script_holds_takes_no_room_from_keys() {
    for policy in ["allkeys-random", "noeviction"] {
        let arguments = ["--maxmemory-policy", policy, "--maxmemory", "12000000", "--busy-reply-threshold", "100"];
        let server = Server::start(&arguments);
        let (mut caller, mut other) = (server.connect(), server.connect());
        assert_eq!(run(&mut other, &["SET", "key", "1"]), "OK");
        let takes = "local all = {} for at = 1, 40 do all[at] = string.rep('x', 1000000) .. at end while true do end";
        send(&mut caller, &["EVAL", takes, "1", "key"]);
        await_busy(&mut other);
        assert_eq!(run(&mut other, &["SCRIPT", "KILL"]), "OK");
        assert!(receive(&mut caller).contains("Script killed by user"));
        assert_eq!(run(&mut other, &["SET", "another", "1"]), "OK", "{policy}");
        assert_eq!(run(&mut other, &["EXISTS", "key", "another"]), "2", "{policy}");
    }
}

/// The thread reads several clients before it runs the first request. Here, this request is a script. The requests
/// behind it were already read when the thread begins to reply with -BUSY.
#[test]
fn what_came_before_a_script_was_busy_is_answered_before_what_comes_later() {
    let arguments = ["--network-threads", "1", "--busy-reply-threshold", "10", "--enable-debug-command", "yes"];
    let server = Server::start(&arguments);
    let (mut sleeper, mut caller) = (server.connect(), server.connect());
    let (mut other, mut killer) = (server.connect(), server.connect());
    send(&mut sleeper, &["DEBUG", "SLEEP", "0.3"]);
    send(&mut caller, &["EVAL", "while true do end", "0"]);
    send(&mut other, &["ECHO", "first"]);
    await_busy(&mut killer);
    send(&mut other, &["ECHO", "second"]);
    // Each of these needs a pass over all clients.
    for _ in 0..2 {
        await_busy(&mut killer);
    }
    assert_eq!(run(&mut killer, &["SCRIPT", "KILL"]), "OK");
    let replies = [(); 2].map(|()| receive(&mut other));
    // However the requests were read, each gets its own reply or -BUSY, in order.
    for (reply, asked) in replies.iter().zip(["first", "second"]) {
        assert!(reply == asked || reply.starts_with("BUSY"), "{replies:?}");
    }
}

/// A script with exclusive access begins while other clients are in the middle of many requests, or need exclusive
/// access too. All of them get replies while it runs, and none waits for its end.
fn all_are_answered_while_a_script_runs(arguments: &[&str], request: &[&str]) {
    let server = start(arguments);
    let (mut sleeper, mut caller, mut killer) = (server.connect(), server.connect(), server.connect());
    let (mut many, mut exclusive) = (server.connect(), server.connect());
    await_that("the server has loaded its files", || !run(&mut exclusive, &["DBSIZE"]).starts_with("LOADING"));
    for round in 0..20 {
        // Requests that arrive during the sleep begin together.
        send(&mut sleeper, &["DEBUG", "SLEEP", "0.05"]);
        send(&mut caller, &["EVAL", "redis.call('GET', 'undeclared') while true do end", "0"]);
        send(&mut exclusive, &["FLUSHALL"]);
        for _ in 0..500 {
            many.push(request);
        }
        many.flush().expect("the server reads");
        for _ in 0..500 {
            let reply = receive(&mut many);
            assert!(!reply.starts_with("ERR"), "round {round}: {reply}");
        }
        let reply = receive(&mut exclusive);
        assert!(reply == "OK" || reply.starts_with("BUSY"), "round {round}: {reply}");
        await_busy(&mut killer);
        assert_eq!(run(&mut killer, &["SCRIPT", "KILL"]), "OK");
        assert!(receive(&mut caller).contains("Script killed by user"));
        sleeper.receive().expect("a reply");
    }
}

#[test]
fn nobody_is_left_without_an_answer_by_a_script_that_came_between() {
    all_are_answered_while_a_script_runs(&[], &["GET", "elsewhere"]);
}

#[test]
fn nor_is_who_waits_for_the_disk() {
    all_are_answered_while_a_script_runs(
        &["--appendonly", "yes", "--appendfsync", "always"],
        &["SET", "elsewhere", "1"],
    );
}

#[test]
fn a_script_that_has_written_is_not_killed() {
    let server = start(&[]);
    let (mut caller, mut other) = (server.connect(), server.connect());
    let source = "redis.call('SET', KEYS[1], 1) while redis.call('TIME')[1] do end";
    send(&mut caller, &["EVAL", source, "1", "key"]);
    await_busy(&mut other);
    assert!(run(&mut other, &["SCRIPT", "KILL"]).starts_with("UNKILLABLE"));
    // This ends the server, and the script with it.
    send(&mut other, &["SHUTDOWN", "NOSAVE"]);
    // The script's error may come first.
    let end = caller.receive().and_then(|_| caller.receive()).expect_err("the connection ends").kind();
    assert!(matches!(end, std::io::ErrorKind::UnexpectedEof | std::io::ErrorKind::ConnectionReset), "{end}");
}

#[test]
fn a_function_is_found_by_every_thread_and_killed_by_its_own_command() {
    let server = start(&[]);
    let (mut caller, mut other) = (server.connect(), server.connect());
    let library = "#!lua name=lib\nredis.register_function('store', function(keys, args) \
                   return redis.call('SET', keys[1], args[1]) end)\n\
                   redis.register_function('spin', function() while true do end end)";
    assert_eq!(run(&mut caller, &["FUNCTION", "LOAD", library]), "lib");
    for value in ["a", "b", "c", "d"] {
        let mut client = server.connect();
        assert_eq!(run(&mut client, &["FCALL", "store", "1", "key", value]), "OK");
        assert_eq!(run(&mut client, &["GET", "key"]), value);
    }
    send(&mut caller, &["FCALL", "spin", "0"]);
    assert!(await_busy(&mut other).ends_with("You can only call FUNCTION KILL or SHUTDOWN NOSAVE."));
    assert!(run(&mut other, &["FUNCTION", "STATS"]).starts_with("[running_script [name spin command [FCALL spin 0] "));
    assert!(run(&mut other, &["SCRIPT", "KILL"]).starts_with("BUSY"));
    assert_eq!(run(&mut other, &["FUNCTION", "KILL"]), "OK");
    assert!(receive(&mut caller).contains("FUNCTION KILL"));
    assert_eq!(run(&mut other, &["FUNCTION", "FLUSH"]), "OK");
    assert_eq!(run(&mut caller, &["FCALL", "store", "1", "key", "e"]), "ERR Function not found");
}
