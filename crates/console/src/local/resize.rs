//! `quorate up add` and `quorate up remove`: change the number of servers in a local deployment that runs.
//!
//! Both take the steps that the manual gives an operator, and print each `quorate` command that they run.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_resp::Reply;
use quorate_topology::{Address, Explorer, Facts, Topology};

use super::DeploymentDirectory;
use super::deployment::{Deployment, Strategy, ask, here, own_program};
use super::directory::{Directory, Process};

/// The most servers of a deployment. Its Sentinels begin 1000 ports higher, and each node takes an address in 127.0.1.0/24.
pub(super) const MOST_SERVERS: u16 = 100;

#[derive(clap::Subcommand)]
pub(super) enum Resize {
    /// Start more servers, and join them to the deployment that runs.
    #[command(
        after_help = "A new server gets the directives of the others. It becomes a replica, in a cluster of the primary with the \
            fewest. A self-forming cluster decides by itself: one new node becomes a replica, and two become a new shard. With \
            redlock, the server is independent.\n\n\
            Examples:\n  \
            quorate up add              one more server\n  \
            quorate up add --nodes 2    a self-forming cluster moves slots to them"
    )]
    Add {
        /// Number of new servers.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=i64::from(MOST_SERVERS)))]
        nodes: u16,
        #[command(flatten)]
        common: Common,
    },
    /// Give the work of a server to the others, stop it, and delete its files.
    #[command(after_help = "A primary hands its role or its slots over first, so no write is lost.\n\n\
            Examples:\n  \
            quorate up remove server-1    by its name\n  \
            quorate up remove 7003        by its port")]
    Remove {
        /// Name or port of the server.
        node: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args)]
pub(super) struct Common {
    /// Maximum time for each step. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "60", value_parser = quorate_grammar::step_limit)]
    within: Duration,
    #[command(flatten)]
    directory: DeploymentDirectory,
}

pub(super) async fn resize(order: Resize) -> Result<u8> {
    let (Resize::Add { common, .. } | Resize::Remove { common, .. }) = &order;
    let within = common.within;
    let mut deployment = Deployment::open(&common.directory.dir)?;
    let (_, before) = deployment.explore(within, Explorer::is_settled).await;
    match &order {
        Resize::Add { nodes, .. } => add(&mut deployment, *nodes, &before, within).await?,
        Resize::Remove { node, .. } => remove(&mut deployment, node, &before, within).await?,
    }
    Ok(0)
}

async fn add(deployment: &mut Deployment, count: u16, before: &Topology, within: Duration) -> Result<()> {
    let strategy = deployment.plan.strategy;
    let primary = primary_port(before).context("no primary answers; start one with quorate chaos heal")?;
    let first = deployment.plan.port;
    let indexes = (0..MOST_SERVERS).filter(|index| deployment.directory.find(&(first + index).to_string()).is_err());
    let indexes: Vec<u16> = indexes.take(usize::from(count)).collect();
    ensure!(indexes.len() == usize::from(count), "a local deployment has at most {MOST_SERVERS} servers");
    for index in &indexes {
        deployment.plan.require_free_server(first + index)?;
    }
    let mut added = Vec::new();
    for index in indexes {
        let port = deployment.start_beside(index, primary)?;
        let name = deployment.directory.find(&port.to_string())?.name.clone();
        let address = here(port);
        let mut joined = ask(&deployment.directory, port, &["PING"]).await.map(drop);
        if joined.is_ok() && strategy == Strategy::Cluster && !deployment.plan.is_self_forming {
            let new = address.to_string();
            let known = here(primary).to_string();
            joined = run(&deployment.directory, &["cluster", "add-node", &new, &known, "--replica-of"]);
        }
        joined.with_context(|| format!("{name} has not joined; quorate up remove {name} deletes it"))?;
        println!("{name} runs at {address}");
        added.push(address);
    }
    let has_work = |facts: &Facts| facts.myself().is_none_or(|own| own.slot_count() > 0 || own.primary.is_some());
    let all_work = |now: &Topology| added.iter().all(|new| now.facts_of(new).is_some_and(has_work));
    conclude(deployment, before, within, all_work).await
}

async fn remove(deployment: &mut Deployment, name: &str, before: &Topology, within: Duration) -> Result<()> {
    let process = deployment.directory.find(name)?.clone();
    let name = &process.name;
    let address = here(process.port);
    ensure!(process.is_server(), "{name} is no server; quorate chaos kill {name} stops it");
    ensure!(!process.is_paused(), "{name} is paused; run quorate chaos heal {name} first");
    let has_others = before.live().any(|(node, facts)| facts.holds_data() && node.address != address);
    ensure!(has_others, "no other server answers; quorate down --delete ends the whole deployment");
    match deployment.plan.strategy {
        Strategy::Cluster => leave_cluster(deployment, &process, before, within),
        Strategy::Replication | Strategy::Sentinel => leave_shard(deployment, &process, before, within).await,
        Strategy::Redlock => deployment.directory.stop(&process),
    }
    .with_context(|| format!("can't remove {name}"))?;
    let is_unknown = |now: &Topology| now.live().all(|(_, facts)| !facts.named().contains(&&address));
    // The directory of a node that others still know is needed to start it again.
    deployment.explore(within, |now| now.is_settled() && is_unknown(now.topology())).await;
    deployment.directory.forget(name)?;
    println!("{name} was removed");
    conclude(deployment, before, within, is_unknown).await
}

fn leave_cluster(deployment: &Deployment, process: &Process, before: &Topology, within: Duration) -> Result<()> {
    let address = here(process.port);
    let knows_it = |facts: &Facts| facts.named().contains(&&address);
    let Some((member, _)) = before.live().find(|(node, facts)| node.address != address && knows_it(facts)) else {
        // The node has never joined, or the cluster has retired it.
        return deployment.directory.stop(process);
    };
    let leaving = address.to_string();
    let seconds = within.as_secs().to_string();
    if deployment.plan.is_self_forming && process.runs() {
        if let Err(error) = run(&deployment.directory, &["cluster", "leave", &leaving, "--timeout", &seconds]) {
            run(&deployment.directory, &["cluster", "leave", &leaving, "--cancel"])?;
            return Err(error);
        }
    } else {
        let facts = before.facts_of(&address);
        if facts.is_some_and(|facts| facts.is_primary() && !facts.replicas.is_empty()) {
            run(&deployment.directory, &["handover", "--within", &seconds, &leaving])?;
        }
        run(&deployment.directory, &["cluster", "del-node", "--yes", &member.address.to_string(), &leaving])?;
    }
    deployment.directory.stop(process)
}

/// Takes a server away from its primary, its replicas and its Sentinels.
async fn leave_shard(deployment: &Deployment, process: &Process, before: &Topology, within: Duration) -> Result<()> {
    let address = here(process.port);
    ensure!(primary_port(before).is_some(), "no primary answers; start it with quorate chaos heal");
    if before.facts_of(&address).is_some_and(Facts::is_primary) {
        run(&deployment.directory, &["handover", "--within", &within.as_secs().to_string(), &address.to_string()])?;
    }
    let leader = |now: &Topology| primary_port(now).filter(|port| *port != process.port);
    let has_moved = |now: &Topology| {
        let Some(primary) = leader(now).map(here) else { return false };
        let mut watched = now.live().flat_map(|(_, facts)| &facts.watched);
        watched.all(|watched| watched.primary == primary && watched.flags == ["master"])
    };
    let (has_moved, now) = deployment.explore(within, |now| now.is_settled() && has_moved(now.topology())).await;
    let primary = leader(&now).filter(|_| has_moved).context("the nodes don't agree on a primary")?;
    deployment.directory.stop(process)?;
    if now.facts_of(&here(primary)).is_some_and(|facts| facts.is_durable) {
        retire(&deployment.directory, primary, &address, within).await?;
    }
    // After a restart, a server must not follow the address of the removed one.
    for (node, _) in now.live().filter(|(node, facts)| facts.holds_data() && node.address != address) {
        ask(&deployment.directory, node.address.port, &["CONFIG", "REWRITE"]).await?;
    }
    let has_let_go = |now: &Explorer| {
        let facts = now.topology().facts_of(&here(primary));
        facts.is_some_and(|facts| facts.replicas.iter().all(|replica| replica.address != address))
    };
    deployment.explore(within, has_let_go).await;
    // Sentinels remember a replica for ever. After a reset, they learn the others from the primary again.
    for (node, _) in now.live().filter(|(_, facts)| !facts.holds_data()) {
        ask(&deployment.directory, node.address.port, &["SENTINEL", "RESET", "*"]).await?;
    }
    Ok(())
}

/// Takes a stopped server out of the voters of the sync set. The primary refuses while an earlier change is under way.
async fn retire(directory: &Directory, primary: u16, voter: &Address, within: Duration) -> Result<()> {
    let voter = voter.to_string();
    let deadline = tokio::time::Instant::now() + within;
    loop {
        let refusal = ask(directory, primary, &["SYNCSET", "RETIRE", &voter]).await.err();
        if !mentions(&ask(directory, primary, &["SYNCSET", "INFO"]).await?, &voter) {
            return Ok(());
        }
        if tokio::time::Instant::now() > deadline {
            return Err(refusal.unwrap_or_else(|| anyhow::anyhow!("{voter} is still a voter; see SYNCSET INFO")));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn mentions(reply: &Reply, word: &str) -> bool {
    reply.bytes() == word.as_bytes() || reply.items().iter().any(|item| mentions(item, word))
}

/// The port of a primary that answers; in a cluster, of one with slots.
fn primary_port(topology: &Topology) -> Option<u16> {
    let has_slots =
        |facts: &Facts| facts.cluster.as_ref().is_none_or(|view| view.myself().is_some_and(|own| own.slot_count() > 0));
    topology.live().find(|(_, facts)| facts.is_primary() && has_slots(facts)).map(|(node, _)| node.address.port)
}

/// Waits until the change is complete, and prints the state. Nodes that were down before may keep the deployment degraded.
async fn conclude(
    deployment: &Deployment,
    before: &Topology,
    within: Duration,
    is_done: impl Fn(&Topology) -> bool,
) -> Result<()> {
    let was_well = super::readiness::is_ready(before, false);
    let holds = |now: &Explorer| {
        let topology = now.topology();
        now.is_settled() && is_done(topology) && (!was_well || super::readiness::is_ready(topology, false))
    };
    let (is_complete, topology) = deployment.explore(within, holds).await;
    print!("\n{}", crate::report::report(&topology, &topology.health()));
    ensure!(is_complete, "the change goes on after {} s; quorate status shows its progress", within.as_secs());
    Ok(())
}

/// Runs a command of this program, as an operator would.
fn run(directory: &Directory, words: &[&str]) -> Result<()> {
    let line = format!("quorate {}", words.join(" "));
    println!("$ {line}");
    let mut command = Command::new(own_program()?);
    command.args(words).stdin(Stdio::null()).env_remove("QUORATE_AUTH").env_remove("REDISCLI_AUTH");
    command.envs(directory.password().map(|password| ("REDISCLI_AUTH", password)));
    let status = command.status().with_context(|| format!("can't run {line}"))?;
    // The removal that follows a handover takes the vote away, or refuses.
    let has_handed_over = words[0] == "handover" && status.code() == Some(crate::handover::STILL_NEEDED.into());
    ensure!(status.success() || has_handed_over, "{line} has failed");
    Ok(())
}
