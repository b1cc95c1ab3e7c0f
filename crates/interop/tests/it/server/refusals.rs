//! Tests that a refused start or command has a reason, and changes nothing. `rename-command` refuses only the old name.

use quorate_interop::{Ran, Server, Talk, fake, quorate};

#[test]
fn a_start_on_a_taken_port_ends_with_the_reason() {
    let (_taken, address) = fake::listen();
    let directory = tempfile::tempdir().unwrap();
    let server =
        Ran::of(quorate(&format!("server --bind 127.0.0.1 --port {} --dir", address.port())).arg(directory.path()));
    let last = server.out.lines().last().unwrap_or_default();
    assert!(!server.is_ok() && last.contains("can't listen for clients: Address already in use"), "{server}");
}

#[test]
fn debug_loadaof_keeps_the_dataset_if_there_is_no_append_only_file() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    server.connect().converse(&[("SET a 1", "OK"), ("DEBUG LOADAOF", "ERR *"), ("GET a", "1")]);
}

#[test]
fn a_transaction_runs_when_its_commands_are_renamed() {
    let names = ["multi", "begin", "exec", "fire", "discard", "forget", "watch", "guard"];
    let options: Vec<&str> = names.chunks(2).flat_map(|pair| ["--rename-command", pair[0], pair[1]]).collect();
    let server = Server::start(&options);
    let mut client = server.connect();
    client.converse(&[
        ("guard key; begin; SET key 1; FIRE", "OK; OK; QUEUED; [OK]"),
        ("begin; DEL key; forget; GET key", "OK; QUEUED; OK; 1"),
        ("EXEC", "ERR unknown command *"),
    ]);
}
