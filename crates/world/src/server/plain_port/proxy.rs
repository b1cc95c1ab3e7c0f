//! A proxy: the gateway as a process of its own, as in `data/forward/proxy/hosts.rs`. A detour to a host has the index `HOSTS + host`.

use quorate_route::{Directory, LayoutNode, LinkState, Path, choose_path, short_wait};
use quorate_stdx::Mono;

use super::front::WAIT_LIMIT;
use super::gateway::Gateway;
use super::{Forwarded, SWEEP_INTERVAL};
use crate::env::{Env, HOSTS, Message, Purpose, Socket, host_at};
use crate::plain::clients::slots_of;
use crate::plain::mistake::Mistake;

pub(crate) struct Proxy {
    gateway: Gateway,
    directory: Directory,
    /// The only host that its target names.
    seed: usize,
    detour_count: usize,
    sweeps_at: Mono,
    /// The time of its next timer, by the clock of the world.
    planned: u64,
}

impl Proxy {
    pub(crate) fn new(seed: usize) -> Proxy {
        let gateway = Gateway::of_proxy();
        Proxy { gateway, directory: Directory::default(), seed, detour_count: 0, sweeps_at: Mono(0), planned: u64::MAX }
    }

    pub(crate) fn on_message(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let Some(link) = self.gateway.link_of(socket.conn) else { return };
        match message {
            Some(Message::Forwarded(message)) => match *message {
                Forwarded::Layout(layout) => {
                    if self.directory.on_layout(link, layout).is_err() {
                        env.fail("the proxy refuses its own deployment".to_owned());
                    }
                    self.sweeps_at = env.mono();
                }
                other => self.gateway.on_message(env, link, other),
            },
            None | Some(Message::Refused) => self.gateway.fail_link(env, link),
            Some(_) => {}
        }
    }

    pub(crate) fn break_link(&mut self, env: &mut Env, host: usize) {
        self.gateway.fail_link(env, host);
    }

    pub(crate) fn turn(&mut self, env: &mut Env) {
        if env.mono() >= self.sweeps_at {
            self.sweeps_at = env.mono() + SWEEP_INTERVAL;
            self.follow_hosts(env);
            self.gateway.sweep(env);
        }
        self.gateway.note_turn(env);
        self.gateway.serve_clients(env);
        if self.planned <= env.now {
            self.planned = u64::MAX;
        }
        let wakes_at = self.gateway.wakes_at().map_or(self.sweeps_at, |at| at.min(self.sweeps_at));
        env.wake_at(Some(wakes_at), &mut self.planned);
    }

    fn follow_hosts(&mut self, env: &mut Env) {
        for link in 0..2 * HOSTS {
            if !self.gateway.has_link(link) {
                self.directory.on_link_down(link);
            }
        }
        self.gateway.primaries.clear();
        self.gateway.failed.clear();
        let nodes = self.directory.layout().nodes.clone();
        for node in &nodes {
            let link = self.choose_link(env, node);
            if node.has_failed {
                self.gateway.failed.push(link);
            }
            if !node.slots.is_empty() {
                self.gateway.primaries.push(link);
            }
            for (topic, owner) in self.gateway.owners.iter_mut().enumerate() {
                if node.slots.has(slots_of(topic).start) {
                    *owner = Some(link);
                }
            }
        }
        for host in nodes.iter().map(|node| host_at(&node.host)).chain([self.seed]) {
            self.gateway.dial(env, host, host, Purpose::Proxy { far_host: None });
        }
    }

    /// Returns the link for the requests to a node. Opens or closes its detour.
    fn choose_link(&mut self, env: &mut Env, node: &LayoutNode) -> usize {
        let host = host_at(&node.host);
        let detour = HOSTS + host;
        let state_of = |link| self.gateway.state_of(link, env.mono(), short_wait(WAIT_LIMIT));
        let needs_none = node.slots.is_empty() || Mistake::NoDetour.is_in(env.bug);
        let path = if needs_none { Path::Direct } else { choose_path(state_of(host), state_of(detour)) };
        match path {
            Path::Direct => self.gateway.fail_link(env, detour),
            Path::TryDetour => {
                let carriers = Vec::from_iter((0..HOSTS).filter(|other| state_of(*other) == LinkState::Answers));
                if !carriers.is_empty() && !self.gateway.has_link(detour) {
                    self.detour_count += 1;
                    let carrier = carriers[self.detour_count % carriers.len()];
                    self.gateway.dial(env, detour, carrier, Purpose::Proxy { far_host: Some(host) });
                }
            }
            // The direct link is no longer in `primaries`, so the next sweep closes it.
            Path::Detour => return detour,
        }
        host
    }
}
