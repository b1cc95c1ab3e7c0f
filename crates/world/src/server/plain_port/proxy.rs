//! A proxy: the gateway as a process of its own, as in `data/forward/proxy/hosts.rs`. A detour to a host has the index `HOSTS + host`.

use quorate_route::{Address, Directory, LinkState, Plan, Target, short_wait};
use quorate_stdx::Mono;

use super::front::WAIT_LIMIT;
use super::gateway::Gateway;
use super::{Forwarded, SWEEP_INTERVAL};
use crate::env::{Env, HOSTS, Message, PORT, Purpose, Socket, host_at, ip_of};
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

fn address_of(host: usize) -> Address {
    Address { host: ip_of(host).into(), port: PORT }
}

fn target_of(link: usize) -> Target {
    if link < HOSTS { Target::At(address_of(link)) } else { Target::Detour(address_of(link - HOSTS)) }
}

fn link_to(target: &Target) -> usize {
    match target {
        Target::At(node) => host_at(&node.host),
        Target::Detour(node) => HOSTS + host_at(&node.host),
        Target::Own => unreachable!("a proxy has no keys"),
    }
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
        let state_of = |target: &Target| self.state_of(env, link_to(target));
        let plan = Plan::new(self.directory.layout(), &[address_of(self.seed)], state_of);
        self.follow_layout(&plan);
        for target in &plan.wanted {
            self.dial(env, link_to(target));
        }
        for link in 0..2 * HOSTS {
            if let Some(health) = self.gateway.health_of(link)
                && plan.reason_to_close(&target_of(link), health).is_some()
            {
                self.gateway.fail_link(env, link);
            }
        }
    }

    fn state_of(&self, env: &Env, link: usize) -> LinkState {
        self.gateway.state_of(link, env.mono(), short_wait(WAIT_LIMIT))
    }

    fn follow_layout(&mut self, plan: &Plan) {
        self.gateway.primaries.clear();
        self.gateway.failed.clear();
        for node in &self.directory.layout().nodes {
            let host = host_at(&node.host);
            let link = if plan.detoured.contains(&node.address()) { HOSTS + host } else { host };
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
    }

    fn dial(&mut self, env: &mut Env, link: usize) {
        let Some(far_host) = link.checked_sub(HOSTS) else {
            return self.gateway.dial(env, link, link, Purpose::Proxy { far_host: None });
        };
        let carriers = Vec::from_iter((0..HOSTS).filter(|host| self.state_of(env, *host) == LinkState::Answers));
        if !carriers.is_empty() && !self.gateway.has_link(link) && !Mistake::NoDetour.is_in(env.bug) {
            self.detour_count += 1;
            let carrier = carriers[self.detour_count % carriers.len()];
            self.gateway.dial(env, link, carrier, Purpose::Proxy { far_host: Some(far_host) });
        }
    }
}
