//! Holds replies back until the disk has the writes that they show (`appendfsync always`), or until the replicas of the
//! sync set have them (`sync-replication`). CLIENT SYNC-REPLICATION changes the latter for one client.
//!
//! The replies of a turn wait for the replication log up to the end of that turn. Replies to writes wait because they
//! promise durability. Replies to reads wait because they may show writes that can still be lost.
//!
//! A client that waits is not served meanwhile, and its next requests stay in its buffer. So its replies keep their
//! order, and a client that sends without pause is answered once per fsync or acknowledgement.

use std::sync::Arc;

use quorate_replication::{Input, primary};
use quorate_resp::{Protocol, Reply, parse_reply};

use crate::data::clients::client::{Blocked, Closing, Session};
use crate::data::clients::mail::Mail;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Role;
use crate::data::replication::commit_point::Fate;
use crate::data::stats::Statistics;

/// The error for requests whose outcome is unknown.
const UNCOMMITTED: &str = "UNCOMMITTED The outcome of this request is unknown, because the replicas did not confirm it";

impl Worker {
    /// Whether a reply of this thread may have to wait for replicas.
    #[inline]
    pub(super) fn may_await_replicas(&self) -> bool {
        self.thread.data.commit_point.is_on() || self.thread.local.stats.gauges.cautious.get() > 0
    }

    /// Holds the replies of this turn back if they must wait. `roles` is the number of changes of our role before the turn.
    #[cold]
    pub(super) fn hold_replies(&mut self, roles: u64) {
        let data = Arc::clone(&self.thread.data);
        let mark = data.disk.holds().then(|| data.disk.mark(&data.replog)).filter(|mark| !data.disk.has(*mark));
        let (by_default, may_wait) = (data.commit_point.is_on(), self.may_await_replicas());
        let end = may_wait.then(|| data.replog.end()).filter(|end| !data.commit_point.lets(&data, *end));
        if self.writes.is_empty() || (mark.is_none() && !may_wait) {
            return;
        }
        let now = data.mono();
        // A replica in a cluster redirects clients. But replies of this turn may be from its time as the primary.
        let redirects = data.is_clustered && roles == data.commit_point.roles();
        let leads = self.thread.local.published.role == Role::Primary || redirects;
        let (mut goes, mut asks) = (Vec::new(), false);
        for client in std::mem::take(&mut self.writes) {
            let mut session = self.thread.presence.session(&client);
            if session.awaits_replicas(by_default) && !data.commit_point.may_serve(&mut session.roles, leads) {
                disclaim(&self.thread.local.stats, &mut session);
                session.closing.get_or_insert(Closing::AfterReplies);
                session.shows_data = false;
            }
            // A reply without data may be part of what the replicas need to come back.
            let end = end.filter(|_| session.awaits_replicas(by_default));
            // So may a vote. It must not wait for a slow disk, or the primary's lease would expire.
            let mark = mark.filter(|_| !by_default || session.shows_data || session.waits.is_some());
            if session.closing == Some(Closing::Now) || (mark.is_none() && end.is_none()) {
                session.still_waits = false;
                goes.push(client);
                continue;
            }
            session.queued_for_write = false;
            session.blocked.get_or_insert(Blocked::OnDisk);
            // Output that comes while a client waits is held back again when the first part has been sent.
            if session.held.is_none() {
                session.held = Some(data.commit_point.hold(now, mark, end, session.out.len()));
                self.held.push(client);
                asks |= end.is_some() && !by_default;
            }
        }
        self.writes = goes;
        if asks {
            // Without `sync-replication`, replicas acknowledge writes only once a second by themselves.
            data.drivers().submit(Input::Primary(primary::Input::AcksWanted));
        }
        self.await_release(mark);
    }

    /// Arranges that this thread hears when replies can be sent. `mark` is the last one that they wait for.
    fn await_release(&mut self, mark: Option<u64>) {
        self.thread.local.stats.gauges.held.set(self.held.len() as i64);
        if self.held.is_empty() {
            return;
        }
        let data = Arc::clone(&self.thread.data);
        let (worker, may_wait) = (self.thread.local.worker, self.may_await_replicas());
        if may_wait {
            data.commit_point.wait(worker);
        }
        let is_late = mark.is_some_and(|mark| !data.disk.await_durable(worker, mark));
        // The disk or a replica may have caught up since the replies were held. No mail would tell us: it was sent
        // before this thread was on the list.
        if (is_late || may_wait) && self.can_release() {
            data.mail(worker, Mail::Durable);
        }
    }

    fn can_release(&mut self) -> bool {
        let Thread { data, presence, .. } = &mut self.thread;
        self.held.iter().any(|client| {
            let held = presence.session(client).held;
            held.is_none_or(|held| data.commit_point.judge(data, held) != Fate::Wait)
        })
    }

    /// Sends the replies that need not wait any more.
    #[cold]
    pub(super) fn release(&mut self) {
        let data = Arc::clone(&self.thread.data);
        let (now, mut latest) = (data.mono(), None);
        for client in std::mem::take(&mut self.held) {
            let (stats, mut session) = (&self.thread.local.stats, self.thread.presence.session(&client));
            let (held, mut later) = (session.held, Vec::new());
            match held.map_or(Fate::Send, |held| data.commit_point.judge(&data, held)) {
                Fate::Wait => {
                    latest = latest.max(held.and_then(|held| held.disk));
                    self.held.push(client);
                    continue;
                }
                Fate::Unknown => disclaim(stats, &mut session),
                Fate::Send => later = take_later(&mut session),
            }
            if let Some(held) = held.filter(|held| held.committed.is_some()) {
                stats.replica_waits.add(1);
                stats.replica_wait_micros.add(now.since(held.since).as_micros() as i64);
            }
            (session.held, session.shows_data, session.still_waits) = (None, false, false);
            if matches!(session.blocked, Some(Blocked::OnDisk)) {
                session.blocked = None;
            }
            let has_ended = std::mem::take(&mut session.ended_while_held);
            if !self.thread.net.clients.contains(client.id) {
                continue;
            }
            // Send at once: at the end of the turn they would have to wait for later writes of other clients.
            self.send(&client);
            if self.thread.net.clients.contains(client.id) {
                if !later.is_empty() {
                    let mut session = self.thread.presence.session(&client);
                    session.out.extend_from_slice(&later);
                    session.shows_data = true;
                }
                self.go_on(&client);
                if has_ended {
                    self.read(&client, true);
                }
            }
        }
        self.await_release(latest);
    }
}

/// Removes the output that has come since the rest was held back, and returns it. It waits for later writes. If the rest
/// waited with it, a client that gets messages all the time would never get any.
fn take_later(session: &mut Session) -> Vec<u8> {
    match session.held {
        // The messages to a Sentinel show no data.
        Some(held) if held.output < session.out.len() && !session.observes => session.out.split_off(held.output),
        _ => Vec::new(),
    }
}

/// Replaces each unsent reply by an error. Closes the connection if the replies can't be told apart.
#[cold]
fn disclaim(stats: &Statistics, session: &mut Session) {
    if session.is_subscriber() && session.protocol == Protocol::Resp2 {
        // Messages have the form of replies.
        session.closing = Some(Closing::Now);
        return;
    }
    let pending = session.out.split_off(session.sent);
    let (mut at, mut count) = (0, 0);
    while at < pending.len() {
        match parse_reply(&pending[at..]) {
            Ok(Some((reply, len))) if !matches!(reply, Reply::Push(_)) => (at, count) = (at + len, count + 1),
            _ => {
                session.closing = Some(Closing::Now);
                return;
            }
        }
    }
    for _ in 0..count {
        stats.error(UNCOMMITTED.as_bytes());
        session.reply().error(UNCOMMITTED.as_bytes());
    }
}
