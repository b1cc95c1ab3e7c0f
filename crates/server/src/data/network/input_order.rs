//! Lets a PUBLISH follow the requests that have arrived before it at other network threads.
//!
//! A program may send SUBSCRIBE, and then PUBLISH on another connection, without awaiting the confirmation. A server with one thread
//! reads them in that order. Here the publisher waits until each thread that may have unread input has had a further turn.
//!
//! A thread in `epoll_wait` may have taken its events already, and nothing shows that. So a thread that publishers have had to wake
//! sleeps in `poll` for a while, which leaves the events in place.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mio::Registry;
use quorate_commands::Flags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use smallvec::SmallVec;

use crate::data::clients::client::{Blocked, Client, ClientId, Kind, Session};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::state::Data;
use crate::data::table::{Command, table};

/// A thread sleeps so often in `poll` after a publisher has woken it. Each time costs one further system call.
const VISIBLE_SLEEPS: u32 = 1000;

/// The sleep of a thread, as the others see it.
pub struct Sleep {
    registry: Registry,
    /// It has run the input of all events that it has taken.
    is_asleep: AtomicBool,
}

impl Sleep {
    pub fn new(registry: Registry) -> Sleep {
        Sleep { registry, is_asleep: AtomicBool::new(false) }
    }
}

/// The publishers of one turn. They go on when the last of the awaited threads drops this.
pub struct Publishers {
    data: Arc<Data>,
    worker: usize,
    clients: Vec<ClientId>,
}

impl Drop for Publishers {
    fn drop(&mut self) {
        self.data.send_to_worker(self.worker, ThreadMessage::InputRead(std::mem::take(&mut self.clients)));
    }
}

/// The part of one thread.
#[derive(Default)]
pub struct InputOrder {
    /// Its own clients that have begun to wait in this turn.
    waiting_clients: Vec<ClientId>,
    /// Publishers of other threads that have asked in this turn. Its poll may be older than their input.
    awaiting_next_turn: Vec<Arc<Publishers>>,
    awaiting_this_turn: Vec<Arc<Publishers>>,
    visible_sleeps_left: u32,
}

impl InputOrder {
    pub(crate) fn needs_turn(&self) -> bool {
        !self.awaiting_this_turn.is_empty()
    }

    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.waiting_clients.is_empty() || !self.awaiting_next_turn.is_empty() || self.needs_turn()
    }

    pub(crate) fn on_asked(&mut self, publishers: Arc<Publishers>) {
        self.awaiting_next_turn.push(publishers);
        self.visible_sleeps_left = VISIBLE_SLEEPS;
    }

    /// A busy script keeps this thread from its next turn, for as long as its operator lets it.
    pub(crate) fn release_publishers(&mut self) {
        self.awaiting_next_turn.clear();
        self.awaiting_this_turn.clear();
    }
}

#[inline]
pub fn is_publish(command: &Command) -> bool {
    command.spec.flags.has(Flags::PUBSUB.and(Flags::MAY_REPLICATE))
}

/// Whether a PUBLISH can run without a wait. `rest_len` bytes of the client's input follow it.
pub fn is_in_order(data: &Data, worker: usize, session: &mut Session, rest_len: usize) -> bool {
    let traffic = &mut session.traffic;
    if traffic.bytes_in <= traffic.ordered_bytes_in + rest_len as u64 {
        return true;
    }
    if !data.scripts.is_busy() && !threads_with_input(data, worker).is_empty() {
        return false;
    }
    traffic.ordered_bytes_in = traffic.bytes_in;
    true
}

/// The other threads that may have unread input.
fn threads_with_input(data: &Data, worker: usize) -> SmallVec<[usize; 8]> {
    let workers = data.workers.get().expect("all threads are known");
    let mut found = SmallVec::new();
    let mut sleepers: SmallVec<[(usize, &Sleep); 8]> = SmallVec::new();
    let mut polls: SmallVec<[PollFd<'_>; 8]> = SmallVec::new();
    for (index, other) in workers.iter().enumerate() {
        let Some(sleep) = other.sleep.as_ref().filter(|_| index != worker) else { continue };
        if sleep.is_asleep.load(Ordering::SeqCst) {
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

impl Worker {
    /// Waits for events without taking them, if publishers may look. Returns the time that is left to wait.
    #[inline]
    pub(super) fn sleep_visibly(&mut self, timeout: Duration) -> Duration {
        let Thread { data, net, .. } = &mut self.thread;
        if net.input_order.visible_sleeps_left == 0 || timeout.is_zero() {
            return timeout;
        }
        net.input_order.visible_sleeps_left -= 1;
        let Some(sleep) = data.workers.get().and_then(|workers| workers[net.index].sleep.as_ref()) else {
            return timeout;
        };
        // `epoll_wait` rounds up to milliseconds, too.
        let millis = timeout.as_nanos().div_ceil(1_000_000) as u64;
        let Ok(limit) = Timespec::try_from(Duration::from_millis(millis)) else { return timeout };
        sleep.is_asleep.store(true, Ordering::SeqCst);
        // After an error, the thread only has a turn too early.
        let _ = poll(&mut [PollFd::new(&sleep.registry, PollFlags::IN)], Some(&limit));
        sleep.is_asleep.store(false, Ordering::SeqCst);
        Duration::ZERO
    }

    /// Blocks a client if its next request is a PUBLISH that must wait for other threads. Returns whether it has.
    #[inline]
    pub(super) fn postpone_publish(&mut self, client: &Client, words: &[&[u8]], rest_len: usize) -> bool {
        let [name, _, _] = words else { return false };
        name.len() >= "PUBLISH".len() && self.postpone_named(client, name, rest_len)
    }

    #[inline(never)]
    fn postpone_named(&mut self, client: &Client, name: &[u8], rest_len: usize) -> bool {
        let Thread { data, presence, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        // The gateway of a remote session has ordered its requests.
        let has_socket = session.kind == Kind::Normal && session.remote().is_none();
        if !has_socket || !table().find(name).is_some_and(is_publish) {
            return false;
        }
        if is_in_order(data, net.index, &mut session, rest_len) {
            return false;
        }
        session.traffic.ordered_bytes_in = session.traffic.bytes_in;
        session.blocked = Some(Blocked::OnThreads);
        net.input_order.waiting_clients.push(client.id);
        true
    }

    /// Runs at the end of a turn.
    #[inline(never)]
    pub(super) fn order_input(&mut self) {
        let Thread { data, net, .. } = &mut self.thread;
        let order = &mut net.input_order;
        order.awaiting_this_turn = std::mem::take(&mut order.awaiting_next_turn);
        if order.waiting_clients.is_empty() {
            return;
        }
        let clients = std::mem::take(&mut order.waiting_clients);
        let publishers = Arc::new(Publishers { data: Arc::clone(data), worker: net.index, clients });
        for worker in threads_with_input(data, net.index) {
            data.send_to_worker(worker, ThreadMessage::ReadInput(Arc::clone(&publishers)));
        }
    }

    pub(super) fn resume_publishers(&mut self, clients: Vec<ClientId>) {
        for id in clients {
            let Some(client) = self.thread.client(id) else { continue };
            let mut session = self.thread.presence.session(&client);
            if matches!(session.blocked, Some(Blocked::OnThreads)) {
                session.blocked = None;
                self.resume_requests(&client);
            }
        }
    }
}
