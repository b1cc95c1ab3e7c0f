//! Tests that a refused start or command has a reason, and changes nothing. `rename-command` refuses only the old name.

use std::fs;
use std::process::Command;

use quorate_interop::certificates::Authority;
use quorate_interop::{Ran, Server, Talk, assert_contains, binary, fake, free_port};

#[test]
fn a_refused_start_ends_with_the_reason_and_names_no_password() {
    let directory = tempfile::tempdir().unwrap();
    fs::File::create(directory.path().join("huge")).unwrap().set_len(1 << 36).unwrap();
    fs::write(directory.path().join("users.acl"), "user a on\nuser b on >hidden allkyes <hidden2\n").unwrap();
    let refusal = |options: &str, port: u16| {
        // The address space is limited, in case the server reads without an end.
        let script =
            format!("ulimit -v 4000000; exec timeout 60 \"$0\" server {options} --port {port} --bind 127.0.0.1");
        let server = Ran::of(Command::new("sh").arg("-c").arg(script).arg(binary()).current_dir(&directory));
        assert!(server.code == Some(1) && !server.said().contains("hidden"), "{server}");
        server
    };
    let tls = format!("--tls-port {}", free_port());
    let endless = format!("{tls} --tls-auth-clients no --tls-cert-file /dev/zero --tls-key-file /dev/zero");
    for options in ["--include /dev/zero", "- </dev/zero", "--aclfile /dev/zero", "huge", &endless] {
        refusal(options, free_port()).require(1, "a text file may have at most 64 MiB");
    }
    refusal("--aclfile users.acl", free_port()).require(1, "users.acl:2: Error in applying operation 'allkyes'");
    refusal("--user b on allkyes +get", free_port()).require(1, "Syntax error, at 'allkyes'");
    refusal(&format!("--plain-port {} --requirepass hidden", free_port()), free_port()).require(1, "Set masterauth");

    let reasons = ["No tls-cert-file configured!", "Failed to configure TLS. Check logs for more info."];
    assert_contains(&refusal(&tls, 0).out, &reasons);
    let authority = Authority::with_both();
    let old = authority.options("server", Some(free_port())).join(" ") + " --tls-protocols TLSv1.1";
    assert_contains(&refusal(&old, 0).out, &["'TLSv1.1' is not supported"]);

    let (_taken, address) = fake::listen();
    let log = refusal("", address.port()).out;
    assert_contains(log.lines().last().unwrap(), &["can't listen for clients: Address already in use"]);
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
    server.connect().converse(&[
        ("guard key; begin; SET key 1; FIRE", "OK; OK; QUEUED; [OK]"),
        ("begin; DEL key; forget; GET key", "OK; QUEUED; OK; 1"),
        ("EXEC", "ERR unknown command *"),
    ]);
}
