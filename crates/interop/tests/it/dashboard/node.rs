//! Tests the dashboard on a primary and its replica: the primary's panel, the page on a phone, and the slow log.

use quorate_interop::browser::Browser;
use quorate_interop::dashboard::Dashboard;
use quorate_interop::{Make, Server, Talk, await_that};
use serde_json::json;

#[test]
fn a_primary_is_failed_over_from_its_panel_and_a_dead_node_fits_on_a_phone() {
    let [primary, replica] = Server::pair(Make::Ours, &[]).unwrap();
    primary.ask("SET only key");
    let dashboard = Dashboard::watch(&[primary.address(), replica.address()], &["--actions"]);
    dashboard.await_healthy(2);
    let address = primary.address().to_string();
    let browser = Browser::start(390, 844);
    if let Some(browser) = &browser {
        browser.emulate_phone();
        browser.open(&dashboard.url());
        browser.await_that("return document.querySelector('#figures').textContent.endsWith('key1')");
        browser.await_that(
            "return /^\\d\\d:\\d\\d:\\d\\d$/.test(document.querySelector('#throughput .end')?.textContent)",
        );
        browser.click(&format!("tr[data-address='{address}']"));
        browser.await_that("return document.querySelector('#drawer .row')?.textContent === 'Fail over…'");
        browser.click("#drawer header button");
    }
    dashboard.carry_out(&json!({ "action": "failover", "node": address }));
    assert!(replica.is_primary());
    drop(primary);
    let Some(browser) = browser else { return };
    browser.await_text("#table", "down since");
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), 390);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn the_dashboard_s_questions_displace_no_entry_of_the_slow_log() {
    let server = Server::start(&["--slowlog-log-slower-than", "0", "--slowlog-max-len", "12"]);
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    let samples = || dashboard.state().unwrap()["samples"].as_u64().unwrap();
    dashboard.await_state("it has reached the server", |state| state["nodes"][0]["state"] == "up");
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
    assert!(client.ask("SLOWLOG GET -1").contains("[SET hidden no]"));
}
