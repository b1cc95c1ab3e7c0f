//! The steps of a turn: handles the messages of gateways, sweeps over links and remote sessions, and reports the batches that have ended.

use std::time::Duration;

use crate::client::driver::ClientId;
use crate::primary::driver::{Check, Listening, Node, Notice, Order, Owner, Permission, RemoteWait};
use crate::primary::links::{Arrived, LinkId, OWN_LINK};
use crate::primary::session::RemoteSession;
use crate::timers::{GAP_AFTER, GATEWAY_SILENCE_MAX, SWEEP_GAP_MAX, SWEEP_INTERVAL};
use crate::wire::frame::{Malformed, Outbox, PING_STREAM};
use crate::wire::message::{Message, Profile, Stop, Topic};

/// No ID of a gateway's client has this bit.
const PROXIED_CLIENT: u64 = 1 << 63;
const INVALIDATION_OF_ALL: &[u8] = b">2\r\n$10\r\ninvalidate\r\n_\r\n";
/// The error for a client whose connection has a state that its user may not have.
pub const STATE_FORBIDDEN: &str =
    "NOPERM The user may no longer have the database, subscriptions or options of this connection";
const TOO_LARGE: &str =
    "ERR The request is too large for maxmemory-clients of the primary, alone or with others that arrive at once";

impl<N: Node> Owner<'_, N> {
    /// Handles the messages that have arrived. It runs commands, so it comes before the thread hands its log on.
    pub fn run(&mut self) {
        self.replace_fenced_grants();
        while let Some(Arrived { link, stream, message }) = self.node.primary().arrived.pop_front() {
            if self.on_message(link, stream, &message) == Err(Malformed) {
                let was_malformed = true;
                self.close_link(link, was_malformed);
            }
        }
        let mut broken = Vec::new();
        let mut stalled = Vec::new();
        for (id, link) in &mut self.node.primary().links.active {
            if link.is_broken {
                broken.push(*id);
            }
            if !link.outbox.is_full() {
                stalled.append(&mut link.stalled);
            }
        }
        for link in broken {
            let was_malformed = false;
            self.close_link(link, was_malformed);
        }
        for id in stalled {
            self.node.with_remote(id, |_, remote, _| remote.is_stalled = false);
            self.node.order(id, Order::Flush);
        }
        if !self.node.primary().queries.is_empty() {
            self.advance_queries();
        }
        self.node.with_log(|primary, log| primary.renew_stamp(log));
    }

    /// Reports the batches that have ended, and sends the committed messages. It comes behind the replies of a turn, and runs no command.
    pub fn flush(&mut self) {
        let primary = self.node.primary();
        if primary.log_end.is_some() && !primary.touched.is_empty() {
            self.node.with_log(|primary, log| primary.log_end = log.state().end.or(primary.log_end));
        }
        while let Some(id) = self.node.primary().touched.pop() {
            self.node.with_remote(id, |primary, remote, execution| primary.report_progress(remote, execution));
        }
        if self.node.primary().has_feeds() {
            self.node.with_log(|primary, log| primary.run_feeds(log));
        }
    }

    fn on_message(&mut self, link: LinkId, stream: u64, bytes: &[u8]) -> Result<(), Malformed> {
        let Some(known) = self.node.primary().links.get_mut(&link) else { return Ok(()) };
        let is_proxy = known.proxy.is_some();
        match (Message::decode(bytes)?, known.remotes.get(&stream).copied()) {
            (Message::Run(batch), Some(id)) => self.on_batch(id, &batch)?,
            (Message::Profile(profile), _) if is_proxy != profile.proxied.is_some() => return Err(Malformed),
            (Message::Profile(profile), Some(id)) => self.describe(id, &profile),
            (Message::Profile(profile), None) => self.open_remote(link, stream, &profile),
            (Message::Listen { topic, is_on, names }, Some(id)) => self.on_listen(id, topic, is_on, &names),
            (Message::Change { number, topic, is_on, names }, Some(id)) => {
                self.on_change(id, number, topic, is_on, &names)
            }
            (Message::Ask(query), None) => self.on_query(link, query)?,
            (Message::FeedRequest(request), None) => {
                self.node.with_log(|primary, log| primary.on_feed_request(link, request, log))
            }
            (Message::Forget { key }, None) => self.node.notify(Notice::ForgetLink { key }),
            (Message::EndShares(ids), None) => self.node.notify(Notice::EndShares(ids)),
            (Message::AskUnlogged, _) => self.report_unlogged(link, stream),
            (Message::AskInvalidation, _) => {
                known.send(stream, &Message::Output { has_pushes: true, bytes: INVALIDATION_OF_ALL })
            }
            (Message::Recall, Some(id)) => self.node.order(id, Order::Recall),
            (Message::Close, Some(id)) => self.node.order(id, Order::Close),
            // The gateway has not heard yet that the session is closed.
            (
                Message::Listen { .. } | Message::Change { .. } | Message::Run(_) | Message::Recall | Message::Close,
                None,
            ) => {}
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn open_remote(&mut self, link: LinkId, stream: u64, profile: &Profile<'_>) {
        let primary = self.node.primary();
        let remote = RemoteSession {
            link,
            stream,
            client_id: profile.id,
            client_key: profile.proxied.as_ref().map_or(profile.id, |proxied| proxied.key | PROXIED_CLIENT),
            has_feed: primary.links[&link].key.is_some(),
            bugs: primary.bugs,
            ..RemoteSession::default()
        };
        let opened = self.node.open_remote(remote, profile);
        let Some(link) = self.node.primary().links.get_mut(&link) else { return };
        match opened {
            Some(id) => {
                link.remotes.insert(stream, id);
                self.describe(id, profile);
            }
            None => link.send(stream, &Message::Close),
        }
    }

    fn describe(&mut self, id: ClientId, profile: &Profile<'_>) {
        let permission = self.node.with_remote(id, |_, remote, execution| {
            remote.has_pushes |= profile.tracking.is_some();
            execution.check(Check::Nothing)
        });
        if self.enforce(id, permission) {
            self.node.order(id, Order::Describe(profile));
        }
    }

    fn on_listen(&mut self, id: ClientId, topic: Topic, is_on: bool, names: &[&[u8]]) {
        let permission = self.node.with_remote(id, |_, remote, execution| {
            remote.has_pushes = true;
            let gives_up = !is_on && topic != Topic::Commands;
            execution.check(if gives_up { Check::Nothing } else { Check::Listen { topic, is_on: true, names } })
        });
        if self.enforce(id, permission) {
            let listening = if is_on { Listening::On } else { Listening::Off };
            self.node.order(id, Order::Listen { topic, listening, names });
        }
    }

    fn on_change(&mut self, id: ClientId, number: u64, topic: Topic, is_on: bool, names: &[&[u8]]) {
        let permission = self.node.with_remote(id, |primary, remote, execution| {
            remote.has_pushes = true;
            let permission = execution.check(Check::Listen { topic, is_on, names });
            if permission == Permission::Forbidden {
                primary.refuse_change(remote, number);
            }
            permission
        });
        if permission != Some(Permission::Forbidden) && self.enforce(id, permission) {
            let listening = if is_on { Listening::On } else { Listening::Uncounted };
            self.node.order(id, Order::Listen { topic, listening, names });
        }
    }

    /// Returns whether a message may take effect. Otherwise its session is closed.
    pub(super) fn enforce(&mut self, id: ClientId, permission: Option<Permission>) -> bool {
        match permission {
            Some(Permission::Allowed) => return true,
            Some(Permission::Forbidden) => self.node.order(id, Order::Dismiss(STATE_FORBIDDEN)),
            Some(Permission::Ended) => self.node.order(id, Order::Close),
            None => {}
        }
        false
    }

    fn report_unlogged(&mut self, link: LinkId, stream: u64) {
        self.node.with_log(|primary, log| {
            if let Some(age) = log.unlogged_message_age() {
                primary.send(link, stream, &Message::Unlogged { age_micros: age.as_micros() as u64 });
            }
        });
    }

    fn close_link(&mut self, id: LinkId, was_malformed: bool) {
        let primary = self.node.primary();
        let Some(link) = primary.links.active.remove(&id) else { return };
        assert!(id != OWN_LINK, "a thread sends itself only valid messages");
        primary.feeds.sender.on_link_down(id);
        self.node.notify(Notice::LinkLost { link: id });
        for remote in link.remotes.into_values() {
            self.node.order(remote, Order::Close);
        }
        self.node.notify(Notice::LinkClosed { link: id, was_malformed });
    }

    /// Checks the links and their remote sessions. It follows each sweep of the thread's gateway.
    ///
    /// A proxy may send no message of more than `largest_message` bytes.
    pub fn sweep(&mut self, largest_message: usize) {
        let now = self.node.time();
        self.node.primary().feeds.reports_positions = true;
        self.limit_proxies(largest_message);
        let primary = self.node.primary();
        if primary.swept_at.is_none_or(|at| now.since(at) >= SWEEP_INTERVAL) {
            let listened_for =
                primary.swept_at.replace(now).map_or(Duration::ZERO, |at| now.since(at).min(SWEEP_GAP_MAX));
            let mut silent_links = Vec::new();
            for (&id, link) in primary.links.active.range_mut(OWN_LINK + 1..) {
                link.outbox.on_sweep();
                link.silent_for += listened_for;
                link.is_broken |= link.silent_for > GATEWAY_SILENCE_MAX;
                if link.silent_for > GAP_AFTER && !link.rests {
                    silent_links.push(id);
                }
            }
            primary.links.sweep(listened_for);
            let remotes = Vec::from_iter(primary.links.active.values().flat_map(|link| link.remotes.values().copied()));
            for link in silent_links {
                self.node.notify(Notice::LinkLost { link });
            }
            for id in remotes {
                self.sweep_remote(id);
            }
        }
        self.sweep_grants();
    }

    /// Hands a request back that waits for a failover or a slot, so that its gateway keeps the time.
    fn sweep_remote(&mut self, id: ClientId) {
        let wait =
            self.node.with_remote(id, |_, remote, execution| remote.is_running.then(|| execution.progress().wait));
        let Some(Some(wait)) = wait else { return };
        if wait == RemoteWait::Pause {
            self.end_pause(id);
        }
        // A busy script may have answered it meanwhile.
        self.node.primary().note_progress(id);
        self.node.order(id, Order::Flush);
    }

    pub(super) fn end_pause(&mut self, id: ClientId) {
        self.node.with_remote(id, |primary, remote, _| {
            remote.hand_back(Stop::Wait);
            primary.note_progress(id);
        });
        self.node.order(id, Order::EndPause);
    }

    fn limit_proxies(&mut self, largest_message: usize) {
        // A buffer that grows may have twice the memory that it uses.
        let limit = largest_message.saturating_add(Outbox::FULL_BYTES).saturating_mul(2);
        let mut senders_of_too_much = Vec::new();
        for link in self.node.primary().links.active.values_mut().filter(|link| link.proxy.is_some()) {
            // All clients of a proxy share the link, so it must outlast the large request of one. Earlier releases make no offers.
            for stream in link.inbox.drop_above(largest_message) {
                match link.remotes.get(&stream) {
                    Some(remote) => senders_of_too_much.push(*remote),
                    None => link.is_broken = true,
                }
            }
            link.is_broken |= link.inbox.heap_bytes() > limit || link.outbox.len() > limit;
            // The proxy's ping may be behind a large request.
            if link.silent_for.is_zero() && link.inbox.is_midway() {
                link.send(PING_STREAM, &Message::Pong);
            }
        }
        for id in senders_of_too_much {
            self.node.order(id, Order::Dismiss(TOO_LARGE));
        }
    }
}
