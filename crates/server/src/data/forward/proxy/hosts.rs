//! Keeps a proxy's links to all hosts open, and performs the decisions about its layout and its paths.

use std::time::Duration;

use quorate_route::{Address, Health, Layout, LayoutNode, LinkState, Path, choose_path, short_wait};
use quorate_stdx::Mono;

use crate::data::clients::plain::Target;
use crate::data::forward::links::{Dialer, Links, OWN, State};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::os::log;

const OTHER_DEPLOYMENT: &str = "the login has found another deployment, or a host that has not joined yet. \
                                If you have replaced the whole deployment, restart the proxy";

/// The links that a proxy wants.
struct Plan {
    wanted: Vec<Target>,
    /// The primaries whose requests take a detour.
    detoured: Vec<Address>,
}

impl Links {
    fn state_of(&self, target: &Target, now: Mono, patience: Duration) -> LinkState {
        let Some(link) = self.find(target).map(|index| &self.outgoing[index]) else { return LinkState::Untried };
        if link.answers() {
            return LinkState::Answers;
        }
        let is_new = link.failure_count == 0 && now.since(link.state_since) < patience;
        if is_new { LinkState::Untried } else { LinkState::Fails }
    }

    fn plan(&self, seeds: &[Address], now: Mono, patience: Duration) -> Plan {
        let state_of = |target: &Target| self.state_of(target, now, patience);
        let nodes = &self.directory.layout().nodes;
        let mut wanted = Vec::from_iter(nodes.iter().map(LayoutNode::address).map(Target::At));
        // The hosts may have new addresses, or only the ports of the seeds may be open to this machine.
        if wanted.iter().all(|node| state_of(node) != LinkState::Answers) {
            wanted.extend(seeds.iter().cloned().map(Target::At));
        }
        let mut detoured = Vec::new();
        for primary in nodes.iter().filter(|node| !node.slots.is_empty()) {
            let detour = Target::Detour(primary.address());
            match choose_path(state_of(&Target::At(primary.address())), state_of(&detour)) {
                Path::Direct => {}
                Path::TryDetour => wanted.push(detour),
                Path::Detour => {
                    wanted.push(detour);
                    detoured.push(primary.address());
                }
            }
        }
        Plan { wanted, detoured }
    }

    fn reaches_all_primaries(&self) -> bool {
        let answers = |primary| self.find(primary).is_some_and(|link| self.outgoing[link].answers());
        self.topology.is_complete() && self.topology.primaries.iter().all(answers)
    }
}

impl Worker {
    pub(in crate::data::forward) fn on_layout(&mut self, link: usize, layout: Layout) {
        let links = &mut *self.thread.net.links;
        links.has_link_changed = true;
        if links.directory.on_layout(link, layout).is_err() {
            links.outgoing[link].refusal = Some(OTHER_DEPLOYMENT);
        }
    }

    /// Runs before each sweep over the links.
    pub(in crate::data::forward) fn follow_hosts(&mut self) {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let Some(proxy) = data.proxy.get() else { return };
        let links = &mut *net.links;
        let patience = short_wait(data.config.load().plain.wait_limit);
        let Plan { wanted, detoured } = links.plan(&proxy.seeds, now.mono, patience);

        let primaries_before = links.topology.primaries.clone();
        links.topology.follow_layout(links.directory.layout(), &detoured);
        for primary in links.topology.primaries.iter().filter(|primary| !primaries_before.contains(primary)) {
            log::notice(&format!("Requests go to the primary {primary}"));
        }
        local.stats.gateway.detours.set(detoured.len() as i64);
        local.stats.gateway.ready_threads.set(links.reaches_all_primaries().into());

        let dialer = Dialer { data, registry: net.poll.registry(), worker: net.index, now: now.mono };
        for target in &wanted {
            let _ = links.reach(target, dialer);
        }
        // A subscriber with two links to one node would get its messages twice.
        let mut replaced = Vec::new();
        for (index, link) in links.outgoing.iter().enumerate().skip(OWN + 1) {
            let is_bypassed =
                link.health != Health::Fine && matches!(&link.target, Target::At(at) if detoured.contains(at));
            if is_bypassed {
                replaced.push((index, "the other node answers only on a detour"));
            } else if !wanted.contains(&link.target) && !matches!(link.state, State::Down) {
                replaced.push((index, "it is no longer needed"));
            }
        }
        for (index, why) in replaced {
            self.fail_outgoing(index, why.to_owned());
        }
    }
}
