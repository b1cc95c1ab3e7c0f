//! Heartbeats (PING, PONG and MEET): the state that this node sends, and the state that it learns from others.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{CopyEnd, Mono, Now, UnixMs};

use crate::bus::messages::Signal;
use crate::bus::packet::{Body, Extension, Gossip, Header, Heartbeat, Packet};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::failover::data_port::read_complaint;
use crate::id::LinkId;
use crate::node::{ClientAddress, Contact, Health, Node, Role};
use crate::nodes::Count;
use crate::slots::claims::Claim;
use crate::slots::requests;
use crate::timers::LONGEST_BAN;
use crate::{Address, NodeFlags, NodeId};

/// Smallest number of gossip entries in a heartbeat, if the cluster has enough nodes.
const FEWEST_ENTRIES: usize = 3;
/// A gossiped pong may be this far ahead of this node's clock, in milliseconds.
const CLOCK_TOLERANCE: i64 = 500;

impl Cluster {
    // ---- sending ----------------------------------------------------------------------------------------

    pub(crate) fn header(&self) -> Header {
        let me = self.myself();
        let lead = self.shard_primary();
        Header {
            sender: self.me,
            current_epoch: self.current_epoch,
            config_epoch: lead.config_epoch,
            // The log of an empty primary grows too. Its replicas must see that it has less than they have.
            offset: if !self.status.has_data && self.yields_to_replica() { 0 } else { self.status.offset },
            slots: lead.slots.clone(),
            primary: me.primary(),
            address: Address { ip: self.config.announce.ip.clone(), ..me.address },
            flags: me.flags(self.me),
            state_ok: self.state.is_ok,
            paused: me.is_primary() && self.has_paused_writes(),
            force_ack: false,
            knows_extensions: true,
            identity: Some(self.identity()),
        }
    }

    pub(crate) fn send_heartbeat(&mut self, to: NodeId, kind: Heartbeat) {
        let body = self.heartbeat(kind, Some(to));
        if kind != Heartbeat::Pong {
            self.node_mut(to).ping_sent = Some(self.now);
        }
        if kind == Heartbeat::Meet {
            self.node_mut(to).met_at = Some(self.now.mono);
        }
        self.send(to, body);
    }

    /// Sends each linked node that `wanted` selects a heartbeat of its own.
    pub(crate) fn send_heartbeats(&mut self, kind: Heartbeat, wanted: impl Fn(&Node) -> bool) {
        for id in self.linked(wanted) {
            self.send_heartbeat(id, kind);
        }
    }

    /// `to` is `None` if the receiver is not a known node.
    pub(crate) fn heartbeat(&mut self, kind: Heartbeat, to: Option<NodeId>) -> Body {
        let extensions = self.extensions(to.map(|to| &self.nodes[to]));
        Body::Heartbeat { kind, entries: self.entries(to), extensions }
    }

    /// Sends a heartbeat at once to the nodes that `wanted` selects, to announce a change of this node.
    pub(crate) fn tell(&mut self, wanted: impl Fn(&Node) -> bool) {
        let entries = self.entries(None);
        self.tell_of(entries, wanted);
    }

    /// Like [`Cluster::tell`], with these gossip entries.
    pub(crate) fn tell_of(&mut self, entries: Vec<Gossip>, wanted: impl Fn(&Node) -> bool) {
        let header = self.header();
        let packet = |extensions: Vec<Extension>| {
            let body = Body::Heartbeat { kind: Heartbeat::Pong, entries: entries.clone(), extensions };
            Arc::new(Packet::new(header.clone(), body))
        };
        // Most nodes understand the same extensions, so a few packets serve all of them.
        let mut packets: Vec<(Vec<Extension>, Arc<Packet>)> = Vec::new();
        for id in self.linked(wanted) {
            let names = self.names(&self.nodes[id]);
            if let Some((_, built)) = packets.iter().find(|(told, _)| *told == names) {
                self.send_packet(id, built);
            } else {
                let built = packet(names.clone());
                self.send_packet(id, &built);
                packets.push((names, built));
            }
        }
    }

    /// The names, the client address and the lineage of this node, as far as `to` understands them. Each heartbeat repeats them, because
    /// nodes take a missing one for a removed one.
    fn names(&self, to: &Node) -> Vec<Extension> {
        let mut names = Vec::new();
        if to.knows_extensions() {
            names.extend(self.hostname_extension());
        }
        let me = self.myself();
        // Redis 7.0 logs each extension that it does not know.
        if to.knows_shards() && !me.human_name.is_empty() {
            names.push(Extension::HumanName(me.human_name.clone()));
        }
        if to.knows_client_addresses() {
            names.extend(me.client.extensions());
        }
        let lineage = self.lineage_for(to);
        // The primary then waits for the lineage.
        let owes_lineage = self.myself().primary() == Some(to.id) && self.follows_former_process();
        let is_compared = lineage.is_some() || owes_lineage;
        names.extend(lineage);
        if is_compared && self.restart.misses_farewell {
            names.push(Extension::NoFarewell);
        }
        if self.restart.is_stopping && to.identity.is_some() {
            names.push(Extension::Stopping);
        }
        names
    }

    pub(crate) fn hostname_extension(&self) -> Option<Extension> {
        let hostname = &self.myself().hostname;
        (!hostname.is_empty()).then(|| Extension::Hostname(hostname.clone()))
    }

    fn extensions(&self, to: Option<&Node>) -> Vec<Extension> {
        let Some(to) = to else { return Vec::new() };
        let mut extensions = self.names(to);
        if to.knows_shards() {
            for (&node, until) in &self.banned {
                extensions.push(Extension::Forgotten { node, seconds: until.since(self.now.mono).as_secs() });
            }
            extensions.push(Extension::Shard(self.myself().shard()));
        }
        if to.identity.is_some() {
            extensions.push(Extension::Zone(self.myself().zone.clone()));
            if !self.myself().machine.is_empty() {
                extensions.push(Extension::Machine(self.myself().machine.clone()));
            }
            extensions.extend(self.acceptor_state_for(to));
            extensions.push(self.absent_voters_for(to));
            extensions.extend(self.last_writes_for(to));
        }
        extensions
    }

    /// Selects the gossip entries: late nodes, a few random nodes, some that have just answered, all suspected nodes, and all
    /// failed ones with slots. Most nodes already know of older answers. News of suspected nodes must travel fast, and a replica
    /// may have missed the FAIL message. The receiver is among the entries only if it is suspected or has failed.
    fn entries(&mut self, to: Option<NodeId>) -> Vec<Gossip> {
        let now = self.now.mono;
        let fresh = self.config.freshness();
        let tells_failures = !self.config.has(crate::config::Planted::TellsFailuresOnce);
        let Cluster { nodes, rng, me, .. } = self;
        let is_reported = |node: &Node| {
            node.health == Health::Suspected || (node.is_failed() && node.leads_shard() && tells_failures)
        };
        let is_news = |node: &Node| !node.is_in_handshake() && node.id != *me && Some(node.id) != to;
        let is_worth_it = |node: &Node| {
            let is_reachable = node.address.ip.is_some() && (node.is_linked() || !node.slots.is_empty());
            !is_reported(node) && is_reachable
        };
        let wanted = FEWEST_ENTRIES.max(nodes.len() / 10);
        let mut entries = Vec::with_capacity(wanted + nodes.count(Count::Suspected));
        if nodes.count(Count::Late) > 0 {
            let start = nodes.at(rng.below(nodes.len() as u64) as usize).id;
            let late = nodes.iter_after(start).filter(|node| node.is_late && node.is_fine() && is_news(node));
            entries.extend(late.take(FEWEST_ENTRIES).map(|node| node.gossip(*me)));
        }
        let mut places: Vec<usize> = (0..nodes.len()).collect();
        for (wanted, fresh) in [(FEWEST_ENTRIES, Duration::MAX), (wanted, fresh)] {
            places.retain(|place| now.since(nodes.answered(*place)) <= fresh);
            while entries.len() < wanted && !places.is_empty() {
                let node = nodes.at(places.swap_remove(rng.below(places.len() as u64) as usize));
                if is_news(node) && is_worth_it(node) && !node.is_late {
                    entries.push(node.gossip(*me));
                }
            }
        }
        // This node always counts as unwell, because it has no link to itself.
        if nodes.count(Count::Unwell) > 1 {
            let reported = nodes.iter().filter(|node| is_reported(node) && is_news(node));
            entries.extend(reported.map(|node| node.gossip(*me)));
        }
        // A node must know that others consider it down: see `isolation`. DIFFERS: Redis tells it only of a suspicion.
        let receiver = to.and_then(|to| nodes.get(to)).filter(|node| !node.is_fine() && !node.is_in_handshake());
        entries.extend(receiver.map(|node| node.gossip(*me)));
        entries
    }

    // ---- receiving --------------------------------------------------------------------------------------

    pub(crate) fn on_received(&mut self, link: LinkId, packet: Packet) {
        self.received.add(packet.body.word());
        let Packet { header, body } = packet;
        let Some(header) = header else {
            // A light header proves nothing. But the sender has introduced itself on this link before.
            if let Body::Publish(published) = body
                && (!self.config.has_secret || self.is_trusted(link))
            {
                self.push(crate::Output::Deliver { published, sender: self.speaker(link) });
            }
            return;
        };
        if let Err(why) = self.judge(link, &header) {
            return self.refuse(link, &header, &body, why);
        }
        if !self.accept_process(link, &header) {
            return;
        }
        let sender = self.known(header.sender);
        if let Some(sender) = sender {
            self.note_header(link, sender, &header);
        }
        match body {
            Body::Heartbeat { kind, entries, extensions } => {
                self.on_heartbeat(link, &header, kind, &entries, &extensions);
            }
            _ if sender.is_none() => {}
            Body::Fail(node) => self.on_fail(header.sender, node),
            Body::Publish(published) => self.push(crate::Output::Deliver { published, sender: Some(header.sender) }),
            Body::AuthRequest => self.on_auth_request(link, &header),
            Body::AuthAck => self.on_auth_ack(&header),
            Body::Update { config_epoch, node, slots } => self.on_update(Claim { node, config_epoch, slots: &slots }),
            Body::ManualStart => self.on_manual_start(&header),
            Body::Module(data) if let Some(fault) = read_complaint(&data) => {
                self.on_port_complaint(header.sender, fault)
            }
            Body::Module(data) if let Some(signal) = Signal::decode(&data) => self.on_signal(link, signal),
            Body::Module(data) if let Some(request) = requests::Message::decode(&data) => {
                self.on_request(header.sender, request)
            }
            Body::Module(data) => self.on_module(header.sender, &data),
        }
    }

    /// The ID, if it belongs to another known node that is not in handshake.
    pub(crate) fn known(&self, id: NodeId) -> Option<NodeId> {
        self.nodes.get(id).filter(|node| !node.is_in_handshake() && id != self.me).map(|node| node.id)
    }

    /// Processes the header of a packet from a known node.
    fn note_header(&mut self, link: LinkId, sender: NodeId, header: &Header) {
        if header.current_epoch > self.current_epoch {
            self.current_epoch = header.current_epoch;
            self.has_unsaved_news = true;
        }
        let now = self.now.mono;
        if let Some(inbound) = self.inbound.get_mut(&link) {
            inbound.node = Some(sender);
        }
        self.note_process(sender, header);
        let node = self.node_mut(sender);
        node.heard = now;
        node.offset = CopyEnd::new(header.offset);
        // This comes before the answer to the packet, so that the answer can contain all extensions that the node understands.
        let is_news = header.knows_extensions && !node.knows_extensions();
        node.told = node.told.and_if(header.knows_extensions, NodeFlags::EXTENSIONS);
        // The header has the epoch of the slots. Only a primary's slots are its own.
        if header.primary.is_none() && header.config_epoch > node.config_epoch {
            node.raise_epoch(header.config_epoch);
            self.has_unsaved_news = true;
        }
        if header.paused && self.myself().primary() == Some(sender) {
            self.on_primary_paused(header.offset);
        }
        if is_news && !self.myself().hostname.is_empty() {
            // Earlier heartbeats to the node lacked our hostname, and it may have passed that on to clients.
            self.send_heartbeat(sender, Heartbeat::Pong);
        }
    }

    /// Notes a restart before the packet is answered, because our first answer must tell a primary that it has crashed.
    fn note_process(&mut self, sender: NodeId, header: &Header) {
        let Some(told) = header.identity else { return };
        let may_meet = self.config.seeds > 0 && told.cluster.is_some() && told.cluster == self.membership.cluster;
        let now = self.now.mono;
        let node = self.node_mut(sender);
        let Some(known) = node.identity.as_mut().filter(|known| known.run != told.run) else { return };
        known.run = told.run;
        // A seed may crash before it has stored a new node, or told others of it. It gets MEET until it knows this one again.
        if may_meet && node.knows_us == Some(true) {
            node.met_at = Some(now);
        }
    }

    fn on_heartbeat(
        &mut self,
        link: LinkId,
        header: &Header,
        kind: Heartbeat,
        entries: &[Gossip],
        extensions: &[Extension],
    ) {
        // After a restart, the first ping of a member shows at which address the cluster reaches this node.
        let is_member = kind == Heartbeat::Ping && self.known(header.sender).is_some();
        if let Some(local) = self.inbound.get(&link).map(|inbound| inbound.local.clone())
            && (kind == Heartbeat::Meet || self.myself().address.ip.is_none() || (is_member && self.may_have_moved()))
        {
            self.set_own_address(local);
        }
        if kind == Heartbeat::Meet && self.known(header.sender).is_none() && header.sender != self.me {
            self.on_meet(link, header);
        }
        if kind == Heartbeat::Ping {
            self.note_greeting(link, header);
        }
        if kind != Heartbeat::Pong {
            let from = self.known(header.sender);
            // To a primary, our answer is a sign that no other node has replaced it. So such news must come first.
            if let Some(update) = from.and_then(|from| self.correction(from, header)) {
                self.answer(link, update);
            }
            self.answer_heartbeat(link, from, header.knows_extensions);
        }
        if self.node_of(link).is_some_and(|node| !self.is_who_we_thought(node, header)) {
            return;
        }
        let Some(sender) = self.known(header.sender) else { return };
        self.note_identity(sender, header);
        self.note_introduction(sender, header, extensions);
        self.note_newcomer(sender, extensions);
        if kind == Heartbeat::Ping {
            self.note_address(link, sender, header);
        }
        if kind == Heartbeat::Pong && self.node_of(link) == Some(sender) {
            self.note_acquaintance(sender, header);
            self.note_backing(sender, entries);
            self.on_pong(sender);
            self.confirm(sender);
            self.repeat_meet(sender, header);
        }
        if self.accept_role(sender, header) {
            self.note_role(sender, header);
            self.note_claims(sender, header);
        }
        self.note_gossip(sender, entries);
        self.note_forgotten(sender, extensions);
    }

    /// An unknown node wants to join: greets it in turn, at the address that it announces or connects from.
    fn on_meet(&mut self, link: LinkId, header: &Header) {
        let Some(address) = self.address_of(link, header) else { return };
        self.greet(address, Contact::Meet);
    }

    /// The address that the sender announces, or else the one that it connects from.
    pub(crate) fn address_of(&self, link: LinkId, header: &Header) -> Option<Address> {
        let told = &header.address;
        let ip = told.ip.clone().or_else(|| self.inbound.get(&link).map(|inbound| inbound.from.clone()))?;
        let bus_port = if told.bus_port == 0 { told.port.wrapping_add(10000) } else { told.bus_port };
        Some(Address { ip: Some(ip), bus_port, ..*told })
    }

    /// Whether the expected node answers on our link. A node in handshake gets its real ID here.
    fn is_who_we_thought(&mut self, node: NodeId, header: &Header) -> bool {
        if self.nodes[node].is_in_handshake() {
            return self.end_handshake(node, header);
        }
        if node == header.sender {
            return true;
        }
        self.announce(Event::Impostor { expected: node, found: header.sender });
        self.forget_address(node);
        false
    }

    /// A node in handshake has told its ID. Returns whether the node is new.
    fn end_handshake(&mut self, temporary: NodeId, header: &Header) -> bool {
        let node = &self.nodes[temporary];
        let address = node.address.clone();
        let is_seed = node.contact == Contact::Seed;
        if is_seed && !self.note_seed(&address, header) {
            self.remove_node(temporary);
            return false;
        }
        if header.sender == self.me {
            self.announce(Event::MetOurselves);
            self.remove_node(temporary);
            return false;
        }
        let address = Address { port: header.address.port, second_port: header.address.second_port, ..address };
        if let Some(known) = self.known(header.sender) {
            // We know this node already. Now we also know its address.
            self.remove_node(temporary);
            self.move_to(known, address);
            return false;
        }
        let mut node = self.nodes.remove(temporary).expect("the caller has looked it up");
        node.id = header.sender;
        node.handshake_since = None;
        node.address = address;
        node.config_epoch = if header.primary.is_none() { header.config_epoch } else { crate::Epoch(0) };
        node.offset = CopyEnd::new(header.offset);
        node.heard = self.now.mono;
        self.banned.remove(&header.sender);
        self.current_epoch = self.current_epoch.max(header.current_epoch);
        if let Some(link) = node.link {
            self.links.insert(link.id, node.id);
        }
        self.nodes.insert(node);
        self.announce(Event::HandshakeDone(header.sender));
        self.note_moved();
        true
    }

    /// Processes the flags, names, client address and shard of the sender.
    fn note_introduction(&mut self, sender: NodeId, header: &Header, extensions: &[Extension]) {
        let lasting = NodeFlags::NO_FAILOVER.and(NodeFlags::LIGHT_PUBLISH);
        let told = NodeFlags(header.flags.0 & lasting.0).and_if(header.knows_extensions, NodeFlags::EXTENSIONS);
        let mut hostname = None;
        let mut human_name = None;
        let mut shard = None;
        let mut lineage = None;
        let mut client = ClientAddress::default();
        for extension in extensions {
            match extension {
                Extension::Hostname(name) => hostname = Some(name),
                Extension::HumanName(name) => human_name = Some(name),
                Extension::Shard(id) => shard = Some(*id),
                Extension::Lineage(told) => lineage = Some(told),
                Extension::Stopping => self.on_farewell(sender, header),
                Extension::ClientIpv4(ip) => client.ipv4 = Some(*ip),
                Extension::ClientIpv6(ip) => client.ipv6 = Some(*ip),
                Extension::ClientPort(port) => client.port = *port,
                Extension::ClientTlsPort(port) => client.tls_port = *port,
                Extension::Forgotten { .. } | Extension::Clocks { .. } | Extension::Unknown(..) => {}
                Extension::Zone(_)
                | Extension::NoFarewell
                | Extension::Machine(_)
                | Extension::AcceptorState(_)
                | Extension::AbsentVoters(_)
                | Extension::LastWrite(_) => {}
            }
        }
        let node = self.node_mut(sender);
        node.told = told;
        if !header.knows_extensions {
            return;
        }
        let mut is_renamed = false;
        let mut has_unsaved_news = false;
        // A missing name was removed. But the sender omits all extensions until it knows that we understand them.
        if hostname.is_some() || !extensions.is_empty() {
            is_renamed = change(&mut node.hostname, hostname.cloned().unwrap_or_default());
            node.lineage = lineage.cloned();
            node.misses_farewell = extensions.contains(&Extension::NoFarewell);
        }
        if shard.is_some() {
            node.tells_shard = true;
            is_renamed |= change(&mut node.client, client);
            has_unsaved_news |= change(&mut node.human_name, human_name.cloned().unwrap_or_default());
            has_unsaved_news |= change(&mut node.shard, shard);
            // This node may have followed it before it announced its shard. If it has joined another one, our data are not of that.
            if self.myself().primary() == Some(sender) && header.primary.is_none() {
                has_unsaved_news |= change(&mut self.myself_mut().shard, shard);
            }
            self.note_last_writes(sender, extensions);
        }
        self.has_unsaved_news |= has_unsaved_news;
        if is_renamed {
            self.note_moved();
        }
    }

    /// A node that pings us from a new address has moved there.
    fn note_address(&mut self, link: LinkId, sender: NodeId, header: &Header) {
        if self.node_of(link).is_some() {
            return; // This node connected to it at its known address.
        }
        if let Some(address) = self.address_of(link, header) {
            self.move_to(sender, address);
        }
    }

    fn move_to(&mut self, id: NodeId, address: Address) {
        if self.nodes[id].address == address {
            return;
        }
        let place = format!("{}:{}", address.ip.as_deref().unwrap_or_default(), address.port);
        self.announce(Event::AddressUpdated { node: id, place });
        self.drop_link(id);
        let node = self.node_mut(id);
        node.address = address;
        node.is_gone = false;
        self.note_moved();
    }

    fn on_pong(&mut self, sender: NodeId) {
        self.end_watch(sender);
        let now = self.now;
        let node = self.node_mut(sender);
        node.pong_received = Some(now);
        let ping = node.ping_sent.take();
        node.is_late = false;
        node.is_doubted = false;
        self.note_alive(sender);
        self.node_mut(sender).is_gone = false;
        if let Some(ping) = ping
            && self.myself().primary() == Some(sender)
        {
            self.note_living_primary(ping.mono);
        }
    }

    pub(crate) fn note_role(&mut self, sender: NodeId, header: &Header) {
        let role = header.primary.map_or(Role::Primary, |primary| Role::Replica { of: Some(primary) });
        if self.nodes[sender].role == role {
            return;
        }
        if role != Role::Primary {
            self.assign_slots(&self.nodes[sender].slots.clone(), None);
        }
        let joined = header.primary.and_then(|primary| self.nodes.get(primary)?.shard);
        if role == Role::Primary {
            // The sender is a primary again, so it no longer counts as replaced.
            self.nodes.change_all(|node| _ = node.replaces.take_if(|replaced| *replaced == sender));
        }
        let node = self.node_mut(sender);
        // A replica that becomes a primary without slots has not replaced its primary. It has left that shard.
        let has_left_shard = node.is_replica() && role == Role::Primary && header.slots.is_empty();
        node.replaces = node.primary().filter(|_| role == Role::Primary && !has_left_shard);
        // Our own nodes always tell their shard, but not in their first heartbeat after a start.
        if has_left_shard || (!node.tells_shard && header.identity.is_none()) {
            node.shard = None;
        } else if joined.is_some() {
            // The node announces its new shard itself, but later. It may have to take over before.
            node.shard = joined;
        }
        node.role = role;
        self.has_unsaved_news = true;
        self.is_map_dirty = true;
        self.state.is_stale = true;
        // Clusters have no chained replicas: if our primary becomes a replica, this node follows that one's primary.
        if let Some(primary) = header.primary
            && self.myself().primary() == Some(sender)
            && primary != self.me
            && self.known(primary).is_some()
        {
            self.announce(Event::Reconfigured { primary });
            self.follow(primary);
        }
    }

    /// Processes the gossip entries of a heartbeat.
    fn note_gossip(&mut self, sender: NodeId, entries: &[Gossip]) {
        let is_report = self.nodes[sender].is_primary() || self.nodes[sender].has_vote;
        for entry in entries {
            if entry.node == self.me {
                continue;
            }
            let Some(place) = self.nodes.place(entry.node) else {
                self.learn_of(entry);
                continue;
            };
            let is_down = entry.flags.any(NodeFlags::FAILED.and(NodeFlags::SUSPECTED));
            let node = self.nodes.at(place);
            if node.is_in_handshake() {
                continue;
            }
            if is_report && entry.node != sender && (is_down || !node.reports.is_empty()) {
                self.note_failure_report(entry.node, sender, is_down);
            }
            if !is_down {
                self.note_reached(place, entry);
            } else if self.nodes[sender].primary() == Some(entry.node) {
                self.note_successor(sender, entry.node);
            }
            if is_down || entry.ping_sent != 0 {
                self.watch_silence(entry.node);
            }
        }
    }

    /// The sender of a gossip entry can reach a known node.
    fn note_reached(&mut self, place: usize, entry: &Gossip) {
        let now = self.now;
        let node = self.nodes.at(place);
        if (!node.is_fine() || node.address.ip.is_none())
            && entry.address.ip.is_some()
            && !entry.flags.any(NodeFlags::NO_ADDRESS)
            && (node.address.ip != entry.address.ip || node.address.bus_port != entry.address.bus_port)
            && self.answering_run(entry.node).is_none()
        {
            return self.move_to(entry.node, entry.address.clone());
        }
        if entry.ping_sent != 0 && !node.is_doubted {
            self.node_mut(entry.node).is_doubted = true;
            return;
        }
        // A replica that suspects its primary needs the reports of a majority, so it asks the voters itself.
        if node.is_voter() && self.shard_primary().health == Health::Suspected {
            return;
        }
        // Only an answer to this node ends a failure, so gossip must not delay our ping.
        if node.is_failed() {
            return;
        }
        // An answer to another node proves that this one is alive, so we needn't ping it. A later failure report cancels that.
        let pong = i64::from(entry.pong_received) * 1000;
        let is_later = node.pong_received.is_none_or(|known| pong > known.unix.0);
        if node.ping_sent.is_none() && is_later && pong <= now.unix.0 + CLOCK_TOLERANCE {
            let pong = at_unix(now, pong);
            if pong.mono >= node.reported {
                self.nodes.note_answer(place, pong);
            }
        }
    }

    /// Adds a node that is only known from gossip.
    fn learn_of(&mut self, entry: &Gossip) {
        let is_nowhere = entry.flags.any(NodeFlags::NO_ADDRESS) || entry.address.ip.is_none();
        if is_nowhere || self.banned.contains_key(&entry.node) || entry.flags.any(NodeFlags::HANDSHAKE) {
            return;
        }
        let role = Role::of(entry.flags, None);
        self.nodes.insert(Node { role, ..Node::new(entry.node, entry.address.clone(), self.now.mono) });
        self.note_moved();
    }

    /// The sender was told to forget a node (CLUSTER FORGET), and all other nodes should forget it, too.
    fn note_forgotten(&mut self, sender: NodeId, extensions: &[Extension]) {
        for extension in extensions {
            let Extension::Forgotten { node, seconds } = *extension else { continue };
            let is_needed = node == self.me || self.myself().primary() == Some(node) || node == sender;
            let Some(known) = self.known(node).filter(|_| !is_needed) else { continue };
            if self.nodes[known].is_fine() && self.nodes[known].identity.is_some_and(|identity| identity.rejoins) {
                continue; // The node has returned since the sender forgot it.
            }
            self.banned.insert(known, self.now.mono + Duration::from_secs(seconds).min(LONGEST_BAN));
            self.announce(Event::Forgotten { node, by: sender });
            self.remove_node(known);
        }
    }
}

/// Sets a field. Returns whether it has changed.
fn change<T: PartialEq>(field: &mut T, new: T) -> bool {
    std::mem::replace(field, new) != *field
}

/// The instant at which the wall clock showed `unix` milliseconds, as far as both clocks agree.
fn at_unix(now: Now, unix: i64) -> Now {
    let ago = u64::try_from(now.unix.0.saturating_sub(unix)).unwrap_or(0);
    Now { mono: Mono(now.mono.0.saturating_sub(ago.saturating_mul(1000))), unix: UnixMs(unix) }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Machine as _;

    use super::*;
    use crate::fixture::{LINK, NOW, empty_primary, header, id, ping, receive, started};
    use crate::{Announce, Config, Epoch, Input, Output, SavedNode, Slots};

    /// A node that announces a client address, and knows one other node.
    fn machine() -> Cluster {
        let client = ClientAddress { ipv4: Some([10, 1, 2, 3].into()), ..ClientAddress::default() };
        let announce = Announce { client, ..Config::default().announce };
        started(Config { announce, ..Config::default() }, vec![empty_primary(1), empty_primary(2)])
    }

    /// Lets the other node send a ping, and returns the extensions of the answer.
    fn exchange(machine: &mut Cluster, flags: NodeFlags, extensions: Vec<Extension>) -> Vec<Extension> {
        let header = Header { flags: flags.and(NodeFlags::PRIMARY), ..header(2) };
        let outputs =
            receive(machine, header, Body::Heartbeat { kind: Heartbeat::Ping, entries: Vec::new(), extensions });
        let answer = outputs.iter().rev().find_map(|output| match output {
            Output::Send { link: LINK, packet } => Some(&packet.body),
            _ => None,
        });
        let Some(Body::Heartbeat { extensions, .. }) = answer else { panic!("{answer:?}") };
        extensions.clone()
    }

    #[test]
    fn a_late_packet_from_before_a_promotion_does_not_undo_it() {
        let slots = Slots::of_range(0, 99);
        let base = || Header { slots: slots.clone(), ..header(2) };
        for (body, epoch, is_late) in
            [(ping(), 6, true), (Body::AuthRequest, 7, true), (ping(), 7, true), (Body::AuthRequest, 8, false)]
        {
            let mut machine = machine();
            // Only voters look at requests for votes.
            machine.assign_slots(&Slots::of_range(100, 199), Some(id(1)));
            receive(&mut machine, Header { current_epoch: Epoch(7), config_epoch: Epoch(7), ..base() }, ping());
            assert_eq!(machine.nodes[id(2)].slots, slots);
            let of_replica = Header { current_epoch: Epoch(epoch), primary: Some(id(1)), ..base() };
            receive(&mut machine, of_replica, body.clone());
            assert_eq!(machine.nodes[id(2)].leads_shard(), is_late, "{body:?} in epoch {epoch}");
        }
    }

    #[test]
    fn a_node_that_restarts_at_another_address_learns_it_from_the_first_ping() {
        let mut me = empty_primary(1);
        me.address.ip = Some("10.0.0.9".into());
        let mut machine = started(Config::default(), vec![me, SavedNode::new(id(2))]);
        receive(&mut machine, header(2), ping());
        assert_eq!(machine.myself().address.ip.as_deref(), Some("10.0.0.1"));
    }

    #[test]
    fn the_slots_of_a_node_that_has_become_a_replica_keep_an_owner() {
        let mut machine = started(Config::default(), [1, 2, 3].map(empty_primary).into());
        let claim = |epoch, last| Header {
            current_epoch: Epoch(epoch),
            config_epoch: Epoch(epoch),
            slots: Slots::of_range(0, last),
            ..header(2)
        };
        receive(&mut machine, claim(1, 99), ping());
        // Its new primary has half of its slots. The claim to the other half is still on its way.
        let of_replica = || Header { primary: Some(id(3)), ..claim(2, 49) };
        receive(&mut machine, of_replica(), ping());
        assert_eq!(machine.nodes[id(3)].slots, Slots::of_range(0, 49));
        assert_eq!(machine.nodes[id(2)].slots, Slots::of_range(50, 99));

        let packet = Packet::new(of_replica(), ping());
        machine.handle(Now { mono: NOW.mono + Duration::from_secs(2), ..NOW }, Input::Received { link: LINK, packet });
        assert!(machine.nodes[id(2)].is_replica() && machine.nodes[id(2)].slots.is_empty(), "no claim has come");
    }

    #[test]
    fn clients_get_the_address_that_a_node_announces_for_them() {
        let mut machine = machine();
        let place = |machine: &mut Cluster| {
            let endpoints = machine.nodes.endpoints(false);
            let other = endpoints.iter().find(|node| node.id == id(2)).expect("it is known");
            format!("{}:{}", other.ip, other.port)
        };
        let shard = Extension::Shard(id(3));
        let announced = vec![Extension::ClientIpv4([10, 9, 9, 9].into()), Extension::ClientPort(7777), shard.clone()];
        exchange(&mut machine, NodeFlags::LIGHT_PUBLISH, announced);
        assert_eq!(place(&mut machine), "10.9.9.9:7777");
        exchange(&mut machine, NodeFlags::LIGHT_PUBLISH, vec![shard]);
        assert_eq!(place(&mut machine), "10.0.0.2:7000");
    }

    /// A Redis 8 node would take the address for its cluster's secret.
    #[test]
    fn only_valkey_nodes_are_told_an_address_for_clients() {
        let ours = Extension::ClientIpv4([10, 1, 2, 3].into());
        for (flags, is_told) in [(NodeFlags::LIGHT_PUBLISH, true), (NodeFlags::default(), false)] {
            let mut machine = machine();
            exchange(&mut machine, flags, vec![Extension::Shard(id(3))]);
            let told = exchange(&mut machine, flags, vec![Extension::Shard(id(3))]);
            assert_eq!(told.contains(&ours), is_told, "{flags:?}: {told:?}");
            assert!(told.iter().any(|extension| matches!(extension, Extension::Shard(_))), "{flags:?}: {told:?}");
        }
    }
}
