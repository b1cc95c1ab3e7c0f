//! `check` and `info`: the state of a cluster and its problems, in the lines that scripts for redis-cli look for, and as JSON.

use anyhow::Result;
use quorate_cluster::{SLOTS, Slots};
use serde::Serialize;

use crate::Options;
use crate::cluster_view::{ClusterView, Member, Unreachable};

/// The problems of the cluster, as texts for people.
pub(crate) fn problems(cluster: &ClusterView) -> Vec<String> {
    let mut problems = Vec::new();
    if !cluster.agrees() {
        problems.push("Nodes don't agree about configuration!".to_owned());
    }
    for (slot, open) in cluster.open_slots() {
        let side = match (open.migrating, open.importing.is_empty()) {
            (Some(_), false) => "is being moved",
            (Some(_), true) => "is marked as migrating, but no node imports it",
            (None, _) => "is marked as importing, but no node sends it",
        };
        problems.push(format!("Slot {slot} {side}"));
    }
    let uncovered = cluster.uncovered();
    if !uncovered.is_empty() {
        problems.push(format!("Not all {SLOTS} slots are covered by nodes: {}", ranges(&uncovered)));
    }
    for Unreachable { id, label, why, .. } in &cluster.unreachable {
        problems.push(format!("Node {id} at {label} can't be reached: {why}"));
    }
    problems
}

/// Slots as redis-cli shows them.
pub(crate) fn ranges(slots: &Slots) -> String {
    slots.to_words(",")
}

/// `check`: prints the nodes and their problems. True if there are none.
///
/// # Errors
/// A node goes away meanwhile. Problems that are found are no errors.
pub(crate) fn check(cluster: &mut ClusterView, options: &Options) -> Result<bool> {
    let problems = problems(cluster);
    if options.json {
        let nodes = cluster.members.iter_mut().map(NodeReport::of).collect::<Result<_>>()?;
        options.print_json(Report { nodes, problems: &problems })?;
        return Ok(problems.is_empty());
    }
    summary(cluster)?;
    println!(">>> Performing Cluster Check (using node {})", cluster.members[0].label());
    for member in &cluster.members {
        println!("{}", describe(cluster, member));
    }
    if cluster.agrees() {
        println!("[OK] All nodes agree about slots configuration.");
    }
    println!(">>> Check for open slots...");
    println!(">>> Check slots coverage...");
    if cluster.uncovered().is_empty() {
        println!("[OK] All {SLOTS} slots covered.");
    }
    for problem in &problems {
        println!("[ERR] {problem}");
    }
    Ok(problems.is_empty())
}

/// One node, as redis-cli describes it.
fn describe(cluster: &ClusterView, member: &Member) -> String {
    let letter = if member.is_primary() { 'M' } else { 'S' };
    let mut text = format!("{letter}: {} {}\n", member.id(), member.label());
    let slots = &member.reported.slots;
    let role = if member.is_primary() { "master" } else { "slave" };
    let shown = if slots.is_empty() { String::new() } else { format!("[{}]", ranges(slots)) };
    text += &format!("   slots:{shown} ({} slots) {role}", slots.len());
    if let Some(primary) = member.reported.primary {
        text += &format!("\n   replicates {primary}");
    }
    let replicas = cluster.replicas(member.id()).count();
    if replicas > 0 {
        text += &format!("\n   {replicas} additional replica(s)");
    }
    text
}

/// `info`: prints the primaries with their keys and slots.
///
/// # Errors
/// A node is gone.
pub(crate) fn summary(cluster: &mut ClusterView) -> Result<()> {
    let mut total = 0;
    let primaries: Vec<_> = cluster.primaries().map(Member::id).collect();
    for id in &primaries {
        let replicas = cluster.replicas(*id).count();
        let member = cluster.node(*id)?;
        let keys: u64 = member.node.count_keys()?;
        total += keys;
        let short = &id.to_string()[..8];
        println!(
            "{} ({short}...) -> {keys} keys | {} slots | {replicas} slaves.",
            member.label(),
            member.reported.slots.len()
        );
    }
    println!("[OK] {total} keys in {} masters.", primaries.len());
    println!("{:.2} keys per slot on average.", total as f64 / f64::from(SLOTS));
    Ok(())
}

/// The output of `check --json`. Scripts read it, so its keys and their order must stay.
#[derive(Serialize)]
struct Report<'p> {
    nodes: Vec<NodeReport>,
    problems: &'p [String],
}

#[derive(Serialize)]
struct NodeReport {
    id: String,
    address: String,
    role: &'static str,
    /// The ID of its primary. None for a primary.
    primary: Option<String>,
    /// The number of its slots.
    slots: usize,
    ranges: String,
    keys: u64,
    epoch: u64,
    /// Whether it supports atomic slot migration.
    atomic: bool,
}

impl NodeReport {
    fn of(member: &mut Member) -> Result<NodeReport> {
        let keys: u64 = member.node.count_keys()?;
        let reported = &member.reported;
        Ok(NodeReport {
            id: reported.id.to_string(),
            address: member.address.to_string(),
            role: if member.is_primary() { "primary" } else { "replica" },
            primary: reported.primary.map(|primary| primary.to_string()),
            slots: reported.slots.len(),
            ranges: ranges(&reported.slots),
            keys,
            epoch: reported.epoch,
            atomic: member.is_atomic,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_find_the_keys_of_the_report_where_they_were() {
        let node = NodeReport {
            id: "7".into(),
            address: "127.0.0.1:1".into(),
            role: "replica",
            primary: Some("8".into()),
            slots: 3,
            ranges: "0-1,5".into(),
            keys: 9,
            epoch: 2,
            atomic: true,
        };
        let report = Report { nodes: vec![node], problems: &["a \"problem\"".to_owned()] };
        let expected = concat!(
            r#"{"nodes":[{"id":"7","address":"127.0.0.1:1","role":"replica","primary":"8","slots":3,"ranges":"0-1,5","#,
            r#""keys":9,"epoch":2,"atomic":true}],"problems":["a \"problem\""]}"#,
        );
        assert_eq!(serde_json::to_string(&report).unwrap(), expected);
    }
}
