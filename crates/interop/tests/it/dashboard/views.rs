//! Tests the views of the dashboard besides the overview: metrics, slow log, clients, locks, keys and the command line.
//!
//! The screenshots are saved in `target/dashboard`.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_interop::browser::Browser;
use quorate_interop::cluster::{EVEN, slot};
use quorate_interop::dashboard::{Dashboard, TOKEN};
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::writers::{Pace, Plan, Writers};
use quorate_interop::{Hosts, Make, Process, Server, Talk, assert_in_time, await_that, cluster, fake, http, quorate};
use serde_json::{Value, json};

const EVIL: &str = "<img src=x onerror=window.owned=1>";

fn open_view(browser: &Browser, dashboard: &Dashboard, view: &str) {
    browser.open(&format!("{}#{view}", dashboard.url()));
    browser.await_that("return document.querySelector('#verdict').textContent !== 'waiting'");
    browser.await_that(&format!("return !document.querySelector('#view-{view}').hidden"));
}

#[test]
fn nodes_tell_keys_only_to_clients_with_the_token() {
    let servers: Vec<Server> = (0..3).map(|_| Server::start(&[])).collect();
    let addresses: Vec<_> = servers.iter().map(Server::address).collect();
    servers[0]
        .order("CONFIG SET slowlog-log-slower-than 0; SET user:17 a-secret; CONFIG SET slowlog-log-slower-than -1");
    let nodes = cluster::addresses(&servers).join(",");
    let mut holder = Process::start(quorate("lock invoice:9 -- sleep 300").env("QUORATE_LOCK_NODES", nodes));

    let dashboard = Dashboard::watch(&addresses, &["--actions"]);
    let locks = || dashboard.json("/api/locks").unwrap()["locks"].as_array().cloned().unwrap_or_default();
    await_that("all servers report the lock", || locks().len() == 3);
    assert!(locks().iter().all(|lock| lock["name"].is_null() && lock["servers"] == 3), "{:?}", locks());
    let (_, open) = dashboard.order("/api/locks", &json!({}));
    let is_held = |lock: &&Value| lock["name"] == "invoice:9" && lock["fence"].is_string();
    assert_eq!(open["locks"].as_array().unwrap().iter().filter(is_held).count(), 3, "{open}");
    let closed = dashboard.json("/api/slowlog").unwrap().to_string();
    assert!(closed.contains("SET (2 arguments)") && !closed.contains("user:17"), "{closed}");
    let (_, open) = dashboard.order("/api/slowlog", &json!({}));
    assert!(open.to_string().contains("SET user:17 a-secret"), "{open}");
    let clients = dashboard.json(&format!("/api/clients?node={}", addresses[0])).unwrap();
    assert!(clients["count"].as_u64() > Some(0) && clients["clients"][0]["address"].is_string(), "{clients}");

    if let Some(browser) = Browser::start(1280, 900) {
        for (view, text) in [("slowlog", "SET (2 arguments)"), ("clients", "127.0.0.1:"), ("locks", "3 of 3 servers")] {
            open_view(&browser, &dashboard, view);
            browser.await_text(&format!("#{view}-list"), text);
            browser.examine(&format!("{view}.png"));
        }
        browser.click("#locks-list .link-button");
        browser.submit("#token", TOKEN);
        browser.await_text("#locks-list", "invoice:9");
        assert_eq!(browser.console_errors(), Vec::<String>::new());
    }
    // After SIGTERM, it ends its command and releases the lock.
    holder.signal("-TERM");
    holder.await_end();
    await_that("no server reports the lock any more", || locks().is_empty());
}

/// The slow log finds hot keys for a user with the token.
fn find_hot_keys(browser: &Browser, dashboard: &Dashboard, server: &Server) {
    assert_eq!(dashboard.get("/api/hotkeys", "localhost").0, 404);
    open_view(browser, dashboard, "slowlog");
    browser.click("#hotkeys-measure");
    browser.submit("#token", TOKEN);
    let mut client = server.connect();
    await_that("the page shows the key", || {
        client.must("INCR visits");
        browser.run("return document.querySelector('#hotkeys-list').textContent.includes('visits')") == true
    });
    browser.require_no_barriers();
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn with_a_plain_port_the_views_show_the_whole_cluster_and_its_spanning_keys() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let nodes = Hosts::cluster(3, 0, &[]);
    let dashboard = Dashboard::watch(&[nodes.node(0).address()], &["--actions"]);
    let mut client = nodes.connect(1);
    await_that("the dashboard counts the slot, and hides the key", || {
        client.order("MSET first{a} 1 second{b} 2 third{c} 3");
        let Some(answer) = dashboard.json("/api/gateways") else { return false };
        assert!(!answer.to_string().contains("first"), "{answer}");
        answer["keys"].as_array().is_some_and(|keys| keys.iter().any(|key| key["slot"] == slot(b"a")))
    });

    open_view(&browser, &dashboard, "keys");
    browser.submit("#token", TOKEN);
    for key in &["first", "second", "third"] {
        browser.await_text("#key-list", key);
    }
    browser.run("location.hash = 'command'");
    browser.await_that("return document.querySelector('#command-node').options.length");
    browser.submit("#command-text", "EXISTS first{a} second{b}");
    browser.await_text("#replies", "(integer) 2");
    await_that("the page shows the key", || {
        client.ask("MGET first{a} second{b}");
        browser.run("location.hash = 'clients'; document.querySelector('#clients-again').click()");
        browser.run("return document.querySelector('#gateways-list').textContent.includes('first{a}')") == true
    });
    browser.examine("gateways.png");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn a_request_leads_the_dashboard_to_no_foreign_address() {
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    let (foreign, node) = fake::listen();
    foreign.set_nonblocking(true).unwrap();
    let answer = dashboard.json(&format!("/api/clients?node={node}")).unwrap();
    assert!(answer["error"].to_string().contains("no node answers"), "{answer}");
    for path in ["/api/slowlog", "/api/keys", "/api/value", "/api/command"] {
        let (status, answer) = dashboard.order(path, &json!({ "node": node, "key": "k", "line": "PING" }));
        assert_eq!((status, answer["error"].to_string().contains("no node answers")), (409, true), "{path}: {answer}");
    }
    assert_eq!(foreign.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

/// Runs a script until it returns true. Each time, it first clicks the button, unless that is hidden or busy.
fn click_until(browser: &Browser, button: &str, holds: &str) {
    browser.await_that(&format!(
        "const button = document.querySelector('{button}'); if (!button.hidden && !button.disabled) button.click(); \
         return button.hidden && {holds}"
    ));
}

/// Keys are browsed in pages and values in pieces.
fn browse_keys(browser: &Browser, dashboard: &Dashboard, server: &Server) {
    let mut client = server.connect();
    client
        .fill(100, (0..300).flat_map(|number| [format!("SET filler:{number} x"), format!("RPUSH queue job-{number}")]));
    client.order(&format!("SET long {}", "é".repeat(10_000)));
    assert_eq!(client.ask_words(&["HSET", EVIL, EVIL, EVIL]), "1");
    open_view(browser, dashboard, "keys");
    browser.submit("#token", TOKEN);
    browser.await_that("return document.querySelectorAll('#key-list li').length >= 50");
    // More keys follow.
    browser.await_that("return !document.querySelector('#keys-more').hidden");
    click_until(browser, "#keys-more", "document.querySelectorAll('#key-list li').length === 303");

    let choose = |pattern: &str| {
        browser.submit("#keys-pattern", pattern);
        browser.await_count("#key-list li", 1);
        browser.click("#key-list button");
    };
    choose("queue");
    browser.await_count("#value tbody tr", 100);
    browser.examine("keys.png");
    click_until(browser, "#value > button", "document.querySelectorAll('#value tbody tr').length === 300");
    choose("long");
    browser.await_that("return document.querySelector('#value pre')?.textContent.length === 2048");
    click_until(browser, "#value > button", "document.querySelector('#value pre').textContent === 'é'.repeat(10000)");
    // Names and values of users stay text.
    choose("*onerror*");
    browser.await_that("return document.querySelector('#value td')?.textContent.startsWith('<img')");
    assert_eq!(browser.run("return document.querySelectorAll('img').length + (window.owned ? 1 : 0)"), 0);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

/// The command line refuses commands that wait and asks before dangerous ones.
fn use_the_command_line(browser: &Browser, dashboard: &Dashboard, server: &Server) {
    server.order("SET user:17 Ada");
    open_view(browser, dashboard, "command");
    let run = |line: &str| {
        browser.await_that("return !document.querySelector('#command-form button').disabled");
        browser.submit("#command-text", line);
    };
    let expect = |said: &str| browser.await_text("#replies li:last-child pre", said);
    run("get user:17");
    browser.submit("#token", TOKEN);
    expect("\"Ada\"");
    run("BLPOP jobs 0");
    expect("This command waits");
    run("SUBSCRIBE news");
    expect("stream of messages");
    run("EVAL \"return string.rep('x', 200000)\" 0");
    expect("The rest of the reply is left out");
    run("INFO server");
    expect("# Server\n");
    browser.examine("command-line.png");

    run("FLUSHALL");
    browser.await_that("return document.querySelector('#run')");
    browser.save_picture("confirmation.png");
    browser.run("document.querySelector('#dialog').close()");
    browser.await_that("return !document.querySelector('#command-form button').disabled");
    assert_eq!(server.key_count(), 1);
    run("FLUSHALL");
    browser.click("#run");
    expect("OK");
    assert_eq!(server.key_count(), 0);
}

/// Makes the page believe that the dashboard has watched busy servers for as long as the range. The server's answer decides which
/// figures there are.
const BUSY_HOUR: &str = "
    const own = window.fetch;
    const sizes = { ops: 18000, p50: 90, p99: 700, hit_rate: 0.7, cores: 0.6, memory: 3e8, lag: 900 };
    window.fetch = async (path, options) => {
        const answer = await own(path, options);
        if (!String(path).startsWith('/api/figures')) return answer;
        const figures = await answer.json();
        for (const name of Object.keys(figures).filter((name) => Array.isArray(figures[name]))) {
            figures[name] = Array.from({ length: figures.samples }, (_, at) => sizes[name]
                * (1 + 0.2 * Math.sin(at / 23) + 0.1 * Math.sin(at * 7)) * (name === 'p99' && at > 250 && at < 258 ? 9 : 1));
        }
        return new Response(JSON.stringify(figures));
    };
    document.querySelector('#ranges [value=\"6h\"]').click();";

fn draw_an_hour_of_latency(browser: &Browser, dashboard: &Dashboard, server: &Server) {
    let mut client = server.connect();
    let figures = || dashboard.json("/api/figures?range=1h").unwrap();
    await_that("the figures include the latency of these commands", || {
        client.must("GET k");
        figures()["p99"].as_array().unwrap().last().is_some_and(Value::is_number)
    });
    assert_eq!((&figures()["period"], &figures()["samples"]), (&json!(10_000), &json!(360)));
    assert_eq!(dashboard.get("/api/figures?range=1y", "localhost").0, 409);

    open_view(browser, dashboard, "metrics");
    browser.await_text("#note-latency", "p99");
    // A dashboard that has just begun opens its shortest range.
    assert_eq!(browser.run("return document.querySelector('#ranges :checked').value"), "5m");
    browser.run(BUSY_HOUR);
    browser.await_that("return /^\\d\\d:\\d\\d$/.test(document.querySelector('#draw-latency .start').textContent)");
    browser.click("#ranges [value=\"1h\"]");
    browser
        .await_that("return /^\\d\\d:\\d\\d:\\d\\d$/.test(document.querySelector('#draw-latency .start').textContent)");
    browser
        .await_that("return document.querySelector('#draw-latency .line').getAttribute('d').split('L').length === 360");
    browser.examine("hour-of-latency.png");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn the_views_of_one_server_show_its_latency_its_keys_and_the_replies_to_commands() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    let read_only = Dashboard::watch(&[server.address()], &[]);
    draw_an_hour_of_latency(&browser, &read_only, &server);
    for visit in [use_the_command_line, browse_keys, find_hot_keys] {
        visit(&browser, &dashboard, &server);
        // The next view must ask for the token again. Refused commands leave errors on the console.
        browser.open("about:blank");
        browser.console_errors();
    }
}

/// Reads and writes all over the deployment at this address, with pauses: the other processes need the processor.
pub(super) fn load(address: SocketAddr) -> Writers {
    let plan = Plan::new(Directory::new(Discovery::Nodes, vec![address]), "user").spread(3000);
    Writers::start([Plan { pace: Pace::Pause(Duration::from_millis(4)), reads_back: true, ..plan }])
}

/// Waits until the dashboard at this port has `wanted` points in its chart of the latency.
pub(super) fn await_points(port: u16, wanted: usize) {
    let points = || {
        let figures = http::json(port, "/api/figures?range=5m")?;
        Some(figures["p99"].as_array()?.iter().filter(|latency| latency.is_number()).count())
    };
    let deadline = Instant::now() + Duration::from_secs(400);
    while points() < Some(wanted) {
        assert_in_time!(Instant::now() < deadline, "the figures have no latency");
        std::thread::park_timeout(Duration::from_millis(100));
    }
}

/// Whether each text of the cards has at least 10 pixels, and stays inside its card.
const READABLE: &str = "
    const cards = [...document.querySelectorAll('#copies .host')];
    const size = (text) => parseFloat(getComputedStyle(text).fontSize);
    return cards.length === 6 && cards.every((card) => card.scrollWidth <= card.clientWidth
        && [...card.querySelectorAll('span, b')].every((text) => size(text) >= 10))";

#[test]
fn a_cluster_at_work_is_readable_on_a_desktop_and_a_phone() {
    let Some(browser) = Browser::start(1440, 1000) else { return };
    let Some(nodes) = Hosts::of_make(Make::Ours, &EVEN) else { return };
    let dashboard = browser.watch(nodes[0].address(), &["--actions"]);
    let mut clients = load(nodes[0].address());
    await_points(dashboard.port(), 5);
    browser.await_that("return document.querySelector('#verdict').textContent === 'healthy'");
    browser.await_text("#latency-now", "p99");
    let check = |device: &str| {
        browser.await_that(READABLE);
        for theme in ["dark", "light"] {
            browser.run(&format!("document.documentElement.dataset.theme = '{theme}'"));
            browser.examine(&format!("{device}-{theme}.png"));
        }
    };
    check("desktop");
    browser.emulate_phone();
    browser.await_that("return document.documentElement.scrollWidth <= innerWidth");
    check("phone");
    clients.require_at(&nodes[0]);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}
