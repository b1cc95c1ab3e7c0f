//! Runs threads beside a test until it stops them: clients, an operator, or a fault that needs constant work.
//!
//! A thread belongs to the host of the thread that starts it. So `lan.within(host, || crew.spawn(work))` starts a client on a host.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Tells a thread when it has to end.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    pub(crate) fn is_due(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Threads that each return an `R`. Dropping it stops them too, so the clients of a failed run don't disturb the next one.
#[derive(Default)]
pub(crate) struct Crew<R = ()> {
    stop: Stop,
    threads: Vec<JoinHandle<R>>,
}

impl<R: Send + 'static> Crew<R> {
    pub(crate) fn spawn(&mut self, work: impl FnOnce(Stop) -> R + Send + 'static) {
        let stop = self.stop.clone();
        self.threads.push(std::thread::spawn(move || work(stop)));
    }

    /// Stops the threads, and returns their results in the order of their starts. New threads may follow.
    ///
    /// # Panics
    /// If a thread has panicked.
    pub(crate) fn finish(&mut self) -> Vec<R> {
        std::mem::take(&mut self.stop).0.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().expect("no thread beside the test panics")).collect()
    }
}

impl<R> Drop for Crew<R> {
    fn drop(&mut self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }
}
