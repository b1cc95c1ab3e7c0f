//! `quorate dashboard`: serves a page that shows a deployment live.
//!
//! ```text
//!  nodes ◄──► Watch ──► state ──► (server-sent events) ──► the page
//!               ▲                                            │
//!               └── plans and jobs ◄─── gate ◄───────────────┘
//! ```
//!
//! One loop owns the watch. Requests that only read get the state that it published last. Requests that change something reach the
//! loop through `gate`, which checks their rights. Without `--actions` it refuses them all. Requests about a single node, such as
//! its slow log or its keys, don't need the loop: `inspector` asks the node.

mod advice;
mod assets;
mod board;
mod colours;
mod directory;
mod figures;
mod gate;
mod http;
mod inspector;
mod jobs;
mod state;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use quorate_access::{Login, TARGET_HELP, Target};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use self::board::Board;
use self::jobs::Jobs;
use crate::local::RosterDirectory;
use crate::options::NodeOptions;
use crate::watch::Watch;

/// The longest time between two publications of the state. Events and progress of jobs are published earlier.
const LONGEST_PUBLISH_PAUSE: Duration = Duration::from_secs(1);
/// The shortest time between two publications.
const SHORTEST_PUBLISH_PAUSE: Duration = Duration::from_millis(100);
/// The variable that may hold the token, which keeps it out of process lists.
const TOKEN: &str = "QUORATE_DASHBOARD_TOKEN";

#[derive(clap::Parser)]
#[command(
    name = "quorate dashboard",
    about = "Serve a page that shows a deployment live",
    after_help = "With --actions, the page asks for a token. Set it in QUORATE_DASHBOARD_TOKEN; otherwise the command creates one and \
                  prints it.\n\n\
                  Examples:\n  \
                  quorate dashboard                                        the deployment that quorate up started in this directory\n  \
                  quorate dashboard shop                                   then open http://127.0.0.1:7379\n  \
                  quorate dashboard --watch db1:26379,db2:26379 --actions  several addresses, in case some nodes are down\n  \
                  quorate dashboard --watch db1:7000 --listen 0.0.0.0:80 --name board.example"
)]
pub(crate) struct Options {
    #[arg(value_name = "TARGET", help = format!("{TARGET_HELP} Default: that of quorate up."))]
    nodes: Vec<Target>,
    /// The deployment, as an option.
    #[arg(long, value_name = "TARGET")]
    watch: Vec<Target>,
    /// Address of the page.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7379")]
    listen: SocketAddr,
    /// Accept requests for this host name, besides localhost and IP addresses. Other names are refused, because a foreign web page
    /// could use them (DNS rebinding).
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<String>,
    /// Allow clients with the token to fail over, to add and remove nodes, to rebalance, to browse keys, and to run commands.
    #[arg(long)]
    actions: bool,
    #[command(flatten)]
    directory: RosterDirectory,
    #[command(flatten)]
    access: NodeOptions,
}

pub(crate) async fn show(options: Options) -> anyhow::Result<u8> {
    let (target, roster) = options.directory.locate(&[options.nodes, options.watch].concat())?;
    let listener = quorate_http::bind(options.listen).and_then(TcpListener::from_std);
    let listener = listener.with_context(|| format!("can't bind {}", options.listen))?;
    let place = listener.local_addr().context("can't read the address of the listener")?;
    let token = options.actions.then(|| match std::env::var(TOKEN) {
        Ok(token) if !token.is_empty() => token,
        _ => {
            let token = format!("{:032x}", rand::random::<u128>());
            println!("The token for actions is {token}");
            token
        }
    });
    println!("The page is at http://{place}");
    let gate = gate::Gate { names: options.names, token };
    let login_words = advice::login_words(&options.access.login, &target);
    // The first process of a container ignores signals without a handler.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        () = serve(listener, Watch::following(&target, roster, options.access.login(&target)?), gate, login_words) => {}
        _ = terminate.recv() => {}
    }
    Ok(0)
}

/// Serves the page at `address` forever, on a thread of its own, without actions. It explores the deployment from `node`. Returns
/// the address, because port 0 picks any free port.
///
/// # Errors
/// The address can't be bound, or the thread can't be started.
pub fn start(address: SocketAddr, node: SocketAddr, password: Option<String>) -> std::io::Result<SocketAddr> {
    let login = Login { passwords: password.into_iter().collect(), ..Login::default() };
    quorate_http::spawn("dashboard", address, async move |listener| {
        serve(listener, Watch::new(&[node.into()], login), gate::Gate::default(), Vec::new()).await;
    })
}

/// Serves the page forever.
async fn serve(listener: TcpListener, watch: Watch, gate: gate::Gate, login_words: Vec<String>) {
    let mut watch = watch.with_records();
    let login = watch.login().clone();
    let (board, mut requests) = Board::new(login_words);
    let may_act = gate.token.is_some();
    let mut jobs = Jobs::new(login.clone());
    let local = tokio::task::LocalSet::new();
    let everything = async {
        let parts = http::Service { board: Rc::clone(&board), gate, login };
        tokio::task::spawn_local(http::accept(listener, parts));
        let mut published = Instant::now();
        let mut last_event = 0;
        loop {
            let due = published + LONGEST_PUBLISH_PAUSE;
            let mut was_asked = false;
            tokio::select! {
                () = watch.step() => {}
                Some(request) = requests.recv() => {
                    jobs.on_request(request, watch.explorer().topology());
                    was_asked = true;
                }
                () = jobs.progress() => {}
                () = tokio::time::sleep_until(due) => {}
            }
            let newest = watch.explorer().event_count();
            let has_news = newest != last_event || jobs.has_news();
            let age = published.elapsed();
            // A client that has started a job must find it in the next state.
            if age >= LONGEST_PUBLISH_PAUSE || has_news && (age >= SHORTEST_PUBLISH_PAUSE || was_asked) {
                last_event = newest;
                board.publish(&watch, &mut jobs, may_act, age >= LONGEST_PUBLISH_PAUSE);
                // The pause begins afterwards, so that a slow judgement leaves time for answers and requests.
                published = Instant::now();
            }
        }
    };
    local.run_until(everything).await
}
