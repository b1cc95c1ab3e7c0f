//! Runs clients that add consecutive numbers to a set, and records which were acknowledged, and when.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::Reply;

use crate::harness::crew::{Crew, Stop};
use crate::harness::deployment::Deployment;
use crate::router::{Router, texts};

/// The pause between two requests of a client. It is the precision of a measured outage.
const WRITE_PAUSE: Duration = Duration::from_millis(5);

/// An acknowledged write.
struct Write {
    /// Each client counts from 1.
    number: u64,
    /// The server that has acknowledged it.
    server: SocketAddr,
    sent: Instant,
    acknowledged: Instant,
}

/// What one client has done.
#[derive(Default)]
pub(super) struct Written {
    pub(super) key: String,
    writes: Vec<Write>,
    /// Requests that got an error or no reply.
    pub(super) errors: usize,
}

fn write(key: String, mut router: Router, count: &AtomicUsize, stop: &Stop) -> Written {
    let (mut writes, mut errors) = (Vec::new(), 0);
    for number in (1_u64..).take_while(|_| !stop.is_due()) {
        let sent = Instant::now();
        if let Ok((server, replies)) = router.send(key.as_bytes(), &[["SADD", &key, &number.to_string()]])
            && matches!(replies[..], [Reply::Int(_)])
        {
            writes.push(Write { number, server, sent, acknowledged: Instant::now() });
            count.fetch_add(1, Ordering::Relaxed);
        } else {
            errors += 1;
        }
        std::thread::sleep(WRITE_PAUSE);
    }
    Written { key, writes, errors }
}

/// Clients that write until they are stopped.
#[derive(Default)]
pub(super) struct Writers {
    crew: Crew<Written>,
    counts: Vec<Arc<AtomicUsize>>,
}

impl Writers {
    /// Starts clients on `host`, each with its key and its router.
    pub(super) fn start(
        deployment: &Deployment,
        host: usize,
        clients: Vec<(String, Router)>,
    ) -> Result<Writers, String> {
        deployment.hosts.lan.within(host, || {
            let mut writers = Writers::default();
            for (key, router) in clients {
                let count = Arc::<AtomicUsize>::default();
                writers.counts.push(Arc::clone(&count));
                writers.crew.spawn(move |stop| write(key, router, &count, &stop));
            }
            writers
        })
    }

    /// The acknowledged writes of each client so far.
    pub(super) fn counts(&self) -> Vec<usize> {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Waits until each client has this number of further writes.
    pub(super) fn await_more(&self, deployment: &Deployment, more: usize) -> Result<(), String> {
        let before = self.counts();
        let have_written = || self.counts().iter().zip(&before).all(|(count, before)| *count > before + more);
        deployment.hosts.await_that("all clients write", have_written)
    }

    pub(super) fn finish(&mut self) -> Vec<Written> {
        self.crew.finish()
    }
}

fn writes<'a>(clients: impl IntoIterator<Item = &'a Written>) -> impl Iterator<Item = &'a Write> {
    clients.into_iter().flat_map(|client| &client.writes)
}

/// For how long two servers were primaries: `old` still accepted new writes after another one had acknowledged its first.
pub(super) fn overlap<'a>(clients: impl IntoIterator<Item = &'a Written>, old: SocketAddr) -> Duration {
    let (of_old, of_others): (Vec<&Write>, Vec<&Write>) = writes(clients).partition(|write| write.server == old);
    let last = of_old.iter().map(|write| write.sent).max();
    let first = of_others.iter().map(|write| write.acknowledged).min();
    last.zip(first).map_or(Duration::ZERO, |(last, first)| last.saturating_duration_since(first))
}

/// The longest time between two acknowledged writes of any clients, if the second one was after `since`.
pub(super) fn outage<'a>(clients: impl IntoIterator<Item = &'a Written>, since: Instant) -> Duration {
    let mut times: Vec<Instant> = writes(clients).map(|write| write.acknowledged).collect();
    times.sort();
    let gaps = times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

/// The longest outage of each client by itself: the writes of one must not hide that another waits. A client that has begun after
/// `since` has also waited for its first write.
pub(super) fn longest_wait(clients: &[Written], since: Instant) -> Duration {
    let first = |client: &Written| {
        client.writes.first().map_or(Duration::MAX, |write| write.acknowledged.saturating_duration_since(since))
    };
    clients.iter().map(|client| outage([client], since).max(first(client))).max().unwrap_or_default()
}

/// When the writes were acknowledged that the deployment does not have.
pub(super) fn lost(deployment: &Deployment, clients: &[Written]) -> Result<Vec<Instant>, String> {
    let (primaries, mut lost) = (deployment.primaries(), Vec::new());
    for Written { key, writes, .. } in clients {
        let mut replies = primaries.iter().filter_map(|host| deployment.ask(*host, &["SMEMBERS", key]));
        let members = replies.find(|reply| matches!(reply, Reply::Array(_) | Reply::Set(_)));
        let members = texts(members.ok_or("no primary returns the clients' sets")?);
        let held: BTreeSet<u64> = members.iter().filter_map(|member| member.parse().ok()).collect();
        lost.extend(writes.iter().filter(|write| !held.contains(&write.number)).map(|write| write.acknowledged));
    }
    Ok(lost)
}

pub(super) fn count(clients: &[Written]) -> usize {
    writes(clients).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_reply_of_the_old_primary_is_no_overlap_but_a_late_write_is() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let host = |host| SocketAddr::from(([10, 77, 0, host], 6379));
        let write = |at_host, sent, acknowledged| {
            let write = Write { number: 1, server: host(at_host), sent: at(sent), acknowledged: at(acknowledged) };
            Written { writes: vec![write], ..Written::default() }
        };
        assert_eq!(overlap(&[write(0, 5, 90), write(1, 10, 20)], host(0)), Duration::ZERO);
        assert_eq!(overlap(&[write(0, 50, 90), write(1, 10, 20)], host(0)), Duration::from_millis(30));
    }
}
