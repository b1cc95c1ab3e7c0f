//! Speaks for a network thread on its links while a slow command keeps it from its turns. Otherwise the other ends would close them.
//! `control/heartbeat.rs` finds such threads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_gateway::{Message, Outbox, PING_STREAM};

use crate::os::link::Link;

/// Those of all network threads, by index.
#[derive(Default)]
pub struct Heartbeats(Mutex<BTreeMap<usize, Arc<Heartbeat>>>);

impl Heartbeats {
    pub fn of(&self, worker: usize) -> Arc<Heartbeat> {
        Arc::clone(self.0.lock().entry(worker).or_default())
    }
}

/// The part of a network thread's links that the heartbeat thread uses.
#[derive(Default)]
pub struct Heartbeat {
    links: Mutex<Vec<Registered>>,
    /// The busy time that the network thread doesn't know of yet.
    busy_micros: AtomicU64,
}

struct Registered {
    link: Weak<Mutex<Link>>,
    frame: Vec<u8>,
}

impl Heartbeat {
    /// Sends `message` on this link whenever the thread is busy.
    pub fn register(&self, link: &Arc<Mutex<Link>>, message: &Message<'_>) {
        let mut outbox = Outbox::default();
        outbox.send(PING_STREAM, |out| message.encode(out));
        let mut frame = Vec::new();
        outbox.take(&mut frame);
        let mut links = self.links.lock();
        links.retain(|known| known.link.strong_count() > 0);
        links.push(Registered { link: Arc::downgrade(link), frame });
    }

    /// The time for which the thread has been busy since the last call.
    #[inline]
    pub fn take_busy_time(&self) -> Option<Duration> {
        if self.busy_micros.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(Duration::from_micros(self.busy_micros.swap(0, Ordering::Relaxed)))
    }

    pub fn beat(&self, busy_for: Duration) {
        self.busy_micros.fetch_add(busy_for.as_micros() as u64, Ordering::Relaxed);
        for Registered { link, frame } in &*self.links.lock() {
            let Some(link) = link.upgrade() else { continue };
            let mut link = link.lock();
            // Any other bytes are a sign of life too.
            if link.unsent() == 0 {
                link.output.extend_from_slice(frame);
            }
            // The network thread meets an error again.
            let _ = link.flush();
        }
    }
}
