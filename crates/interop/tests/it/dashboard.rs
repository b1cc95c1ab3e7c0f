//! Tests `quorate dashboard` in a browser while nodes die and slots move, and its defences against strangers.
//!
//! The screenshots are saved in `target/dashboard`.

mod node;
mod readme_picture;
mod safety;
mod status;
mod top;
mod views;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_interop::browser::Browser;
use quorate_interop::certificates::Authority;
use quorate_interop::cluster::{shares, slot};
use quorate_interop::dashboard::{Dashboard, TOKEN};
use quorate_interop::{
    Hosts, Make, Server, Talk, assert_contains, await_result, await_that, fake, free_port, localhost, tests,
};
use serde_json::{Value, json};

fn remove_dead_node(browser: &Browser, dashboard: &Dashboard, killed: SocketAddr) {
    await_that("no node reports slots of the killed one any more", || {
        dashboard.order("/api/plan", &json!({ "action": "remove", "node": killed.to_string() })).0 == 200
    });
    browser.click("#table tbody tr.down");
    let remove = "[...document.querySelectorAll('#drawer button')].find(one => one.textContent === 'Remove…')";
    browser.await_that(&format!("const button = {remove}; button?.click(); return !!button"));
    assert!(confirm(browser) >= 1);
}

fn confirm(browser: &Browser) -> u64 {
    if browser.await_that("return (document.querySelector('#token') ?? document.querySelector('#confirm'))?.id")
        == "token"
    {
        browser.submit("#token", TOKEN);
    }
    browser.await_that("return document.querySelector('#confirm')");
    let steps = browser.run("return document.querySelectorAll('.steps.plan li').length").as_u64().unwrap();
    browser.click("#confirm");
    browser.await_that("return !document.querySelector('#dialog').open");
    steps
}

fn follow_a_cluster(make: Make) {
    let Some(browser) = Browser::start(1440, 1100) else { return };
    let Some(mut nodes) = Hosts::of_make(make, &UNEVEN) else { return };
    nodes[0].write_keys(0..300);
    let dashboard = browser.watch(nodes[0].address(), &["--actions"]);
    browser.await_count("#table tbody tr", 6);
    browser.await_that("return document.querySelector('#verdict').textContent === 'healthy'");
    browser.await_count("#copies .host", 6);
    browser.await_text("#throughput-now", "/s");
    let colours = "return [...document.querySelectorAll('.shard-name[class*=\" c\"]')].map(head => head.className)";
    let before = browser.run(colours);
    assert_eq!(before.as_array().unwrap().len(), 3, "{before}");
    browser.examine(&format!("{make:?}-cluster.png"));

    let killed = nodes.remove(1).address();
    browser.await_that("return document.querySelector('#verdict').textContent !== 'healthy'");
    browser.await_that("return document.querySelector('#table tr.down .old')");
    browser.click(".explain");
    browser.await_that("return document.querySelectorAll('.steps li').length >= 2");
    browser.await_text("#dialog", "took over");
    browser.await_that("const told = document.querySelectorAll('.sentences li').length; return told >= 2 && told <= 8");
    await_that("each shard has its colour from before the failover", || browser.run(colours) == before);
    browser.await_that("return document.querySelector('.steps li.milestone')");
    browser.save_picture(&format!("{make:?}-story.png"));
    browser.run("document.querySelector('#dialog').close()");

    remove_dead_node(&browser, &dashboard, killed);
    browser.await_count(".job[data-state=done]", 1);
    browser.click("#actions");
    browser.click("[data-action=rebalance]");
    assert_eq!(confirm(&browser), 1);
    browser.await_count(".job progress", 2);
    browser.save_picture(&format!("{make:?}-rebalance.png"));
    browser.await_count(".job[data-state=done]", 2);
    browser.run("document.querySelectorAll('.job .close').forEach(button => button.click())");
    browser.await_count(".job", 0);
    dashboard.await_state("every primary has its share", |state| {
        let nodes = state["nodes"].as_array().unwrap();
        let live = nodes.iter().filter(|node| node["state"] == "up");
        let mut slots: Vec<u64> = live.filter_map(|node| node["cluster"]["slots"].as_u64()).collect();
        slots.sort_unstable();
        slots.ends_with(&[5461, 5461, 5462])
    });
    assert_eq!(nodes.iter().filter(|node| node.is_primary()).map(Server::key_count).sum::<usize>(), 300);
    browser.run("document.querySelector('#drawer button')?.click()");
    browser.emulate_phone();
    browser.await_that("return document.documentElement.scrollWidth <= innerWidth");
    browser.save_picture(&format!("{make:?}-phone.png"));
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

tests! {
    a_real_cluster_is_followed_through_a_kill_and_a_rebalance => follow_a_cluster(Make::Redis);
    our_cluster_is_followed_through_a_kill_and_a_rebalance => follow_a_cluster(Make::Ours);
    slots_of_real_nodes_move_key_by_key => rebalance_servers(Make::Redis, "key by key");
}

#[test]
fn strangers_can_neither_read_nor_act() {
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions", "--name", "board.example"]);
    let own = format!("127.0.0.1:{}", dashboard.port());
    // An attacker can point another domain name at this address.
    let cases = [(own.as_str(), 200), ("board.example", 200), ("evil.example", 403), ("127.0.0.1.evil.example", 403)];
    for (host, status) in cases {
        for path in ["/", "/api/state", "/api/history", "/api/stream"] {
            // A stream has no end, so it can't be read as a whole.
            if status != 200 || path != "/api/stream" {
                assert_eq!(dashboard.get(path, host).0, status, "{host}{path}");
            }
        }
    }
    let (_, head, page) = dashboard.get("/", &own);
    assert_contains(&head, &["script-src 'self'", "default-src 'none'", "frame-ancestors 'none'"]);
    assert_contains(&head, &["nosniff", "no-store", "same-origin"]);
    assert!(!page.contains("http:") && !page.contains("https:"), "the page must load nothing from other hosts");
    let wish = json!({ "wish": "rebalance" });
    let kind = "Content-Type: application/json\r\n";
    let origin = format!("Origin: http://{own}\r\n");
    let token = format!("Authorization: Bearer {TOKEN}\r\n");
    for (headers, status) in [
        (format!("{kind}{origin}{token}"), 409),
        (format!("{kind}{origin}"), 401),
        (format!("{kind}{origin}Authorization: Bearer wrong\r\n"), 401),
        (format!("{kind}{token}"), 403),
        (format!("{kind}{token}Origin: http://evil.example\r\n"), 403),
        (format!("{kind}{origin}{token}Sec-Fetch-Site: cross-site\r\n"), 403),
        (format!("Content-Type: text/plain\r\n{origin}{token}"), 403),
    ] {
        let (got, answer) = dashboard.post("/api/plan", &wish, &headers);
        assert_eq!((got, answer["error"].is_string()), (status, true), "{headers}: {answer}");
    }
    for path in ["/api/keys", "/api/value", "/api/command", "/api/slowlog", "/api/locks"] {
        assert_eq!(dashboard.post(path, &json!({}), &format!("{kind}{origin}")).0, 401, "{path}");
        assert_eq!(dashboard.post(path, &json!({}), &format!("{kind}{token}")).0, 403, "{path}");
    }
    assert_eq!(dashboard.order("/api/perform", &json!({ "plan": 1 })).0, 409);
    assert_eq!(dashboard.order("/api/plan", &json!({ "wish": "x".repeat(10_000) })).0, 409);
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    for path in ["/api/plan", "/api/keys", "/api/command", "/api/slowlog"] {
        assert_eq!(dashboard.order(path, &wish).0, 403, "{path}");
    }
}

/// Fake nodes, of which the first ones are dead. Real ones would need the whole machine.
struct Played {
    ports: Vec<u16>,
    shard_size: usize,
    dead_count: AtomicUsize,
}

impl Played {
    /// `fields` returns the INFO of a node besides its role, with a space between the fields.
    fn start(shards: usize, shard_size: usize, fields: fn(&Played, usize) -> String) -> Arc<Played> {
        let listeners = Vec::from_iter((0..shards * shard_size).map(|_| fake::listen()));
        let ports = listeners.iter().map(|(_, address)| address.port()).collect();
        let played = Arc::new(Played { ports, shard_size, dead_count: AtomicUsize::new(0) });
        for (own, (listener, _)) in listeners.into_iter().enumerate() {
            let played = Arc::clone(&played);
            fake::serve(listener, move |words, caller| match (words[0].as_str(), words.get(1).map(String::as_str)) {
                _ if played.is_dead(own) => caller.close(),
                ("INFO", _) => caller.send_bulk(&played.info(own, &fields(&played, own))),
                (_, Some("NODES")) => caller.send_bulk(&played.view(own)),
                _ if played.is_dead(1) => caller.send_bulk("cluster_state:fail"),
                _ => caller.send_bulk("cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_current_epoch:7"),
            });
        }
        played
    }

    fn is_dead(&self, host: usize) -> bool {
        host < self.dead_count.load(Ordering::Relaxed)
    }

    /// The second host replaces the first, and has no successor.
    fn primary_of(&self, host: usize) -> usize {
        if host < self.shard_size && self.is_dead(0) { 1 } else { host - host % self.shard_size }
    }

    fn info(&self, own: usize, fields: &str) -> String {
        let primary = self.primary_of(own);
        let link = if self.is_dead(primary) { "down" } else { "up" };
        let replica =
            format!("slave master_host:127.0.0.1 master_port:{} master_link_status:{link}", self.ports[primary]);
        let role = if own == primary { "master" } else { &replica };
        format!("redis_mode:cluster run_id:{own} role:{role} {fields}").replace(' ', "\r\n")
    }

    /// The reply of a node to CLUSTER NODES.
    fn view(&self, own: usize) -> String {
        let shares = shares(self.ports.len() / self.shard_size);
        let line = |(host, port): (usize, &u16)| {
            let myself = if host == own { "myself," } else { "" };
            let fail = if self.is_dead(host) { ",fail" } else { "" };
            let slots = shares[host / self.shard_size].replace(' ', "-");
            let part = match self.primary_of(host) {
                primary if host < primary => format!("master{fail} - 0 0 0 connected"),
                primary if host > primary => format!("slave{fail} {primary:040} 0 0 {} connected", primary + 1),
                _ => format!("master{fail} - 0 0 {} connected {slots}", host + 1),
            };
            format!("{host:040} 127.0.0.1:{port}@1 {myself}{part}\n")
        };
        self.ports.iter().enumerate().map(line).collect()
    }
}

/// The INFO of a busy Redis in a shard of two nodes.
fn info_of_redis(cluster: &Played, own: usize) -> String {
    let mut fields = format!("redis_version:7.0.15 instantaneous_ops_per_sec:{}", 1000 + own);
    if own == cluster.primary_of(own) {
        let replica = format!("port={},state=online,offset={},lag=0", cluster.ports[own + 1], 1_000_000 - own);
        fields += &format!(" master_repl_offset:1000000 slave0:ip=127.0.0.1,{replica}");
    }
    fields
}

#[test]
fn two_hundred_nodes_are_drawn_fast_enough() {
    let Some(browser) = Browser::start_animated(1440, 1100) else { return };
    let cluster = Played::start(100, 2, info_of_redis);
    let _dashboard = browser.watch(localhost(cluster.ports[0]), &[]);
    browser.await_count("#copies .host", 200);
    browser.await_count("#table tbody tr", 200);
    browser.await_that("return document.querySelector('#verdict').textContent === 'healthy'");
    // CI runs no other test meanwhile. Other processes may still slow the page down, so one good measurement is enough.
    let rate = "return new Promise(done => { let frames = 0; const start = performance.now();
        const step = () => { frames += 1; const spent = performance.now() - start;
            spent < 2000 ? requestAnimationFrame(step) : done(Math.round(1000 * frames / spent)) };
        requestAnimationFrame(step) })";
    let best = await_result("the page draws 30 frames per second", || browser.run(rate), |it| it.as_u64() >= Some(30));
    println!("the page draws 200 nodes {best} times per second");
    browser.save_picture("two-hundred.png");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn hostile_names_are_text() {
    let Some(browser) = Browser::start(1200, 900) else { return };
    let (listener, address) = fake::listen();
    const EVIL: &str = "<img/src=x/onerror=window.owned=1>";
    let answer = |words: &[String]| match words[0].as_str() {
        "INFO" => format!(
            "redis_version:{EVIL}\r\nredis_mode:cluster\r\nrun_id:1\r\nrole:master\r\nmaster_replid:{EVIL}\r\n\
             slave0:ip={EVIL},port=1,state={EVIL},offset=1,lag=0\r\n"
        ),
        _ if words[1] == "INFO" => "cluster_state:ok\r\n".to_owned(),
        _ => format!(
            "{EVIL} 127.0.0.1:1@1,{EVIL} myself,master,{EVIL} - 0 0 1 connected 0-16383 [5->-{EVIL}]\n\
             {EVIL}2 {EVIL}:1@1 slave,{EVIL} {EVIL} 0 0 1 connected\n"
        ),
    };
    fake::serve(listener, move |words, caller| caller.send_bulk(&answer(words)));
    let _dashboard = browser.watch(address, &[]);
    browser.await_that("return document.querySelectorAll('#table tbody tr').length >= 2");
    browser.await_that("return document.body.textContent.includes('<img/src=x')");
    for row in 0..2 {
        browser.run(&format!("document.querySelectorAll('#table tbody tr')[{row}].click()"));
        browser.await_that("return !document.querySelector('#drawer').hidden");
    }
    assert_eq!(browser.run("return document.querySelectorAll('img').length + (window.owned ? 1 : 0)"), 0);
    browser.save_picture("hostile.png");
}

#[test]
fn what_can_t_be_watched_is_said_and_tried_again() {
    let port = free_port();
    let dashboard = Dashboard::watch(&[localhost(port)], &[]);
    dashboard.await_problem("connection refused");
    assert_eq!(dashboard.state().unwrap()["verdict"], "unreachable");
    let listener = TcpListener::bind(localhost(port)).unwrap();
    fake::serve(listener, |_, caller| caller.send("HTTP/1.1 400 Bad Request\r\n\r\n"));
    dashboard.await_problem("it speaks HTTP");
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.order("CONFIG SET requirepass secret");
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    dashboard.await_problem("access denied: NOAUTH");
    client.order("AUTH secret; CONFIG SET requirepass ");
    dashboard.await_healthy(1);
}

/// The slots of three primaries, of which the second must give 60 to the first.
const UNEVEN: [&str; 3] = ["0 5400", "5401 10922", "10923 16383"];

/// Whether the state shows no problem, except that primaries have no replica.
fn is_complete(state: &Value) -> bool {
    let is_expected = |problem: &Value| problem["text"] == "has no replica that could take over";
    state["problems"].as_array().is_some_and(|problems| problems.iter().all(is_expected))
}

/// Rebalances a cluster with the slots [`UNEVEN`] on the dashboard.
fn rebalance(nodes: &[SocketAddr], options: &[&str], how: &str) {
    let dashboard = Dashboard::watch(&nodes[..1], &[&["--actions"], options].concat());
    dashboard.await_state("the deployment is healthy, and every node has a rate", |state| {
        let seen = state["nodes"].as_array().unwrap();
        is_complete(state) && seen.len() == nodes.len() && seen.iter().all(|node| node["recent"].is_object())
    });
    let action = json!({ "action": "rebalance" });
    let is_known = |(_, plan): &(u16, Value)| {
        !plan["error"].as_str().is_some_and(|error| error.ends_with("slots have no owner that answers"))
    };
    let plan = || dashboard.order("/api/plan", &action);
    let (status, first) = await_result("every node has reported its slots", plan, is_known);
    let expected = format!("Moving 60 slots from {} to {} {how}", nodes[1], nodes[0]);
    assert_eq!((status, &first["steps"]), (200, &json!([expected])), "{first}");
    let begun = dashboard.state().unwrap()["now"].as_i64().unwrap();
    dashboard.carry_out(&action);
    let is_even = |(_, plan): &(u16, Value)| plan["error"] == "every primary has its share already";
    await_result("all nodes know the new owner, and no move is left", plan, is_even);
    expect_no_load_since(&dashboard, begun);
}

/// Checks that no node reports commands of clients since this time. Moving slots takes commands, too, but they are no load.
fn expect_no_load_since(dashboard: &Dashboard, begun: i64) {
    let samples = || dashboard.state().unwrap()["samples"].as_u64().unwrap();
    let last = samples();
    await_that("the rates include the end of the move", || samples() >= last + 2);
    let history = dashboard.json("/api/history").unwrap();
    let times: Vec<i64> = history["times"].as_array().unwrap().iter().filter_map(Value::as_i64).collect();
    for (node, series) in history["nodes"].as_object().unwrap() {
        let rates = times.iter().zip(series["ops"].as_array().unwrap()).filter(|(at, _)| **at > begun);
        let busy: Vec<_> = rates.filter(|(_, rate)| **rate != 0).collect();
        assert!(busy.is_empty(), "{node}: {busy:?}");
    }
}

fn rebalance_servers(make: Make, how: &str) -> Option<Hosts> {
    let nodes = Hosts::of_make(make, &UNEVEN)?;
    // The slots that move are at either end of the second range.
    let moves = |key: &String| matches!(slot(key.as_bytes()), 5401..=5460 | 10863..=10922);
    let keys = (0..60_000).map(|number| format!("key:{number}")).filter(moves);
    nodes[1].connect().fill(100, keys.map(|key| format!("SET {key} v")));
    rebalance(&nodes.iter().map(Server::address).collect::<Vec<_>>(), &[], how);
    assert_ne!(nodes[0].key_count(), 0, "no key has moved");
    Some(nodes)
}

#[test]
fn slots_move_as_a_whole_between_our_nodes_and_another_node_joins() {
    let Some(nodes) = rebalance_servers(Make::Ours, "as a whole") else { return };
    assert_eq!(nodes[1].migrations().len(), 1);
    status::add_a_node(&nodes);
}

#[test]
fn slots_move_in_a_cluster_that_is_watched_over_tls() {
    let authority = Authority::with_both();
    let nodes = crate::tls::deployments::form(&authority, &[Make::Ours; 3], &UNEVEN);
    let addresses = Vec::from_iter(nodes.iter().map(|(_, tls)| localhost(*tls)));
    rebalance(&addresses, &Vec::from_iter(authority.flags().split(' ')), "as a whole");
}
