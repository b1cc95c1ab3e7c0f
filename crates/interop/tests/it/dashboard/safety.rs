//! Tests that the dashboard answers "am I safe?" for one shard and for six: healthy, degraded and down, on a desktop and on a phone.
//!
//! With `UPDATE_DOCS=1`, the screenshots are saved in `target/dashboard`.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use quorate_interop::browser::Browser;
use quorate_interop::{Hosts, await_result, free_port, is_measurement, localhost, skip_unless};

use super::Played;

const ZONES: [&str; 3] = ["eu-a", "eu-b", "eu-c"];
const SURVIVES: &str = "#survival .word";
const KEYS: (&str, &str) = ("#figures", "300");
const LAST_KNOWN: (&str, &str) = ("#figures", "keys, last known");
const REASON: (&str, &str) = ("#problems", "does not answer: connection");

/// Waits at both widths until the page has this verdict, these texts, and both bars for each running host.
fn await_page(browser: &Browser, name: &str, verdict: &str, running_count: usize, texts: &[(&str, &str)]) {
    let texts = serde_json::json!(texts);
    let is_shown = format!(
        "const text = (selector) => document.querySelector(selector)?.innerText ?? '';
        const bars = [...document.querySelectorAll('.host progress')].filter((bar) => bar.clientWidth > 40);
        return text('#verdict') === '{verdict}' && {texts}.every(([selector, part]) => text(selector).includes(part))
            && bars.length === 2 * {running_count}
            && document.querySelector('#survival').getBoundingClientRect().bottom <= innerHeight
            && [...document.querySelectorAll('.host.warning')].every((card) => card.querySelector('.finding').innerText)"
    );
    browser.await_at_both_widths(&is_shown, &format!("safety-{name}-{verdict}"));
}

fn kill_primary(store: &mut Hosts) {
    let (primaries, _) = await_result("one host leads", || store.owners_and_others(), |(owners, _)| owners.len() == 1);
    store.kill_together(&primaries);
}

#[test]
fn one_shard_is_shown_healthy_degraded_and_down() {
    let Some(browser) = Browser::start(1440, 1150) else { return };
    let mut store = Hosts::with_seeds(3, "--profile store --metrics-port 0 --maxmemory 64mb");
    for (host, zone) in ZONES.iter().enumerate() {
        store.start_with(host, &format!("--availability-zone {zone} --plain-port {}", free_port()));
    }
    let _dashboard = browser.watch(store[0].address(), &[]);
    store.await_agreement();
    browser.await_text("#leader", "Sync set of 3");
    store[0].write_keys(0..300);
    await_page(&browser, "one", "healthy", 3, &[(SURVIVES, "Yes"), KEYS, ("#hosts", "eu-c")]);

    kill_primary(&mut store);
    await_page(&browser, "one", "degraded", 2, &[(SURVIVES, "No"), KEYS, REASON]);
    browser.await_that(
        "document.querySelector('.explain')?.click();
        return document.querySelector('.phases')?.textContent.includes('Getting ready for writes')",
    );
    browser.save_picture("safety-one-explain.png");
    browser.run("document.querySelector('#dialog').close()");

    kill_primary(&mut store);
    await_page(&browser, "one", "down", 1, &[(SURVIVES, "No"), KEYS, LAST_KNOWN, REASON]);
    store.kill_all();
    await_page(&browser, "one", "unreachable", 0, &[KEYS, LAST_KNOWN]);
    assert_eq!(browser.console_errors(), [""; 0]);
}

/// The INFO of a host in a store with shards of three hosts.
fn info_of_host(store: &Played, own: usize) -> String {
    let primary = store.primary_of(own);
    let mut fields = format!(
        "quorate_version:1 cluster_vote:always cluster_profile:1 db0:keys=50 \
         availability_zone:{} used_memory:{} maxmemory:{} disk_total_bytes:{} disk_free_bytes:{}",
        ZONES[(own + own / 3) % 3],
        (300 + 20 * primary) << 20,
        1 << 30,
        20_u64 << 30,
        14_u64 << 30
    );
    if own == primary {
        for member in (own / 3 * 3..own / 3 * 3 + 3).filter(|member| !store.is_dead(*member)) {
            fields += &format!(" sync_repl_member{member}:ip=127.0.0.1,port={}", store.ports[member]);
        }
    }
    fields
}

/// Shows six shards. The host at `port` is in the second zone. `strike` first kills a primary, and then leaves its shard without
/// one; it returns the number of hosts that still run.
fn show_six_shards(browser: &Browser, name: &str, seed: SocketAddr, port: u16, mut strike: impl FnMut() -> usize) {
    let _dashboard = browser.watch(seed, &[]);
    await_page(browser, name, "healthy", 18, &[(SURVIVES, "Yes"), ("#leader", "6 of 6"), KEYS]);
    browser.await_count(".cell[aria-label=eu-b] .host", 6);
    browser.await_count(&format!(".cell[aria-label=eu-b] [data-address$=':{port}']"), 1);

    await_page(browser, name, "degraded", strike(), &[("#leader", "6 of 6"), ("#copies", "no copy"), KEYS, REASON]);
    browser.await_that("return document.querySelector('#survival .word').innerText !== 'Yes'");

    let texts = [(SURVIVES, "No"), ("#leader", "5 of 6"), ("#copies", "no primary"), KEYS, LAST_KNOWN, REASON];
    await_page(browser, name, "down", strike(), &texts);
    browser.require_no_barriers();
    assert_eq!(browser.console_errors(), [""; 0]);
}

#[test]
fn six_shards_are_shown_by_zone_healthy_degraded_and_down() {
    let Some(browser) = Browser::start(1440, 1300) else { return };
    let store = Played::start(6, 3, info_of_host);
    let strike = || 17 - store.dead_count.fetch_add(1, Ordering::Relaxed);
    show_six_shards(&browser, "six", localhost(store.ports[17]), store.ports[3], strike);
}

/// Eighteen servers need the machine for themselves.
#[test]
fn six_real_shards_are_shown_in_the_same_way() {
    skip_unless!(is_measurement());
    let Some(browser) = Browser::start(1440, 1300) else { return };
    let mut store = Hosts::with_seeds(3, "--profile store --cluster-shards 6 --metrics-port 0 --maxmemory 64mb");
    for (host, zone) in ZONES.iter().cycle().take(18).enumerate() {
        store.start_with(host, &format!("--availability-zone {zone} --plain-port {}", free_port()));
    }
    store.await_agreement();
    store.write(0..300);

    let (primaries, replicas) = store.owners_and_others();
    let port = store[primaries[0]].port().to_string();
    let followers = Vec::from_iter(replicas.into_iter().filter(|host| store[*host].info("master_port") == port));
    let mut victims = [&primaries[..1], &followers].into_iter();
    show_six_shards(&browser, "six-real", store[17].address(), store[1].port(), || {
        store.kill_together(victims.next().unwrap());
        store.running().count()
    });
}
