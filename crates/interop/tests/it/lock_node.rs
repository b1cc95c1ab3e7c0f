//! Tests a server as a node of majority locks. It refuses locks after a start that may have lost some, and a jump of
//! its wall clock frees none.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{Server, TIMEOUT, Talk, assert_in_time, binary};

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"QUARANTINE "))
}

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

#[test]
fn after_a_start_without_proof_locks_are_refused_until_the_longest_is_over() {
    let started = Instant::now();
    let server = Server::start(&["--lock-quarantine", "1500"]);
    let mut client = server.connect();
    assert!(is_refused(&client.reply("SET r token NX PX 100")));
    // Some libraries take the lock in a script.
    let script = "return redis.call('set', KEYS[1], 'token', 'PX', 100)";
    assert!(matches!(client.call(&["EVAL", script, "1", "r"]).unwrap(), Reply::Error(text) if
        text.windows(10).any(|part| part == b"QUARANTINE")));
    assert_eq!(client.reply("SET other value"), ok());
    while client.reply("SET r token NX PX 60000") != ok() {
        assert_in_time!(started.elapsed() < TIMEOUT, "the quarantine does not end");
    }
    assert!(started.elapsed() >= Duration::from_millis(1500));
    let server = Server::start(&["--lock-quarantine", "600000"]);
    let mut client = server.connect();
    assert!(is_refused(&client.reply("SET r token NX PX 100")));
    assert_eq!(client.reply("CONFIG SET lock-quarantine 0"), ok());
    while client.reply("SET r token NX PX 60000") != ok() {
        assert_in_time!(started.elapsed() < TIMEOUT, "CONFIG SET does not end the quarantine");
    }
}

struct Stay {
    child: Child,
    client: Client,
}

impl Stay {
    fn start(place: &Path) -> Stay {
        let port = quorate_interop::free_port();
        let mut command = Command::new(binary());
        command.args(["server", "--port", &port.to_string(), "--save", "", "--lock-quarantine", "600000", "--dir"]);
        let child = command.arg(place).stdout(Stdio::null()).stdin(Stdio::null()).spawn().unwrap();
        let deadline = Instant::now() + TIMEOUT;
        let client = loop {
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
            if let Ok(mut client) = Client::connect(address, TIMEOUT)
                && client.call(&["PING"]).is_ok_and(|reply| reply == Reply::Simple(b"PONG".to_vec()))
            {
                break client;
            }
            assert_in_time!(Instant::now() < deadline, "the server does not start");
            quorate_interop::pause();
        };
        Stay { child, client }
    }

    fn refuses_locks(&mut self) -> bool {
        is_refused(&self.client.reply("SET r token NX PX 1000"))
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        // The server may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_shutdown_that_saved_everything_is_proof_for_one_start() {
    let place = tempfile::tempdir().unwrap();
    let mut first = Stay::start(place.path());
    assert!(first.refuses_locks(), "a server without earlier state must refuse locks");
    // The server closes the connection instead of a reply.
    let _ = first.client.call(&["SHUTDOWN", "SAVE"]);
    assert!(first.child.wait().unwrap().success());
    let mut second = Stay::start(place.path());
    assert!(!second.refuses_locks(), "a server that saved everything must grant locks");
    second.child.kill().unwrap();
    second.child.wait().unwrap();
    let mut third = Stay::start(place.path());
    assert!(third.refuses_locks(), "a server that was killed must refuse locks");
}

#[test]
fn a_jump_of_the_wall_clock_frees_no_lock_with_the_steady_clock() {
    let hour = 3_600_000;
    for (clock, is_kept) in [("steady", true), ("wall", false)] {
        let server = Server::start(&["--ttl-clock", clock]);
        let mut client = server.connect();
        assert_eq!(client.reply("SET r token NX PX 60000"), ok());
        assert_eq!(client.reply(&format!("CONFIG SET wall-clock-offset {hour}")), ok());
        let exists = Reply::Int(i64::from(is_kept));
        let deadline = Instant::now() + TIMEOUT;
        while !is_kept && client.reply("EXISTS r") != exists {
            assert_in_time!(Instant::now() < deadline, "the server does not notice the jump");
        }
        assert_eq!(client.reply("EXISTS r"), exists, "{clock}");
        // A jump back must not keep a lock for longer either.
        assert_eq!(client.reply("DEL r").clone(), Reply::Int(i64::from(is_kept)));
        assert_eq!(client.reply(&format!("CONFIG SET wall-clock-offset -{hour}")), ok());
        assert_eq!(client.reply("SET r token NX PX 300"), ok());
        let begun = Instant::now();
        while client.reply("EXISTS r") != Reply::Int(0) {
            assert_in_time!(begun.elapsed() < TIMEOUT, "the lock does not expire");
        }
        assert!(begun.elapsed() >= Duration::from_millis(290), "{clock}: {:?}", begun.elapsed());
    }
}
