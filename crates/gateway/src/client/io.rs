//! The calls by which a driver moves bytes to and from the links, and tells the gateway about its node.

use std::time::Duration;

use quorate_cluster::NodeId;
use quorate_stdx::{Machine, Mono, Now};

use crate::client::drain_rule::Drain;
use crate::client::driver::ClientId;
use crate::client::forwarder::{Input, PendingDecision};
use crate::client::links::{Action, Gauges, Links, Outgoing, Settings};
use crate::client::proxy::path::Target;
use crate::client::topology::Basis;
use crate::wire::frame::{Inbox, Outbox};
use crate::wire::message::{Address, Welcome};
use crate::wire::query::LogPosition;

impl Links {
    #[inline]
    pub fn follow_settings(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// This node's own. A proxy has that of its first primary.
    #[inline]
    pub fn welcome(&self) -> Welcome {
        self.welcome
    }

    pub fn set_welcome(&mut self, welcome: Welcome) {
        self.welcome = welcome;
    }

    /// At a proxy: the limit for the buffers of all clients, in bytes.
    #[inline]
    pub fn buffer_limit(&self) -> Option<usize> {
        self.buffer_limit
    }

    pub fn limit_buffers(&mut self, bytes: usize) {
        self.buffer_limit = Some(bytes);
    }

    #[inline]
    pub fn is_topology_from(&self, basis: Basis<'_>) -> bool {
        self.topology.is_made_from(basis)
    }

    /// Outside of a cluster, `first_of_chain` names this node or the one that it follows.
    pub fn follow_topology(&mut self, basis: Basis<'_>, first_of_chain: impl FnOnce() -> Option<Target>) {
        self.topology.follow(basis, first_of_chain);
    }

    /// Whether the slot map has changed since the last call.
    #[inline]
    pub fn take_new_map(&mut self) -> bool {
        std::mem::take(&mut self.topology.has_new_map)
    }

    /// Whether waiting requests may find their keys at a new primary in the next turn.
    pub fn have_keys_moved(&self) -> bool {
        self.topology.have_keys_moved
    }

    /// The primaries that have slots. Outside of a cluster there is one.
    pub fn primaries(&self) -> &[Target] {
        &self.topology.primaries
    }

    pub fn address_of_node(&self, id: NodeId) -> Option<Address> {
        self.topology.address_of_node(id)
    }

    /// The last known place in the log of a link's owner.
    pub fn position(&self, link: usize) -> Option<LogPosition> {
        self.forwarder.position(link)
    }

    /// The process is about to stop.
    pub fn begin_drain(&mut self, now: Mono) {
        self.drain = Some(Drain::new(now));
    }

    pub fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    /// The driver has begun to coordinate a request over shards, which may need a timeout.
    pub fn on_spanning(&mut self) {
        self.needs_early_sweep = true;
    }

    /// Sends status queries about a decision whose reply is lost. [`Host::settle_decision`](crate::Host::settle_decision) follows.
    pub fn ask_about_decision(&mut self, now: Now, client: ClientId, decision: PendingDecision, wait_limit: Duration) {
        self.forwarder.handle(now, Input::LostDecision { client: client.0, decision, wait_limit });
    }

    /// Slow commands have kept the thread for this long, which is no stall.
    pub fn on_busy(&mut self, busy_for: Duration) {
        self.lateness.on_busy(busy_for);
    }

    #[inline]
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub fn gauges(&self) -> Gauges {
        self.gauges
    }

    /// All links, by their numbers.
    #[inline]
    pub fn outgoing(&self) -> &[Outgoing] {
        &self.outgoing
    }

    #[inline]
    pub fn outgoing_mut(&mut self) -> &mut [Outgoing] {
        &mut self.outgoing
    }
}

impl Outgoing {
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Tries that have failed since it was last open.
    pub fn failure_count(&self) -> u32 {
        self.failure_count
    }

    #[inline]
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    #[inline]
    pub fn outbox_mut(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    #[inline]
    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    #[inline]
    pub fn inbox_mut(&mut self) -> &mut Inbox {
        &mut self.inbox
    }
}
