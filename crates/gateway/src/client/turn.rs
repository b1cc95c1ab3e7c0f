//! The steps of a turn: takes the messages of owners, sweeps over clients and links, and sends the next batches.

use std::collections::BTreeSet;

use quorate_stdx::{Machine, Mono};

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::forwarder::Input;
use crate::client::host::{Gateway, Host};
use crate::client::links::{LinkFailure, Links, OWN, Settings, Timer};
use crate::client::liveness::{Health, OwnerState, SilenceLimits, short_wait};
use crate::client::session::Task;
use crate::timers::BUSY_MARGIN;
use crate::wire::frame::{FEED_STREAM, Malformed, PING_STREAM, QUERY_STREAM};
use crate::wire::message::{End, Message, Stop};

/// Whether an owner also sends such a message while it hears nothing.
fn comes_unasked(message: &Message<'_>) -> bool {
    matches!(
        message,
        Message::Grant(_)
            | Message::Stamp { .. }
            | Message::Room { .. }
            | Message::Layout(_)
            | Message::Directives(_)
            | Message::FeedReply(_)
            | Message::Output { has_pushes: true, .. }
    )
}

impl<H: Host> Gateway<'_, H> {
    /// Handles the messages in the inbox of an open link.
    pub fn receive(&mut self, index: usize, has_new_bytes: bool) {
        let now = self.host.now().mono;
        let links = self.host.links();
        if has_new_bytes && !links.is_proxy() {
            links.on_heard(index, now);
        }
        let mut inbox = std::mem::take(&mut links.outgoing[index].inbox);
        let mut has_answer = false;
        let drained = inbox.drain(|stream, message| {
            let message = Message::decode(message)?;
            has_answer |= !comes_unasked(&message);
            self.on_owner(index, stream, message)
        });
        let links = self.host.links();
        // A proxy needs a detour also if only its own bytes are lost. An answer may be behind a long message.
        if has_answer || (has_new_bytes && inbox.is_midway()) {
            links.on_heard(index, now);
        }
        links.may_have_offers |= inbox.offers().len() > 0;
        let link = &mut links.outgoing[index];
        link.outbox.follow_takes(&mut inbox);
        link.inbox = inbox;
        if let Some(why) = link.refusal.take() {
            self.fail_link(index, why);
        } else if drained.is_err() {
            self.fail_link(index, LinkFailure::other("the other node has sent an invalid message"));
        } else if let Some(limit) = links.buffer_limit {
            self.charge_unfinished(index, limit);
        }
    }

    fn on_owner(&mut self, link: usize, stream: u64, message: Message<'_>) -> Result<(), Malformed> {
        if let Message::FeedReply(reply) = message {
            self.on_feed_reply(link, reply);
        } else if let Message::Stamp { clock_id, micros } = message {
            let now = self.host.clock();
            let links = self.host.links();
            links.outgoing[link].clock_id = Some(clock_id);
            links.owner_clocks.on_stamp(clock_id, Mono(micros), now);
        } else if stream == PING_STREAM || stream == QUERY_STREAM {
            self.on_link_message(link, message);
        } else if let Some(&id) = self.host.links().outgoing[link].clients.get(&stream) {
            return self.host.serve_client(id, |client| client.on_message(stream, message)).unwrap_or(Ok(()));
        } else {
            self.host.links().on_finisher_message(stream, &message);
        }
        Ok(())
    }

    /// Handles a message of an owner that is for no client session.
    fn on_link_message(&mut self, link: usize, message: Message<'_>) {
        let now = self.host.now();
        let links = self.host.links();
        let greets = match message {
            Message::Grant(_) => true,
            Message::CarryMessages | Message::Welcome { .. } | Message::Directives(_) => false,
            // Only a node meets owners that grant nothing.
            _ => !links.is_proxy(),
        };
        if greets && !links.outgoing[link].is_greeted && links.outgoing[link].refusal.is_none() {
            links.on_greeted(link);
        }
        let Links { topology, outgoing, forwarder, has_link_changed, .. } = links;
        if let Message::End(end) = &message {
            outgoing[link].serves = end.stop.is_none();
        }
        match message {
            Message::Room { limit } => outgoing[link].outbox.set_peer_limit(limit),
            Message::CarryMessages => outgoing[link].carries_messages = true,
            Message::Welcome { welcome, version } => {
                outgoing[link].welcome = Some(welcome);
                outgoing[link].version = version;
            }
            Message::Directives(directives) => {
                outgoing[link].directives = directives;
                *has_link_changed = true;
            }
            Message::LogEnd(position) => outgoing[link].log_end = Some(position),
            Message::Layout(layout) => self.on_layout(link, layout),
            Message::End(End { stop: None, .. }) => topology.on_leads(&outgoing[link].target),
            Message::End(End { stop: Some(Stop::Follows(primary)), .. }) => {
                topology.on_follows(&outgoing[link].target, primary)
            }
            Message::Grant(grant) => forwarder.handle(now, Input::Granted { link, grant }),
            Message::Answer { id, finding } => forwarder.handle(now, Input::Answered { link, id, finding }),
            _ => {}
        }
        self.host.on_owner_heard(link);
    }

    /// Closes a link that has failed, or that could not be opened.
    pub fn fail_link(&mut self, index: usize, why: LinkFailure) {
        let now = self.host.now();
        for (remote, id) in self.host.links().close(index, why, now.mono) {
            self.host.serve_client(id, |client| client.on_lost(remote));
        }
        self.host.links().forwarder.handle(now, Input::LinkDown { link: index });
    }

    /// Lets the clients go on, and sends their batches. It follows [`Gateway::sweep_if_due`] in each turn.
    pub fn run_clients(&mut self) {
        if self.host.links().drain.is_some() {
            self.drain_clients();
        }
        self.run_forwarder();
        let now = self.host.now().mono;
        let links = self.host.links();
        while let Some(&Timer { at, client }) = links.timers.first()
            && at <= now
        {
            links.timers.pop_first();
            links.resumed_clients.push(client);
        }
        if !links.changing_subscribers.is_empty() && !links.resumed_clients.is_empty() {
            self.read_changes_ahead();
        }
        for id in std::mem::take(&mut self.host.links().resumed_clients) {
            self.host.resume(id);
        }
        if !self.host.links().changing_subscribers.is_empty() {
            self.send_changes();
        }
        let links = self.host.links();
        let mut ready = std::mem::take(&mut links.ready_clients);
        if !links.returning_waiters.is_empty() {
            ready.splice(..0, std::mem::take(&mut links.returning_waiters).into_values());
        }
        for id in ready {
            self.host.with_client(id, |client| match client.session.task {
                Task::Ready(link) => client.send_batch(link),
                Task::ReadyToDivide => client.divide_or_resume(),
                _ => {}
            });
        }
        if self.host.links().has_ended_shares {
            let is_sweep = false;
            self.host.links().report_ended_shares(is_sweep);
        }
        if !self.host.links().pending_feeds.is_empty() {
            self.take_pending_feeds();
        }
        self.host.links().deliveries = 0;
        if self.host.links().feed_receiver.is_on() {
            self.run_feed_receiver();
        }
        if !self.host.links().delayed_clients.is_empty() {
            self.end_delays();
        }
    }

    /// Checks the links and all requests that wait: regularly, and after a change. Returns whether it has.
    pub fn sweep_if_due(&mut self) -> bool {
        let now = self.host.now().mono;
        let links = self.host.links();
        let is_regular = links.is_sweep_due(now);
        if !is_regular && !links.has_link_changed && !links.topology.have_keys_moved {
            return false;
        }
        self.follow_hosts();
        let links = self.host.links();
        let have_keys_moved = std::mem::take(&mut links.topology.have_keys_moved);
        let has_lost_primary = std::mem::take(&mut links.topology.has_lost_primary);
        let has_link_changed = std::mem::take(&mut links.has_link_changed);
        if has_link_changed || have_keys_moved {
            let timers = std::mem::take(&mut links.timers);
            links.resumed_clients.extend(timers.into_iter().map(|timer| timer.client));
        }
        if is_regular {
            links.swept_at = Some(now);
        }
        links.needs_early_sweep = false;
        links.gauges.waiting_clients = 0;
        links.follow_welcome();
        let is_sweep = true;
        links.report_ended_shares(is_sweep);
        for link in &mut links.outgoing {
            link.liveness.has_blocked = false;
            link.has_led |= links.topology.primaries.contains(&link.target);
        }
        if links.subscribers.is_empty() {
            links.feed_receiver.switch_off();
        }
        let was_standby = std::mem::replace(&mut links.was_standby, links.welcome.is_standby);
        if links.welcome.is_standby && !was_standby {
            // The publishers move to the other site, and a standby gets no messages.
            self.for_subscribers(|client| client.close_subscriber());
        }
        let mut busy_links = BTreeSet::new();
        for id in self.host.clients() {
            self.host.serve_client(id, |client| {
                client.session.has_lost_writer |= has_lost_primary && client.session.has_written_anywhere;
                client.sweep(have_keys_moved);
                if is_regular {
                    client.keep_listed();
                }
                client.note_used_links();
                client.note_awaited_links(&mut busy_links);
            });
        }
        self.perform_feed_outputs();
        self.check_links(&busy_links);
        true
    }

    /// Opens the links to the primaries, pings, and closes links that are silent. A request waits for each of `busy_links`.
    fn check_links(&mut self, busy_links: &BTreeSet<usize>) {
        let now = self.host.now().mono;
        let links = self.host.links();
        let Settings { is_on, wait_limit, busy_threshold, .. } = links.settings;
        let is_proxy = links.is_proxy();
        links.lateness.on_sweep(now, wait_limit);
        let primaries = if is_on { links.topology.primaries.clone() } else { Vec::new() };
        for target in &primaries {
            links.keep_open(target, now);
        }
        if is_proxy {
            links.rest_unused_links(now);
        }
        let limits =
            SilenceLimits { short: short_wait(wait_limit), long: wait_limit.max(busy_threshold + BUSY_MARGIN) };
        let mut failed = Vec::new();
        for (index, link) in links.outgoing.iter_mut().enumerate().skip(OWN + 1) {
            if link.is_login_overdue(now) {
                failed.push((index, "the other node doesn't accept it"));
            } else if link.is_open() && link.health != Health::Dead {
                // Behind the new remote sessions of the subscribers, so that PUBLISH never misses them in its count.
                if link.answers()
                    && link.welcome.is_some()
                    && let Some(key) = link.target.address().and_then(|node| links.failed_keys.remove(node))
                {
                    link.send(FEED_STREAM, &Message::Forget { key });
                }
                let owner = OwnerState {
                    is_awaited: busy_links.contains(&index),
                    is_replaced: !primaries.contains(&link.target),
                    has_failed: links.topology.has_failed(&link.target),
                };
                // Only its pings tell a proxy that it needs a detour, which host can carry one, and whether it is ready.
                link.liveness.awaits_service = is_proxy && !owner.is_replaced && !link.serves;
                link.ping_if_due(now, owner.is_awaited || is_proxy);
                link.health = link.liveness.check(now, limits, owner);
                if link.health == Health::Dead {
                    failed.push((index, "the other node is silent"));
                }
            }
        }
        for (index, why) in failed {
            self.fail_link(index, LinkFailure::other(why));
        }
        let links = self.host.links();
        links.gauges.open_links = links.outgoing.iter().skip(OWN + 1).filter(|link| link.is_open()).count();
    }
}

impl<S: SessionDriver> Client<'_, S> {
    fn note_awaited_links(&mut self, busy_links: &mut BTreeSet<usize>) {
        match &self.session.task {
            Task::Waiting => self.links.gauges.waiting_clients += 1,
            Task::Batch(_) if self.session.flow.running_batch().is_none() => self.links.gauges.waiting_clients += 1,
            Task::Batch(sent) if !self.session.flow.is_blocked() => {
                busy_links.insert(sent.remote.link);
            }
            Task::Batch(sent) if sent.remote.link != OWN => {
                self.links.outgoing[sent.remote.link].liveness.has_blocked = true
            }
            Task::Gather(gather) if gather.only_reads() => {
                busy_links.extend(gather.parts.iter().filter_map(|part| self.links.find(&part.target)))
            }
            Task::Scatter(scatter) => busy_links.extend(scatter.shares.iter().map(|share| share.identity.link)),
            Task::Reading(reading) => busy_links.extend(reading.division.portions.iter().map(|it| it.link)),
            Task::Sharing(sharing) => busy_links.extend(sharing.shares.iter().map(|share| share.link)),
            _ => {}
        }
    }
}
