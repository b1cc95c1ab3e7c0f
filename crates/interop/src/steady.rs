//! A client that increments counters at a steady rate, and reports what it has noticed.
//! It follows the redirections of a cluster. Outside of one, it tries the seeds until it finds the primary.
//!
//! A latency counts from the moment at which the request was due. So a pause shows in all requests that it delays.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, io};

use quorate_client::{Client, Reply};

use crate::{TIMEOUT, await_that, pause};

const KEYS: usize = 500;

pub struct Plan {
    /// The nodes to ask first, and after a broken connection.
    pub seeds: Vec<SocketAddr>,
    /// Requests per second.
    pub rate: u32,
    /// A connection counts as broken after this time without a reply.
    pub timeout: Duration,
    pub password: Option<String>,
}

#[derive(Debug, Default)]
pub struct Report {
    /// Of all requests, in ascending order.
    latencies: Vec<Duration>,
    /// The number of each error other than MOVED, and of broken connections. The client repeats these requests.
    pub errors: BTreeMap<String, usize>,
    /// Acknowledged increments that a counter lacked later.
    pub lost: i64,
}

impl Report {
    /// The latency that this share of the requests has not exceeded.
    pub fn latency(&self, share: f64) -> Duration {
        self.latencies[((self.latencies.len() - 1) as f64 * share) as usize]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, p999, worst) = (self.latencies.len(), self.latency(0.999), self.latency(1.0));
        write!(f, "{count} requests, p99.9 {p999:.1?}, worst {worst:.1?}, {} lost, errors {:?}", self.lost, self.errors)
    }
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    answered: AtomicU64,
}

/// The client's thread. It ends with this value.
pub struct Steady {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Report>>,
}

impl Steady {
    /// Starts the client in the network namespace of the calling thread, and waits until it has used all counters.
    pub fn start(plan: Plan) -> Steady {
        let shared = Arc::<Shared>::default();
        let counters = vec![Counter { owner: plan.seeds[0], value: 0 }; KEYS];
        let writer = Writer { plan, counters, clients: HashMap::new(), report: Report::default() };
        let theirs = Arc::clone(&shared);
        let steady = Steady { shared, thread: Some(std::thread::spawn(move || writer.run(&theirs))) };
        steady.await_round();
        steady
    }

    fn await_round(&self) {
        let answered = || self.shared.answered.load(Ordering::Relaxed);
        // The first of these may be under way already.
        let goal = answered() + 2 * KEYS as u64;
        await_that("the client has incremented all counters", || answered() >= goal);
    }

    /// Lets the client use all counters once more, so that it notices each loss.
    ///
    /// # Panics
    /// If a request finds no node for 30 s.
    pub fn finish(mut self) -> Report {
        self.await_round();
        let thread = self.thread.take().expect("only this function takes it");
        drop(self);
        thread.join().expect("the client gets its replies")
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone)]
struct Counter {
    owner: SocketAddr,
    /// The last reply.
    value: i64,
}

struct Writer {
    plan: Plan,
    counters: Vec<Counter>,
    clients: HashMap<SocketAddr, Client>,
    report: Report,
}

/// The index of a counter, and when its increment was due.
type Request = (usize, Instant);

impl Writer {
    fn run(mut self, shared: &Shared) -> Report {
        let (begun, interval) = (Instant::now(), Duration::from_secs(1) / self.plan.rate);
        while !shared.is_over.load(Ordering::Relaxed) {
            pause();
            let (now, next) = (Instant::now(), self.report.latencies.len());
            let requests = (next..next + KEYS).map(|number| (number % KEYS, begun + interval * number as u32));
            let mut open: Vec<Request> = requests.take_while(|(_, due)| *due <= now).collect();
            while let Some((first, _)) = open.first() {
                crate::assert_in_time!(now.elapsed() < TIMEOUT, "no node takes a write: {:?}", self.report.errors);
                let to = self.counters[*first].owner;
                let batch: Vec<Request> = open.extract_if(.., |(key, _)| self.counters[*key].owner == to).collect();
                open.extend(self.send(to, batch));
            }
            shared.answered.store(self.report.latencies.len() as u64, Ordering::Relaxed);
        }
        self.report.latencies.sort_unstable();
        self.report
    }

    /// Returns the requests that must be repeated.
    fn send(&mut self, to: SocketAddr, batch: Vec<Request>) -> Vec<Request> {
        match self.exchange(to, &batch) {
            Ok(replies) => batch
                .into_iter()
                .zip(replies)
                .filter(|(request, reply)| !self.note(*request, reply))
                .map(|(request, _)| request)
                .collect(),
            Err(error) => {
                *self.report.errors.entry(error.kind().to_string()).or_default() += 1;
                self.leave(to);
                pause();
                batch
            }
        }
    }

    /// Turns to the next seed with the counters of a server.
    fn leave(&mut self, server: SocketAddr) {
        self.clients.remove(&server);
        self.plan.seeds.rotate_left(1);
        let next = self.plan.seeds.iter().copied().find(|seed| *seed != server).unwrap_or(server);
        self.counters.iter_mut().filter(|counter| counter.owner == server).for_each(|counter| counter.owner = next);
    }

    fn exchange(&mut self, to: SocketAddr, batch: &[Request]) -> io::Result<Vec<Reply>> {
        let client = match self.clients.entry(to) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let mut client = Client::connect(to, self.plan.timeout)?;
                if let Some(password) = &self.plan.password {
                    client.call(&["AUTH", password])?;
                }
                place.insert(client)
            }
        };
        batch.iter().for_each(|(key, _)| client.push(&["INCR", &format!("counter:{key}")]));
        client.flush()?;
        let receive = |_| match client.receive()? {
            Reply::Error(text) if text.starts_with(b"READONLY") => Err(io::ErrorKind::PermissionDenied.into()),
            reply => Ok(reply),
        };
        batch.iter().map(receive).collect()
    }

    /// Returns whether the request is done.
    fn note(&mut self, (key, due): Request, reply: &Reply) -> bool {
        let counter = &mut self.counters[key];
        let error = match reply {
            Reply::Int(value) => {
                self.report.lost += (counter.value + 1 - value).max(0);
                counter.value = *value;
                self.report.latencies.push(due.elapsed());
                return true;
            }
            Reply::Error(error) => String::from_utf8_lossy(error).into_owned(),
            other => format!("{other:?}"),
        };
        match error.strip_prefix("MOVED ").and_then(|rest| rest.split(' ').nth(1)?.parse().ok()) {
            Some(owner) => {
                let old = std::mem::replace(&mut counter.owner, owner);
                // Like a library, this client closes its connection to a node without slots.
                if self.counters.iter().all(|counter| counter.owner != old) {
                    self.clients.remove(&old);
                }
            }
            None => *self.report.errors.entry(error).or_default() += 1,
        }
        false
    }
}
