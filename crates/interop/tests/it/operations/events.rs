//! Tests that the story of a night outlasts a restart of all hosts, on a trial that resumes behind its one address.

use quorate_interop::browser::Browser;
use quorate_interop::{
    Hosts, Server, Talk, assert_contains, await_data, await_that, connect, free_port, localhost, try_ask,
};

/// Tools find the hosts behind a proxy, and its healthy start has no warning.
fn visit_through_proxy(local: &Hosts) {
    // The hosts have other addresses than this seed, so the proxy closes its first link.
    let proxy = Server::proxy(&format!("localhost:{}", local.first_port()));
    await_data("the proxy has the key", || proxy.try_ask("GET hello") == "world");
    // The hosts hear of the proxy's new link with its next report.
    let status = || local.tool(&format!("status {}", proxy.address()));
    await_that("the store is healthy", || status().is_ok());
    status().require(0, "3 nodes");
    local.tool(&format!("cluster leave {} --yes", proxy.address())).require_refusal("is a proxy");
    let log = proxy.log();
    assert!(log.contains("Requests go to") && !log.contains("no longer needed"), "{log}");
}

#[test]
fn a_night_is_told_by_names_after_all_hosts_have_restarted() {
    let port = free_port();
    let local = Hosts::up(&format!("--plain-port {port}"));
    let events = || local.must("events quorate-local --since 1h");
    let await_key = || await_data("the address has the key", || try_ask(localhost(port), "GET hello") == "world");
    connect(port).order("SET hello world");
    visit_through_proxy(&local);
    let mut wanted =
        vec!["changed maxmemory-samples from '5' to '7'".to_owned(), "refuse requests with OOM".to_owned()];
    for (fault, cause) in [("kill", "whose process had ended"), ("pause", "which had stopped answering")] {
        let said = local.must(&format!("chaos {fault} primary"));
        let (name, _) = said.split_once(' ').unwrap();
        await_key();
        await_that("one host is one problem", || {
            local.tool("status quorate-local --timeout 1s").out.ends_with("one problem. Reads and writes work\n")
        });
        local.must(&format!("chaos heal {name}"));
        local.await_agreement();
        wanted.push(format!("took over from {name}, {cause}"));
    }
    let mut admin = connect(port);
    admin.order(
        "CONFIG SET maxmemory-samples 7 sentinel-login-pass hush; ACL SETUSER app >hush; CONFIG SET maxmemory 1",
    );
    await_that("the refusal is recorded", || admin.ask("SET a 1").starts_with("OOM") && events().contains("OOM"));
    admin.order("CONFIG SET maxmemory 1gb");

    local.must("down");
    assert!(local.must("up").contains(&format!("redis://127.0.0.1:{port}")));
    await_key();
    let told = events();
    let more = ["after a crash", "stopped on request", "after a pause of about", "to the sync set", "a full sync"];
    assert_contains(&told, &Vec::from_iter(wanted.iter().map(String::as_str).chain(more)));
    assert_eq!(told.matches(" started").count(), 7, "{told}");
    assert!(!told.contains("hush") && !told.contains("127.0.0.1"), "{told}");

    let Some(browser) = Browser::start(1440, 1100) else { return };
    let directory = local.place().join("quorate-local");
    let _dashboard = browser.watch(localhost(local.first_port()), &["--dir", directory.to_str().unwrap()]);
    for text in &wanted {
        browser.await_text("#timeline", text);
    }
    await_that("the page has the same failovers", || {
        browser.run("return document.querySelectorAll('#timeline .story').length")
            == events().matches("took over").count()
    });
    browser.save_picture("night.png");
}
