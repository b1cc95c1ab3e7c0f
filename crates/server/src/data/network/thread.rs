//! The part of a network thread that runs commands: its place in the keyspace, its clients, and its copy of the
//! published state. `worker.rs` has the loop around it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Poll;
use quorate_keyspace::Scope;
use quorate_stdx::{Now, Rng};

use crate::data::clients::client::{Client, ClientId};
use crate::data::clients::sessions::{Everyone, Presence};
use crate::data::network::net::Net;
use crate::data::replication::appender::Appender;
use crate::data::request::call::{Local, Parts};
use crate::data::state::Data;

/// How long a thread waits for its turn before it serves its clients beside a busy script.
const TURN_WAIT: Duration = Duration::from_millis(50);

/// The same for a thread that has to finish a client's request.
const TURN_WAIT_IN_REQUEST: Duration = Duration::from_millis(1);

/// What a thread does if a busy script keeps it from exclusive access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnBusyScript {
    GiveUp,
    Wait,
}

pub struct Thread {
    pub data: Arc<Data>,
    pub presence: Presence,
    pub local: Local,
    pub scope: Scope,
    pub now: Now,
    pub net: Net,
    /// Generation of the published state that `local` and `scope` have.
    generation: u64,
    /// A client's requests were interrupted, so that another thread can have exclusive access: see
    /// `worker/requests.rs`.
    pub is_interrupted: bool,
}

impl Thread {
    /// `index` is the thread's place in `Data::workers`. `seed` is for its random numbers.
    pub fn new(data: Arc<Data>, index: usize, poll: Poll, seed: u64) -> Thread {
        // Read the generation before the published state. Then the first turn adopts a state that is published in
        // between. In the other order, a thread that starts while the dataset loads could keep the old state for good.
        let generation = data.generation.load(Ordering::Acquire);
        let published = data.published();
        let now = data.now();
        let workers = data.workers.get().expect("all threads are known");
        let stats = Arc::clone(&workers[index].stats);
        let presence = Presence::new(data.space.join());
        let mut local = Local::new(Arc::clone(&published), stats, index);
        if workers.len() > 1 && data.replog.last_writes().is_none() {
            local.appender = Appender::buffering(index);
        }
        local.has_had_outsider = Some(Arc::clone(&data.replicas.has_had_outsider));
        Thread {
            net: Net::new(index, presence.owner(), poll),
            presence,
            local,
            scope: published.scope(now.unix, Rng::new(seed)),
            now,
            generation,
            is_interrupted: false,
            data,
        }
    }

    /// One of this thread's clients; `None` if it is gone.
    pub fn client(&self, id: ClientId) -> Option<Arc<Client>> {
        self.net.clients.get(id).cloned()
    }

    /// Becomes active. While a busy script prevents that, the thread answers its clients with -BUSY.
    pub fn enter(&mut self) {
        while !self.presence.enter_within(TURN_WAIT) {
            self.now = self.data.now();
            if let Some(busy) = self.data.scripts.while_busy() {
                self.presence.stay_quiet_holding(busy);
                let clients = self.presence.neighbours();
                self.net.serve_busy(&self.data, clients, &mut self.local, &self.scope, self.now);
            }
        }
    }

    /// Lets another thread have exclusive access.
    #[cold]
    pub fn step_aside(&mut self) {
        self.local.last_command_ended_at = None;
        self.presence.leave();
        self.enter();
    }

    /// Adopts the time and the published state. Called when the thread has become active or a new state is published.
    #[inline]
    pub fn refresh(&mut self) {
        self.now = self.data.now();
        self.scope.now = self.now.unix;
        self.local.saw_busy_script = self.data.scripts.is_busy();
        let generation = self.data.generation.load(Ordering::Acquire);
        if generation != self.generation {
            self.generation = generation;
            let published = self.data.published();
            published.update(&mut self.scope);
            self.local.adopt(published);
        }
        let data = &self.data;
        let now = self.now.mono;
        let holds_writes = data.fence.holds(now, || data.drivers().renew_fence(now));
        if holds_writes != self.local.published.held {
            self.local.toggle_write_hold(&mut self.scope);
        }
    }

    /// Adopts a new published state, if there is one.
    #[inline]
    pub fn refresh_if_stale(&mut self) {
        if self.data.generation.load(Ordering::Relaxed) != self.generation {
            self.refresh();
        }
    }

    /// Lets another thread have exclusive access, if one wants it, and adopts a new published state. Called between two
    /// pieces of work.
    #[inline]
    pub fn yield_and_refresh(&mut self) {
        if self.presence.is_in_the_way() {
            self.step_aside();
        }
        self.refresh_if_stale();
    }

    /// Runs `work` with exclusive access to the keyspace and to all sessions. The thread is active before and after it.
    ///
    /// Returns `None` without running `work` if it gives up because of a busy script. During a client's
    /// request the thread may then still be quiet. Until it is active again, it may use its sessions, but no keys. The
    /// client is interrupted behind that request.
    pub fn exclusively<R>(
        &mut self,
        on_busy: OnBusyScript,
        work: impl FnOnce(Parts<'_>, &mut Everyone<'_, '_>) -> R,
    ) -> Option<R> {
        // The wait for the other threads does not count as the command's duration.
        self.local.last_command_ended_at = None;
        let data = &self.data;
        let local = &mut self.local;
        let scope = &mut self.scope;
        let now = self.now;
        let generation = &mut self.generation;
        let net = &mut self.net;
        let gives_up = || on_busy == OnBusyScript::GiveUp && data.scripts.is_busy();
        let result = self.presence.exclusively_unless(gives_up, |everyone| {
            // The command must see all that is published by now.
            *generation = data.generation.load(Ordering::Acquire);
            local.adopt(data.published());
            local.published.update(scope);
            work(Parts { data, local, scope, now, net: Some(net) }, everyone)
        });
        self.local.flushed_databases.clear();
        self.local.last_command_ended_at = None;
        if result.is_none() {
            let is_active = self.try_enter_again();
            if !is_active {
                return None;
            }
        }
        self.refresh();
        result
    }

    /// Becomes active after it gave up waiting for exclusive access. Returns false if a busy script prevents that
    /// during a client's request.
    #[cold]
    fn try_enter_again(&mut self) -> bool {
        if !self.net.is_running_requests {
            self.enter();
            return true;
        }
        while !self.presence.enter_within(TURN_WAIT_IN_REQUEST) {
            if let Some(busy) = self.data.scripts.while_busy() {
                self.presence.stay_quiet_holding(busy);
                self.is_interrupted = true;
                return false;
            }
        }
        true
    }
}
