//! The relay, as other threads see it.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use mio::Waker;
use parking_lot::Mutex;
use quorate_gateway::DRAIN_LIMIT;

use crate::data::clients::client::ClientId;
use crate::data::clients::handoff::Batch;

/// Interval between two looks at clients that wait for something else than their socket.
pub(super) const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Its thread starts with the first client.
#[derive(Default)]
pub struct Relay {
    pub(super) thread: Mutex<Option<Handle>>,
    /// Number of clients at this moment.
    pub clients: AtomicUsize,
    /// Number of clients so far.
    pub total: AtomicU64,
    /// Number of clients that the new primary has not accepted.
    pub refused: AtomicU64,
    pub(super) is_stopping: AtomicBool,
}

pub(super) struct Handle {
    pub(super) orders: Sender<Order>,
    pub(super) waker: Waker,
}

pub(super) enum Order {
    Run(Box<Batch>),
    /// The client's connection has closed.
    Forget(ClientId),
}

impl Handle {
    pub(super) fn send(&self, order: Order) {
        // The thread ends only with the process.
        let _ = self.orders.send(order);
        let _ = self.waker.wake();
    }
}

impl Relay {
    /// Closes the link of a client that is gone.
    pub fn forget(&self, client: ClientId) {
        if let Some(handle) = &*self.thread.lock() {
            handle.send(Order::Forget(client));
        }
    }

    /// Has the relayed clients of a server that stops closed, each when it waits for no reply. Returns when all are closed
    /// or idle, or after [`DRAIN_LIMIT`].
    pub fn see_off(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + DRAIN_LIMIT;
        while self.clients.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            if let Some(handle) = &*self.thread.lock() {
                let _ = handle.waker.wake();
            }
            std::thread::park_timeout(WAIT_CHECK_INTERVAL * 5);
        }
    }
}
