//! Leads connections to the address of a Service to one of its pods, as kube-proxy does.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;

use super::api::SERVICES;
use super::{Kubernetes, TICK, key, list, text};
use crate::Traffic;

/// A port of a Service.
struct Port {
    listener: TcpListener,
    namespace: String,
    service: String,
    name: Value,
}

pub(super) fn serve(kubernetes: &Kubernetes, traffic: &Traffic) {
    let mut ports: BTreeMap<SocketAddr, Port> = BTreeMap::new();
    let mut turn = 0;
    while traffic.goes_on() {
        for object in kubernetes.api.all(SERVICES) {
            let Ok(ip) = text(&object["spec"]["clusterIP"]).parse::<IpAddr>() else { continue };
            for port in list(&object["spec"]["ports"]) {
                let address = SocketAddr::new(ip, number(&port["port"]));
                ports.entry(address).or_insert_with(|| {
                    kubernetes.network.add_address(ip);
                    let listener = TcpListener::bind(address).expect("the address is new");
                    listener.set_nonblocking(true).expect("it is a socket");
                    let (namespace, service) = key(&object);
                    Port { listener, namespace, service, name: port["name"].clone() }
                });
            }
        }
        let mut waiting: Vec<PollFd<'_>> =
            ports.values().map(|port| PollFd::new(&port.listener, PollFlags::IN)).collect();
        // After an interruption, the listeners are tried all the same.
        let _ = poll(&mut waiting, Timespec::try_from(TICK).ok().as_ref());
        for port in ports.values() {
            let Ok((client, _)) = port.listener.accept() else { continue };
            let targets = targets(kubernetes, port);
            turn += 1;
            if let Some(&target) = targets.get(turn % targets.len().max(1)) {
                std::thread::spawn(move || relay(&client, target));
            }
        }
    }
}

fn number(port: &Value) -> u16 {
    port.as_u64().and_then(|port| port.try_into().ok()).expect("a port is a small number")
}

/// The pods that are ready. If there are none, those that still serve while they end.
fn targets(kubernetes: &Kubernetes, port: &Port) -> Vec<SocketAddr> {
    let slices = kubernetes.api.slices(&port.namespace, &port.service);
    let with = |condition: &str| {
        let mut targets = Vec::new();
        for slice in &slices {
            let Some(target) = list(&slice["ports"]).iter().find(|other| other["name"] == port.name) else { continue };
            let fit = list(&slice["endpoints"]).iter().filter(|one| one["conditions"][condition] == true);
            let ips = fit.filter_map(|one| text(&one["addresses"][0]).parse().ok());
            targets.extend(ips.map(|ip| SocketAddr::new(ip, number(&target["port"]))));
        }
        targets
    };
    Some(with("ready")).filter(|ready| !ready.is_empty()).unwrap_or_else(|| with("serving"))
}

/// Passes bytes in both directions, until either side closes.
///
/// # Errors
/// The target takes no connection within 5 s.
pub fn relay(client: &TcpStream, target: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect_timeout(&target, Duration::from_secs(5))?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        // However one direction ends, the other one ends with it.
        let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
        let _ = to.shutdown(Shutdown::Both);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| copy(client, &server));
        copy(&server, client);
    });
    Ok(())
}
