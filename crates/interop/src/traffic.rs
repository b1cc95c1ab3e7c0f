//! Lets clients work in threads of their own while a test disturbs the servers.
//!
//! The clients of [`Traffic::during`] can borrow from the test. Those of a [`Crew`] outlive the function that starts them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::await_that;

/// The state that a test shares with its clients.
#[derive(Debug, Default)]
pub struct Traffic {
    is_over: AtomicBool,
    steps: AtomicU64,
}

impl Traffic {
    /// Runs `client` in a thread for each of `states`, until `test` returns or panics. Returns the results of the clients.
    ///
    /// # Panics
    /// If a client does.
    pub fn during<S: Send, T: Send>(
        states: impl IntoIterator<Item = S>,
        client: impl Fn(S, &Traffic) -> T + Sync,
        test: impl FnOnce(&Traffic),
    ) -> Vec<T> {
        /// The scope waits for the clients, so they must also end if the test fails.
        struct End<'t>(&'t Traffic);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.end();
            }
        }
        let traffic = &Traffic::default();
        let client = &client;
        std::thread::scope(|scope| {
            let end = End(traffic);
            let threads = Vec::from_iter(states.into_iter().map(|state| scope.spawn(move || client(state, traffic))));
            test(traffic);
            drop(end);
            threads.into_iter().map(|thread| thread.join().expect("no client fails")).collect()
        })
    }

    /// Like [`Traffic::during`], for clients that take the same turn again and again. Each turn is a step.
    pub fn repeating<S: Send>(
        states: impl IntoIterator<Item = S>,
        turn: impl Fn(&mut S) + Sync,
        test: impl FnOnce(&Traffic),
    ) {
        let client = |mut state, traffic: &Traffic| {
            while traffic.goes_on() {
                turn(&mut state);
                traffic.step();
            }
        };
        Traffic::during(states, client, test);
    }

    /// Clients must return when this is false.
    pub fn goes_on(&self) -> bool {
        !self.is_over.load(Relaxed)
    }

    pub(crate) fn end(&self) {
        self.is_over.store(true, Relaxed);
    }

    /// Counts from 0 again.
    pub(crate) fn reset(&self) {
        self.steps.store(0, Relaxed);
    }

    /// Counts a success of a client.
    pub fn step(&self) {
        self.steps.fetch_add(1, Relaxed);
    }

    pub fn steps(&self) -> u64 {
        self.steps.load(Relaxed)
    }

    /// Waits until the clients have made so many more steps.
    #[track_caller]
    pub fn await_steps(&self, more: u64) {
        let goal = self.steps() + more;
        await_that("the clients go on", || self.steps() >= goal);
    }
}

/// Threads that take turn after turn: clients, an operator, or a fault that needs constant work. Dropping it stops them, so the clients
/// of a failed run don't disturb the next one.
///
/// A thread belongs to the host of the thread that starts it. So `lan.within(host, || crew.repeat(turn))` starts a client on a host.
#[derive(Default)]
pub struct Crew {
    /// While this is locked for writing, no thread takes a turn.
    pub(crate) gate: Arc<RwLock<()>>,
    members: Vec<(Arc<Traffic>, JoinHandle<()>)>,
}

impl Crew {
    /// Starts a thread with a [`Traffic`] of its own. Each turn returns the pause before the next one.
    pub fn repeat(&mut self, mut turn: impl FnMut(&Traffic) -> Duration + Send + 'static) {
        let traffic = Arc::<Traffic>::default();
        let gate = Arc::clone(&self.gate);
        let own = Arc::clone(&traffic);
        let thread = std::thread::spawn(move || {
            while own.goes_on() {
                let open = gate.read();
                let pause = turn(&own);
                drop(open);
                std::thread::sleep(pause);
            }
        });
        self.members.push((traffic, thread));
    }

    /// That of each thread, in the order of their starts.
    pub(crate) fn traffic(&self) -> impl Iterator<Item = &Traffic> {
        self.members.iter().map(|(traffic, _)| &**traffic)
    }

    pub(crate) fn begin_round(&self) {
        for traffic in self.traffic() {
            traffic.reset();
        }
    }

    /// The first thread that has made at most so many steps in this round.
    pub(crate) fn laggard(&self, steps: usize) -> Option<usize> {
        self.traffic().position(|traffic| traffic.steps() <= steps as u64)
    }

    /// Waits until each thread has ended its turn. New threads may follow.
    ///
    /// # Panics
    /// If a thread has panicked.
    pub fn finish(&mut self) {
        for traffic in self.traffic() {
            traffic.end();
        }
        for (_, thread) in self.members.drain(..) {
            thread.join().expect("no thread beside the test panics");
        }
    }
}

impl Drop for Crew {
    fn drop(&mut self) {
        for traffic in self.traffic() {
            traffic.end();
        }
    }
}
