//! Tests the TLS options of commands: the CAs that they trust by default, and the name that they send.

use std::io::Read as _;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use quorate_interop::certificates::Authority;
use quorate_interop::{Server, TIMEOUT, await_that, binary, free_port};

/// The exit status of `quorate status` if no node answered.
const UNKNOWN: i32 = 3;

#[test]
fn the_authorities_of_the_system_are_trusted_and_a_name_is_checked_if_there_is_one() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    authority.issue("server");
    let port = free_port();
    let mut options = authority.options("server", Some(port));
    options.extend(["--tls-auth-clients".to_owned(), "no".to_owned()]);
    let _server = Server::start(&options.iter().map(String::as_str).collect::<Vec<_>>());
    let address = format!("127.0.0.1:{port}");
    let status = |system: &Authority, more: &[&str]| {
        let mut command = Command::new(binary());
        command.args(["status", "--quiet", "--timeout", "8000", "--tls", &address]).args(more);
        command.env("SSL_CERT_FILE", system.file("ca.crt")).env_remove("REDISCLI_AUTH");
        command.status().unwrap().code().unwrap()
    };
    assert_eq!(status(&authority, &[]), 0);
    assert_eq!(status(&stranger, &[]), UNKNOWN);
    assert_eq!(status(&authority, &["--sni", "localhost"]), 0);
    assert_eq!(status(&authority, &["--sni", "other.example"]), UNKNOWN);
    // A deployment's own CA vouches for all of its servers, whatever their names are.
    let own = authority.path("ca.crt");
    assert_eq!(status(&stranger, &["--cacert", &own, "--sni", "other.example"]), 0);
}

#[test]
fn a_cluster_is_asked_under_the_name_on_the_command_line() {
    let authority = Authority::new();
    // The name may stand for several addresses. The command connects to the first one, and so does this.
    let listener = TcpListener::bind("localhost:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let node = format!("localhost:{}", listener.local_addr().unwrap().port());
    let mut command = Command::new(binary());
    command.args(["cluster", "check", &node, "--tls", "--cacert", &authority.path("ca.crt")]);
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    let mut accepted = None;
    await_that("the command connects", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (mut socket, _) = accepted.unwrap();
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut header = [0; 5];
    socket.read_exact(&mut header).unwrap();
    let mut hello = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
    socket.read_exact(&mut hello).unwrap();
    drop(socket);
    assert!(!child.wait().unwrap().success());
    assert!(hello.windows(9).any(|part| part == b"localhost"), "{}", hello.escape_ascii());
}
