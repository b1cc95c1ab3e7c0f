//! The queue of events, the hosts with their clocks, and the clients.

mod driver;
mod faults;
mod links;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub(crate) use quorate_sim::MS;
use quorate_sim::{Drift, Queue, Trace};
use quorate_stdx::{Mono, Now, ReplId, Rng, UnixMs};

use super::checks::{History, Operation};
use super::host::{Host, Process, Server};
use super::net::{Net, To};
use crate::answers::Answers;
use crate::planted::Planted;
use crate::trace::Line;
use crate::{Addr, Config, Input, Membership, Reply, Request, Rule, Saved, SyncSet, Voter};

#[derive(Debug)]
enum Due {
    /// A server reports its data, and maintains its links.
    Beat {
        host: usize,
        boot: u64,
    },
    Wake {
        host: usize,
        boot: u64,
        planned: u64,
    },
    /// A report or another input that waited for the thread of a machine.
    Report {
        host: usize,
        boot: u64,
    },
    Input {
        host: usize,
        boot: u64,
        input: Input,
    },
    /// The disk has the saved state.
    Written {
        host: usize,
        boot: u64,
    },
    Saved {
        host: usize,
        boot: u64,
        number: u64,
    },
    Request {
        from: usize,
        boot: u64,
        to: usize,
        request: Request,
    },
    Reply {
        from: usize,
        to: usize,
        boot: u64,
        reply: Reply,
    },
    Data {
        link: usize,
        to: To,
        message: Message,
    },
    /// Clients send operations to all primaries.
    Clients,
}

/// A message between a replica and its primary.
#[derive(Debug)]
enum Message {
    Join,
    /// The replica has a prefix of the primary's list.
    Continue {
        history: ReplId,
    },
    /// The replica must drop its data, because a snapshot follows.
    Replace,
    Snapshot {
        history: ReplId,
        list: Vec<u32>,
    },
    Stream {
        from: usize,
        values: Vec<u32>,
    },
    Ack {
        end: usize,
    },
    /// The primary wants an acknowledgement.
    AckWanted,
}

pub(crate) struct World {
    pub(crate) now: u64,
    /// The events, and whether each has reached its host already.
    queue: Queue<(Due, bool)>,
    pub(crate) dice: Rng,
    pub(crate) hosts: Vec<Host>,
    pub(crate) net: Net,
    pub(crate) history: History,
    pub(crate) planted: Option<Planted>,
    pub(crate) min_replicas: usize,
    /// The usual time of a write of the saved state.
    pub(crate) disk: u64,
    /// Disks that have become slow stay so.
    pub(crate) are_disks_slow: bool,
    /// A replica that lacks more values than this needs a snapshot.
    pub(crate) backlog: usize,
    /// Sentinels or a cluster direct the servers. Otherwise these follow the leader that their machines name.
    pub(crate) is_directed: bool,
    /// A new replica acknowledges nothing before it is asked, or before it has been silent for a second.
    pub(crate) are_acks_late: bool,
    /// The longest pause between the clients' operations.
    pub(crate) pause: u64,
    pub(crate) are_clients_quiet: bool,
    /// A primary that gets no appends. So nothing uncommitted delays its reads.
    pub(crate) reads_only: Option<usize>,
    values: u32,
    pub(crate) trace: Trace,
    renewals: BTreeSet<String>,
    pub(crate) violation: Option<String>,
}

impl World {
    pub(crate) fn new(dice: Rng, net: Net, planted: Option<Planted>) -> World {
        let mut world = World {
            now: 1000 * MS,
            queue: Queue::default(),
            dice,
            hosts: Vec::new(),
            net,
            history: History::default(),
            planted,
            min_replicas: 0,
            disk: 0,
            are_disks_slow: false,
            backlog: 10_000,
            is_directed: true,
            are_acks_late: false,
            pause: 8 * MS,
            are_clients_quiet: false,
            reads_only: None,
            values: 0,
            trace: Trace::default(),
            renewals: BTreeSet::new(),
            violation: None,
        };
        world.put(world.now, Due::Clients, false);
        world
    }

    pub(crate) fn fail(&mut self, why: String) {
        let at = self.now / MS - 1000;
        self.violation.get_or_insert(format!("{why} (at {at} ms)"));
    }

    fn tell(&mut self, host: usize, line: impl FnOnce() -> Option<Line>) {
        let Some(Line { text, is_renewal }) = self.trace.is_on().then(line).flatten() else { return };
        let line = format!("{} {text}", self.hosts[host].name);
        if !is_renewal || self.renewals.insert(line.clone()) {
            self.trace.note(self.now - 1000 * MS, || line);
        }
    }

    pub(crate) fn note(&mut self, host: usize, text: impl FnOnce() -> String) {
        self.tell(host, || Some(Line { text: format!("-- {}", text()), is_renewal: false }));
    }

    // ---- hosts and their clocks -------------------------------------------------------------------------

    /// Adds a host that is not running yet.
    pub(crate) fn add(&mut self, name: char, ppm: i64, follows: Option<usize>, has_data: bool) {
        let addr = Addr { host: name.to_string(), port: 1 };
        let id = folder_id(name, 1);
        let process = match has_data {
            false => Process::Witness(Box::new(Voter::new(id, Saved::default(), Mono::default()))),
            true => Process::Server(Box::new(Server {
                machine: self.machine(id, addr.clone(), Saved::default()),
                follows,
                history: id,
                previous: None,
                list: Vec::new(),
                is_plain: false,
                is_fresh: true,
                applicants: BTreeMap::new(),
                is_loading: false,
                has_lost: false,
                hands_over: false,
                is_sure: true,
                rule: Rule::Closed(crate::Closed::Follows),
                lease: Mono::default(),
                orders: 0,
                owes_report: false,
                named: None,
                committed: 0,
                replicas: BTreeMap::new(),
                upstream: None,
                acked_at: None,
                waiting: Default::default(),
                wakes_at: None,
                was_frozen: false,
            })),
        };
        self.hosts.push(Host {
            name,
            folders: 1,
            id,
            addr,
            is_up: false,
            boot: 0,
            frozen_until: 0,
            drift: Drift(ppm),
            saved: Saved::default(),
            writing: None,
            saving: None,
            disk: 0,
            busy_until: 0,
            process,
        });
    }

    fn config(&self, id: ReplId, addr: Addr) -> Config {
        Config { id, addr, min_replicas: self.min_replicas, planted: self.planted }
    }

    fn machine(&mut self, id: ReplId, addr: Addr, saved: Saved) -> SyncSet {
        let seed = self.dice.next_u64();
        SyncSet::new(self.config(id, addr), saved, seed, Now::default())
    }

    pub(crate) fn clock(&self, host: usize) -> Now {
        // Monotonic clocks begin at any time.
        let mono = Mono(self.hosts[host].drift.local(self.now) + 7_000_000 * host as u64);
        Now { mono, unix: UnixMs((self.now / MS) as i64) }
    }

    /// The time at which the clock of a host shows `at`.
    fn time_of(&self, host: usize, at: Mono) -> u64 {
        self.hosts[host].drift.global(at.0.saturating_sub(7_000_000 * host as u64))
    }

    fn find(&self, addr: &Addr) -> Option<usize> {
        self.hosts.iter().position(|host| host.addr == *addr)
    }

    /// All servers with data. They are the first hosts.
    pub(crate) fn servers(&self) -> Range<usize> {
        0..self.hosts.iter().filter(|host| host.has_data()).count()
    }

    /// The server that may answer. If two believe that, the newer one.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term = |host: usize| match &self.hosts[host].server().rule {
            Rule::Open { term, .. } => Some(*term),
            Rule::Closed(_) => None,
        };
        let is_live = |host: &usize| {
            self.hosts[*host].is_up
                && self.hosts[*host].server().follows.is_none()
                && term(*host).is_some()
                && (self.clock(*host).mono < self.hosts[*host].server().lease
                    || self.hosts[*host].server().machine.is_idle())
        };
        self.servers().filter(is_live).max_by_key(|host| term(*host))
    }

    pub(crate) fn shard(&self) -> Option<ReplId> {
        self.hosts.iter().find_map(|host| host.saved.shard)
    }

    /// The memberships that all voters have stored.
    pub(crate) fn answers(&self) -> Answers {
        let mut answers = Answers::default();
        let shard = self.shard();
        for host in &self.hosts {
            let vote = shard.and_then(|shard| host.saved.votes.get(&shard));
            answers.add(host.id, &host.addr, 0, vote.and_then(|vote| vote.membership.as_ref()), None);
        }
        answers
    }

    /// The newest membership that a host has stored.
    pub(crate) fn stored(&self, host: usize) -> Option<&Membership> {
        let saved = &self.hosts[host].saved;
        saved.votes.get(&saved.shard?)?.membership.as_ref()
    }

    /// Whether the newest membership that a host has stored has another one in its sync set.
    pub(crate) fn lists(&self, host: usize, member: usize) -> bool {
        self.stored(host).is_some_and(|stored| stored.sync.contains(&self.hosts[member].id))
    }

    // ---- time -------------------------------------------------------------------------------------------

    fn put(&mut self, at: u64, due: Due, has_arrived: bool) {
        self.queue.put(at.max(self.now), (due, has_arrived));
    }

    /// Runs the next event. Returns false if there is none before `end`.
    fn step(&mut self, end: u64) -> bool {
        let Some((at, (due, has_arrived))) = self.queue.pop(end) else {
            self.now = end;
            return false;
        };
        self.now = at;
        self.happen(due, has_arrived);
        self.violation.is_none()
    }

    pub(crate) fn run(&mut self, time: u64) {
        let end = self.now + time;
        while self.step(end) {}
    }

    /// Runs until a condition holds, and stops right after the event that causes it. Returns false after `limit`.
    pub(crate) fn watch(&mut self, limit: u64, holds: impl Fn(&World) -> bool) -> bool {
        let end = self.now + limit;
        while !holds(self) {
            if !self.step(end) {
                return false;
            }
        }
        true
    }

    fn happen(&mut self, due: Due, has_arrived: bool) {
        let (from, to) = match &due {
            Due::Clients => return self.on_clients(),
            Due::Beat { host, .. }
            | Due::Wake { host, .. }
            | Due::Report { host, .. }
            | Due::Input { host, .. }
            | Due::Written { host, .. }
            | Due::Saved { host, .. } => (*host, *host),
            Due::Request { from, to, .. } | Due::Reply { from, to, .. } => (*from, *to),
            Due::Data { link, to, .. } => self.net.ends(*link, *to),
        };
        if !has_arrived && self.net.paths.is_blocked(from, to) {
            if let Due::Data { link, .. } = due {
                self.net.break_link(link);
            }
            return;
        }
        let Host { is_up, boot: current, frozen_until, busy_until, .. } = self.hosts[to];
        if is_up && frozen_until > self.now {
            return self.put(frozen_until, due, true);
        }
        let waits = match due {
            Due::Written { .. } => busy_until > self.now,
            Due::Beat { .. } | Due::Data { .. } | Due::Saved { .. } => false,
            _ => self.hosts[to].is_busy(self.now),
        };
        if is_up && waits {
            return self.put(busy_until, due, true);
        }
        match due {
            Due::Beat { host, boot } if is_up && boot == current => self.on_beat(host),
            Due::Wake { host, boot, planned }
                if is_up && boot == current && self.hosts[host].server().wakes_at == Some(planned) =>
            {
                self.hosts[host].server_mut().wakes_at = None;
                self.handle(host, Input::Timeout);
            }
            Due::Report { host, boot } if is_up && boot == current && self.hosts[host].server().owes_report => {
                self.report(host);
            }
            Due::Input { host, boot, input } if is_up && boot == current => self.handle(host, input),
            Due::Written { host, boot } if is_up && boot == current => {
                self.on_written(host);
                if self.hosts[host].has_data() {
                    self.drain(host);
                }
            }
            Due::Saved { host, boot, number } if is_up && boot == current => self.on_saved(host, number),
            Due::Request { from, boot, to, request } if is_up => self.on_request(from, boot, to, request),
            Due::Reply { from, to, boot, reply } if is_up && boot == current => {
                let from = self.hosts[from].addr.clone();
                self.handle(to, Input::Replied { from, reply });
            }
            Due::Data { link, to: end, message } => match is_up && !self.net.is_broken(link) {
                true if end == To::Source => self.on_source_message(link, from, to, message),
                true => self.on_replica_message(link, to, message),
                false => self.net.break_link(link),
            },
            // Its process has ended.
            _ => {}
        }
    }

    // ---- clients ----------------------------------------------------------------------------------------

    fn on_clients(&mut self) {
        let next = self.now + 1 + self.dice.below(self.pause);
        self.put(next, Due::Clients, false);
        if self.are_clients_quiet {
            return;
        }
        for host in self.servers() {
            let Host { is_up, frozen_until, .. } = self.hosts[host];
            let server = self.hosts[host].server_mut();
            let leads = server.follows.is_none() && matches!(server.rule, Rule::Open { .. });
            if !is_up || frozen_until > self.now || !leads {
                continue;
            }
            let is_append = self.reads_only != Some(host) && self.dice.below(2) == 0;
            if is_append {
                self.values += 1;
                server.list.push(self.values);
            }
            let (floor, end) = (self.history.shown().len(), server.list.len());
            server.waiting.push_back(Operation { is_append, began: self.now, floor, end });
            self.stream(host);
            self.reply_to_clients(host);
        }
    }

    fn reply_to_clients(&mut self, host: usize) {
        let now = self.clock(host).mono;
        let server = self.hosts[host].server_mut();
        server.commit();
        while let Some(operation) = server.next_reply(now) {
            if let Err(why) = self.history.succeed(self.now, &operation, &server.list[..operation.end]) {
                let name = self.hosts[host].name;
                return self.fail(format!("{name}: {why}"));
            }
        }
    }
}

/// The id of a host with its n-th folder. It begins with the name of the host, so that traces are readable.
fn folder_id(name: char, folder: u32) -> ReplId {
    ReplId::parse(format!("{name}{folder:02x}{:037}", 0).as_bytes()).expect("these are forty digits")
}
