//! Tests a server as a node of majority locks. It refuses locks after a start that may have lost some, and a jump of
//! its wall clock frees none.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::peers::{node, python};
use quorate_interop::{Make, Process, Server, Talk, assert_in_time, await_that, examples, repository, tests, tool};

use crate::cluster::order_all;

/// A JVM compiles its program first.
const START_TIMEOUT: Duration = Duration::from_secs(240);

fn refuses_locks(server: &Server) -> bool {
    server.ask("SET r token NX PX 100").starts_with("QUARANTINE ")
}

#[test]
fn after_a_start_without_proof_locks_are_refused_until_the_longest_is_over() {
    let started = Instant::now();
    let server = Server::start(&["--lock-quarantine", "1500"]);
    await_that("the quarantine ends", || server.ask("SET r token NX PX 60000") == "OK");
    assert!(started.elapsed() >= Duration::from_millis(1500));
}

#[test]
fn a_proof_ends_with_the_time_of_the_quarantine() {
    let mut server = Server::start(&["--save", "3600 1", "--lock-quarantine", "1"]);
    await_that("the quarantine is over", || server.ask("SET lock holder NX") == "OK");
    assert!(server.shut_down());
    let proof = std::fs::File::options().append(true).open(server.directory().join("dump.rdb.complete")).unwrap();
    proof.set_modified(std::time::SystemTime::now() - std::time::Duration::from_secs(700)).unwrap();
    server.restart_as(quorate_interop::Make::Ours, &["--lock-quarantine", "600s"]);
    assert!(server.ask("SET other holder NX").starts_with("QUARANTINE"));
}

#[test]
fn a_shutdown_that_saved_everything_is_proof_for_one_start() {
    let mut server = Server::start(&["--lock-quarantine", "10m"]);
    assert!(refuses_locks(&server), "a server without earlier state must refuse locks");
    assert!(tool(&format!("status {}", server.address())).out.contains("lock-quarantine"));
    // Some libraries take the lock in a script.
    assert!(server.ask("EVAL return(redis.call('set',KEYS[1],'token','PX',100)) 1 r").contains("QUARANTINE"));
    assert!(server.ask("EVAL return(redis.call('hincrby',KEYS[1],'me',1)) 1 r").contains("QUARANTINE"));
    let save_and_restart = |server: &mut Server| {
        assert_eq!(server.ask("SHUTDOWN SAVE"), "closed");
        assert!(server.await_end());
        server.restart();
    };
    save_and_restart(&mut server);
    assert!(refuses_locks(&server), "a restart must not end the quarantine");
    server.order("CONFIG SET lock-quarantine 0");
    await_that("CONFIG SET ends the quarantine", || server.ask("SET other token NX PX 1") == "OK");
    server.order("CONFIG SET lock-quarantine 10m");
    save_and_restart(&mut server);
    assert_eq!(server.ask("SET r token NX PX 1000"), "OK", "a server that saved everything must grant locks");
    server.restart();
    assert!(refuses_locks(&server), "a server that was killed must refuse locks");
}

/// The program keeps asking three servers for the lock as a new holder, and prints `held` or `refused` each time.
fn require_one_holder(program: Option<Command>) {
    let Some(mut program) = program else { return };
    let mut servers = [(); 3].map(|()| Server::start(&[]));
    let output = tempfile::NamedTempFile::new().unwrap();
    program.args(servers.iter().map(|server| server.port().to_string())).stdout(output.reopen().unwrap());
    let _contender = Process::start(&mut program);
    let count = |word| std::fs::read_to_string(output.path()).unwrap().lines().filter(|line| *line == word).count();
    let began = Instant::now();
    while count("held") == 0 {
        assert_in_time!(began.elapsed() < START_TIMEOUT, "no holder gets the lock");
        std::thread::park_timeout(Duration::from_millis(50));
    }
    for server in &mut servers[..2] {
        server.restart_as(Make::Ours, &["--lock-quarantine", "10m"]);
    }
    let has_refused = |server: &Server| server.ask("INFO errorstats").contains("QUARANTINE");
    await_that("a rival has asked both", || count("held") > 1 || servers[..2].iter().all(has_refused));
    let attempts = count("held") + count("refused");
    await_that("more rivals have tried", || count("held") + count("refused") >= attempts + 3);
    assert_eq!(count("held"), 1, "the lock is held twice");
    order_all(&servers[..2], "CONFIG SET lock-quarantine 0");
    await_that("only the quarantine has kept the rivals out", || count("held") > 1);
}

#[test]
fn redsync_has_one_holder_when_a_majority_restarts_empty() {
    let place = tempfile::tempdir().unwrap();
    require_one_holder(examples::go(&repository("crates/interop/tests/contender.go"), &place.path().join("contender")));
}

tests! {
    redisson_has_one_holder_when_a_majority_restarts_empty =>
        require_one_holder(examples::java_file(&repository("crates/interop/tests/Contender.java")));
    redlock_for_python_has_one_holder_when_a_majority_restarts_empty =>
        require_one_holder(python("redlock", "contender.py"));
    redlock_for_node_has_one_holder_when_a_majority_restarts_empty =>
        require_one_holder(node("redlock", "contender.js"));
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
