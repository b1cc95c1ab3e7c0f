//! Shows the README's failover in a browser. With `UPDATE_DOCS=1`, it writes the README's picture, after two minutes of load that
//! fill the charts.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use quorate_interop::browser::Browser;
use quorate_interop::local::Local;
use quorate_interop::{free_port, repository};
use quorate_stdx::Rng;
use redis::cluster::ClusterClient;

use crate::dashboard_views::await_points;

/// Reads and writes keys until the sender of `end` is dropped.
fn work(ports: [u16; 3], end: &Receiver<()>) {
    let client = ClusterClient::new(ports.map(|port| ("127.0.0.1", port))).unwrap();
    let mut connection = client.get_connection().unwrap();
    let mut rng = Rng::new(1);
    while end.recv_timeout(Duration::from_micros(500)) == Err(RecvTimeoutError::Timeout) {
        let key = format!("user:{}", rng.below(3000));
        let request = if rng.below(10) == 0 { redis::Cmd::set(key, "a value") } else { redis::Cmd::get(key) };
        // Only a new connection finds the successor of a dead primary.
        if request.exec(&mut connection).is_err() {
            connection = client.get_connection().unwrap_or(connection);
        }
    }
}

#[test]
fn the_dashboard_shows_the_failover_after_the_readme_s_kill() {
    let Some(browser) = Browser::start(1440, 1180) else { return };
    let port = free_port();
    let updates = std::env::var_os("UPDATE_DOCS").is_some();
    let local = Local::up(&format!("cluster --dashboard {port}"));
    browser.open(&format!("http://127.0.0.1:{port}/"));
    browser.await_that("return document.querySelector('#verdict').textContent === 'healthy'");
    let (_working, end) = channel();
    if updates {
        let ports = [0, 1, 2].map(|offset| local.ports.base + offset);
        std::thread::spawn(move || work(ports, &end));
        await_points(port, 100);
    }
    local.must("chaos kill server-1");
    browser.await_that("return document.querySelector('#timeline .explain')");
    browser.await_that("return document.querySelector('#verdict').textContent === 'degraded'");
    if updates {
        await_points(port, 120);
        browser.run("document.documentElement.dataset.theme = 'light'");
        browser.save_screenshot(&repository("docs/dashboard.png"));
    }
}
