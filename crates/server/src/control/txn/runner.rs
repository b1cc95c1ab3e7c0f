//! The threads for requests on several shards that run scripts, combine values, or use the server or whole databases.
//!
//! Each attempt has a thread of its own, which sleeps while the owners answer. It gets that thread before it takes any lock.

mod batch;
mod combining;
mod databases;
mod exchange;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Sender};
use parking_lot::Mutex;
use quorate_cluster::Map;
use quorate_commands::{Args, Origin, Readers};
use quorate_stdx::{Rng, UnixMs};
use quorate_txn::{Ran, RequestId};

use self::exchange::{Exchange, Over};
use super::Done;
use super::query::borrowed;
use super::sequence;
use super::work::{Product, Work};
use crate::data::clients::client::{Peer, Session, Socket};
use crate::data::clients::sessions::Private;
use crate::data::published::{Published, Role};
use crate::data::request::call::{Access, Cx, Local};
use crate::data::request::nested::run_nested;
use crate::data::state::Data;
use crate::data::stats::Verdict;
use crate::data::table::table;
use crate::data::txn::{DRIVER, Inbox, Job, JobKind, RUNNERS};

struct Task {
    request: RequestId,
    job: Arc<Job>,
    may_batch: bool,
    instant: Arc<OnceLock<UnixMs>>,
    map: Arc<Map>,
    answers: Receiver<Vec<Vec<u8>>>,
}

/// The way from a thread to the driver.
#[derive(Clone)]
pub(super) struct Results {
    pub(super) sender: Sender<Done>,
    pub(super) inbox: Inbox,
}

impl Results {
    fn send(&self, done: Done) {
        // The driver ends only with the process.
        let _ = self.sender.send(done);
        self.inbox.wake();
    }
}

pub(super) struct Runners {
    results: Results,
    task_sender: Sender<Task>,
    /// Each thread gets a clone.
    task_receiver: Receiver<Task>,
    threads: usize,
    idle: Arc<AtomicUsize>,
}

impl Runners {
    pub(super) fn new(results: Results) -> Runners {
        let (task_sender, task_receiver) = crossbeam_channel::unbounded();
        Runners { results, task_sender, task_receiver, threads: 0, idle: Arc::default() }
    }

    /// Begins an attempt, and returns the way for its answers.
    pub(super) fn begin(
        &mut self,
        data: &Arc<Data>,
        request: RequestId,
        work: &Work,
        map: Arc<Map>,
    ) -> Sender<Vec<Vec<u8>>> {
        let (sender, answers) = crossbeam_channel::bounded(1);
        let instant = work.timing.instant.clone().unwrap_or_default();
        let task = Task { request, job: Arc::clone(&work.job), may_batch: work.may_batch, instant, map, answers };
        let _ = self.task_sender.send(task);
        let has_thread = self.idle.try_update(Ordering::AcqRel, Ordering::Acquire, |idle| idle.checked_sub(1)).is_ok();
        if !has_thread && self.threads < RUNNERS {
            let data = Arc::clone(data);
            let tasks = self.task_receiver.clone();
            let results = self.results.clone();
            let number = self.threads + 1;
            let idle = Arc::clone(&self.idle);
            let work = move || {
                let mut runner = Runner::new(data, number, results);
                for task in tasks {
                    let done = runner.run(task);
                    idle.fetch_add(1, Ordering::AcqRel);
                    if let Some(done) = done {
                        runner.results.send(done);
                    }
                }
            };
            let is_started = std::thread::Builder::new().name("txn-runner".to_owned()).spawn(work).is_ok();
            self.threads += usize::from(is_started);
            assert!(self.threads > 0, "the limit on threads leaves a reserve");
        }
        sender
    }
}

struct Runner {
    data: Arc<Data>,
    results: Results,
    client: Private,
    local: Local,
    /// The published state from which that of `local` is made.
    generation: u64,
}

/// A client for commands that no connection has sent.
pub(super) fn private_client(data: &Data) -> Private {
    let socket = Socket::absent().expect("the limit on open files leaves a reserve");
    Private::new(Session::new(socket, Peer::Unix(String::new()), data.mono()))
}

/// The published state for a thread that has no keys. The owners have the gates and the slot maps.
fn without_gates(published: &Published) -> Published {
    Published { role: Role::Primary, cluster: None, fast_path: true, measures_load: false, ..published.clone() }
}

impl Runner {
    fn new(data: Arc<Data>, number: usize, results: Results) -> Runner {
        let mut local = Local::new(data.published(), data.txn.statistics_of(number), DRIVER);
        local.logs_by_slot = true;
        Runner { client: private_client(&data), data, results, local, generation: u64::MAX }
    }

    /// Runs an attempt to its end. `None` if the coordinator has given it up.
    fn run(&mut self, task: Task) -> Option<Done> {
        let Runner { data, results, client, local, generation } = self;
        let published = data.generation.load(Ordering::Acquire);
        if std::mem::replace(generation, published) != published {
            local.adopt(Arc::new(without_gates(&data.published())));
        }
        let request = task.request;
        let job = Arc::clone(&task.job);
        let exchange = Arc::new(Mutex::new(Exchange::new(task, results.clone())));
        let (client, mut session) = client.split();
        session.become_superuser();
        session.db = job.db;
        session.protocol = job.protocol;
        session.peer = job.asker.peer();
        session.user = job.user.clone();
        session.unrestricted = job.is_unrestricted;

        let now = data.now();
        let started = local.ticker.now();
        let Product { mut reply, .. } = Product::of(&job);
        let scope = &local.published.scope(now.unix, Rng::new(rand::random()));
        let access = Access::Withheld;
        let origin = Origin::Transaction;
        let command = exec();
        local.remote = Some(Arc::clone(&exchange) as _);
        let out = &mut reply;
        let mut cx = Cx {
            data,
            client,
            session,
            access,
            scope,
            local,
            net: None,
            out,
            output_limit: job.limit,
            now,
            origin,
            command,
        };
        run_calls(&mut cx, &job, &exchange);
        let db = cx.session.db;
        let nanos = cx.local.ticker.since(started);
        local.remote = None;
        if job.kind == JobKind::Transaction {
            local.count_call(exec(), nanos, Verdict::Done);
        }
        local.meter.tell(&data.memory);

        let ran = exchange.lock().end(reply.len() > job.limit);
        match ran {
            Ok(notes) => Some(Done { request, ran: Ran::Complete, product: Some(Product { reply, db, notes }) }),
            Err(Over::Failed(reply)) => Some(Done { request, ran: Ran::Failed(reply), product: None }),
            Err(Over::Again) => Some(Done { request, ran: Ran::Again, product: None }),
            Err(Over::Abandoned) => None,
        }
    }
}

pub(super) fn exec() -> &'static crate::data::table::Command {
    table().by_own_name("exec")
}

fn run_calls(cx: &mut Cx<'_, '_>, job: &Job, exchange: &Mutex<Exchange>) {
    let mut rest = &job.calls[..];
    let mut watched = job.watched.as_ref();
    while !exchange.lock().is_over() && (!rest.is_empty() || watched.is_some()) {
        let mut guard = exchange.lock();
        let is_taken = |call: &&crate::data::txn::Call| {
            call.refusal.is_some() || sequence::takes(&guard.task.map, call.command, Args::new(&borrowed(&call.words)))
        };
        let (calls, others) = rest.split_at(rest.iter().take_while(is_taken).count());
        guard.run_sequence(cx, watched.take(), calls);
        drop(guard);
        let Some((call, others)) = others.split_first() else { return };
        run_nested(cx, call.command, Args::new(&borrowed(&call.words)), Origin::Transaction, Readers::All);
        rest = others;
    }
}
