//! The two steps that links add to the turn of a network thread, and the sweep over them.
//!
//! [`Worker::run_links`] comes before the log is handed on, because it runs commands. [`Worker::flush_links`] comes behind the replies
//! to other clients, and runs none.

use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::{
    End, GATEWAY_SILENCE_MAX, Host as _, Malformed, Message, OWN, POLL_INTERVAL, Stop, WATCH_INTERVAL,
};

use crate::data::clients::client::{Blocked, Client};
use crate::data::clients::client_port::{PortClient, PortSession};
use crate::data::forward::links::{Arrived, settings_of};
use crate::data::forward::placement::basis;
use crate::data::forward::{remote_session, topology};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::os::clock::unix_now;
use crate::os::log;

/// A longer time between two sweeps means that this thread has stood still, which says nothing about a gateway.
const STALL_AFTER: Duration = Duration::from_secs(2);

impl Worker {
    /// Longest wait for events that the links allow.
    pub(crate) fn timeout_of_links(&self) -> Duration {
        let links = &self.thread.net.links;
        if links.has_work() {
            return Duration::ZERO;
        }
        let of_gateway = links.gateway.timeout(self.thread.data.mono());
        if !links.queries.is_empty() {
            return of_gateway.min(POLL_INTERVAL);
        }
        if links.has_blocked_remotes { of_gateway.min(WATCH_INTERVAL) } else { of_gateway }
    }

    /// Runs before the thread reads the input of a turn.
    #[inline(never)]
    pub(crate) fn note_stall(&mut self) {
        let links = &mut *self.thread.net.links;
        links.gateway.settings = settings_of(&self.thread.data);
        links.note_busy_time();
        self.gateway().note_stall();
    }

    /// Handles the messages that have arrived, and sends the next batches.
    #[inline(never)]
    pub(crate) fn run_links(&mut self) {
        self.perform_link_actions();
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let links = &mut *net.links;
        let is_regular = links.gateway.is_sweep_due(now.mono);
        if is_regular || !links.gateway.topology.is_made_from(basis(&local.published)) {
            topology::follow(&mut links.gateway, data, &local.published);
        }
        if let Some(own) = links.incoming.get_mut(&(OWN as u64))
            && !own.wire.outbox.is_empty()
        {
            own.wire.outbox.pass_to(&mut links.gateway.outgoing[OWN].inbox);
            let has_new_bytes = true;
            self.gateway().receive(OWN, has_new_bytes);
        }
        for index in OWN + 1..self.thread.net.links.dialed.len() {
            self.read_outgoing(index);
        }
        let has_swept = self.gateway().sweep_if_due();
        self.perform_link_actions();
        if has_swept {
            self.publish_gauges();
            if let Some(proxy) = self.thread.data.proxy.get() {
                self.thread.net.links.report(proxy);
            }
            self.sweep_incoming(is_regular);
        }
        if self.thread.net.links.gateway.topology.has_new_map {
            self.tell_proxies();
        }
        self.weigh_links();
        if self.thread.net.links.unfinished_drain.is_some() && self.clients().is_empty() {
            self.thread.net.links.unfinished_drain = None;
        }
        self.weigh_shared();
        self.gateway().run_clients();
        self.run_remotes();
        if !self.thread.net.links.queries.is_empty() {
            self.advance_queries();
        }
    }

    fn publish_gauges(&self) {
        let stats = &self.thread.local.stats.gateway;
        let gateway = &self.thread.net.links.gateway;
        stats.waiting.set(gateway.gauges.waiting_clients as i64);
        stats.links.set(gateway.gauges.open_links as i64);
        if gateway.is_proxy() {
            stats.detours.set(gateway.gauges.detours as i64);
            stats.refused_links.set(gateway.gauges.refused_links as i64);
            stats.ready_threads.set(gateway.has_only_serving_primaries().into());
            stats.locked_out_threads.set(gateway.is_locked_out().into());
        }
    }

    fn run_remotes(&mut self) {
        let links = &mut *self.thread.net.links;
        if let Some(own) = links.incoming.get_mut(&(OWN as u64)) {
            links.gateway.outgoing[OWN].outbox.pass_to(&mut own.wire.inbox);
        }
        let data = &self.thread.data;
        let published = &self.thread.local.published;
        let answer_to_ping =
            || Message::End(End { stop: remote_session::stop_for_ping(data, published), ..End::default() });
        links.read_incoming(|| data.mono(), answer_to_ping);
        self.replace_fenced_grants();
        self.weigh_links();
        while let Some(Arrived { link, stream, message }) = self.thread.net.links.arrived_messages.pop_front() {
            if self.on_gateway(link, stream, &message) == Err(Malformed) {
                log::warning("Closing a link for the client port: the gateway has sent an invalid message");
                self.close_incoming(link);
            }
            self.thread.yield_and_refresh();
        }
        let mut broken = Vec::new();
        let mut stalled = Vec::new();
        for (number, link) in &mut self.thread.net.links.incoming {
            if link.is_broken {
                broken.push(*number);
            }
            if !link.wire.outbox.is_full() {
                stalled.append(&mut link.stalled_remotes);
            }
        }
        for number in broken {
            self.close_incoming(number);
        }
        for id in stalled {
            let Some(client) = self.thread.client(id) else { continue };
            if let Some(remote) = self.thread.presence.session(&client).remote_mut() {
                remote.is_stalled = false;
            }
            self.queue_write(&client);
        }
    }

    /// Reports the batches that have ended, and writes to the sockets.
    #[inline(never)]
    pub(crate) fn flush_links(&mut self) {
        while let Some(id) = self.thread.net.links.touched_remotes.pop() {
            self.end_batch_if_done(id);
        }
        let sender = &self.thread.net.links.feed_sender;
        if !sender.machine.is_idle() || sender.reader.is_some() || sender.has_more {
            self.run_feed_sender();
        }
        self.perform_link_actions();
        let links = &mut *self.thread.net.links;
        for link in links.incoming.values_mut() {
            link.flush();
        }
        links.flush_outgoing();
    }

    fn close_incoming(&mut self, number: u64) {
        let Some(link) = self.thread.net.links.incoming.remove(&number) else { return };
        assert!(number != OWN as u64, "a thread sends itself only valid messages");
        self.thread.net.links.feed_sender.machine.on_link_down(number);
        self.thread.data.pubsub.on_link_lost(self.thread.net.index, number);
        for id in link.remotes.into_values() {
            if let Some(client) = self.thread.client(id) {
                self.close(&client);
            }
        }
    }

    /// Checks the links from gateways, and their remote sessions. `is_regular` is false if a change is the reason.
    fn sweep_incoming(&mut self, is_regular: bool) {
        let links = &mut *self.thread.net.links;
        links.feed_sender.reports_positions = true;
        links.update_welcome(&self.thread.local.published);
        self.sweep_proxies();
        if is_regular {
            let links = &mut *self.thread.net.links;
            let now = self.thread.now.mono;
            let listened_for = links.swept_at.replace(now).map_or(Duration::ZERO, |at| now.since(at).min(STALL_AFTER));
            for (number, link) in links.incoming.iter_mut().filter(|(_, link)| link.ends.is_some()) {
                link.silent_for += listened_for;
                if link.silent_for > quorate_node::retention::GAP_AFTER {
                    self.thread.data.pubsub.on_link_lost(self.thread.net.index, *number);
                }
                link.is_broken |= link.silent_for > GATEWAY_SILENCE_MAX;
            }
            for id in Vec::from_iter(links.incoming.values().flat_map(|link| link.remotes.values().copied())) {
                if let Some(client) = self.thread.client(id) {
                    self.sweep_remote(&client);
                }
            }
        }
        self.sweep_grants();
    }

    /// Hands a request back that waits for a failover or a slot, so that its gateway keeps the time. Does nothing unless the
    /// client is a remote session with a batch.
    fn sweep_remote(&mut self, client: &Arc<Client>) {
        let Thread { presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if !session.remote().is_some_and(|remote| remote.is_running_batch) {
            return;
        }
        let is_paused_by_operator = local.published.pause.is_some_and(|pause| unix_now() < pause.until);
        // MIGRATE holds other writes back while it waits, and has a limit of its own.
        let is_migrating = session.durability.export_deadline.is_some();
        if matches!(session.blocked, Some(Blocked::OnPause)) && !is_paused_by_operator && !is_migrating {
            local.stats.gauges.blocked.add(-1);
            remote_session::hand_back(&mut session, Stop::Wait);
        }
        // A busy script may have answered it meanwhile.
        net.links.touched_remotes.push(client.id);
        self.queue_write(client);
    }

    /// Tells the other ends that a client session or a remote session is closed.
    #[cold]
    pub(crate) fn on_port_session_closed(&mut self, client: &Client, plain: &PortSession, has_overflowed: bool) {
        let links = &mut *self.thread.net.links;
        let stats = &self.thread.local.stats.gateway;
        match plain {
            PortSession::Client(PortClient { client_session, .. }) => {
                stats.clients.add(-1);
                links.gateway.on_client_closed(client.id, client_session);
            }
            PortSession::Remote(remote) => {
                stats.remotes.add(-1);
                self.thread.data.txn.remotes.forget(client.id, remote.client_key);
                if remote.is_monitor {
                    self.thread.data.monitors.remove(client.id);
                }
                if let Some(link) = links.incoming.get_mut(&remote.link) {
                    link.remotes.remove(&remote.stream);
                    if let Some(error) = remote.proxied.as_ref().and_then(|proxied| proxied.dismissal) {
                        let error = if remote.is_running_batch { b"" } else { error.as_bytes() };
                        link.wire.send(remote.stream, &Message::Dismiss { error });
                    }
                    if has_overflowed {
                        link.wire.send(remote.stream, &Message::OVERFLOW);
                    }
                    link.wire.send(remote.stream, &Message::Close);
                    // The gateway must hear of it before the feed passes over messages for this remote session.
                    link.wire.outbox.mark(remote.stream);
                }
            }
        }
    }
}
