//! Changes the subscriptions of a client, so that it gets exactly the messages that one server would send.
//!
//! Libraries publish without waiting for the confirmation of a SUBSCRIBE. So a change travels in the turn in which it was read, before
//! the batches of that turn, and with all changes behind it in the input. Only the request itself, and so its confirmation, waits.
//!
//! ```text
//!   to each node:   start barrier ─► new and old names ─► barrier
//! ```
//!
//! New names get their messages from the start barrier on. Old names no longer count, but get their messages until the barrier, which
//! confirms the change. So PUBLISH counts a subscriber only between the barriers that enclose its messages. The hosts check the rights of a
//! proxy's client when they get a change. If one refuses it or is of an earlier release, the request takes the way of `proxy/checks.rs`
//! first.

use std::collections::BTreeMap;

use quorate_resp::{Request, Requests};
use quorate_stdx::Mono;

use crate::client::context::Client;
use crate::client::driver::{Command, Role, SessionDriver, State, Wait};
use crate::client::gather::is_error;
use crate::client::host::{Gateway, Host};
use crate::client::links::{OWN, Timer};
use crate::client::merge::Merge;
use crate::client::policy::Policy;
use crate::client::proxy::path::Target;
use crate::client::session::{
    Change, Changes, Gather, GatherKind, HeldMessage, Listen, Part, PartState, RemoteHandle, Right, Stage,
    Subscription, Task,
};
use crate::planted::Planted;
use crate::primary::driver::Listening;
use crate::timers::CHECK_INTERVAL;
use crate::wire::message::{LinkVersion, Message, Topic};

/// A client's further requests are read when fewer of its changes wait. Each needs some hundred bytes.
const CHANGES_MAX: usize = 10_000;

/// See `StartBarrier::channels`.
fn channels_of(subscriptions: &[Subscription]) -> Option<Vec<Vec<u8>>> {
    if subscriptions.iter().any(|subscription| subscription.topic == Topic::Pattern) {
        return None;
    }
    let mut channels = Vec::from_iter(subscriptions.iter().map(|subscription| subscription.name.to_vec()));
    channels.sort_unstable();
    Some(channels)
}

impl<H: Host> Gateway<'_, H> {
    /// Runs before waiting clients go on, so that a change which was read meanwhile joins their last one.
    pub(crate) fn read_changes_ahead(&mut self) {
        for id in self.host.links().changing_subscribers.clone() {
            self.host.with_client(id, |client| client.read_changes());
        }
    }

    /// Sends the changes of subscriptions that clients have asked for. It runs before the batches of the turn.
    pub(crate) fn send_changes(&mut self) {
        let mut with_news = Vec::new();
        self.host.links().has_unsent_changes = false;
        for id in self.host.links().changing_subscribers.clone() {
            if self.host.with_client(id, |client| client.read_changes()) == Some(true) {
                with_news.push(id);
            }
        }
        if with_news.is_empty() {
            return;
        }
        self.host.links().feed_receiver.switch_on();
        for &id in &with_news {
            self.host.with_client(id, |client| client.add_start_barriers());
        }
        self.run_feed_receiver();
        for &id in &with_news {
            self.host.serve_client(id, |client| client.send_unsent_changes());
        }
        self.host.links().send_barrier();
        for id in with_news {
            self.host.resume(id);
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Whether the hosts check the right to a request when they get its change.
    pub(crate) fn is_checked_as_change(&self, policy: Policy) -> bool {
        matches!(policy, Policy::Listen { topic, is_on } if topic != Topic::Commands && (is_on || self.state().is_subscriber))
    }

    /// Takes the next step for a request or a transaction that may change subscriptions. Returns whether it can run now.
    pub(crate) fn prepare_change(&mut self, command: S::Command, words: &[&[u8]]) -> bool {
        if self.session.changes.is_none() && !self.begin_changes(command, words) {
            return true;
        }
        let is_checked = self.session.attempt.is_checked;
        let Some(change) = self.session.changes.as_mut().and_then(|changes| changes.queue.front_mut()) else {
            return true;
        };
        if change.right == Right::Doubted && change.stage != Stage::Unsent {
            if !is_checked {
                self.check(words);
                return false;
            }
            change.right = Right::Checked;
            if change.is_lacking {
                change.stage = Stage::Unsent;
            }
        }
        let is_late = self.now.since(change.began_at) >= self.links.settings.wait_limit;
        match change.stage {
            Stage::Unsent => self.links.has_unsent_changes = true,
            Stage::Sent | Stage::Asked => {
                self.ask_nodes();
                return false;
            }
            Stage::Confirmed if self.links.feed_receiver.has_passed(change.ready_barrier) => {
                self.release_last_messages();
                self.note_subscriptions_at_stake();
                return true;
            }
            Stage::Confirmed if is_late && self.links.feed_receiver.is_failing() => {
                self.close_subscriber();
                return false;
            }
            Stage::Confirmed => _ = self.links.timers.insert(Timer { at: self.now + CHECK_INTERVAL, client: self.id }),
        }
        self.begin_task(Task::Waiting);
        false
    }

    /// Returns whether the request needs other nodes, or the feeds.
    fn begin_changes(&mut self, command: S::Command, words: &[&[u8]]) -> bool {
        let listens = self.listens_of(command, words);
        let adds = listens.iter().any(|listen| listen.is_on);
        if !adds && !self.state().is_subscriber && !self.follows_messages(command) {
            return false;
        }
        if self.links.subscribers.insert(self.id) {
            self.session.subscribed_at = self.now;
            self.session.unreached_primaries.clear();
        }
        let topology = &self.links.topology;
        let is_alone =
            topology.primaries == [Target::Own] && topology.replicas.is_empty() && !self.links.welcome.has_feed;
        if adds && is_alone {
            return false;
        }
        self.links.changing_subscribers.insert(self.id);
        let is_checked = !self.links.is_proxy() || !self.is_checked_as_change(self.driver.policy(command, words));
        let reached_at = self.driver.clock().mono;
        let right = if is_checked { Right::Checked } else { Right::Assumed };
        let change = Change::new(self.links.next_number(), reached_at, listens, right);
        let changes = self.session.changes.insert(Box::default());
        changes.reached_at = reached_at;
        changes.queue.push_back(change);
        true
    }

    /// Notes a request that later subscriptions must not overtake.
    #[inline]
    pub(crate) fn limit_starts(&mut self, command: S::Command, words: &[&[u8]]) {
        if let (Role::Publish, [_, channel, ..]) = (command.role(), words) {
            self.session.start_times.use_name(channel);
        } else if command.is_blocking() || command.role() == Role::Wait {
            self.session.start_times.note_blocking();
        }
    }

    /// The start of a change that `rest_len` bytes of the input follow. The requests before all changes were done at `reached_at`.
    fn start_of(&self, listens: &[Listen], rest_len: usize, reached_at: Mono) -> Mono {
        let State { input_end, read_at, .. } = self.state();
        let times = &self.session.start_times;
        let mut start = times.read_time(input_end.saturating_sub(rest_len as u64)).unwrap_or(read_at);
        // The time of a turn is older than its input.
        if start == self.now {
            start = start.max(reached_at);
        }
        // A backlog need not have older messages.
        if reached_at.since(start) > self.links.settings.wait_limit {
            start = reached_at;
        }
        if self.links.bugs.has(Planted::SubscriptionStartsAtItsTurn) {
            start = start.max(reached_at);
        }
        for Listen { topic, names, .. } in listens.iter().filter(|listen| listen.is_on) {
            for name in names {
                let has_messages = self.driver.is_subscribed(*topic, name);
                start = start.max(if has_messages { reached_at } else { times.earliest_for(name) });
            }
        }
        start
    }

    fn listen_of(&self, command: S::Command, words: &[&[u8]]) -> Option<Listen> {
        let Policy::Listen { topic, is_on } = self.driver.policy(command, words) else { return None };
        let mut names = Vec::from_iter(words[1..].iter().map(|name| Box::from(*name)));
        names.sort_unstable();
        names.dedup();
        Some(Listen { topic, is_on, names })
    }

    /// The changes that the nodes get before a request runs.
    fn listens_of(&self, command: S::Command, words: &[&[u8]]) -> Vec<Listen> {
        if command.role() == Role::Reset {
            return Vec::from(Topic::NAMED.map(|topic| Listen { topic, is_on: false, names: Vec::new() }));
        }
        let queued = self.queue().iter().filter_map(|queued| self.listen_of(queued.command, &queued.words()));
        queued.chain(self.listen_of(command, words)).collect()
    }

    /// Whether a request is the one of the oldest change. A busy script lets the driver answer requests without the gateway.
    pub(crate) fn is_next_change(&self, command: S::Command, words: &[&[u8]]) -> bool {
        let next = self.session.changes.as_ref().and_then(|changes| changes.queue.front());
        let may_be_other =
            |next: &Change| next.listens.is_empty() && next.input_len > 0 && command.role() != Role::Echo;
        next.is_some_and(|next| next.listens == self.listens_of(command, words) && !may_be_other(next))
    }

    /// Adds the changes that follow the known ones in the input. Returns whether some are unsent.
    fn read_changes(&mut self) -> bool {
        let Some(mut changes) = self.session.changes.take() else { return false };
        let mut may_read = self.state().wait == Wait::Gateway && self.driver.transaction().is_none();
        may_read &= !self.links.bugs.has(Planted::ReadsNoChangeAhead);
        let input = std::mem::take(self.driver.input_mut());
        let mut requests = Requests::new(input.get(changes.input_len..).unwrap_or_default());
        requests.limits = self.driver.limits();
        while may_read
            && !changes.is_closed
            && changes.queue.len() < CHANGES_MAX
            && let Some(Request { words, bytes }) = requests.read()
        {
            // Each removal of all names costs as much as the client has, and only its request drops them.
            let is_costly = |listens: &[Listen]| {
                let follows_removal = |removal: &Listen| {
                    let mut earlier = changes.queue.iter().flat_map(|change| &change.listens);
                    earlier.any(|listen| listen.topic == removal.topic && listen.removes_all())
                };
                changes.input_len > 0 && listens.iter().filter(|listen| listen.removes_all()).any(follows_removal)
            };
            let Some((listens, right)) = self.read_change(&words).filter(|(listens, _)| !is_costly(listens)) else {
                changes.is_closed = true;
                break;
            };
            let start = self.start_of(&listens, input.len() - changes.input_len - bytes.len(), changes.reached_at);
            let last = changes.queue.back_mut().expect("changes end with their last request");
            // The first request has its change already.
            if changes.input_len == 0 {
                last.began_at = start;
                last.input_len = bytes.len();
            } else {
                let change = Change::new(self.links.next_number(), last.began_at.max(start), listens, right);
                changes.queue.push_back(Change { input_len: bytes.len(), ..change });
            }
            changes.input_len += bytes.len();
        }
        *self.driver.input_mut() = input;
        let is_unsent = |change: Option<&Change>| change.is_some_and(|change| change.stage == Stage::Unsent);
        let has_unsent = is_unsent(changes.queue.front()) || is_unsent(changes.queue.back());
        self.session.changes = Some(changes);
        has_unsent
    }

    /// `None` unless later changes may travel before this request has run.
    fn read_change(&self, words: &[&[u8]]) -> Option<(Vec<Listen>, Right)> {
        let command = S::Command::resolve(words).filter(|command| self.driver.is_admitted(*command, words))?;
        let policy = self.driver.policy(command, words);
        let right = match policy {
            Policy::Listen { topic: Topic::Commands, .. } => return None,
            Policy::Listen { .. } if !self.is_too_large(command, policy, words) => Right::Assumed,
            // Libraries check their connections with PING.
            Policy::Here if command.role() == Role::Echo => Right::Doubted,
            _ => return None,
        };
        Some((self.listens_of(command, words), if self.links.is_proxy() { right } else { Right::Checked }))
    }

    /// Adds a start barrier for the unsent changes of each moment.
    fn add_start_barriers(&mut self) {
        let Some(mut changes) = self.session.changes.take() else { return };
        self.drop_messages_with_holes(&mut changes);
        let unsent = Vec::from_iter(changes.queue.iter().filter(|change| change.stage == Stage::Unsent));
        for of_moment in unsent.chunk_by(|first, second| first.began_at == second.began_at) {
            let additions = Vec::from_iter(of_moment.iter().flat_map(|change| change.additions()));
            if additions.is_empty() {
                continue;
            }
            let mut barrier =
                self.links.feed_receiver.add_start_barrier(of_moment[0].began_at, channels_of(&additions));
            if self.links.bugs.has(Planted::CountsBeforeStart) {
                barrier = u64::MAX;
            }
            for change in of_moment {
                for subscription in change.additions() {
                    let barriers = changes.starts.entry(subscription).or_default();
                    match barriers.front_mut() {
                        Some(first) if change.ready_barrier > 0 => *first = barrier,
                        _ => barriers.push_back(barrier),
                    }
                }
            }
        }
        self.session.changes = Some(changes);
    }

    fn send_unsent_changes(&mut self) {
        self.keep_listening();
        for link in OWN + 1..self.links.outgoing.len() {
            if self.links.feed_receiver.has_feed(link) {
                self.ensure_remote_at(link);
            }
        }
        let remotes = self.remotes_at_other_nodes();
        let Some(mut changes) = self.session.changes.take() else { return };
        for change in changes.queue.iter_mut().filter(|change| change.stage == Stage::Unsent) {
            for listen in &change.listens {
                if !listen.is_on && change.ready_barrier == 0 {
                    for removed in listen.removed() {
                        *changes.removals.entry(removed).or_default() += 1;
                    }
                }
                if listen.is_on && !changes.removals.is_empty() {
                    self.links.switching_subscribers.insert(self.id);
                }
                self.listen_here_uncounted(listen);
            }
            for &remote in &remotes {
                self.send_change(remote, change);
            }
            change.stage = Stage::Sent;
            change.ready_barrier = self.links.feed_receiver.last_barrier() + 1;
        }
        self.session.changes = Some(changes);
    }

    /// A change is sent again because some node has lacked its names. So its subscriptions start anew.
    fn drop_messages_with_holes(&self, changes: &mut Changes) {
        let is_sent_again = |change: &&Change| change.stage == Stage::Unsent && change.ready_barrier > 0;
        let Some(change) = changes.queue.front().filter(is_sent_again) else { return };
        changes.held.retain(|message| {
            let Subscription { topic, name } = &message.subscription;
            let adds =
                |listen: &Listen| listen.is_on && listen.topic == *topic && listen.names.binary_search(name).is_ok();
            self.driver.is_subscribed(*topic, name) || !change.listens.iter().any(adds)
        });
        changes.held_bytes = changes.held.iter().map(HeldMessage::heap_bytes).sum();
    }

    /// The client's remote sessions, with its present login. It listens at this node itself.
    fn remotes_at_other_nodes(&mut self) -> Vec<RemoteHandle> {
        let links = Vec::from_iter(self.session.remotes.iter().map(|remote| remote.link).filter(|link| *link != OWN));
        links.into_iter().map(|link| self.ensure_remote_at(link)).collect()
    }

    /// This node counts a name from the confirmation of its addition until the beginning of its removal.
    fn listen_here_uncounted(&mut self, listen: &Listen) {
        let all_names: Vec<Box<[u8]>>;
        let mut names = &listen.names;
        if !listen.is_on && names.is_empty() {
            all_names = self.driver.subscriptions(listen.topic).into_iter().map(Box::from).collect();
            names = &all_names;
        }
        for name in names {
            if self.driver.is_subscribed(listen.topic, name) != listen.is_on {
                self.driver.listen(listen.topic, name, Listening::Uncounted);
            }
        }
    }

    pub(crate) fn send_change(&mut self, remote: RemoteHandle, change: &mut Change) {
        let link = &mut self.links.outgoing[remote.link];
        for Listen { topic, is_on, names } in &change.listens {
            let names = names.iter().map(|name| &**name).collect();
            if *is_on && change.right == Right::Checked {
                link.send(remote.number, &Message::Listen { topic: *topic, is_on: true, names });
            } else if link.version >= LinkVersion::CHANGES {
                link.send(
                    remote.number,
                    &Message::Change { number: change.number, topic: *topic, is_on: *is_on, names },
                );
            } else if change.right != Right::Checked {
                change.right = Right::Doubted;
                change.is_lacking = true;
            }
        }
        link.outbox.mark(remote.number);
    }

    pub(crate) fn on_change_refused(&mut self, remote: u64, number: u64) {
        let queue = self.session.changes.as_mut().map(|changes| &mut changes.queue);
        let change = queue.and_then(|queue| {
            let place = queue.binary_search_by_key(&number, |change| change.number).ok()?;
            queue.get_mut(place)
        });
        match change {
            Some(change) if change.right != Right::Checked => {
                change.right = Right::Doubted;
                change.is_lacking = true;
            }
            // It was sent again.
            Some(change) if change.is_lacking => {}
            // The right is checked, so a new remote session must get all subscriptions.
            _ => self.on_lost(remote),
        }
    }

    /// Waits until the nodes have all changes that are sent.
    fn ask_nodes(&mut self) {
        for change in self.session.changes.iter_mut().flat_map(|changes| &mut changes.queue) {
            if change.stage == Stage::Sent {
                change.stage = Stage::Asked;
            }
        }
        let mut targets = self.links.topology.primaries.clone();
        // The barrier confirms a change. But invalidations come through the remote sessions, and a proxy needs a judge of the rights.
        if self.state().tracking.is_none() && !self.links.is_proxy() {
            targets.retain(|primary| !self.links.find(primary).is_some_and(|link| self.links.offers_feed(link)));
        }
        // Without a feed, a PUBLISH waits only briefly for this change, and the publisher's thread may have a link already.
        for primary in &targets {
            if let Some(link) = self.links.find(primary)
                && self.links.needs_remote_at(primary)
                && !self.links.topology.has_failed(primary)
            {
                self.links.open_now(link);
            }
        }
        targets.extend(self.links.topology.replicas.iter().cloned());
        let mut gather = self.new_gather(GatherKind::Listen, Merge::First, &[]);
        gather.add(targets.into_iter().filter(|target| *target != Target::Own));
        self.advance_gather(Box::new(gather));
    }

    pub(crate) fn finish_asking_nodes(&mut self, gather: &Gather) {
        let primaries = &self.links.topology.primaries;
        let is_judge =
            |part: &Part| part.state == PartState::Answered && !is_error(part) && primaries.contains(&part.target);
        let has_judge = gather.parts.iter().any(is_judge);
        for change in self.session.changes.iter_mut().flat_map(|changes| &mut changes.queue) {
            if change.stage != Stage::Asked {
                continue;
            }
            change.stage = Stage::Confirmed;
            if change.right == Right::Assumed && !has_judge {
                change.right = Right::Doubted;
            }
        }
        self.route_again();
    }

    /// Records the subscriptions that the next request may end without naming them.
    fn note_subscriptions_at_stake(&mut self) {
        let Some(change) = self.session.changes.as_mut().and_then(|changes| changes.queue.front_mut()) else { return };
        change.at_stake.clear();
        for topic in Topic::NAMED {
            let removes_all = change.listens.iter().any(|listen| listen.topic == topic && listen.removes_all());
            if removes_all || self.driver.transaction().is_some() {
                change.at_stake.extend(
                    self.driver.subscriptions(topic).into_iter().map(|name| Subscription { topic, name: name.into() }),
                );
            }
        }
    }

    /// The request of the oldest change has run or was refused.
    pub fn finish_change(&mut self) {
        self.session.is_profile_current = false;
        if let Some(changes) = &mut self.session.changes
            && let Some(change) = changes.queue.pop_front()
        {
            changes.input_len -= change.input_len;
            self.settle_names(change);
            self.release_messages();
        }
        if self.session.changes.as_ref().is_some_and(|changes| !changes.queue.is_empty()) {
            return;
        }
        self.session.changes = None;
        self.links.changing_subscribers.remove(&self.id);
        self.links.switching_subscribers.remove(&self.id);
        if !self.state().is_subscriber && !self.state().is_monitor {
            self.links.subscribers.remove(&self.id);
        }
        self.keep_listening();
    }

    /// Forgets the changes whose requests are no longer in the input.
    pub(crate) fn drop_changes(&mut self) {
        while self.session.changes.is_some() {
            self.refuse_change();
        }
    }

    /// The request of the oldest change doesn't run.
    pub(crate) fn refuse_change(&mut self) {
        self.note_subscriptions_at_stake();
        self.finish_change();
    }

    /// Lets all nodes follow the outcome of a change: they drop the names that the client lacks, and count those that it has kept.
    fn settle_names(&mut self, change: Change) {
        let Some(changes) = &mut self.session.changes else { return };
        let is_removal = change.listens.iter().any(|listen| !listen.is_on);
        if change.ready_barrier > 0 {
            for listen in change.listens.iter().filter(|listen| !listen.is_on) {
                changes.end_removal(listen);
            }
        }
        let mut touched = change.at_stake;
        for Listen { topic, is_on, names } in change.listens {
            for name in names {
                let subscription = Subscription { topic, name };
                if is_on && change.ready_barrier > 0 {
                    changes.end_addition(&subscription);
                }
                touched.push(subscription);
            }
        }
        // By the topic, and by whether the client has them.
        let mut news: BTreeMap<(Topic, bool), Vec<&[u8]>> = BTreeMap::new();
        for subscription @ Subscription { topic, name } in &touched {
            let is_subscribed = self.driver.is_subscribed(*topic, name);
            let is_changed_again = if is_subscribed {
                changes.awaits_removal(subscription)
            } else {
                changes.starts.contains_key(subscription)
            };
            if is_changed_again {
                self.driver.listen(*topic, name, Listening::Uncounted);
                continue;
            }
            self.driver.listen(*topic, name, if is_subscribed { Listening::On } else { Listening::Off });
            if !is_subscribed {
                self.session.start_times.use_name(name);
            }
            if !is_subscribed || is_removal {
                news.entry((*topic, is_subscribed)).or_default().push(name);
            }
        }
        for ((topic, is_on), names) in news {
            let message = Message::Listen { topic, is_on, names };
            for remote in self.session.remotes.iter().filter(|remote| remote.link != OWN) {
                let link = &mut self.links.outgoing[remote.link];
                link.send(remote.number, &message);
                link.outbox.mark(remote.number);
            }
        }
    }
}
