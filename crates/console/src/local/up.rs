//! `quorate up`: starts a deployment on this machine, waits until it is healthy, and leaves it running. If anything fails, it stops
//! all nodes.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use quorate_resp::Reply;
use quorate_topology::{Address, Explorer, NO_REPLICA, Pace};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::folder::Folder;
use super::{DeploymentFolder, FOLDER};
use crate::connection::NodeConnection;
use crate::options::ConnectOptions;
use crate::report;
use crate::watch::Watch;

/// How long a node may take to answer its first command.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Milliseconds of silence after which a node counts as failed.
const SILENCE: u32 = 5000;
const SLOTS: usize = 16384;
/// The port of the cluster bus is the port of the node plus this.
pub(super) const BUS: u16 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Strategy {
    /// A primary and its replicas.
    Replication,
    /// A primary and its replicas, with three Sentinels.
    Sentinel,
    /// A cluster of at least three primaries, and their replicas.
    Cluster,
    /// Independent servers, for majority locks.
    Redlock,
}

#[derive(clap::Parser)]
#[command(
    name = "quorate up",
    about = "Start a deployment on this machine and leave it running",
    after_help = "Examples:\n  quorate up cluster --dashboard       then open http://127.0.0.1:7379\n  \
                  quorate up sentinel --nodes 5        a primary, four replicas and three Sentinels\n  \
                  quorate up redlock --foreground      until Ctrl+C\n  \
                  quorate chaos kill server-1          kills a node\n  \
                  quorate down --delete                stops all nodes and deletes their data"
)]
pub(crate) struct Up {
    /// Kind of deployment to start.
    #[arg(value_enum)]
    strategy: Strategy,
    /// Number of servers (default: 3 for replication and sentinel, 6 for cluster, 5 for redlock).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: Option<u16>,
    /// Port of the first server; the others follow, and Sentinels begin 1000 ports higher.
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    port: u16,
    /// Serve the dashboard with actions, at port 7379 unless PORT is given.
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "7379")]
    dashboard: Option<u16>,
    /// Server program to start instead of this one: redis-server or valkey-server.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Maximum time for the nodes to become healthy, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    within: u64,
    /// Keep running, and stop all nodes at Ctrl+C or SIGTERM.
    #[arg(long)]
    foreground: bool,
    #[command(flatten)]
    folder: DeploymentFolder,
}

pub(crate) async fn up(options: Up) -> Result<u8> {
    let strategy = options.strategy;
    let count = options.nodes.unwrap_or(match strategy {
        Strategy::Replication | Strategy::Sentinel => 3,
        Strategy::Cluster => 6,
        Strategy::Redlock => 5,
    });
    ensure!(strategy != Strategy::Cluster || count >= 3, "a cluster needs at least 3 nodes; raise --nodes");
    let ports: Vec<u16> = (options.port..).take(usize::from(count)).collect();
    let sentinels: Vec<u16> = match strategy {
        Strategy::Sentinel => (options.port + 1000..).take(3).collect(),
        _ => Vec::new(),
    };
    require_free(strategy, &ports, &sentinels, options.dashboard)?;
    let mut signals = [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
    let mut folder = Folder::create(&options.folder.dir)?;
    let launched = tokio::select! {
        launched = launch(&options, &ports, &sentinels, &mut folder) => launched,
        () = interrupted(&mut signals) => Err(anyhow!("interrupted")),
    };
    if let Err(error) = launched {
        let outcome = match folder.end_all() {
            Ok(_) => "All nodes were stopped".to_owned(),
            Err(why) => format!("Some nodes may still run ({why:#})"),
        };
        let [.., down] = commands(&options.folder.dir, ports[0]);
        bail!("{error:#}. {outcome}; their logs are in {}. Before you try again: {down}", folder.path.display())
    }
    if options.foreground {
        println!("\nCtrl+C stops all nodes");
        interrupted(&mut signals).await;
        println!("{} processes were stopped", folder.end_all()?);
    }
    Ok(0)
}

/// Waits for Ctrl+C or SIGTERM.
async fn interrupted([interrupt, terminate]: &mut [Signal; 2]) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// The commands to continue with. They work as they are, also if this program is not on the PATH.
fn commands(folder: &Path, port: u16) -> [String; 3] {
    let name = match std::env::current_exe().and_then(|own| own.canonicalize()) {
        Ok(own) if !is_on_path(&own) => quoted(&own),
        _ => "quorate".to_owned(),
    };
    let more = if folder == Path::new(FOLDER) { String::new() } else { format!(" --dir {}", quoted(folder)) };
    [
        format!("{name} status 127.0.0.1:{port}"),
        format!("{name} chaos kill server-1{more}"),
        format!("{name} down --delete{more}"),
    ]
}

/// Whether a shell starts this program when it reads `quorate`.
fn is_on_path(own: &Path) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let first = std::env::split_paths(&path).find_map(|folder| folder.join("quorate").canonicalize().ok());
    first.is_some_and(|first| first == own)
}

/// A path as a word for a shell.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Checks that every port is free that the deployment needs.
fn require_free(strategy: Strategy, ports: &[u16], sentinels: &[u16], dashboard: Option<u16>) -> Result<()> {
    let buses =
        ports.iter().filter(|_| strategy == Strategy::Cluster).map(|port| (port + BUS, "a cluster bus", "--port"));
    let needed = ports.iter().map(|port| (*port, "a server", "--port"));
    let needed = needed.chain(buses).chain(sentinels.iter().map(|port| (*port, "a Sentinel", "--port")));
    for (port, user, option) in needed.chain(dashboard.map(|port| (port, "the dashboard", "--dashboard"))) {
        if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
            bail!("can't listen at port {port}, which {user} needs: {error}; choose another with {option}");
        }
    }
    Ok(())
}

/// Starts all processes, and waits until the deployment is healthy.
async fn launch(options: &Up, ports: &[u16], sentinels: &[u16], folder: &mut Folder) -> Result<()> {
    let strategy = options.strategy;
    let own = std::env::current_exe().context("can't find the path of this program")?;
    let program = |word: &str| -> Vec<String> {
        match &options.binary {
            // Other programs have no `server` argument. Their name tells whether they are a server or a Sentinel.
            Some(other) if word == "server" => vec![other.display().to_string()],
            Some(other) => vec![other.display().to_string().replace("-server", "-sentinel")],
            None => vec![own.display().to_string(), word.to_owned()],
        }
    };
    for (index, port) in ports.iter().enumerate() {
        let name = format!("server-{}", index + 1);
        let more = match strategy {
            Strategy::Cluster => {
                format!("cluster-enabled yes\ncluster-node-timeout {SILENCE}\ncluster-announce-ip 127.0.0.1\n")
            }
            Strategy::Replication | Strategy::Sentinel if index > 0 => format!("replicaof 127.0.0.1 {}\n", ports[0]),
            _ => String::new(),
        };
        let source = source(index);
        let more = format!("replica-announce-ip 127.0.0.1\n{more}");
        let conf = configure(folder, &name, *port, &source, &more)?;
        folder.start(&name, *port, [program("server"), vec![conf]].concat(), Some(source))?;
    }
    for (index, port) in sentinels.iter().enumerate() {
        let name = format!("sentinel-{}", index + 1);
        // A Sentinel that starts without an ID abstains from votes for a while, because it may have lost its earlier votes.
        let id = rand::random::<[u8; 20]>().map(|byte| format!("{byte:02x}")).concat();
        let more = format!(
            "sentinel myid {id}\nsentinel announce-ip 127.0.0.1\nsentinel monitor mymaster 127.0.0.1 {} 2\n\
             sentinel down-after-milliseconds mymaster {SILENCE}\n",
            ports[0]
        );
        let source = source(ports.len() + index);
        let conf = configure(folder, &name, *port, &source, &more)?;
        folder.start(&name, *port, [program("sentinel"), vec![conf]].concat(), Some(source))?;
    }
    if strategy == Strategy::Cluster {
        form(ports).await?;
    }
    let seeds: Vec<Address> = ports.iter().chain(sentinels).map(|port| here(*port)).collect();
    let has_replicas = strategy != Strategy::Cluster || ports.len() >= 2 * primaries(ports.len());
    if !settle(&seeds, has_replicas, Duration::from_secs(options.within)).await {
        bail!("the deployment is not healthy after {} s; on a slow machine, raise --within", options.within);
    }
    if let Some(port) = options.dashboard {
        serve_dashboard(folder, port, &seeds).await?;
    }
    let effects = ["shows this report again", "kills a node", "stops all nodes and deletes their data"];
    let rows = commands(&options.folder.dir, ports[0]).into_iter().zip(effects);
    let rows: Vec<Vec<String>> = rows.map(|(command, effect)| vec![command, format!("# {effect}")]).collect();
    println!("\n{}", crate::text::table(&rows).join("\n"));
    Ok(())
}

/// Starts a dashboard for the whole deployment, leaves it running, and prints its address.
async fn serve_dashboard(folder: &mut Folder, port: u16, seeds: &[Address]) -> Result<()> {
    let own = std::env::current_exe().context("can't find the path of this program")?;
    let watch = seeds.iter().map(Address::to_string).collect::<Vec<_>>().join(",");
    let listen = format!("--listen=127.0.0.1:{port}");
    let words = ["dashboard", "--actions", &format!("--watch={watch}"), &listen].map(str::to_owned);
    folder.start("dashboard", port, [vec![own.display().to_string()], words.to_vec()].concat(), None)?;
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_err() {
        ensure!(tokio::time::Instant::now() < deadline, "the dashboard at port {port} does not answer; see its log");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!(
        "\nThe dashboard is at http://127.0.0.1:{port}. The token for actions is in {}",
        folder.home("dashboard")?.join("log").display()
    );
    Ok(())
}

pub(super) fn here(port: u16) -> Address {
    Address { host: "127.0.0.1".to_owned(), port }
}

/// The source address of a node's connections to others. Each node has its own on the loopback interface, so that it can be cut off
/// from the other nodes alone.
fn source(index: usize) -> String {
    format!("127.0.1.{}", index + 1)
}

fn configure(folder: &Folder, name: &str, port: u16, source: &str, more: &str) -> Result<String> {
    let home = folder.home(name)?;
    let file = home.join("conf");
    let text = format!(
        "port {port}\nbind 127.0.0.1\nprotected-mode no\nbind-source-addr {source}\nenable-debug-command local\ndir \"{}\"\n{more}",
        home.display()
    );
    fs::write(&file, text).with_context(|| format!("can't write {}", file.display()))?;
    Ok(file.display().to_string())
}

pub(super) fn connect_options() -> ConnectOptions {
    ConnectOptions { user: None, passwords: Vec::new(), limit: Duration::from_secs(10), tls: None }
}

/// Sends a command to a node that has just started, and repeats it until the node is ready.
pub(super) async fn ask(port: u16, words: &[&str]) -> Result<Reply> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let said = match NodeConnection::connect(&here(port), &connect_options()).await {
            Ok(mut connection) => connection.ask(&[words.to_vec()]).await,
            Err(fault) => Err(fault),
        };
        match said.map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Error(error))) if !error.starts_with(b"LOADING") => {
                bail!("the node at port {port} refused {}: {}", words.join(" "), String::from_utf8_lossy(&error))
            }
            Ok(Some(reply @ (Reply::Simple(_) | Reply::Bulk(_) | Reply::Verbatim(..)))) => return Ok(reply),
            said if tokio::time::Instant::now() > deadline => bail!("port {port} is not ready: {said:?}; see its log"),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn text(port: u16, words: &[&str]) -> Result<String> {
    match ask(port, words).await? {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Verbatim(_, text) => {
            Ok(String::from_utf8_lossy(&text).into_owned())
        }
        other => bail!("unexpected answer from port {port}: {other:?}"),
    }
}

/// The number of primaries in a cluster of `nodes` nodes: half of them, but at least three.
fn primaries(nodes: usize) -> usize {
    (nodes / 2).max(3)
}

/// Forms a cluster from new nodes. The nodes that are no primaries become their replicas in turn.
async fn form(ports: &[u16]) -> Result<()> {
    let primaries = primaries(ports.len());
    println!("Forming a cluster of {} nodes", ports.len());
    for (index, port) in ports.iter().enumerate() {
        ask(*port, &["CLUSTER", "SET-CONFIG-EPOCH", &(index + 1).to_string()]).await?;
        if index < primaries {
            let (first, last) = (index * SLOTS / primaries, (index + 1) * SLOTS / primaries - 1);
            ask(*port, &["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()]).await?;
        }
        if index > 0 {
            let (first, bus) = (ports[0].to_string(), (ports[0] + BUS).to_string());
            ask(*port, &["CLUSTER", "MEET", "127.0.0.1", &first, &bus]).await?;
        }
    }
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for port in ports {
        while text(*port, &["CLUSTER", "NODES"]).await?.lines().filter(|line| !line.contains("handshake")).count()
            < ports.len()
        {
            ensure!(tokio::time::Instant::now() < deadline, "port {port} has not found all other nodes; see its log");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    for (index, port) in ports.iter().enumerate().skip(primaries) {
        let id = text(ports[index % primaries], &["CLUSTER", "MYID"]).await?;
        ask(*port, &["CLUSTER", "REPLICATE", &id]).await?;
    }
    Ok(())
}

/// Waits until the deployment is healthy, for at most the time `within`, and prints its state. Returns whether it is healthy.
/// Without `has_replicas`, primaries may lack a replica, because the user asked for too few nodes.
async fn settle(seeds: &[Address], has_replicas: bool, within: Duration) -> bool {
    let mut watch = Watch::new(seeds, connect_options(), Pace::default());
    let is_well = |explorer: &Explorer| {
        let topology = explorer.topology();
        let is_well = topology.health().problems.iter().all(|problem| !has_replicas && problem.text == NO_REPLICA);
        explorer.is_settled() && topology.live().count() >= seeds.len() && is_well
    };
    // After the time limit, the state is shown as it is.
    let _ = tokio::time::timeout(within, watch.until("starting the deployment", is_well)).await;
    let topology = watch.explorer().topology();
    print!("{}", report::report(topology, &topology.health()));
    is_well(watch.explorer())
}
