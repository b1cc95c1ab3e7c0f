//! Runs a group of writers that each have a set, and measures what they have seen.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use crate::Shared;
use crate::harness::deployment::Deployment;
use crate::harness::writer::{Ledger, Write, Writer, numbers, outage};
use crate::router::Router;
use crate::traffic::Crew;

/// The pause between two requests of a client. It is the precision of a measured outage.
const WRITE_PAUSE: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Writers {
    /// A step is an acknowledged write.
    pub(super) crew: Crew,
    /// The key and the ledger of each.
    pub(super) sets: Vec<(String, Shared<Ledger>)>,
}

impl Writers {
    /// Starts a writer on the host of the calling thread.
    pub(super) fn add(&mut self, key: String, router: Router) {
        let mut writer = Writer { router, ledger: Shared::default(), insists: false };
        self.sets.push((key.clone(), writer.ledger.clone()));
        self.crew.repeat(move |traffic| {
            if let Some((_, reply)) = writer.store(&key, |number| vec![format!("SADD {key} {number}")]) {
                assert!(matches!(reply, Reply::Int(_)), "SADD answers {reply:?}");
                traffic.step();
            }
            WRITE_PAUSE
        });
    }

    /// Waits until each client has this number of further writes.
    pub(super) fn await_more(&self, deployment: &Deployment, more: usize) -> Result<(), String> {
        self.crew.begin_round();
        deployment.hosts.await_that("all clients write", || self.crew.laggard(more).is_none())
    }

    pub(super) fn writes(&self) -> Vec<Write> {
        self.sets.iter().flat_map(|(_, ledger)| ledger.lock().writes.clone()).collect()
    }

    /// The longest outage of each client by itself: the writes of one must not hide that another waits.
    pub(super) fn longest_wait(&self, since: Instant) -> Duration {
        self.sets.iter().map(|(_, ledger)| outage(&ledger.lock().writes, since)).max().unwrap_or_default()
    }

    /// The writes that the deployment does not have. The crew must have finished.
    pub(super) fn lost(&self, deployment: &Deployment) -> Result<Vec<Write>, String> {
        let primaries = deployment.primaries();
        let mut lost = Vec::new();
        for (key, ledger) in &self.sets {
            let mut replies = primaries.iter().filter_map(|host| deployment.ask(*host, &["SMEMBERS", key]));
            let members = replies.find(|reply| matches!(reply, Reply::Array(_) | Reply::Set(_)));
            let held = numbers(members.ok_or("no primary returns the clients' sets")?);
            lost.extend(ledger.lock().writes.iter().filter(|write| !held.contains(&write.number)));
        }
        Ok(lost)
    }
}

/// For how long two servers were primaries: `old` still accepted new writes after another one had acknowledged its first.
pub(super) fn overlap(writes: &[Write], old: SocketAddr) -> Duration {
    let sent_to_old = |write: &Write| write.sent.filter(|(server, _)| *server == old).map(|(_, at)| at);
    let last = writes.iter().filter_map(sent_to_old).max();
    let first = writes.iter().filter(|write| sent_to_old(write).is_none()).map(|write| write.at).min();
    last.zip(first).map_or(Duration::ZERO, |(last, first)| last.saturating_duration_since(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_reply_of_the_old_primary_is_no_overlap_but_a_late_write_is() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let host = |host| SocketAddr::from(([10, 77, 0, host], 6379));
        let write = |to, sent, acknowledged| {
            let sent = Some((host(to), at(sent)));
            Write { number: 1, sent, at: at(acknowledged), is_acknowledged: true }
        };
        assert_eq!(overlap(&[write(0, 5, 90), write(1, 10, 20)], host(0)), Duration::ZERO);
        assert_eq!(overlap(&[write(0, 50, 90), write(1, 10, 20)], host(0)), Duration::from_millis(30));
    }
}
