//! The surroundings of a simulated process: the time, timers and connections. Each host has one address and at most one process.

use quorate_cluster::packet::Packet;
use quorate_cluster::{self as cluster, TransferId};
use quorate_replication::{self as replication, wire};
use quorate_sentinel::ConnId;
use quorate_sentinel::wire::Tag;
use quorate_sim::{Delay, Drift, End, MS, Network, Queue, Trace};
use quorate_stdx::{Mono, Now, Rng, UnixMs};
use quorate_syncset as syncset;

use crate::Bug;
use crate::client_port::clients::Clients;
use crate::directory::Image;
use crate::elections::Elections;
use crate::history::History;
use crate::keys::Ledger;
use crate::server::{Audit, Entry, Forwarded, Transfer};

/// Enough for twelve shards of three copies, with spares and replacements.
pub(crate) const HOSTS: usize = 44;
/// A free host is one of the first so many.
pub(crate) const USUAL_HOSTS: usize = 20;
/// `cluster-join` names the first hosts. They keep their addresses.
pub(crate) const SEEDS: usize = 2;
/// The port of every process.
pub(crate) const PORT: u16 = 7000;

pub(crate) fn ip_of(host: usize) -> String {
    format!("10.0.0.{host}")
}

pub(crate) fn host_at(ip: &str) -> usize {
    ip.strip_prefix("10.0.0.").and_then(|last| last.parse().ok()).expect("addresses are of this world")
}

pub(crate) fn primary_at(host: usize) -> replication::Addr {
    replication::Addr::new(ip_of(host), PORT)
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
    /// A link of the client port.
    Gateway,
    /// The link of a proxy. The server carries it to `far_host`, if there is one.
    Proxy {
        far_host: Option<usize>,
    },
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
    Reply(Box<wire::Reply>),
    Snapshot(Box<Image>),
    /// Each entry comes with the digest that the primary's dataset had after it.
    Stream(Vec<(Entry, u64)>),
    Vote(Box<syncset::Request>),
    Verdict(Box<syncset::Reply>),
    Transfer(Box<Transfer>),
    Forwarded(Box<Forwarded>),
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
    /// The write of nodes.conf or sentinel.conf has ended.
    Persisted,
    /// The next state of sync-set.conf is on disk.
    VotesWritten,
    SnapshotWritten(replication::SnapshotId),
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

/// The longest times of the steps that other threads of a server take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The load of the dataset at the start.
    pub(crate) start: u64,
    /// The write of a snapshot to disk, its transfer, and its load by the replica.
    pub(crate) snapshot: u64,
    pub(crate) transfer: u64,
    pub(crate) load: u64,
    /// A replica's work on the beginning of a stream.
    pub(crate) catch_up: u64,
}

impl Pace {
    const USUAL: Pace =
        Pace { start: 300 * MS, snapshot: 100 * MS, transfer: 100 * MS, load: 100 * MS, catch_up: 400 * MS };
    pub(crate) const QUICK: Pace = Pace { start: 1, snapshot: MS, transfer: MS, load: MS, catch_up: MS };
}

/// Each of these mishaps strikes once in this number of occasions; 0 for never.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Odds {
    /// A request to a voter or its reply is lost. As often, a request takes a new connection, and may overtake others.
    pub(crate) lost_vote: u64,
    pub(crate) failed_snapshot: u64,
    /// A replica can't apply an entry of its stream.
    pub(crate) unapplied: u64,
    /// A Sentinel can't write its file.
    pub(crate) failed_save: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Hardware {
    pub(crate) drift: Drift,
    /// The usual time of a write of sync-set.conf; 0 if each is durable at once.
    pub(crate) disk: u64,
    /// The additional time for the load of the dataset at the start.
    pub(crate) load: u64,
    /// The error of the wall clock, in milliseconds.
    pub(crate) skew: i64,
}

pub(crate) struct Env {
    pub(crate) now: u64,
    pub(crate) dice: Rng,
    pub(crate) queue: Queue<Event>,
    pub(crate) net: Network<Purpose, Message>,
    pub(crate) pace: Pace,
    pub(crate) odds: Odds,
    pub(crate) hardware: [Hardware; HOSTS],
    /// The time of a write of sentinel.conf; `None` if each is durable at once.
    pub(crate) sentinel_disk: Option<Delay>,
    pub(crate) ledger: Ledger,
    /// The clients of client ports.
    pub(crate) clients: Clients,
    /// With it, half of the requests only read, and each reply is compared with all earlier ones.
    pub(crate) history: Option<History>,
    pub(crate) registers: crate::registers::Registers,
    pub(crate) audit: Option<Audit>,
    pub(crate) elections: Option<Elections>,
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
            pace: Pace::USUAL,
            odds: Odds::default(),
            hardware: std::array::from_fn(|_| Hardware::default()),
            sentinel_disk: None,
            ledger: Ledger::default(),
            clients: Clients::default(),
            history: None,
            registers: Default::default(),
            audit: None,
            elections: None,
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
        self.clock_at(self.host, self.started)
    }

    pub(crate) fn clock_at(&self, host: usize, started: u64) -> Now {
        let mono = Mono(self.hardware[host].drift.local(self.now - started));
        Now { mono, unix: UnixMs(1_700_000_000_000 + (self.now / 1000) as i64 + self.hardware[host].skew) }
    }

    pub(crate) fn mono(&self) -> Mono {
        self.clock().mono
    }

    /// Draws whether something happens that has one chance in `odds`. With 0, it draws nothing.
    pub(crate) fn one_in(&mut self, odds: u64) -> bool {
        odds > 0 && self.dice.below(odds) == 0
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, || format!("{:>2} {}", self.host, line()));
    }

    pub(crate) fn fail(&mut self, why: String) {
        self.violation.get_or_insert(format!("host {}: {why}", self.host));
    }

    /// Sets a timer for a random time of at most `longest`.
    pub(crate) fn within(&mut self, longest: u64, timer: Timer) {
        let time = 1 + self.dice.below(longest);
        self.after(time, timer);
    }

    pub(crate) fn after(&mut self, time: u64, timer: Timer) {
        self.queue.put(self.now + time, Event::Timer { host: self.host, started: self.started, timer });
    }

    /// Plans [`Timer::Wake`], unless `planned` names an earlier one. `planned` is a time of the world.
    pub(crate) fn wake_at(&mut self, at: Option<Mono>, planned: &mut u64) {
        let drift = self.hardware[self.host].drift;
        let at = at.map_or(u64::MAX, |at| drift.global(at.0).saturating_add(self.started).max(self.now + 1));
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

    /// Some requests to voters cross the network as text.
    pub(crate) fn send_vote(&mut self, conn: u64, mut request: syncset::Request) {
        if self.now.is_multiple_of(32) {
            request = syncset::Request::parse(&request.to_text()).expect("a request can be read");
        }
        if !self.one_in(self.odds.lost_vote) {
            self.send(conn, End::Client, Message::Vote(Box::new(request)));
        }
    }

    /// Like [`Env::send_vote`], for the reply.
    pub(crate) fn send_verdict(&mut self, conn: u64, mut reply: syncset::Reply) {
        if self.now.is_multiple_of(32) {
            reply = syncset::Reply::parse(&reply.to_text()).expect("a reply can be read");
        }
        if !self.one_in(self.odds.lost_vote) {
            self.send(conn, End::Server, Message::Verdict(Box::new(reply)));
        }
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
