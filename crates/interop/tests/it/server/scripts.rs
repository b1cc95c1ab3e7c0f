//! Scripts and functions, on a server with several network threads.

use quorate_client::{Client, Reply};
use quorate_interop::{Server, Talk, await_result, side_by_side, tests};

pub(crate) const ENDLESS: &str = "while true do end";

/// Starts a server with several network threads, on which scripts are busy after 10 ms.
fn start(arguments: &[&str]) -> Server {
    let common = ["--network-threads", "4", "--busy-reply-threshold", "10", "--enable-debug-command", "yes"];
    Server::start(&[&common[..], arguments].concat())
}

/// Sends a script, and does not wait for its reply.
pub(crate) fn begin_script(client: &mut Client, source: &str, keys: &[&str]) {
    client.push(&[&["EVAL", source, &keys.len().to_string()], keys].concat());
    client.flush().unwrap();
}

/// Waits for a -BUSY reply and returns it.
pub(crate) fn await_busy(client: &mut Client) -> String {
    await_result("a script is busy", || client.ask("GET elsewhere"), |reply| reply.starts_with("BUSY"))
}

#[test]
fn a_script_that_touches_keys_it_did_not_declare_does_all_of_it_once() {
    let server = Server::start(&["--network-threads", "4"]);
    let source = "redis.call('INCR', KEYS[1]) redis.call('RPUSH', 'undeclared:' .. ARGV[1], KEYS[2]) \
                  return redis.call('INCR', 'undeclared')";
    side_by_side(0..4, |worker| {
        let mut client = server.connect();
        let own = format!("own:{worker}");
        for _ in 0..100 {
            let reply = client.reply_to(&["EVAL", source, "2", &own, "second", &worker.to_string()]);
            assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
        }
    });
    assert_eq!(server.ask("GET undeclared"), "400");
    for worker in 0..4 {
        let requests = format!("GET own:{worker}; LLEN undeclared:{worker}; LINDEX undeclared:{worker} -1");
        assert_eq!(server.ask(&requests), "100; 100; second");
    }
}

#[test]
fn a_busy_script_keeps_everybody_waiting_until_it_is_killed() {
    let server = start(&[]);
    let mut caller = server.connect();
    let mut others = [server.connect(), server.connect(), server.connect()];
    assert!(others[0].ask("SCRIPT KILL").starts_with("NOTBUSY"));
    begin_script(&mut caller, ENDLESS, &["key"]);
    for other in &mut others {
        assert!(await_busy(other).ends_with("You can only call SCRIPT KILL or SHUTDOWN NOSAVE."));
        assert!(other.ask("FUNCTION KILL").starts_with("BUSY"));
    }
    others[0].order("MULTI");
    assert!(others[0].ask("SET elsewhere 1").starts_with("BUSY"));
    others[1].order("SCRIPT KILL");
    assert!(caller.hear().contains("Script killed by user"));
    assert!(others[0].ask("EXEC").starts_with("EXECABORT"));
    others[2].order("SET key 1");
}

/// The script may hold the key that must be evicted.
#[test]
fn a_busy_script_can_be_killed_while_memory_is_short() {
    let server = Server::start(&["--busy-reply-threshold", "300", "--hz", "500", "--enable-debug-command", "yes"]);
    let mut caller = server.connect();
    let mut other = server.connect();
    other.order("DEBUG POPULATE 20000; SET key 1");
    // All keys must be evicted, and hardly any is when the script begins.
    caller.push(&["CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", "1"]);
    begin_script(&mut caller, ENDLESS, &["key"]);
    await_busy(&mut other);
    other.order("SCRIPT KILL");
    assert_eq!(caller.hear(), "OK");
    assert!(caller.hear().contains("Script killed by user"));
}

/// The memory of a script is freed with the script. So no key is evicted for it, and no command is refused.
#[test]
fn memory_that_a_script_holds_takes_no_room_from_keys() {
    for policy in ["allkeys-random", "noeviction"] {
        let arguments = ["--maxmemory-policy", policy, "--maxmemory", "12000000", "--busy-reply-threshold", "100"];
        let server = Server::start(&arguments);
        let mut caller = server.connect();
        let mut other = server.connect();
        other.order("SET key 1");
        let takes = "local all = {} for at = 1, 40 do all[at] = string.rep('x', 1000000) .. at end while true do end";
        begin_script(&mut caller, takes, &["key"]);
        await_busy(&mut other);
        other.order("SCRIPT KILL");
        assert!(caller.hear().contains("Script killed by user"));
        assert_eq!(other.ask("SET another 1"), "OK", "{policy}");
        assert_eq!(other.ask("EXISTS key another"), "2", "{policy}");
    }
}

/// The thread reads several clients before it runs the first request. Here, this request is a script. The requests
/// behind it were already read when the thread begins to reply with -BUSY.
#[test]
fn what_came_before_a_script_was_busy_is_answered_before_what_comes_later() {
    let server = start(&["--network-threads", "1"]);
    let [mut sleeper, mut caller, mut other, mut killer] = [(); 4].map(|()| server.connect());
    sleeper.send("DEBUG SLEEP 0.3");
    begin_script(&mut caller, ENDLESS, &[]);
    other.send("ECHO first");
    await_busy(&mut killer);
    other.send("ECHO second");
    // Each of these needs a pass over all clients.
    for _ in 0..2 {
        await_busy(&mut killer);
    }
    killer.order("SCRIPT KILL");
    let replies = [(); 2].map(|()| other.hear());
    // However the requests were read, each gets its own reply or -BUSY, in order.
    for (reply, asked) in replies.iter().zip(["first", "second"]) {
        assert!(reply == asked || reply.starts_with("BUSY"), "{replies:?}");
    }
}

/// A script with exclusive access begins while other clients are in the middle of many requests, or need exclusive
/// access too. All of them get replies while it runs, and none waits for its end.
fn all_are_answered_while_a_script_runs(arguments: &[&str], request: &str) {
    let server = start(arguments);
    let [mut sleeper, mut caller, mut killer, mut many, mut exclusive] = [(); 5].map(|()| server.connect());
    for round in 0..20 {
        // Requests that arrive during the sleep begin together.
        sleeper.send("DEBUG SLEEP 0.05");
        begin_script(&mut caller, "redis.call('GET', 'undeclared') while true do end", &[]);
        exclusive.send("FLUSHALL");
        many.send(&[request; 500].join("; "));
        for _ in 0..500 {
            let reply = many.hear();
            assert!(!reply.starts_with("ERR") && reply != "closed", "round {round}: {reply}");
        }
        let reply = exclusive.hear();
        assert!(reply == "OK" || reply.starts_with("BUSY"), "round {round}: {reply}");
        await_busy(&mut killer);
        killer.order("SCRIPT KILL");
        assert!(caller.hear().contains("Script killed by user"));
        sleeper.receive().expect("a reply");
    }
}

tests! {
    nobody_is_left_without_an_answer_by_a_script_that_came_between =>
        all_are_answered_while_a_script_runs(&[], "GET elsewhere");
    nor_is_who_waits_for_the_disk =>
        all_are_answered_while_a_script_runs(&["--appendonly", "yes", "--appendfsync", "always"], "SET elsewhere 1");
}

#[test]
fn a_function_is_found_by_every_thread_and_killed_by_its_own_command() {
    let server = start(&[]);
    let mut caller = server.connect();
    let mut other = server.connect();
    let library = "#!lua name=lib\nredis.register_function('store', function(keys, args) \
                   return redis.call('SET', keys[1], args[1]) end)\n\
                   redis.register_function('spin', function() while true do end end)";
    assert_eq!(caller.ask_words(&["FUNCTION", "LOAD", library]), "lib");
    for value in ["a", "b", "c", "d"] {
        assert_eq!(server.ask(&format!("FCALL store 1 key {value}; GET key")), format!("OK; {value}"));
    }
    caller.send("FCALL spin 0");
    assert!(await_busy(&mut other).ends_with("You can only call FUNCTION KILL or SHUTDOWN NOSAVE."));
    assert!(other.ask("FUNCTION STATS").starts_with("[running_script [name spin command [FCALL spin 0] "));
    assert!(other.ask("SCRIPT KILL").starts_with("BUSY"));
    other.order("FUNCTION KILL");
    assert!(caller.hear().contains("FUNCTION KILL"));
    other.order("FUNCTION FLUSH");
    assert_eq!(caller.ask("FCALL store 1 key e"), "ERR Function not found");
}
