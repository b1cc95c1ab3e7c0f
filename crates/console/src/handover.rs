//! `quorate handover`: promotes another server before this one is stopped. It serves rolling updates, reboots and the preStop hook
//! of a pod.
//!
//! It plans like the dashboard, and waits until the roles have changed. A server that is no primary, or has no slots, has nothing
//! to hand over.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_resp::Reply;
use quorate_tls::Outgoing;
use quorate_topology::{Action, Address, Command, Explorer, Facts, Group, Pace, Part, Role, Topology};

use crate::connection::NodeConnection;
use crate::options::{Access, ConnectOptions, address};
use crate::watch::Watch;

/// The delay between two attempts.
const AGAIN: Duration = Duration::from_millis(500);

/// Time for a coordinated failover, before the Sentinel is told to fail over without the primary's help.
const GENTLE: Duration = Duration::from_secs(5);

/// The maximum time for the answer of a node, if there is no option for it.
const ANSWER: Duration = Duration::from_secs(2);

#[derive(clap::Parser)]
#[command(
    name = "quorate handover",
    about = "Promote another server, so that a primary can be stopped",
    after_help = "With Sentinels, one of them starts a failover. Without Sentinels, the replica with the least lag takes over: by CLUSTER \
                  FAILOVER in a cluster, otherwise by FAILOVER. The other replicas then \
                  follow the new primary.\n\n\
                  The command returns when the server is no longer a primary and can be stopped. It returns at once if the server is \
                  a replica, or has no slots.\n\n\
                  Set the password in QUORATE_AUTH or REDISCLI_AUTH. If Sentinels have another password, set QUORATE_SENTINEL_AUTH \
                  too.\n\n\
                  Examples:\n  \
                  quorate handover 127.0.0.1:6379              then stop the server\n  \
                  quorate handover --within 25 10.0.0.1:6379   gives up after 25 s, with exit status 1"
)]
pub(crate) struct Options {
    /// Server that will be stopped.
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    server: Address,
    /// Maximum time for the handover, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    within: u64,
    #[command(flatten)]
    access: Access,
}

pub(crate) async fn hand_over(options: Options) -> Result<u8> {
    let connect_options = options.access.connect_options()?;
    let within = Duration::from_secs(options.within);
    let done = replace(&options.server, &connect_options, within, false, &|line| println!("{line}")).await;
    done.map(|()| 0).context("don't stop the server yet")
}

/// The login of a server that hands over itself.
#[derive(Debug, Clone, Default)]
pub struct Login {
    /// `None` for the default user.
    pub user: Option<String>,
    /// The passwords to try, in this order.
    pub passwords: Vec<String>,
    /// The TLS settings; `None` for connections without TLS.
    pub tls: Option<Outgoing>,
}

/// Promotes another server in place of this process, which listens at `own`. Returns when that has happened. `tell`
/// gets a line for each step.
///
/// # Errors
/// No other server has taken over `within` this time. With `needs_coordinator`, this server must also be in a cluster,
/// or a Sentinel must watch it.
pub fn step_down(
    own: SocketAddr,
    login: Login,
    within: Duration,
    needs_coordinator: bool,
    tell: &dyn Fn(&str),
) -> Result<()> {
    let Login { user, passwords, tls } = login;
    let connect_options = ConnectOptions { user, passwords, limit: ANSWER, tls };
    let server = Address { host: own.ip().to_string(), port: own.port() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(replace(&server, &connect_options, within, needs_coordinator, tell))
}

async fn replace(
    server: &Address,
    connect_options: &ConnectOptions,
    within: Duration,
    needs_coordinator: bool,
    tell: &dyn Fn(&str),
) -> Result<()> {
    let mut watch = Watch::new(std::slice::from_ref(server), connect_options.clone(), Pace::default());
    let handing = async {
        watch.until("exploring the deployment", Explorer::is_settled).await;
        let command = loop {
            let Some(command) = order(watch.explorer().topology(), server)? else {
                tell(&format!("{server} has nothing to hand over: it can be stopped"));
                return Ok(());
            };
            ensure!(!needs_coordinator || !is_plain(&command), "{server} is in no cluster, and no Sentinel was found");
            tell(&format!("{}: {}", command.at, command.words.join(" ")));
            match give_gently(&command, connect_options).await {
                Err(why) if will_pass(&why) => {
                    tell(&format!("{} answers: {why}; trying again", command.at));
                    let again = tokio::time::Instant::now() + AGAIN;
                    // Meanwhile the watch must go on.
                    while tokio::time::timeout_at(again, watch.step()).await.is_ok() {}
                }
                Err(why) => bail!("the handover failed at {}: {why}", command.at),
                Ok(()) => break command,
            }
        };
        let has_left = |explorer: &Explorer| !leads(explorer.topology(), server);
        if tokio::time::timeout(GENTLE, watch.until("handing over", has_left)).await.is_err()
            && is_for_sentinel(&command)
        {
            // The Sentinel has given up if the primary refuses to hand over. An error means that it has not.
            let _ = give(&command, connect_options).await;
        }
        watch.until("handing over", has_left).await;
        // Sentinels and clusters do this themselves.
        if is_plain(&command) {
            redirect_replicas(&mut watch, server, connect_options, tell).await?;
        }
        if is_for_sentinel(&command) {
            // The server may stop before its Sentinels tell it to store its new role. Without a file it refuses.
            let words = vec!["CONFIG".to_owned(), "REWRITE".to_owned()];
            let _ = give(&Command { at: server.clone(), words, unless: None }, connect_options).await;
        }
        tell(&format!("{server} is no longer a primary: it can be stopped"));
        Ok(())
    };
    match tokio::time::timeout(within, handing).await {
        Ok(done) => done,
        Err(_) => bail!("the handover did not finish within {} s", within.as_secs()),
    }
}

/// Whether the primary itself gets the command, because neither a cluster nor a Sentinel coordinates the handover.
fn is_plain(command: &Command) -> bool {
    command.words.first().is_some_and(|word| word == "FAILOVER")
}

fn is_for_sentinel(command: &Command) -> bool {
    command.words.first().is_some_and(|word| word == "SENTINEL")
}

/// Sends the command. If it is for a Sentinel that can coordinate a failover, the primary hands over, and no write is
/// lost.
async fn give_gently(command: &Command, connect_options: &ConnectOptions) -> Result<(), String> {
    if is_for_sentinel(command) {
        let mut gentle = command.clone();
        gentle.words.push("COORDINATED".to_owned());
        match give(&gentle, connect_options).await {
            // Redis' Sentinels don't know the option.
            Err(why) if !will_pass(&why) => {}
            done => return done,
        }
    }
    give(command, connect_options).await
}

fn leads(topology: &Topology, server: &Address) -> bool {
    // A server that doesn't answer may still be a primary.
    topology.node(server).is_some_and(|node| node.live().is_none_or(Facts::is_primary))
}

/// Lets the other replicas of the old primary follow the new one, and waits until they are linked to it.
async fn redirect_replicas(
    watch: &mut Watch,
    old: &Address,
    connect_options: &ConnectOptions,
    tell: &dyn Fn(&str),
) -> Result<()> {
    let Some((new, replicas)) = left_behind(watch.explorer().topology(), old) else {
        bail!("{old} is no longer a primary, but names no new one; check the replicas with quorate status")
    };
    for replica in &replicas {
        let words = ["REPLICAOF", &new.host, &new.port.to_string()].map(str::to_owned).to_vec();
        let command = Command { at: replica.clone(), words, unless: None };
        tell(&format!("{replica}: {}", command.words.join(" ")));
        if let Err(why) = give(&command, connect_options).await {
            bail!("{replica} still follows {old}, because it refused REPLICAOF: {why}");
        }
    }
    let follows = |topology: &Topology, replica: &Address| {
        let role = topology.node(replica).and_then(|node| node.live()).map(|facts| &facts.role);
        let is_new = |of: &Address| topology.known_as(of) == topology.known_as(&new);
        matches!(role, Some(Role::Replica { of, is_linked: true, .. }) if is_new(of))
    };
    let all_follow = |explorer: &Explorer| replicas.iter().all(|replica| follows(explorer.topology(), replica));
    watch.until("moving the other replicas to the new primary", all_follow).await;
    Ok(())
}

/// The new primary, which the old one follows now, and the replicas that still follow the old one.
fn left_behind(topology: &Topology, old: &Address) -> Option<(Address, Vec<Address>)> {
    let old = topology.node(old)?;
    let new = old.live()?.primary()?;
    let follows_old = |facts: &Facts| facts.primary().is_some_and(|of| *topology.known_as(of) == old.address);
    // The last answers of the new primary may be older than its promotion.
    let replicas =
        topology.live().filter(|(node, facts)| node.address != *topology.known_as(new) && follows_old(facts));
    Some((new.clone(), replicas.map(|(node, _)| node.address.clone()).collect()))
}

/// The command that starts the handover. None if the server has nothing to hand over.
fn order(topology: &Topology, server: &Address) -> Result<Option<Command>> {
    let Some(node) = topology.node(server) else { bail!("{server} is not part of the deployment") };
    let Some(facts) = node.live() else {
        bail!("{server} does not answer: {}", node.fault().map(ToString::to_string).unwrap_or_default())
    };
    if !facts.is_primary() {
        return Ok(None);
    }
    let owns = facts.cluster.as_ref().and_then(|cluster| cluster.myself()).map(|own| own.slot_count());
    if owns == Some(0) {
        return Ok(None);
    }
    let watched_as = topology.groups().into_iter().find_map(|group| match group {
        Group::Tree { name, branches, .. } if branches.first().is_some_and(|top| top.address == node.address) => name,
        _ => None,
    });
    if let Some(name) = watched_as {
        return Ok(Some(first_command(topology, &Action::FailOver(name))?));
    }
    let candidates = topology
        .live()
        .filter(|(_, other)| other.primary().is_some_and(|primary| *topology.known_as(primary) == node.address));
    let closest = candidates.filter_map(|(other, _)| Some((topology.lag(&other.address)?, &other.address))).min();
    let Some((_, closest)) = closest else {
        ensure!(facts.replicas.is_empty(), "no replica of {server} is up and linked; check them with quorate status");
        bail!("{server} has no replica that could take its place");
    };
    if facts.part == Part::ClusterNode {
        return Ok(Some(first_command(topology, &Action::Promote(closest.clone()))?));
    }
    let words = ["FAILOVER", "TO", &closest.host, &closest.port.to_string()].map(str::to_owned).to_vec();
    Ok(Some(Command { at: node.address.clone(), words, unless: None }))
}

fn first_command(topology: &Topology, action: &Action) -> Result<Command> {
    let plan = topology.plan(action).map_err(anyhow::Error::msg)?;
    plan.steps.into_iter().next().map(|step| step.command).ok_or_else(|| anyhow::anyhow!("there is nothing to do"))
}

/// Whether a refusal is temporary: a replica has just connected, or a failover is under way.
fn will_pass(said: &str) -> bool {
    ["INPROG", "NOGOODSLAVE", "LOADING", "CLUSTERDOWN"].iter().any(|word| said.starts_with(word))
        || said.contains("is not online")
}

/// Sends the command. The error is the error reply, or the fault of the connection.
async fn give(command: &Command, connect_options: &ConnectOptions) -> Result<(), String> {
    let said = async {
        let mut connection = NodeConnection::connect(&command.at, connect_options).await?;
        connection.ask(std::slice::from_ref(&command.words)).await
    };
    match said.await.map(|mut replies| replies.pop()) {
        Ok(Some(Reply::Error(error))) => Err(String::from_utf8_lossy(&error).into_owned()),
        Ok(_) => Ok(()),
        Err(fault) => Err(fault.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_will_pass_is_waited_for_and_what_will_not_is_told() {
        for said in [
            "ERR FAILOVER target replica is not online.",
            "NOGOODSLAVE No suitable replica to promote",
            "INPROG Failover already in progress",
        ] {
            assert!(will_pass(said), "{said}");
        }
        for said in
            ["ERR FAILOVER requires connected replicas.", "NOAUTH Authentication required.", "connection refused"]
        {
            assert!(!will_pass(said), "{said}");
        }
    }
}
