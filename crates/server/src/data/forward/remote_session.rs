//! The owner's side of a link: runs the batches of gateways in remote sessions, and sends their output back.
//!
//! A remote session's socket never takes a byte. Its output moves to the link where that of other clients is written, so it has passed the
//! exit of durable writes by then (`worker/durable.rs`). A remote session that waits there delays no other remote session of its link.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_acl::User;
use quorate_cluster::Route;
use quorate_commands::split::Shards;
use quorate_commands::{Args, Group, Special, Split};
use quorate_gateway::{
    AclUser, Batch, BatchKind, End, FullDisk, Malformed, Message, Profile, Recorder, Stop, Topic, address_of,
};
use quorate_keyspace::{Db, Place, Slot};
use quorate_resp::{Protocol, Request, Requests};
use quorate_stdx::Offset;

use crate::data::clients::client::{Blocked, Client, ClientId, Peer, Session, Socket};
use crate::data::clients::client_port::{PortSession, ProxiedRemote, RemoteSession, WriteRight};
use crate::data::clients::prefixes::Prefixes;
use crate::data::clients::subscriptions;
use crate::data::clients::tracking::{Mode, Tracking};
use crate::data::clients::transaction::Transaction;
use crate::data::forward::client_session::UNSAVED;
use crate::data::forward::links::{Incoming, Links};
use crate::data::forward::placement::{is_repeatable, is_settled, leads};
use crate::data::forward::proxied::rights;
use crate::data::forward::scripts::scripts_of;
use crate::data::forward::topology::followed;
use crate::data::forward::{pipeline, spanning, watching};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::network::worker::Worker;
use crate::data::published::disk_room::DiskRoom;
use crate::data::published::{Published, Role};
use crate::data::push::pubsub::Listener;
use crate::data::push::{pubsub, tracking};
use crate::data::request::call::Access;
use crate::data::request::dispatch::Step;
use crate::data::request::trial::is_here;
use crate::data::request::{dispatch, receipts};
use crate::data::state::Data;
use crate::data::table::{Command, Runner};
use crate::data::txn::{KnownRemote, KnownWatch};
use crate::data::users;

/// An empty output buffer of a remote session keeps at most this much memory, in bytes. A client may have a remote session on each shard.
const KEPT_BYTES: usize = 4 << 10;
/// Replies up to this length may enter a full link, in bytes.
const SHORT_REPLY_BYTES: usize = 64 << 10;
/// No ID of a gateway's client has this bit.
const PROXIED_CLIENT: u64 = 1 << 63;

/// Lets the steps of requests on several shards find what a remote session watches and tracks now.
fn announce(data: &Data, client: &Client, session: &Session) {
    let Some(remote) = session.remote() else { return };
    let watch = session.watch.as_ref().map(|watch| KnownWatch::new(remote.watch_number, &watch.changed_flag));
    let known = KnownRemote { client: client.id, tracks: session.tracking.is_some(), watch };
    data.txn.remotes.note(remote.client_key, known);
}

impl Worker {
    /// Handles a message of a gateway.
    ///
    /// # Errors
    /// No gateway sends such a message.
    pub(super) fn on_gateway(&mut self, link: u64, stream: u64, message: &[u8]) -> Result<(), Malformed> {
        let Some(incoming) = self.thread.net.links.incoming.get(&link) else { return Ok(()) };
        let mut remote = incoming.remotes.get(&stream).and_then(|id| self.thread.client(*id));
        let is_proxy = incoming.proxy.is_some();
        if is_proxy && let Some(ended) = remote.take_if(|remote| remote.is_condemned.load(Ordering::Acquire)) {
            self.close(&ended);
            return Ok(());
        }
        match (Message::decode(message)?, remote) {
            (Message::Profile(profile), _) if is_proxy != profile.proxied.is_some() => return Err(Malformed),
            (Message::Profile(profile), Some(remote)) => self.describe_remote(&remote, &profile)?,
            (Message::Profile(profile), None) => {
                if let Some(remote) = self.make_remote(link, stream, &profile) {
                    self.describe_remote(&remote, &profile)?;
                }
            }
            (Message::Listen { topic, is_on, names }, Some(remote))
                if is_proxy
                    && (is_on || topic == Topic::Commands)
                    && !rights::may_listen(&self.thread.presence.session(&remote), topic, &names) =>
            {
                self.dismiss_proxied(&remote, rights::STATE_FORBIDDEN)
            }
            (Message::Run(batch), Some(remote))
                if is_proxy && !rights::may_have_state(&self.thread.presence.session(&remote), &batch) =>
            {
                self.dismiss_proxied(&remote, rights::STATE_FORBIDDEN)
            }
            (Message::Listen { topic, is_on, names }, Some(remote)) => {
                listen(&mut self.thread, &remote, topic, is_on, &names)
            }
            (Message::Run(batch), Some(remote)) => {
                begin_batch(&mut self.thread, &remote, &batch)?;
                self.thread.net.links.touched_remotes.push(remote.id);
                match batch.kind {
                    BatchKind::Watch => self.report_position(link, stream),
                    BatchKind::Bundle => self.begin_bundle(&remote),
                    _ => {}
                }
                self.resume_requests(&remote);
            }
            (Message::Ask(query), None) if is_proxy => self.on_query_of_proxy(link, query)?,
            (Message::Ask(query), None) => self.on_query(link, query),
            (Message::FeedRequest(request), None) => self.on_feed_request(link, request),
            (Message::Forget { key }, None) => self.thread.data.send_to_all(|| ThreadMessage::ForgetLink(key)),
            (Message::AskUnlogged, _) => self.report_unlogged(link, stream),
            (Message::AskInvalidation, _) => self.invalidate_all_keys(link, stream),
            (Message::Recall, Some(remote)) => self.recall(&remote),
            (Message::Close, Some(remote)) => self.close(&remote),
            // The gateway has not heard yet that the remote session is closed.
            (Message::Listen { .. } | Message::Run(_) | Message::Recall | Message::Close, None) => {}
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn report_position(&mut self, link: u64, stream: u64) {
        let Thread { data, net, .. } = &mut self.thread;
        if let Some(position) = data.receipt_position()
            && let Some(link) = net.links.incoming.get_mut(&link)
        {
            link.wire.send(stream, &Message::Watching(position));
        }
    }

    fn invalidate_all_keys(&mut self, link: u64, stream: u64) {
        if let Some(link) = self.thread.net.links.incoming.get_mut(&link) {
            link.wire.send(stream, &Message::Output { has_pushes: true, bytes: b">2\r\n$10\r\ninvalidate\r\n_\r\n" });
        }
    }

    fn report_unlogged(&mut self, link: u64, stream: u64) {
        let Thread { data, net, .. } = &mut self.thread;
        if let Some(at) = data.pubsub.unlogged_at()
            && let Some(link) = net.links.incoming.get_mut(&link)
        {
            link.wire.send(stream, &Message::Unlogged { age_micros: data.mono().since(at).as_micros() as u64 });
        }
    }

    /// Hands back the request of a remote session that waits for keys, unless another thread is serving it.
    pub(super) fn recall(&mut self, client: &Arc<Client>) {
        spanning::give_up(&mut self.thread.presence.session(client));
        let Some(Blocked::OnKeys { ticket, .. }) = self.thread.presence.session(client).blocked else { return };
        let Some(waiter) = self.thread.data.waiters.get(ticket) else { return };
        if waiter.claim() && self.take_request_back(client, &waiter) {
            hand_back(&mut self.thread.presence.session(client), Stop::Wait);
            self.thread.net.links.touched_remotes.push(client.id);
        }
    }

    /// Makes a remote session; `None` if the process lacks a descriptor, or `maxclients` has no room for that of a proxy.
    fn make_remote(&mut self, link: u64, stream: u64, profile: &Profile<'_>) -> Option<Arc<Client>> {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let incoming = net.links.incoming.get_mut(&link)?;
        let Ok(socket) = Socket::absent() else {
            incoming.wire.send(stream, &Message::Close);
            return None;
        };
        let named = std::str::from_utf8(profile.address).ok().and_then(|address| address.parse::<SocketAddr>().ok());
        let mut remote = named.unwrap_or_else(|| ([0, 0, 0, 0], 0).into());
        if let Some(ends) = incoming.ends
            && (remote.ip().to_canonical().is_loopback() || incoming.proxy.is_some())
        {
            // A client on the gateway's machine is no local client of this one.
            remote.set_ip(ends.gateway.ip());
        }
        let peer = Peer::Inet { remote, local: incoming.ends.map_or(remote, |ends| ends.own) };
        let mut session = Session::new(socket, peer, now.mono);
        session.write_blocked = true;
        let mut remote =
            RemoteSession { link, stream, client_key: profile.id, client_id: profile.id, ..RemoteSession::default() };
        remote.has_feed = incoming.key.is_some();
        if let Some(proxied) = &profile.proxied {
            remote.client_key = proxied.key | PROXIED_CLIENT;
            let max = data.config.load().clients.max as usize;
            let permit = data.clients.proxy_places.take(remote.client_key, &data.clients.permits_taken, max);
            remote.proxied = Some(ProxiedRemote { permit, ..ProxiedRemote::default() });
        }
        let lacks_room = remote.proxied.as_ref().is_some_and(|proxied| proxied.permit.is_none());
        session.port_session = Some(Box::new(PortSession::Remote(remote)));
        let client = net.register(data, session)?;
        net.links.incoming.get_mut(&link)?.remotes.insert(stream, client.id);
        local.stats.gateway.remotes.add(1);
        if lacks_room {
            data.clients.rejected.fetch_add(1, Ordering::Relaxed);
            self.dismiss_proxied(&client, "ERR max number of clients reached");
            return None;
        }
        Some(client)
    }

    fn describe_remote(&mut self, client: &Arc<Client>, profile: &Profile<'_>) -> Result<(), Malformed> {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.proxied().is_some() {
            if let Err(error) = rights::log_in(data, client, &mut session, profile) {
                self.dismiss_proxied(client, error);
                return Ok(());
            }
        } else if let Some(described) = profile.user {
            let Some(user) = user_of(data, described) else {
                crate::os::log::warning(
                    "Closing a client of the client port: this node doesn't understand its user's ACL rules",
                );
                self.close(client);
                return Ok(());
            };
            session.unrestricted = user.is_unrestricted();
            session.authenticated = true;
            session.user = Some(Arc::new(user));
        } else {
            session.become_superuser();
        }
        session.name = profile.name.to_vec();
        let Some(wanted) = &profile.tracking else {
            if session.tracking.is_some() {
                tracking::end(data, &mut session);
                announce(data, client, &session);
            }
            return Ok(());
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
        session.remote_mut().ok_or(Malformed)?.has_pushes = true;
        announce(data, client, &session);
        if mode == Mode::Broadcast && !self.thread.local.published.broadcasts {
            let outcome = self.thread.exclusively(OnBusyScript::GiveUp, |parts, _| {
                parts.data.publish(|published| published.broadcasts = true);
            });
            if outcome.is_none() {
                self.close(client);
            }
        }
        Ok(())
    }

    /// Runs a request of a remote session, or hands it back. Its reply is in its own receipt, or in the next one.
    pub(super) fn request_of_remote(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        let mut session = self.thread.presence.session(client);
        let start = session.out.len();
        let Some(recorder) = session.recorder() else { return self.run_by_kind(client, words, raw, place) };
        let receipt_count = recorder.receipt_count();
        if !recorder.takes_write() && !dispatch::resolve(Args::new(words)).is_ok_and(is_repeatable) {
            pipeline::cut_short(&mut session);
            self.thread.net.links.touched_remotes.push(client.id);
            return Step::Postponed;
        }
        let message_count = self.thread.local.bus_messages.len();
        let step = self.run_by_kind(client, words, raw, place);
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let out = std::mem::take(&mut session.out);
        let is_answered_later = matches!(session.blocked, Some(Blocked::OnAnswer));
        if let Some(recorder) = session.recorder()
            && step == Step::Done
            && recorder.receipt_count() == receipt_count
        {
            match out.get(start..) {
                Some(reply) if local.bus_messages.len() > message_count => {
                    receipts::log_message(data, local, recorder, reply)
                }
                Some(reply) if !is_answered_later => recorder.note_read(reply),
                _ => recorder.note_gap(),
            }
        }
        session.out = out;
        step
    }

    #[inline]
    fn run_by_kind(&mut self, client: &Arc<Client>, words: &[&[u8]], raw: Option<&[u8]>, place: Option<Place>) -> Step {
        let run = |worker: &mut Worker| worker.run_for_remote(client, words, raw, place);
        match self.thread.presence.session(client).remote().map(|remote| &remote.batch_kind) {
            Some(BatchKind::Session { .. }) => self.run_in_session(client, words, run),
            Some(&BatchKind::WatchAgain { since }) => {
                let step = run(self);
                let session = self.thread.presence.session(client);
                if step == Step::Done && session.watch.is_some() {
                    watching::find_missed_changes(&self.thread.data, &session, &words[1..], since);
                }
                step
            }
            _ => run(self),
        }
    }

    fn run_for_remote(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        if self.thread.presence.session(client).proxied().is_some()
            && let Some(step) = self.screen_request(client, words)
        {
            return step;
        }
        let args = Args::new(words);
        let Ok(command) = dispatch::resolve(args) else { return self.run_here(client, words, raw, place) };
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let start = session.out.len();
        let stop = stop_before_gates(data, &local.published, &session, command, args);
        let caches = session.remote().is_some_and(|remote| remote.caches_reads);
        if let Some(tracking) = &mut session.tracking {
            tracking.has_sent_caching = caches;
        }
        if stop.is_none() && spanning::must_coordinate(&local.published, &session, command, args) {
            return spanning::on_request(&mut self.thread, client, command, args);
        }
        let step = match command.spec.split {
            _ if stop.is_some() => {
                if let Some(remote) = session.remote_mut() {
                    remote.stop = stop;
                }
                Step::Postponed
            }
            Split::Shards(Shards::Cursor) => self.scan_for_remote(client, words),
            Split::Shards(kind @ (Shards::Names | Shards::Count)) if data.is_clustered => {
                self.walk_for_remote(client, words, kind)
            }
            _ => self.run_here(client, words, raw, place),
        };
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let stop = match session.remote_mut() {
            Some(remote) => remote.stop.take(),
            None => None,
        };
        if stop == Some(Stop::Spans) {
            session.blocked = None;
            return spanning::on_request(&mut self.thread, client, command, args);
        }
        if command.spec.special == Special::ConfigSet {
            save_settings(data, &mut session, start);
        }
        if session.watch.is_some() && command.spec.group == Group::Transactions {
            announce(data, client, &session);
        }
        // A script can return any error, but a command on keys has these only from the routing.
        let is_routed = stop.is_some() || matches!(command.runner, Runner::Data(_));
        let redirection = if is_routed { stop_for_moving_slot(&local.published, &session.out[start..]) } else { None };
        let Some(stop) = redirection.or(stop) else { return step };
        session.out.truncate(start);
        hand_back(&mut session, stop);
        net.links.touched_remotes.push(client.id);
        Step::Postponed
    }

    /// Moves the output of a remote session to its link. Nothing holds that output back any more.
    pub(crate) fn pass_output_to_link(&mut self, client: &Arc<Client>) {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let Session { port_session, out, .. } = &mut *session;
        let Some(PortSession::Remote(remote)) = port_session.as_deref_mut() else { return };
        let Some(link) = net.links.incoming.get_mut(&remote.link) else { return };
        // Short replies don't wait for the huge one of another client. Each remote session has only one batch, which bounds them.
        let may_overtake = out.len() <= SHORT_REPLY_BYTES && !remote.has_pushes && local.published.isolates_clients;
        if link.wire.outbox.is_full() && !may_overtake {
            if !remote.is_stalled {
                remote.is_stalled = true;
                link.stalled_remotes.push(client.id);
            }
            return;
        }
        link.wire.send(remote.stream, &Message::Output { has_pushes: remote.has_pushes, bytes: out });
        net.links.touched_remotes.push(client.id);
        let passed_bytes = session.out.len();
        session.traffic.bytes_out += passed_bytes as u64;
        session.out.clear();
        session.out.shrink_to(KEPT_BYTES);
        tracking::sent(data, &mut session);
        self.note_passed_to_link(client, passed_bytes);
    }

    /// Tells the gateway once that the request of a remote session waits for keys.
    fn report_block(&mut self, client: &Client) {
        let Thread { data, presence, net, now, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let Some(Blocked::OnKeys { ticket, .. }) = session.blocked else { return };
        if let Some(remote) = session.remote_mut()
            && remote.write_right.is_some()
            && !remote.has_reported_block
            && let Some(waiter) = data.waiters.get(ticket)
            && let Some(link) = net.links.incoming.get_mut(&remote.link)
        {
            remote.has_reported_block = true;
            let request = &waiter.request(now.unix);
            link.wire.send(remote.stream, &Message::Blocked { request, time_left: waiter.time_left(now.unix) });
            net.links.has_blocked_remotes = true;
        }
    }

    /// Tells the gateway if the batch of a remote session has ended, and all of its replies are in the link.
    pub(super) fn end_batch_if_done(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        self.report_block(&client);
        let Thread { data, presence, net, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        let has_run = session.input.is_empty() && session.blocked.is_none();
        let is_flushed = session.unsent_len() == 0 && session.durability.held.is_none() && session.closing.is_none();
        let db = session.db.0;
        let Some(remote) = session.remote_mut() else { return };
        let has_ended = has_run || remote.stop.is_some() || remote.is_cut_short;
        if !remote.is_running_batch || !has_ended || !is_flushed {
            return;
        }
        remote.is_running_batch = false;
        remote.is_cut_short = false;
        remote.write_right = None;
        remote.receipts_from = None;
        let link = remote.link;
        let stream = remote.stream;
        let has_new_request = remote.has_new_request;
        let names_replicas = remote.is_for_any_node && !data.is_clustered;
        let replicas = if names_replicas { data.drivers().replica_addresses() } else { Vec::new() };
        let mut end = End {
            stop: remote.stop.take(),
            span: remote.span.take(),
            db,
            coverage: remote.coverage,
            replicas,
            ..End::default()
        };
        let rest = std::mem::take(&mut session.input);
        end.rest = rest.len() as u64;
        if has_new_request {
            end.again = rest;
        }
        session.blocked = None;
        session.transaction = None;
        if let Some(link) = net.links.incoming.get_mut(&link) {
            link.wire.send(stream, &Message::End(end));
        }
    }
}

/// Waits until the change of a proxy's client is on disk. Its reply begins at `start`.
#[cold]
fn save_settings(data: &Data, session: &mut Session, start: usize) {
    if session.proxied().is_none() || session.out.get(start) != Some(&b'+') {
        return;
    }
    let has_room = data.drivers().await_saved_settings();
    if !has_room {
        session.out.truncate(start);
        session.out.extend_from_slice(UNSAVED);
    }
}

/// Ends the batch of a remote session before its next request.
pub(super) fn hand_back(session: &mut Session, stop: Stop) {
    session.blocked = Some(Blocked::OnLink);
    if let Some(remote) = session.remote_mut() {
        remote.stop = Some(stop);
    }
}

/// The reason why this node runs no request about data now.
pub(super) fn stop_unless_leading(data: &Data, published: &Published) -> Option<Stop> {
    if leads(published) {
        return None;
    }
    let is_plain_replica = published.role != Role::Primary && !data.is_clustered;
    if is_plain_replica && let Some(primary) = followed(&data.config.load()) {
        return Some(Stop::Follows(primary));
    }
    Some(Stop::Wait)
}

/// Outside of a cluster, the answer to a ping must tell the role, even while a primary waits for its replicas.
pub(super) fn stop_for_ping(data: &Data, published: &Published) -> Option<Stop> {
    if data.is_clustered && published.held && data.commit_point.refusal(data).is_some() {
        return Some(Stop::Wait);
    }
    stop_unless_leading(data, published)
}

/// The reason why a request must go back before it reaches the gates.
fn stop_before_gates(
    data: &Data,
    published: &Published,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Option<Stop> {
    let remote = session.remote()?;
    if remote.is_for_any_node {
        return None;
    }
    if let Some(stop) = stop_unless_leading(data, published) {
        return Some(stop);
    }
    if remote.write_right.as_ref().is_some_and(|right| right.incarnation.is_fenced()) {
        return Some(Stop::Wait);
    }
    if published.held && command.spec.special != Special::Info && data.commit_point.refusal(data).is_some() {
        return Some(Stop::Wait);
    }
    if published.disk_room == DiskRoom::Full && !is_repeatable(command) && full_disk(data, published).holds_writes() {
        return Some(Stop::Wait);
    }
    if session.transaction.is_some()
        && let Some(watch) = &session.watch
        && let Some(routing) = &published.cluster
    {
        // Another node may have changed a key whose slot is not safely here.
        let has_left = watch.keys.iter().any(|watched| !is_settled(&routing.map, Slot::of(&watched.key)));
        watch.changed_flag.fetch_or(has_left, Ordering::AcqRel);
    }
    let may_lack_script = !remote.has_scripts && matches!(command.runner, Runner::Server);
    if may_lack_script && scripts_of(session, command, args).iter().any(|id| !data.scripts.exists(id)) {
        return Some(Stop::NoScript);
    }
    None
}

#[cold]
fn full_disk(data: &Data, published: &Published) -> FullDisk {
    let config = data.config.load();
    FullDisk {
        has_profile: config.has_profile(),
        full_for: data.mono().since(published.disk_room_since),
        wait_limit: config.plain.wait_limit,
    }
}

/// The stop for a reply that the routing has given because the slot moves key by key.
fn stop_for_moving_slot(published: &Published, reply: &[u8]) -> Option<Stop> {
    if reply.starts_with(b"-TRYAGAIN ") {
        return Some(Stop::Wait);
    }
    let text = std::str::from_utf8(reply.strip_prefix(b"-ASK ")?).ok()?;
    let slot = text.split(' ').next()?.parse().ok()?;
    let map = &published.cluster.as_ref()?.map;
    // Ask for the route of a request whose only key has left.
    let keys = 1;
    let present = 0;
    match map.route_moving(slot, keys, present) {
        Route::Ask(node) => Some(address_of(node).map_or(Stop::Wait, Stop::Ask)),
        _ => Some(Stop::Wait),
    }
}

fn user_of(data: &Data, described: AclUser<'_>) -> Option<User> {
    let terms = users::terms(&data.config.load());
    let words: Vec<&[u8]> = described.rules.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
    let rules = quorate_acl::merge(&words).ok()?;
    User::new(described.name, terms).with(&rules, terms).ok()
}

fn listen(thread: &mut Thread, client: &Client, topic: Topic, is_on: bool, names: &[&[u8]]) {
    let data = &thread.data;
    let mut session = thread.presence.session(client);
    let listener = Listener { client: client.id, worker: client.worker };
    let Some(remote) = session.remote_mut() else { return };
    remote.has_pushes = true;
    let Some(kind) = subscriptions::Kind::of(topic) else {
        if !remote.is_monitor {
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
        if is_on {
            data.pubsub.subscribe(&mut session, kind, &name, listener);
        } else {
            pubsub::leave(data, client.id, &mut session, kind, &name);
        }
    }
}

/// Gives a remote session its next batch.
fn begin_batch(thread: &mut Thread, client: &Client, batch: &Batch<'_>) -> Result<(), Malformed> {
    let Thread { data, presence, local, scope, now, net, .. } = thread;
    let (mut session, locker) = presence.split(client);
    let remote = session.remote_mut().ok_or(Malformed)?;
    if remote.is_running_batch {
        return Err(Malformed);
    }
    remote.is_running_batch = true;
    remote.has_new_request = false;
    remote.coverage = 0;
    let is_admitted = admit(&net.links, remote, batch);
    remote.has_scripts = batch.scripts.is_some();
    remote.is_for_any_node = batch.is_for_any_node;
    remote.caches_reads = batch.caches;
    remote.batch_kind = batch.kind;
    remote.watched_keys = batch.watched.iter().map(|(db, key)| (Db(*db), Box::from(*key))).collect();
    if remote.watch_number != batch.watch {
        remote.watch_number = batch.watch;
        if let Some(watch) = session.watch.take() {
            dispatch::unwatch(&watch, &mut Access::Active(locker), scope);
        }
    }
    session.input.extend_from_slice(batch.requests);
    if !is_admitted {
        hand_back(&mut session, Stop::Fenced);
        return Ok(());
    }
    if usize::from(batch.db) >= data.space.databases() {
        let error = b"ERR DB index is out of range at the primary. Give all nodes the same number of databases";
        hand_back(&mut session, Stop::Refused(error.to_vec()));
        return Ok(());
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
    Ok(())
}

/// Gives a batch with a tag its right to write. Returns false if its incarnation is fenced.
fn admit(links: &Links, remote: &mut RemoteSession, batch: &Batch<'_>) -> bool {
    remote.is_recoverable = batch.is_repeatable;
    remote.has_reported_block = false;
    let Some(mut tag) = batch.tag else { return true };
    let Some(Incoming { grantor: Some(grantor), proxy, .. }) = links.incoming.get(&remote.link) else { return false };
    if let Some(proxy) = proxy {
        if tag.incarnation != proxy.secret {
            return false;
        }
        tag.incarnation = proxy.incarnation;
    }
    let Some(incarnation) = grantor.admit(tag) else { return false };
    remote.is_recoverable = grantor.has_receipts() && batch.waits != Some(false);
    remote.write_right = Some(WriteRight { incarnation, recorder: remote.is_recoverable.then(|| Recorder::new(tag)) });
    remote.receipts_from = Some(links.swept_log_end);
    true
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
fn decode_transaction(queue: &[u8]) -> Transaction {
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
