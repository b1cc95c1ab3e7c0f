//! Keeps a proxy's links to all hosts open, and performs the decisions about its layout and its paths.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::client::host::{Gateway, Host};
use crate::client::links::{Action, Level, LinkFailure, Links, OWN, Phase};
use crate::client::liveness::short_wait;
use crate::client::proxy::path::{Closing, LinkState, Plan, Target};
use crate::wire::layout::{Layout, LayoutNode};
use crate::wire::message::Address;

impl Links {
    fn state_of(&self, target: &Target, now: Mono, timeout: Duration) -> LinkState {
        let Some(link) = self.find(target).map(|index| &self.outgoing[index]) else { return LinkState::Untried };
        if link.answers() {
            return LinkState::Answers;
        }
        let is_new = link.failure_count == 0 && now.since(link.phase_since) < timeout;
        if is_new { LinkState::Untried } else { LinkState::Fails }
    }

    fn answers(&self, target: &Target) -> bool {
        self.find(target).is_some_and(|link| self.outgoing[link].answers())
    }

    /// A primary also answers while it loads its files, and while it lacks a majority.
    fn serves(&self, primary: &Target) -> bool {
        self.find(primary).map(|link| &self.outgoing[link]).is_some_and(|link| link.answers() && link.serves)
    }

    pub fn has_any_serving_primary(&self) -> bool {
        self.topology.primaries.iter().any(|primary| self.serves(primary))
    }

    pub fn has_only_serving_primaries(&self) -> bool {
        self.topology.is_complete() && self.topology.primaries.iter().all(|primary| self.serves(primary))
    }

    /// Whether waiting is in vain: no primary serves, and a host rejects the password or belongs to another deployment.
    pub fn is_locked_out(&self) -> bool {
        let is_lasting = |failure: &Option<LinkFailure>| {
            matches!(failure, Some(LinkFailure::OtherDeployment | LinkFailure::WrongPassword(_)))
        };
        self.gauges.refused_links > 0
            && self.outgoing.iter().any(|link| is_lasting(&link.last_failure))
            && !self.has_any_serving_primary()
    }

    /// The data ports of all hosts that the proxy knows, sorted.
    pub fn hosts(&self) -> Vec<Address> {
        let mut hosts = Vec::from_iter(self.directory.layout().nodes.iter().map(LayoutNode::address));
        hosts.sort();
        hosts
    }
}

impl<H: Host> Gateway<'_, H> {
    pub(crate) fn on_layout(&mut self, link: usize, layout: Layout) {
        let links = self.host.links();
        links.has_link_changed = true;
        if links.directory.on_layout(link, layout).is_err() {
            links.outgoing[link].refusal = Some(LinkFailure::OtherDeployment);
        }
    }

    /// Runs before each sweep over the links.
    pub(crate) fn follow_hosts(&mut self) {
        let now = self.host.now();
        let links = self.host.links();
        if !links.is_proxy() {
            return;
        }
        let mut directory = std::mem::take(&mut links.directory);
        directory.choose_addresses(|address| links.answers(&Target::At(address.clone())));
        links.directory = directory;
        let seeds = links.seeds.as_deref().unwrap_or_default();
        let timeout = short_wait(links.settings.wait_limit);
        let state_of = |target: &Target| links.state_of(target, now.mono, timeout);
        let plan = Plan::new(links.directory.layout(), seeds, state_of);

        let primaries_before = links.topology.primaries.clone();
        links.topology.follow_layout(links.directory.layout(), &plan.detoured);
        for primary in links.topology.primaries.iter().filter(|primary| !primaries_before.contains(primary)) {
            links.actions.push_back(Action::Log(Level::Notice, format!("Requests go to the primary {primary}")));
        }
        links.gauges.detours = plan.detoured.len();
        let refused = links.outgoing.iter().filter(|link| link.is_refused() && plan.wanted.contains(&link.target));
        links.gauges.refused_links = refused.count();
        for target in &plan.wanted {
            links.keep_open(target, now.mono);
        }
        let mut replaced = Vec::new();
        for (index, link) in links.outgoing.iter().enumerate().skip(OWN + 1) {
            if !matches!(link.phase, Phase::Down)
                && let Some(why) = plan.reason_to_close(&link.target, link.health)
            {
                replaced.push((index, why));
            }
        }
        for (index, why) in replaced {
            let failure = match why {
                Closing::AnswersOnlyOnDetour => LinkFailure::other("the other node answers only on a detour"),
                Closing::Unneeded => LinkFailure::Unneeded,
            };
            self.fail_link(index, failure);
        }
    }
}
