//! The links of the cluster bus. Each node makes one to every other node and sends its packets there; the answers come back on the
//! same link. On links that other nodes have made, it only answers.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Mono, Now};

use crate::bus::messages::{self, Sending, Signal};
use crate::bus::packet::{Body, Header, Heartbeat, Packet, Published};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::id::LinkId;
use crate::interface::{CloseReason, Output};
use crate::node::{Contact, Node, Outgoing};
use crate::nodes::Count;
use crate::timers::{RANDOM_PING_PERIOD, SHORTEST_HANDSHAKE};
use crate::{Address, NodeId};

/// Number of random nodes of which the one with the oldest answer gets a ping.
const SAMPLE: usize = 5;
/// Up to this number of nodes, those with a vote ping the primaries four times as often.
const SMALL: usize = 32;

/// A link that another node has made to this one.
#[derive(Debug, Clone)]
pub(crate) struct Inbound {
    /// The address of the other node.
    pub(crate) from: Arc<str>,
    /// This node's address at its end of the link.
    pub(crate) local: Arc<str>,
    /// `None` until the other node has sent a packet with a known ID.
    pub(crate) node: Option<NodeId>,
    pub(crate) since: quorate_stdx::UnixMs,
}

/// Numbers of packets by type, for CLUSTER INFO.
#[derive(Default)]
pub(crate) struct Counts(pub(crate) Vec<(&'static str, u64)>);

impl Counts {
    pub(crate) fn add(&mut self, word: &'static str) {
        match self.0.iter_mut().find(|(counted, _)| *counted == word) {
            Some((_, count)) => *count += 1,
            None => self.0.push((word, 1)),
        }
    }
}

impl Cluster {
    pub(crate) fn on_accepted(&mut self, link: LinkId, from: String, local: String) {
        let from = from.into();
        let local = local.into();
        self.inbound.insert(link, Inbound { from, local, node: None, since: self.now.unix });
    }

    /// The node to which this one made `link`.
    pub(crate) fn node_of(&self, link: LinkId) -> Option<NodeId> {
        self.links.get(&link).copied()
    }

    /// The node at the other end of `link`, in either direction, once it has told its ID.
    pub(crate) fn speaker(&self, link: LinkId) -> Option<NodeId> {
        self.node_of(link).or_else(|| self.inbound.get(&link)?.node)
    }

    pub(crate) fn on_connected(&mut self, link: LinkId, local: String) {
        let Some(id) = self.node_of(link) else { return };
        if self.myself().address.ip.is_none() || (self.config.seeds > 0 && self.may_have_moved()) {
            self.set_own_address(local.into());
        }
        let now = self.now.mono;
        let node = self.node_mut(id);
        node.link = Some(Outgoing { id: link, is_up: true, run: None, since: now });
        // A new link is no sign of life: the node still owes the answer to an older ping.
        let owed = node.ping_sent;
        let kind = if std::mem::take(&mut node.greet) { Heartbeat::Meet } else { Heartbeat::Ping };
        self.send_heartbeat(id, kind);
        if owed.is_some() {
            self.node_mut(id).ping_sent = owed;
        }
    }

    pub(crate) fn set_own_address(&mut self, ip: Arc<str>) {
        if self.config.announce.ip.is_none() && self.myself().address.ip.as_ref() != Some(&ip) {
            self.announce(Event::OwnAddress(ip.to_string()));
            self.myself_mut().address.ip = Some(ip);
            self.note_moved();
        }
    }

    pub(crate) fn on_closed(&mut self, link: LinkId, why: CloseReason) {
        self.inbound.remove(&link);
        if let CloseReason::Malformed(Some(word)) = why {
            self.received.add(word);
        }
        let Some(id) = self.links.remove(&link) else { return };
        let node = self.node_mut(id);
        let was_up = node.is_linked();
        node.link = None;
        if was_up && why == CloseReason::Broken {
            // A refused connection shows that the process is gone, and not only the link.
            self.connect(id);
        } else if why == CloseReason::Refused {
            self.on_connection_refused(id);
        }
    }

    /// Closes our link to a node, if there is one.
    pub(crate) fn drop_link(&mut self, id: NodeId) {
        if let Some(link) = self.node_mut(id).link.take() {
            self.links.remove(&link.id);
            self.push(Output::Disconnect { link: link.id });
        }
    }

    fn connect(&mut self, id: NodeId) {
        let link = LinkId::To(self.next_link);
        self.next_link += 1;
        let now = self.now;
        let node = self.node_mut(id);
        let Address { ip: Some(ip), bus_port: port, .. } = node.address.clone() else { return };
        // From now on the node owes an answer. So it will be suspected if it can't be reached.
        node.ping_sent.get_or_insert(now);
        node.link = Some(Outgoing { id: link, is_up: false, run: None, since: now.mono });
        self.links.insert(link, id);
        self.push(Output::Connect { link, ip: ip.to_string(), port });
    }

    /// Starts a handshake with a node of which only the address is known, unless there is one already.
    pub(crate) fn greet(&mut self, address: Address, contact: Contact) {
        let is_known = |node: &&Node| {
            node.is_in_handshake() && node.address.ip == address.ip && node.address.bus_port == address.bus_port
        };
        match self.nodes.iter().find(is_known) {
            // A probe may not accept the node that it finds.
            Some(node) if node.is_probe() && contact != Contact::Seed => self.remove_node(node.id),
            Some(_) => return,
            None => {}
        }
        let id = NodeId::random(&mut self.rng);
        let now = self.now.mono;
        let greet = contact == Contact::Order;
        self.nodes.insert(Node { handshake_since: Some(now), greet, contact, ..Node::new(id, address, now) });
        self.connect(id);
    }

    // ---- sending ----------------------------------------------------------------------------------------

    /// Sends a packet on our link to a node, if the link is up.
    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        let packet = Packet::new(self.header_for(Some(to)), body);
        self.send_packet(to, &Arc::new(packet));
    }

    pub(crate) fn send_packet(&mut self, to: NodeId, packet: &Arc<Packet>) {
        let Some(link) = self.nodes[to].link.filter(|link| link.is_up) else { return };
        self.reply(link.id, Arc::clone(packet));
    }

    /// Answers on the link on which the question came, in either direction.
    pub(crate) fn answer(&mut self, link: LinkId, body: Body) {
        let packet = Packet::new(self.header_for(self.speaker(link)), body);
        self.reply(link, Arc::new(packet));
    }

    pub(crate) fn reply(&mut self, link: LinkId, packet: Arc<Packet>) {
        if self.health_check.data_plane_hangs {
            return; // An answer would hide that this node hangs.
        }
        self.sent.add(packet.body.word());
        self.push(Output::Send { link, packet });
    }

    /// Sends one packet to all linked nodes.
    pub(crate) fn broadcast(&mut self, header: Header, body: Body) {
        let packet = Arc::new(Packet::new(header, body));
        for id in self.linked(|_| true) {
            self.send_packet(id, &packet);
        }
    }

    pub(crate) fn linked(&self, wanted: impl Fn(&Node) -> bool) -> Vec<NodeId> {
        self.nodes.ids(|node| node.id != self.me && node.is_linked() && !node.is_in_handshake() && wanted(node))
    }

    /// Sends a client's message to all nodes, or to this shard only if its channel is sharded. Nodes that understand a light header
    /// get one.
    pub(crate) fn on_publish(&mut self, published: Published) {
        let shard = self.myself().shard();
        let lead = self.shard_primary().id;
        let sharded = published.sharded;
        let is_ours = move |node: &Node| node.shard() == shard || node.id == lead || node.primary() == Some(lead);
        let bytes = messages::OVERHEAD_BYTES + published.channel.len() + published.message.len();
        let body = Body::Publish(published);
        let full = Arc::new(Packet::new(self.header(), body.clone()));
        let light = Arc::new(Packet { header: None, body });
        for id in self.linked(|node| !sharded || is_ours(node)) {
            let knows_light = self.nodes[id].told.any(crate::NodeFlags::LIGHT_PUBLISH);
            let packet = Arc::clone(if knows_light { &light } else { &full });
            let may_answer = self.config.is_durable && self.nodes[id].identity.is_some();
            match self.nodes[id].link.filter(|_| may_answer && !self.health_check.data_plane_hangs) {
                Some(link) => {
                    self.messages.on_publish(link.id, messages::Outgoing { published_at: self.now.mono, packet, bytes })
                }
                None => self.send_packet(id, &packet),
            }
        }
        self.send_message_outputs();
    }

    pub(crate) fn on_signal(&mut self, link: LinkId, signal: Signal) {
        self.messages.on_signal(self.now.mono, link, signal);
        self.send_message_outputs();
    }

    pub(crate) fn on_subscribed(&mut self, since: Option<quorate_stdx::Mono>) {
        self.messages.on_subscribed(since);
        self.send_message_outputs();
    }

    /// See [`Input::Subscribed`](crate::Input::Subscribed).
    pub fn subscribed_since(&self) -> Option<quorate_stdx::Mono> {
        self.messages.subscribed_since()
    }

    /// The memory of the messages that other nodes may still ask for.
    pub fn withheld_bytes(&self) -> usize {
        self.messages.withheld_bytes()
    }

    /// A node that hangs sends nothing, so they then wait for a later tick.
    fn send_message_outputs(&mut self) {
        while !self.health_check.data_plane_hangs
            && let Some((link, sending)) = self.messages.poll_output()
        {
            match sending {
                Sending::Signal(signal) => self.answer(link, signal.encode()),
                Sending::Message(packet) => self.reply(link, packet),
            }
        }
    }

    // ---- at each tick -----------------------------------------------------------------------------------

    /// Checks these nodes: makes missing links, drops links that seem dead, and pings nodes that are due. From time to time it
    /// pings one more node.
    pub(crate) fn tend_links(&mut self, places: &[usize]) {
        let now = self.now.mono;
        let timeout = self.config.node_timeout;
        self.messages.retain_links(|link| self.links.contains_key(link) || self.inbound.contains_key(link));
        self.send_message_outputs();
        for &place in places {
            let node = self.nodes.at(place);
            let id = node.id;
            if node.link.is_none() && node.address.ip.is_some() {
                self.connect(id);
                continue;
            }
            let Some(link) = node.link else { continue };
            let owes_for = node.ping_sent.map_or(Duration::ZERO, |ping| now.since(ping.mono));
            // If our link never came up, packets on the other node's link do not prove that ours works.
            let is_deaf = !link.is_up || now.since(node.heard) > timeout / 2;
            let is_lost = (owes_for > timeout / 2 && is_deaf) || owes_for > timeout;
            if now.since(link.since) > timeout && is_lost {
                // The network may have lost the link, or one direction of it, without an error. A new link shows whether the node
                // has failed.
                self.drop_link(id);
                continue;
            }
            if link.is_up && node.ping_sent.is_none() && now >= self.asks_at(node) {
                self.send_heartbeat(id, Heartbeat::Ping);
            }
        }
        if now >= self.next_question {
            self.next_question = now + RANDOM_PING_PERIOD;
            self.ask_the_quietest();
        }
    }

    /// When to ping a node that has no open ping, unless something is heard of it before.
    fn asks_at(&self, node: &Node) -> Mono {
        let timeout = self.config.node_timeout;
        match node.pong_received {
            // Not at once: if many nodes doubt each other, each ping would spread more doubts.
            Some(pong) if node.is_doubted => pong.mono + self.config.freshness(),
            // The timeout begins with the first ping that gets no answer. A small cluster can afford to send it early.
            Some(pong) if self.is_watchful() && node.leads_shard() => pong.mono + self.config.freshness(),
            // A node that has just sent us a packet is alive, and needs no ping yet. But we must also see that our own packets
            // arrive.
            Some(Now { mono: pong, .. }) if !self.hands_over_to(node.id) => {
                (pong + timeout / 2).max((node.heard + timeout / 4).min(pong + timeout * 3 / 4))
            }
            _ => self.now.mono,
        }
    }

    fn is_watchful(&self) -> bool {
        self.myself().has_vote && self.nodes.len() <= SMALL
    }

    /// When to check a node next, unless something is heard of it before.
    pub(crate) fn next_look(&self, node: &Node) -> Mono {
        let now = self.now.mono;
        let timeout = self.config.node_timeout;
        match (node.link, node.ping_sent) {
            (Some(link), None) if link.is_up && !node.is_in_handshake() => self.asks_at(node),
            // The silence of a node has consequences only at these moments.
            (Some(link), Some(Now { mono: ping, .. })) if node.is_late => {
                let moments = [link.since + timeout, ping + timeout, ping + timeout / 2, node.heard + timeout / 2];
                let silent = ping.max(node.heard) + timeout;
                moments.into_iter().chain([silent]).filter(|at| *at >= now).min().unwrap_or(now)
            }
            _ => now,
        }
    }

    /// Pings the node with the oldest answer among a few random ones.
    fn ask_the_quietest(&mut self) {
        let sample = (0..SAMPLE).map(|_| self.nodes.at(self.rng.below(self.nodes.len() as u64) as usize));
        let idle = sample.filter(|node| node.is_linked() && node.ping_sent.is_none() && !node.is_in_handshake());
        if let Some(node) = idle.min_by_key(|node| node.pong_received.map(|pong| pong.mono)) {
            self.send_heartbeat(node.id, Heartbeat::Ping);
        }
    }

    /// Runs at each tick. Ends handshakes that were not completed in time.
    pub(crate) fn end_handshakes(&mut self) {
        if self.nodes.count(Count::Greeted) == 0 {
            return;
        }
        let limit = self.config.node_timeout.max(SHORTEST_HANDSHAKE);
        let now = self.now.mono;
        // The kernel repeats an unanswered attempt to connect at growing intervals, and a seed that starts must be found soon.
        let limit_of = |node: &Node| if node.is_probe() && !node.is_linked() { SHORTEST_HANDSHAKE } else { limit };
        for id in self.nodes.ids(|node| node.handshake_since.is_some_and(|since| now.since(since) > limit_of(node))) {
            // A seed may start later.
            if self.nodes[id].contact != Contact::Seed {
                self.announce(Event::HandshakeExpired);
            }
            self.remove_node(id);
        }
    }
}
