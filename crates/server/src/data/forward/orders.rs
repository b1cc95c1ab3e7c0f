//! Performs the orders of the primary's end for a remote session: its login, its subscriptions, and the state of each batch.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_acl::User;
use quorate_commands::Args;
use quorate_gateway::{AclUser, Batch, BatchKind, Listening, Profile, Stop, Topic};
use quorate_keyspace::{Db, Slot};
use quorate_resp::{Protocol, Request, Requests};
use quorate_stdx::Offset;

use crate::data::clients::client::{Blocked, Client, Session};
use crate::data::clients::client_port::PortSession;
use crate::data::clients::prefixes::Prefixes;
use crate::data::clients::subscriptions;
use crate::data::clients::tracking::{Mode, Tracking};
use crate::data::clients::transaction::Transaction;
use crate::data::forward::placement::leads;
use crate::data::forward::proxied::rights;
use crate::data::forward::remote_session::{announce, hand_back, stop_unless_leading};
use crate::data::forward::spanning;
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::push::pubsub::Listener;
use crate::data::push::{pubsub, tracking};
use crate::data::request::call::Access;
use crate::data::request::dispatch;
use crate::data::request::trial::is_here;
use crate::data::state::Data;
use crate::data::users;

impl Worker {
    pub(super) fn describe_remote(&mut self, client: &Arc<Client>, profile: &Profile<'_>) {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if let Some(proxied) = session.proxied() {
            if proxied.permit.is_none() {
                data.clients.rejected.fetch_add(1, Ordering::Relaxed);
                return self.dismiss_remote(client, "ERR max number of clients reached");
            }
            if let Err(error) = rights::log_in(data, client, &mut session, profile) {
                return self.dismiss_remote(client, error);
            }
        } else if let Some(described) = profile.user {
            let Some(user) = user_of(data, described) else {
                crate::os::log::warning(
                    "Closing a client of the client port: this node doesn't understand its user's ACL rules",
                );
                return self.close(client);
            };
            session.unrestricted = user.is_unrestricted();
            session.authenticated = true;
            session.user = Some(Arc::new(user));
        } else {
            session.become_superuser();
        }
        session.name = profile.name.to_vec();
        self.follow_tracking(client, profile);
    }

    fn follow_tracking(&mut self, client: &Arc<Client>, profile: &Profile<'_>) {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let Some(wanted) = &profile.tracking else {
            if session.tracking.is_some() {
                tracking::end(data, &mut session);
                announce(data, client, &session);
            }
            return;
        };
        let mut prefixes = Prefixes::default();
        for prefix in &wanted.prefixes {
            prefixes.insert(prefix);
        }
        // Other threads change keys meanwhile, so a prefix that stays must never be missing.
        let queue = data.trackers.begin(client.id, client.worker, &prefixes);
        if let Some(before) = &session.tracking {
            data.trackers.remove_prefixes(client.id, before.prefixes.iter().filter(|old| !prefixes.contains(old)));
        }
        // Each batch says whether the client caches its keys.
        let mode = if prefixes.is_empty() { Mode::OptIn } else { Mode::Broadcast };
        let tracking = Tracking {
            mode,
            redirect: None,
            is_redirect_broken: false,
            noloop: wanted.noloop,
            has_sent_caching: false,
            prefixes,
            queue,
        };
        session.tracking = Some(Box::new(tracking));
        announce(data, client, &session);
        if mode == Mode::Broadcast && !self.thread.local.published.broadcasts {
            let outcome = self.thread.exclusively(OnBusyScript::GiveUp, |parts, _| {
                parts.data.publish(|published| published.broadcasts = true);
            });
            if outcome.is_none() {
                self.close(client);
            }
        }
    }

    #[inline]
    pub(super) fn run_batch(&mut self, client: &Arc<Client>, batch: &Batch<'_>) {
        take_state(&mut self.thread, client, batch);
        match batch.kind {
            BatchKind::Bundle => self.begin_bundle(client),
            BatchKind::Prepare { id } => self.prepare_share(client, id, batch),
            BatchKind::Withdraw { id } => self.withdraw_share(client, id),
            BatchKind::AskShare { id, address } => self.answer_about_share(client, id, address),
            BatchKind::Read { .. } if !rights::may_be_divided(&self.thread.presence.session(client)) => {
                hand_back(&mut self.thread.presence.session(client), Stop::Wait)
            }
            // Offsets of different branches can't be compared.
            BatchKind::Read { since } if since.branch != self.thread.data.history.load().id() => {
                hand_back(&mut self.thread.presence.session(client), Stop::Wait)
            }
            _ => {}
        }
        self.resume_requests(client);
    }

    /// Hands back the request of a remote session that waits for keys, unless another thread is serving it.
    pub(super) fn recall(&mut self, client: &Arc<Client>) {
        spanning::give_up(&mut self.thread.presence.session(client));
        let Some(Blocked::OnKeys { ticket, .. }) = self.thread.presence.session(client).blocked else { return };
        let Some(waiter) = self.thread.data.waiters.get(ticket) else { return };
        if waiter.claim() && self.take_request_back(client, &waiter) {
            hand_back(&mut self.thread.presence.session(client), Stop::Wait);
            self.thread.net.links.primary.note_progress(client.id);
        }
    }

    /// Closes a remote session. Only a primary also ends its client, because another node may have outdated users.
    pub(super) fn dismiss_remote(&mut self, client: &Arc<Client>, error: &'static str) {
        if leads(&self.thread.local.published)
            && let Some(remote) = self.thread.presence.session(client).remote_mut()
        {
            remote.dismiss(error);
        }
        self.close(client);
    }
}

fn user_of(data: &Data, described: AclUser<'_>) -> Option<User> {
    let terms = users::terms(&data.config.load());
    let words: Vec<&[u8]> = described.rules.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
    let rules = quorate_acl::merge(&words).ok()?;
    User::new(described.name, terms).with(&rules, terms).ok()
}

pub(super) fn listen(thread: &mut Thread, client: &Client, topic: Topic, listening: Listening, names: &[&[u8]]) {
    let data = &thread.data;
    let mut session = thread.presence.session(client);
    let listener = Listener { client: client.id, worker: client.worker };
    let Some(kind) = subscriptions::Kind::of(topic) else {
        if let Some(PortSession::Remote(remote)) = session.port_session.as_deref_mut()
            && !remote.is_monitor
        {
            remote.is_monitor = true;
            data.monitors.add(data, listener);
        }
        return;
    };
    let mut names: Vec<Box<[u8]>> = names.iter().map(|name| Box::from(*name)).collect();
    if names.is_empty() {
        names.extend(session.subscriptions.of(kind).iter().cloned());
    }
    for name in names {
        match listening {
            Listening::On => data.pubsub.subscribe(&mut session, kind, &name, listener),
            Listening::Uncounted => data.pubsub.stop_counting(&session, kind, &name, client.id),
            Listening::Off => _ = pubsub::leave(data, client.id, &mut session, kind, &name),
        }
    }
}

/// Brings a session into the state of its client, and gives it the requests of a batch.
#[inline]
fn take_state(thread: &mut Thread, client: &Client, batch: &Batch<'_>) {
    let Thread { data, presence, local, scope, now, .. } = thread;
    let (mut session, locker) = presence.split(client);
    if session.remote().is_some_and(|remote| remote.has_new_watch())
        && let Some(watch) = session.watch.take()
    {
        dispatch::unwatch(&watch, &mut Access::Active(locker), scope);
    }
    session.input.extend_from_slice(batch.requests);
    if session.remote().is_some_and(|remote| remote.is_stopped()) {
        session.blocked = Some(Blocked::OnLink);
        return;
    }
    if usize::from(batch.db) >= data.space.databases() {
        let error = b"ERR DB index is out of range at the primary. Give all nodes the same number of databases";
        hand_back(&mut session, Stop::Refused(error.to_vec()));
        return;
    }
    session.db = Db(batch.db);
    session.protocol = if batch.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    session.no_touch = batch.no_touch;
    session.routing.asking = batch.is_asking;
    session.active_at = now.mono;
    let written = if batch.written == u64::MAX { data.replog.end() } else { Offset(batch.written) };
    session.last_write_end = session.last_write_end.max(written);
    if session.durability.waits_for_replicas != batch.waits {
        session.durability.choose_waits(batch.waits, data.commit_point.is_on());
        if batch.waits == Some(true) {
            // The next sweep counts exactly.
            local.stats.gauges.cautious.add(1);
        }
    }
    for source in batch.scripts.iter().flatten() {
        if session.proxied().is_none() || rights::may_add_scripts(&session) {
            data.scripts.remember(source);
        }
    }
    if let Some(queue) = batch.queue {
        session.transaction = Some(Box::new(decode_transaction(queue)));
        if batch.watch != 0 && (batch.is_watch_broken || has_lost_watch(&local.published, &session, batch)) {
            session.watch.get_or_insert_default().changed_flag.store(true, Ordering::Release);
        }
    }
    if batch.requests.is_empty()
        && let Some(stop @ Stop::Follows(_)) = stop_unless_leading(data, &local.published)
    {
        hand_back(&mut session, stop);
    }
}

/// A remote session must have watched each of its client's keys that is here now. The coordinator asks the owners of the others.
fn has_lost_watch(published: &Published, session: &Session, batch: &Batch<'_>) -> bool {
    let own_keys = session.watch.iter().flat_map(|watch| &watch.keys);
    let known: HashSet<(u16, &[u8])> = own_keys.map(|watched| (watched.db.0, &*watched.key)).collect();
    if batch.watched.is_empty() {
        return known.is_empty();
    }
    batch.watched.iter().any(|&(db, key)| is_here(published, Slot::of(key)) && !known.contains(&(db, key)))
}

/// The transaction with these requests. It is broken if this node doesn't know one of their commands.
pub(super) fn decode_transaction(queue: &[u8]) -> Transaction {
    let mut transaction = Transaction::default();
    let mut requests = Requests::new(queue);
    while let Some(Request { words, .. }) = requests.read() {
        match dispatch::resolve(Args::new(&words)) {
            Ok(command) => transaction.push(command, &words),
            Err(_) => transaction.is_broken = true,
        }
    }
    transaction.is_broken |= !requests.rest().is_empty();
    transaction
}
