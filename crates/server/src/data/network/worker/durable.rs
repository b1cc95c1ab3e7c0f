//! Holds replies back until the disk has the writes that they show (`appendfsync always`), or until the replicas of the
//! sync set have them (`sync-replication`). CLIENT SYNC-REPLICATION changes the latter for one client.
//!
//! The replies of a turn wait for the replication log up to the end of that turn. Replies to writes wait because they
//! promise durability. Replies to reads wait because they may show writes that can still be lost. A read of known keys waits only for the
//! last write to their slots (`request/shown.rs`).
//!
//! This is the one exit for everything that depends on data. All output of a turn passes [`Worker::hold_replies`] before it is
//! written: replies, messages, the last output of a connection that closes, and messages for the cluster bus. Output is
//! *cleared* there or in [`Worker::release_held_replies`]. Output that is never cleared is removed.
//!
//! A client that waits is not served meanwhile, and its next requests stay in its buffer. So its replies keep their
//! order, and a client that sends without pause is answered once per fsync or acknowledgement.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_cluster::packet::Published;
use quorate_gateway::BatchKind;
use quorate_replication::{Input, primary};
use quorate_resp::{Protocol, Reply, parse_reply};
use quorate_stdx::{Mono, Offset};

use crate::data::clients::client::{Blocked, Closing, Excess, PeerSide, Session};
use crate::data::clients::durability::Held;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Role;
use crate::data::replication::commit_point::Fate;
use crate::data::request::call::Local;
use crate::data::request::route::relay;
use crate::data::state::Data;
use crate::data::stats::Statistics;

/// The error for requests whose outcome is unknown.
const UNCOMMITTED: &str = "UNCOMMITTED The outcome of this request is unknown, because the replicas did not confirm it";

/// The messages for the cluster bus that one turn has published.
pub(super) struct TurnMessages {
    held: Held,
    messages: Vec<Published>,
}

/// The oldest turn comes first.
pub(super) type HeldMessages = VecDeque<TurnMessages>;

impl Worker {
    /// Whether a reply of this thread may have to wait for replicas.
    #[inline]
    pub(super) fn may_await_replicas(&self) -> bool {
        self.thread.data.commit_point.is_on() || self.thread.local.stats.gauges.cautious.get() > 0
    }

    /// Gives the log to the append-only file and the replicas, unless it waits for the next group. Returns its end.
    #[inline(never)]
    pub(super) fn store_and_send_log(&mut self) -> Offset {
        let Thread { data, presence, local, .. } = &mut self.thread;
        if !data.commit_point.is_on() || !data.disk.holds_replies_back() {
            data.drivers().write_log();
            return data.replicas.flush(&data.replog);
        }
        let now = data.mono();
        let end = data.replog.end();
        if local.published.role == Role::Primary
            && let Some(committed) = data.commit_point.committed_offset()
            && let Some(delay) = data.group_commit.delay(now, committed, end)
            && !self.clients_to_write.iter().any(|client| presence.session(client).durability.may_precede_commit())
        {
            self.group_delay = Some(delay);
            return end;
        }
        data.group_commit.on_sending(now, end);
        // The members come first, because their way is longer, and the syncing thread may take our processor.
        let end = data.replicas.flush(&data.replog);
        data.drivers().write_log();
        end
    }

    /// Holds the replies of this turn back if they must wait. `role_changes` is the number of changes of our role before the turn.
    #[cold]
    pub(super) fn hold_replies(&mut self, role_changes: u64) {
        let data = Arc::clone(&self.thread.data);
        if !self.thread.local.bus_messages.is_empty() {
            self.hold_messages(&data, role_changes);
        }
        let log_end = data.replog.end();
        let waits_by_default = data.commit_point.is_on();
        let may_wait = self.may_await_replicas();
        if self.clients_to_write.is_empty() || (data.disk.unsynced_mark(log_end).is_none() && !may_wait) {
            return;
        }
        let now = data.mono();
        // A replica in a cluster redirects clients. But replies of this turn may be from its time as the primary.
        let redirects = data.is_clustered && role_changes == data.commit_point.role_changes();
        let leads = self.thread.local.published.role == Role::Primary || redirects;
        let mut ready_clients = Vec::new();
        let mut needs_acks = false;
        for client in std::mem::take(&mut self.clients_to_write) {
            let mut session = self.thread.presence.session(&client);
            session.copy_lent();
            if session.durability.awaits_replicas(waits_by_default) {
                close_if_role_lost(&data, &self.thread.local, &mut session, leads);
            }
            // A reply without data may be part of what the replicas need to come back.
            let awaits_replicas = may_wait && session.durability.awaits_replicas(waits_by_default);
            let awaits_commit = awaits_replicas || (waits_by_default && awaits_readers(&data, &session, now));
            let end = session.durability.awaited_end(log_end);
            let is_uncommitted = awaits_commit && !data.commit_point.may_show_log(&data, end);
            let commit_offset = is_uncommitted.then_some(end);
            // Nor does it wait for the disk: a late vote lets a lease expire, and operators must be able to ask about a hung disk.
            let disk_mark = if session.durability.awaits_disk() { data.disk.unsynced_mark(end) } else { None };
            let must_wait = disk_mark.is_some() || commit_offset.is_some();
            let closes_now = session.closing == Some(Closing::Now);
            if must_wait && closes_now {
                session.take_uncleared();
            }
            if !must_wait || closes_now {
                if session.durability.held.is_none() {
                    session.mark_output_cleared();
                }
                ready_clients.push(client);
                continue;
            }
            session.queued_for_write = false;
            session.blocked.get_or_insert(Blocked::OnDisk);
            // Output that comes while a client waits is held back again when the first part has been sent.
            if session.durability.held.is_none() {
                session.durability.held =
                    Some(data.commit_point.hold(now, disk_mark, commit_offset, session.out.len()));
                self.held_clients.push(Arc::clone(&client));
                if commit_offset.is_some() && !waits_by_default {
                    needs_acks = true;
                }
            }
            self.enforce_limits(&client);
        }
        self.clients_to_write = ready_clients;
        if needs_acks {
            // Without `sync-replication`, replicas acknowledge writes only once a second by themselves.
            data.drivers().submit(Input::Primary(primary::Input::AcksWanted));
        }
        self.await_release();
    }

    /// Holds this turn's messages for the cluster bus back. Drops them if our role has changed during the turn.
    fn hold_messages(&mut self, data: &Data, role_changes: u64) {
        let disk_mark = data.disk.unsynced_mark(data.replog.end());
        let output_len = 0;
        let held = data.commit_point.hold(data.mono(), disk_mark, Some(data.replog.end()), output_len);
        let messages = std::mem::take(&mut self.thread.local.bus_messages);
        if role_changes == data.commit_point.role_changes() {
            self.held_messages.push_back(TurnMessages { held, messages });
            self.await_release();
        }
    }

    /// Arranges that this thread hears when replies can be sent.
    fn await_release(&mut self) {
        self.thread.local.stats.gauges.held.set(self.held_clients.len() as i64);
        if self.held_clients.is_empty() && self.held_messages.is_empty() {
            return;
        }
        let may_wait = self.may_await_replicas();
        let Thread { data, presence, local, .. } = &mut self.thread;
        if may_wait {
            data.commit_point.add_waiting_worker(local.worker);
        }
        // Our disk is usually quicker than the replicas, so it wakes this thread only for replies that wait for nothing else.
        let of_messages = self.held_messages.front().map(|turn| Some(turn.held));
        let of_clients = self.held_clients.iter().map(|client| presence.session(client).durability.held);
        let mut least_mark = None;
        for held in of_messages.into_iter().chain(of_clients) {
            let mark = match held {
                Some(held) if data.commit_point.has_lost_role(held) => 0,
                Some(Held { commit_offset: Some(end), .. }) if !data.commit_point.may_show_log(data, end) => continue,
                Some(held) => held.disk_mark.unwrap_or(0),
                None => 0,
            };
            least_mark = Some(least_mark.map_or(mark, |least: u64| least.min(mark)));
        }
        let Some(mark) = least_mark else { return };
        let must_wait = data.disk.await_durable(local.worker, mark);
        if !must_wait {
            // The message of the disk or of a replica was sent before this thread was on the list.
            data.send_to_worker(local.worker, ThreadMessage::Durable);
        }
    }

    /// Sends the messages for the cluster bus that need not wait any more, and drops those of an unknown outcome.
    fn release_messages(&mut self) {
        let data = &self.thread.data;
        while let Some(TurnMessages { held, messages }) = self.held_messages.front() {
            match data.commit_point.judge(data, *held) {
                Fate::Wait => break,
                Fate::Unknown => {}
                Fate::Send => {
                    for Published { sharded, channel, message } in messages {
                        data.drivers().publish_to_cluster(*sharded, channel, message);
                    }
                }
            }
            self.held_messages.pop_front();
        }
    }

    /// Sends the replies that need not wait any more.
    #[cold]
    pub(super) fn release_held_replies(&mut self) {
        let data = Arc::clone(&self.thread.data);
        let now = data.mono();
        self.release_messages();
        for client in std::mem::take(&mut self.held_clients) {
            if !self.thread.net.clients.contains(client.id) {
                continue;
            }
            let stats = &self.thread.local.stats;
            let mut session = self.thread.presence.session(&client);
            let held = session.durability.held;
            let mut later_output = Vec::new();
            match held.map(|held| data.commit_point.judge(&data, held)) {
                Some(Fate::Wait) => {
                    let is_open = match session.output_excess {
                        Excess::None => true,
                        Excess::Soft(_) | Excess::Fatal => self.enforce_limits(&client),
                    };
                    if is_open {
                        self.held_clients.push(client);
                    }
                    continue;
                }
                Some(Fate::Unknown) => void_held_replies(&data, stats, &mut session),
                Some(Fate::Send) => later_output = take_later_output(&mut session),
                // It was released during a busy script. Its later output has not been judged yet.
                None => later_output = session.take_uncleared(),
            }
            if let Some(held) = held {
                count_wait(stats, &session, held, now);
            }
            session.durability.held = None;
            session.mark_output_cleared();
            if matches!(session.blocked, Some(Blocked::OnDisk)) {
                session.blocked = None;
            }
            let has_input_ended = std::mem::take(&mut session.has_input_ended);
            // Send at once: at the end of the turn they would have to wait for later writes of other clients.
            if later_output.is_empty() {
                self.send_replies(&client);
            } else {
                let is_open = self.send_part(&client);
                if is_open {
                    let mut session = self.thread.presence.session(&client);
                    session.out.extend_from_slice(&later_output);
                    session.durability.shows_data = !session.hears_only_hellos();
                }
            }
            if self.thread.net.clients.contains(client.id) {
                self.resume_requests(&client);
                if has_input_ended {
                    self.read(&client, PeerSide::Closed);
                }
            }
        }
        self.await_release();
    }
}

fn count_wait(stats: &Statistics, session: &Session, held: Held, now: Mono) {
    let wait = now.since(held.since);
    if held.commit_offset.is_some() {
        stats.replica_waits.add(1);
        stats.replica_wait_micros.add(wait.as_micros() as i64);
    }
    stats.commit_waits.record(wait, session.command_count.saturating_sub(session.durability.cleared_commands));
}

/// Whether the write of a client with CLIENT SYNC-REPLICATION OFF waits all the same, because a member could answer a read without it.
fn awaits_readers(data: &Data, session: &Session, now: Mono) -> bool {
    let durability = &session.durability;
    let may_confirm_write = durability.shows_data || durability.earlier_replies_wait.is_some();
    let is_uncommitted = || data.commit_point.committed_offset().is_some_and(|upto| upto < session.last_write_end);
    if !may_confirm_write || !is_uncommitted() {
        return false;
    }
    data.read_leases.on_unconfirmed_write(now)
}

/// Ends the connection of a client that has asked a primary, if this server has become a replica and doesn't relay it.
fn close_if_role_lost(data: &Data, local: &Local, session: &mut Session, leads: bool) {
    if leads {
        session.durability.role_changes = data.commit_point.role_changes();
    }
    let may_serve = data.commit_point.may_serve(session.durability.role_changes);
    if !may_serve && !relay::keeps_client(data, &local.published, session) {
        void_replies_of_former_role(data, &local.stats, session);
        session.closing.get_or_insert(Closing::AfterReplies);
    }
}

/// Removes the output that has come since the rest was held back, and returns it. It waits for later writes. If the rest
/// waited with it, a client that gets messages all the time would never get any.
fn take_later_output(session: &mut Session) -> Vec<u8> {
    match session.durability.held {
        Some(held) if held.output_len < session.out.len() => session.out.split_off(held.output_len),
        _ => Vec::new(),
    }
}

/// Ends held replies whose outcome is unknown.
#[cold]
fn void_held_replies(data: &Data, stats: &Statistics, session: &mut Session) {
    let has_role_changed =
        session.durability.held.is_some_and(|held| held.role_changes != data.commit_point.role_changes());
    // A primary that is cut off can't hear that it has been replaced.
    let is_cut_off = data.published().cluster.as_ref().is_some_and(|routing| !routing.map.may_serve);
    if has_role_changed || (is_cut_off && data.config.load().has_profile()) {
        void_replies_of_former_role(data, stats, session);
    } else {
        replace_uncleared_by_errors(stats, session);
    }
}

/// A remote session closes without its replies, if its gateway can learn their outcome from the next primary. With a profile, so does a
/// client session: job queues survive a closed connection, but exit at an error that they don't know. Other clients get errors.
#[cold]
fn void_replies_of_former_role(data: &Data, stats: &Statistics, session: &mut Session) {
    let is_let_go = session.client_session().is_some() && data.config.load().has_profile();
    if is_let_go || session.remote().is_some_and(|remote| remote.is_recoverable()) {
        session.take_uncleared();
        session.mark_output_cleared();
        session.closing.get_or_insert(Closing::AfterReplies);
    } else {
        replace_uncleared_by_errors(stats, session);
    }
}

/// Replaces each reply that is not cleared by an error.
///
/// The connection is closed if the replies can't be told from messages, and if the client could be wrong about its state. After
/// an error for MULTI, for example, it would not expect that its next requests are only queued.
#[cold]
fn replace_uncleared_by_errors(stats: &Statistics, session: &mut Session) {
    let output = session.take_uncleared();
    let has_messages = session.is_subscriber() && session.protocol == Protocol::Resp2;
    // A gateway takes each answered request about the session as done.
    let has_session_requests =
        session.remote().is_some_and(|remote| matches!(remote.batch_kind(), BatchKind::Session { .. }));
    let reply_count = if has_messages || has_session_requests { None } else { count_replies(&output) };
    for _ in 0..reply_count.unwrap_or(0) {
        stats.error(UNCOMMITTED.as_bytes());
        session.reply().error(UNCOMMITTED.as_bytes());
    }
    let has_state = session.durability.has_session_changed || session.transaction.is_some() || session.watch.is_some();
    if reply_count.is_none() || has_state {
        session.closing.get_or_insert(Closing::AfterReplies);
    }
    session.mark_output_cleared();
}

/// `None` if the bytes hold anything but whole replies.
fn count_replies(mut output: &[u8]) -> Option<usize> {
    let mut count = 0;
    while !output.is_empty() {
        let Ok(Some((reply, length))) = parse_reply(output) else { return None };
        if matches!(reply, Reply::Push(_)) {
            return None;
        }
        output = &output[length..];
        count += 1;
    }
    Some(count)
}
