//! The network: paths that can be blocked in one direction, and the links between replicas and their primaries.
//!
//! A link keeps its messages in order. A lost message breaks it, and each end notices that later, by itself.

use quorate_sim::Paths;
use quorate_stdx::Rng;

const HOSTS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Net {
    pub(crate) paths: Paths,
    links: Vec<Link>,
    /// The shortest delay of a message, in microseconds.
    pub(crate) latency: u64,
    /// The greatest addition to it.
    pub(crate) jitter: u64,
    /// What each host adds to the delay of all its messages.
    pub(crate) lags: [u64; HOSTS_MAX],
    /// One in this number of requests and replies is lost; 0 if none is.
    pub(crate) loss: u64,
}

#[derive(Debug)]
struct Link {
    replica: usize,
    source: usize,
    is_broken: bool,
    /// The arrival of the last message in each direction.
    last: [u64; 2],
}

/// The direction of a message on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    Source,
    Replica,
}

impl Net {
    pub(crate) fn new(latency: u64, jitter: u64, loss: u64) -> Net {
        Net { paths: Paths::default(), links: Vec::new(), latency, jitter, lags: [0; HOSTS_MAX], loss }
    }

    pub(crate) fn delay(&self, from: usize, to: usize, dice: &mut Rng) -> u64 {
        self.latency + dice.below(self.jitter + 1) + self.lags[from].max(self.lags[to])
    }

    pub(crate) fn loses(&self, dice: &mut Rng) -> bool {
        self.loss > 0 && dice.below(self.loss) == 0
    }

    /// Opens a link, and returns its number.
    pub(crate) fn connect(&mut self, replica: usize, source: usize) -> usize {
        self.links.push(Link { replica, source, is_broken: false, last: [0; 2] });
        self.links.len() - 1
    }

    /// The sender and the receiver of a message.
    pub(crate) fn ends(&self, link: usize, to: To) -> (usize, usize) {
        let Link { replica, source, .. } = self.links[link];
        match to {
            To::Source => (replica, source),
            To::Replica => (source, replica),
        }
    }

    pub(crate) fn is_broken(&self, link: usize) -> bool {
        self.links[link].is_broken
    }

    pub(crate) fn break_link(&mut self, link: usize) {
        self.links[link].is_broken = true;
    }

    /// Breaks all links of a host.
    pub(crate) fn disconnect(&mut self, host: usize) {
        for link in self.links.iter_mut().filter(|link| link.replica == host || link.source == host) {
            link.is_broken = true;
        }
    }

    /// The arrival of a new message; `None` if the link is broken.
    pub(crate) fn send(&mut self, link: usize, to: To, now: u64, dice: &mut Rng) -> Option<u64> {
        let (from, receiver) = self.ends(link, to);
        let delay = self.delay(from, receiver, dice);
        let link = &mut self.links[link];
        let last = &mut link.last[to as usize];
        *last = (now + delay).max(*last + 1);
        (!link.is_broken).then_some(*last)
    }
}
