//! Lets a PUBLISH follow the requests that have arrived before it at other network threads.
//!
//! A program may send SUBSCRIBE, and then PUBLISH on another connection, without awaiting the confirmation. A server with one thread
//! reads them in that order. Here the publisher waits until each thread that may have unread input has had a further turn.
//!
//! The two requests may still take different ways to the primary. Where the gateway can't make up for that, the publisher also waits
//! until those subscriptions are confirmed, at any thread.
//!
//! A thread in `epoll_wait` may have taken its events already, and nothing shows that. So a thread that publishers have had to wake
//! sleeps in `poll` for a while, which leaves the events in place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::Flags;
use quorate_gateway::Links;
use quorate_stdx::Mono;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use smallvec::SmallVec;

use crate::data::clients::client::{ClientId, Session};
use crate::data::mailbox::{Publishers, Sleep, ThreadMessage};
use crate::data::state::Data;
use crate::data::table::Command;

/// A thread sleeps so often in `poll` after a publisher has woken it. Each time costs one further system call.
const VISIBLE_SLEEPS: u32 = 1000;

/// A subscriber that keeps changing its subscriptions, or a silent node, delays a publisher at most this long.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(100);

/// Publishers that wait for the confirmations of these subscribers.
struct Held {
    publishers: Arc<Publishers>,
    subscribers: Vec<ClientId>,
    since: Mono,
}

/// The part of one thread.
#[derive(Default)]
pub struct InputOrder {
    /// Its own clients that have begun to wait in this turn.
    waiting_clients: Vec<ClientId>,
    /// Publishers of other threads that have asked in this turn. Its poll may be older than their input.
    awaiting_next_turn: Vec<Arc<Publishers>>,
    awaiting_this_turn: Vec<Arc<Publishers>>,
    held: Vec<Held>,
    has_unconfirmed: bool,
    visible_sleeps_left: u32,
}

impl InputOrder {
    pub(crate) fn needs_turn(&self) -> bool {
        !self.awaiting_this_turn.is_empty()
    }

    pub(crate) fn add_waiting(&mut self, client: ClientId) {
        self.waiting_clients.push(client);
    }

    pub(crate) fn on_asked(&mut self, publishers: Arc<Publishers>) {
        self.awaiting_next_turn.push(publishers);
        self.visible_sleeps_left = VISIBLE_SLEEPS;
    }

    /// A busy script keeps this thread from its next turn, for as long as its operator lets it.
    pub(crate) fn release_all(&mut self, data: &Data) {
        for publishers in self.awaiting_this_turn.drain(..).chain(self.awaiting_next_turn.drain(..)) {
            release(data, publishers);
        }
        for held in self.held.drain(..) {
            release(data, held.publishers);
        }
    }

    /// Runs at the end of each turn of the thread `worker`.
    #[inline]
    pub(crate) fn end_turn(&mut self, data: &Data, worker: usize, gateway: &Links) {
        let has_unconfirmed = gateway.unconfirmed_subscribers().next().is_some();
        if has_unconfirmed || self.has_unconfirmed || self.needs_turn() || !self.awaiting_next_turn.is_empty() {
            self.release_publishers(data, worker, gateway);
        }
        if !self.waiting_clients.is_empty() {
            self.ask_threads(data, worker);
        }
    }

    #[inline(never)]
    fn release_publishers(&mut self, data: &Data, worker: usize, gateway: &Links) {
        let unconfirmed = Vec::from_iter(gateway.unconfirmed_subscribers());
        self.has_unconfirmed = !unconfirmed.is_empty();
        if let Some(sleep) = data.workers.get().and_then(|workers| workers[worker].sleep.as_ref()) {
            sleep.has_unconfirmed.store(self.has_unconfirmed, Ordering::SeqCst);
        }
        let now = data.mono();
        for publishers in std::mem::replace(&mut self.awaiting_this_turn, std::mem::take(&mut self.awaiting_next_turn))
        {
            self.held.push(Held { publishers, subscribers: unconfirmed.clone(), since: now });
        }
        for held in &mut self.held {
            held.subscribers.retain(|subscriber| unconfirmed.binary_search(subscriber).is_ok());
        }
        let is_free = |held: &mut Held| held.subscribers.is_empty() || now.since(held.since) >= CONFIRMATION_WAIT;
        for held in self.held.extract_if(.., is_free) {
            release(data, held.publishers);
        }
    }

    #[inline(never)]
    fn ask_threads(&mut self, data: &Data, worker: usize) {
        let publishers = Arc::new(Publishers { worker, clients: std::mem::take(&mut self.waiting_clients) });
        for other in threads_with_input(data, worker) {
            data.send_to_worker(other, ThreadMessage::ReadInput(Arc::clone(&publishers)));
        }
        if self.has_unconfirmed {
            self.awaiting_this_turn.push(Arc::clone(&publishers));
        }
        release(data, publishers);
    }

    /// Waits for events without taking them, if publishers may look. Returns the time that is left to wait.
    #[inline]
    pub(crate) fn sleep_visibly(&mut self, data: &Data, worker: usize, timeout: Duration) -> Duration {
        if self.visible_sleeps_left == 0 || timeout.is_zero() {
            return timeout;
        }
        self.visible_sleeps_left -= 1;
        let Some(sleep) = data.workers.get().and_then(|workers| workers[worker].sleep.as_ref()) else { return timeout };
        // `epoll_wait` rounds up to milliseconds, too.
        let millis = timeout.as_nanos().div_ceil(1_000_000) as u64;
        let Ok(limit) = Timespec::try_from(Duration::from_millis(millis)) else { return timeout };
        sleep.is_asleep.store(true, Ordering::SeqCst);
        // After an error, the thread only has a turn too early.
        let _ = poll(&mut [PollFd::new(&sleep.registry, PollFlags::IN)], Some(&limit));
        sleep.is_asleep.store(false, Ordering::SeqCst);
        Duration::ZERO
    }
}

/// The publishers go on when the last of the awaited threads has called this.
pub(crate) fn release(data: &Data, publishers: Arc<Publishers>) {
    if let Some(Publishers { worker, clients }) = Arc::into_inner(publishers) {
        data.send_to_worker(worker, ThreadMessage::InputRead(clients));
    }
}

#[inline]
pub fn is_publish(command: &Command) -> bool {
    command.spec.flags.has(Flags::PUBSUB.and(Flags::MAY_REPLICATE))
}

/// Whether a PUBLISH can run without a wait. `rest_len` bytes of the client's input follow it. With `has_changes`, clients of its own
/// thread are changing their subscriptions.
pub fn is_in_order(data: &Data, worker: usize, session: &mut Session, rest_len: usize, has_changes: bool) -> bool {
    let traffic = &mut session.traffic;
    if traffic.bytes_in <= traffic.ordered_bytes_in + rest_len as u64 {
        return true;
    }
    if !data.scripts.is_busy() && (has_changes || !threads_with_input(data, worker).is_empty()) {
        return false;
    }
    traffic.ordered_bytes_in = traffic.bytes_in;
    true
}

/// The other threads that may have unread input.
fn threads_with_input(data: &Data, worker: usize) -> SmallVec<usize, 8> {
    let workers = data.workers.get().expect("all threads are known");
    let mut found = SmallVec::new();
    let mut sleepers: SmallVec<(usize, &Sleep), 8> = SmallVec::new();
    let mut polls: SmallVec<PollFd<'_>, 8> = SmallVec::new();
    for (index, other) in workers.iter().enumerate() {
        let Some(sleep) = other.sleep.as_ref().filter(|_| index != worker) else { continue };
        if sleep.is_asleep.load(Ordering::SeqCst) && !sleep.has_unconfirmed.load(Ordering::SeqCst) {
            sleepers.push((index, sleep));
            polls.push(PollFd::new(&sleep.registry, PollFlags::IN));
        } else {
            found.push(index);
        }
    }
    if polls.is_empty() {
        return found;
    }
    let has_failed = poll(&mut polls, Some(&Timespec::default())).is_err();
    // A thread may have woken, and taken its events meanwhile.
    for ((index, sleep), polled) in sleepers.into_iter().zip(polls) {
        if has_failed || !polled.revents().is_empty() || !sleep.is_asleep.load(Ordering::SeqCst) {
            found.push(index);
        }
    }
    found
}
