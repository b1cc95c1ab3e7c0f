//! Tests `/metrics` of a server, a node of a cluster and a Sentinel, and the names that `deploy/` uses.

use std::collections::HashMap;

use quorate_interop::sentinels::NAME;
use quorate_interop::{Make, Ran, Server, await_that, free_port, http, metrics, peers, repository};
use serde_json::Value;

use crate::compatibility::released::{Deployment, is_shown};

const OPEN: &str = "application/openmetrics-text; version=1.0.0";

/// The page of metrics for a client that accepts these formats. Its type must begin with `format`.
fn fetch(server: &Server, accept: &str, format: &str) -> String {
    let answer = http::send(server.metrics_port(), "GET /metrics", &format!("Accept: {accept}"), "").unwrap();
    assert_eq!(answer.status(), 200, "{answer:?}");
    assert!(answer.headers()["content-type"].to_str().unwrap().starts_with(format), "{answer:?}");
    http::read(answer).unwrap().1
}

fn value(text: &str, series: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn a_server_tells_its_figures_in_both_formats() {
    let server = metrics::server("maxclients 50");
    server.ask("SET a 1; GET a; GET b; LPUSH a x; SET c 1 EX 100");
    assert!(fetch(&server, OPEN, OPEN).ends_with("# EOF\n"));
    let text = fetch(&server, "*/*", "text/plain; version=0.0.4");
    for (series, expected) in [
        ("redis_up", 1.0),
        ("redis_keyspace_hits_total", 1.0),
        ("redis_keyspace_misses_total", 1.0),
        ("redis_commands_total{cmd=\"get\"}", 2.0),
        ("redis_errors_total{err=\"WRONGTYPE\"}", 1.0),
        ("redis_db_keys{db=\"db0\"}", 2.0),
        ("redis_db_keys_expiring{db=\"db0\"}", 1.0),
        ("redis_rdb_last_bgsave_status", 1.0),
        ("redis_max_clients", 50.0),
    ] {
        assert_eq!(value(&text, series), Some(expected), "{series}\n{text}");
    }
    assert_eq!(http::get(server.metrics_port(), "/elsewhere").unwrap().0, 404);
}

#[test]
fn a_sentinel_tells_what_it_watches() {
    let [primary, _replica] = Server::pair(Make::Ours, &[]).unwrap();
    let sentinel = metrics::sentinel(&primary, 2, "");
    let labels = format!("{{master_name={NAME:?},master_address=\"{}\"}}", primary.address());
    await_that("the metrics have the primary and its replica", || {
        let text = sentinel.metrics();
        let is = |name: &str, expected| value(&text, &format!("{name}{labels}")) == Some(expected);
        is("redis_sentinel_master_slaves", 1.0)
            && is("redis_sentinel_master_setting_ckquorum", 2.0)
            && value(&text, "redis_sentinel_masters") == Some(1.0)
    });
}

#[test]
fn a_sentinel_that_lets_only_named_users_in_tells_its_figures() {
    let sentinel = Server::sentinel(Make::Ours, &format!("metrics-port {}", free_port()));
    sentinel.order("ACL SETUSER admin on >secret +@all; ACL SETUSER default off");
    assert!(sentinel.ask("INFO").starts_with("NOAUTH"));
    assert_eq!(value(&sentinel.metrics(), "redis_sentinel_masters"), Some(0.0));
}

/// The released names include all that dashboards for redis_exporter read.
#[test]
fn prometheus_reads_all_released_names_in_both_formats() {
    let all = Deployment::start();
    let mut read = HashMap::new();
    // An error can contain any text.
    all.primary.ask_words(&["EVAL", "return redis.error_reply('\"}\\ 1')", "0"]);
    for (place, process) in all.places() {
        let Some(mut parser) = peers::python("prometheus_client", "metrics_prometheus.py") else { return };
        let names = Ran::of(parser.args([process.metrics(), fetch(process, OPEN, OPEN)])).must();
        read.insert(place, names.lines().map(str::to_owned).collect());
    }
    let released = include_str!("../compatibility/released/metrics.txt");
    let missing = Vec::from_iter(released.lines().filter(|line| !is_shown(line, &read)));
    assert!(missing.is_empty(), "the endpoints lack {missing:?}");
}

fn names(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("redis_") || word.starts_with("quorate_"))
}

#[test]
fn the_dashboard_and_the_alerts_ask_for_names_that_there_are() {
    let deploy = repository("deploy");
    let board: Value = serde_json::from_slice(&std::fs::read(deploy.join("grafana/quorate.json")).unwrap()).unwrap();
    let panels = board["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let mut expressions: Vec<String> = targets.map(|target| target["expr"].as_str().unwrap().to_owned()).collect();
    let Some(manifests) = peers::manifests() else { return };
    let rules = manifests["prometheus/alerts.yml"][0]["groups"][0]["rules"].as_array().unwrap();
    expressions.extend(rules.iter().map(|rule| rule["expr"].as_str().unwrap().to_owned()));
    assert!(expressions.len() > 30, "{expressions:?}");
    // The source contains every name that the endpoint can report.
    let source = repository("crates/server/src/metrics");
    let told = ["../metrics.rs", "table.rs"].map(|file| std::fs::read_to_string(source.join(file)).unwrap()).concat();
    for name in expressions.iter().flat_map(|expression| names(expression)) {
        assert!(told.contains(&format!("\"{name}\"")), "no metric {name}");
    }
}
