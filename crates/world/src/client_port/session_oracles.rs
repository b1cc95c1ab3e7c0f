//! Compares subscriptions and watches with those of one server that has the surviving log.

use quorate_sim::MS;

use super::clients::{Call, Command, Fate, Subscription};
use super::oracles::Replay;

/// Without a fault, a subscriber has a message this long after the reply to its publisher.
pub(super) const DELIVERY_TIME: u64 = 10 * MS;
/// No message between two hosts takes longer without a fault.
const LONGEST_WAY: u64 = 4 * MS;

impl Replay<'_> {
    /// A topic that has `moved` has had two logs, and there is no order between logs.
    pub(super) fn check_sessions(&self, moved: Option<usize>, is_storm: bool) -> Result<(), String> {
        for subscription in &self.clients.subscriptions {
            self.check_subscription(subscription, moved).map_err(|why| format!("{why}: {subscription:?}"))?;
        }
        for watch in self.clients.calls.iter().filter(|call| call.request.command == Command::Watch) {
            let next =
                self.clients.calls[watch.request.id + 1..].iter().find(|call| call.connection == watch.connection);
            if let Some(exec) = next.filter(|call| call.request.command == Command::Exec) {
                self.check_watch(watch, exec, is_storm).map_err(|why| format!("{why}: {watch:?}, {exec:?}"))?;
            }
        }
        Ok(())
    }

    /// Before the first fault, a subscription begins when its request is sent, and lasts for as long as PUBLISH counts it.
    /// `stalled_hosts` still had a stalled link then, which delays the confirmations of their subscribers.
    pub(super) fn check_edges(&self, calm_until: u64, stalled_hosts: &[usize]) -> Result<(), String> {
        let calls = &self.clients.calls;
        for write in calls.iter().filter(|call| call.request.command.publishes() && self.logged(call).is_some()) {
            let topic = write.request.topic;
            for connection in 0..self.clients.connections.len() {
                let is_change = |call: &&Call| {
                    let is_about_topic = call.connection == connection && call.request.topic == topic;
                    is_about_topic && matches!(call.request.command, Command::Subscribe | Command::Unsubscribe)
                };
                let changes =
                    Vec::from_iter(calls.iter().filter(is_change).take_while(|call| call.sent_at <= write.ended_at));
                // The subscriber must have had the time to get the message.
                let is_calm = write.ended_at.saturating_add(DELIVERY_TIME) < calm_until;
                let subscriber = &self.clients.connections[connection];
                let is_closed_in_stall = subscriber.is_closed && stalled_hosts.contains(&subscriber.host);
                if changes.is_empty() || !is_calm || is_closed_in_stall || self.has_heard(connection, write) {
                    continue;
                }
                if self.clients.counted[&write.request.id].contains(&connection) {
                    return Err(format!(
                        "a message has counted connection {connection}, and doesn't reach it: {write:?}"
                    ));
                }
                if let Some(last) = changes.last().filter(|last| last.request.command == Command::Subscribe)
                    && last.sent_at < write.sent_at
                {
                    return Err(format!("a message overtakes a subscription: {write:?} after {last:?}"));
                }
            }
        }
        Ok(())
    }

    /// Through each fault, a subscriber that PUBLISH has counted gets the message, or is closed. A primary can't know of an UNSUBSCRIBE
    /// that a broken link delays.
    pub(super) fn check_counts(&self) -> Result<(), String> {
        let is_message = |call: &&Call| {
            call.request.command.publishes() && matches!(call.fate, Fate::Answered(_)) && self.logged(call).is_some()
        };
        for write in self.clients.calls.iter().filter(is_message) {
            for &connection in &self.clients.counted[&write.request.id] {
                let is_earlier_change = |call: &&Call| {
                    let is_change = matches!(call.request.command, Command::Subscribe | Command::Unsubscribe);
                    let is_meant = call.connection == connection && call.request.topic == write.request.topic;
                    is_change && is_meant && self.has_run_after(write, call.sent_at)
                };
                let last = self.clients.calls.iter().rfind(is_earlier_change);
                let is_subscribed = last.is_some_and(|call| call.request.command == Command::Subscribe);
                if is_subscribed
                    && !self.clients.connections[connection].is_closed
                    && !self.has_heard(connection, write)
                {
                    return Err(format!(
                        "a message has counted connection {connection}, and doesn't reach it: {write:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A subscriber gets no message that was acknowledged before its request, as far as its gateway can know that.
    pub(super) fn check_starts(&self, calm_until: u64) -> Result<(), String> {
        let host_of = |call: &Call| self.clients.connections[call.connection].host;
        for subscription in &self.clients.subscriptions {
            let first = &self.clients.calls[subscription.first_call];
            let has_news_until = first.sent_at.min(calm_until).saturating_sub(LONGEST_WAY);
            for write in subscription.heard.iter().map(|id| &self.clients.calls[*id]) {
                // The clock of the next primary is known only up to a message's way.
                let is_clear =
                    first.ended_at < calm_until || write.ended_at.saturating_add(LONGEST_WAY) < first.sent_at;
                let is_known =
                    (host_of(write) == host_of(first) && is_clear) || !self.has_run_after(write, has_news_until);
                if write.ended_at < first.sent_at && is_known {
                    return Err(format!("a message is older than its subscription: {write:?} before {first:?}"));
                }
            }
        }
        Ok(())
    }

    fn has_heard(&self, connection: usize, write: &Call) -> bool {
        let is_of_connection =
            |subscription: &&Subscription| self.clients.calls[subscription.first_call].connection == connection;
        self.clients
            .subscriptions
            .iter()
            .filter(is_of_connection)
            .any(|subscription| subscription.heard.contains(&write.request.id))
    }

    /// The requests that have written to a topic, in their order.
    fn writes(&self, topic: usize) -> Vec<&Call> {
        let calls = self.clients.calls.iter();
        let mut writes =
            Vec::from_iter(calls.filter(|call| call.request.topic == topic && self.logged(call).is_some()));
        writes.sort_by_key(|call| self.serial(call));
        writes
    }

    fn serial(&self, call: &Call) -> Option<usize> {
        self.logged(call).map(|logged| logged.run.serial)
    }

    fn has_run_after(&self, call: &Call, time: u64) -> bool {
        self.logged(call).is_some_and(|logged| logged.run.at > time)
    }

    /// Each subscription that still lasts must get all its messages in the end.
    pub(super) fn check_last_messages(&self) -> Result<(), String> {
        for subscription in self.clients.subscriptions.iter().filter(|subscription| subscription.last_call.is_none()) {
            let first = &self.clients.calls[subscription.first_call];
            if !self.clients.connections[first.connection].is_closed {
                self.require_heard(subscription, |write| self.has_run_after(write, first.ended_at))?;
            }
        }
        Ok(())
    }

    fn require_heard(&self, subscription: &Subscription, is_due: impl Fn(&Call) -> bool) -> Result<(), String> {
        let first = &self.clients.calls[subscription.first_call];
        for write in self.writes(first.request.topic) {
            if write.request.command.publishes() && is_due(write) && !subscription.heard.contains(&write.request.id) {
                return Err(format!("a subscriber misses a message: {write:?} after {first:?}"));
            }
        }
        Ok(())
    }

    fn check_subscription(&self, subscription: &Subscription, moved: Option<usize>) -> Result<(), String> {
        let first = &self.clients.calls[subscription.first_call];
        let mut serials = Vec::new();
        for write in subscription.heard.iter().map(|id| &self.clients.calls[*id]) {
            let serial = self.serial(write).ok_or("a message has no write of its own")?;
            if serials.contains(&serial) {
                return Err("a message has no write of its own, and comes twice".to_owned());
            }
            serials.push(serial);
        }
        let is_later = |write: &Call| self.has_run_after(write, first.ended_at);
        if let Some(last) = subscription.last_call.map(|id| &self.clients.calls[id]) {
            self.require_heard(subscription, |write| is_later(write) && write.ended_at < last.sent_at)?;
        }
        if moved == Some(first.request.topic) {
            return Ok(());
        }
        if !serials.is_sorted() {
            return Err("messages change their order".to_owned());
        }
        let follows_first = |write: &Call| is_later(write) || self.serial(write) > serials.first().copied();
        self.require_heard(subscription, |write| follows_first(write) && self.serial(write) < serials.last().copied())
    }

    fn check_watch(&self, watch: &Call, exec: &Call, is_storm: bool) -> Result<(), String> {
        let topic = watch.request.topic;
        let is_between =
            |write: &&Call| self.has_run_after(write, watch.ended_at) && self.serial(write) < self.serial(exec);
        if self.writes(topic).iter().any(is_between) {
            return Err("EXEC runs although its key has changed".to_owned());
        }
        let may_have_changed = self.clients.runs[topic]
            .iter()
            .any(|run| run.request.id != exec.request.id && (watch.sent_at..=exec.ended_at).contains(&run.at));
        // In a storm, the backlog may be too short to tell.
        if exec.fate == Fate::Aborted && !may_have_changed && !is_storm {
            return Err("EXEC fails although its key has not changed".to_owned());
        }
        Ok(())
    }
}
