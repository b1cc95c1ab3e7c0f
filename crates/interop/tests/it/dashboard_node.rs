//! Tests the dashboard on a primary and its replica: the primary's panel, the page on a phone, and the slow log.

use quorate_interop::browser::Browser;
use quorate_interop::dashboard::Dashboard;
use quorate_interop::{Server, Talk, await_that};
use serde_json::json;

#[test]
fn a_primary_is_failed_over_from_its_panel_and_a_dead_node_fits_on_a_phone() {
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::start(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    primary.ask("SET only key");
    let dashboard = Dashboard::watch(&[primary.address(), replica.address()], &["--actions"]);
    await_that("both servers are healthy", || {
        let state = dashboard.state().unwrap();
        state["verdict"] == "healthy" && state["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "up")
    });
    let (address, browser) = (primary.address().to_string(), Browser::start(390, 844));
    if let Some(browser) = &browser {
        browser.emulate_phone();
        browser.open(&dashboard.url());
        browser.await_that("return document.querySelector('#figures').textContent.endsWith('key1')");
        browser.await_that(
            "return /^\\d\\d:\\d\\d:\\d\\d$/.test(document.querySelector('#throughput .end')?.textContent)",
        );
        browser.run(&format!("document.querySelector('tr[data-address=\"{address}\"]').click()"));
        browser.await_that("return document.querySelector('#drawer .row')?.textContent === 'Fail over…'");
        browser.run("document.querySelector('#drawer header button').click()");
    }
    dashboard.carry_out(&json!({ "action": "failover", "node": address }));
    assert!(replica.ask("INFO replication").contains("role:master"));
    drop(primary);
    let Some(browser) = browser else { return };
    browser.await_that("return document.querySelector('#table').textContent.includes('down since')");
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), 390);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn the_dashboard_s_questions_displace_no_entry_of_the_slow_log() {
    let server = Server::start(&["--slowlog-log-slower-than", "0", "--slowlog-max-len", "12"]);
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    let samples = || dashboard.state().unwrap()["samples"].as_u64().unwrap();
    await_that("the dashboard has reached the server", || dashboard.state().unwrap()["nodes"][0]["state"] == "up");
    let mut client = server.connect();
    // The name hides only questions about the server.
    client.ask("CLIENT SETNAME quorate-observer");
    client.ask("SET hidden no");
    server.ask("INCR mine");
    let first = samples();
    await_that("the dashboard has asked for two seconds", || {
        dashboard.json("/api/slowlog").is_some() && samples() > first + 2
    });
    let shown = dashboard.json("/api/slowlog").unwrap();
    assert_eq!(shown["commands"][0]["command"], "INCR (1 argument)", "{shown}");
    let hidden = quorate_client::Reply::Bulk(b"hidden".to_vec());
    assert!(format!("{:?}", client.call(&["SLOWLOG", "GET", "-1"]).unwrap()).contains(&format!("{hidden:?}")));
}
