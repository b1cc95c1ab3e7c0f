//! The figures that INFO shows of a network thread and its clients.

use std::sync::Arc;

use crate::data::clients::client::{Client, Session};
use crate::data::memory::client_memory;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::stats::Gauges;

impl Worker {
    /// Counts the client if it is blocked, and the changes of its subscriptions and of WATCH. Called after each of
    /// its requests, except for those on the short path.
    #[inline]
    pub(super) fn count_if_blocked(&mut self, client: &Client) {
        let Thread { presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.counts_as_blocked() {
            local.stats.gauges.blocked.add(1);
        }
        if session.interest() != session.counted_interest {
            recount(&local.stats.gauges, &mut session);
        }
    }

    /// Updates the figures.
    pub(super) fn update_gauges(&mut self, clients: &[Arc<Client>]) {
        let Thread { data, presence, local, now, .. } = &mut self.thread;
        let elapsed = now.mono.since(self.gauged_at);
        self.gauged_at = now.mono;
        let mut blocked_count = 0;
        let mut longest_input = 0;
        let mut longest_output = 0;
        let mut subscriber_count = 0;
        let mut watcher_count = 0;
        let mut cautious_count = 0;
        for client in clients {
            let mut session = presence.session(client);
            blocked_count += i64::from(session.counts_as_blocked());
            longest_input = longest_input.max(session.input.len());
            longest_output = longest_output.max(session.unsent_len());
            let interest = session.interest();
            subscriber_count += i64::from(interest.listens);
            watcher_count += i64::from(interest.watches);
            let asks_to_wait = session.durability.waits_for_replicas == Some(true)
                || session.durability.earlier_replies_wait == Some(true);
            cautious_count += i64::from(asks_to_wait);
            session.counted_interest = interest;
            client_memory::weigh(data, client, &mut session);
        }
        let stats = &local.stats;
        stats.gauges.blocked.set(blocked_count);
        stats.gauges.subscribers.set(subscriber_count);
        stats.gauges.watchers.set(watcher_count);
        stats.gauges.cautious.set(cautious_count);
        stats.gauges.with_deadline.set(self.deadlines.len() as i64);
        stats.gauges.longest_input.set(longest_input as i64);
        stats.gauges.longest_output.set(longest_output as i64);
        stats.sample(&mut self.rates, elapsed);
        if local.worker == 0 {
            data.replicas.traffic.sample(elapsed);
        }
    }
}

/// Counts the client by its present interest instead of its former one.
#[cold]
fn recount(gauges: &Gauges, session: &mut Session) {
    let before = session.counted_interest;
    let after = session.interest();
    gauges.subscribers.add(i64::from(after.listens) - i64::from(before.listens));
    gauges.watchers.add(i64::from(after.watches) - i64::from(before.watches));
    session.counted_interest = after;
}
