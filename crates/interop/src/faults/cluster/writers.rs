//! Runs clients that write consecutive numbers to a set of their own, and follow redirections.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};

use super::super::written::{self, CONNECT, Clients, PACE, Shared, Written};
use super::{APART, CLIENTS, Deployment, HOSTS, Lan, NODES, PORT, SLOTS, VICTIM, host_of, share};
use crate::cluster::slot;

/// A client gives up a connection after this time without a reply.
const TIMEOUT: Duration = Duration::from_millis(200);
/// After a node did not answer, a client ignores redirections to it for this time.
const REDIRECTION_BAN: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A client on a host of its own, which writes to the first primary's slots.
    Roaming,
    /// A client on the same host, which writes to the slots of the other primaries.
    Elsewhere,
    /// A client on the first primary's host, which writes only to that node.
    Pinned,
    /// A client of a server outside the cluster.
    Apart,
}

/// Starts `count` clients of one kind.
pub(super) fn start(deployment: &Deployment, kind: Kind, count: usize) -> Clients {
    let host = if kind == Kind::Pinned { VICTIM } else { CLIENTS };
    Clients::start(count, |number| {
        let enter = deployment.hosts.lan.entrance(host);
        move |shared: &Shared| enter().map_or_else(|_| Vec::new(), |()| write(kind, &key(kind, number), shared))
    })
}

/// When the writes were acknowledged that the cluster does not have; `None` if no node returns the set.
pub(super) fn lost(deployment: &Deployment, kind: Kind, clients: &[Written]) -> Option<Vec<Instant>> {
    let mut lost = Vec::new();
    for (number, written) in clients.iter().enumerate() {
        lost.extend(written::lost(written, deployment.members(&key(kind, number))?)?);
    }
    Some(lost)
}

/// The key of a client, in the first primary's slots. Clients of [`Kind::Elsewhere`] take turns with the other two
/// primaries.
fn key(kind: Kind, number: usize) -> String {
    let primary = if kind == Kind::Elsewhere { 1 + number % 2 } else { VICTIM };
    let (first, end) = share(primary);
    let is_there = |key: &String| (first..end).contains(&usize::from(slot(key.as_bytes())));
    (0..SLOTS).map(|try_| format!("{kind:?}:{number}:{try_}")).find(is_there).expect("a third of all keys fits")
}

/// The node that a client talks to.
struct Target {
    kind: Kind,
    to: usize,
    /// When each node last failed to answer.
    silent: [Option<Instant>; HOSTS],
}

impl Target {
    fn is_silent(&self, host: usize) -> bool {
        self.silent[host].is_some_and(|at| at.elapsed() < REDIRECTION_BAN)
    }

    fn may_switch(&self) -> bool {
        matches!(self.kind, Kind::Roaming | Kind::Elsewhere)
    }

    /// The node did not answer: the next one is asked.
    fn give_up(&mut self) {
        self.silent[self.to] = Some(Instant::now());
        self.switch();
    }

    fn switch(&mut self) {
        if self.may_switch() {
            let mut others = (1..=NODES).map(|step| (self.to + step) % NODES);
            self.to = others.find(|host| !self.is_silent(*host)).unwrap_or(self.to);
        }
    }

    /// Follows a redirection to `told`. If that node did not answer lately, the redirection is out of date. Then the
    /// next node is asked, until one knows the new owner.
    fn follow(&mut self, told: usize) {
        if self.is_silent(told) || told == self.to {
            self.switch();
        } else if self.may_switch() {
            self.to = told;
        }
    }
}

fn write(kind: Kind, key: &str, shared: &Shared) -> Written {
    let mut written = Vec::new();
    let mut target = Target { kind, to: if kind == Kind::Apart { APART } else { VICTIM }, silent: [None; HOSTS] };
    let mut next = 0u64;
    while !shared.is_over() {
        let Ok(mut client) = Client::connect(SocketAddr::from((Lan::ip(target.to), PORT)), CONNECT) else {
            target.give_up();
            std::thread::sleep(PACE);
            continue;
        };
        client.set_limit(TIMEOUT).expect("the limit is not zero");
        while !shared.is_over() {
            next += 1;
            let sent = Instant::now();
            let reply = client.call(&["SADD", key, &next.to_string()]);
            if matches!(reply, Ok(Reply::Int(_))) {
                shared.note(&mut written, next, target.to, sent);
            }
            std::thread::sleep(PACE);
            match reply {
                Ok(Reply::Int(_)) => {}
                Ok(Reply::Error(error)) if error.starts_with(b"MOVED ") => {
                    let text = String::from_utf8_lossy(&error).into_owned();
                    let place = text.split(' ').nth(2).and_then(|place| place.rsplit_once(':'));
                    match place.and_then(|(ip, _)| host_of(ip)) {
                        Some(told) => target.follow(told),
                        None => target.switch(),
                    }
                    break;
                }
                // Any other error: another node may already know the owner.
                Ok(_) => {
                    target.switch();
                    break;
                }
                Err(_) => {
                    target.give_up();
                    break;
                }
            }
        }
    }
    written
}
