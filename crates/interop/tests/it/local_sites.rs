//! Tests `quorate up --sites 2` with the commands that it prints.

use std::process::Command;

use quorate_client::Client;
use quorate_interop::local::Local;
use quorate_interop::{TIMEOUT, Talk, await_data, await_that};

#[test]
fn a_site_is_cut_off_replaced_fenced_and_becomes_the_standby() {
    let local = Local::for_two_sites();
    let [port, first, second] = [0, 8, 9].map(|offset| local.ports.base + offset);
    let (port, plain) = (port.to_string(), first.to_string());
    let up = ["up", "--sites", "2", "--port", &port, "--plain-port", &plain, "--", "--requirepass", "secret"];
    let said = local.must(&up);
    assert!(said.contains("healthy: 3 nodes, a read-only standby"), "{said}");
    let run = |part: &str| {
        let lines = ["export ", part].map(|part| said.lines().rfind(|line| line.contains(part)).unwrap());
        let output = Command::new("sh").args(["-c", &lines.join("\n")]).current_dir(local.place()).output().unwrap();
        assert!(output.status.success(), "{part}: {output:?}");
    };
    let ask = |port: u16, line: &str| {
        let mut client = Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT).unwrap();
        assert_eq!(client.ask("AUTH secret"), "OK");
        client.ask(line)
    };
    assert_eq!(ask(first, "SET early 1"), "OK");
    await_data("the standby has the write", || ask(second, "GET early") == "1");
    assert!(ask(second, "SET new 1").contains("READONLY"));

    run(" chaos partition ");
    assert_eq!(ask(first, "SET lost 1"), "OK");
    run(" link promote ");
    assert_eq!([ask(second, "SET new 1; GET lost"), ask(first, "SET lost 2")], ["OK; nil", "OK"]);
    run(" chaos heal ");
    await_that("the old site is fenced", || {
        String::from_utf8_lossy(&local.run(&["status"]).stdout).contains("link rejoin")
    });
    assert!(ask(first, "SET lost 3").contains("READONLY"));
    run(" link rejoin ");
    await_data("the old site has the new one's data", || ask(first, "MGET early lost new") == "[1 nil 1]");

    assert_eq!(local.must(&["down"]), "8 processes were stopped\n");
    assert!(local.must(&up).contains("chaos partition site-2"));
    assert_eq!(ask(second, "INCR new"), "2");
    await_data("the link has resumed", || ask(first, "GET new") == "2");
}
