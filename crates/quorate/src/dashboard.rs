//! The dashboard of a server or a Sentinel, which the directive `dashboard` enables. It is the page of
//! `quorate dashboard` for the deployment of this process. It allows no actions: these need
//! `quorate dashboard --actions`.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use quorate_config::Config;
use quorate_server::os::dial::own_address;
use quorate_server::os::log;

/// Starts the page if it is configured.
///
/// # Errors
/// The page can't be served at this address.
pub(crate) fn start(config: &Config) -> anyhow::Result<()> {
    let (Some(host), port @ 1..) = (config.dashboard.address(), config.dashboard.port) else { return Ok(()) };
    let address = SocketAddr::new(host, port);
    ensure!(config.network.port > 0, "the dashboard needs a port without TLS: set port to a value above 0");
    let password = config.security.password.as_ref();
    let password = password.map(|secret| String::from_utf8_lossy(secret.reveal()).into_owned());
    quorate_console::serve_dashboard(address, own_address(config), password)
        .with_context(|| format!("can't serve the dashboard at {address}"))?;
    log::notice(&format!("The dashboard is at http://{address}"));
    Ok(())
}
