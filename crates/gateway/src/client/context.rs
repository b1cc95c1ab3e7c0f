//! A client session together with the links of its thread: its remote sessions, its waits and its output.

use std::time::Duration;

use quorate_resp::Protocol;
use quorate_stdx::Mono;

use crate::client::driver::{ClientId, SessionDriver, State, TrackingMode};
use crate::client::flow::{Next, Timing};
use crate::client::links::{Links, OWN, Reach, Timer};
use crate::client::proxy::path::Target;
use crate::client::session::{Attempt, ClientSession, RemoteHandle, RequestOutcome, Task};
use crate::client::transaction::Queued;
use crate::counter::Counter;
use crate::planted::Planted;
use crate::wire::message::{Batch, Reads, Span};

/// Most invalidated keys that a client session remembers while its request is away.
const INVALIDATED_MAX: usize = 256;

/// A client at its gateway.
pub struct Client<'c, S> {
    pub(crate) id: ClientId,
    pub(crate) now: Mono,
    pub(crate) links: &'c mut Links,
    pub(crate) session: &'c mut ClientSession,
    pub driver: S,
}

impl<'c, S: SessionDriver> Client<'c, S> {
    #[inline]
    pub fn new(id: ClientId, now: Mono, links: &'c mut Links, session: &'c mut ClientSession, driver: S) -> Self {
        let request_number = driver.state().command_count;
        if session.attempt.request_number != request_number {
            session.attempt = Attempt { request_number, ..Attempt::default() };
            session.flow.on_answered();
        }
        Client { id, now, links, session, driver }
    }

    #[inline(always)]
    pub(crate) fn state(&self) -> State {
        self.driver.state()
    }

    /// The commands since MULTI.
    pub(crate) fn queue(&self) -> &[Queued<S::Command>] {
        self.driver.transaction().map_or(&[], |transaction| &transaction.queue)
    }

    pub(crate) fn reach(&mut self, target: &Target) -> Reach {
        self.links.reach(target, self.now)
    }

    /// Blocks the client until [`Client::resume`].
    pub(crate) fn begin_task(&mut self, task: Task) {
        self.driver.block();
        self.session.task = task;
        self.links.needs_early_sweep = true;
    }

    /// Lets the client go on with its input before the turn ends.
    pub(crate) fn resume(&mut self) {
        self.session.task = Task::None;
        self.links.resumed_clients.push(self.id);
    }

    /// Lets the current request be decided again before the turn ends.
    pub(crate) fn route_again(&mut self) {
        self.begin_task(Task::None);
        self.resume();
    }

    pub(crate) fn wait_limit(&self) -> Duration {
        self.links.settings.wait_limit
    }

    pub(crate) fn timing(&self) -> Timing {
        Timing { now: self.now, read_at: self.state().read_at, wait_limit: self.wait_limit() }
    }

    /// Performs a decision of the client's flow.
    pub(crate) fn perform(&mut self, next: Next) {
        match next {
            Next::Route => self.resume(),
            Next::BackOff => self.reroute_later(),
            Next::Close => {
                self.driver.count(Counter::UnknownOutcomes, 1);
                self.driver.close_after_replies();
                self.resume();
            }
        }
    }

    /// How long a request waits for a node that it can do without.
    pub(crate) fn short_wait(&self) -> Duration {
        crate::client::liveness::short_wait(self.wait_limit())
    }

    /// Routes the next request again after a delay, or refuses it if it has waited long enough. Nothing of it was done.
    pub(crate) fn reroute_later(&mut self) {
        let timing = self.timing();
        let attempt = &mut self.session.attempt;
        if !attempt.has_waited && !self.links.is_any_waking() {
            attempt.has_waited = true;
            self.driver.count(Counter::DelayedRequests, 1);
        }
        let Some(at) = self.session.flow.back_off(timing) else {
            self.give_up();
            return;
        };
        attempt.ask_address = None;
        self.links.timers.insert(Timer { at, client: self.id });
        self.begin_task(Task::Waiting);
    }

    /// Answers the next request with LOADING. Nothing of it was done.
    pub(crate) fn give_up(&mut self) {
        let error = self.count_timeout();
        self.session.attempt.outcome = Some(RequestOutcome::Refused(error));
        self.route_again();
    }

    /// Counts a request that has waited in vain, and returns its error.
    pub(crate) fn count_timeout(&mut self) -> Vec<u8> {
        let primary_links = || self.links.topology.primaries.iter().filter_map(|target| self.links.find(target));
        let is_refused = primary_links().any(|link| self.links.outgoing[link].is_refused());
        let why = if is_refused {
            "a node refuses the link of this one. See the log"
        } else if self.links.lateness.has_stalled() {
            "this node has stood still, and the request may be outdated. Try again"
        } else {
            "its keys have no working primary, or are being moved. Try again"
        };

        if !self.state().wants_replies {
            // Nothing else would tell the client.
            self.driver.close_after_replies();
        }
        self.session.flow.on_refused(self.now);
        self.driver.count(Counter::TimedOutRequests, 1);
        format!("LOADING The request was not done, because {why}").into_bytes()
    }

    /// Appends replies, unless CLIENT REPLY forbids it. They have passed the exit of their owner, so they don't wait again.
    pub(crate) fn write_replies(&mut self, replies: &[u8]) {
        if self.state().wants_replies {
            self.driver.output().extend_from_slice(replies);
        }
    }

    /// Records that `count` requests are answered.
    pub fn count_answered(&mut self, count: u64) {
        self.session.flow.on_answered();
        self.advance_session(count);
    }

    /// The same for the requests of a batch, which the flow has counted itself.
    pub(crate) fn advance_session(&mut self, count: u64) {
        self.driver.count_requests(count);
        self.session.attempt = Attempt { request_number: self.state().command_count, ..Attempt::default() };
        if self.driver.transaction().is_none() {
            let has_sent = false;
            self.driver.note_caching(has_sent);
        }
    }

    /// The client's remote session at the other end of an open link, with the present profile.
    pub(crate) fn ensure_remote_at(&mut self, link: usize) -> RemoteHandle {
        self.update_profile();
        let known = self.session.remotes.iter().position(|remote| remote.link == link);
        let at = match known {
            Some(at) => at,
            None => self.add_remote(link),
        };
        let remote = &mut self.session.remotes[at];
        let profile = &self.session.profile;
        let version = self.session.profile_version;
        let outgoing = &mut self.links.outgoing[link];
        if remote.profile_version != version {
            remote.profile_version = version;
            outgoing.outbox.send(remote.number, |out| out.extend_from_slice(profile));
        }
        let remote = *remote;
        // The client session itself is the listener on this node.
        if known.is_none() && link != OWN {
            self.subscribe_remote(remote);
        }
        if known.is_none() {
            self.end_tracking_gap(remote);
        }
        remote
    }

    /// Returns the index of the new remote session in the client session's list.
    fn add_remote(&mut self, link: usize) -> usize {
        assert!(self.links.outgoing[link].is_open(), "only an open link has remote sessions");
        let number = self.links.next_number();
        self.links.outgoing[link].clients.insert(number, self.id);
        self.session.remotes.push(RemoteHandle {
            link,
            number,
            profile_version: 0,
            has_written: false,
            watch_number: 0,
        });
        self.session.remotes.len() - 1
    }

    fn update_profile(&mut self) {
        if self.session.is_profile_current {
            return;
        }
        self.session.is_profile_current = true;
        let profile = self.driver.profile(self.session.proxied.clone());
        if profile != self.session.profile {
            self.session.profile = profile;
            self.session.profile_version += 1;
        }
    }

    /// An empty batch with the state of the connection.
    pub(crate) fn empty_batch(&self) -> Batch<'static> {
        let state = self.state();
        Batch {
            db: state.db,
            is_resp3: state.protocol == Protocol::Resp3,
            no_touch: state.no_touch,
            waits: state.waits_for_replicas,
            caches: state.tracking.is_some_and(|tracking| tracking.caches),
            watch: if state.watches { self.session.watch_number } else { 0 },
            ..Batch::default()
        }
    }

    /// Closes a remote session, and gives up everything that only it knew. Its owner may still run the batch that it has.
    pub(crate) fn dismiss_remote(&mut self, number: u64) {
        let Some(at) = self.session.remotes.iter().position(|remote| remote.number == number) else { return };
        let remote = self.session.remotes.swap_remove(at);
        self.links.outgoing[remote.link].close_remote(number);
        self.session.end_arrival(number);
        self.on_listener_lost(remote.link);
        self.session.has_lost_writer |= remote.has_written;
        self.session.is_watch_lost |= remote.watch_number == self.session.watch_number;
        self.links.needs_early_sweep = true;
        if !self.links.bugs.has(Planted::KeepsUntrackedCache) {
            self.invalidate_all();
        }
    }

    /// A request has run on several shards, and has its reply.
    pub fn after_span(&mut self, span: Span) {
        self.session.has_written_anywhere |= span.has_written;
        // The owners send invalidations on other links than their answers, so they can overtake the reply.
        let invalidated = self.session.invalidated_keys.take();
        match (span.reads, invalidated) {
            (Reads::None, _) => {}
            (Reads::Tracked, Some(keys)) if keys.is_empty() => {}
            (Reads::Tracked, Some(keys)) => {
                let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
                self.invalidate(&keys);
            }
            _ => self.invalidate_all(),
        }
    }

    /// Tells a client that tracks keys that its copies of these are stale.
    pub(crate) fn invalidate(&mut self, keys: &[&[u8]]) {
        if let Some(known) = &mut self.session.invalidated_keys {
            if known.len() + keys.len() > INVALIDATED_MAX {
                self.session.invalidated_keys = None;
            } else {
                known.extend(keys.iter().copied().map(Box::from));
            }
        }
        self.driver.invalidate(Some(keys));
    }

    /// Tells a client that tracks keys that all of its copies may be stale.
    pub(crate) fn invalidate_all(&mut self) {
        self.session.invalidated_keys = None;
        self.session.has_had_tracking_gap =
            self.state().tracking.is_some_and(|tracking| tracking.mode == TrackingMode::Broadcast);
        self.driver.invalidate(None);
    }
}
