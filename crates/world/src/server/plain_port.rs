//! The plain port of a node. It drives the parts of `quorate-route` as `data/forward` does, with one network thread.
//!
//! A node's own clients always use a link here. In the server, only their blocking requests do.

mod backlog;
mod front;
mod gateway;
mod owner;
mod proxied;
mod proxy;

use std::time::Duration;

use quorate_route::{Finding, Grant, Inquiry, Layout, Stop, Tag};
use quorate_sim::End;
use quorate_stdx::Mono;

use super::Server;
use crate::env::{Env, Message, Purpose, Socket};
use crate::plain::clients::Request;
use gateway::Gateway;
use owner::Owner;
use proxied::Proxies;
pub(crate) use proxy::Proxy;

const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The messages of a link; see [`quorate_route::Message`]. Each batch has a guest of its own, which its number names.
#[derive(Debug)]
pub(crate) enum Forwarded {
    Ping,
    Pong,
    Grant(Grant),
    Layout(Layout),
    Run { number: u64, tag: Option<Tag>, requests: Vec<Request>, has_script: bool },
    Blocked { number: u64 },
    Output { number: u64, replies: Vec<u8> },
    End { number: u64, stop: Option<Stop> },
    Close { number: u64 },
    Recall { number: u64 },
    Ask(Inquiry),
    Answer { id: u64, finding: Finding },
}

fn send(env: &mut Env, conn: u64, from: End, message: Forwarded) {
    if !matches!(message, Forwarded::Ping | Forwarded::Pong) {
        env.note(|| format!("sends on {conn}: {message:?}"));
    }
    env.send(conn, from, Message::Forwarded(Box::new(message)));
}

#[derive(Default)]
pub(super) struct PlainPort {
    gateway: Gateway,
    owner: Owner,
    proxies: Proxies,
    sweeps_at: Mono,
}

impl PlainPort {
    pub(super) fn wakes_at(&self) -> Mono {
        [self.gateway.wakes_at(), self.owner.wakes_at()].into_iter().flatten().fold(self.sweeps_at, Mono::min)
    }
}

impl Server {
    /// A running server opens its plain port.
    pub(crate) fn open_plain_port(&mut self) {
        self.data.folder.settings.has_plain_port = true;
        self.plain_port = Some(Box::default());
    }

    pub(crate) fn begin_drain(&mut self, env: &Env) {
        if let Some(port) = &mut self.plain_port {
            port.gateway.begin_drain(env.mono());
        }
    }

    pub(crate) fn has_plain_clients(&self) -> bool {
        self.plain_port.as_ref().is_some_and(|port| port.gateway.has_clients())
    }

    /// The gateway sees an error on its link to a host. The bytes that it has sent may still arrive.
    pub(crate) fn break_link(&mut self, env: &mut Env, host: usize) {
        if let Some(port) = &mut self.plain_port {
            port.gateway.fail_link(env, host);
        }
    }

    pub(super) fn on_forwarded(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let Some(port) = &mut self.plain_port else { return };
        match (socket.purpose, socket.end) {
            (Purpose::Proxy { far_host: None }, End::Server) => port.proxies.on_link(socket.conn, message.as_ref()),
            (Purpose::Proxy { .. }, _) => return port.proxies.on_detour(env, socket, message),
            _ => {}
        }
        match (socket.end, message) {
            (End::Client, Some(Message::Forwarded(message))) => port.gateway.on_message(env, socket.peer, *message),
            (End::Client, None | Some(Message::Refused)) => port.gateway.fail_link(env, socket.peer),
            (End::Server, Some(Message::Open)) => port.owner.on_open(env, socket.conn),
            (End::Server, Some(Message::Forwarded(message))) => port.owner.on_message(env, socket.conn, *message),
            (End::Server, None) => port.owner.on_closed(socket.conn),
            _ => {}
        }
    }

    /// One turn of the network thread.
    pub(super) fn run_plain_port(&mut self, env: &mut Env) {
        let Some(mut port) = self.plain_port.take() else { return };
        let now = env.mono();
        let map = std::sync::Arc::clone(&self.node().map);
        port.gateway.turn(env, &map);
        port.proxies.tell(env, self.cluster().expect("it has a map"), &map);
        if now >= port.sweeps_at {
            port.sweeps_at = now + SWEEP_INTERVAL;
            port.gateway.sweep(env);
            port.owner.sweep(env, self);
        }
        port.owner.turn(env, self);
        self.plain_port = Some(port);
    }
}
