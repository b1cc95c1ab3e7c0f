//! The deployment of a demonstration: that of `quorate up`, on free ports and in a temporary directory.

use std::cell::RefCell;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Result, bail, ensure};
use quorate_console::{Deployment, Plan, Strategy};

use crate::interrupt::{self, PROBE_PAUSE, STEP_LIMIT};
use crate::node::Node;
use crate::screen::Screen;

/// Servers that a demonstration may add later.
const SPARE: u16 = 2;

/// Its processes end with this value, unless [`Local::keep`] is called.
pub(crate) struct Local {
    deployment: Rc<RefCell<Deployment>>,
    pub(crate) plan: Plan,
    place: Option<tempfile::TempDir>,
    _reservation: UdpSocket,
}

#[derive(Default, clap::Args)]
pub(crate) struct Setup {
    /// Server program to run instead of this one: redis-server, valkey-server or another quorate.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Serve the dashboard at this port of 127.0.0.1 during the demonstration (without a value: 7379).
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "7379")]
    dashboard: Option<u16>,
}

impl Setup {
    /// Whether the program is Redis or Valkey, which don't know our directives.
    pub(crate) fn is_another(&self) -> bool {
        let name = self.binary.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        ["redis-server", "valkey-server"].iter().any(|other| name.starts_with(other))
    }
}

/// A plan for servers that keep their data only in memory, and otherwise have default settings.
pub(crate) fn plan(strategy: Strategy, nodes: u16, setup: &Setup) -> Plan {
    let words = |path: &Path| {
        let word = (!setup.is_another()).then(|| "server".to_owned());
        [path.display().to_string()].into_iter().chain(word).collect()
    };
    let directives = ["--save", "", "--repl-diskless-sync-delay", "0"].map(str::to_owned).to_vec();
    let program = setup.binary.as_deref().map(words);
    let dashboard = setup.dashboard;
    Plan { strategy, nodes, port: 0, dashboard, program, directives, silence: None, is_self_forming: false }
}

impl Local {
    /// Starts the deployment, and waits until it is healthy.
    pub(crate) fn up(mut plan: Plan, screen: &mut Screen) -> Result<Local> {
        let (port, reservation) = reserve_ports(&plan)?;
        plan.port = port;
        let place = tempfile::Builder::new().prefix("quorate-demo-").tempdir()?;
        let mut deployment = Deployment::create(plan.clone(), &place.path().join("nodes"))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let launched = runtime.block_on(async {
            tokio::select! {
                launched = launch(&mut deployment) => launched,
                error = interrupted() => Err(error),
            }
        });
        let local = Local {
            deployment: Rc::new(RefCell::new(deployment)),
            plan,
            place: Some(place),
            _reservation: reservation,
        };
        if let Some(line) = launched? {
            screen.event(line);
        }
        Ok(local)
    }

    pub(crate) fn nodes(&self, ports: Vec<u16>) -> Vec<Node> {
        ports.into_iter().map(|port| Node::new(Rc::clone(&self.deployment), port)).collect()
    }

    /// Starts the server with this index, behind those of the plan.
    pub(crate) fn add_server(&self, index: u16) -> Result<Node> {
        let port = self.deployment.borrow_mut().start_server(index)?;
        Ok(Node::new(Rc::clone(&self.deployment), port))
    }

    /// A path in the temporary directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.place.as_ref().expect("only `keep` takes the directory").path().join(name)
    }

    /// Leaves the processes running, and prints how to end them.
    pub(crate) fn keep(mut self) {
        println!("To stop them and delete their files: quorate down --delete --dir {}", self.file("nodes").display());
        let _ = self.place.take().map(tempfile::TempDir::keep);
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if self.place.is_some() {
            self.deployment.borrow().kill_all();
        }
    }
}

/// Finds the first of enough free ports. No other demonstration takes them while the socket lives.
fn reserve_ports(plan: &Plan) -> Result<(u16, UdpSocket)> {
    for step in 0..90 {
        // All are below the ports of outgoing connections.
        let port = 1100 + ((std::process::id() + step) % 90 * 10) as u16;
        // The ports are free until the servers listen, and after each kill. No server uses UDP.
        let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        let wider = Plan { port, nodes: plan.nodes + SPARE, dashboard: None, ..plan.clone() };
        if wider.require_free_ports().is_ok() {
            return Ok((port, reservation));
        }
    }
    bail!("found no free ports")
}

/// Returns the line about the dashboard, if there is one.
async fn launch(deployment: &mut Deployment) -> Result<Option<String>> {
    deployment.launch().await?;
    let (is_healthy, state) = deployment.await_health(STEP_LIMIT).await;
    ensure!(is_healthy, "the servers are not healthy after {} s:\n{state}", STEP_LIMIT.as_secs());
    deployment.serve_dashboard().await
}

async fn interrupted() -> anyhow::Error {
    loop {
        match interrupt::check() {
            Ok(()) => tokio::time::sleep(PROBE_PAUSE).await,
            Err(error) => return error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_demonstrations_get_different_ports_before_any_server_listens() {
        let plan = plan(Strategy::Replication, 3, &Setup::default());
        let (first, _reservation) = reserve_ports(&plan).unwrap();
        let (second, _) = reserve_ports(&plan).unwrap();
        assert_ne!(first, second);
    }
}
