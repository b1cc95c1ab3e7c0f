//! `quorate up`: starts a deployment on this machine, waits until it is healthy, and leaves it running. If anything fails, it stops
//! all nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use quorate_topology::Explorer;

use super::deployment::{Deployment, Plan, Strategy, ask, here};
use super::resize::{MOST_SERVERS, Resize, resize};
use super::{DIRECTORY, DeploymentDirectory, chaos, sites};
use crate::signals::{self, INTERRUPTIONS};
use crate::text::shell_path;

/// Milliseconds of silence after which a node counts as failed.
const SILENCE: u32 = 5000;
/// The quarantine covers the default TTL of `quorate lock`.
const LOCK_REMEDIES: [(&str, &str); 2] = [("lock-quarantine", "30s"), ("ttl-clock", "steady")];
const FIRST_PORT: u16 = 7000;
/// The port that clients use unless they are told another one.
const USUAL_PORT: u16 = 6379;
/// The first free one replaces the usual port if that is taken.
const OTHER_PORTS: std::ops::Range<u16> = 6390..6400;

#[derive(clap::Parser)]
#[command(
    name = "quorate up",
    override_usage = "quorate up [OPTIONS] [STRATEGY] [-- DIRECTIVES...]\n       quorate up <COMMAND>",
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    disable_help_subcommand = true,
    about = "Start or resume a deployment on this machine, and leave it running",
    after_help = "Examples:\n  quorate up                           three nodes with profile store, as in production\n  \
                  quorate up --dashboard               then open http://127.0.0.1:7379\n  \
                  quorate up cluster --self-forming    the nodes form the cluster, and balance it\n  \
                  quorate up sentinel --nodes 5        a primary, four replicas and three Sentinels\n  \
                  quorate up sentinel --durable        no acknowledged write is lost\n  \
                  quorate up cluster -- --hz 50        with a directive for each server\n  \
                  quorate up --sites 2                 with a standby, and the links between both\n  \
                  quorate up redlock --foreground      until Ctrl+C\n  \
                  quorate up add --nodes 2             adds servers to the deployment that runs\n  \
                  quorate up remove server-4           takes one out\n  \
                  quorate chaos kill server-1          kills a node\n  \
                  quorate down --delete                stops all nodes and deletes their data"
)]
pub(crate) struct Up {
    /// Kind of deployment to start (default: one shard with `profile store`).
    #[arg(value_enum)]
    strategy: Option<Strategy>,
    #[command(subcommand)]
    resize: Option<Resize>,
    /// Number of servers (default: 6 for cluster, 5 for redlock, otherwise 3).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MOST_SERVERS)))]
    nodes: Option<u16>,
    /// Number of sites; the second one is a standby of the same kind, 100 ports higher.
    #[arg(long, default_value_t = 1, conflicts_with = "binary", value_parser = clap::value_parser!(u16).range(1..=2))]
    sites: u16,
    /// Port of the first server; the others follow, and Sentinels begin 1000 ports higher.
    #[arg(long, default_value_t = FIRST_PORT, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    port: u16,
    /// Port at which the deployment looks like one standalone server; 0 for none (default if --port is 7000: 6379, or else a
    /// free one from 6390 on).
    #[arg(long, value_name = "PORT", conflicts_with = "binary")]
    plain_port: Option<u16>,
    /// Serve the dashboard with actions, at port 7379 unless PORT is given.
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "7379")]
    dashboard: Option<u16>,
    /// Acknowledge a write only when it is on disk and on all replicas; with redlock, when it is on disk.
    #[arg(long, conflicts_with = "binary")]
    durable: bool,
    /// Let the nodes of a cluster form it and balance it by themselves, with cluster-join and cluster-balance.
    #[arg(long, conflicts_with = "binary")]
    self_forming: bool,
    /// Server program to start instead of this one: redis-server or valkey-server.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Maximum time for the nodes to become healthy. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "60", value_parser = quorate_grammar::step_limit)]
    within: Duration,
    /// Keep running, and stop all nodes at Ctrl+C or SIGTERM.
    #[arg(long)]
    foreground: bool,
    #[command(flatten)]
    directory: DeploymentDirectory,
    /// Directives for each server, as on its command line.
    #[arg(last = true, value_name = "DIRECTIVES")]
    directives: Vec<String>,
}

pub(crate) async fn up(mut options: Up) -> Result<u8> {
    if let Some(order) = options.resize.take() {
        return resize(order).await;
    }
    let mut interrupted = signals::catch(INTERRUPTIONS)?;
    let earlier = sites::open(&options.directory.dir);
    let resumes = earlier.is_some();
    let is_usual_port_taken = !resumes && options.plain_port.is_none() && is_taken(USUAL_PORT);
    let mut all = earlier.map_or_else(|| create(&mut options), Ok)?;
    ensure!(
        options.strategy.is_none_or(|strategy| strategy == all[0].plan.strategy)
            && usize::from(options.sites) <= all.len(),
        "{} has another kind of deployment; set another --dir or run quorate down --delete",
        options.directory.dir.display()
    );
    let start = async {
        match &mut all[..] {
            [deployment] if resumes => resume(&options, deployment).await,
            [deployment] => launch(&options, deployment).await,
            both if resumes => resume_sites(&options, both).await,
            both => launch_sites(&options, both).await,
        }
    };
    let launched = tokio::select! {
        launched = start => launched,
        _ = &mut interrupted => Err(anyhow!("interrupted")),
    };
    let directory = &all[0].directory;
    if let Err(error) = launched {
        // The sites have data, and their repair needs running nodes.
        ensure!(!resumes, "{error:#}. The processes keep running; quorate down stops them");
        let outcome = match sites::end_all(all.iter().map(|site| &site.directory)) {
            Ok(_) => "All nodes were stopped".to_owned(),
            Err(why) => format!("Some nodes may still run ({why:#})"),
        };
        let [.., (down, _)] = commands(&options.directory.dir);
        bail!("{error:#}. {outcome}; their logs are in {}. Before you try again: {down}", directory.path.display())
    }
    if is_usual_port_taken && options.port == FIRST_PORT {
        println!(
            "\nPort {USUAL_PORT} is taken by another program, which redis-cli would reach without -p. Connect as shown above."
        );
    }
    if options.foreground {
        println!("\nCtrl+C stops all nodes");
        interrupted.await;
        // Other commands may have restarted processes meanwhile.
        let now = sites::open(&options.directory.dir).unwrap_or(all);
        println!("{} processes were stopped", sites::end_all(now.iter().map(|site| &site.directory))?);
    }
    Ok(0)
}

/// Checks the options, and creates the directory of each site.
fn create(options: &mut Up) -> Result<Vec<Deployment>> {
    if options.strategy.is_none() {
        ensure!(
            options.binary.is_none(),
            "another program has no profiles; name the kind of deployment, such as cluster"
        );
        options.self_forming = true;
        options.durable = false;
        options.nodes.get_or_insert(3);
        options.directives.splice(0..0, ["--profile", "store"].map(str::to_owned));
    }
    let strategy = options.strategy.unwrap_or(Strategy::Cluster);
    ensure!(
        strategy == Strategy::Cluster || !options.self_forming,
        "only a cluster forms by itself; omit --self-forming"
    );
    super::directives::check(&options.directives)?;
    let count = options.nodes.unwrap_or(match strategy {
        Strategy::Replication | Strategy::Sentinel => 3,
        Strategy::Cluster => 6,
        Strategy::Redlock => 5,
    });
    ensure!(strategy != Strategy::Cluster || count >= 3, "a cluster needs at least 3 nodes; raise --nodes");
    let durable = if options.durable { durable_directives(strategy, count)? } else { Vec::new() };
    let plan = Plan {
        strategy,
        nodes: count,
        port: options.port,
        dashboard: options.dashboard,
        program: options.binary.as_ref().map(|other| vec![other.display().to_string()]),
        directives: durable.into_iter().map(str::to_owned).chain(options.directives.clone()).collect(),
        silence: Some(SILENCE),
        is_self_forming: options.self_forming,
    };
    let plain_port = plain_port(options, strategy)?;
    let path = &options.directory.dir;
    let mut all = if options.sites == 1 { vec![Deployment::create(plan, path)?] } else { sites::create(plan, path)? };
    for (site, index) in all.iter_mut().zip(0..) {
        site.plain_port = plain_port.and_then(|port| port.checked_add(index));
    }
    Ok(all)
}

fn is_taken(port: u16) -> bool {
    std::net::TcpListener::bind(("127.0.0.1", port)).is_err()
}

/// The client port that the servers share. A deployment at other ports may run beside another one, and leaves the usual port to that.
fn plain_port(options: &Up, strategy: Strategy) -> Result<Option<u16>> {
    // A second site takes the next port.
    let listen = |first: u16| {
        let bind = |port| std::net::TcpListener::bind(("127.0.0.1", port)).map(drop).map_err(|error| (port, error));
        (first..=u16::MAX).take(options.sites.into()).try_for_each(bind)
    };
    let Some(port) = options.plain_port else {
        let fits = strategy != Strategy::Redlock && options.binary.is_none() && options.port == FIRST_PORT;
        if !fits || super::directives::may_define_users(&options.directives) {
            return Ok(None);
        }
        let is_free = |port: &u16| options.dashboard != Some(*port) && listen(*port).is_ok();
        return Ok(std::iter::once(USUAL_PORT).chain(OTHER_PORTS).find(is_free));
    };
    if let (1.., Err((port, error))) = (port, listen(port)) {
        bail!("can't listen at port {port}: {error}; choose another with --plain-port");
    }
    Ok(Some(port).filter(|port| *port > 0))
}

/// The directives of `--durable`. Independent servers have no replicas, so only their disks can keep a write.
fn durable_directives(strategy: Strategy, nodes: u16) -> Result<Vec<&'static str>> {
    let mut directives = vec!["--appendonly", "yes", "--appendfsync", "always"];
    let least = match strategy {
        Strategy::Redlock => return Ok(directives),
        Strategy::Replication | Strategy::Sentinel => 2,
        Strategy::Cluster => 6,
    };
    ensure!(nodes >= least, "--durable needs a replica for each primary; raise --nodes to {least}");
    directives.extend(["--sync-replication", "yes"]);
    Ok(directives)
}

/// Starts all processes, and waits until the deployment is healthy.
async fn launch(options: &Up, deployment: &mut Deployment) -> Result<()> {
    if deployment.plan.strategy == Strategy::Cluster {
        println!("Forming a cluster of {} nodes", deployment.plan.nodes);
    }
    deployment.launch().await?;
    if deployment.plan.strategy == Strategy::Redlock && deployment.plan.program.is_none() {
        protect_locks(options, deployment).await?;
    }
    present(options, deployment).await
}

/// Sets the remedies of the manual that the user has not set. That comes after the first start, which has lost no lock.
async fn protect_locks(options: &Up, deployment: &mut Deployment) -> Result<()> {
    let (is_healthy, _) = deployment.await_health(options.within).await;
    if !is_healthy {
        return Ok(());
    }
    for port in deployment.plan.servers() {
        for (name, value) in LOCK_REMEDIES {
            if !options.directives.contains(&format!("--{name}")) {
                ask(&deployment.directory, port, &["CONFIG", "SET", name, value]).await?;
            }
        }
        ask(&deployment.directory, port, &["CONFIG", "REWRITE"]).await?;
    }
    Ok(())
}

async fn resume(options: &Up, deployment: &mut Deployment) -> Result<()> {
    println!(
        "Resuming the deployment in {}, with its data and the options of its first start",
        options.directory.dir.display()
    );
    deployment.plan.dashboard = options.dashboard;
    chaos::heal_all(&mut deployment.directory).await?;
    present(options, deployment).await
}

/// Waits until the deployment is healthy, and prints the ways to use it.
async fn present(options: &Up, deployment: &mut Deployment) -> Result<()> {
    let (is_healthy, state) = deployment.await_health(options.within).await;
    print!("{state}");
    ensure!(
        is_healthy,
        "the deployment is not healthy after {} s; on a slow machine, raise --within",
        options.within.as_secs()
    );
    if let Some(line) = deployment.serve_dashboard().await? {
        println!("\n{line}");
    }
    match deployment.plain_port {
        Some(port) if super::directives::has_profile(&deployment.plan.directives) => {
            let option = if port == 6379 { String::new() } else { format!(" -p {port}") };
            let login =
                if super::directives::password(&deployment.plan.directives).is_some() { " --askpass" } else { "" };
            println!("\nConnect with: redis-cli{option}{login}\nIn a program: redis://127.0.0.1:{port}");
        }
        Some(port) => {
            println!("\n{}\nAs one server, for any client: redis://127.0.0.1:{port}", how_to_connect(&deployment.plan))
        }
        None => println!("\n{}", how_to_connect(&deployment.plan)),
    }
    let rows = commands(&options.directory.dir).map(|(command, effect)| vec![command, format!("# {effect}")]);
    println!("\n{}", crate::text::table(&rows).join("\n"));
    Ok(())
}

async fn launch_sites(options: &Up, both: &mut [Deployment]) -> Result<()> {
    println!("Starting two sites");
    for site in &mut *both {
        site.launch().await?;
    }
    await_sites(options, both).await?;
    sites::link(both, options.within).await?;
    present_sites(options, both).await
}

async fn resume_sites(options: &Up, both: &mut [Deployment]) -> Result<()> {
    println!("Resuming the two sites in {}, with the options of their first start", options.directory.dir.display());
    sites::set_cut_off(&options.directory.dir, false)?;
    for site in &mut *both {
        chaos::heal_all(&mut site.directory).await?;
    }
    await_sites(options, both).await?;
    // A fenced site keeps its problem until the user lets it rejoin.
    sites::await_links(both, options.within, |_| true).await?;
    present_sites(options, both).await
}

async fn await_sites(options: &Up, both: &[Deployment]) -> Result<()> {
    for (name, site) in sites::NAMES.into_iter().zip(both) {
        let (is_healthy, state) = site.await_health(options.within).await;
        if !is_healthy {
            print!("{state}");
            bail!("{name} is not healthy after {} s; on a slow machine, raise --within", options.within.as_secs());
        }
    }
    Ok(())
}

/// Prints the state of both sites, and the steps through the loss of the one that takes writes.
async fn present_sites(options: &Up, both: &mut [Deployment]) -> Result<()> {
    let mut source = 0;
    for (index, site) in both.iter_mut().enumerate() {
        let (_, topology) = site.explore(options.within, Explorer::is_settled).await;
        print!("\n{}: {}", sites::NAMES[index], crate::report::report(&topology, &topology.health()));
        println!("\n{}", how_to_connect(&site.plan));
        if let Some(port) = site.plain_port {
            println!("As one server, for any client: redis://127.0.0.1:{port}");
        }
        if let Some(line) = site.serve_dashboard().await? {
            println!("{line}");
        }
        if topology.read_only().is_none() {
            source = index;
        }
    }
    let directory = &options.directory.dir;
    let old = sites::NAMES[source];
    let (name, more) = invocation(directory);
    let [of_source, of_standby] = [source, 1 - source].map(|index| here(sites::link_port(&both[index].plan)));
    let steps = [
        (format!("status --dir {}", shell_path(&directory.join(sites::NAMES[1]))), "shows site-2 again"),
        (format!("link status {of_standby}"), "shows the standby's lag"),
        (format!("chaos partition {old}{more}"), "separates the sites"),
        (format!("link promote {of_standby} --yes"), "lets the standby take writes"),
        (format!("chaos heal {old}{more}"), "the old site returns, and is fenced"),
        (format!("link rejoin {of_source}"), "makes it the standby"),
        (format!("link switch --to {of_source}"), "reverses the direction without loss"),
        (format!("down --delete{more}"), "stops both sites and deletes their data"),
    ];
    let rows = steps.map(|(words, effect)| vec![format!("{name} {words}"), format!("# {effect}")]);
    println!("\nexport QUORATE_LINK_SECRET=$(cat {})", shell_path(&directory.join(sites::SECRET)));
    println!("{}", crate::text::table(&rows).join("\n"));
    Ok(())
}

/// The command line for redis-cli, and the settings for a client library.
fn how_to_connect(plan: &Plan) -> String {
    let list = |ports: Vec<u16>| ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let port = plan.port;
    let (mode, library) = match plan.strategy {
        Strategy::Replication => ("", format!("redis://127.0.0.1:{port}")),
        Strategy::Sentinel => ("", format!("a Sentinel client for the name mymaster at {}", list(plan.sentinels()))),
        Strategy::Cluster => {
            (" -c", format!("a cluster client at {}", list(plan.servers().into_iter().take(3).collect())))
        }
        Strategy::Redlock => ("", format!("a RedLock client at {}", list(plan.servers()))),
    };
    let login = if super::directives::password(&plan.directives).is_some() { " --askpass" } else { "" };
    format!("Connect with: redis-cli{mode}{login} -p {port}\nIn a program: {library}")
}

/// The commands to continue with, and their effects. They work as they are, also if this program is not on the PATH.
fn commands(directory: &Path) -> [(String, &'static str); 4] {
    let (name, more) = invocation(directory);
    [
        (format!("{name} status{more}"), "shows this report again"),
        (format!("{name} up add{more}"), "adds a server"),
        (format!("{name} chaos kill server-1{more}"), "kills a node"),
        (format!("{name} down --delete{more}"), "stops all nodes and deletes their data"),
    ]
}

/// The word that starts this program, and the option for the directory if it needs one.
fn invocation(directory: &Path) -> (String, String) {
    let name = match std::env::current_exe().and_then(|own| own.canonicalize()) {
        Ok(own) if !is_on_path(&own) => shell_path(&own),
        _ => "quorate".to_owned(),
    };
    let more =
        if directory == Path::new(DIRECTORY) { String::new() } else { format!(" --dir {}", shell_path(directory)) };
    (name, more)
}

/// Whether a shell starts this program when it reads `quorate`.
fn is_on_path(own: &Path) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let first = std::env::split_paths(&path).find_map(|directory| directory.join("quorate").canonicalize().ok());
    first.is_some_and(|first| first == own)
}
