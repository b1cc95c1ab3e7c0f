//! The surroundings of a simulated process: the time, timers and connections. Each host has one address and at most one process.

use quorate_cluster::packet::Packet;
use quorate_cluster::{self as cluster, TransferId};
use quorate_replication::{self as replication, wire};
use quorate_sentinel::ConnId;
use quorate_sentinel::wire::Tag;
use quorate_sim::{Delay, End, Network, Queue, Trace};
use quorate_stdx::{Mono, Now, Rng, UnixMs};
use quorate_syncset as syncset;

use crate::Bug;
use crate::folder::Image;
use crate::keys::Ledger;
use crate::server::{Entry, Transfer};

/// The port of every process.
pub(crate) const PORT: u16 = 7000;

pub(crate) fn ip_of(host: usize) -> String {
    format!("10.0.0.{host}")
}

pub(crate) fn host_at(ip: &str) -> usize {
    ip.strip_prefix("10.0.0.").and_then(|last| last.parse().ok()).expect("addresses are of this world")
}

pub(crate) fn voter_at(host: usize) -> syncset::Addr {
    syncset::Addr { host: ip_of(host), port: PORT }
}

/// Why the client of a connection has opened it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Bus(cluster::LinkId),
    Replication(replication::LinkId),
    Votes,
    Export(TransferId),
    /// A Sentinel's connection. The flag says whether it listens to hellos.
    Watch(ConnId, bool),
}

#[derive(Debug)]
pub(crate) enum Message {
    /// The first message of a client, and the two answers of the other host.
    Open,
    Opened,
    Refused,
    Packet(std::sync::Arc<Packet>),
    /// From a replica to its primary, and back.
    Request(wire::Request),
    Reply(wire::Reply),
    Snapshot(Image),
    Stream(Vec<Entry>),
    Vote(Box<syncset::Request>),
    Verdict(Box<syncset::Reply>),
    Transfer(Box<Transfer>),
    /// From a Sentinel, and back.
    Command(Tag, Vec<Vec<u8>>),
    Answer(Tag, quorate_resp::Reply),
    Hello(Vec<u8>),
}

/// A connection, as one of its ends sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Socket {
    pub(crate) conn: u64,
    pub(crate) end: End,
    pub(crate) peer: usize,
    pub(crate) purpose: Purpose,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Timer {
    /// A machine's timeout may be due.
    Wake,
    /// The dataset of the start is loaded.
    Started,
    /// nodes.conf is on disk.
    Persisted,
    SnapshotSent(replication::SnapshotId, replication::PeerId),
    SnapshotLoaded(replication::LinkId),
    /// A replica that was busy applies its stream.
    Apply(replication::LinkId),
    /// The export on this connection has copied its keys.
    Copied(u64),
}

#[derive(Debug)]
pub(crate) enum Event {
    Deliver {
        conn: u64,
        from: End,
    },
    /// `started` tells the process from a later one on its host.
    Timer {
        host: usize,
        started: u64,
        timer: Timer,
    },
    Clients,
}

pub(crate) struct Env {
    pub(crate) now: u64,
    pub(crate) dice: Rng,
    pub(crate) queue: Queue<Event>,
    pub(crate) net: Network<Purpose, Message>,
    pub(crate) ledger: Ledger,
    pub(crate) trace: Trace,
    pub(crate) violation: Option<String>,
    pub(crate) bug: Option<Bug>,
    /// The first cluster that was founded.
    pub(crate) founded: Option<cluster::ClusterId>,
    /// The host of the running process, and the time of its start.
    pub(crate) host: usize,
    pub(crate) started: u64,
}

impl Env {
    pub(crate) fn new(mut dice: Rng, bug: Option<Bug>, is_traced: bool) -> Env {
        let delay = Delay { least: 50 + dice.below(500), jitter: [100, 900, 3000][dice.below(3) as usize] };
        Env {
            now: 0,
            dice,
            queue: Queue::default(),
            net: Network::new(delay),
            ledger: Ledger::default(),
            trace: Trace::new(is_traced),
            violation: None,
            bug,
            founded: None,
            host: 0,
            started: 0,
        }
    }

    /// The clocks of the running process.
    pub(crate) fn clock(&self) -> Now {
        Now { mono: self.mono(), unix: UnixMs(1_700_000_000_000 + (self.now / 1000) as i64) }
    }

    pub(crate) fn mono(&self) -> Mono {
        Mono(self.now - self.started)
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, || format!("{:>2} {}", self.host, line()));
    }

    pub(crate) fn fail(&mut self, why: String) {
        self.violation.get_or_insert(format!("host {}: {why}", self.host));
    }

    /// Sets a timer for a random time of at most `longest`.
    pub(crate) fn within(&mut self, longest: u64, timer: Timer) {
        let at = self.now + 1 + self.dice.below(longest);
        self.queue.put(at, Event::Timer { host: self.host, started: self.started, timer });
    }

    /// Plans [`Timer::Wake`], unless `planned` names an earlier one. `planned` is a time of the world.
    pub(crate) fn wake_at(&mut self, at: Option<Mono>, planned: &mut u64) {
        let at = at.map_or(u64::MAX, |at| at.0.saturating_add(self.started).max(self.now + 1));
        if at < *planned {
            *planned = at;
            self.queue.put(at, Event::Timer { host: self.host, started: self.started, timer: Timer::Wake });
        }
    }

    /// Opens a connection. Messages may follow at once.
    pub(crate) fn dial(&mut self, to: usize, purpose: Purpose) -> u64 {
        let conn = self.net.open(self.host, to, purpose);
        self.send(conn, End::Client, Message::Open);
        conn
    }

    pub(crate) fn send(&mut self, conn: u64, from: End, message: Message) {
        self.transmit(conn, from, Some(message));
    }

    pub(crate) fn close(&mut self, conn: u64, end: End) {
        self.transmit(conn, end, None);
    }

    fn transmit(&mut self, conn: u64, from: End, message: Option<Message>) {
        if let Some(at) = self.net.send(conn, from, message, self.now, &mut self.dice) {
            self.queue.put(at, Event::Deliver { conn, from });
        }
    }
}

/// The planted bug of the world, if it is of the given kind.
macro_rules! planted {
    ($env:expr, Node) => {
        if let Some($crate::Bug::Node(bug) | $crate::Bug::Link(bug, _)) = $env.bug { Some(bug) } else { None }
    };
    ($env:expr, $kind:ident) => {
        if let Some($crate::Bug::$kind(.., bug)) = $env.bug { Some(bug) } else { None }
    };
}
pub(crate) use planted;
