//! `create`, `add-node`, `del-node`, `reshard`, `rebalance`, `forget` and `failover`. Each makes a plan from the state of the
//! cluster, shows it, and carries it out if the operator confirms. So the same command continues an interrupted change.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_access::discovery::read_cluster;
use quorate_access::{Connection, Login};
use quorate_cluster::{NodeId, placement};
use quorate_topology::Cluster;
use serde::Serialize;

use crate::cluster_view::{ClusterView, GOSSIP_WAIT, Member};
use crate::plan::{self, Move, Share};
use crate::terminal::{ProgressBar, await_that, await_within};
use crate::{Options, moving};

/// Time after which a replica gives up a requested failover, with a margin.
const FAILOVER_ATTEMPT: Duration = Duration::from_secs(6);
/// Time for two nodes to meet. A refusal that a node reports before may be that of an earlier attempt.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(3);
/// How long to wait until a former primary follows its successor. If it were stopped before, the clients whose writes it holds back
/// would get no redirection.
const DEMOTION_WAIT: Duration = Duration::from_secs(5);

/// Shows moves, and carries them out if the operator confirms.
///
/// # Errors
/// A node refuses, or is gone.
pub(crate) fn carry_out(cluster: &mut ClusterView, moves: &[Move], options: &Options) -> Result<()> {
    show(cluster, moves, options)?;
    if moves.is_empty() || options.dry_run {
        return Ok(());
    }
    options.confirm("Do you want to proceed with the proposed plan?")?;
    for (number, step) in moves.iter().enumerate() {
        let what = format!("{} slots {} -> {}", step.slots.len(), cluster.label(step.from), cluster.label(step.to));
        let mut bar = ProgressBar::new(what, step.slots.len());
        let is_atomic = moving::run(cluster, step, &mut |done, note| bar.at(done, note))?;
        drop(bar);
        if !options.json {
            println!("[{}/{}] {}", number + 1, moves.len(), describe_as(cluster, step, is_atomic));
        }
    }
    settle(cluster)
}

pub(crate) fn describe(cluster: &ClusterView, step: &Move) -> String {
    describe_as(cluster, step, moving::is_atomic(cluster, step))
}

fn describe_as(cluster: &ClusterView, step: &Move, is_atomic: bool) -> String {
    let how = if is_atomic { "as a whole" } else { "key by key" };
    format!("Moving {} slots from {} to {} {how}", step.slots.len(), cluster.label(step.from), cluster.label(step.to))
}

/// An entry of `moves` in the output of `--json`. Scripts read it, so its keys and their order must stay.
#[derive(Serialize)]
struct ListedMove {
    from: String,
    to: String,
    /// The number of slots.
    slots: usize,
    ranges: String,
    /// Whether the slots move as a whole.
    atomic: bool,
}

fn show(cluster: &ClusterView, moves: &[Move], options: &Options) -> Result<()> {
    if options.json {
        let listed = |step: &Move| ListedMove {
            from: step.from.to_string(),
            to: step.to.to_string(),
            slots: step.slots.len(),
            ranges: crate::report::ranges(&step.slots),
            atomic: moving::is_atomic(cluster, step),
        };
        let output = BTreeMap::from([("moves", Vec::from_iter(moves.iter().map(listed)))]);
        return options.print_json(output);
    }
    if moves.is_empty() {
        println!("*** No rebalancing needed! All nodes are within the threshold.");
    }
    for step in moves {
        println!("    {}: {}", describe(cluster, step), crate::report::ranges(&step.slots));
    }
    Ok(())
}

/// Waits until all nodes agree.
fn settle(cluster: &mut ClusterView) -> Result<()> {
    cluster.refresh()?;
    ensure!(cluster.agrees(), "the nodes don't agree about the slots; look for problems with quorate cluster check");
    Ok(())
}

/// The primaries with their slots. `weights` has entries of the form `NODE=WEIGHT`; other nodes have weight 1.
///
/// # Errors
/// An entry has no valid weight (0 to 1,000,000), or names no primary that takes part.
pub(crate) fn shares(cluster: &ClusterView, weights: &[String], use_empty: bool) -> Result<Vec<Share>> {
    let takes_part = |member: &&Member| (use_empty && !member.is_witness) || !member.reported.slots.is_empty();
    let share = |member: &Member| Share { id: member.id(), slots: member.reported.slots.clone(), weight: 1.0 };
    let mut shares = Vec::from_iter(cluster.primaries().filter(takes_part).map(share));
    for weight in weights {
        let (name, value) = weight.split_once('=').with_context(|| format!("{weight} has no =; write NODE=WEIGHT"))?;
        let id = cluster.named(name)?;
        let value: f64 = value.parse().with_context(|| format!("weight {value} is no number"))?;
        ensure!((0.0..=1e6).contains(&value), "weight {value} is out of range; choose between 0 and 1000000");
        let share = shares.iter_mut().find(|share| share.id == id);
        share.with_context(|| format!("{name} is no primary, or --skip-empty leaves it out"))?.weight = value;
    }
    Ok(shares)
}

/// Moves that take all slots from a node. None if no other node has slots.
pub(crate) fn drain(cluster: &ClusterView, member: &Member) -> Result<Option<Vec<Move>>> {
    let leaving = Share { id: member.id(), slots: member.reported.slots.clone(), weight: 0.0 };
    let others: Vec<Share> = shares(cluster, &[], false)?.into_iter().filter(|share| share.id != leaving.id).collect();
    Ok((!others.is_empty()).then(|| plan::drain(&leaving, &others)))
}

/// The primary with slots that has the fewest replicas, other than `except`.
fn least_replicated(cluster: &ClusterView, except: Option<NodeId>) -> Option<NodeId> {
    let primaries = cluster.primaries().filter(|member| !member.reported.slots.is_empty()).map(Member::id);
    primaries.filter(|id| Some(*id) != except).min_by_key(|id| cluster.replicas(*id).count())
}

/// `create`: forms a cluster.
///
/// # Errors
/// There are fewer than 3 primaries, a node isn't empty, or the nodes don't find each other in time. A node that isn't empty is
/// found before any node is changed.
pub(crate) fn create(addresses: &[SocketAddr], replicas: usize, login: &Login, options: &Options) -> Result<()> {
    let primaries = addresses.len() / (replicas + 1);
    if primaries < 3 {
        let needed = 3 * (replicas + 1);
        bail!("a cluster needs at least 3 primaries; with {replicas} replicas each, give at least {needed} nodes");
    }
    let mut nodes: Vec<Member> = addresses.iter().map(|address| empty_node(*address, login)).collect::<Result<_>>()?;
    let machines: Vec<String> = addresses.iter().map(|address| address.ip().to_string()).collect();
    let placement::Roles { leading, following } = placement::roles(&machines, primaries);
    options.announce(format!(">>> Performing hash slots allocation on {} nodes...", addresses.len()));
    let shares = placement::shares(primaries);
    for ((index, (first, last)), number) in leading.iter().zip(&shares).zip(0..) {
        options.announce(format!("Master[{number}] -> Slots {first} - {last}"));
        let member = &nodes[*index];
        let count = last - first + 1;
        options.announce(format!(
            "M: {} {}\n   slots:[{first}-{last}] ({count} slots) master",
            member.id(),
            member.address
        ));
    }
    for (node, primary) in &following {
        options.announce(format!(
            "S: {} {}\n   replicates {}",
            nodes[*node].id(),
            addresses[*node],
            nodes[*primary].id()
        ));
    }
    if options.dry_run {
        return Ok(());
    }
    options.confirm("Can I set the above configuration?")?;
    join(&mut nodes, &leading, &shares, &following)?;
    let first = addresses[leading[0]];
    let mut cluster = ClusterView::read(first, login)?;
    settle(&mut cluster)?;
    crate::report::check(&mut cluster, options).map(drop)
}

/// Connects to a node that is to join a new cluster.
///
/// # Errors
/// It knows other nodes, or has slots or keys.
fn empty_node(address: SocketAddr, login: &Login) -> Result<Member> {
    let (mut member, lines) = Member::connect(address, login)?;
    if lines.len() > 1 || !member.reported.slots.is_empty() || member.node.count_keys()? > 0 {
        bail!(
            "node {address} is not empty: it knows other nodes, or has slots or keys; choose an empty node, or send it \
             CLUSTER RESET"
        );
    }
    Ok(member)
}

/// Different config epochs for new nodes. None for a node that has one already: it was in another cluster, and refuses a new one. If
/// two such nodes have the same epoch, they change it themselves.
fn new_epochs(current: &[u64]) -> Vec<Option<u64>> {
    let mut free = (1..).filter(|epoch| !current.contains(epoch));
    current.iter().map(|epoch| if *epoch == 0 { free.next() } else { None }).collect()
}

/// Connects empty nodes to one cluster.
fn join(nodes: &mut [Member], leading: &[usize], shares: &[(u16, u16)], following: &[(usize, usize)]) -> Result<()> {
    for (index, (first, last)) in leading.iter().zip(shares) {
        nodes[*index].node.say(&format!("CLUSTER ADDSLOTSRANGE {first} {last}"))?;
    }
    println!(">>> Nodes configuration updated");
    let epochs: Vec<u64> = nodes.iter().map(|member| member.reported.epoch).collect();
    for (member, epoch) in nodes.iter_mut().zip(new_epochs(&epochs)) {
        if let Some(epoch) = epoch {
            member.node.say(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}"))?;
        }
    }
    println!(">>> Sending CLUSTER MEET messages to join the cluster");
    for index in (0..nodes.len()).filter(|index| *index != leading[0]) {
        let [member, first] = nodes.get_disjoint_mut([index, leading[0]]).expect("these are two nodes");
        introduce(member, first)?;
    }
    await_that("all nodes to know each other", || {
        let views = nodes.iter_mut().map(|member| read_cluster(&mut member.node)).collect::<Result<Vec<_>>>()?;
        let is_meeting = views.iter().flat_map(|view| &view.members).any(|line| line.has("handshake"));
        Ok(!is_meeting && views.iter().all(|view| view.members.len() == views.len()))
    })?;
    for (node, primary) in following {
        let primary = nodes[*primary].id();
        nodes[*node].node.say(&format!("CLUSTER REPLICATE {primary}"))?;
    }
    await_that("all nodes to report cluster_state:ok", || {
        nodes.iter_mut().try_fold(true, |all, member| Ok(all && member.node.sees_working_cluster()?))
    })
}

/// Lets a node join the cluster of another one.
fn introduce(new: &mut Member, to: &mut Member) -> Result<()> {
    let meet = |other: &Member| {
        format!("CLUSTER MEET {} {} {}", other.address.ip(), other.address.port(), other.reported.bus_port)
    };
    new.node.say(&meet(to))?;
    if new.node.info("INFO server")?.get("quorate_version").is_none() {
        // With a cluster-secret, our nodes accept a node of Redis or Valkey only if they are told to meet it.
        to.node.say(&meet(new))?;
    }
    Ok(())
}

/// Fails with the reason if a node refuses the packets of another one.
fn fail_if_refused(member: &mut Member, other: &Member) -> Result<()> {
    let start = format!("refuses node {}", other.id());
    match member.node.problems()?.into_iter().find(|text| text.starts_with(&start)) {
        Some(text) => bail!("{} {text}", member.label()),
        None => Ok(()),
    }
}

/// `add-node`: connects a node to the cluster. A new primary gets its share of the slots if `rebalance` is set.
///
/// # Errors
/// The node isn't empty, or the others don't hear of it in time.
pub(crate) fn add(
    new: SocketAddr,
    entry: SocketAddr,
    follows: Option<Option<String>>,
    rebalance: bool,
    login: &Login,
    options: &Options,
) -> Result<()> {
    let mut cluster = ClusterView::read(entry, login)?;
    let (mut joining, _) = Member::connect(new, login)?;
    let id = joining.id();
    let is_known = cluster.member(id).is_some();
    let node = &mut joining.node;
    if !is_known && (!node.info("CLUSTER INFO")?.says("cluster_known_nodes", "1") || node.count_keys()? > 0) {
        bail!("node {new} is not empty: it knows other nodes or has keys; choose an empty node");
    }
    let primary = match &follows {
        None => None,
        Some(Some(name)) => Some(cluster.named(name)?),
        Some(None) => {
            Some(least_replicated(&cluster, None).context("no primary has slots; name one with --replica-of PRIMARY")?)
        }
    };
    options.announce(format!(">>> Adding node {new} to cluster {entry}"));
    if let Some(primary) = primary {
        options.announce(format!(">>> Node {new} becomes a replica of {primary}"));
    }
    if options.dry_run {
        return Ok(());
    }
    if !is_known {
        println!(">>> Send CLUSTER MEET to node {new} to make it join the cluster.");
        introduce(&mut joining, &mut cluster.members[0])?;
    }
    let begun = Instant::now();
    await_that("the new node to join", || {
        cluster = ClusterView::read(entry, login)?;
        if cluster.member(id).is_none() && begun.elapsed() > HANDSHAKE_WAIT {
            fail_if_refused(&mut cluster.members[0], &joining)?;
            fail_if_refused(&mut joining, &cluster.members[0])?;
        }
        // A node is not ready for a while after its start, and would refuse keys until then.
        let works = joining.node.sees_working_cluster()?;
        let is_needed = cluster.members[0].node.sees_working_cluster()?;
        Ok(cluster.member(id).is_some() && cluster.agrees() && (works || !is_needed))
    })?;
    if let Some(primary) = primary {
        joining.node.say(&format!("CLUSTER REPLICATE {primary}"))?;
    } else if rebalance {
        let shares = shares(&cluster, &[], true)?;
        carry_out(&mut cluster, &plan::rebalance(&shares, 0.0), &Options { yes: true, ..options.clone() })?;
    }
    println!("[OK] New node added correctly.");
    Ok(())
}

/// `del-node`: moves its slots to the others, gives its replicas another primary, and makes all other nodes forget it.
///
/// # Errors
/// It is the only node with slots, the majority needs its vote, or a node refuses.
pub(crate) fn remove(mut cluster: ClusterView, name: &str, rebalance: bool, options: &Options) -> Result<()> {
    if let Some(id) = cluster.named_unreachable(name).filter(|_| cluster.named(name).is_err()) {
        return remove_dead(&mut cluster, id, options);
    }
    let id = cluster.named(name)?;
    ensure_majority_without(&mut cluster, id)?;
    let member = cluster.member(id).context("it was just named")?;
    options.announce(format!(">>> Removing node {id} from cluster {}", cluster.entry));
    if !member.reported.slots.is_empty() {
        ensure!(rebalance, "node {} still has slots; move them first, or leave out --no-rebalance", member.label());
        let Some(moves) = drain(&cluster, member)? else {
            bail!("node {} is the only one with slots; give slots to another primary first", member.label());
        };
        carry_out(&mut cluster, &moves, options)?;
    }
    if options.dry_run {
        return Ok(());
    }
    let replicas: Vec<NodeId> = cluster.replicas(id).map(Member::id).collect();
    for replica in replicas {
        let primary =
            least_replicated(&cluster, Some(id)).context("no other primary with slots can take its replicas")?;
        println!(">>> {replica} as replica of {primary}");
        cluster.node(replica)?.node.say(&format!("CLUSTER REPLICATE {primary}"))?;
    }
    forget(&mut cluster, id, options)?;
    println!(">>> Sending CLUSTER RESET SOFT to the deleted node.");
    // It may have become a replica when it gave away its last slot. RESET makes it a primary again.
    if let Ok(member) = cluster.node(id) {
        member.node.say("CLUSTER RESET SOFT")?;
    }
    Ok(())
}

/// Fails if the voters that answer are a majority only with this node.
fn ensure_majority_without(cluster: &mut ClusterView, id: NodeId) -> Result<()> {
    if cluster.unreachable.is_empty() {
        return Ok(());
    }
    let voters = cluster.node(id)?.node.info("CLUSTER INFO")?.parsed("cluster_voters").unwrap_or(0);
    let mut answering = Vec::new();
    for member in &mut cluster.members {
        // A spare node gets its vote only with its work.
        let always_votes =
            member.is_witness || (!member.is_primary() && member.node.info("INFO")?.get("cluster_vote").is_some());
        if always_votes || !member.reported.slots.is_empty() {
            answering.push(member.id());
        }
    }
    if answering.contains(&id) && removal_ends_majority(answering.len(), voters) {
        let down = Vec::from_iter(cluster.unreachable.iter().map(|node| node.label.as_str())).join(", ");
        bail!(
            "without {}, no majority of the voters would answer, and all writes would stop; first start or remove {down}",
            cluster.label(id)
        );
    }
    Ok(())
}

/// Whether a majority answers now, but not after one of the `answering` voters is removed.
fn removal_ends_majority(answering: usize, voters: usize) -> bool {
    answering < voters && answering > voters / 2 && answering - 1 <= (voters - 1) / 2
}

/// `del-node` of a node that is lost for good.
fn remove_dead(cluster: &mut ClusterView, id: NodeId, options: &Options) -> Result<()> {
    let lacks_link = |member: &Member| member.unlinked.contains(&id) || member.suspected.contains(&id);
    let is_unlinked =
        |cluster: &ClusterView| cluster.members.iter().filter(|member| member.known.contains(&id)).all(lacks_link);
    // Redis shows a link for the moment of each attempt to connect, so one look is not enough.
    cluster.await_suspicion(id, is_unlinked)?;
    if !is_unlinked(cluster) {
        cluster.ensure_down(id)?;
    }
    if cluster.lost().contains_key(&id) {
        bail!("node {id} is down and still has slots; wait until a replica takes over, or run quorate cluster recover");
    }
    options.announce(format!(">>> Removing node {id}, which is down"));
    forget(cluster, id, options)
}

/// `forget`: makes all other nodes forget this one.
///
/// # Errors
/// A node refuses.
pub(crate) fn forget(cluster: &mut ClusterView, id: NodeId, options: &Options) -> Result<()> {
    if options.dry_run {
        options.announce(format!(">>> CLUSTER FORGET {id}"));
        return Ok(());
    }
    println!(">>> Sending CLUSTER FORGET messages to the cluster...");
    for member in cluster.members.iter_mut().filter(|member| member.id() != id) {
        if let Err(error) = member.node.say(&format!("CLUSTER FORGET {id}")) {
            // It may have forgotten the node already, because another node told it to.
            ensure!(format!("{error:#}").contains("Unknown node"), error);
        }
    }
    Ok(())
}

/// `failover`: promotes a replica. Writes wait for a moment.
///
/// # Errors
/// The node is no replica, or doesn't become primary in time.
pub(crate) fn failover(cluster: &mut ClusterView, id: NodeId, options: &Options) -> Result<()> {
    let member = cluster.node(id)?;
    ensure!(!member.is_primary(), "{} is a primary already; name a replica", member.label());
    let former = member.reported.primary;
    options.announce(format!(
        ">>> {} takes over from {}",
        member.label(),
        former.map_or("no primary".into(), |id| id.to_string())
    ));
    if options.dry_run {
        return Ok(());
    }
    await_known_as_replica(cluster, id)?;
    promote(&mut cluster.node(id)?.node, "CLUSTER FAILOVER")?;
    if let Some(former) = cluster.members.iter_mut().find(|member| Some(member.id()) == former) {
        let follows = || Ok(!former.node.is_primary().unwrap_or(false));
        await_within(DEMOTION_WAIT, "the former primary to become a replica", follows)?;
    }
    settle(cluster)
}

/// Waits until the primaries know that a node is a replica, for at most 20 s. Redis 7.0 announces a demotion only with its regular
/// pings. Until then the others refuse their votes, and its next election begins a minute later.
fn await_known_as_replica(cluster: &mut ClusterView, id: NodeId) -> Result<()> {
    let id = id.to_string();
    let is_outdated = |view: Cluster| view.member(&id).is_some_and(|line| line.has("master"));
    let is_behind = |member: &mut Member| read_cluster(&mut member.node).is_ok_and(is_outdated);
    let all_know = || Ok(!cluster.primaries_mut().any(is_behind));
    await_within(GOSSIP_WAIT, "the primaries to know the replica", all_know).map(drop)
}

/// Sends a replica a form of CLUSTER FAILOVER until it is a primary.
///
/// # Errors
/// The node refuses, or doesn't become primary in time.
pub(crate) fn promote(node: &mut Connection, request: &str) -> Result<()> {
    // After its start, a node has no bus link to its primary for a moment.
    let ask = |node: &mut Connection| match node.say(request) {
        Err(error) if format!("{error:#}").contains("Master is down or failed") => Ok(false),
        told => told.map(|_| true),
    };
    await_that("the replica to connect to its primary", || ask(node))?;
    let mut asked = Instant::now();
    await_that("the replica to become primary", || {
        if node.is_primary()? {
            return Ok(true);
        }
        // A primary ignores a request of a node that it does not know as its replica yet.
        if asked.elapsed() > FAILOVER_ATTEMPT {
            asked = Instant::now();
            ask(node)?;
        }
        Ok(false)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_removal_of_a_decisive_voter_ends_the_majority() {
        for (answering, voters) in [(2, 3), (3, 5)] {
            assert!(removal_ends_majority(answering, voters));
        }
        // Redis reports no voters.
        for (answering, voters) in [(3, 3), (3, 4), (4, 5), (1, 3), (1, 1), (2, 0)] {
            assert!(!removal_ends_majority(answering, voters));
        }
    }

    #[test]
    fn new_nodes_get_epochs_that_no_other_node_has() {
        assert_eq!(new_epochs(&[0, 0, 0]), [Some(1), Some(2), Some(3)]);
        assert_eq!(new_epochs(&[0, 1, 7, 0, 0]), [Some(2), None, None, Some(3), Some(4)]);
    }
}
