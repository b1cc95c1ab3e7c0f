//! Tests that the command of `quorate lock` never runs beside the next holder, whatever happens to `quorate lock`.
//! Also its connections with TLS.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use quorate_interop::certificates::Authority;
use quorate_interop::harness::runs::in_parallel;
use quorate_interop::{Make, Process, Ran, Server, await_that, quorate, tool};

/// Runs a script under the lock. Returns `quorate lock`, and a function that reads the script's next line.
fn hold(server: &Server, options: &str, script: &str) -> (Process, impl FnMut() -> String + use<>) {
    let mut command = lock(server, options);
    let mut holder = Process::start(command.args(["sh", "-c", script]).process_group(0).stdout(Stdio::piped()));
    let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
    (holder, move || lines.next().expect("the script runs").unwrap())
}

fn lock(server: &Server, options: &str) -> Command {
    quorate(&format!("lock --nodes {} {options} --", server.address()))
}

/// The letter of a process' state; `None` if it has ended.
fn state(pid: &str) -> Option<char> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    text.rsplit_once(") ")?.1.chars().next().filter(|state| !"ZX".contains(*state))
}

#[test]
fn the_command_has_ended_when_the_next_holder_begins() {
    let server = Server::start(&[]);
    // The process that counts is a child of the command, and only KILL ends it.
    let stubborn = "trap '' TERM TSTP; sleep 100 & echo $!; wait";
    let play = |signal: &str| {
        let (mut holder, mut next_line) = hold(&server, &format!("{signal} --ttl 3s"), stubborn);
        let pid = next_line();
        holder.signal(&format!("-{signal}"));
        let look = format!("cat /proc/{pid}/status 2>/dev/null; true");
        let seen = Ran::of(lock(&server, &format!("{signal} --wait 60s")).args(["sh", "-c", &look])).must();
        assert!(!seen.contains("(sleeping)") && !seen.contains("(stopped)"), "after {signal}: {seen}");
        if matches!(signal, "STOP" | "TSTP") {
            holder.signal("-CONT");
            assert_eq!(holder.await_end(), Some(121), "{signal}");
        }
    };
    in_parallel(4, vec!["KILL", "STOP", "TSTP", "VTALRM"], play);
}

#[test]
fn signals_reach_the_command_and_leave_it_the_lock() {
    let server = Server::start(&[]);
    // The shell counts by itself. The signals go to its whole group, and would end `seq`.
    let script = "for s in USR1 USR2 ALRM; do trap \"echo $s\" $s; done; i=0; echo $$; \
                  while [ $((i += 1)) -le 600 ]; do sleep .1; done 2>&-";
    let (mut holder, mut next_line) = hold(&server, "r --ttl 10m", script);
    let pid = next_line();
    holder.signal("-TSTP");
    let wrapper = holder.id().to_string();
    // A shell stays in the state D if its child was stopped before the exec.
    await_that("both are stopped", || state(&wrapper) == Some('T') && matches!(state(&pid), Some('T' | 'D')));
    holder.signal("-CONT");
    for signal in ["USR1", "USR2", "ALRM"] {
        holder.signal(&format!("-{signal}"));
        assert_eq!(next_line(), signal);
    }
    assert_eq!(lock(&server, "r --wait 0").arg("true").output().unwrap().status.code(), Some(120));
    holder.signal("-TERM");
    assert_eq!(holder.await_end(), Some(128 + 15));
}

#[test]
fn a_lock_is_taken_over_tls() {
    let authority = Authority::with_both();
    let (_server, port) = authority.start(Make::Ours, &[]).unwrap();
    let [trusted, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| authority.path(name));
    let lock = format!("lock r --nodes rediss://127.0.0.1:{port} --cert {certificate} --key {key}");
    tool(&format!("{lock} --cacert {trusted} -- true")).must();
    assert_eq!(tool(&format!("{lock} -- true")).code, Some(122), "the system does not know this authority");
}
