//! Finds the data servers of a deployment from one address, by following what each server says about the others.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use anyhow::Result;
use quorate_client::Reply;
use quorate_topology::{Info, part};

use super::{Finding, Severity};
use crate::node::{Credentials, Node, address};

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
    let mut servers = Vec::new();
    let mut findings = Vec::new();
    let mut queue = VecDeque::from([first.to_string()]);
    let mut named = BTreeSet::new();
    let mut processes = BTreeSet::new();
    while let Some(name) = queue.pop_front() {
        if !named.insert(name.clone()) {
            continue;
        }
        let mut visit = || -> Result<()> {
            let mut node = Node::connect(address(&name)?, credentials)?;
            let info = node.info("INFO")?;
            // A server may be known under several addresses.
            if !processes.insert(info.get("run_id").unwrap_or(&name).to_owned()) {
                return Ok(());
            }
            if info.get("sentinel_masters").is_some() {
                queue.extend(watched(&mut node)?);
                return Ok(());
            }
            let is_cluster_node = info.flag("cluster_enabled");
            queue.extend(if is_cluster_node { members(&node.say("CLUSTER NODES")?) } else { linked(&info) });
            servers.push(Server { node, is_primary: info.is_primary(), is_cluster_node });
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

/// The primaries that a Sentinel watches.
fn watched(sentinel: &mut Node) -> Result<Vec<String>> {
    let name = |primary: &Reply| Some(format!("{}:{}", primary.field("ip")?.text(), primary.field("port")?.text()));
    Ok(sentinel.call(&["SENTINEL", "MASTERS"])?.items().iter().filter_map(name).collect())
}

/// The other nodes in a reply to CLUSTER NODES.
fn members(nodes: &str) -> Vec<String> {
    let name = |line: &str| {
        let mut words = line.split(' ').skip(1);
        let address = words.next()?.split('@').next()?;
        let flags = words.next()?;
        let is_other = !flags.split(',').any(|flag| matches!(flag, "myself" | "noaddr" | "handshake"));
        is_other.then(|| address.to_owned())
    };
    nodes.lines().filter_map(name).collect()
}

/// The primary and the replicas that a reply to INFO names.
fn linked(info: &Info) -> Vec<String> {
    let primary = info.get("master_host").zip(info.get("master_port"));
    let replicas = info.numbered("slave").filter_map(|(_, value)| part(value, "ip").zip(part(value, "port")));
    // Backup tools attach as replicas without a port.
    let replicas = replicas.filter(|(_, port)| *port != "0");
    primary.into_iter().chain(replicas).map(|(host, port)| format!("{host}:{port}")).collect()
}
