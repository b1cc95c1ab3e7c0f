//! Records which writes were acknowledged to clients, and when.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::Reply;

/// Time limit for a connection. Attempts at a silent host add at most this to a measured outage.
pub(super) const CONNECT: Duration = Duration::from_millis(20);

/// The pause between two requests of a client.
pub(super) const PACE: Duration = Duration::from_millis(5);

/// An acknowledged write.
pub(super) struct Write {
    /// Each client counts from 1.
    number: u64,
    /// The server that has acknowledged it.
    host: usize,
    sent: Instant,
    acknowledged: Instant,
}

/// The acknowledged writes of one client.
pub(super) type Written = Vec<Write>;

/// State that is shared by all clients of one [`Clients`].
#[derive(Clone, Default)]
pub(super) struct Shared {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
}

impl Shared {
    pub(super) fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Records that `host` has acknowledged `number` just now.
    pub(super) fn note(&self, written: &mut Written, number: u64, host: usize, sent: Instant) {
        written.push(Write { number, host, sent, acknowledged: Instant::now() });
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

/// Clients that write until they are stopped, each in a thread.
pub(super) struct Clients {
    shared: Shared,
    threads: Vec<JoinHandle<Written>>,
}

impl Clients {
    /// Starts `count` clients. `client` gets the index of each, from 0.
    pub(super) fn start<W>(count: usize, mut client: impl FnMut(usize) -> W) -> Clients
    where
        W: FnOnce(&Shared) -> Written + Send + 'static,
    {
        let shared = Shared::default();
        let threads = (0..count).map(|number| {
            let (shared, write) = (shared.clone(), client(number));
            std::thread::spawn(move || write(&shared))
        });
        Clients { threads: threads.collect(), shared }
    }

    /// Acknowledged writes of all clients so far.
    pub(super) fn acknowledged(&self) -> usize {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Stops the clients, and returns the acknowledged writes of each.
    pub(super) fn stop(mut self) -> Vec<Written> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().unwrap_or_default()).collect()
    }
}

impl Drop for Clients {
    /// The clients of a run that has failed must not disturb the next one.
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

/// For how long two servers were primaries: `old` still accepted new writes after another one had acknowledged its first.
pub(super) fn overlap<'a>(clients: impl IntoIterator<Item = &'a Written>, old: usize) -> Duration {
    let (of_old, of_others): (Vec<&Write>, Vec<&Write>) =
        clients.into_iter().flatten().partition(|write| write.host == old);
    let last = of_old.iter().map(|write| write.sent).max();
    let first = of_others.iter().map(|write| write.acknowledged).min();
    last.zip(first).map_or(Duration::ZERO, |(last, first)| last.saturating_duration_since(first))
}

/// The longest time between two acknowledged writes of any clients, if the second one was after `since`.
pub(super) fn outage<'a>(clients: impl IntoIterator<Item = &'a Written>, since: Instant) -> Duration {
    let mut times: Vec<Instant> = clients.into_iter().flatten().map(|write| write.acknowledged).collect();
    times.sort();
    let gaps = times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

/// When the writes were acknowledged that are missing in a set; `None` if `members` is no reply with a set.
pub(super) fn lost(written: &Written, members: Reply) -> Option<Vec<Instant>> {
    let (Reply::Array(items) | Reply::Set(items)) = members else { return None };
    let held: BTreeSet<u64> = items.into_iter().filter_map(|item| super::text(item)?.parse().ok()).collect();
    Some(written.iter().filter(|write| !held.contains(&write.number)).map(|write| write.acknowledged).collect())
}

pub(super) fn count(clients: &[Written]) -> usize {
    clients.iter().map(Vec::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_reply_of_the_old_primary_is_no_overlap_but_a_late_write_is() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let write =
            |host, sent, acknowledged| vec![Write { number: 1, host, sent: at(sent), acknowledged: at(acknowledged) }];
        assert_eq!(overlap(&[write(0, 5, 90), write(1, 10, 20)], 0), Duration::ZERO);
        assert_eq!(overlap(&[write(0, 50, 90), write(1, 10, 20)], 0), Duration::from_millis(30));
    }
}
