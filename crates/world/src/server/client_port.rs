//! The client port of a node, with one network thread. Its gateway is the machine that ships, and its links carry real frames.
//!
//! The owner's side stands for the server's remote sessions. A node's own clients always use a remote session here; in the server, most do
//! without.

mod backlog;
mod feeds;
mod host;
mod owner;
mod proxied;
mod remote_session;
mod session;

use std::sync::Arc;

pub(crate) use host::Proxy;
use quorate_gateway::{Basis, Drain, OWN, Outbox, SWEEP_INTERVAL, Standing};
use quorate_sim::End;
use quorate_stdx::Mono;

use self::host::Thread;
use self::owner::{OWN_CONN, Owner};
use self::proxied::Proxies;
use super::Server;
use crate::env::{Env, Message, Purpose, Socket};

/// The traffic on the connection of a link.
#[derive(Debug)]
pub(crate) enum Forwarded {
    LoggedIn,
    Frames(Vec<u8>),
}

fn send(env: &mut Env, conn: u64, from: End, message: Forwarded) {
    env.send(conn, from, Message::Forwarded(Box::new(message)));
}

fn send_frames(env: &mut Env, conn: u64, from: End, outbox: &mut Outbox) {
    while !outbox.is_empty() {
        let mut frames = Vec::new();
        outbox.take(&mut frames);
        send(env, conn, from, Forwarded::Frames(frames));
    }
}

pub(super) struct ClientPort {
    thread: Thread,
    owner: Owner,
    proxies: Proxies,
    sweeps_at: Mono,
}

impl Default for ClientPort {
    fn default() -> ClientPort {
        let seed = None;
        ClientPort { thread: Thread::new(seed), owner: Owner::new(), proxies: Proxies::default(), sweeps_at: Mono(0) }
    }
}

impl ClientPort {
    pub(super) fn wakes_at(&self) -> Mono {
        self.owner.wakes_at().unwrap_or(self.sweeps_at).min(self.sweeps_at).min(self.thread.wakes_at)
    }
}

impl Server {
    /// A running server opens its client port.
    pub(crate) fn open_client_port(&mut self) {
        self.data.directory.settings.has_client_port = true;
        self.client_port = Some(Box::default());
    }

    pub(crate) fn begin_drain(&mut self, env: &Env) {
        if let Some(port) = &mut self.client_port {
            port.thread.links.drain = Some(Drain::new(env.mono()));
            port.thread.wakes_at = env.mono();
        }
    }

    pub(crate) fn has_port_clients(&self) -> bool {
        self.client_port.as_ref().is_some_and(|port| port.thread.has_clients())
    }

    /// The gateway sees an error on its link to a host. The bytes that it has sent may still arrive.
    pub(crate) fn break_link(&mut self, env: &mut Env, host: usize) {
        if let Some(port) = &mut self.client_port {
            port.thread.break_link(env, host);
        }
    }

    pub(super) fn on_forwarded(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let Some(port) = &mut self.client_port else { return };
        match (socket.purpose, socket.end) {
            (Purpose::Proxy { far_host: None }, End::Server) => port.proxies.on_link(socket.conn, message.as_ref()),
            (Purpose::Proxy { .. }, _) => return port.proxies.on_detour(env, socket, message),
            _ => {}
        }
        match socket.end {
            End::Client => port.thread.on_socket(env, socket.conn, message),
            End::Server => port.owner.on_socket(env, socket.conn, message),
        }
    }

    /// Runs turns of the network thread until its link to itself is empty.
    pub(super) fn run_client_port(&mut self, env: &mut Env) {
        let Some(mut port) = self.client_port.take() else { return };
        let ClientPort { thread, owner, proxies, sweeps_at } = &mut *port;
        let map = Arc::clone(&self.node().map);
        let standing = if self.data.state.leads() { Standing::Primary } else { Standing::Replica };
        thread.links.topology.follow(Basis { map: Some(&map), standing }, || None);
        proxies.tell(env, owner, self.cluster().expect("it has a map"), &map);
        if env.mono() >= *sweeps_at {
            *sweeps_at = env.mono() + SWEEP_INTERVAL;
            owner.sweep(env, self);
        }
        loop {
            thread.turn(env);
            let own = &mut thread.links.outgoing[OWN];
            own.outbox.pass_to(&mut owner.link(OWN_CONN).inbox);
            owner.turn(env, self);
            owner.link(OWN_CONN).outbox.pass_to(&mut own.inbox);
            if own.inbox.bytes.is_empty() {
                break;
            }
        }
        self.client_port = Some(port);
    }
}
