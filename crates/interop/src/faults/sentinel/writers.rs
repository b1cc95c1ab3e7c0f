//! Runs clients that write consecutive numbers, and records which were acknowledged, and when.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};

use super::super::written::{self, CONNECT, Clients, PACE, Shared, Written};
use super::{CLIENTS, Deployment, Lan, NAME, SENTINEL_PORT, SENTINELS, SERVER_PORT, SERVERS, address};

/// A roaming client gives up a connection after this time without a reply.
const TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A client on a host of its own, which writes to the primary that the Sentinels name.
    Roaming,
    /// A client on the first primary's host, which writes only to that server.
    Pinned,
}

/// Starts `count` clients of one kind.
pub(super) fn start(deployment: &Deployment, kind: Kind, count: usize) -> Clients {
    let host = if kind == Kind::Pinned { 0 } else { CLIENTS };
    Clients::start(count, |number| {
        let enter = deployment.hosts.lan.entrance(host);
        move |shared: &Shared| enter().map_or_else(|_| Vec::new(), |()| write(kind, &key(kind, number), shared))
    })
}

/// When the writes were acknowledged that `server` does not have; `None` if it does not answer.
pub(super) fn lost(deployment: &Deployment, server: usize, kind: Kind, clients: &[Written]) -> Option<Vec<Instant>> {
    let mut lost = Vec::new();
    for (number, written) in clients.iter().enumerate() {
        lost.extend(written::lost(written, deployment.server(server, &["SMEMBERS", &key(kind, number)])?)?);
    }
    Some(lost)
}

fn key(kind: Kind, number: usize) -> String {
    format!("{kind:?}:{number}")
}

fn write(kind: Kind, key: &str, shared: &Shared) -> Written {
    let mut written = Vec::new();
    let mut next = 0u64;
    while !shared.is_over() {
        let Some((host, mut client)) = connect(kind) else {
            std::thread::sleep(PACE);
            continue;
        };
        while !shared.is_over() {
            next += 1;
            let sent = Instant::now();
            match client.call(&["SADD", key, &next.to_string()]) {
                Ok(Reply::Int(_)) => shared.note(&mut written, next, host, sent),
                // The server is no longer a primary, or does not answer.
                Ok(_) | Err(_) => break,
            }
            std::thread::sleep(PACE);
        }
        if kind == Kind::Pinned {
            std::thread::sleep(PACE);
        }
    }
    written
}

/// Returns the host of the server, too.
fn connect(kind: Kind) -> Option<(usize, Client)> {
    if kind == Kind::Pinned {
        return Some((0, Client::connect(SocketAddr::from((Lan::ip(0), SERVER_PORT)), Duration::from_secs(1)).ok()?));
    }
    (SERVERS..SERVERS + SENTINELS).find_map(|host| {
        let mut sentinel = Client::connect(SocketAddr::from((Lan::ip(host), SENTINEL_PORT)), TIMEOUT).ok()?;
        let named = address(&sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]).ok()?)?;
        let server = (0..SERVERS).find(|server| Lan::ip(*server) == named)?;
        let mut client = Client::connect(SocketAddr::from((named, SERVER_PORT)), CONNECT).ok()?;
        client.set_limit(TIMEOUT).ok()?;
        Some((server, client))
    })
}
