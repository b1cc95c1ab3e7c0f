//! Runs clients that add consecutive numbers to a set, and records which were acknowledged, and when.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::Lan;
use crate::router::{Router, texts};

/// The pause between two requests of a client.
const PACE: Duration = Duration::from_millis(5);

/// An acknowledged write.
pub(super) struct Write {
    /// Each client counts from 1.
    number: u64,
    /// The server that has acknowledged it.
    server: SocketAddr,
    sent: Instant,
    acknowledged: Instant,
}

/// The acknowledged writes of one client.
pub(super) type Written = Vec<Write>;

/// State that is shared by all clients of one [`Clients`].
#[derive(Clone, Default)]
struct Shared {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    errors: Arc<AtomicUsize>,
}

fn write(mut router: Router, key: &str, shared: &Shared) -> Written {
    let mut written = Vec::new();
    for number in (1_u64..).take_while(|_| !shared.stop.load(Ordering::Relaxed)) {
        let sent = Instant::now();
        if let Ok((server, replies)) = router.send(key.as_bytes(), &[["SADD", key, &number.to_string()]])
            && matches!(replies[..], [Reply::Int(_)])
        {
            written.push(Write { number, server, sent, acknowledged: Instant::now() });
            shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        } else {
            shared.errors.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::sleep(PACE);
    }
    written
}

/// Clients that write until they are stopped, each in a thread.
pub(super) struct Clients {
    shared: Shared,
    threads: Vec<JoinHandle<Written>>,
}

impl Clients {
    /// Starts a client for each key on `host`.
    pub(super) fn start(lan: &Lan, host: usize, keys: &[String], router: impl Fn() -> Router) -> Clients {
        let shared = Shared::default();
        let threads = keys.iter().cloned().map(|key| {
            let (shared, enter, router) = (shared.clone(), lan.entrance(host), router());
            std::thread::spawn(move || enter().map_or_else(|_| Vec::new(), |()| write(router, &key, &shared)))
        });
        Clients { threads: threads.collect(), shared }
    }

    /// Acknowledged writes of all clients so far.
    pub(super) fn acknowledged(&self) -> usize {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Requests so far that got an error or no reply.
    pub(super) fn errors(&self) -> usize {
        self.shared.errors.load(Ordering::Relaxed)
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
pub(super) fn overlap<'a>(clients: impl IntoIterator<Item = &'a Written>, old: SocketAddr) -> Duration {
    let (of_old, of_others): (Vec<&Write>, Vec<&Write>) =
        clients.into_iter().flatten().partition(|write| write.server == old);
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

/// The time from `since` to a client's first acknowledged write.
pub(super) fn first_after(client: &Written, since: Instant) -> Duration {
    client.first().map_or(Duration::MAX, |write| write.acknowledged.saturating_duration_since(since))
}

/// When the writes were acknowledged that are missing in the reply to SMEMBERS.
pub(super) fn lost(written: &Written, members: Reply) -> Vec<Instant> {
    let held: BTreeSet<u64> = texts(members).iter().filter_map(|item| item.parse().ok()).collect();
    written.iter().filter(|write| !held.contains(&write.number)).map(|write| write.acknowledged).collect()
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
        let host = |host| SocketAddr::from((Lan::ip(host), 6379));
        let write = |at_host, sent, acknowledged| {
            vec![Write { number: 1, server: host(at_host), sent: at(sent), acknowledged: at(acknowledged) }]
        };
        assert_eq!(overlap(&[write(0, 5, 90), write(1, 10, 20)], host(0)), Duration::ZERO);
        assert_eq!(overlap(&[write(0, 50, 90), write(1, 10, 20)], host(0)), Duration::from_millis(30));
    }
}
