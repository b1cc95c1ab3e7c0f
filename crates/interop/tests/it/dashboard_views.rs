//! Tests the views of the dashboard besides the overview: metrics, slow log, clients, locks, keys and the command line.
//!
//! The screenshots are saved in `target/dashboard`.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::browser::Browser;
use quorate_interop::cluster::{EVEN, slot};
use quorate_interop::dashboard::{Dashboard, TOKEN, barriers, picture};
use quorate_interop::{Make, Nodes, Server, Talk, assert_in_time, await_that, binary, cluster};
use quorate_stdx::Rng;
use serde_json::{Value, json};

const EVIL: &str = "<img src=x onerror=window.owned=1>";

fn call(client: &mut Client, words: &[&str]) -> Reply {
    let reply = client.call(words).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
    reply
}

fn expect_no_barriers(browser: &Browser) {
    if let Some(found) = barriers(browser) {
        assert!(found.is_empty(), "{found:#?}");
    }
}

fn open_view(browser: &Browser, dashboard: &Dashboard, view: &str) {
    browser.open(&format!("{}#{view}", dashboard.url()));
    browser.await_that("return document.querySelector('#verdict').textContent !== 'waiting'");
    browser.await_that(&format!("return !document.querySelector('#view-{view}').hidden"));
}

fn enter_token(browser: &Browser) {
    browser.await_that("return document.querySelector('#token')");
    browser.run(&format!(
        "const field = document.querySelector('#token'); field.value = '{TOKEN}'; field.form.requestSubmit()"
    ));
}

#[test]
fn nodes_tell_keys_only_to_clients_with_the_token() {
    let servers: Vec<Server> = (0..3).map(|_| Server::start(&[])).collect();
    let addresses: Vec<_> = servers.iter().map(Server::address).collect();
    let mut client = servers[0].connect();
    call(&mut client, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    call(&mut client, &["SET", "user:17", "a secret"]);
    call(&mut client, &["CONFIG", "SET", "slowlog-log-slower-than", "-1"]);
    let nodes = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut lock = Command::new(binary());
    lock.args(["lock", "invoice:9", "--", "sleep", "300"]).env("QUORATE_LOCK_NODES", nodes);
    let mut holder = lock.stdin(Stdio::null()).spawn().unwrap();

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
    assert!(open.to_string().contains("SET user:17 a secret"), "{open}");
    let clients = dashboard.json(&format!("/api/clients?node={}", addresses[0])).unwrap();
    assert!(clients["count"].as_u64() > Some(0) && clients["clients"][0]["address"].is_string(), "{clients}");

    if let Some(browser) = Browser::start(1280, 900) {
        for (view, text) in [("slowlog", "SET (2 arguments)"), ("clients", "127.0.0.1:"), ("locks", "3 of 3 servers")] {
            open_view(&browser, &dashboard, view);
            let list = format!("document.querySelector('#{view}-list').textContent");
            browser.await_that(&format!("return {list}.includes('{text}')"));
            browser.save_screenshot(&picture(&format!("{view}.png")));
            expect_no_barriers(&browser);
        }
        browser.run("document.querySelector('#locks-list .link-button').click()");
        enter_token(&browser);
        browser.await_that("return document.querySelector('#locks-list').textContent.includes('invoice:9')");
        assert_eq!(browser.console_errors(), Vec::<String>::new());
    }
    // After SIGTERM, it ends its command and releases the lock.
    assert!(Command::new("kill").arg(holder.id().to_string()).status().unwrap().success());
    holder.wait().unwrap();
    await_that("no server reports the lock any more", || locks().is_empty());
}

#[test]
fn the_slow_log_finds_hot_keys_for_a_user_with_the_token() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    assert_eq!(dashboard.get("/api/hotkeys", "localhost").0, 404);
    open_view(&browser, &dashboard, "slowlog");
    browser.run("document.querySelector('#hotkeys-measure').click()");
    enter_token(&browser);
    let mut client = server.connect();
    await_that("the page shows the key", || {
        call(&mut client, &["INCR", "visits"]);
        browser.run("return document.querySelector('#hotkeys-list').textContent.includes('visits')") == true
    });
    expect_no_barriers(&browser);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn with_a_plain_port_the_views_show_the_whole_cluster_and_its_spanning_keys() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let nodes = Nodes::cluster(3, 0, &[]);
    let dashboard = Dashboard::watch(&[nodes.node(0).address()], &["--actions"]);
    let mut client = nodes.connect(1);
    await_that("the dashboard counts the slot, and hides the key", || {
        assert_eq!(client.ask("MSET first{a} 1 second{b} 2 third{c} 3"), "OK");
        let Some(answer) = dashboard.json("/api/gateways") else { return false };
        assert!(!answer.to_string().contains("first"), "{answer}");
        answer["keys"].as_array().is_some_and(|keys| keys.iter().any(|key| key["slot"] == slot(b"a")))
    });
    let text = |id: &str| format!("document.querySelector('#{id}').textContent");

    open_view(&browser, &dashboard, "keys");
    enter_token(&browser);
    browser
        .await_that(&format!("return ['first', 'second', 'third'].every((key) => {}.includes(key))", text("key-list")));
    browser.run("location.hash = 'command'");
    browser.await_that("return document.querySelector('#command-node').options.length");
    browser.run(
        "const line = document.querySelector('#command-text'); \
         line.value = 'EXISTS first{a} second{b}'; line.form.requestSubmit()",
    );
    browser.await_that(&format!("return {}.includes('(integer) 2')", text("replies")));
    await_that("the page shows the key", || {
        client.ask("MGET first{a} second{b}");
        browser.run("location.hash = 'clients'; document.querySelector('#clients-again').click()");
        browser.run(&format!("return {}.includes('first{{a}}')", text("gateways-list"))) == true
    });
    browser.save_screenshot(&picture("gateways.png"));
    expect_no_barriers(&browser);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn a_request_leads_the_dashboard_to_no_foreign_address() {
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    foreign.set_nonblocking(true).unwrap();
    let node = foreign.local_addr().unwrap().to_string();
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

#[test]
fn keys_are_browsed_in_pages_and_values_in_pieces() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let server = Server::start(&[]);
    let mut client = server.connect();
    for number in 0..300 {
        call(&mut client, &["SET", &format!("filler:{number}"), "x"]);
        call(&mut client, &["RPUSH", "queue", &format!("job {number}")]);
    }
    call(&mut client, &["SET", "long", &"é".repeat(10_000)]);
    call(&mut client, &["HSET", EVIL, EVIL, EVIL]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    open_view(&browser, &dashboard, "keys");
    enter_token(&browser);
    browser.await_that("return document.querySelectorAll('#key-list li').length >= 50");
    // More keys follow.
    browser.await_that("return !document.querySelector('#keys-more').hidden");
    click_until(&browser, "#keys-more", "document.querySelectorAll('#key-list li').length === 303");

    let choose = |pattern: &str| {
        browser.run(&format!(
            "const field = document.querySelector('#keys-pattern'); field.value = '{pattern}'; field.form.requestSubmit()"
        ));
        browser.await_that("return document.querySelectorAll('#key-list li').length === 1");
        browser.run("document.querySelector('#key-list button').click()");
    };
    choose("queue");
    browser.await_that("return document.querySelectorAll('#value tbody tr').length === 100");
    browser.save_screenshot(&picture("keys.png"));
    expect_no_barriers(&browser);
    click_until(&browser, "#value > button", "document.querySelectorAll('#value tbody tr').length === 300");
    choose("long");
    browser.await_that("return document.querySelector('#value pre')?.textContent.length === 2048");
    click_until(&browser, "#value > button", "document.querySelector('#value pre').textContent === 'é'.repeat(10000)");
    // Names and values of users stay text.
    choose("*onerror*");
    browser.await_that("return document.querySelector('#value td')?.textContent.startsWith('<img')");
    assert_eq!(browser.run("return document.querySelectorAll('img').length + (window.owned ? 1 : 0)"), 0);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

#[test]
fn the_command_line_refuses_commands_that_wait_and_asks_before_dangerous_ones() {
    let Some(browser) = Browser::start(1280, 900) else { return };
    let server = Server::start(&[]);
    let mut client = server.connect();
    call(&mut client, &["SET", "user:17", "Ada"]);
    let dashboard = Dashboard::watch(&[server.address()], &["--actions"]);
    open_view(&browser, &dashboard, "command");
    let run = |line: &str| {
        browser.await_that("return !document.querySelector('#command-form button').disabled");
        let line = json!(line);
        browser.run(&format!(
            "const field = document.querySelector('#command-text'); field.value = {line}; field.form.requestSubmit()"
        ));
    };
    let expect = |said: &str| {
        let said = json!(said);
        browser.await_that(&format!(
            "return document.querySelector('#replies li:last-child pre')?.textContent.includes({said})"
        ));
    };
    run("get user:17");
    enter_token(&browser);
    expect("\"Ada\"");
    run("BLPOP jobs 0");
    expect("This command waits");
    run("SUBSCRIBE news");
    expect("stream of messages");
    run("EVAL \"return string.rep('x', 200000)\" 0");
    expect("The rest of the reply is left out");
    run("INFO server");
    expect("# Server\n");
    browser.save_screenshot(&picture("command-line.png"));
    expect_no_barriers(&browser);

    run("FLUSHALL");
    browser.await_that("return document.querySelector('#run')");
    browser.save_screenshot(&picture("confirmation.png"));
    browser.run("document.querySelector('#dialog').close()");
    browser.await_that("return !document.querySelector('#command-form button').disabled");
    assert_eq!(call(&mut client, &["DBSIZE"]), Reply::Int(1));
    run("FLUSHALL");
    browser.await_that("return document.querySelector('#run')");
    browser.run("document.querySelector('#run').click()");
    expect("OK");
    assert_eq!(call(&mut client, &["DBSIZE"]), Reply::Int(0));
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

#[test]
fn an_hour_of_latency_is_drawn() {
    let server = Server::start(&[]);
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    let mut client = server.connect();
    let figures = || dashboard.json("/api/figures?range=1h").unwrap();
    await_that("the figures include the latency of these commands", || {
        call(&mut client, &["GET", "k"]);
        figures()["p99"].as_array().unwrap().last().is_some_and(Value::is_number)
    });
    assert_eq!((&figures()["period"], &figures()["samples"]), (&json!(10_000), &json!(360)));
    assert_eq!(dashboard.get("/api/figures?range=1y", "localhost").0, 409);

    let Some(browser) = Browser::start(1440, 900) else { return };
    open_view(&browser, &dashboard, "metrics");
    browser.await_that("return document.querySelector('#note-latency').textContent.includes('p99')");
    // A dashboard that has just begun opens its shortest range.
    assert_eq!(browser.run("return document.querySelector('#ranges :checked').value"), "5m");
    browser.run(BUSY_HOUR);
    browser.await_that("return /^\\d\\d:\\d\\d$/.test(document.querySelector('#draw-latency .start').textContent)");
    browser.run("document.querySelector('#ranges [value=\"1h\"]').click()");
    browser
        .await_that("return /^\\d\\d:\\d\\d:\\d\\d$/.test(document.querySelector('#draw-latency .start').textContent)");
    browser
        .await_that("return document.querySelector('#draw-latency .line').getAttribute('d').split('L').length === 360");
    browser.save_screenshot(&picture("hour-of-latency.png"));
    expect_no_barriers(&browser);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

/// Tells the threads that work for a test to end, also if the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads and writes keys in these slots until the end.
fn work(mut client: Client, slots: &RangeInclusive<u16>, is_over: &AtomicBool) {
    let is_ours = |key: &String| slots.contains(&slot(key.as_bytes()));
    let keys: Vec<String> = (0..3000).map(|number| format!("user:{number}")).filter(is_ours).collect();
    let mut rng = Rng::new(u64::from(*slots.start()));
    let think = Duration::from_millis(5);
    while !is_over.load(Ordering::Relaxed) {
        let key = &keys[rng.below(keys.len() as u64) as usize];
        match rng.below(10) {
            0 => call(&mut client, &["SET", key, "a value of some length"]),
            _ => call(&mut client, &["GET", key]),
        };
        // Clients think between two commands, and the other processes need the processor.
        std::thread::park_timeout(think);
    }
}

/// Whether each label of the graphs has at least 10 pixels, and covers no other.
const READABLE: &str = "
    const labels = [...document.querySelectorAll('.graph text')];
    const size = (text) => text.getScreenCTM().a * parseFloat(getComputedStyle(text).fontSize);
    const boxes = [...document.querySelectorAll('.graph .node text')].map((text) => text.getBoundingClientRect());
    const apart = (a, b) => a.right <= b.left || b.right <= a.left || a.bottom <= b.top || b.bottom <= a.top;
    return boxes.length > 0 && labels.every((text) => size(text) >= 10)
        && boxes.every((a, index) => boxes.slice(index + 1).every((b) => apart(a, b)))";

#[test]
fn a_cluster_at_work_is_readable_on_a_desktop_and_a_phone() {
    let Some(browser) = Browser::start(1440, 1000) else { return };
    let Some(nodes) = cluster::form(Make::Ours, EVEN) else { return };
    let dashboard = Dashboard::watch(&[nodes[0].address()], &["--actions"]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end = End(&is_over);
        for (primary, slots) in nodes.iter().zip([0..=5460, 5461..=10922, 10923..=16383]) {
            let (client, is_over) = (primary.connect(), &is_over);
            scope.spawn(move || work(client, &slots, is_over));
        }
        browser.open(&dashboard.url());
        let (samples, deadline) = (5, Instant::now() + Duration::from_secs(400));
        let known = || {
            let figures = dashboard.json("/api/figures?range=5m").unwrap();
            figures["p99"].as_array().unwrap().iter().filter(|latency| latency.is_number()).count()
        };
        while known() < samples {
            assert_in_time!(Instant::now() < deadline, "the figures have no latency");
            std::thread::park_timeout(Duration::from_millis(100));
        }
        browser.await_that("return document.querySelector('#verdict').textContent === 'healthy'");
        browser.await_that("return document.querySelector('#latency-now').textContent.includes('p99')");
        browser.await_that(READABLE);
        let theme = |name: &str| browser.run(&format!("document.documentElement.dataset.theme = '{name}'"));
        for name in ["dark", "light"] {
            theme(name);
            browser.save_screenshot(&picture(&format!("desktop-{name}.png")));
            expect_no_barriers(&browser);
        }
        browser.emulate_phone();
        browser.await_that("return document.documentElement.scrollWidth <= innerWidth");
        browser.await_that(READABLE);
        for name in ["dark", "light"] {
            theme(name);
            browser.save_screenshot(&picture(&format!("phone-{name}.png")));
            expect_no_barriers(&browser);
        }
    });
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}
