//! The regular sweep over a network thread's clients, and how a client is closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_replication::{Input, primary, replica};
use quorate_stdx::{Mono, Now};

use crate::data::clients::client::{Blocked, Client, Closing, Excess, Kind, Session};
use crate::data::clients::output_limit;
use crate::data::network::thread::Thread;
use crate::data::network::worker::{SWEEP, Worker};
use crate::data::push::tracking;
use crate::data::request::call::Access;
use crate::data::request::dispatch;
use crate::data::state::Data;
use crate::os::log;

impl Worker {
    /// Closes clients that are idle for too long, condemned, or read too slowly. Does nothing until [`SWEEP`] has
    /// passed since the last sweep.
    pub(super) fn sweep(&mut self) {
        if self.thread.now.mono.since(self.swept_at) < SWEEP {
            return;
        }
        let now = self.thread.now.mono;
        let last_sweep = std::mem::replace(&mut self.swept_at, now);
        self.swept_commands = self.thread.local.stats.processed.get();
        self.restless = self.thread.local.published.client_memory.is_some();
        let timeout = self.thread.local.published.timeout;
        let paused = self.thread.local.published.is_paused(true);
        if !self.held.is_empty() || !self.held_messages.is_empty() {
            // If nothing more is acknowledged, no mail tells that replies have waited for too long.
            self.release();
        }
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        self.update_gauges(&clients);
        if self.thread.local.published.client_memory.is_some() {
            self.evict_clients();
        }
        for client in clients {
            let mut session = self.thread.presence.session(&client);
            let idle = idle_time(&mut session, last_sweep, now).as_secs();
            let may_time_out =
                session.kind == Kind::Normal && !session.is_subscriber() && !session.aside && session.guest().is_none();
            if client.condemned.load(Ordering::Acquire) || (timeout > 0 && may_time_out && idle > timeout) {
                self.close(&client);
                continue;
            }
            if session.socket.is_shaking_hands()
                && takes_long_to_shake_hands(&self.thread.data, &session, self.thread.now)
            {
                self.close(&client);
                continue;
            }
            let node_timeout = || self.thread.data.config.load().cluster.node_timeout.as_secs().max(1);
            if session.kind == Kind::Importer && now.since(session.active_at).as_secs() > node_timeout() {
                // A node that sends slots is never silent for long.
                self.close(&client);
                continue;
            }
            if !paused && matches!(session.blocked, Some(Blocked::OnPause)) {
                self.end_pause(&client);
                continue;
            }
            let waits = matches!(session.blocked, Some(Blocked::OnPause)) || session.socket.is_shaking_hands();
            self.restless |= waits || session.pending() > 0;
            if session.pending() > 0 && session.write_blocked {
                self.check_output(&client);
            }
        }
    }

    pub(crate) fn close(&mut self, client: &Arc<Client>) {
        if !self.thread.net.clients.remove(client.id) {
            return;
        }
        self.thread.data.clients.remove(client.id);
        let Thread { data, presence, local, now, .. } = &mut self.thread;
        let has_overflowed = presence.session(client).excess == Excess::Fatal;
        if has_overflowed {
            output_limit::report(
                &data.clients,
                &local.published,
                &local.stats,
                client,
                &presence.session(client),
                *now,
            );
        }
        if let Some(blocked) = self.thread.presence.session(client).blocked.take() {
            self.unblock(client, blocked);
        }
        if let Some(plain) = self.thread.presence.session(client).plain.take() {
            self.forget_plain(client, &plain, has_overflowed);
        }
        let Thread { data, presence, local, scope, net, .. } = &mut self.thread;
        let (mut session, locker) = presence.split(client);
        if let Some(watch) = session.watch.take() {
            dispatch::unwatch(&watch, &mut Access::Active(locker), scope);
        }
        crate::data::push::pubsub::forget(data, client.id, &mut session);
        tracking::end(data, &mut session);
        tracking::sent(data, &mut session);
        data.maintenance.forget(&mut session);
        if session.relay.take().is_some() {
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
            data.stream.unapplied.store(0, Ordering::Relaxed);
            let down = replica::Input::LinkDown { link: upstream.link, why: "closed".to_owned() };
            data.drivers().submit(Input::Replica(down));
        }
        // Closing the descriptor removes it from the poll anyway.
        let _ = session.socket.source().deregister(net.poll.registry());
        local.stats.gauges.client_bytes.add(-(std::mem::take(&mut session.weight) as i64));
        // Other threads may hold the client for another moment, but no longer need its buffers.
        session.input = Vec::new();
        session.discard_output();
        session.permit = None;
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
            Blocked::OnPause | Blocked::OnDisk | Blocked::OnLink => {}
        }
    }
}

/// The time in which a client has neither sent anything, nor waited for this server, nor taken a byte of its replies. Writes don't
/// read the clock, so their time is that of the sweep before them.
fn idle_time(session: &mut Session, last_sweep: Mono, now: Mono) -> Duration {
    let is_owed_a_reply = session.blocked.is_some() || (session.pending() > 0 && !session.write_blocked);
    let traffic = &mut session.traffic;
    let has_read = std::mem::replace(&mut traffic.swept_bytes_out, traffic.bytes_out) != traffic.bytes_out;
    if is_owed_a_reply || has_read {
        traffic.served_at = if is_owed_a_reply { now } else { last_sweep };
    }
    now.since(session.active_at.max(session.traffic.served_at))
}

fn takes_long_to_shake_hands(data: &Data, session: &Session, now: Now) -> bool {
    let timeout = data.config.load().tls.handshake_timeout;
    let takes_long = now.mono.since(session.since) > timeout;
    if takes_long {
        log::verbose(&format!("Closing a client that exceeded 'tls-handshake-timeout': {}", session.peer.remote()));
    }
    takes_long
}
