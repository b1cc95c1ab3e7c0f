//! Tests with planted faults. A test of `src/ci/runner.rs` compiles them with copies of the fixtures, and checks which get a retry.

mod crash;
mod deadline;
mod skip;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

/// Counts this try of the test in a file of its name. Returns the number of earlier tries.
fn earlier_tries() -> u64 {
    let mut file = std::fs::File::options().create(true).append(true).open(thread::current().name().unwrap()).unwrap();
    file.write_all(b".").unwrap();
    file.metadata().unwrap().len() - 1
}

/// A process that crashes, and is stopped with the test.
struct Crashed(std::process::Child);

impl Crashed {
    fn start() -> Crashed {
        let mut child = Command::new("sh").args(["-c", "ulimit -c 0; kill -ABRT $$"]).spawn().unwrap();
        child.wait().unwrap();
        Crashed(child)
    }
}

impl Drop for Crashed {
    fn drop(&mut self) {
        crash::stop(&mut self.0, "the server", String::new);
    }
}

/// Two clients read a counter and write it back. In one run of three, both read before one has written.
#[test]
fn race() {
    let overlaps = earlier_tries() % 3 == 0;
    let counter = AtomicU32::new(0);
    let both = Barrier::new(2);
    let increment = || {
        let read = counter.load(SeqCst);
        if overlaps {
            both.wait();
        }
        counter.store(read + 1, SeqCst);
    };
    thread::scope(|scope| {
        let first = scope.spawn(increment);
        if !overlaps {
            first.join().unwrap();
        }
        increment();
    });
    assert_eq!(counter.into_inner(), 2, "a write is lost");
}

#[test]
fn late_once() {
    assert_in_time!(earlier_tries() > 0, "the replica does not connect");
}

#[test]
fn late_once_in_a_thread() {
    let tries = earlier_tries();
    thread::spawn(move || assert_in_time!(tries > 0, "the replica does not connect")).join().unwrap();
}

#[test]
fn no_reply_once() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
    if earlier_tries() == 0 {
        client.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        client.read_exact(&mut [0]).expect("the server answers");
    }
}

#[test]
fn port_taken_once() {
    if earlier_tries() == 0 {
        deadline::ended_at_start(1, "bind: Address already in use (os error 98)");
    }
}

#[test]
fn always_late() {
    assert_in_time!(earlier_tries() > 9, "the replica does not connect");
}

#[test]
fn late_and_then_wrong() {
    assert_in_time!(earlier_tries() > 0, "the replica does not connect");
    panic!("a wrong reply");
}

#[test]
fn late_beside_a_wrong_reply() {
    earlier_tries();
    assert_in_time!(thread::spawn(|| panic!("a wrong reply")).join().is_ok(), "the client does not go on");
}

#[test]
fn late_after_a_crash() {
    let _server = Crashed::start();
    assert_in_time!(earlier_tries() > 0, "the server does not answer");
}

#[test]
fn crash_that_nothing_notices() {
    earlier_tries();
    Crashed::start();
}

#[test]
fn server_that_refuses_its_files() {
    earlier_tries();
    deadline::ended_at_start(1, "Bad file format reading the append only file");
}

#[test]
fn without_its_peer() {
    skip::skip_without("haproxy");
}
