//! Tests the tools as a shell uses them.

use quorate_interop::{Ran, Server, quorate};

#[test]
fn a_closed_output_ends_a_tool_without_a_message() {
    let server = Server::start(&[]);
    for line in ["--help", "server --help", "completions bash", "status @", "status --json @"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ran = Ran::of(quorate(&line.replace('@', &server.address().to_string())).stdout(writer));
        // 128 + SIGPIPE, as for other programs.
        assert_eq!((ran.code, &*ran.errors), (Some(141), ""), "{line}");
    }
}
