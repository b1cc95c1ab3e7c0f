//! The client that writes while a test disturbs the servers, and counts the acknowledged writes that are lost.
//!
//! It adds new numbers to sets, and `ledger.rs` records all that it learns. A write that fails is repeated with another number. Its
//! latency counts from the moment at which it was due, so a pause shows in all writes that it delays.

pub(crate) mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, RwLockWriteGuard};
use std::time::{Duration, Instant};

use quorate_client::Reply;

pub use self::ledger::Notice;
use self::ledger::{Ledger, Write, Writer, numbers, outage};
use crate::router::{Directory, Discovery, Limits, Router};
use crate::traffic::Crew;
use crate::{Server, Shared, TIMEOUT, Traffic, await_that};

/// The least pause after a failure, and the pause between two batches at a rate.
const SHORT_PAUSE: Duration = Duration::from_millis(2);
/// A steady client has enough sets to meet each move of slots.
const STEADY_KEYS: usize = 500;

#[derive(Debug, Clone, Copy)]
pub enum Pace {
    /// One write at a time, with this pause after each. It is the precision of a measured outage.
    Pause(Duration),
    /// Writes per second, in pipelines.
    Rate(u32),
}

/// The behaviour of one client.
#[derive(Debug, Clone)]
pub struct Plan {
    pub directory: Shared<Directory>,
    pub limits: Limits,
    /// Its sets, which take turns. No other client may use them.
    pub keys: Vec<String>,
    pub pace: Pace,
    /// Whether it follows ASK and TRYAGAIN, and looks for a server until one runs the write.
    pub insists: bool,
    /// Whether it asks after each write for that number, and for the one before it. A missing one is a [`Notice::StaleRead`].
    pub reads_back: bool,
}

impl Plan {
    /// A client that writes to one set as fast as it can. So a server that is killed has acknowledged a write a moment ago.
    pub fn new(directory: impl Into<Shared<Directory>>, key: impl ToString) -> Plan {
        Plan {
            directory: directory.into(),
            limits: Limits::of(Duration::from_secs(1)),
            keys: vec![key.to_string()],
            pace: Pace::Pause(Duration::ZERO),
            insists: false,
            reads_back: false,
        }
    }

    /// A client that writes all over a cluster. Outside of one, it tries the servers until it finds the primary.
    pub fn steady(servers: &[Server], rate: u32, limit: Duration) -> Plan {
        let plan = Plan::new(Directory::of(Discovery::Nodes, servers), "steady");
        Plan { limits: Limits::of(limit), pace: Pace::Rate(rate), ..plan.spread(STEADY_KEYS) }
    }

    /// Gives it `count` sets, whose names begin with its key.
    #[must_use]
    pub fn spread(self, count: usize) -> Plan {
        Plan { keys: (0..count).map(|index| format!("{}:{index}", self.keys[0])).collect(), ..self }
    }
}

/// The record of one client.
#[derive(Clone)]
struct Record {
    plan: Arc<Plan>,
    begun: Instant,
    ledger: Shared<Ledger>,
    /// The index of the key, and the latency, for each number that was acknowledged.
    done: Shared<BTreeMap<u64, (usize, Duration)>>,
    /// The login that it tries when a server refuses the present one.
    other_login: Shared<Option<Vec<String>>>,
}

/// A group of clients, each with a thread. They end with this value.
#[derive(Default)]
pub struct Writers {
    /// A step is an acknowledged write.
    crew: Crew,
    records: Vec<Record>,
}

impl Writers {
    /// Starts a client for each plan, on the host of the calling thread.
    pub fn start(plans: impl IntoIterator<Item = Plan>) -> Writers {
        let mut writers = Writers::default();
        for plan in plans {
            let record = Record {
                plan: plan.into(),
                begun: Instant::now(),
                ledger: Shared::default(),
                done: Shared::default(),
                other_login: Shared::default(),
            };
            let mut client = Client::new(record.clone());
            writers.records.push(record);
            writers.crew.repeat(move |traffic| client.take_turn(traffic));
        }
        writers
    }

    /// Waits until each client has this number of further writes.
    #[track_caller]
    pub fn await_more(&self, more: usize) {
        self.begin_round();
        await_that("all clients write", || self.have_written(more));
    }

    /// Whether each client has written more than this in the present round.
    pub fn have_written(&self, count: usize) -> bool {
        self.crew.laggard(count).is_none()
    }

    pub fn begin_round(&self) {
        self.crew.begin_round();
    }

    /// Lets the clients try this password when a server refuses the other one.
    pub fn add_password(&self, password: &str) {
        for record in &self.records {
            *record.other_login.lock() = Some(vec![password.to_owned()]);
        }
    }

    /// No client writes while the result lives.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.crew.gate.write().expect("a panic in a pause ends the run")
    }

    /// Waits until each client has ended its last write.
    pub fn finish(&mut self) {
        self.crew.finish();
    }

    pub(crate) fn writes(&self) -> Vec<Write> {
        self.records.iter().flat_map(|record| record.ledger.lock().writes.clone()).collect()
    }

    pub fn acknowledged(&self) -> usize {
        self.records.iter().map(|record| record.done.lock().len()).sum()
    }

    /// The longest outage of each client by itself, after `since` and its start. The writes of one must not hide that another waits.
    pub fn longest_wait(&self, since: Instant) -> Duration {
        let wait = |record: &Record| outage(&record.ledger.lock().writes, since.max(record.begun));
        self.records.iter().map(wait).max().unwrap_or_default()
    }

    /// The latency that this share of the writes has not exceeded.
    pub fn latency(&self, share: f64) -> Duration {
        let mut all = Vec::from_iter(self.records.iter().flat_map(|record| record.done.get().into_values()));
        all.sort_unstable_by_key(|(_, latency)| *latency);
        let (_, latency) = all[((all.len() - 1) as f64 * share) as usize];
        latency
    }

    /// How often the clients have noticed each thing since the last call.
    pub fn take_notices(&self) -> BTreeMap<Notice, usize> {
        let mut all = BTreeMap::new();
        for (notice, count) in self.records.iter().flat_map(|record| std::mem::take(&mut record.ledger.lock().notices))
        {
            *all.entry(notice).or_default() += count;
        }
        all
    }

    /// Ends the clients, and returns the writes that are missing. `members` sends SMEMBERS for a key.
    pub(crate) fn lost_by(&mut self, mut members: impl FnMut(&str) -> Option<Reply>) -> Result<Vec<Write>, String> {
        self.finish();
        let mut lost = Vec::new();
        for record in &self.records {
            let mut held = Vec::<BTreeSet<u64>>::new();
            for key in &record.plan.keys {
                let set = members(key).filter(|reply| matches!(reply, Reply::Array(_) | Reply::Set(_)));
                held.push(numbers(set.ok_or_else(|| format!("no server returns the set {key}"))?));
            }
            let done = record.done.lock();
            let is_held =
                |write: &Write| done.get(&write.number).is_some_and(|(key, _)| held[*key].contains(&write.number));
            lost.extend(record.ledger.lock().writes.iter().filter(|write| !is_held(write)));
        }
        Ok(lost)
    }

    /// Ends the clients, and reads their sets at this server, or in its cluster.
    ///
    /// # Panics
    /// If an acknowledged write is missing, or there is none.
    #[track_caller]
    pub fn require_at(&mut self, server: &Server) {
        let login = self.records[0].plan.directory.get().login;
        let directory = Directory { login, ..Directory::new(Discovery::Nodes, vec![server.address()]) };
        let mut router = Router::with(directory.into(), Limits::of(TIMEOUT));
        let lost = self.lost_by(|key| Some(router.call(key.as_bytes(), &[b"SMEMBERS", key.as_bytes()])));
        let lost = lost.unwrap_or_else(|why| panic!("{why}")).len();
        assert!(lost == 0 && self.acknowledged() > 0, "{lost} of {} acknowledged writes are lost", self.acknowledged());
    }
}

impl std::fmt::Display for Writers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} writes, p99.9 {:.1?}, worst {:.1?}", self.acknowledged(), self.latency(0.999), self.latency(1.0))
    }
}

/// The index of a key, and when its write was due.
type Due = (usize, Instant);

struct Client {
    record: Record,
    writer: Writer,
    /// The number of writes that have become due.
    count: usize,
    /// Those of them that are not acknowledged yet.
    open: Vec<Due>,
    /// For each key, the last number that the client has read back.
    read_back: BTreeMap<usize, u64>,
}

impl Client {
    fn new(record: Record) -> Client {
        let Plan { directory, limits, insists, .. } = Plan::clone(&record.plan);
        let writer = Writer { router: Router::with(directory, limits), ledger: record.ledger.clone(), insists };
        Client { record, writer, count: 0, open: Vec::new(), read_back: BTreeMap::new() }
    }

    /// Tries each write that is due once.
    fn take_turn(&mut self, traffic: &Traffic) -> Duration {
        let plan = Arc::clone(&self.record.plan);
        let now = Instant::now();
        let (window, pause) = match plan.pace {
            Pace::Pause(pause) => (1, pause),
            Pace::Rate(_) => (plan.keys.len(), SHORT_PAUSE),
        };
        while self.open.len() < window {
            let due = match plan.pace {
                Pace::Pause(_) => now,
                Pace::Rate(rate) => self.record.begun + Duration::from_secs(1) / rate * self.count as u32,
            };
            if due > now {
                break;
            }
            self.open.push((self.count % plan.keys.len(), due));
            self.count += 1;
        }
        let mut batches = BTreeMap::<Option<SocketAddr>, Vec<Due>>::new();
        for (key, due) in std::mem::take(&mut self.open) {
            batches.entry(self.writer.router.route(plan.keys[key].as_bytes())).or_default().push((key, due));
        }
        for batch in batches.into_values() {
            self.send(&plan, &batch, traffic);
        }
        self.change_login();
        if self.open.is_empty() { pause } else { pause.max(SHORT_PAUSE) }
    }

    /// Sends writes whose keys have the same server.
    fn send(&mut self, plan: &Plan, batch: &[Due], traffic: &Traffic) {
        let numbers = Vec::from_iter(batch.iter().map(|_| self.writer.next_number()));
        let line = |((key, _), number): (&Due, &u64)| format!("SADD {} {number}", plan.keys[*key]);
        let (first, _) = batch[0];
        let replies = self.writer.send(&plan.keys[first], &Vec::from_iter(batch.iter().zip(&numbers).map(line)));
        for (place, (&(key, due), number)) in batch.iter().zip(numbers).enumerate() {
            let own = replies.as_ref().map(|replies| vec![replies[place].clone()]).map_err(Notice::clone);
            let Some(reply) = self.writer.last_reply(own) else {
                self.open.push((key, due));
                continue;
            };
            assert_eq!(reply, Reply::Int(1), "the reply to SADD {} {number}", plan.keys[key]);
            self.record.done.lock().insert(number, (key, due.elapsed()));
            self.writer.record(number);
            if !plan.reads_back || self.reads(&plan.keys[key], key, number).is_some() {
                traffic.step();
            }
        }
    }

    /// `None` if the read fails.
    fn reads(&mut self, name: &str, key: usize, number: u64) -> Option<()> {
        let earlier = *self.read_back.entry(key).or_insert(number);
        let found = self.writer.ask(name, &[format!("SMISMEMBER {name} {earlier} {number}")])?;
        if found.items() != [Reply::Int(1), Reply::Int(1)] {
            println!("{name} lacks {earlier} or {number}: {found:?}");
            self.writer.notice(Notice::StaleRead);
        }
        self.read_back.insert(key, number);
        Some(())
    }

    /// Connects again after NOAUTH, with the other login if there is one.
    fn change_login(&mut self) {
        let is_refusal = |notice: &mut Notice| matches!(notice, Notice::Error(text) if text.starts_with("NOAUTH"));
        if self.record.ledger.lock().last_notice.take_if(is_refusal).is_some() {
            let plan = &self.record.plan;
            if let Some(other) = &mut *self.record.other_login.lock() {
                std::mem::swap(other, &mut plan.directory.lock().login);
            }
            self.writer.router = Router::with(plan.directory.clone(), plan.limits);
        }
    }
}

/// For how long two servers were primaries: `old` still accepted new writes after another one had acknowledged its first.
pub(crate) fn overlap(writes: &[Write], old: SocketAddr) -> Duration {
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
