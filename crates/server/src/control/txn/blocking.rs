//! Ends the spanning requests of this node's clients: answers them, or lets a blocking one wait.
//!
//! A blocking command runs without blocking. If it gets nothing, the owners of its keys are asked to tell when one of these may serve
//! it (`awaits.rs`). Then it runs again. It holds no lock in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::{Args, Flags, Group};
use quorate_resp::ReplyWriter;
use quorate_stdx::UnixMs;
use quorate_txn::{Host as _, Outcome, RequestId};

use super::host::Node;
use super::links::Purpose;
use super::query::{Key, Message, Version, Wait, borrowed, number_of};
use super::runner::Work;
use super::split::is_null;
use crate::data::clients::mail::Mail;
use crate::data::request::dispatch;

/// The interval at which a waiting request renews its wait. That finds new owners, and clients that are gone.
pub(super) const RENEWAL: Duration = Duration::from_secs(1);
const TIMED_OUT: &[u8] = b"LOADING A shard was unavailable or its keys were locked for 4 seconds. Nothing was done";

struct Waiting {
    /// The end of the client's timeout.
    until: Option<UnixMs>,
    kind: &'static str,
    keys: Vec<(Key, Version)>,
    /// Identifies the present calls to the owners.
    round: u64,
    /// The next time to look at the request; `None` while it runs again.
    due: Option<UnixMs>,
}

#[derive(Default)]
pub(super) struct Blocked {
    waiting: BTreeMap<RequestId, Waiting>,
    timers: BTreeSet<(UnixMs, RequestId)>,
}

impl Blocked {
    /// The time until [`Blocked::tick`] has work.
    pub(super) fn time_left(&self, now: UnixMs) -> Option<Duration> {
        self.timers.first().map(|(at, _)| Duration::from_millis(u64::try_from(at.0 - now.0).unwrap_or(0)))
    }

    pub(super) fn finish(&mut self, node: &mut Node, request: RequestId, outcome: Outcome) {
        let (server, earlier) = (&node.server, self.waiting.remove(&request));
        let work = node.works.get_mut(&request).expect("a request doesn't end while it runs");
        let counters = &server.txn.counters;
        let (counter, error) = match &outcome {
            Outcome::Committed => (&counters.committed, None),
            Outcome::Refused(error) => (&counters.refused, Some(&error[..])),
            Outcome::TimedOut => (&counters.timed_out, Some(TIMED_OUT)),
            Outcome::Unknown => (&counters.unknown, None),
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if let Some(error) = error {
            (work.reply, work.db) = (Vec::new(), work.job.db);
            ReplyWriter::new(&mut work.reply, work.job.protocol).error(error);
        }
        if outcome == Outcome::Committed {
            server.txn.note_spanning(server, work.known.keys().map(|key| &key.name[..]));
            for message in work.messages.drain(..) {
                match message.is_sharded {
                    true => server.pubsub.publish_to_shard(server, &message.channel, &message.payload),
                    false => server.pubsub.publish(server, &message.channel, &message.payload),
                };
                server.drivers().publish_to_cluster(message.is_sharded, &message.channel, &message.payload);
            }
            if let Some(mut waiting) = wait_of(work) {
                waiting.until = earlier.map_or(waiting.until, |earlier| earlier.until);
                self.waiting.insert(request, waiting);
                return self.renew(node, request);
            }
        }
        answer(node, request, outcome != Outcome::Unknown);
    }

    /// An owner has answered a wait. Returns whether the request must run again.
    pub(super) fn wake(&mut self, node: &Node, request: RequestId, round: u64) -> bool {
        let Some(waiting) = self.waiting.get_mut(&request).filter(|waiting| waiting.round == round) else {
            return false;
        };
        let Some(due) =
            waiting.due.take_if(|_| node.works.get(&request).is_some_and(|work| work.job.alive.strong_count() > 0))
        else {
            return false;
        };
        self.timers.remove(&(due, request))
    }

    pub(super) fn tick(&mut self, node: &mut Node) {
        while let Some(&(_, request)) = self.timers.first().filter(|(at, _)| *at <= node.store.now.unix) {
            self.timers.pop_first();
            self.renew(node, request);
        }
    }

    /// Asks the owners of the keys to wake a request, unless its timeout has passed or its client is gone.
    fn renew(&mut self, node: &mut Node, request: RequestId) {
        let (now, round) = (node.store.now.unix, node.next_serial());
        let waiting = self.waiting.get_mut(&request).expect("a request with a timer waits");
        let work = node.works.get_mut(&request).expect("a waiting request doesn't run");
        if waiting.until.is_some_and(|until| until <= now) || work.job.alive.strong_count() == 0 {
            work.reply.clear();
            ReplyWriter::new(&mut work.reply, work.job.protocol).null_array();
            self.waiting.remove(&request);
            return answer(node, request, true);
        }
        let renewal = UnixMs(now.0 + RENEWAL.as_millis() as i64);
        let due = waiting.until.map_or(renewal, |until| until.min(renewal));
        (waiting.round, waiting.due) = (round, Some(due));
        self.timers.insert((due, request));
        let (waiter, mut by_owner) = ((node.process, work.job.client.0), BTreeMap::<_, Vec<_>>::new());
        for (key, version) in &waiting.keys {
            by_owner.entry(node.owner(number_of(key.slot()))).or_default().push((key.clone(), *version));
        }
        for (owner, keys) in by_owner.into_iter().filter_map(|(owner, keys)| Some((owner?, keys))) {
            let message = Message::Await { wait: Wait { waiter, kind: waiting.kind.into(), keys } };
            node.send(owner, message, Some(Purpose::Wait(request, round)));
        }
    }
}

/// Sends the reply to the client. If the outcome is not known, its connection is closed instead.
fn answer(node: &mut Node, request: RequestId, is_known: bool) {
    let Work { job, reply, db, has_written, .. } = *node.works.remove(&request).expect("a request is answered once");
    node.server
        .mail(job.worker, Mail::Spanned { client: job.client, reply: is_known.then_some(reply), db, has_written });
}

/// The wait of a blocking command that has got nothing. Replaces each `$` of an XREAD by the id that it stands for.
fn wait_of(work: &mut Work) -> Option<Waiting> {
    if work.job.is_transaction || !is_null(&work.reply) {
        return None;
    }
    let words = borrowed(&work.job.commands[0]);
    let args = Args::new(&words);
    let spec =
        dispatch::resolve(args).ok().map(|command| command.spec).filter(|spec| spec.flags.has(Flags::BLOCKING))?;
    let (mut indices, now) = (spec.key_indices(args), work.now.unix);
    let until = match spec.name {
        "xread" | "xreadgroup" => {
            let at = (1..*indices.first()? - 1).rfind(|at| args.is(*at, "BLOCK") && args.int(at + 1).is_ok())?;
            args.int(at + 1).ok().filter(|millis| *millis > 0).map(|millis| UnixMs(now.0.saturating_add(millis)))
        }
        "blmpop" | "bzmpop" => args.deadline(1, now).ok()?,
        _ => args.deadline(args.len() - 1, now).ok()?,
    };
    indices.truncate(if matches!(spec.name, "blmove" | "brpoplpush") { 1 } else { usize::MAX });
    let keys = indices.iter().map(|index| Key::new(work.job.db, args.at(*index)));
    let keys: Vec<(Key, Version)> =
        keys.map(|key| (key.clone(), work.known.get(&key).and_then(|known| known.0))).collect();
    let kind = match spec.group {
        Group::List => "list",
        Group::SortedSet => "zset",
        _ => "stream",
    };
    if spec.name == "xread" {
        let ids = &mut work.job.commands[0][indices.last()? + 1..];
        for (id, (_, version)) in ids.iter_mut().zip(&keys).filter(|(id, _)| *id == b"$") {
            let (ms, seq) = version.unwrap_or_default();
            *id = format!("{ms}-{seq}").into_bytes();
        }
    }
    work.known.clear();
    Some(Waiting { until, kind, keys, round: 0, due: None })
}
