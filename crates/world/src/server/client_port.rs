//! The client port of a node, with one network thread. Both of its ends are the machines that ship, and its links carry real frames.

mod commands;
mod host;
mod log;
mod node;
mod proxied;
mod session;
mod shares;

use std::sync::Arc;

pub(crate) use host::Proxy;
use quorate_gateway::{Basis, Bugs, Inbox, OWN, Outbox, PING_STREAM, SWEEP_INTERVAL, Standing};
use quorate_sim::End;
use quorate_stdx::Mono;

use self::host::Thread;
use self::node::{OWN_LINK, PrimaryThread, Turn};
use self::proxied::Proxies;
use super::Server;
use crate::Bug;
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
        env.note(|| format!("sends on {conn}: {}", describe(&frames)));
        // TCP may cut the bytes of one write anywhere.
        let cut = if env.dice.below(4) == 0 { env.dice.below(frames.len() as u64) as usize } else { 0 };
        if cut > 0 {
            send(env, conn, from, Forwarded::Frames(frames.drain(..cut).collect()));
        }
        send(env, conn, from, Forwarded::Frames(frames));
    }
}

fn describe(frames: &[u8]) -> String {
    let mut inbox = Inbox::default();
    inbox.bytes = frames.to_vec();
    let mut text = String::new();
    let described = inbox.drain(|stream, bytes| {
        if stream != PING_STREAM {
            text += &format!("\n    stream {stream}: {:?}", quorate_gateway::Message::decode(bytes)?);
        }
        Ok(())
    });
    described.expect("both ends send valid messages");
    text
}

fn bugs_of(env: &Env) -> Bugs {
    if let Some(Bug::Gateway(planted)) = env.bug { Bugs(Some(planted)) } else { Bugs(None) }
}

pub(super) struct ClientPort {
    thread: Thread,
    primary: PrimaryThread,
    proxies: Proxies,
    sweeps_at: Mono,
}

impl ClientPort {
    pub(super) fn open(env: &Env) -> Box<ClientPort> {
        let seed = None;
        let thread = Thread::new(env, seed);
        Box::new(ClientPort {
            thread,
            primary: PrimaryThread::new(env),
            proxies: Proxies::default(),
            sweeps_at: Mono(0),
        })
    }

    pub(super) fn wakes_at(&self) -> Mono {
        self.primary.wakes_at().unwrap_or(self.sweeps_at).min(self.sweeps_at).min(self.thread.wakes_at)
    }
}

impl Server {
    /// A running server opens its client port.
    pub(crate) fn open_client_port(&mut self, env: &Env) {
        self.data.directory.settings.has_client_port = true;
        self.client_port = Some(ClientPort::open(env));
    }

    pub(crate) fn begin_drain(&mut self, env: &Env) {
        if let Some(port) = &mut self.client_port {
            port.thread.links.begin_drain(env.mono());
            port.thread.wakes_at = env.mono();
        }
    }

    pub(crate) fn has_port_clients(&self) -> bool {
        self.client_port.as_ref().is_some_and(|port| port.thread.has_clients())
    }

    /// Whether it leads, and has a share of a pipeline that has not run.
    pub(crate) fn has_prepared_share(&self) -> bool {
        let has_share = self.client_port.as_ref().is_some_and(|port| port.primary.shared.shares.has_prepared());
        has_share && self.data.state.leads()
    }

    /// The gateway sees an error on its link to a host. The bytes that it has sent may still arrive.
    pub(crate) fn break_link(&mut self, env: &mut Env, host: usize) {
        if let Some(port) = &mut self.client_port {
            port.thread.break_link(env, host);
        }
    }

    pub(super) fn on_forwarded(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let Some(mut port) = self.client_port.take() else { return };
        match (socket.purpose, socket.end) {
            (Purpose::Proxy { far_host: Some(_) }, _) | (Purpose::Proxy { .. }, End::Client) => {
                port.proxies.on_detour(env, socket, message)
            }
            (_, End::Client) => port.thread.on_socket(env, socket.conn, message),
            (_, End::Server) => Turn { thread: &mut port.primary, env, server: self }.on_socket(socket, message),
        }
        self.client_port = Some(port);
    }

    /// Runs turns of the network thread until it has nothing more to do at once.
    pub(super) fn run_client_port(&mut self, env: &mut Env) {
        let Some(mut port) = self.client_port.take() else { return };
        let ClientPort { thread, primary, proxies, sweeps_at } = &mut *port;
        let map = Arc::clone(&self.node().map);
        let standing = if self.data.state.leads() { Standing::Primary } else { Standing::Replica };
        thread.links.follow_topology(Basis { map: Some(&map), standing }, || None);
        proxies.tell(env, primary, self.cluster().expect("it has a map"), &map);
        let mut turn = Turn { thread: primary, env, server: self };
        turn.follow_stream();
        turn.follow_role();
        turn.follow_shares();
        if turn.env.mono() >= *sweeps_at {
            *sweeps_at = turn.env.mono() + SWEEP_INTERVAL;
            turn.sweep();
            let shares = &turn.thread.shared.shares;
            if shares.open_count() > 0 {
                let now = turn.env.mono();
                thread.links.finish_shares(shares.overdue(shares::THREAD, now, host::SETTINGS.wait_limit), now);
                thread.wakes_at = now;
            }
        }
        loop {
            thread.turn(turn.env, Some((turn.server, &mut turn.thread.shared)));
            let own = &mut thread.links.outgoing_mut()[OWN];
            turn.receive(OWN_LINK, |inbox| own.outbox_mut().pass_to(inbox));
            turn.run();
            if let Some(outbox) = turn.thread.primary.outbox_mut(OWN_LINK) {
                outbox.pass_to(own.inbox_mut());
            }
            if !std::mem::take(&mut turn.thread.needs_turn) {
                break;
            }
        }
        self.client_port = Some(port);
    }
}
