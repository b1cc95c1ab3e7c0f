//! A front together with the links of its thread: its guests, its waits and its output.

use std::time::Duration;

use quorate_resp::Protocol;
use quorate_route::{Batch, Next, Reads, Span, Target, Timing};
use quorate_stdx::Mono;

use crate::front::{Attempt, Front, GuestHandle, Outcome, Task};
use crate::links::{Links, OWN, Reach, Timer};
use crate::session::{ClientId, Counter, Session, State, TrackingMode};
use crate::transaction::Queued;

/// Most invalidated keys that a front remembers while its request is away.
const INVALIDATED_MAX: usize = 256;

/// A client at its gateway.
pub struct Client<'c, S> {
    pub(crate) id: ClientId,
    pub(crate) now: Mono,
    pub(crate) links: &'c mut Links,
    pub front: &'c mut Front,
    pub session: S,
}

impl<'c, S: Session> Client<'c, S> {
    #[inline]
    pub fn new(id: ClientId, now: Mono, links: &'c mut Links, front: &'c mut Front, session: S) -> Self {
        let request_number = session.state().command_count;
        if front.attempt.request_number != request_number {
            front.attempt = Attempt { request_number, ..Attempt::default() };
            front.flow.on_answered();
        }
        Client { id, now, links, front, session }
    }

    #[inline(always)]
    pub(crate) fn state(&self) -> State {
        self.session.state()
    }

    /// The commands since MULTI.
    pub(crate) fn queue(&self) -> &[Queued<S::Command>] {
        self.session.transaction().map_or(&[], |transaction| &transaction.queue)
    }

    pub(crate) fn reach(&mut self, target: &Target) -> Reach {
        self.links.reach(target, self.now)
    }

    /// Blocks the client until [`Client::resume`].
    pub(crate) fn begin_task(&mut self, task: Task) {
        self.session.block();
        self.front.task = task;
        self.links.needs_early_sweep = true;
    }

    /// Lets the client go on with its input before the turn ends.
    pub(crate) fn resume(&mut self) {
        self.front.task = Task::None;
        self.links.resumed_fronts.push(self.id);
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
                self.session.count(Counter::Unknown, 1);
                self.session.close_after_replies();
                self.resume();
            }
        }
    }

    /// How long a request waits for a node that it can do without.
    pub(crate) fn short_wait(&self) -> Duration {
        quorate_route::short_wait(self.wait_limit())
    }

    /// Routes the next request again after a delay, or refuses it if it has waited long enough. Nothing of it was done.
    pub(crate) fn reroute_later(&mut self) {
        let timing = self.timing();
        let attempt = &mut self.front.attempt;
        if !attempt.has_waited {
            attempt.has_waited = true;
            self.session.count(Counter::Delayed, 1);
        }
        let Some(at) = self.front.flow.back_off(timing) else {
            self.give_up();
            return;
        };
        attempt.ask_address = None;
        self.links.timers.insert(Timer { at, front: self.id });
        self.begin_task(Task::Waiting);
    }

    /// Answers the next request with LOADING. Nothing of it was done.
    pub(crate) fn give_up(&mut self) {
        let error = self.count_timeout();
        self.front.attempt.outcome = Some(Outcome::Refused(error));
        self.route_again();
    }

    /// Counts a request that has waited in vain, and returns its error.
    pub(crate) fn count_timeout(&mut self) -> Vec<u8> {
        let primary_links = || self.links.topology.primaries.iter().filter_map(|target| self.links.find(target));
        let is_refused = primary_links().any(|link| self.links.outgoing[link].is_refused());
        let is_full = primary_links().any(|link| self.links.outgoing[link].answers() && !self.links.is_usable(link));
        let why = if is_refused {
            "a node refuses the link of this one. See the log"
        } else if self.links.lateness.has_stalled() {
            "this node has stood still, and the request may be outdated. Try again"
        } else if is_full {
            "large requests come faster than a primary takes them. Send fewer at once"
        } else {
            "its keys have no working primary, or are being moved. Try again"
        };

        if !self.state().wants_replies {
            // Nothing else would tell the client.
            self.session.close_after_replies();
        }
        self.front.flow.on_refused(self.now);
        self.session.count(Counter::TimedOut, 1);
        format!("LOADING The request was not done, because {why}").into_bytes()
    }

    /// Appends replies, unless CLIENT REPLY forbids it. They have passed the exit of their owner, so they don't wait again.
    pub(crate) fn write_replies(&mut self, replies: &[u8]) {
        if self.state().wants_replies {
            self.session.output().extend_from_slice(replies);
        }
    }

    /// Records that `count` requests are answered.
    pub fn count_answered(&mut self, count: u64) {
        self.front.flow.on_answered();
        self.advance_session(count);
    }

    /// The same for the requests of a batch, which the flow has counted itself.
    pub(crate) fn advance_session(&mut self, count: u64) {
        self.session.count_requests(count);
        self.front.attempt = Attempt { request_number: self.state().command_count, ..Attempt::default() };
        if self.session.transaction().is_none() {
            let has_sent = false;
            self.session.note_caching(has_sent);
        }
    }

    /// The client's guest at the other end of an open link, with the present profile.
    pub(crate) fn ensure_guest_at(&mut self, link: usize) -> GuestHandle {
        self.update_profile();
        let known = self.front.guests.iter().position(|guest| guest.link == link);
        let at = match known {
            Some(at) => at,
            None => self.add_guest(link),
        };
        let guest = &mut self.front.guests[at];
        let profile = &self.front.profile;
        let version = self.front.profile_version;
        let outgoing = &mut self.links.outgoing[link];
        if guest.profile_version != version {
            guest.profile_version = version;
            outgoing.outbox.send(guest.number, |out| out.extend_from_slice(profile));
        }
        let guest = *guest;
        // The front itself is the listener on this node.
        if known.is_none() && link != OWN {
            self.subscribe_guest(guest);
        }
        if known.is_none() {
            self.end_tracking_gap(guest);
        }
        guest
    }

    /// Returns the index of the new guest in the front's list.
    fn add_guest(&mut self, link: usize) -> usize {
        assert!(self.links.outgoing[link].is_open(), "only an open link has guests");
        let number = self.links.next_number();
        self.links.outgoing[link].fronts.insert(number, self.id);
        self.front.guests.push(GuestHandle { link, number, profile_version: 0, has_written: false, watch_number: 0 });
        self.front.guests.len() - 1
    }

    fn update_profile(&mut self) {
        if self.front.is_profile_current {
            return;
        }
        self.front.is_profile_current = true;
        let profile = self.session.profile(self.front.proxied.clone());
        if profile != self.front.profile {
            self.front.profile = profile;
            self.front.profile_version += 1;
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
            watch: if state.watches { self.front.watch_number } else { 0 },
            ..Batch::default()
        }
    }

    /// Closes a guest, and gives up everything that only it knew. Its owner may still run the batch that it has.
    pub(crate) fn dismiss_guest(&mut self, number: u64) {
        let Some(at) = self.front.guests.iter().position(|guest| guest.number == number) else { return };
        let guest = self.front.guests.swap_remove(at);
        self.links.outgoing[guest.link].close_guest(number);
        self.front.end_arrival(number);
        self.on_listener_lost(guest.link);
        self.front.has_lost_writer |= guest.has_written;
        self.front.is_watch_lost |= guest.watch_number == self.front.watch_number;
        self.links.needs_early_sweep = true;
        self.invalidate_all();
    }

    /// A request has run on several shards, and has its reply.
    pub fn after_span(&mut self, span: Span) {
        self.front.has_written_anywhere |= span.has_written;
        // The owners send invalidations on other links than their answers, so they can overtake the reply.
        let invalidated = self.front.invalidated_keys.take();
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
        if let Some(known) = &mut self.front.invalidated_keys {
            if known.len() + keys.len() > INVALIDATED_MAX {
                self.front.invalidated_keys = None;
            } else {
                known.extend(keys.iter().copied().map(Box::from));
            }
        }
        self.session.invalidate(Some(keys));
    }

    /// Tells a client that tracks keys that all of its copies may be stale.
    pub(crate) fn invalidate_all(&mut self) {
        self.front.invalidated_keys = None;
        self.front.has_had_tracking_gap =
            self.state().tracking.is_some_and(|tracking| tracking.mode == TrackingMode::Broadcast);
        self.session.invalidate(None);
    }
}
