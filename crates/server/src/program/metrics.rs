//! The endpoint for Prometheus at `metrics-port`, in a server or a Sentinel. `crate::metrics` defines the
//! metrics.
//!
//! A server reads its own state directly, so neither a password nor `maxclients` prevents this. Only the loop of a
//! Sentinel may access its state, so the endpoint connects to it like a client, as a user that only this process knows.
//! It uses TLS only if `port` is 0. Then the Sentinel must trust the CA of its own certificate (`tls-ca-cert-file`).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorate_client::{Client, Reply};
use quorate_config::Config;
use quorate_stdx::auth_request;
use quorate_tls::{Contexts, Outgoing};
use quorate_topology::{Facts, Info, Question};

use crate::admin;
use crate::control::server::Server;
use crate::metrics::{self, ClusterReplies, Said, Told};
use crate::os::dial::own_address;
use crate::os::log;

/// Time for a Sentinel to answer its own endpoint.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(5);
/// The user as which the endpoint reads the state of its Sentinel.
pub(crate) const OWN_USER: &[u8] = b"quorate-metrics";

/// Starts the endpoint of a server if it is configured.
pub fn of_server(server: &Arc<Server>) -> anyhow::Result<()> {
    let told = Arc::clone(server);
    let told = move || {
        let cluster = told.node().map(|node| ClusterReplies {
            info: admin::cluster::read::info_of(&told, node),
            nodes: node.look(|machine| machine.lines()).iter().map(|line| line.to_line() + "\n").collect(),
        });
        Some(Said::of_server(&admin::info::everything(&told), cluster.as_ref()))
    };
    start(&server.config.load(), Arc::new(told))
}

/// The same for a proxy. It shows nothing about data or roles, so that no dashboard takes it for a host.
pub fn of_proxy(server: Arc<Server>) -> anyhow::Result<()> {
    let config = server.config.load_full();
    let told = move || {
        let lines = admin::info::text(&server, &[b"server", b"clients", b"memory", b"cpu", b"gateway"]);
        Some(Said { info: Info::of(&lines.to_text()), ..Said::default() })
    };
    start(&config, Arc::new(told))
}

/// Starts the endpoint of a Sentinel if it is configured. `tls` contains the settings of its own TLS port, and
/// `password` is that of `OWN_USER`.
pub fn of_sentinel(config: &Config, tls: Option<&Contexts>, password: [u8; 32]) -> anyhow::Result<()> {
    let address = own_address(config);
    let context = tls.filter(|_| config.network.port == 0).map(|tls| tls.outgoing().clone());
    let told = move || match ask(address, context.as_ref(), &password) {
        Ok(said) => Some(said),
        Err(error) => {
            log::warning(&format!("Can't read the metrics from this Sentinel at {address}: {error}"));
            None
        }
    };
    start(config, Arc::new(told))
}

fn start(config: &Config, told: Arc<Told>) -> anyhow::Result<()> {
    let (Some(host), port @ 1..) = (config.metrics.address(), config.metrics.port) else { return Ok(()) };
    let address = SocketAddr::new(host, port);
    metrics::start(address, told).with_context(|| format!("can't serve metrics at {address}"))?;
    log::notice(&format!("Metrics are at http://{address}/metrics"));
    Ok(())
}

fn ask(address: SocketAddr, context: Option<&Outgoing>, password: &[u8]) -> io::Result<Said> {
    let mut client = Client::connect_over(address, context, SENTINEL_TIMEOUT)?;
    client.call(&auth_request(Some(OWN_USER), password))?;
    let ask = |questions: &[Question]| -> Option<Vec<Reply>> {
        for question in questions {
            client.push(&question.words());
        }
        client.flush().ok()?;
        questions.iter().map(|_| client.receive().ok()).collect()
    };
    let (info, facts) = Facts::ask(ask).ok_or_else(|| io::Error::other("no valid answer"))?;
    Ok(Said { info, cluster: None, facts: Some(facts) })
}
