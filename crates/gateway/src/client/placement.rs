//! Finds the node that must run a request.

use crate::client::context::Client;
use crate::client::destination::{Destination, Needs, destination};
use crate::client::driver::{Command, SessionDriver};
use crate::client::proxy::path::Target;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Placement {
    At(Target),
    /// This primary coordinates it.
    Home(Target),
    /// This node coordinates it.
    Gateway,
    /// No primary is known for its keys.
    Nowhere,
}

impl<S: SessionDriver> Client<'_, S> {
    /// Requests without keys that may publish all go to one shard. Its log keeps their order through a failover.
    pub(crate) fn place_request(&self, command: S::Command, needs: Needs, slots: &S::Slots) -> Placement {
        let may_publish = || command.may_publish() || needs.primary;
        match self.links.topology.primaries.first() {
            Some(first) if S::slot_numbers(slots).next().is_none() && self.links.welcome.has_feed && may_publish() => {
                Placement::At(first.clone())
            }
            _ => self.place(needs, slots),
        }
    }

    pub(crate) fn place(&self, mut needs: Needs, slots: &S::Slots) -> Placement {
        // The same keys get the same home, where their requests queue. A script keeps the first one, which has it in its cache.
        let is_script = needs.script;
        let draw = || if is_script { 0 } else { S::slot_numbers(slots).map(usize::from).sum() };
        // A proxy never coordinates. So each of its requests goes where a script would.
        needs.script |= self.links.is_proxy();
        let topology = &self.links.topology;
        let primaries = &self.links.topology.primaries;
        let owners = S::slot_numbers(slots).map(|slot| topology.number_of_owner(slot));
        match destination(needs, owners, primaries.len(), draw) {
            Destination::Any => self.nearest_primary().cloned().map_or(Placement::Nowhere, Placement::At),
            Destination::Owner(number) => Placement::At(primaries[number].clone()),
            Destination::Home(number) => Placement::Home(primaries[number].clone()),
            Destination::Gateway => Placement::Gateway,
            Destination::Nowhere => Placement::Nowhere,
        }
    }

    /// This node if it is a primary, otherwise one with a usable link, otherwise any.
    fn nearest_primary(&self) -> Option<&Target> {
        let primaries = &self.links.topology.primaries;
        if let Some(own) = primaries.iter().find(|target| **target == Target::Own) {
            return Some(own);
        }
        let is_usable = |target: &&Target| self.links.find(target).is_some_and(|link| self.links.is_usable(link));
        primaries.iter().find(is_usable).or(primaries.first())
    }
}
