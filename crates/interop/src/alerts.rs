//! Lets `promtool test rules` evaluate `deploy/prometheus/alerts.yml` on metrics that a test has read. Each check panics if promtool
//! is not installed.

use std::process::Command;

use serde_json::{Value, json};

use crate::{Ran, repository};

const RULES: &str = "deploy/prometheus/alerts.yml";
/// How long the metrics keep their values, in minutes. No rule waits longer before it fires.
const MINUTES: usize = 15;
/// A page is due within a minute. A scrape, its time limit and the evaluations take up to half of that.
const PAGE_WITHIN: &str = "30s";
const CRITICAL: &str = r#"group(ALERTS{alertstate="firing", severity="critical"})"#;

/// The address of a target, with its page of metrics if it has answered.
pub type Scrape = (String, Option<String>);

/// Checks that exactly the alerts in `names` fire, and with `wakes` that a critical one does so in time.
///
/// # Errors
/// promtool's report, if other alerts fire.
pub fn check(scrapes: &[Scrape], names: &[&str], wakes: bool) -> Result<(), String> {
    check_series(&series(scrapes), names, wakes)
}

/// Like [`check`], for series that have all their labels. Each line is a series and its constant value.
///
/// # Errors
/// promtool's report, if other alerts fire.
pub fn check_series(lines: &[String], names: &[&str], wakes: bool) -> Result<(), String> {
    let firing = Vec::from_iter(names.iter().map(|name| format!("{{alertname={name:?}}}")));
    let mut expected = vec![at_end(r#"group by (alertname) (ALERTS{alertstate="firing"})"#, &firing)];
    if wakes {
        expected.push(page_in_time());
    }
    evaluate(lines, &expected)
}

/// Checks that a critical alert fires in time.
///
/// # Errors
/// promtool's report, if none does.
pub fn check_page(scrapes: &[Scrape]) -> Result<(), String> {
    evaluate(&series(scrapes), &[page_in_time()])
}

fn page_in_time() -> Value {
    json!({ "expr": CRITICAL, "eval_time": PAGE_WITHIN, "exp_samples": [{ "labels": "{}", "value": 1 }] })
}

fn at_end(expression: &str, labels: &[String]) -> Value {
    let samples = Vec::from_iter(labels.iter().map(|labels| json!({ "labels": labels, "value": 1 })));
    json!({ "expr": expression, "eval_time": format!("{MINUTES}m"), "exp_samples": samples })
}

/// The samples of the metrics that the rules name. The others would only cost time.
fn series(scrapes: &[Scrape]) -> Vec<String> {
    let rules = std::fs::read_to_string(repository(RULES)).expect("the rules are there");
    let is_used =
        |line: &&str| !line.starts_with('#') && line.split(['{', ' ']).next().is_some_and(|it| rules.contains(it));
    let mut input = Vec::new();
    for (instance, page) in scrapes {
        let up = format!("up {}", u8::from(page.is_some()));
        let lines = page.iter().flat_map(|page| page.lines()).filter(is_used);
        input.extend(lines.chain([up.as_str()]).filter_map(|line| with_target(line, instance)));
    }
    input
}

fn evaluate(lines: &[String], expected: &[Value]) -> Result<(), String> {
    let constant =
        |(series, value): (&str, &str)| json!({ "series": series, "values": vec![value; MINUTES + 1].join(" ") });
    let input: Vec<Value> = lines.iter().filter_map(|line| line.rsplit_once(' ')).map(constant).collect();
    let test = json!({
        "rule_files": [repository(RULES)],
        "evaluation_interval": PAGE_WITHIN,
        "tests": [{ "interval": "1m", "input_series": input, "promql_expr_test": expected }],
    });
    // JSON is also YAML.
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    std::fs::write(&file, test.to_string()).expect("the file can be written");
    Ran::of(Command::new("promtool").args(["test", "rules"]).arg(file.path())).result().map(drop)
}

/// A line of a page with the labels that Prometheus adds.
fn with_target(line: &str, instance: &str) -> Option<String> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
    Some(format!("{name}{{job=\"quorate\",instance={instance:?},{labels} {value}"))
}
