//! Tests the tools as a shell uses them.

use quorate_interop::{Ran, Server, quorate, tool};
use serde_json::Value;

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

#[test]
fn wrong_arguments_exit_with_64_unless_another_status_was_released() {
    let help = tool("--help").out;
    let entries = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands = Vec::from_iter(entries.filter(|name| !["", "quorate"].contains(name)));
    assert_eq!(commands[0], "init");
    for command in commands {
        let status = match command {
            "server" | "sentinel" | "check-rdb" | "check-aof" => 1,
            "cluster" | "lock" => 2,
            _ => 64,
        };
        assert_eq!(tool(&format!("{command} --no-such-option")).code, Some(status), "{command}");
    }
}

#[test]
fn reports_are_json_on_request() {
    let server = Server::start(&[]);
    let address = server.address();
    let place = tempfile::tempdir().unwrap();
    let run = |line: &str| Ran::of(quorate(line).current_dir(place.path()));
    let json = |line: &str| serde_json::from_str::<Value>(&run(&format!("{line} --json")).out).expect(line);
    assert_eq!(json(&format!("status {address} --timeout 30s"))["verdict"], "healthy");
    assert_eq!(json(&format!("lock status job --nodes {address}"))["resource"], "job");
    run(&format!("backup take {address} backup")).must();
    assert_eq!(json("backup check backup")["intact"], true);

    let tail = "set-aside/1798597000-3f2a9c0d41be-60-80.aof";
    std::fs::create_dir(place.path().join("set-aside")).unwrap();
    std::fs::write(place.path().join(tail), b"*2\r\n$3\r\nDEL\r\n$1\r\n\xff\r\n").unwrap();
    assert_eq!(json("set-aside list")["files"][0]["kind"], "tail");
    assert_eq!(json(&format!("set-aside show {tail}"))["command"][1], r"\xff");
}
