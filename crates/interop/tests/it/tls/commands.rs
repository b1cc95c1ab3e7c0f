//! Tests the TLS options of commands: the CAs that they trust by default, and the name that they send.

use std::io::Read as _;
use std::net::TcpListener;
use std::process::Stdio;

use quorate_interop::certificates::Authority;
use quorate_interop::{Make, Process, Ran, Wire, await_result, quorate};

/// The exit status of `quorate status` if no node answered.
const UNKNOWN: i32 = 3;

#[test]
fn the_authorities_of_the_system_are_trusted_and_a_name_is_checked_if_there_is_one() {
    let authority = Authority::with_both();
    let stranger = Authority::new();
    let (_server, port) = authority.start(Make::Ours, &["--tls-auth-clients", "no"]).unwrap();
    // A deployment's own CA vouches for all of its servers, whatever their names are.
    let own = format!("--cacert {} --sni other.example", authority.path("ca.crt"));
    for (system, options, code) in [
        (&authority, "", 0),
        (&stranger, "", UNKNOWN),
        (&authority, "--sni localhost", 0),
        (&authority, "--sni other.example", UNKNOWN),
        (&stranger, &own, 0),
    ] {
        let mut status = quorate(&format!("status --quiet --timeout 8000 --tls 127.0.0.1:{port} {options}"));
        Ran::of(status.env("SSL_CERT_FILE", system.file("ca.crt"))).require(code, "");
    }
}

#[test]
fn a_cluster_is_asked_under_the_name_on_the_command_line() {
    let authority = Authority::new();
    // The name may stand for several addresses. The command connects to the first one, and so does this.
    let listener = TcpListener::bind("localhost:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let node = format!("localhost:{}", listener.local_addr().unwrap().port());
    let mut check = quorate(&format!("cluster check {node} --tls --cacert {}", authority.path("ca.crt")));
    let mut check = Process::start(check.stderr(Stdio::null()));
    let accepted = await_result("the command connects", || listener.accept(), Result::is_ok);
    let Wire(mut socket) = Wire::over(accepted.unwrap().0);
    let mut header = [0; 5];
    socket.read_exact(&mut header).unwrap();
    let mut hello = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
    socket.read_exact(&mut hello).unwrap();
    drop(socket);
    assert_ne!(check.await_end(), Some(0));
    assert!(hello.windows(9).any(|part| part == b"localhost"), "{}", hello.escape_ascii());
}
