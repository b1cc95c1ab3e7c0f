//! Tests a server as a node of majority locks. It refuses locks after a start that may have lost some, and a jump of
//! its wall clock frees none.

use std::time::{Duration, Instant};

use quorate_interop::{Server, Talk, await_that};

fn refuses_locks(server: &Server) -> bool {
    server.ask("SET r token NX PX 100").starts_with("QUARANTINE ")
}

#[test]
fn after_a_start_without_proof_locks_are_refused_until_the_longest_is_over() {
    let started = Instant::now();
    let server = Server::start(&["--lock-quarantine", "1500"]);
    await_that("the quarantine ends", || server.ask("SET r token NX PX 60000") == "OK");
    assert!(started.elapsed() >= Duration::from_millis(1500));
    let server = Server::start(&["--lock-quarantine", "10m"]);
    assert!(refuses_locks(&server));
    // Some libraries take the lock in a script.
    assert!(server.ask("EVAL return(redis.call('set',KEYS[1],'token','PX',100)) 1 r").contains("QUARANTINE"));
    assert!(server.ask("EVAL return(redis.call('hincrby',KEYS[1],'me',1)) 1 r").contains("QUARANTINE"));
    server.order("CONFIG SET lock-quarantine 0");
    await_that("CONFIG SET ends the quarantine", || server.ask("SET r token NX PX 60000") == "OK");
}

#[test]
fn a_shutdown_that_saved_everything_is_proof_for_one_start() {
    let mut server = Server::start(&["--lock-quarantine", "600000"]);
    assert!(refuses_locks(&server), "a server without earlier state must refuse locks");
    assert_eq!(server.ask("SHUTDOWN SAVE"), "closed");
    assert!(server.await_end());
    server.restart();
    assert_eq!(server.ask("SET r token NX PX 1000"), "OK", "a server that saved everything must grant locks");
    server.restart();
    assert!(refuses_locks(&server), "a server that was killed must refuse locks");
}

#[test]
fn a_jump_of_the_wall_clock_frees_no_lock_with_the_steady_clock() {
    let hour = 3_600_000;
    for (clock, exists) in [("steady", "1"), ("wall", "0")] {
        let server = Server::start(&["--ttl-clock", clock]);
        let mut client = server.connect();
        client.order(&format!("SET r token NX PX 60000; CONFIG SET wall-clock-offset {hour}"));
        await_that("the server notices the jump", || clock == "steady" || client.ask("EXISTS r") == exists);
        assert_eq!([client.ask("EXISTS r"), client.ask("DEL r")], [exists; 2], "{clock}");
        // A jump back must not keep a lock for longer either.
        client.order(&format!("CONFIG SET wall-clock-offset -{hour}"));
        let begun = Instant::now();
        client.order("SET r token NX PX 300");
        await_that("the lock expires", || client.ask("EXISTS r") == "0");
        assert!(begun.elapsed() >= Duration::from_millis(290), "{clock}: {:?}", begun.elapsed());
    }
}
