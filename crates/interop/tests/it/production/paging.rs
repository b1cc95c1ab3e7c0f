//! Tests that a real Prometheus with the shipped rules pages within a minute for each store that is down, and for no healthy one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_interop::prometheus::{POLL, Prometheus};
use quorate_interop::{Hosts, Talk, assert_in_time, await_that, free_port, peers};

const LIMIT: Duration = Duration::from_secs(60);

struct Outage {
    name: &'static str,
    /// It gets the primary, and then the replicas.
    cause: fn(&mut Hosts, [usize; 3]),
    /// An alert that a living host raises.
    alert: &'static str,
}

const OUTAGES: [Outage; 4] = [
    Outage { name: "full", cause: fill, alert: "RedisTakesNoWrites" },
    Outage { name: "paused", cause: pause, alert: "RedisTakesNoWrites" },
    Outage {
        name: "without-replicas",
        cause: |shop, [_, a, b]| shop.kill_together(&[a, b]),
        alert: "RedisTakesNoWrites",
    },
    Outage { name: "without-primary", cause: |shop, [a, b, _]| shop.kill_together(&[a, b]), alert: "RedisClusterDown" },
];

fn fill(shop: &mut Hosts, [primary, ..]: [usize; 3]) {
    shop.client_at(primary, 6379).order("CONFIG SET maxmemory 1");
}

fn pause(shop: &mut Hosts, [primary, ..]: [usize; 3]) {
    shop.client_at(primary, 6380).order("CLIENT PAUSE 1000000 WRITE");
}

fn hosts(shop: &Hosts) -> Vec<String> {
    Vec::from_iter((1..=3).map(|host| format!("{}.{host}:9121", shop.network)))
}

#[test]
fn prometheus_pages_within_a_minute_for_each_outage_and_for_no_healthy_store() {
    if !peers::has_program("prometheus") {
        return;
    }
    let healthy = Hosts::unencrypted();
    let mut shops: [Hosts; 4] = std::array::from_fn(|_| Hosts::unencrypted());
    let [served, cut_off] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let _proxies = [healthy.proxy(&format!("--metrics {served}")), shops[3].proxy(&format!("--metrics {cut_off}"))];
    let mut jobs = Vec::from_iter(OUTAGES.iter().zip(&shops).map(|(it, shop)| (it.name.to_owned(), hosts(shop))));
    jobs.push(("healthy".to_owned(), [hosts(&healthy), vec![served]].concat()));
    jobs.push(("proxy".to_owned(), vec![cut_off]));
    let prometheus = Prometheus::watch(&jobs);

    let mut awaited = BTreeMap::new();
    for (outage, shop) in OUTAGES.iter().zip(&mut shops) {
        let roles = shop.roles();
        (outage.cause)(shop, roles);
        awaited.insert(outage.name, (outage.alert, Instant::now()));
        await_that("status says down", || shop.tool("status shop").code == Some(2));
    }
    let (_, since) = awaited["without-primary"];
    awaited.insert("proxy", ("QuorateDown", since));
    while !awaited.is_empty() {
        std::thread::park_timeout(POLL);
        let false_pages = prometheus.pages("healthy");
        assert!(false_pages.is_empty(), "{false_pages:?}");
        for (job, (alert, since)) in awaited.clone() {
            let pages = prometheus.pages(job);
            assert_in_time!(since.elapsed() < LIMIT, "{job} lacks {alert}, and has {pages:?}");
            if pages.contains(alert) {
                println!("{job}: {pages:?} after {:.0?}", since.elapsed());
                awaited.remove(job);
            }
        }
    }
    healthy.tool("status shop").must();
}
