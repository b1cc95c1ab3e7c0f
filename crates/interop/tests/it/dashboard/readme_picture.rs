//! Shows the dashboard's first screen for the deployment of the README: healthy, degraded and after a failover, also on a phone. With
//! `UPDATE_DOCS=1`, it writes the README's picture, after some minutes of load that fill the charts.

use quorate_interop::browser::Browser;
use quorate_interop::{Hosts, Process, free_port, localhost, quorate, repository};

use super::views::{await_points, load};

/// Waits for a host with this part, and returns its name.
fn name_of(browser: &Browser, part: &str) -> String {
    let script = format!("return document.querySelector('.host[data-part={part}] .name')?.textContent");
    browser.await_that(&script).as_str().unwrap().to_owned()
}

/// Waits until the answers and all three hosts are visible without scrolling, at both widths.
fn await_screen(browser: &Browser, picture: &str, members: usize) {
    let (verdict, survives) = if members == 3 { ("healthy", "Yes") } else { ("degraded", "No") };
    let is_shown = format!(
        "const text = (selector) => document.querySelector(selector)?.textContent;
        const boxes = [...document.querySelectorAll('.answer, .host')].map((part) => part.getBoundingClientRect());
        return text('#verdict') === '{verdict}' && text('#survival .word') === '{survives}'
            && text('#leader .word') === text('.host[data-part=primary] .name')
            && document.querySelectorAll('.host .member').length === {members}
            && boxes.length === 7 && boxes.every((box) => box.width > 0 && box.bottom <= innerHeight)"
    );
    browser.await_at_both_widths(&is_shown, &format!("shard-{picture}"));
}

#[test]
fn the_first_screen_shows_one_shard_healthy_degraded_and_after_a_failover() {
    let Some(browser) = Browser::start(1440, 928) else { return };
    let port = free_port();
    let plain_port = free_port();
    let local = Hosts::up(&format!("--dashboard {port} --plain-port {plain_port}"));
    browser.open(&format!("http://127.0.0.1:{port}/"));
    await_screen(&browser, "healthy", 3);
    browser.await_count(".host progress", 6);
    browser.await_text("#backup", "None known");

    let replica = name_of(&browser, "replica");
    local.must(&format!("chaos kill {replica}"));
    await_screen(&browser, "degraded", 2);
    assert_eq!(name_of(&browser, "down"), replica);
    local.must(&format!("chaos heal {replica}"));
    await_screen(&browser, "healed", 3);

    let primary = name_of(&browser, "primary");
    local.must(&format!("chaos kill {primary}"));
    browser.await_text("#leader", &format!("Took over from {primary}"));
    await_screen(&browser, "failover", 2);
    browser.await_that("return document.querySelector('#timeline .explain')");
    browser.require_no_barriers();

    if std::env::var_os("UPDATE_DOCS").is_some() {
        local.must(&format!("chaos heal {primary}"));
        await_screen(&browser, "healed", 3);
        let _load = load(localhost(plain_port));
        await_points(port, 120);
        browser.run("document.documentElement.dataset.theme = 'light'; document.body.style.overflow = 'hidden'");
        browser.save_screenshot(&repository("docs/dashboard.png"));
    }
    let backup = format!("backup run 127.0.0.1:{plain_port} backup --dir spool");
    let _backup = Process::start(quorate(&backup).current_dir(local.place()));
    browser.await_text("#backup .word", " s old");
    browser.click(".host[data-part=primary]");
    browser.await_text("#drawer", "Sync set");
    assert_eq!(browser.console_errors(), [""; 0]);
}
