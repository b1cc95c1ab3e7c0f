//! The clients of the plain port: their connections, their requests, and the meaning of the keys that their writes create.
//!
//! A *topic* is a counter and a queue in one range of slots. Each run of a write creates a new key in that range. So a second run
//! shows, and snapshots, files and slot moves need not know topics.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_cluster::SLOTS;

use crate::keys::{Key, Keys, slot_of};

pub(crate) const TOPICS: usize = 6;

/// Two topics begin in each of three shards. No topic has the first, the middle or the last slot.
pub(crate) fn slots_of(topic: usize) -> Range<u16> {
    let first = SLOTS / TOPICS as u16 * topic as u16 + 100;
    first..first + 256
}

/// Each reply is an integer, or begins with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Incr,
    /// The element is the id of the request.
    Push,
    /// Blocks without a timeout.
    Pop,
    /// A transaction of `Incr` and `Push`. The gateway has queued them, and sends them with the EXEC.
    Exec,
    /// EVALSHA of the topic's script. If the counter is odd, it increments it twice. Otherwise it returns 0.
    Script,
}

impl Command {
    /// Whether no other request may join its batch.
    pub(crate) fn goes_alone(self) -> bool {
        matches!(self, Command::Pop | Command::Exec)
    }

    pub(crate) fn has_written(self, reply: usize) -> bool {
        match self {
            Command::Get => false,
            Command::Script => reply > 0,
            Command::Incr | Command::Push | Command::Pop | Command::Exec => true,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// Its index in [`Clients::calls`].
    pub(crate) id: usize,
    pub(crate) topic: usize,
    pub(crate) command: Command,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Waiting,
    Answered(usize),
    /// LOADING
    Refused,
    /// A gateway that stops has closed the connection. That promises that the request has not run.
    Drained,
    /// The gateway has closed the connection, or has died.
    Unknown,
    /// The client has closed the connection while its gateway stood still.
    GivenUp {
        wakes_at: u64,
    },
}

/// A request as its client sees it.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) connection: usize,
    pub(crate) sent_at: u64,
    pub(crate) ended_at: u64,
    pub(crate) fate: Fate,
}

/// One run of a write. It survives if its key does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    key: Key,
    pub(crate) request: Request,
    pub(crate) at: u64,
    /// Counts the runs of all topics.
    pub(crate) serial: usize,
}

/// A topic on one plain server.
#[derive(Default)]
pub(crate) struct Values {
    pub(crate) counter: usize,
    pub(crate) queue: VecDeque<usize>,
}

impl Values {
    /// `None` if the request blocks.
    pub(crate) fn run(&mut self, request: Request) -> Option<usize> {
        match request.command {
            Command::Get => Some(self.counter),
            Command::Incr => {
                self.counter += 1;
                Some(self.counter)
            }
            Command::Push => {
                self.queue.push_back(request.id);
                Some(self.queue.len())
            }
            Command::Pop => self.queue.pop_front(),
            Command::Exec => {
                self.counter += 1;
                self.queue.push_back(request.id);
                Some(self.counter)
            }
            Command::Script if self.counter.is_multiple_of(2) => Some(0),
            Command::Script => {
                self.counter += 2;
                Some(self.counter)
            }
        }
    }
}

pub(crate) struct Connection {
    pub(crate) host: usize,
    /// The ids of the requests without a reply.
    pub(crate) awaited: VecDeque<usize>,
    pub(crate) is_closed: bool,
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) connections: Vec<Connection>,
    pub(crate) calls: Vec<Call>,
    /// The requests in the sockets of each host.
    pub(crate) unread: BTreeMap<usize, Vec<Request>>,
    runs: [Vec<Run>; TOPICS],
}

impl Clients {
    pub(crate) fn connect(&mut self, host: usize) -> usize {
        self.connections.push(Connection { host, awaited: VecDeque::new(), is_closed: false });
        self.connections.len() - 1
    }

    pub(crate) fn send(&mut self, now: u64, connection: usize, topic: usize, command: Command) {
        let request = Request { id: self.calls.len(), topic, command };
        self.calls.push(Call { request, connection, sent_at: now, ended_at: u64::MAX, fate: Fate::Waiting });
        let connection = &mut self.connections[connection];
        connection.awaited.push_back(request.id);
        self.unread.entry(connection.host).or_default().push(request);
    }

    /// Ends the oldest request of a connection.
    pub(crate) fn receive(&mut self, now: u64, connection: usize, fate: Fate) {
        if let Some(id) = self.connections[connection].awaited.pop_front() {
            self.calls[id].fate = fate;
            self.calls[id].ended_at = now;
        }
    }

    pub(crate) fn close(&mut self, connection: usize, fate: Fate) {
        let connection = &mut self.connections[connection];
        connection.is_closed = true;
        for id in connection.awaited.drain(..) {
            self.calls[id].fate = fate;
        }
    }

    /// Returns the key that stands for this run of a write.
    pub(crate) fn note_run(&mut self, now: u64, request: Request) -> Key {
        let serial = self.runs.iter().map(Vec::len).sum();
        let runs = &mut self.runs[request.topic];
        let slots = slots_of(request.topic);
        let mut key = runs.last().map_or(0, |run| run.key + 1);
        while !slots.contains(&slot_of(key)) {
            key += 1;
        }
        runs.push(Run { key, request, at: now, serial });
        key
    }

    /// Whether a key stands for several effects, which a real log has between MULTI and EXEC. Replicas take all of them or none.
    pub(crate) fn is_transaction(&self, key: Key) -> bool {
        let run = self.runs.iter().flatten().find(|run| run.key == key);
        run.is_some_and(|run| matches!(run.request.command, Command::Exec | Command::Script))
    }

    /// The writes to a topic that a dataset has, in their order.
    pub(crate) fn log(&self, topic: usize, keys: &Keys) -> impl Iterator<Item = Run> {
        self.runs[topic].iter().filter(|run| keys.has(run.key)).copied()
    }

    pub(crate) fn values(&self, topic: usize, keys: &Keys) -> Values {
        let mut values = Values::default();
        for run in self.log(topic, keys) {
            values.run(run.request);
        }
        values
    }
}
