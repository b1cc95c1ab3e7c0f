//! Tests the tools as a shell uses them.

use std::process::{Command, Stdio};

use quorate_interop::{Server, binary};

#[test]
fn a_closed_output_ends_a_tool_without_a_message() {
    let server = Server::start(&[]);
    let address = server.address().to_string();
    for words in [
        &["--help"][..],
        &["server", "--help"],
        &["completions", "bash"],
        &["status", &address],
        &["status", "--json", &address],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(binary());
        command.args(words).env_remove("REDISCLI_AUTH").stdin(Stdio::null()).stdout(writer);
        let output = command.stderr(Stdio::piped()).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        // 128 + SIGPIPE, as for other programs.
        assert_eq!((output.status.code(), &*errors), (Some(141), ""), "{words:?}");
    }
}
