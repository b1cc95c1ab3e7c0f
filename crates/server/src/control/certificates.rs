//! Reads the certificates of a server or a Sentinel, at its start and for CONFIG SET. They then follow their files by themselves.

use std::net::{IpAddr, UdpSocket};

use quorate_config::{Config, Profile};
use quorate_tls::{Contexts, Error};

use crate::os::log;

/// The settings for encrypted connections; `None` without TLS.
///
/// # Errors
/// The files are invalid, or worse than those in use. The log has the error, too.
pub fn load(config: &Config, in_use: Option<&Contexts>) -> Result<Option<Contexts>, Error> {
    if !config.tls.is_used() && config.plain.tls_port == 0 {
        return Ok(None);
    }
    watched(config, in_use).map(Some).inspect_err(|error| log::warning(&error.to_string()))
}

fn watched(config: &Config, in_use: Option<&Contexts>) -> Result<Contexts, Error> {
    let contexts = Contexts::load_for(&config.tls, own_name(config).as_slice())?;
    if let Some(old) = in_use
        && let Some(doubt) = contexts.may_replace(old)?
    {
        log::warning(&format!("WARNING: {doubt}"));
    }
    contexts.watch(log::warning)?;
    Ok(contexts)
}

/// The name or the address that `quorate init` got for this host, as far as the configuration shows it.
fn own_name(config: &Config) -> Option<String> {
    if config.general.profile == Profile::None {
        return None;
    }
    if let Some(name) = &config.cluster.announce_hostname {
        return Some(name.to_string());
    }
    let bound = Vec::from_iter(config.network.bind.iter().filter_map(|name| name.to_string().parse::<IpAddr>().ok()));
    // Only an address of this machine can be bound. The socket sends nothing.
    let is_own = |ip: &IpAddr| if ip.is_loopback() { bound.contains(ip) } else { UdpSocket::bind((*ip, 0)).is_ok() };
    let seeds = config.cluster.join.iter().filter_map(|seed| seed.host.parse().ok());
    match Vec::from_iter(seeds.filter(is_own))[..] {
        [only] => Some(only.to_string()),
        _ => None,
    }
}
