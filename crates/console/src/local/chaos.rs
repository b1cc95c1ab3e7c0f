//! `quorate chaos` and `quorate down`: disturb and end the processes of a local deployment.

use anyhow::{Result, bail, ensure};
use quorate_resp::Reply;
use quorate_topology::Fault;
use rustix::process::Signal;

use super::deployment::{self, BUS};
use super::folder::{Folder, Process};
use super::{DeploymentFolder, Down};
use crate::connection::NodeConnection;

#[derive(clap::Parser)]
#[command(
    name = "quorate chaos",
    about = "Simulate faults in a deployment that quorate up started",
    after_help = "Examples:\n  quorate chaos list\n  quorate chaos kill server-1     kills the process, as kill -9 does\n  \
                  quorate chaos pause 7001        lets the node at this port hang\n  \
                  quorate chaos partition server-1 sentinel-1\n  \
                  quorate chaos heal server-1     resumes, restarts or reconnects it"
)]
pub(crate) enum Chaos {
    /// Show the nodes.
    #[command(after_help = "Examples:\n  quorate chaos list\n  quorate chaos list --dir elsewhere")]
    List {
        #[command(flatten)]
        folder: DeploymentFolder,
    },
    /// Kill a node's process, as kill -9 does.
    #[command(
        after_help = "Examples:\n  quorate chaos kill server-1     by its name\n  quorate chaos kill 7000         by its port"
    )]
    Kill(Node),
    /// Let a node hang.
    #[command(after_help = "Examples:\n  quorate chaos pause server-1     it does not answer until it is healed")]
    Pause(Node),
    /// Cut nodes off from the others; packets between the two sides are lost.
    #[command(
        after_help = "The kernel drops every packet between the two sides, as if a cable were unplugged. Connections hang, and new ones \
            time out. After quorate chaos heal, lost data is sent again.\n\n\
            Nodes that are named together still reach each other. Clients and the dashboard still reach all nodes. The command \
            can't simulate a slow or lossy network. Only nodes of Quorate support it.\n\n\
            Examples:\n  \
            quorate chaos partition server-1                 cuts off one node\n  \
            quorate chaos partition server-1 sentinel-1      cuts off two nodes together"
    )]
    Partition {
        /// Names or ports of the nodes.
        #[arg(required = true)]
        nodes: Vec<String>,
        #[command(flatten)]
        folder: DeploymentFolder,
    },
    /// Resume a node, start it again if it is gone, and reconnect it if it was cut off.
    #[command(after_help = "Examples:\n  quorate chaos heal server-1")]
    Heal(Node),
}

#[derive(clap::Args)]
pub(crate) struct Node {
    /// Name or port of the node, or `primary` for the first server that is one.
    node: String,
    #[command(flatten)]
    folder: DeploymentFolder,
}

pub(crate) async fn play(chaos: Chaos) -> Result<u8> {
    match chaos {
        Chaos::List { folder } => {
            let folder = Folder::open(&folder.dir)?;
            let row = |process: &Process| {
                let address = format!("127.0.0.1:{}", process.port);
                vec![process.name.clone(), address, state(&folder, process).to_owned()]
            };
            let rows: Vec<Vec<String>> = folder.processes.iter().map(row).collect();
            crate::text::table(&rows).iter().for_each(|line| println!("{line}"));
        }
        Chaos::Kill(node) => signal(&node, Signal::KILL, "was killed").await?,
        Chaos::Pause(node) => signal(&node, Signal::STOP, "is paused").await?,
        Chaos::Partition { nodes, folder } => {
            let mut folder = Folder::open(&folder.dir)?;
            let mut names = Vec::new();
            for node in &nodes {
                names.push(find(&folder, node).await?.name.clone());
            }
            let side = folder.processes.iter().map(|process| process.side).max().unwrap_or(0) + 1;
            for process in folder.processes.iter_mut().filter(|process| names.contains(&process.name)) {
                ensure!(process.source.is_some(), "{} is no node; choose a server or a Sentinel", process.name);
                process.side = side;
            }
            let silent = divide(&folder).await?;
            folder.save()?;
            println!("{} cut off from the other nodes; clients still reach all nodes", listed(&names));
            require_all(&silent)?;
        }
        Chaos::Heal(node) => heal(&node).await?,
    }
    Ok(0)
}

fn state(folder: &Folder, process: &Process) -> &'static str {
    match (folder.runs(process), folder.is_paused(process), process.side) {
        (false, ..) => "is down",
        (true, true, 0) => "is paused",
        (true, true, _) => "is paused and cut off",
        (true, false, 0) => "runs",
        (true, false, _) => "is cut off",
    }
}

async fn find<'f>(folder: &'f Folder, name: &str) -> Result<&'f Process> {
    if name != "primary" {
        return folder.find(name);
    }
    let answers = |process: &&Process| process.source.is_some() && folder.runs(process) && !folder.is_paused(process);
    for process in folder.processes.iter().filter(answers) {
        let role = deployment::ask(folder, process.port, &["ROLE"]).await;
        if matches!(role, Ok(Reply::Array(role)) if role.first() == Some(&Reply::Bulk("master".into()))) {
            return Ok(process);
        }
    }
    bail!("no running server is a primary; quorate status shows their roles")
}

async fn signal(node: &Node, signal: Signal, what: &str) -> Result<()> {
    let folder = Folder::open(&node.folder.dir)?;
    let process = find(&folder, &node.node).await?;
    folder.signal(process, signal)?;
    if signal == Signal::KILL {
        process.await_end()?;
    }
    println!("{} {what}", process.name);
    Ok(())
}

pub(crate) async fn down(options: Down) -> Result<u8> {
    let folder = Folder::open(&options.folder.dir)?;
    println!("{} processes were stopped", folder.end_all()?);
    if options.delete {
        folder.delete()?;
    }
    Ok(0)
}

fn listed(names: &[String]) -> String {
    match names {
        [one] => format!("{one} is"),
        all => format!("{} are", all.join(", ")),
    }
}

async fn heal(node: &Node) -> Result<()> {
    let mut folder = Folder::open(&node.folder.dir)?;
    let process = find(&folder, &node.node).await?.clone();
    let name = &process.name;
    if folder.runs(&process) {
        folder.signal(&process, Signal::CONT)?;
        println!("{name} is running");
    } else {
        folder.start(name, process.port, process.argv.clone(), process.source.clone())?;
        println!("{name} was restarted");
        if process.source.is_some() {
            deployment::ask(&folder, process.port, &["PING"]).await?;
        }
    }
    let was_cut_off = process.side != 0;
    for healed in folder.processes.iter_mut().filter(|other| other.name == *name) {
        healed.side = 0;
    }
    // A node that was down or paused has missed partitions that began or ended meanwhile.
    let silent = divide(&folder).await?;
    folder.save()?;
    if was_cut_off {
        println!("{name} is connected to the other nodes again");
    }
    require_all(&silent)
}

/// Fails if a node was not told about the partition.
fn require_all(silent: &[(&str, Fault)]) -> Result<()> {
    match silent.first() {
        None => Ok(()),
        Some((name, fault)) => {
            bail!("{name} was not told which nodes are cut off: {fault}; run quorate chaos heal {name}")
        }
    }
}

/// Tells each node to drop the packets of all nodes on other sides. Returns the nodes that don't answer. Paused nodes are left out: they
/// are told when they are healed.
///
/// # Errors
/// A node should drop packets, but can't.
async fn divide(folder: &Folder) -> Result<Vec<(&str, Fault)>> {
    let mut silent = Vec::new();
    let can_answer = |process: &&Process| folder.runs(process) && !folder.is_paused(process);
    for process in folder.processes.iter().filter(|process| process.source.is_some()).filter(can_answer) {
        let peers = others(folder, process);
        let words: Vec<&str> = ["DEBUG", "DROP-FROM"].into_iter().chain(peers.iter().map(String::as_str)).collect();
        let ask = async || {
            let mut connection =
                NodeConnection::connect(&deployment::here(process.port), &deployment::connect_options(folder)).await?;
            connection.ask(std::slice::from_ref(&words)).await
        };
        let name = process.name.as_str();
        let mut said = ask().await;
        // Each Sentinel that changes a server's role closes the connections of its clients.
        for _ in 0..5 {
            if matches!(said, Err(Fault::Closed)) {
                said = ask().await;
            }
        }
        match said.map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Simple(_))) => {}
            // A node that can't drop packets drops none.
            Ok(Some(Reply::Error(_))) if peers.is_empty() => {}
            Ok(Some(Reply::Error(error))) => {
                let error = String::from_utf8_lossy(&error).into_owned();
                bail!("{name} can't drop packets, only nodes of Quorate can: {error}")
            }
            Ok(reply) => bail!("unexpected answer from {name}: {reply:?}"),
            Err(fault) => silent.push((name, fault)),
        }
    }
    Ok(silent)
}

/// The addresses from which nodes on other sides send.
fn others(folder: &Folder, process: &Process) -> Vec<String> {
    let others = folder.processes.iter().filter(|other| other.side != process.side);
    // The source address of connections that a node opened, and its two ports on those that it accepted.
    let addresses = |other: &Process| {
        let ports = [other.port, other.port.saturating_add(BUS)].map(|port| format!("127.0.0.1:{port}"));
        other.source.clone().map(|source| [vec![source], ports.to_vec()].concat())
    };
    others.filter_map(addresses).flatten().collect()
}
