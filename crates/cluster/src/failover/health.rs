//! Decides whether this node is fit to be a primary. An unfit node knows it first, so it reports itself with a FAIL message. Redis
//! nodes accept that, too.
//!
//! **The data plane hangs.** The cluster bus still works then, and must not hide the problem. A slow command is no failure. But if
//! no command makes progress for the node timeout, clients can't use this node. Then it falls silent on the bus as well, until
//! commands make progress again. DIFFERS: from Redis, whose bus stops together with its commands, so that other nodes notice after
//! their own timeout.
//!
//! **The node restarted without its data**, and one of its replicas still has them. That replica should lead. This node accepts no
//! writes until the replica leads or has had enough time. DIFFERS: from Redis, where such a primary goes on as if all its keys had
//! been deleted.
//!
//! **The node was elected without all acknowledged writes** (`sync-replication`). The sync set has other voters than the
//! cluster, so it may have gone on without this node on the other side of a partition. A member of it must take over.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::Mono;

use crate::NodeId;
use crate::bus::packet::{Body, Heartbeat};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::interface::LinkId;
use crate::node::Node;

/// A busy machine may explain shorter pauses.
const SHORTEST: Duration = Duration::from_secs(1);
/// How often this node repeats that it lacks data: some links may not have been up before.
const INSISTENCE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Default)]
pub(crate) struct HealthCheck {
    /// No command has made progress for the node timeout.
    pub(crate) hangs: bool,
    /// Links with heartbeats that this node has not answered because it hangs.
    owing: BTreeSet<LinkId>,
    /// Until when a replica may take over, because this node restarted without data.
    yields_until: Option<Mono>,
    said: Option<Mono>,
}

impl HealthCheck {
    /// `led`: this node was a primary with slots before it restarted.
    pub(crate) fn starting(led: bool, until: Mono) -> HealthCheck {
        HealthCheck { yields_until: led.then_some(until), ..HealthCheck::default() }
    }

    /// Whether the machine has to tick often.
    pub(crate) fn is_troubled(&self) -> bool {
        self.hangs || self.yields_until.is_some()
    }
}

impl Cluster {
    /// `rests_for`: how long no network thread has made progress.
    pub(crate) fn note_rest(&mut self, rests_for: Duration) {
        let hangs = rests_for >= self.config.node_timeout.max(SHORTEST);
        if hangs == self.health_check.hangs {
            return;
        }
        self.announce(if hangs { Event::DataPlaneHangs } else { Event::DataPlaneGetsOn });
        if hangs && self.myself().leads_shard() {
            self.broadcast(Body::Fail(self.me), |_| true);
        }
        self.health_check.hangs = hangs;
        for link in std::mem::take(&mut self.health_check.owing) {
            let asker = self.inbound.get(&link).and_then(|inbound| self.nodes.get(inbound.node?));
            let (from, knows_extensions) = (asker.map(|node| node.id), asker.is_some_and(Node::knows_extensions));
            self.answer_heartbeat(link, from, knows_extensions);
        }
    }

    /// Answers a heartbeat, or postpones the answer while this node hangs: the other node does not ask twice.
    pub(crate) fn answer_heartbeat(&mut self, link: LinkId, from: Option<NodeId>, knows_extensions: bool) {
        if self.health_check.hangs {
            self.health_check.owing.insert(link);
            return;
        }
        let mut answer = self.heartbeat(Heartbeat::Pong, from);
        // A node that hears of our slots for the first time needs our hostname, too.
        if let (None, true, Body::Heartbeat { extensions, .. }) = (from, knows_extensions, &mut answer) {
            extensions.extend(self.hostname_extension());
        }
        self.answer(link, answer);
    }

    /// Whether a replica should replace this node, which has no data.
    pub(crate) fn yields(&self) -> bool {
        let has_something = |node: &Node| !node.is_failed() && node.offset > 0;
        self.health_check.yields_until.is_some()
            && !self.status.has_data
            && self.myself().leads_shard()
            && self.replicas(self.me).any(has_something)
    }

    /// Runs at each tick.
    pub(crate) fn tend_health_check(&mut self) {
        let now = self.now.mono;
        let is_due = self.health_check.said.is_none_or(|said| now.since(said) >= INSISTENCE);
        let has_successor = || self.replicas(self.me).any(|node| node.is_fine() && node.offset > 0);
        if is_due && self.status.lacks_writes && self.myself().leads_shard() && has_successor() {
            self.health_check.said = Some(now);
            self.broadcast(Body::Fail(self.me), |_| true);
        }
        let is_over = self.health_check.yields_until.is_some_and(|until| now >= until);
        if is_over || self.status.has_data || !self.myself().is_primary() {
            if is_over && self.yields() {
                self.announce(Event::LeadsNothing);
            }
            self.health_check.yields_until = None;
        } else if self.yields() && is_due {
            if self.health_check.said.is_none() {
                self.announce(Event::CameBackEmpty);
            }
            self.health_check.said = Some(now);
            self.broadcast(Body::Fail(self.me), |_| true);
        }
    }
}
