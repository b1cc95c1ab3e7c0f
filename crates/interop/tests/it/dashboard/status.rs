//! Tests that the dashboard reports a change as done only when the whole deployment knows it. Under Sentinels, it follows an
//! outage of all processes, and explains a failover in a few sentences.

use quorate_interop::browser::Browser;
use quorate_interop::cluster::lone;
use quorate_interop::dashboard::Dashboard;
use quorate_interop::sentinels::{NAME, QUICK};
use quorate_interop::{Hosts, Make, Server, await_that, cluster, free_port};
use serde_json::{Value, json};

/// A node that can't join is refused, and one that joins is known to all.
pub(super) fn add_a_node(nodes: &[Server]) {
    let dashboard = Dashboard::watch(&[nodes[0].address()], &["--actions"]);
    dashboard.await_healthy(nodes.len());
    let add = |node: String| json!({ "action": "add", "node": node });
    let alone = Server::start(&[]);
    for (node, said) in [
        (format!("127.0.0.1:{}", free_port()), "does not answer: connection refused"),
        (alone.address().to_string(), "not in cluster mode"),
    ] {
        let (status, answer) = dashboard.order("/api/plan", &add(node));
        assert_eq!((status, answer["error"].to_string().contains(said)), (409, true), "{answer}");
    }
    let new = cluster::node(Make::Ours).unwrap();
    dashboard.carry_out(&add(new.address().to_string()));
    for node in nodes {
        let view = node.ask("CLUSTER NODES");
        assert!(view.lines().count() == nodes.len() + 1 && !view.contains("handshake"), "{view}");
    }
}

#[test]
fn a_failover_is_done_when_all_sentinels_name_the_new_primary_and_a_deployment_may_vanish_and_return() {
    let Some(mut all) = Hosts::watched(&[Make::Ours; 2], &[Make::Ours; 3], QUICK) else { return };
    let dashboard = Dashboard::watch(&[all.servers[0].address()], &["--actions"]);
    dashboard.await_healthy(5);
    dashboard.await_state("the Sentinels are found", |state| state["groups"][0]["name"] == NAME);
    dashboard.carry_out(&json!({ "action": "failover", "name": NAME }));
    let named: Vec<Option<u16>> = all.sentinels.iter().map(Server::named_primary).collect();
    assert_eq!(named, [Some(all.servers[1].port()); 3]);

    all.await_agreement();
    for server in all.servers.iter_mut().chain(&mut all.sentinels) {
        server.kill();
    }
    dashboard.await_state("no node answers", |state| state["verdict"] == "unreachable");
    all.start_all(0..2);
    all.start_sentinels();
    dashboard.await_healthy(5);
}

#[test]
fn a_failover_under_sentinels_is_explained_in_a_few_sentences() {
    let Some(browser) = Browser::start(1440, 1100) else { return };
    let Some(mut all) = Hosts::watched(&[Make::Ours; 3], &[Make::Ours; 3], QUICK) else { return };
    let old = all.servers[0].port();
    let dashboard = Dashboard::watch(&[all.sentinels[0].address()], &[]);
    dashboard.await_healthy(6);
    browser.open(&dashboard.url());
    browser.await_count(".graph .node", 6);
    let lines = || browser.run("return document.querySelectorAll('#timeline .event').length").as_u64().unwrap();
    let before = lines();

    all.kill_primary();
    let mut sentences = Vec::new();
    dashboard.await_state("the Sentinels and the other replica have followed", |state| {
        let told = state["stories"][0]["sentences"].as_array().into_iter().flatten();
        sentences = told.filter_map(Value::as_str).map(str::to_owned).collect();
        let is_told = |text: &str| sentences.iter().any(|sentence| sentence.contains(text));
        is_told("all three Sentinels sent clients") && is_told("one other replica followed")
    });
    let takeover = format!("took over from 127.0.0.1:{old}, by order of a Sentinel");
    assert!(sentences[0].contains(&takeover), "{sentences:#?}");
    assert!(sentences[1].ends_with("Sentinels agreed that it was down."), "{sentences:#?}");
    assert!(sentences.len() <= 8, "{sentences:#?}");

    browser.await_that("return document.querySelector('.explain')");
    let short = lines();
    assert!(short <= before + 8, "the timeline has grown from {before} to {short} lines");
    browser.click("#timeline-all");
    browser.await_that(&format!("return document.querySelectorAll('#timeline .event').length > {short}"));
    browser.click("#timeline-all");
    let count = sentences.len();
    browser.await_that(&format!(
        "document.querySelector('.explain').click(); return document.querySelectorAll('.sentences li').length === {count}"
    ));
    // The events are there, but folded.
    browser.await_that("return document.querySelectorAll('#dialog .steps li').length > 8");
    assert_eq!(browser.run("return document.querySelectorAll('#dialog details[open]').length"), 0);
    browser.examine("sentinel-failover.png");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn the_balance_is_paused_read_and_limited_on_the_page() {
    let Some(browser) = Browser::start(1440, 1100) else { return };
    let cluster = Hosts::form(1, 0, &["--cluster-balance", "yes"]);
    let dashboard = browser.watch(cluster.node(0).address(), &["--actions"]);
    let shows = |text: &str| {
        browser.await_that(&format!("return document.getElementById('balance').innerText.includes('{text}')"))
    };
    let order = |order: &str| json!({ "action": "balance", "order": order });
    shows("Pause…");
    assert_eq!(dashboard.order("/api/plan", &order("pause 1 FLUSHALL")).0, 409);
    dashboard.carry_out(&order("pause"));
    let new = lone(&["--cluster-balance", "yes", "--cluster-node-timeout", "5000"]);
    cluster.node(0).meet(&new);
    shows(&format!("Next: {} gives slots to {}", cluster.node(0).address(), new.address()));
    shows("Resume…");
    browser.examine("balance.png");
    dashboard.carry_out(&order("forbid slots"));
    shows("Moves of slots are forbidden");
    shows("No change is planned");
}

#[test]
fn a_durable_primary_shows_its_sync_set_and_the_delay_of_replies() {
    let Some(browser) = Browser::start(1440, 1100) else { return };
    let [primary, _replica] = Server::configured_pair("sync-replication yes");
    let dashboard = browser.watch(primary.address(), &[]);
    dashboard.await_healthy(2);
    browser.await_count(".graph .node", 2);
    browser.run(
        "[...document.querySelectorAll('#table tbody tr')].find((row) => row.innerText.includes('primary')).click()",
    );
    await_that("the page shows both", || {
        primary.call(&["SET", "key", "value"]);
        let text = browser.run("return document.getElementById('drawer').textContent").to_string();
        text.contains("Sync set2 servers") && text.contains("Replies wait")
    });
}
