//! `quorate chaos` and `quorate down`: disturb and end the processes of a local deployment.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use quorate_resp::Reply;
use quorate_topology::Fault;
use rustix::process::Signal;

use super::deployment::{self, BUS};
use super::directory::{Directory, Process};
use super::{DeploymentDirectory, Down, shared_port, sites};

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
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        directory: DeploymentDirectory,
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
            quorate chaos partition server-1 sentinel-1      cuts off two nodes together\n  \
            quorate chaos partition site-1                   with --sites 2: neither link reaches the other site"
    )]
    Partition {
        /// Names or ports of the nodes, or the name of a site.
        #[arg(required = true)]
        nodes: Vec<String>,
        #[command(flatten)]
        directory: DeploymentDirectory,
    },
    /// Resume a node, start it again if it is gone, and reconnect it if it was cut off.
    #[command(after_help = "Examples:\n  quorate chaos heal server-1")]
    Heal(Node),
}

#[derive(clap::Args)]
pub(crate) struct Node {
    /// Name or port of the node, or `primary` for the first server that is one. With two sites also `site-1`, or `site-2/NODE`.
    node: String,
    #[command(flatten)]
    directory: DeploymentDirectory,
}

pub(crate) async fn play(mut chaos: Chaos) -> Result<u8> {
    let (names, dir) = match &mut chaos {
        Chaos::List { directory, .. } => (&mut [][..], &mut directory.dir),
        Chaos::Partition { nodes, directory } => (&mut nodes[..], &mut directory.dir),
        Chaos::Kill(it) | Chaos::Pause(it) | Chaos::Heal(it) => {
            (std::slice::from_mut(&mut it.node), &mut it.directory.dir)
        }
    };
    let paths = sites::paths(dir);
    for (site, path) in sites::NAMES.into_iter().zip(&paths).filter(|_| paths.len() > 1) {
        if names == [site] {
            return play_site(&chaos, site, path, &paths[0]).await.map(|()| 0);
        }
        let prefix = format!("{site}/");
        if names.iter().all(|name| name.starts_with(&prefix)) {
            for name in names.iter_mut() {
                name.replace_range(..prefix.len(), "");
            }
            dir.clone_from(path);
        }
    }
    match chaos {
        Chaos::List { json, .. } => list(&paths, json)?,
        Chaos::Kill(node) => signal(&node, Signal::KILL, "was killed").await?,
        Chaos::Pause(node) => signal(&node, Signal::STOP, "is paused").await?,
        Chaos::Partition { nodes, directory } => {
            let mut directory = Directory::open(&directory.dir)?;
            let mut names = Vec::new();
            for node in &nodes {
                names.push(find(&directory, node).await?.name.clone());
            }
            let side = directory.processes.iter().map(|process| process.side).max().unwrap_or(0) + 1;
            for process in directory.processes.iter_mut().filter(|process| names.contains(&process.name)) {
                ensure!(process.source.is_some(), "{} is no node; choose a server or a Sentinel", process.name);
                process.side = side;
            }
            let silent = divide(&directory).await?;
            directory.save()?;
            let verb = if names.len() == 1 { "is" } else { "are" };
            println!(
                "{} {verb} cut off from the other nodes; clients still reach each node at its own port",
                names.join(", ")
            );
            require_all(&silent)?;
        }
        Chaos::Heal(node) => heal(&node).await?,
    }
    Ok(0)
}

/// Disturbs or heals the whole site in the directory `path`. `first` is the directory of the first site.
async fn play_site(chaos: &Chaos, name: &str, path: &Path, first: &Path) -> Result<()> {
    let mut site = Directory::open(path)?;
    let signal_all = |signal| site.processes.iter().filter(|it| it.runs()).try_for_each(|it| it.signal(signal));
    match chaos {
        Chaos::List { .. } => {}
        Chaos::Kill(_) => {
            signal_all(Signal::KILL)?;
            for process in &site.processes {
                process.await_end()?;
            }
            println!("{name} was killed");
        }
        Chaos::Pause(_) => {
            signal_all(Signal::STOP)?;
            println!("{name} is paused");
        }
        Chaos::Partition { .. } => {
            sites::set_cut_off(first, true)?;
            println!("{name} is cut off from the other site; clients still reach both");
        }
        Chaos::Heal(_) => {
            sites::set_cut_off(first, false)?;
            heal_all(&mut site).await?;
            println!("{name} is running, and reaches the other site");
        }
    }
    Ok(())
}

/// Starts, resumes and reconnects all processes of one site.
pub(super) async fn heal_all(site: &mut Directory) -> Result<()> {
    site.revive().await?;
    for process in &mut site.processes {
        process.side = 0;
    }
    site.save()?;
    require_all(&divide(site).await?)
}

fn list(paths: &[PathBuf], as_json: bool) -> Result<()> {
    let mut rows = Vec::new();
    let mut nodes = Vec::new();
    for (site, path) in sites::NAMES.into_iter().zip(paths) {
        let directory = Directory::open(path)?;
        for process in &directory.processes {
            let name = if paths.len() > 1 { format!("{site}/{}", process.name) } else { process.name.clone() };
            let address = format!("127.0.0.1:{}", process.port);
            let state = state(&directory, process);
            nodes.push(serde_json::json!({ "name": name, "address": address, "state": state }));
            rows.push(vec![name, address, state.to_owned()]);
        }
    }
    if as_json {
        println!("{}", serde_json::json!({ "nodes": nodes }));
        return Ok(());
    }
    for line in &crate::text::table(&rows) {
        println!("{line}");
    }
    Ok(())
}

fn state(directory: &Directory, process: &Process) -> &'static str {
    let is_cut_off = process.side != 0 || process.name == sites::LINK && sites::is_cut_off(&directory.path);
    match (process.runs(), process.is_paused(), is_cut_off) {
        (false, ..) => "is down",
        (true, true, false) => "is paused",
        (true, true, true) => "is paused and cut off",
        (true, false, false) => "runs",
        (true, false, true) => "is cut off",
    }
}

async fn find<'f>(directory: &'f Directory, name: &str) -> Result<&'f Process> {
    if name != "primary" {
        return directory.find(name);
    }
    for process in directory.answering() {
        let role = deployment::ask(directory, process.port, &["ROLE"]).await;
        if role.is_ok_and(|role| role.items().first().is_some_and(|role| role.bytes() == b"master")) {
            return Ok(process);
        }
    }
    bail!("no running server is a primary; quorate status shows their roles")
}

async fn signal(node: &Node, signal: Signal, what: &str) -> Result<()> {
    let directory = Directory::open(&node.directory.dir)?;
    let process = find(&directory, &node.node).await?;
    if signal == Signal::STOP {
        shared_port::take_out(&directory, process).await;
    }
    process.signal(signal)?;
    if signal == Signal::KILL {
        process.await_end()?;
    }
    println!("{} {what}", process.name);
    Ok(())
}

pub(crate) async fn down(options: Down) -> Result<u8> {
    let mut all =
        sites::paths(&options.directory.dir).iter().map(|path| Directory::open(path)).collect::<Result<Vec<_>>>()?;
    println!("{} processes were stopped", sites::end_all(all.iter())?);
    if options.delete {
        all.remove(0).delete()?;
    }
    Ok(0)
}

async fn heal(node: &Node) -> Result<()> {
    let mut directory = Directory::open(&node.directory.dir)?;
    let process = find(&directory, &node.node).await?.clone();
    let name = &process.name;
    if process.runs() {
        process.signal(Signal::CONT)?;
        println!("{name} is running");
    } else {
        directory.start(name, process.port, process.argv.clone(), process.source.clone())?;
        println!("{name} was restarted");
        if process.source.is_some() {
            deployment::ask(&directory, process.port, &["PING"]).await?;
        }
    }
    let was_cut_off = process.side != 0;
    for healed in directory.processes.iter_mut().filter(|other| other.name == *name) {
        healed.side = 0;
    }
    // A node that was down or paused has missed partitions that began or ended meanwhile.
    let silent = divide(&directory).await?;
    directory.save()?;
    if was_cut_off {
        println!("{name} is connected to the other nodes again");
    }
    require_all(&silent)
}

/// Fails if a node was not told about the partition.
fn require_all(silent: &[(&str, Fault)]) -> Result<()> {
    let Some((name, fault)) = silent.first() else { return Ok(()) };
    bail!("{name} was not told which nodes are cut off: {fault}; run quorate chaos heal {name}")
}

/// Tells each node to drop the packets of all nodes on other sides. Returns the nodes that don't answer. Paused nodes are left out: they
/// are told when they are healed.
///
/// # Errors
/// A node should drop packets, but can't.
async fn divide(directory: &Directory) -> Result<Vec<(&str, Fault)>> {
    let mut silent = Vec::new();
    for process in directory.answering() {
        let peers = others(directory, process);
        let words: Vec<&str> = ["DEBUG", "DROP-FROM"].into_iter().chain(peers.iter().map(String::as_str)).collect();
        let name = process.name.as_str();
        match shared_port::tell(directory, process, &words).await {
            Ok(Reply::Simple(_)) => {}
            // A node that can't drop packets drops none.
            Ok(Reply::Error(_)) if peers.is_empty() => {}
            Ok(Reply::Error(error)) => {
                let error = String::from_utf8_lossy(&error);
                if error.contains("CAP_NET_ADMIN") {
                    bail!("{name} can't drop packets: {error}");
                }
                bail!("{name} can't drop packets, only nodes of Quorate can: {error}")
            }
            Ok(reply) => bail!("unexpected answer from {name}: {reply:?}"),
            Err(fault) => silent.push((name, fault)),
        }
    }
    shared_port::assign(directory).await;
    Ok(silent)
}

/// The addresses from which nodes on other sides send.
fn others(directory: &Directory, process: &Process) -> Vec<String> {
    let others = directory.processes.iter().filter(|other| other.side != process.side);
    // The source address of connections that a node opened, and its two ports on those that it accepted.
    let addresses = |other: &Process| {
        let ports = [other.port, other.port.saturating_add(BUS)].map(|port| format!("127.0.0.1:{port}"));
        other.source.clone().map(|source| [vec![source], ports.to_vec()].concat())
    };
    others.filter_map(addresses).flatten().collect()
}
