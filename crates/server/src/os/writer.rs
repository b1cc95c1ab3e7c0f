//! A thread that writes a small file for a loop that must not wait for the disk.

use std::io;
use std::thread::JoinHandle;

use crossbeam_channel::{Sender, unbounded};

/// Each state replaces all earlier ones, so the thread skips those that have become outdated during a write.
///
/// Dropping it waits until the last state is written.
pub struct Writer<T> {
    running: Option<(Sender<T>, JoinHandle<()>)>,
}

impl<T: Send + 'static> Writer<T> {
    /// Starts the thread, which calls `write` for the states.
    ///
    /// # Errors
    /// The operating system has no thread left.
    pub fn start(name: &str, mut write: impl FnMut(T) + Send + 'static) -> io::Result<Writer<T>> {
        let (sender, states) = unbounded();
        let run = move || {
            while let Ok(state) = states.recv() {
                write(states.try_iter().last().unwrap_or(state));
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(Writer { running: Some((sender, thread)) })
    }

    pub fn write(&self, state: T) {
        if let Some((sender, _)) = &self.running {
            // The thread ends only with the sender.
            let _ = sender.send(state);
        }
    }
}

impl<T> Drop for Writer<T> {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.running.take() {
            drop(sender);
            // A panic of the thread has ended the process.
            let _ = thread.join();
        }
    }
}
