//! Ends the spanning requests of this node's clients: answers them, or lets a blocking one wait.
//!
//! A blocking command runs without blocking. If it gets nothing, the owners of its keys are asked to tell when one of these may serve
//! it (`awaits.rs`). Then it runs again. It holds no lock in between.
//!
//! A batch has one receipt, and a fence waits for its end. So the request of a remote session waits only for a moment, and then goes back
//! to its gateway for the next attempt.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::{Args, Group, Split, Timeout, split};
use quorate_gateway::{Reads, WATCH_INTERVAL};
use quorate_resp::ReplyWriter;
use quorate_stdx::UnixMs;
use quorate_txn::{Host as _, Outcome, RequestId};

use super::host::Node;
use super::links::Purpose;
use super::query::{
    Key, Message, StreamVersion, TOO_LONG_HEAD, Version, Wait, WaiterId, borrowed, error_reply, number_of,
};
use super::runner::exec;
use super::work::{Attempt, Product, Work};
use crate::data::mailbox::ThreadMessage;
use crate::data::txn::{InDoubt, Job, JobKind, Spanned};

/// The interval at which a waiting request renews its wait. That finds new owners, and clients that are gone.
pub(super) const RENEWAL: Duration = Duration::from_secs(1);
/// The interval at which a request runs again that the passing of time may serve.
const RERUN_INTERVAL: Duration = Duration::from_millis(100);
const TIMED_OUT: &str = "LOADING A shard was unavailable or its keys were locked for 4 seconds. Nothing was done";

struct Waiting {
    timeout: Timeout,
    /// Its last attempt has replaced a `$` in its words.
    has_new_ids: bool,
    kind: &'static str,
    /// The passing of time may serve it.
    polls: bool,
    keys: Vec<(Key, Version)>,
    /// Identifies the present calls to the owners.
    round: u64,
    /// The next time to look at the request; `None` while it runs again.
    due: Option<UnixMs>,
}

#[derive(Default)]
pub(super) struct Blocked {
    waiting: HashMap<RequestId, Waiting>,
    timers: BTreeSet<Timer>,
}

/// The earliest sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    due: UnixMs,
    request: RequestId,
}

impl Blocked {
    /// The time until [`Blocked::tick`] has work.
    pub(super) fn time_left(&self, now: UnixMs) -> Option<Duration> {
        let timer = self.timers.first()?;
        let millis = u64::try_from(timer.due.0 - now.0).unwrap_or(0);
        Some(Duration::from_millis(millis))
    }

    pub(super) fn finish(&mut self, node: &mut Node, request: RequestId, outcome: Outcome) {
        let server = &node.server;
        let earlier = self.waiting.remove(&request);
        let work = node.works.get_mut(&request).expect("a request doesn't end while it runs");
        let counters = &server.txn.counters;
        let is_too_long = matches!(&outcome, Outcome::Refused(reply) if reply.starts_with(TOO_LONG_HEAD));
        if is_too_long && work.job.limit < work.job.longest_reply {
            let job = Box::new(Job::clone(&work.job));
            node.works.remove(&request);
            let worker = job.worker;
            server.send_to_worker(
                worker,
                ThreadMessage::Spanned { client: job.client, spanned: Spanned::NeedsRoom(job) },
            );
            return;
        }
        let is_here = matches!(work.attempt, Attempt::Here(..));
        let counter = match &outcome {
            Outcome::Refused(reply) if reply.starts_with(b"-") => &counters.refused,
            Outcome::Committed | Outcome::Refused(_) => &counters.committed,
            Outcome::TimedOut => &counters.timed_out,
            Outcome::Unknown => &counters.unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        work.attempt = Attempt::None;
        if is_here && work.job.kind == JobKind::Transaction {
            node.store.count(exec());
        }
        match outcome {
            Outcome::Committed => server.txn.note_spanning(server, work.product.notes.keys.iter().map(Vec::as_slice)),
            Outcome::Refused(reply) => return answer(node, request, Some(Err(reply))),
            Outcome::TimedOut => return answer(node, request, Some(Err(error_reply(TIMED_OUT)))),
            Outcome::Unknown => return answer(node, request, None),
        }
        let Some(mut waiting) = wait_of(work, node.store.now.unix) else { return answer(node, request, Some(Ok(()))) };
        waiting.timeout = earlier.map_or(waiting.timeout, |earlier| earlier.timeout);
        self.waiting.insert(request, waiting);
        self.renew(node, request);
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// An owner has answered a wait. Returns whether the request must run again.
    pub(super) fn wake(&mut self, node: &mut Node, request: RequestId, round: u64) -> bool {
        let Some(waiting) = self.waiting.get_mut(&request).filter(|waiting| waiting.round == round) else {
            return false;
        };
        let Some(due) = waiting.due.take_if(|_| node.works.get(&request).is_some_and(|work| !work.job.is_abandoned()))
        else {
            return false;
        };
        let was_waiting = self.timers.remove(&Timer { due, request });
        if node.works[&request].job.write_right.is_some() {
            self.hand_back(node, request);
            return false;
        }
        was_waiting
    }

    /// Returns the request of a remote session to its gateway, with the time that it has left.
    fn hand_back(&mut self, node: &mut Node, request: RequestId) {
        let waiting = self.waiting.remove(&request).expect("only a waiting request goes back");
        let Work { job, .. } = node.works.remove(&request).expect("a request is answered once");
        let mut words = job.calls[0].words.clone();
        waiting.timeout.shorten(&mut words, node.store.now.unix);
        let mut request = Vec::new();
        quorate_resp::encode_request(&mut request, &words);
        node.server.send_to_worker(
            job.worker,
            ThreadMessage::Spanned { client: job.client, spanned: Spanned::StillBlocked { request } },
        );
    }

    /// Returns the requests that must run again.
    pub(super) fn tick(&mut self, node: &mut Node) -> Vec<RequestId> {
        let mut again = Vec::new();
        while let Some(&Timer { due, request }) = self.timers.first()
            && due <= node.store.now.unix
        {
            self.timers.pop_first();
            let is_in_time =
                |waiting: &&mut Waiting| waiting.timeout.until.is_none_or(|until| node.store.now.unix < until);
            match self.waiting.get_mut(&request).filter(is_in_time) {
                Some(_) if node.works[&request].job.write_right.is_some() => self.hand_back(node, request),
                Some(waiting) if waiting.polls && !node.works[&request].job.is_abandoned() => {
                    waiting.due = None;
                    again.push(request);
                }
                _ => self.renew(node, request),
            }
        }
        again
    }

    /// Asks the owners of the keys to wake a request, unless its timeout has passed or its client is gone.
    fn renew(&mut self, node: &mut Node, request: RequestId) {
        let now = node.store.now.unix;
        let round = node.next_serial();
        let waiting = self.waiting.get_mut(&request).expect("a request with a timer waits");
        let work = node.works.get_mut(&request).expect("a waiting request doesn't run");
        if waiting.timeout.until.is_some_and(|until| until <= now) || work.job.is_abandoned() {
            work.product.reply.clear();
            ReplyWriter::new(&mut work.product.reply, work.job.protocol).null_array();
            self.waiting.remove(&request);
            return answer(node, request, Some(Ok(())));
        }
        let interval = match work.job.write_right {
            // After a failover, a second `$` would skip entries.
            Some(_) if waiting.has_new_ids => Duration::ZERO,
            _ if waiting.polls => RERUN_INTERVAL,
            Some(_) => WATCH_INTERVAL,
            None => RENEWAL,
        };
        let renewal = UnixMs(now.0 + interval.as_millis() as i64);
        let due = waiting.timeout.until.map_or(renewal, |until| until.min(renewal));
        waiting.round = round;
        waiting.due = Some(due);
        self.timers.insert(Timer { due, request });
        let waiter = WaiterId { process: node.process, client: work.job.client.0 };
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for (key, version) in &waiting.keys {
            by_owner.entry(node.owner(number_of(key.slot()))).or_default().push((key.clone(), *version));
        }
        for (owner, keys) in by_owner.into_iter().filter_map(|(owner, keys)| Some((owner?, keys))) {
            let message = Message::Await { wait: Wait { waiter, kind: waiting.kind.into(), keys } };
            node.send(owner, message, Some(Purpose::Wait(request, round)));
        }
    }
}

/// Sends the end of a request to its client: that it is done, its reply if it is not, or `None` if the outcome is unknown.
fn answer(node: &mut Node, request: RequestId, end: Option<Result<(), Vec<u8>>>) {
    let Work { job, product, decision, goes_back, .. } =
        node.works.remove(&request).expect("a request is answered once");
    let Product { reply, db, notes } = product;
    let spanned = match end {
        _ if goes_back => Spanned::HandedBack { request: request_of(&job) },
        Some(Ok(())) => Spanned::Done { reply, db, has_written: notes.has_written, reads: notes.reads },
        Some(Err(reply)) => Spanned::NotDone { reply },
        // The gateway of a remote session with receipts asks for itself.
        None if let Some(decision) = decision
            && job.recorder().is_none() =>
        {
            let waits_on = job.is_blocking() && split::is_null(&reply);
            // The decider no longer tracks keys for the client.
            let reads = if notes.reads == Reads::None { Reads::None } else { Reads::Untracked };
            let done = (!waits_on).then_some(Spanned::Done { reply, db, has_written: notes.has_written, reads });
            Spanned::InDoubt(Box::new(InDoubt { decision, job: Job::clone(&job), done }))
        }
        None => Spanned::Unknown,
    };
    node.server.send_to_worker(job.worker, ThreadMessage::Spanned { client: job.client, spanned });
}

/// The request of a remote session's job, in RESP. The gateway still has the queue of a transaction.
fn request_of(job: &Job) -> Vec<u8> {
    let mut request = Vec::new();
    match job.kind {
        JobKind::Transaction => quorate_resp::encode_request(&mut request, &[b"EXEC"]),
        JobKind::Command | JobKind::Pipeline => quorate_resp::encode_request(&mut request, &job.calls[0].words),
    }
    request
}

/// The wait of a blocking command that has got nothing. Replaces each `$` of an XREAD by the id that it stands for.
fn wait_of(work: &mut Work, now: UnixMs) -> Option<Waiting> {
    let call =
        work.job.calls.first().filter(|_| work.job.kind == JobKind::Command && split::is_null(&work.product.reply))?;
    let spec = call.command.spec;
    let block = split::block(call.command.spec, Args::new(&borrowed(&call.words)), now)?;
    let versions: HashMap<_, _> = HashMap::from_iter(std::mem::take(&mut work.product.notes.versions));
    let keys = Vec::from_iter(
        block.keys.iter().map(|key| (Key::new(work.job.db, key), versions.get(&**key).copied().flatten())),
    );
    let mut has_new_ids = false;
    if spec.split == Split::Streams {
        let words = &mut Arc::make_mut(&mut work.job).calls[0].words;
        let ids = words.len() - keys.len();
        for (id, (_, version)) in words[ids..].iter_mut().zip(&keys).filter(|(id, _)| matches!(&id[..], b"$" | b"+")) {
            let StreamVersion { ms, seq, .. } = version.unwrap_or_default();
            *id = format!("{ms}-{seq}").into_bytes();
            has_new_ids = true;
        }
    }
    let kind = match spec.group {
        Group::List => "list",
        Group::SortedSet => "zset",
        _ => "stream",
    };
    Some(Waiting { timeout: block.timeout, has_new_ids, kind, polls: block.polls, keys, round: 0, due: None })
}
