//! Tests `quorate up --sites 2` with the commands that it prints.

use std::process::Command;

use quorate_interop::{Hosts, Ran, Talk, await_data, await_that, connect};

#[test]
fn a_site_is_cut_off_replaced_fenced_and_becomes_the_standby() {
    let local = Hosts::for_two_sites();
    let [first, second] = [8, 9].map(|offset| local.first_port() + offset);
    let up = format!("--sites 2 --plain-port {first} -- --requirepass secret");
    let said = local.try_up(&up).must();
    assert!(said.contains("healthy: 3 nodes, a read-only standby"), "{said}");
    let run = |part: &str| {
        let lines = ["export ", part].map(|part| said.lines().rfind(|line| line.contains(part)).unwrap());
        Ran::of(Command::new("sh").args(["-c", &lines.join("\n")]).current_dir(local.place())).must();
    };
    let ask = |port: u16, line: &str| {
        let mut client = connect(port);
        client.order("AUTH secret");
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
    await_that("the old site is fenced", || local.tool("status").out.contains("link rejoin"));
    assert!(ask(first, "SET lost 3").contains("READONLY"));
    run(" link rejoin ");
    await_data("the old site has the new one's data", || ask(first, "MGET early lost new") == "[1 nil 1]");

    assert_eq!(local.must("down"), "8 processes were stopped\n");
    local.try_up(&up).require(0, "chaos partition site-2");
    assert_eq!(ask(second, "INCR new"), "2");
    await_data("the link has resumed", || ask(first, "GET new") == "2");
}
