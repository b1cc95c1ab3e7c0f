//! Lets clients work in threads of their own while a test disturbs the servers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::await_that;

/// The state that a test shares with its clients.
#[derive(Debug, Default)]
pub struct Traffic {
    is_over: AtomicBool,
    steps: AtomicU64,
}

impl Traffic {
    /// Runs `client` in `count` threads, each with its number, until `test` returns or panics. Returns the results of the clients.
    ///
    /// # Panics
    /// If a client does.
    pub fn during<T: Send>(
        count: usize,
        client: impl Fn(usize, &Traffic) -> T + Sync,
        test: impl FnOnce(&Traffic),
    ) -> Vec<T> {
        /// The scope waits for the clients, so they must also end if the test fails.
        struct End<'t>(&'t Traffic);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.is_over.store(true, Relaxed);
            }
        }
        let (traffic, client) = (&Traffic::default(), &client);
        std::thread::scope(|scope| {
            let end = End(traffic);
            let threads = Vec::from_iter((0..count).map(|number| scope.spawn(move || client(number, traffic))));
            test(traffic);
            drop(end);
            threads.into_iter().map(|thread| thread.join().expect("no client fails")).collect()
        })
    }

    /// Clients must return when this is false.
    pub fn goes_on(&self) -> bool {
        !self.is_over.load(Relaxed)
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
