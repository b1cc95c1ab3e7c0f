//! Finds the data servers of a deployment from one address, by following what each server says about the others.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use anyhow::Result;
use quorate_client::Reply;

use super::{Finding, Severity};
use crate::node::{Credentials, Node, address, text};

/// A data server of the deployment.
pub(super) struct Server {
    pub(super) node: Node,
    pub(super) is_primary: bool,
    pub(super) is_cluster_node: bool,
}

/// Returns the data servers, and a finding for each one that does not answer.
///
/// # Errors
/// The first server does not answer.
pub(super) fn find(first: SocketAddr, credentials: &Credentials) -> Result<(Vec<Server>, Vec<Finding>)> {
    let (mut servers, mut findings) = (Vec::new(), Vec::new());
    let (mut queue, mut named, mut processes) = (VecDeque::from([first.to_string()]), BTreeSet::new(), BTreeSet::new());
    while let Some(name) = queue.pop_front() {
        if !named.insert(name.clone()) {
            continue;
        }
        let mut visit = || -> Result<()> {
            let mut node = Node::connect(address(&name)?, credentials)?;
            let info = node.say("INFO")?;
            // A server may be known under several addresses.
            if !processes.insert(field(&info, "run_id").unwrap_or(&name).to_owned()) {
                return Ok(());
            }
            if field(&info, "sentinel_masters").is_some() {
                queue.extend(watched(&mut node)?);
                return Ok(());
            }
            let is_cluster_node = field(&info, "cluster_enabled") == Some("1");
            queue.extend(if is_cluster_node { members(&node.say("CLUSTER NODES")?) } else { linked(&info) });
            servers.push(Server { node, is_primary: field(&info, "role") == Some("master"), is_cluster_node });
            Ok(())
        };
        match visit() {
            Err(error) if named.len() == 1 => return Err(error),
            Err(error) => findings.push(Finding {
                severity: Severity::Unchecked,
                server: name,
                topic: "server",
                text: format!("{error:#}"),
            }),
            Ok(()) => {}
        }
    }
    Ok((servers, findings))
}

pub(super) fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The value behind `name` in a reply in which names and values alternate.
pub(super) fn value_of<'r>(pairs: &'r Reply, name: &str) -> Option<&'r Reply> {
    let Reply::Array(items) = pairs else { return None };
    items.chunks_exact(2).find(|pair| text(&pair[0]) == name).map(|pair| &pair[1])
}

/// The primaries that a Sentinel watches.
fn watched(sentinel: &mut Node) -> Result<Vec<String>> {
    let Reply::Array(primaries) = sentinel.call(&["SENTINEL", "MASTERS"])? else { return Ok(Vec::new()) };
    let name = |primary| Some(format!("{}:{}", text(value_of(primary, "ip")?), text(value_of(primary, "port")?)));
    Ok(primaries.iter().filter_map(name).collect())
}

/// The other nodes in a reply to CLUSTER NODES.
fn members(nodes: &str) -> Vec<String> {
    let name = |line: &str| {
        let mut words = line.split(' ').skip(1);
        let (address, flags) = (words.next()?.split('@').next()?, words.next()?);
        let is_other = !flags.split(',').any(|flag| matches!(flag, "myself" | "noaddr" | "handshake"));
        is_other.then(|| address.to_owned())
    };
    nodes.lines().filter_map(name).collect()
}

/// The primary and the replicas that a reply to INFO names.
fn linked(info: &str) -> Vec<String> {
    let primary = field(info, "master_host").zip(field(info, "master_port"));
    let replicas = info.lines().filter(|line| line.starts_with("slave")).filter_map(|line| {
        let (ip, rest) = line.split_once(":ip=")?.1.split_once(",port=")?;
        // Backup tools attach as replicas without a port.
        Some((ip, rest.split(',').next().filter(|port| *port != "0")?))
    });
    primary.into_iter().chain(replicas).map(|(host, port)| format!("{host}:{port}")).collect()
}
