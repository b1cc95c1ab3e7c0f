//! `quorate status`: explores a deployment once, prints its state, and reports its health as exit status.

use std::time::Duration;

use quorate_access::{Login, TARGET_HELP, Target, call_once, is_tls_mismatch};
use quorate_topology::{Address, HealthVerdict, Problem, Topology};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::init::FEWEST_HOSTS;
use crate::local::RosterDirectory;
use crate::options::NodeOptions;
use crate::report;
use crate::watch::Watch;
use crate::{advice, json, text};

/// The exit status if the state is unknown.
pub(crate) const UNKNOWN: u8 = 3;
/// The time that a client port gets to accept a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

#[derive(clap::Parser)]
#[command(
    name = "quorate status",
    about = "Show the state of a deployment and its problems",
    after_help = "Exit status:\n  \
                  0   healthy\n  \
                  1   degraded: everything works, but something is missing\n  \
                  2   down: some data takes no writes\n  \
                  3   unknown: no node answered, or the TLS options are invalid\n  \
                  64  wrong arguments\n\n\
                  Examples:\n  \
                  quorate status shop                       the deployment of quorate init shop\n  \
                  quorate status                            the deployment that quorate up started in this directory\n  \
                  quorate status 127.0.0.1:6379             any server, Sentinel or cluster node will do\n  \
                  quorate status --json 127.0.0.1:26379     prints JSON for programs\n  \
                  quorate status --live 127.0.0.1:6379      asks only this process, for the health check of a container\n  \
                  quorate status --quiet db1:6379 || page   for probes: prints nothing, only sets the exit status"
)]
pub(crate) struct Options {
    #[arg(value_name = "TARGET", help = format!("{TARGET_HELP} Default: that of quorate up."))]
    nodes: Vec<Target>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print nothing.
    #[arg(long, short, conflicts_with = "json")]
    quiet: bool,
    /// Test only whether these processes answer, even with an error; the exit status is 0 or 3.
    #[arg(long, conflicts_with = "json")]
    live: bool,
    /// Leave backups, restores, links, proxies and maxmemory out of the verdict, for scripts that wait between restarts.
    #[arg(long, conflicts_with = "live")]
    nodes_only: bool,
    #[command(flatten)]
    directory: RosterDirectory,
    #[command(flatten)]
    access: NodeOptions,
}

pub(crate) async fn show(options: Options) -> anyhow::Result<u8> {
    let (target, roster) = options.directory.locate(&options.nodes)?;
    let login = options.access.login(&target)?;
    if options.live {
        let target = target.one_node().unwrap_or(target);
        return Ok(probe(&target.addresses, login, options.quiet).await);
    }
    let mut watch = Watch::following(&target, roster, login);
    let is_whole = watch.explore().await;
    let topology = watch.explorer().topology();
    let mut health = if options.nodes_only { topology.health_of_nodes() } else { topology.health() };
    advice::complete(&mut health, &options.access.login.words(&target));
    health.warnings.extend(absent_hosts(&target, topology));
    if target.is_listed && !options.quiet {
        health.warnings.extend(closed_client_ports(topology).await);
    }
    if options.json {
        println!("{:#}", json::topology(topology, &health));
    } else if !options.quiet {
        print!("{}", report::report(topology, &health));
        if !is_whole || watch.explorer().is_full() {
            println!("{}", text::plain("The report is incomplete: nodes are too slow (see --timeout) or too many."));
        }
    }
    Ok(health.verdict.exit_status())
}

/// The hosts of a deployment's directory that neither answer nor are members. The cluster does not miss them, so these are warnings.
fn absent_hosts(target: &Target, topology: &Topology) -> Vec<Problem> {
    let Some(directory) = target.directory.as_deref().map(text::shell_path) else { return Vec::new() };
    let first_step = if target.addresses.len() > FEWEST_HOSTS { "" } else { "add another host and then " };
    let warning = |address: &Address| {
        let text = format!(
            "is in the directory, but does not answer and is no member. \
             Start it, or {first_step}run quorate init {directory} --remove {}",
            address.host
        );
        Problem::new(HealthVerdict::Healthy, Some(address), text)
    };
    target.addresses.iter().filter(|address| topology.node(address).is_none()).map(warning).collect()
}

/// The client ports that this machine can't reach. Proxies don't need them, so these are warnings.
async fn closed_client_ports(topology: &Topology) -> Vec<Problem> {
    let mut attempts = JoinSet::new();
    for (node, facts) in topology.live().filter(|(_, facts)| !facts.turns_clients_away) {
        let Some(port) = facts.plain_ports.into_iter().rfind(|port| *port > 0) else { continue };
        let address = node.address.clone();
        attempts.spawn(async move {
            let connected = tokio::time::timeout(CONNECT_LIMIT, TcpStream::connect((address.host.as_str(), port))).await;
            if matches!(connected, Ok(Ok(_))) {
                return None;
            }
            let text = format!(
                "its client port {port} is closed to this machine, so only a proxy could serve applications here. Check the firewall"
            );
            Some(Problem::new(HealthVerdict::Healthy, Some(&address), text))
        });
    }
    let mut warnings = Vec::from_iter(attempts.join_all().await.into_iter().flatten());
    warnings.sort();
    warnings
}

/// Sends a PING to each process, without a login. Also a process that wants a password or TLS, or loads its dataset is alive.
async fn probe(nodes: &[Address], login: Login, is_quiet: bool) -> u8 {
    let login = login.anonymous();
    let mut status = 0;
    for node in nodes {
        let said = match call_once(node, &login, &["PING"]).await {
            Ok(_) => "answers".to_owned(),
            Err(fault) if is_tls_mismatch(&fault) => format!("answers, but {fault}"),
            Err(fault) => {
                status = UNKNOWN;
                format!("does not answer: {fault}")
            }
        };
        if !is_quiet {
            println!("{node} {}", text::plain(&said));
        }
    }
    status
}
