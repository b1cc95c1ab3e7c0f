//! A client that increments counters at a steady rate, and reports what it has noticed.
//! It follows the redirections of a cluster. Outside of one, it tries the seeds until it finds the primary.
//!
//! A latency counts from the moment at which the request was due. So a pause shows in all requests that it delays.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use crate::router::{Directory, Discovery, Limits, Router, Unanswered};
use crate::traffic::Crew;
use crate::{Shared, TIMEOUT, Traffic, pause};

const KEYS: usize = 500;
/// The pause between two batches of requests.
const BATCH_PAUSE: Duration = Duration::from_millis(2);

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
        let count = self.latencies.len();
        let p999 = self.latency(0.999);
        let worst = self.latency(1.0);
        write!(f, "{count} requests, p99.9 {p999:.1?}, worst {worst:.1?}, {} lost, errors {:?}", self.lost, self.errors)
    }
}

/// The client's thread. It ends with this value.
pub struct Steady {
    counters: Shared<Counters>,
    crew: Crew,
}

impl Steady {
    /// Starts the client in the network namespace of the calling thread, and waits until it has used all counters.
    pub fn start(plan: Plan) -> Steady {
        let directory =
            Directory { login: Vec::from_iter(plan.password), ..Directory::new(Discovery::Nodes, plan.seeds) };
        let router = Router::with(directory.into(), Limits { connect: plan.timeout, reply: plan.timeout });
        let counters = Shared::from(Counters { values: vec![0; KEYS], router, report: Report::default() });
        let mut steady = Steady { counters: counters.clone(), crew: Crew::default() };
        let begun = Instant::now();
        let interval = Duration::from_secs(1) / plan.rate;
        steady.crew.repeat(move |traffic| counters.lock().take_turn(begun, interval, traffic));
        steady.await_round();
        steady
    }

    fn await_round(&self) {
        // The first of these may be under way already.
        for traffic in self.crew.traffic() {
            traffic.await_steps(2 * KEYS as u64);
        }
    }

    /// Lets the client use all counters once more, so that it notices each loss.
    ///
    /// # Panics
    /// If a request finds no node for 30 s.
    pub fn finish(mut self) -> Report {
        self.await_round();
        self.crew.finish();
        let mut report = std::mem::take(&mut self.counters.lock().report);
        report.latencies.sort_unstable();
        report
    }
}

struct Counters {
    /// The last reply for each counter.
    values: Vec<i64>,
    router: Router,
    report: Report,
}

/// The index of a counter, and when its increment was due.
type Request = (usize, Instant);

impl Counters {
    /// Repeats the requests that are due until all are done.
    fn take_turn(&mut self, begun: Instant, interval: Duration, traffic: &Traffic) -> Duration {
        let now = Instant::now();
        let next = self.report.latencies.len();
        let requests = (next..next + KEYS).map(|number| (number % KEYS, begun + interval * number as u32));
        let mut open: Vec<Request> = requests.take_while(|(_, due)| *due <= now).collect();
        while let Some((first, _)) = open.first() {
            crate::assert_in_time!(now.elapsed() < TIMEOUT, "no node takes a write: {:?}", self.report.errors);
            let mut owner = |key| self.router.route(name(key).as_bytes()).expect("there is a seed");
            let to = owner(*first);
            let batch: Vec<Request> = open.extract_if(.., |(key, _)| owner(*key) == to).collect();
            open.extend(self.send(to, batch));
        }
        for _ in next..self.report.latencies.len() {
            traffic.step();
        }
        BATCH_PAUSE
    }

    /// Returns the requests that must be repeated.
    fn send(&mut self, to: SocketAddr, mut batch: Vec<Request>) -> Vec<Request> {
        let requests: Vec<[String; 2]> = batch.iter().map(|(key, _)| ["INCR".to_owned(), name(*key)]).collect();
        match self.router.exchange(to, &requests) {
            Ok(replies) => {
                let mut replies = replies.iter();
                batch.retain(|request| !replies.next().is_some_and(|reply| self.note(*request, reply)));
            }
            Err(Unanswered::NotSent(kind) | Unanswered::Broken(kind)) => {
                *self.report.errors.entry(kind.to_string()).or_default() += 1;
                pause();
            }
        }
        batch
    }

    /// Returns whether the request is done.
    fn note(&mut self, (key, due): Request, reply: &Reply) -> bool {
        let error = match reply {
            Reply::Int(value) => {
                self.report.lost += (self.values[key] + 1 - value).max(0);
                self.values[key] = *value;
                self.report.latencies.push(due.elapsed());
                return true;
            }
            Reply::Error(error) => String::from_utf8_lossy(error).into_owned(),
            other => format!("{other:?}"),
        };
        if !error.starts_with("MOVED ") {
            *self.report.errors.entry(error).or_default() += 1;
        }
        false
    }
}

fn name(counter: usize) -> String {
    format!("counter:{counter}")
}
