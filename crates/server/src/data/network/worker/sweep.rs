//! The regular sweep over a network thread's clients, and how a client is closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_replication::{Input, primary, replica};
use quorate_stdx::Mono;

use crate::data::clients::client::{Blocked, Client, Closing, Excess, Kind, Session};
use crate::data::clients::output_limit;
use crate::data::memory::client_memory;
use crate::data::network::thread::Thread;
use crate::data::network::worker::{SWEEP_INTERVAL, Worker};
use crate::data::push::tracking;
use crate::data::request::call::Access;
use crate::data::request::dispatch;
use crate::data::state::Data;
use crate::os::log;

/// A client that is idle for this time gives its empty buffers back.
const RELEASE_AFTER: Duration = Duration::from_secs(2);

impl Worker {
    /// Closes clients that are idle for too long, condemned, or read too slowly. Does nothing until [`SWEEP_INTERVAL`] has
    /// passed since the last sweep.
    pub(super) fn sweep(&mut self) {
        if self.thread.now.mono.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        let now = self.thread.now.mono;
        let last_sweep_at = std::mem::replace(&mut self.swept_at, now);
        self.commands_at_sweep = self.thread.local.stats.processed.get();
        let published = &self.thread.local.published;
        self.needs_early_sweep = published.client_memory.is_some() && !published.isolates_clients;
        let timeout_secs = published.timeout;
        let is_paused = self.thread.local.published.pauses_writes();
        if !self.held_clients.is_empty() || !self.held_messages.is_empty() {
            // If nothing more is acknowledged, no message tells that replies have waited for too long.
            self.release_held_replies();
        }
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        self.update_gauges(&clients);
        if self.thread.local.published.client_memory.is_some() {
            self.evict_clients();
        }
        let withdraws = self.thread.data.service.verdict().withdraws();
        for client in clients.iter().cloned() {
            let mut session = self.thread.presence.session(&client);
            release_if_idle(&mut session, now);
            note_service(&mut session, last_sweep_at, now);
            let idle_secs = idle_time(&session, now).as_secs();
            let may_time_out = session.kind == Kind::Normal
                && !session.is_subscriber()
                && !session.is_set_aside
                && !session.socket.is_shaking_hands()
                && session.remote().is_none();
            let has_timed_out = timeout_secs > 0 && may_time_out && idle_secs > timeout_secs;
            let is_let_go = withdraws && session.client_session().is_some();
            if client.is_condemned.load(Ordering::Acquire) || has_timed_out || is_let_go {
                self.close(&client);
                continue;
            }
            if is_handshake_overdue(&self.thread.data, &session, self.thread.now.mono) {
                log::verbose(&format!(
                    "Closing a client that exceeded 'tls-handshake-timeout': {}",
                    session.peer.remote()
                ));
                self.close(&client);
                continue;
            }
            if is_silent_importer(&self.thread.data, &session, now) {
                self.close(&client);
                continue;
            }
            let is_postponed = matches!(session.blocked, Some(Blocked::OnPause));
            if is_postponed && !is_paused {
                self.end_pause(&client);
                continue;
            }
            if is_postponed || session.socket.is_shaking_hands() || session.unsent_len() > 0 {
                self.needs_early_sweep = true;
            }
            if session.unsent_len() > 0 && session.write_blocked {
                self.check_output(&client);
            } else if session.is_paced {
                // After a reset, no write tells that its replies are gone.
                self.resume_if_caught_up(&client);
            }
        }
        if self.line.is_used {
            self.close_stalled(&clients, now.since(last_sweep_at));
        }
    }

    pub(crate) fn close(&mut self, client: &Arc<Client>) {
        let was_open = self.thread.net.clients.remove(client.id);
        if !was_open {
            return;
        }
        self.thread.data.clients.remove(client.id);
        let Thread { data, presence, local, now, .. } = &mut self.thread;
        let session = presence.session(client);
        let has_overflowed = session.output_excess == Excess::Fatal;
        if has_overflowed {
            output_limit::report(&data.clients, &local.published, &local.stats, client, &session, *now);
        }
        if let Some(blocked) = self.thread.presence.session(client).blocked.take() {
            self.unblock(client, blocked);
        }
        crate::data::push::pubsub::forget(&self.thread.data, client.id, &mut self.thread.presence.session(client));
        if let Some(plain) = self.thread.presence.session(client).port_session.take() {
            self.on_port_session_closed(client, &plain, has_overflowed);
        }
        let Thread { data, presence, local, scope, net, .. } = &mut self.thread;
        let (mut session, locker) = presence.split(client);
        if let Some(watch) = session.watch.take() {
            dispatch::unwatch(&watch, &mut Access::Active(locker), scope);
        }

        tracking::end(data, &mut session);
        tracking::sent(data, &mut session);
        data.maintenance.forget(&mut session);
        let was_relayed = session.relay.take().is_some();
        if was_relayed {
            data.drivers().end_relay(client.id);
        }
        if session.kind == Kind::Monitor {
            data.monitors.remove(client.id);
        }
        if session.kind == Kind::Replica {
            data.replicas.remove(&data.replog, client.id);
            let left = primary::Input::Left { replica: quorate_replication::PeerId(client.id.0) };
            data.drivers().submit(Input::Primary(left));
        }
        if let Some(id) = session.routing.import.take() {
            data.drivers().on_import_closed(id);
        }
        if let Some(upstream) = session.upstream.take() {
            data.stream.unapplied_bytes.store(0, Ordering::Relaxed);
            let down = replica::Input::LinkDown { link: upstream.link, why: "closed".to_owned() };
            data.drivers().submit(Input::Replica(down));
        }
        // Closing the descriptor removes it from the poll anyway.
        let _ = session.socket.source().deregister(net.poll.registry());
        client_memory::forget(data, &local.stats.gauges, &mut session);
        // Other threads may hold the client for another moment, but no longer need its buffers.
        session.input = Vec::new();
        session.discard_output();
        session.transaction = None;
        session.permit = None;
        if let Some(proxied) = session.proxied_mut() {
            proxied.permit = None;
        }
        if session.is_in_reserve {
            data.clients.reserve.leave(client.id);
        }
        // Requests that were read but not run are dropped.
        session.closing = Some(Closing::Now);
        session.socket.shut();
    }

    /// Ends the wait of a client that is being closed.
    fn unblock(&mut self, client: &Client, blocked: Blocked) {
        let data = &self.thread.data;
        if blocked.is_counted() {
            self.thread.local.stats.gauges.blocked.add(-1);
        }
        match blocked {
            Blocked::OnKeys { ticket, until, slots, keys } => {
                if let Some(waiter) = data.waiters.get(ticket) {
                    waiter.claim();
                }
                self.leave_queues(client, ticket, until, slots, &keys);
            }
            Blocked::OnAnswer => data.drivers().abandon_wait(client.id),
            Blocked::OnPause | Blocked::OnDisk | Blocked::OnLink | Blocked::OnThreads => {}
        }
    }
}

/// A blocked client counts as idle here, and a subscriber that gets messages doesn't.
fn release_if_idle(session: &mut Session, now: Mono) {
    let has_read = session.traffic.bytes_out != session.traffic.swept_bytes_out;
    if !has_read && now.since(session.active_at) >= RELEASE_AFTER {
        session.release_empty_buffers();
    }
}

/// Records whether a client waits for this server, or has taken a byte of its replies since the last sweep. Writes don't read
/// the clock, so their time is that of the sweep before them.
fn note_service(session: &mut Session, last_sweep_at: Mono, now: Mono) {
    let is_owed_a_reply =
        session.blocked.is_some() || session.claim.is_waiting() || (session.unsent_len() > 0 && !session.write_blocked);
    let traffic = &mut session.traffic;
    let has_read = traffic.bytes_out != traffic.swept_bytes_out;
    traffic.swept_bytes_out = traffic.bytes_out;
    if is_owed_a_reply {
        traffic.served_at = now;
    } else if has_read {
        traffic.served_at = last_sweep_at;
    }
}

/// The time in which a client has neither sent anything, nor waited for this server, nor taken a byte of its replies.
fn idle_time(session: &Session, now: Mono) -> Duration {
    let idle_since = session.active_at.max(session.traffic.served_at);
    now.since(idle_since)
}

fn is_handshake_overdue(data: &Data, session: &Session, now: Mono) -> bool {
    session.socket.is_shaking_hands() && now.since(session.connected_at) > data.config.load().tls.handshake_timeout
}

/// A node that sends slots is never silent for long.
fn is_silent_importer(data: &Data, session: &Session, now: Mono) -> bool {
    if session.kind != Kind::Importer {
        return false;
    }
    let node_timeout = data.config.load().cluster.node_timeout.as_secs().max(1);
    now.since(session.active_at).as_secs() > node_timeout
}
