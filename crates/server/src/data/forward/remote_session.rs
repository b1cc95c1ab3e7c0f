//! Runs the requests of a remote session, or hands them back, and passes its output on.
//!
//! Its socket never takes a byte. Its output moves to the link where that of other clients is written, so it has passed the exit of
//! durable writes by then (`worker/durable.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::Route;
use quorate_commands::split::Shards;
use quorate_commands::{Args, Group, Special, Split};
use quorate_gateway::{Availability, BatchKind, FullDisk, LogPosition, RemoteSession, ShortReplies, Stop, address_of};
use quorate_keyspace::{Place, Slot};
use quorate_stdx::Offset;

use crate::data::clients::client::{Blocked, Client, Session};
use crate::data::clients::client_port::{PortRemote, PortSession};
use crate::data::forward::client_session::UNSAVED;
use crate::data::forward::placement::{is_repeatable, is_settled, leads};
use crate::data::forward::scripts::scripts_of;
use crate::data::forward::topology::followed;
use crate::data::forward::{spanning, watching};
use crate::data::memory::spanning::{LEAST_BYTES, room_for_reply};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::disk_room::DiskRoom;
use crate::data::published::{Published, Role};
use crate::data::push::tracking;
use crate::data::request::dispatch::Step;
use crate::data::request::{dispatch, receipts};
use crate::data::state::Data;
use crate::data::table::{Command, Runner};
use crate::data::txn::{KnownRemote, KnownWatch};

/// An empty output buffer of a remote session keeps at most this much memory, in bytes. A client may have a remote session on each shard.
const KEPT_BYTES: usize = 4 << 10;

/// Lets the steps of requests on several shards find what a remote session watches and tracks now.
pub(super) fn announce(data: &Data, client: &Client, session: &Session) {
    let Some(remote) = session.remote() else { return };
    let watch = session.watch.as_ref().map(|watch| KnownWatch::new(remote.watch_number(), &watch.changed_flag));
    let known = KnownRemote { client: client.id, tracks: session.tracking.is_some(), watch };
    data.txn.remotes.note(remote.client_key(), known);
}

impl Worker {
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
        let remote = session.remote_mut().expect("each session of the client port is a client's or a remote one");
        let Some(request) = remote.begin_request(|| dispatch::resolve(Args::new(words)).is_ok_and(is_repeatable))
        else {
            session.blocked = Some(Blocked::OnLink);
            self.thread.net.links.primary.note_progress(client.id);
            return Step::Postponed;
        };
        let message_count = self.thread.local.bus_messages.len();
        let step = self.run_by_kind(client, words, raw, place);
        let Thread { data, presence, local, .. } = &mut self.thread;
        let Session { port_session, out, blocked, .. } = &mut *presence.session(client);
        if step == Step::Done
            && let Some(PortSession::Remote(PortRemote { remote, .. })) = port_session.as_deref_mut()
        {
            let reply = out.get(start..).filter(|_| !matches!(blocked, Some(Blocked::OnAnswer)));
            if local.bus_messages.len() > message_count
                && let (Some(recorder), Some(reply)) = (remote.unused_recorder(request), out.get(start..))
            {
                receipts::log_message(data, local, recorder, reply);
            }
            remote.end_request(request, reply);
        }
        step
    }

    #[inline]
    fn run_by_kind(&mut self, client: &Arc<Client>, words: &[&[u8]], raw: Option<&[u8]>, place: Option<Place>) -> Step {
        let run = |worker: &mut Worker| worker.run_for_remote(client, words, raw, place);
        let session = self.thread.presence.session(client);
        let Some(remote) = session.remote() else { return run(self) };
        if remote.batch_kind() == BatchKind::Simple {
            return run(self);
        }
        if let BatchKind::RunShare { id, slot, .. } = remote.batch_kind() {
            return self.run_share(client, id, slot);
        }
        if let Some(since) = remote.read_since() {
            return self.read_unless_disturbed(client, since, run);
        }
        if matches!(remote.batch_kind(), BatchKind::Session { .. }) {
            return self.run_in_session(client, words, run);
        }
        let Some(since) = remote.watched_since() else { return run(self) };
        let step = run(self);
        let session = self.thread.presence.session(client);
        if step == Step::Done && session.watch.is_some() {
            watching::find_missed_changes(&self.thread.data, &session, &words[1..], since);
        }
        step
    }

    /// Runs a read, and hands it back if its reply would show a write behind `since`, or has no room beside those of the other shards.
    fn read_unless_disturbed(
        &mut self,
        client: &Arc<Client>,
        since: LogPosition,
        run: impl FnOnce(&mut Worker) -> Step,
    ) -> Step {
        let start = self.thread.presence.session(client).out.len();
        let step = run(self);
        let Thread { data, presence, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let reply_len = session.out.len().saturating_sub(start);
        let has_room = reply_len <= LEAST_BYTES || reply_len <= room_for_reply(data);
        let is_undisturbed = session.durability.awaited_end(Offset(u64::MAX)) <= Offset(since.offset);
        if step != Step::Done || session.blocked.is_some() || (is_undisturbed && has_room) {
            return step;
        }
        session.out.truncate(start);
        hand_back(&mut session, if has_room { Stop::Disturbed } else { Stop::Wait });
        net.links.primary.note_progress(client.id);
        Step::Postponed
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
        let caches = session.remote().is_some_and(|remote| remote.caches_reads());
        if let Some(tracking) = &mut session.tracking {
            tracking.has_sent_caching = caches;
        }
        if let Some(stop) = stop {
            hand_back(&mut session, stop);
            self.thread.net.links.primary.note_progress(client.id);
            return Step::Postponed;
        }
        if spanning::must_coordinate(&local.published, &session, command, args) {
            return spanning::on_request(&mut self.thread, client, command, args);
        }
        let step = match command.spec.split {
            Split::Shards(Shards::Cursor) => self.scan_for_remote(client, words),
            Split::Shards(kind @ (Shards::Names | Shards::Count)) if data.is_clustered => {
                self.walk_for_remote(client, words, kind)
            }
            _ => self.run_here(client, words, raw, place),
        };
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let stop = session.remote_mut().and_then(RemoteSession::take_stop);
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
        net.links.primary.note_progress(client.id);
        Step::Postponed
    }

    /// Moves the output of a remote session to its link. Nothing holds that output back any more.
    pub(crate) fn pass_output_to_link(&mut self, client: &Arc<Client>) {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let Session { port_session, out, .. } = &mut *session;
        let Some(PortSession::Remote(PortRemote { remote, .. })) = port_session.as_deref_mut() else { return };
        let short = if local.published.isolates_clients { ShortReplies::Overtake } else { ShortReplies::Wait };
        let is_taken = net.links.primary.take_output(client.id, remote, out, short);
        if !is_taken {
            return;
        }
        let passed_bytes = session.out.len();
        session.traffic.bytes_out += passed_bytes as u64;
        session.out.clear();
        session.out.shrink_to(KEPT_BYTES);
        tracking::sent(data, &mut session);
        self.note_passed_to_link(client, passed_bytes);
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
        remote.hand_back(stop);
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
pub(super) fn availability(data: &Data, published: &Published) -> Availability {
    if data.is_clustered && published.held && data.commit_point.refusal(data).is_some() {
        return Availability::Stops(Stop::Wait);
    }
    stop_unless_leading(data, published).map_or(Availability::Serves, Availability::Stops)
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
    if remote.is_for_any_node() {
        return None;
    }
    if let Some(stop) = stop_unless_leading(data, published) {
        return Some(stop);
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
    let may_lack_script = !remote.has_scripts() && matches!(command.runner, Runner::Server);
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
