//! Lets `promtool test rules` evaluate `deploy/prometheus/alerts.yml` on metrics that a test has read.

use std::process::Command;

use serde_json::{Value, json};

use crate::{Ran, repository};

/// How long the metrics keep their values, in minutes. No rule waits longer before it fires.
const MINUTES: usize = 15;

/// Checks that exactly the alerts in `names` fire, and with `wakes` that one of them is critical. `scrapes` has the address of each
/// target, with its page of metrics if it has answered.
///
/// # Errors
/// promtool's report, if other alerts fire.
///
/// # Panics
/// If promtool is not installed.
pub fn check(scrapes: &[(String, Option<String>)], names: &[&str], wakes: bool) -> Result<(), String> {
    let mut input = Vec::new();
    for (instance, page) in scrapes {
        let up = format!("up {}", u8::from(page.is_some()));
        let lines = page.iter().flat_map(|page| page.lines()).filter(|line| !line.starts_with('#'));
        input.extend(lines.chain([up.as_str()]).filter_map(|line| with_target(line, instance)));
    }
    check_series(&input, names, wakes)
}

/// Like [`check`], for series that have all their labels. Each line is a series and its constant value.
///
/// # Errors
/// promtool's report, if other alerts fire.
///
/// # Panics
/// If promtool is not installed.
pub fn check_series(lines: &[String], names: &[&str], wakes: bool) -> Result<(), String> {
    let constant =
        |(series, value): (&str, &str)| json!({ "series": series, "values": vec![value; MINUTES + 1].join(" ") });
    let input: Vec<Value> = lines.iter().filter_map(|line| line.rsplit_once(' ')).map(constant).collect();
    let expect = |expression: &str, labels: Vec<String>| {
        let samples: Vec<Value> = labels.iter().map(|labels| json!({ "labels": labels, "value": 1 })).collect();
        json!({ "expr": expression, "eval_time": format!("{MINUTES}m"), "exp_samples": samples })
    };
    let firing = names.iter().map(|name| format!("{{alertname={name:?}}}")).collect();
    let mut expected = vec![expect(r#"group by (alertname) (ALERTS{alertstate="firing"})"#, firing)];
    if wakes {
        expected.push(expect(r#"group(ALERTS{severity="critical"})"#, vec!["{}".to_owned()]));
    }
    let test = json!({
        "rule_files": [repository("deploy/prometheus/alerts.yml")],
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
