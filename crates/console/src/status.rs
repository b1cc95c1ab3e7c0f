//! `quorate status`: explores a deployment once, prints its state, and reports its health as exit status.

use std::time::Duration;

use quorate_topology::{Address, Explorer, HealthVerdict};

use crate::connection::call_once;
use crate::local::RosterFolder;
use crate::options::{Access, ConnectOptions, address};
use crate::report;
use crate::watch::Watch;
use crate::{json, text};

/// The time limit is this many times the limit of an answer, plus 5 s.
const ROUNDS: u32 = 6;
/// The exit status if the state is unknown.
pub(crate) const UNKNOWN: u8 = 3;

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
                  Set the password in QUORATE_AUTH or REDISCLI_AUTH. If Sentinels have another password, set QUORATE_SENTINEL_AUTH \
                  too.\n\n\
                  Examples:\n  \
                  quorate status                            the deployment that quorate up started in this folder\n  \
                  quorate status 127.0.0.1:6379             any server, Sentinel or cluster node will do\n  \
                  quorate status --json 127.0.0.1:26379     prints JSON for programs\n  \
                  quorate status --live 127.0.0.1:6379      asks only this process, for the health check of a container\n  \
                  quorate status --quiet db1:6379 || page   for probes: prints nothing, only sets the exit status"
)]
pub(crate) struct Options {
    /// Addresses of any nodes of the deployment, which lead to all others; give several in case some are down. Without any, show the
    /// deployment that quorate up started.
    #[arg(value_name = "HOST:PORT", value_parser = address)]
    nodes: Vec<Address>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print nothing.
    #[arg(long, short, conflicts_with = "json")]
    quiet: bool,
    /// Test only whether these processes answer, even with an error; the exit status is 0 or 3.
    #[arg(long, conflicts_with = "json")]
    live: bool,
    /// Leave backups, restores and links out of the verdict, for scripts that wait between restarts.
    #[arg(long, conflicts_with = "live")]
    nodes_only: bool,
    #[command(flatten)]
    folder: RosterFolder,
    #[command(flatten)]
    access: Access,
}

pub(crate) async fn show(options: Options) -> anyhow::Result<u8> {
    let connect_options = options.access.connect_options()?;
    let (seeds, roster) = options.folder.locate(&options.nodes)?;
    if options.live {
        return Ok(probe(&seeds, connect_options, options.quiet).await);
    }
    let timeout = connect_options.limit * ROUNDS + Duration::from_secs(5);
    let mut watch = Watch::following(&seeds, roster, connect_options);
    let explored = watch.until("exploring the deployment", Explorer::is_settled);
    let is_whole = tokio::time::timeout(timeout, explored).await.is_ok();
    let topology = watch.explorer().topology();
    let mut health = if options.nodes_only { topology.health_of_nodes() } else { topology.health() };
    let access = options.access.words();
    for problem in health.problems.iter_mut().chain(&mut health.warnings) {
        problem.text = quorate_advice::with_options(&problem.text, &access);
    }
    if options.json {
        println!("{:#}", json::topology(topology, &health));
    } else if !options.quiet {
        print!("{}", report::report(topology, &health));
        if !is_whole || watch.explorer().is_full() {
            println!("{}", text::plain("The report is incomplete: nodes are too slow (see --timeout) or too many."));
        }
    }
    Ok(match health.verdict {
        HealthVerdict::Healthy => 0,
        HealthVerdict::Degraded => 1,
        HealthVerdict::Down => 2,
        HealthVerdict::Unreachable => UNKNOWN,
    })
}

/// Sends a PING to each process, without a login. Also a process that wants a password or loads its dataset is alive.
async fn probe(nodes: &[Address], connect_options: ConnectOptions, is_quiet: bool) -> u8 {
    let connect_options = ConnectOptions { passwords: Vec::new(), ..connect_options };
    let mut status = 0;
    for node in nodes {
        let said = match call_once(node, &connect_options, &["PING"]).await {
            Ok(_) => "answers".to_owned(),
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
