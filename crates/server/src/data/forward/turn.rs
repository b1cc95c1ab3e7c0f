//! The two steps that links add to the turn of a network thread, and the sweep over them.
//!
//! [`Worker::run_links`] comes before the log is handed on, because it runs commands. [`Worker::flush_links`] comes behind the replies
//! to other clients, and runs none.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_gateway::{Host as _, Listening, OWN, Primary};

use crate::data::clients::client::Client;
use crate::data::clients::client_port::{PortClient, PortRemote, PortSession};
use crate::data::clients::durability::Held;
use crate::data::forward::links::settings_of;
use crate::data::forward::placement::basis;
use crate::data::forward::{remote_session, topology};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::push::pubsub::Listener;

impl Worker {
    /// Longest wait for events that the links allow.
    pub(crate) fn timeout_of_links(&self) -> Duration {
        let links = &self.thread.net.links;
        if links.has_work() {
            return Duration::ZERO;
        }
        links.gateway.timeout(self.thread.data.mono()).min(links.primary.timeout())
    }

    /// Runs before the thread reads the input of a turn.
    #[inline(never)]
    pub(crate) fn note_stall(&mut self) {
        let links = &mut *self.thread.net.links;
        links.gateway.follow_settings(settings_of(&self.thread.data));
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
        if is_regular || !links.gateway.is_topology_from(basis(&local.published)) {
            topology::follow(&mut links.gateway, data, &local.published);
        }
        if let Some(own) = links.primary.outbox_mut(Primary::<Held>::OWN_LINK)
            && !own.is_empty()
        {
            own.pass_to(links.gateway.outgoing_mut()[OWN].inbox_mut());
            let has_new_bytes = true;
            self.gateway().receive(OWN, has_new_bytes);
        }
        for index in OWN + 1..self.thread.net.links.dialed.len() {
            self.read_outgoing(index);
        }
        let has_swept = self.gateway().sweep_if_due();
        self.perform_link_actions();
        if has_swept {
            let limit = self.thread.data.memory.room.limit() as u64;
            self.thread.net.links.gateway.tell_limit(limit);
            self.thread.net.links.primary.tell_limit(limit);
            self.publish_gauges();
            if let Some(proxy) = self.thread.data.proxy.get() {
                let data = &self.thread.data;
                let is_full = data.clients.count() >= data.config.load().clients.max as usize;
                self.thread.net.links.report(proxy, is_full);
                let limit = proxy.buffer_limit.load(Ordering::Relaxed);
                if self.thread.net.links.gateway.buffer_limit() != Some(limit) {
                    self.follow_buffer_limit(limit);
                }
            }
            self.sweep_incoming();
            self.finish_shares();
        }
        if self.thread.net.links.gateway.take_new_map() {
            self.tell_proxies();
        }
        self.weigh_links();
        if self.thread.net.links.unfinished_drain.is_some() && self.clients().is_empty() {
            self.thread.net.links.unfinished_drain = None;
        }
        self.weigh_shared();
        self.gateway().run_clients();
        self.run_remotes();
        self.answer_offers();
    }

    fn publish_gauges(&self) {
        let stats = &self.thread.local.stats.gateway;
        let gateway = &self.thread.net.links.gateway;
        stats.waiting.set(gateway.gauges().waiting_clients as i64);
        stats.links.set(gateway.gauges().open_links as i64);
        if gateway.is_proxy() {
            stats.detours.set(gateway.gauges().detours as i64);
            stats.refused_links.set(gateway.gauges().refused_links as i64);
            stats.ready_threads.set(gateway.has_only_serving_primaries().into());
            stats.locked_out_threads.set(gateway.is_locked_out().into());
        }
    }

    fn run_remotes(&mut self) {
        let Thread { data, local, net, .. } = &mut self.thread;
        let links = &mut *net.links;
        let availability = || remote_session::availability(data, &local.published);
        let own = links.gateway.outgoing_mut()[OWN].outbox_mut();
        if !own.is_empty() {
            links.primary.receive(Primary::<Held>::OWN_LINK, |inbox| own.pass_to(inbox), || data.mono(), availability);
        }
        links.read_incoming(|| data.mono(), availability);
        self.weigh_links();
        self.owner().run();
    }

    /// Reports the batches that have ended, and writes to the sockets.
    #[inline(never)]
    pub(crate) fn flush_links(&mut self) {
        self.owner().flush();
        self.perform_link_actions();
        let links = &mut *self.thread.net.links;
        links.flush_incoming();
        links.flush_outgoing();
        self.claim_for_links();
    }

    fn sweep_incoming(&mut self) {
        let published = &self.thread.local.published;
        let largest_message = published.client_memory.map_or(published.query_limit, |limit| limit as usize);
        self.thread.net.links.update_settings(&self.thread.data, published);
        self.list_proxies();
        self.owner().sweep(largest_message);
    }

    /// Tells the other ends that a client session or a remote session is closed.
    #[cold]
    pub(crate) fn on_port_session_closed(&mut self, client: &Client, port_session: &PortSession, has_overflowed: bool) {
        let links = &mut *self.thread.net.links;
        let stats = &self.thread.local.stats.gateway;
        match port_session {
            PortSession::Client(PortClient { client_session, .. }) => {
                stats.clients.add(-1);
                for (topic, name) in client_session.pending_subscriptions() {
                    self.thread.data.pubsub.listen_ahead(
                        topic,
                        name,
                        Listener { client: client.id, worker: client.worker },
                        Listening::Off,
                    );
                }
                links.gateway.on_client_closed(client.id, client_session);
            }
            PortSession::Remote(PortRemote { remote, is_monitor, .. }) => {
                stats.remotes.add(-1);
                self.thread.data.txn.remotes.forget(client.id, remote.client_key());
                if *is_monitor {
                    self.thread.data.monitors.remove(client.id);
                }
                links.primary.on_remote_closed(remote, has_overflowed);
            }
        }
    }
}
