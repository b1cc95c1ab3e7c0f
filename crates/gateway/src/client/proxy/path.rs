//! Decides which links a proxy keeps, and whether it reaches a primary directly or by a detour through another host.
//!
//! A silent link may only be slow. So the proxy keeps it until the primary has answered on a detour.

use std::fmt;

use crate::client::liveness::Health;
use crate::wire::layout::{Layout, LayoutNode};
use crate::wire::message::Address;

/// A node to which requests go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    Own,
    At(Address),
    /// A proxy reaches this node through another one.
    Detour(Address),
}

impl Target {
    /// `None` for this node.
    pub fn address(&self) -> Option<&Address> {
        match self {
            Target::Own => None,
            Target::At(address) | Target::Detour(address) => Some(address),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Own => formatter.write_str("this node"),
            Target::At(address) => address.fmt(formatter),
            Target::Detour(address) => write!(formatter, "{address} through another host"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkState {
    Answers,
    /// Its first try has just begun.
    Untried,
    /// It is down or silent.
    Fails,
}

/// The links that a proxy wants.
#[derive(Debug)]
pub(crate) struct Plan {
    pub wanted: Vec<Target>,
    /// The primaries whose requests take a detour.
    pub detoured: Vec<Address>,
}

/// The reason why a proxy closes a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closing {
    AnswersOnlyOnDetour,
    Unneeded,
}

impl Plan {
    /// The one reason to close a link that is no fault. The links to the seeds end so after each start.
    pub(crate) fn new(layout: &Layout, seeds: &[Address], state_of: impl Fn(&Target) -> LinkState) -> Plan {
        let mut wanted = Vec::from_iter(layout.nodes.iter().map(LayoutNode::address).map(Target::At));
        // The hosts may have new addresses, or only the ports of the seeds may be open to this machine.
        if wanted.iter().all(|node| state_of(node) != LinkState::Answers) {
            wanted.extend(seeds.iter().cloned().map(Target::At));
        }
        let mut detoured = Vec::new();
        for primary in layout.nodes.iter().filter(|node| !node.slots.is_empty()) {
            let detour = Target::Detour(primary.address());
            match (state_of(&Target::At(primary.address())), state_of(&detour)) {
                (LinkState::Answers, _) => {}
                (_, LinkState::Answers) => {
                    wanted.push(detour);
                    detoured.push(primary.address());
                }
                (LinkState::Untried, _) => {}
                (LinkState::Fails, _) => wanted.push(detour),
            }
        }
        Plan { wanted, detoured }
    }

    /// Why a link must be closed, if it must. A subscriber with two links to one node would get its messages twice.
    pub(crate) fn reason_to_close(&self, link: &Target, health: Health) -> Option<Closing> {
        let is_detoured = matches!(link, Target::At(node) if self.detoured.contains(node));
        if is_detoured && health != Health::Fine {
            return Some(Closing::AnswersOnlyOnDetour);
        }
        (!self.wanted.contains(link)).then_some(Closing::Unneeded)
    }
}
