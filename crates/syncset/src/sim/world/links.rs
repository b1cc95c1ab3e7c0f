//! Replication between the servers: a model of PSYNC, snapshots and the stream.

use super::{Due, MS, Message, World};
use crate::Input;
use crate::planted::Planted;
use crate::sim::host::Peer;
use crate::sim::net::To;

impl World {
    pub(super) fn on_beat(&mut self, host: usize) {
        let boot = self.hosts[host].boot;
        self.put(self.now + 20 * MS, Due::Beat { host, boot }, false);
        match self.hosts[host].server().follows {
            Some(source) => self.keep_upstream(host, source),
            None => self.keep_replicas(host),
        }
        // A busy thread reports later, but only once.
        let is_busy = self.hosts[host].is_busy(self.now);
        match is_busy {
            false => self.report(host),
            true if self.hosts[host].server().owes_report => {}
            true => {
                self.hosts[host].server_mut().owes_report = true;
                self.put(self.now, Due::Report { host, boot }, true);
            }
        }
    }

    /// Connects to the primary, if there is no link, or some time after it has broken.
    fn keep_upstream(&mut self, host: usize, source: usize) {
        if let Some(link) = self.hosts[host].server().upstream.filter(|link| !self.net.is_broken(*link)) {
            if self.now - self.hosts[host].server().acked_at.unwrap_or(self.now) >= 1000 * MS {
                self.acknowledge(host, link);
            }
            return;
        }
        if self.dice.below(3) == 0 {
            return;
        }
        let link = self.net.connect(host, source);
        let server = self.hosts[host].server_mut();
        (server.upstream, server.acked_at) = (Some(link), None);
        self.send(link, To::Source, Message::Join);
    }

    /// Notices broken links after some time, and sends snapshots as soon as that is safe.
    fn keep_replicas(&mut self, host: usize) {
        let is_safe = self.clock(host).mono < self.hosts[host].server().lease;
        let is_free = self.planted == Some(Planted::ReplacesFreely) || self.hosts[host].server().is_plain;
        let server = self.hosts[host].server_mut();
        server.replicas.retain(|_, peer| !self.net.is_broken(peer.link) || self.dice.below(8) > 0);
        let mut links = Vec::new();
        for peer in server.replicas.values_mut().filter(|peer| peer.needs_snapshot) {
            if peer.shard.is_none() || (is_safe && server.rule.may_replace(peer.id)) || is_free {
                (peer.needs_snapshot, peer.sent) = (false, server.list.len());
                links.push(peer.link);
            }
        }
        let (history, list) = (server.history, if links.is_empty() { Vec::new() } else { server.list.clone() });
        for link in links {
            self.send(link, To::Replica, Message::Replace);
            self.send(link, To::Replica, Message::Snapshot { history, list: list.clone() });
        }
    }

    fn send(&mut self, link: usize, to: To, message: Message) {
        if let Some(at) = self.net.send(link, to, self.now, &mut self.dice) {
            self.put(at, Due::Data { link, to, message }, false);
        }
    }

    /// Sends new values to the replicas.
    pub(super) fn stream(&mut self, host: usize) {
        let server = self.hosts[host].server_mut();
        let mut messages = Vec::new();
        for peer in server.replicas.values_mut() {
            if !peer.needs_snapshot && peer.sent < server.list.len() {
                let (from, values) = (peer.sent, server.list[peer.sent..].to_vec());
                messages.push((peer.link, Message::Stream { from, values }));
                peer.sent = server.list.len();
            }
        }
        for (link, message) in messages {
            self.send(link, To::Replica, message);
        }
    }

    pub(super) fn on_source_message(&mut self, link: usize, from: usize, to: usize, message: Message) {
        match message {
            Message::Join => self.on_join(link, from, to),
            Message::Ack { end } => {
                let peer = self.hosts[to].server_mut().replicas.get_mut(&from).filter(|peer| peer.link == link);
                if let Some(peer) = peer {
                    (peer.is_online, peer.acked) = (true, end.max(peer.acked));
                    self.reply_to_clients(to);
                }
            }
            other => unreachable!("a replica sends no {other:?}"),
        }
    }

    fn on_join(&mut self, link: usize, from: usize, to: usize) {
        let is_fresh = std::mem::take(&mut self.hosts[from].server_mut().is_fresh);
        let (id, addr) = (self.hosts[from].id, self.hosts[from].addr.clone());
        let shard =
            self.hosts[from].saved.shard.filter(|_| !is_fresh || self.planted != Some(Planted::StartsWithoutShard));
        let server = self.hosts[to].server_mut();
        let is_accepted = server.is_plain || server.machine.view().accepts(shard);
        if is_accepted {
            server.applicants.insert(from, self.now);
        }
        if server.follows.is_some() || !is_accepted {
            return self.net.break_link(link);
        }
        let (theirs, server) = (&self.hosts[from].server().list, self.hosts[to].server());
        let (end, history) = (theirs.len(), server.history);
        let continues = server.list.starts_with(theirs) && end + self.backlog >= server.list.len();
        let sent = if continues { end } else { 0 };
        let acked = if self.are_acks_late { 0 } else { sent };
        let peer = Peer { link, id, addr, shard, needs_snapshot: !continues, is_online: continues, sent, acked };
        if let Some(old) = self.hosts[to].server_mut().replicas.insert(from, peer) {
            self.net.break_link(old.link);
        }
        if continues {
            self.send(link, To::Replica, Message::Continue { history });
            self.stream(to);
        }
    }

    pub(super) fn on_replica_message(&mut self, link: usize, host: usize, message: Message) {
        if self.hosts[host].server().upstream != Some(link) {
            return self.net.break_link(link);
        }
        if let Message::Replace = message {
            let is_plain = self.hosts[self.net.ends(link, To::Replica).0].server().is_plain;
            if is_plain && self.hosts[host].saved.shard.is_some() && self.planted != Some(Planted::TrustsPlainPrimary) {
                self.hosts[host].server_mut().upstream = None;
                return self.net.break_link(link);
            }
            self.note(host, || "drops its data".into());
            self.handle(host, Input::Replaced);
        }
        let is_first = matches!(message, Message::Continue { .. } | Message::Snapshot { .. });
        let server = self.hosts[host].server_mut();
        match message {
            Message::AckWanted => {}
            Message::Replace => {
                server.list.clear();
                (server.is_loading, server.has_lost) = (true, true);
                return;
            }
            Message::Continue { history } => (server.history, server.is_loading) = (history, false),
            Message::Snapshot { history, list } => {
                (server.history, server.previous, server.list, server.is_loading) = (history, None, list, false);
            }
            Message::Stream { from, values } if from == server.list.len() => server.list.extend(values),
            Message::Stream { .. } => return self.net.break_link(link),
            Message::Join | Message::Ack { .. } => unreachable!("a primary sends no {message:?}"),
        }
        if server.has_lost {
            server.has_lost = !server.list.starts_with(self.history.shown());
        }
        if is_first && self.are_acks_late {
            self.hosts[host].server_mut().acked_at = Some(self.now);
            return self.send(link, To::Source, Message::Ack { end: 0 });
        }
        self.acknowledge(host, link);
    }

    fn acknowledge(&mut self, host: usize, link: usize) {
        let server = self.hosts[host].server_mut();
        server.acked_at = Some(self.now);
        let end = server.list.len();
        self.send(link, To::Source, Message::Ack { end });
    }

    /// Asks the replicas for acknowledgements. The last ones may have come before the rule.
    pub(super) fn ask_for_acks(&mut self, host: usize) {
        let peers = self.hosts[host].server().replicas.values().filter(|peer| peer.is_online);
        for link in peers.map(|peer| peer.link).collect::<Vec<_>>() {
            self.send(link, To::Replica, Message::AckWanted);
        }
    }
}
