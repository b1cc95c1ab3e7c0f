//! Tests that a refused start or command has a reason, and changes nothing.

use std::net::TcpListener;
use std::process::Command;

use quorate_client::Reply;
use quorate_interop::{Server, binary};

#[test]
fn a_start_on_a_taken_port_ends_with_the_reason() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let directory = tempfile::tempdir().unwrap();
    let mut server = Command::new(binary());
    server.args(["server", "--bind", "127.0.0.1", "--port", &port, "--dir"]).arg(directory.path());
    let output = server.output().unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    let last = log.lines().last().unwrap_or_default();
    assert!(!output.status.success() && last.contains("can't listen for clients: Address already in use"), "{log}");
}

#[test]
fn debug_loadaof_keeps_the_dataset_if_there_is_no_append_only_file() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let mut client = server.connect();
    client.call(&["SET", "a", "1"]).unwrap();
    let reply = client.call(&["DEBUG", "LOADAOF"]).unwrap();
    assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    assert_eq!(client.call(&["GET", "a"]).unwrap(), Reply::Bulk(b"1".to_vec()));
}
