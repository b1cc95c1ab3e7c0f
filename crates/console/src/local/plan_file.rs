//! The options with which a local deployment was started, in its folder. `quorate up add` starts further servers with them.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::ValueEnum as _;
use serde_json::{Value, json};

use super::deployment::{Plan, Strategy};

const FILE: &str = "plan.json";

/// Stores the plan, and the `cluster-secret` of all nodes.
pub(super) fn write(folder: &Path, plan: &Plan, secret: &str) -> Result<()> {
    let stored = json!({
        "strategy": plan.strategy.to_possible_value().as_ref().map(|value| value.get_name()),
        "nodes": plan.nodes,
        "port": plan.port,
        "program": plan.program,
        "directives": plan.directives,
        "silence": plan.silence,
        "self_forming": plan.is_self_forming,
        "secret": secret,
    });
    let path = folder.join(FILE);
    fs::write(&path, format!("{stored:#}\n")).with_context(|| format!("can't write {}", path.display()))
}

/// Returns the plan and the secret.
pub(super) fn read(folder: &Path) -> Result<(Plan, String)> {
    let path = folder.join(FILE);
    let remedy = "only a deployment that this release has started can add and remove servers";
    let text =
        quorate_stdx::file::read_text(&path).with_context(|| format!("can't read {}; {remedy}", path.display()))?;
    let stored = serde_json::from_slice(&text).ok();
    stored.as_ref().and_then(parse).with_context(|| format!("can't parse {}", path.display()))
}

fn parse(stored: &Value) -> Option<(Plan, String)> {
    let words = |name: &str| stored[name].as_array()?.iter().map(|word| word.as_str().map(str::to_owned)).collect();
    let plan = Plan {
        strategy: Strategy::from_str(stored["strategy"].as_str()?, false).ok()?,
        nodes: stored["nodes"].as_u64()?.try_into().ok()?,
        port: stored["port"].as_u64()?.try_into().ok()?,
        dashboard: None,
        program: words("program"),
        directives: words("directives")?,
        silence: stored["silence"].as_u64().and_then(|ms| ms.try_into().ok()),
        is_self_forming: stored["self_forming"].as_bool()?,
    };
    Some((plan, stored["secret"].as_str()?.to_owned()))
}
