//! Tests `log-format json` of a server and a Sentinel: each line must be one object, whatever is logged.

use quorate_interop::{Make, Server, await_that};
use serde_json::Value;

fn messages(process: &Server) -> Vec<String> {
    // The last line may be incomplete.
    let log = process.log();
    let whole = log.rfind('\n').map_or("", |end| &log[..end]);
    let message = |line: &str| {
        let object: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        let names: Vec<&String> = object.as_object().unwrap().keys().collect();
        assert_eq!(names, ["level", "message", "pid", "role", "time"], "{line}");
        object["message"].as_str().unwrap().to_owned()
    };
    whole.lines().map(message).collect()
}

#[test]
fn every_line_is_an_object_whatever_is_logged() {
    let server = Server::configured(Make::Ours, "log-format json\nenable-debug-command yes");
    let hostile = "\"}\n{\"level\":\"owned\"}\r\n\u{1b}[2J\u{2028}\\";
    assert_eq!(server.ask_words(&["DEBUG", "LOG", hostile]), "OK");
    await_that("the log has the message", || messages(&server).iter().any(|message| message.contains(hostile)));
    // The server may answer before another thread logs this.
    await_that("the server reports that it is ready", || {
        messages(&server).iter().any(|message| message == "Ready to accept connections tcp")
    });
    assert_eq!(messages(&server)[0], format!("Quorate {} is starting as a server", env!("CARGO_PKG_VERSION")));
    let watch = format!("log-format json\nsentinel monitor m 127.0.0.1 {} 1", server.port());
    let sentinel = Server::sentinel(Make::Ours, &watch);
    await_that("the Sentinel logs its primary", || {
        messages(&sentinel).iter().any(|message| message.starts_with("+monitor master m"))
    });
    server.order("CONFIG SET log-format legacy; DEBUG LOG as-ever");
    await_that("the log has the usual format again", || {
        server.log().lines().any(|line| line.ends_with("as-ever") && !line.starts_with('{'))
    });
}
