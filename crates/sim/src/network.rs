//! Connections that keep their messages in order, like TCP. A blocked path delays them until it opens again.
//!
//! The network plans no events. Its methods return the time at which the simulator must call [`Network::deliver`].

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::Rng;

use crate::faults::{HOSTS_MAX, Paths};

/// The delay of a message: `least`, and a random addition of at most `jitter`.
#[derive(Debug, Clone, Copy)]
pub struct Delay {
    pub least: u64,
    pub jitter: u64,
}

impl Delay {
    pub fn draw(self, dice: &mut Rng) -> u64 {
        self.least + dice.below(self.jitter + 1)
    }
}

/// An end of a connection, or the direction of the messages that it sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Client,
    Server,
}

impl End {
    pub fn other(self) -> End {
        if self == End::Client { End::Server } else { End::Client }
    }
}

#[derive(Debug)]
pub struct Connection<S, M> {
    pub client: usize,
    pub server: usize,
    /// The simulator's own state of this connection.
    pub state: S,
    open: [bool; 2],
    /// For each direction, the messages on their way. `None` is the end of the stream.
    queues: [VecDeque<Option<M>>; 2],
    /// For each direction, the arrival of the last message.
    last: [u64; 2],
}

impl<S, M> Connection<S, M> {
    pub fn is_open(&self, end: End) -> bool {
        self.open[end as usize]
    }

    pub fn host(&self, end: End) -> usize {
        if end == End::Client { self.client } else { self.server }
    }
}

pub struct Network<S, M> {
    /// By their numbers, which begin at 1. A connection is removed when both ends are closed.
    pub conns: BTreeMap<u64, Connection<S, M>>,
    pub paths: Paths,
    pub delay: Delay,
    /// The time that each host adds to the delay of its connections. The greater one of both ends counts.
    pub lags: [u64; HOSTS_MAX],
    opened: u64,
}

impl<S, M> Network<S, M> {
    pub fn new(delay: Delay) -> Network<S, M> {
        Network { conns: BTreeMap::new(), paths: Paths::default(), delay, lags: [0; HOSTS_MAX], opened: 0 }
    }

    pub fn open(&mut self, client: usize, server: usize, state: S) -> u64 {
        self.opened += 1;
        let conn = Connection { client, server, state, open: [true; 2], queues: Default::default(), last: [0; 2] };
        self.conns.insert(self.opened, conn);
        self.opened
    }

    /// Sends a message, or closes this end with `None`. Returns the time of arrival, unless this end was closed or both are now.
    pub fn send(&mut self, id: u64, from: End, message: Option<M>, now: u64, dice: &mut Rng) -> Option<u64> {
        let at = now + self.delay.draw(dice);
        let way = from as usize;
        let conn = self.conns.get_mut(&id).filter(|conn| conn.is_open(from))?;
        let at = at + self.lags[conn.client].max(self.lags[conn.server]);
        conn.open[way] = message.is_some();
        conn.last[way] = at.max(conn.last[way] + 1);
        conn.queues[way].push_back(message);
        if conn.open == [false; 2] {
            self.conns.remove(&id);
            return None;
        }
        Some(conn.last[way])
    }

    /// Takes the next argument of [`Network::send`] in a direction. `None` while the path is blocked, and if the receiver has
    /// closed its end.
    pub fn deliver(&mut self, id: u64, from: End) -> Option<Option<M>> {
        let conn =
            self.conns.get_mut(&id).filter(|conn| !self.paths.is_blocked(conn.host(from), conn.host(from.other())))?;
        conn.queues[from as usize].pop_front().filter(|_| conn.is_open(from.other()))
    }

    /// Drops the messages on a connection. The next delivery in each direction is the end of the stream.
    pub fn reset(&mut self, id: u64) {
        self.conns.entry(id).and_modify(|conn| conn.queues = [VecDeque::from([None]), VecDeque::from([None])]);
    }

    /// Changes the paths. Returns an entry for each delayed message that must be delivered now.
    pub fn reroute(&mut self, paths: Paths) -> Vec<(u64, End)> {
        let before = std::mem::replace(&mut self.paths, paths);
        let mut held = Vec::new();
        for (id, conn) in &self.conns {
            for from in [End::Client, End::Server] {
                let sender = conn.host(from);
                let receiver = conn.host(from.other());
                if before.is_blocked(sender, receiver) && !self.paths.is_blocked(sender, receiver) {
                    held.extend(std::iter::repeat_n((*id, from), conn.queues[from as usize].len()));
                }
            }
        }
        held
    }

    /// The open ends of connections at a host.
    pub fn ends_at(&self, host: usize) -> Vec<(u64, End)> {
        let ends = self.conns.iter().flat_map(|(id, conn)| [End::Client, End::Server].map(|end| (*id, end, conn)));
        ends.filter(|(_, end, conn)| conn.host(*end) == host && conn.is_open(*end))
            .map(|(id, end, _)| (id, end))
            .collect()
    }

    pub fn between(&self, a: usize, b: usize) -> Vec<u64> {
        let joins = |conn: &Connection<S, M>| [(a, b), (b, a)].contains(&(conn.client, conn.server));
        self.conns.iter().filter(|(_, conn)| joins(conn)).map(|(id, _)| *id).collect()
    }
}
