//! A client that adds numbers to a set as fast as it can. So a server that is killed has acknowledged a write a moment ago.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::router::{Directory, Discovery, Limits, Router};
use crate::{Server, Talk as _, Traffic, items, pause, shown};

const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(1) };

#[derive(Debug, Default)]
pub struct Numbers {
    key: String,
    acknowledged: BTreeSet<String>,
    /// The longest time without an acknowledged write.
    pub stall: Duration,
    /// All other replies.
    pub errors: BTreeSet<String>,
}

impl Numbers {
    /// Writes until the traffic ends. Each acknowledged write is a step.
    pub fn write(discovery: Discovery, seeds: &[SocketAddr], key: &str, traffic: &Traffic) -> Numbers {
        let mut router = Router::with(Directory::new(discovery, seeds.to_vec()).into(), LIMITS);
        let mut numbers = Numbers { key: key.to_owned(), ..Numbers::default() };
        let mut last = Instant::now();
        for number in (0_u64..).take_while(|_| traffic.goes_on()).map(|number| number.to_string()) {
            let sent = router.send(key.as_bytes(), &[["SADD", key, &number]]);
            let reply = sent.ok().map(|(_, replies)| shown(&replies[0]));
            numbers.stall = numbers.stall.max(last.elapsed());
            if reply.as_deref() == Some("1") {
                numbers.acknowledged.insert(number);
                last = Instant::now();
                traffic.step();
            } else {
                numbers.errors.extend(reply);
                pause();
            }
        }
        numbers
    }

    /// # Panics
    /// If the server lacks an acknowledged number.
    #[track_caller]
    pub fn require_at(&self, server: &Server) {
        let held = items(&server.connect().reply(&format!("SMEMBERS {}", self.key))).iter().map(shown).collect();
        assert_eq!(self.acknowledged.difference(&held).count(), 0, "{} lacks acknowledged writes", self.key);
    }
}
