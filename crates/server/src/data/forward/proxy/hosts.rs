//! Keeps a proxy's links to all hosts open, and performs the decisions about its layout and its paths.

use std::time::Duration;

use quorate_route::{Layout, LinkState, Plan, short_wait};
use quorate_stdx::Mono;

use crate::data::clients::plain::Target;
use crate::data::forward::links::{Dialer, Links, OWN, State};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::os::log;

const OTHER_DEPLOYMENT: &str = "the login has found another deployment, or a host that has not joined yet. \
                                If you have replaced the whole deployment, restart the proxy";

impl Links {
    fn state_of(&self, target: &Target, now: Mono, patience: Duration) -> LinkState {
        let Some(link) = self.find(target).map(|index| &self.outgoing[index]) else { return LinkState::Untried };
        if link.answers() {
            return LinkState::Answers;
        }
        let is_new = link.failure_count == 0 && now.since(link.state_since) < patience;
        if is_new { LinkState::Untried } else { LinkState::Fails }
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
        let state_of = |target: &Target| links.state_of(target, now.mono, patience);
        let plan = Plan::new(links.directory.layout(), &proxy.seeds, state_of);

        let primaries_before = links.topology.primaries.clone();
        links.topology.follow_layout(links.directory.layout(), &plan.detoured);
        for primary in links.topology.primaries.iter().filter(|primary| !primaries_before.contains(primary)) {
            log::notice(&format!("Requests go to the primary {primary}"));
        }
        local.stats.gateway.detours.set(plan.detoured.len() as i64);
        let refused = links.outgoing.iter().filter(|link| link.is_refused() && plan.wanted.contains(&link.target));
        local.stats.gateway.refused_links.set(refused.count() as i64);
        local.stats.gateway.ready_threads.set(links.reaches_all_primaries().into());

        let dialer = Dialer { data, registry: net.poll.registry(), worker: net.index, now: now.mono };
        for target in &plan.wanted {
            let _ = links.reach(target, dialer);
        }
        let mut replaced = Vec::new();
        for (index, link) in links.outgoing.iter().enumerate().skip(OWN + 1) {
            if !matches!(link.state, State::Down)
                && let Some(why) = plan.reason_to_close(&link.target, link.health)
            {
                replaced.push((index, why));
            }
        }
        for (index, why) in replaced {
            self.fail_outgoing(index, why.to_owned());
        }
    }
}
