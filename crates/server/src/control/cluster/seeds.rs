//! Resolves the names in `cluster-join`, each time that the machine asks for the addresses. A thread of its own does
//! that, because an answer may take long. Meanwhile, further requests start no other thread.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::{Address, Input, Seed};
use quorate_config::{Config, JoinAddress};

use super::settings;
use crate::control::server::Server;
use crate::os::dial;
use crate::os::log;
use crate::os::process::plain;

/// Most addresses of one name that are used.
const ADDRESSES_MAX: usize = 4096;

/// Reports the addresses by [`Input::Seeds`], some time later.
pub(super) fn find(server: &Arc<Server>) {
    let Some(node) = server.node() else { return };
    if node.finds_seeds.swap(true, Ordering::AcqRel) {
        return;
    }
    let listener = Arc::downgrade(server);
    let config = server.config.load_full();
    let look_up = move || {
        let seeds = resolve(&config);
        // The server may have ended meanwhile.
        let Some(server) = listener.upgrade() else { return };
        let node = server.node().expect("a node never leaves its server");
        node.finds_seeds.store(false, Ordering::Release);
        node.submit(&server, Input::Seeds(seeds));
    };
    if let Err(error) = std::thread::Builder::new().name("seeds".to_owned()).spawn(look_up) {
        node.finds_seeds.store(false, Ordering::Release);
        log::warning(&format!("Can't start a thread to resolve cluster-join: {}", plain(&error)));
    }
}

/// All addresses that can be found. A name that can't be resolved yet is no error: its nodes may start later.
fn resolve(config: &Config) -> Vec<Seed> {
    let mut seeds = Vec::new();
    for (word, address) in config.cluster.join.iter().enumerate() {
        let (port, bus_port) = ports(config, address);
        match dial::resolve(&address.host, port) {
            Ok(found) => {
                // A name may list an address twice.
                let ips: BTreeSet<String> =
                    found.iter().take(ADDRESSES_MAX).map(|found| found.ip().to_canonical().to_string()).collect();
                let place = |ip: String| Address { ip: Some(ip.into()), port, second_port: 0, bus_port };
                let name = if address.host.parse::<IpAddr>().is_ok() { None } else { Some(&address.host) };
                seeds.extend(ips.into_iter().map(|ip| Seed { word, name: name.cloned(), address: place(ip) }));
            }
            Err(error) => log::verbose(&format!("Can't resolve {} of cluster-join: {}", address.host, plain(&error))),
        }
    }
    seeds
}

/// The ports for clients and of the bus. A node without ports in `cluster-join` has the same as this one.
fn ports(config: &Config, address: &JoinAddress) -> (u16, u16) {
    match (address.port, address.bus_port) {
        (Some(port), Some(bus_port)) => (port, bus_port),
        (Some(port), None) => (port, port.saturating_add(settings::BUS_OFFSET)),
        (None, _) => (settings::client_port(config), settings::bus_port(config)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::{Mode, Source, load};

    use super::*;

    #[test]
    fn a_seed_without_ports_has_those_of_this_node() {
        let text = "port 7000\ncluster-port 7001\ncluster-join 10.0.0.1 [::1]:8000 10.0.0.3:9000@9001\n";
        let config = load(Mode::Server, &[Source::Text(text.into())]).unwrap().config;
        let shown = Vec::from_iter(resolve(&config).into_iter().map(|Seed { word, address, .. }| {
            format!("{word} {} {} {}", address.ip.as_deref().unwrap(), address.port, address.bus_port)
        }));
        assert_eq!(shown, ["0 10.0.0.1 7000 7001", "1 ::1 8000 18000", "2 10.0.0.3 9000 9001"]);
    }
}
