//! Tests that the server reads each of its text files as editors and other systems save it, and that it refuses endless ones.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_interop::{Ran, Server, Talk, await_that, binary, free_port};

type Form = fn(&str) -> Vec<u8>;

const FORMS: [(&str, Form); 4] = [
    ("CRLF", |text| text.replace('\n', "\r\n").into_bytes()),
    ("CR", |text| text.replace('\n', "\r").into_bytes()),
    ("a byte-order mark", |text| format!("\u{feff}{text}").into_bytes()),
    ("UTF-16", |text| {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
    }),
];

#[test]
fn the_configuration_the_users_the_nodes_and_the_manifest_are_read_in_every_form() {
    for (name, form) in FORMS {
        let bus = free_port().to_string();
        let options =
            ["--cluster-enabled", "yes", "--cluster-port", &bus, "--appendonly", "yes", "--appendfsync", "always"];
        let mut server = Server::start(&options);
        let directory = server.directory().to_owned();
        let id = server.id();
        await_that("the id is on disk", || server.read("nodes.conf").contains(&id));
        let library = "#!lua name=kept\nredis.register_function('f', function() return 1 end)";
        server.connect().call(&["FUNCTION", "LOAD", library]).unwrap();
        server.kill();
        let save = |file: &str, text: &str| fs::write(directory.join(file), form(text)).unwrap();
        for file in ["nodes.conf", "appendonlydir/appendonly.aof.manifest"] {
            save(file, &server.read(file));
        }
        let place = directory.display();
        save("main.conf", &format!("# don't edit\ninclude {place}/part.conf\naclfile {place}/users.acl\n"));
        save("part.conf", "# the limit\nmaxmemory 64mb\n");
        save("users.acl", "# ours\nuser alice on >secret ~* +@all\nUSER\tbob  on nopass\n");
        server.kill_and_start(&[binary(), "server".into(), directory.join("main.conf").into()], &options);
        let mut client = server.connect();
        assert_eq!(client.ask("CLUSTER MYID"), id, "{name}");
        let memory = client.ask("INFO memory");
        assert!(memory.contains("maxmemory:67108864") && memory.contains("number_of_libraries:1"), "{name}: {memory}");
        client.order("AUTH alice secret; CONFIG REWRITE; AUTH bob any");
        assert!(server.read("main.conf").starts_with("# don't edit\ninclude "), "{name}");
    }
}

/// Starts a server that must fail, and returns its output. Its address space is limited, in case it reads without an end.
fn refusal(directory: &Path, options: &str) -> String {
    let port = free_port();
    let script =
        format!("ulimit -v 4000000; exec timeout 60 \"$0\" server {options} --port {port} --bind 127.0.0.1 2>&1");
    let server = Ran::of(Command::new("sh").arg("-c").arg(script).arg(binary()).current_dir(directory));
    server.require(1, "");
    server.out
}

#[test]
fn endless_and_huge_files_are_refused_with_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    fs::File::create(directory.path().join("huge")).unwrap().set_len(1 << 36).unwrap();
    let tls =
        format!("--tls-port {} --tls-auth-clients no --tls-cert-file /dev/zero --tls-key-file /dev/zero", free_port());
    for options in ["--include /dev/zero", "- </dev/zero", "--aclfile /dev/zero", "huge", &tls] {
        let said = refusal(directory.path(), options);
        assert!(said.contains("a text file may have at most 64 MiB"), "{options}: {said}");
    }
}

#[test]
fn an_error_in_a_user_names_the_wrong_word_but_no_password() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("users.acl"), "user a on\nuser b on >secret allkyes <secret2\n").unwrap();
    let said = refusal(directory.path(), "--aclfile users.acl");
    assert!(said.contains("users.acl:2: Error in applying operation 'allkyes'") && !said.contains("secret"), "{said}");
    assert!(refusal(directory.path(), "--user b on allkyes +get").contains("Syntax error, at 'allkyes'"));
}
