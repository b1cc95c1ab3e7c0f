//! The gateway's side of its links: names each batch, and finds the outcome of those whose remote session is lost.
//!
//! A lost batch keeps its client waiting. The gateway sends an [`StatusQuery`] to all primaries, because receipts stay with their shard
//! when a slot moves. It asks until that shard's primary answers, or until the wait limit. It never guesses.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_stdx::{Machine, Mono, Now};

use crate::timers::{ASK_INTERVAL, OTHER_SHARD_INTERVAL};
use crate::wire::query::Grant;
use crate::wire::query::{BatchOutcome, Finding, LogPosition, StatusQuery};
use crate::wire::receipt::Tag;

/// The most that a second run of some requests could do. A batch has the greatest value of its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Effect {
    #[default]
    None,
    /// All their effects are in the replication log.
    Logged,
    /// They may change the server, or another one.
    Unlogged,
}

/// A batch, from its sending to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// No other batch of its forwarder has the same.
    pub number: u64,
    pub link: usize,
    pub effect: Effect,
    /// `None` for reads, and for an owner of an earlier release.
    pub tag: Option<Tag>,
    receipts_from: Option<LogPosition>,
}

impl Sent {
    /// A batch on a connection of its own, to a server that logs no receipts.
    pub const WITHOUT_RECEIPTS: Sent =
        Sent { number: 0, link: 0, effect: Effect::Unlogged, tag: None, receipts_from: None };
}

/// A transaction over shards whose decider has not answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingDecision {
    pub tag: Tag,
    /// A position of the decider from before it was asked.
    pub receipt_from: LogPosition,
}

#[derive(Debug)]
pub enum Input {
    Granted {
        link: usize,
        grant: Grant,
    },
    /// The remote session of a batch is gone without its end. The outcome is unknown after `wait_limit`.
    Lost {
        client: u64,
        sent: Sent,
        wait_limit: Duration,
    },
    LostDecision {
        client: u64,
        decision: PendingDecision,
        wait_limit: Duration,
    },
    /// It follows the losses of that link.
    LinkDown {
        link: usize,
    },
    Answered {
        link: usize,
        id: u64,
        finding: Finding,
    },
    /// `primaries` are the usable links to primaries.
    Timeout {
        primaries: Vec<usize>,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Ask {
        link: usize,
        query: StatusQuery,
    },
    /// Each loss ends with one of these. `number` is that of the batch or the decision.
    Settle {
        client: u64,
        number: u64,
        outcome: BatchOutcome,
    },
}

/// A status query that has no answer yet.
#[derive(Debug)]
struct Doubt {
    query: StatusQuery,
    /// The client of each number.
    clients: Vec<u64>,
    /// The link that had the batches. Its node may have given all its slots away.
    origin: Option<usize>,
    deadline: Mono,
    /// When each link may be asked again; `None` while its answer is awaited.
    asked: BTreeMap<usize, Option<Mono>>,
}

/// See the module's text. Each network thread has one.
#[derive(Debug, Default)]
pub struct Forwarder {
    grants: BTreeMap<usize, Grant>,
    last_number: u64,
    doubts: Vec<Doubt>,
    next_round: Mono,
    outputs: VecDeque<Output>,
}

impl Forwarder {
    /// Names a batch. It is no input, because each request takes this path.
    pub fn send(&mut self, link: usize, effect: Effect) -> Sent {
        let number = self.next_number();
        let grant = if effect == Effect::None { None } else { self.grants.get(&link) };
        let tag = grant.map(|grant| Tag { incarnation: grant.incarnation, number });
        Sent { number, link, effect, tag, receipts_from: grant.and_then(|grant| grant.receipts_from) }
    }

    /// The last position that the owner of a link has granted.
    pub fn position(&self, link: usize) -> Option<LogPosition> {
        self.grants.get(&link)?.receipts_from
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn on_lost(&mut self, client: u64, sent: Sent, deadline: Mono) {
        let (Effect::Logged, Some(tag), Some(mut from)) = (sent.effect, sent.tag, sent.receipts_from) else {
            let outcome = if sent.effect == Effect::None { BatchOutcome::NotRun } else { BatchOutcome::Unknown };
            self.outputs.push_back(Output::Settle { client, number: sent.number, outcome });
            return;
        };
        // A request may have been blocked for longer than the backlog reaches.
        if let Some(latest) = self.position(sent.link)
            && latest.shard == from.shard
            && latest.branch == from.branch
        {
            from = latest;
        }
        self.doubt(client, tag, from, Some(sent.link), deadline);
    }

    /// Losses of one moment share a status query, so that the primary reads its log once.
    fn doubt(&mut self, client: u64, tag: Tag, from: LogPosition, origin: Option<usize>, deadline: Mono) {
        let fits = |doubt: &&mut Doubt| {
            doubt.asked.is_empty() && doubt.query.incarnation == tag.incarnation && doubt.query.from == from
        };
        if let Some(doubt) = self.doubts.iter_mut().find(fits) {
            doubt.query.numbers.push(tag.number);
            doubt.clients.push(client);
            return;
        }
        let query = StatusQuery {
            id: self.next_number(),
            incarnation: tag.incarnation,
            numbers: vec![tag.number],
            is_about_decisions: origin.is_none(),
            from,
        };
        self.doubts.push(Doubt { query, clients: vec![client], origin, deadline, asked: BTreeMap::new() });
    }

    fn on_answered(&mut self, now: Mono, link: usize, id: u64, finding: Finding) {
        let Some(at) = self.doubts.iter().position(|doubt| doubt.query.id == id) else { return };
        let delay = match finding {
            Finding::Outcomes { outcomes } => {
                let doubt = self.doubts.remove(at);
                self.settle(doubt, outcomes);
                return;
            }
            Finding::NotLeading => Duration::ZERO,
            Finding::OtherShard => OTHER_SHARD_INTERVAL,
        };
        self.doubts[at].asked.insert(link, Some(now + delay));
    }

    /// Numbers without an outcome are unknown.
    fn settle(&mut self, doubt: Doubt, outcomes: Vec<BatchOutcome>) {
        let mut outcomes = outcomes.into_iter();
        for (client, number) in doubt.clients.into_iter().zip(doubt.query.numbers) {
            let outcome = outcomes.next().unwrap_or(BatchOutcome::Unknown);
            self.outputs.push_back(Output::Settle { client, number, outcome });
        }
    }

    fn on_timeout(&mut self, now: Mono, primaries: &[usize]) {
        self.next_round = now + ASK_INTERVAL;
        for mut doubt in std::mem::take(&mut self.doubts) {
            if now >= doubt.deadline {
                self.settle(doubt, Vec::new());
                continue;
            }
            for &link in primaries.iter().chain(&doubt.origin) {
                let is_due = doubt.asked.get(&link).is_none_or(|again| again.is_some_and(|at| now >= at));
                // An owner without a grant is of an earlier release, and would close the link.
                if is_due && self.grants.contains_key(&link) {
                    doubt.asked.insert(link, None);
                    self.outputs.push_back(Output::Ask { link, query: doubt.query.clone() });
                }
            }
            self.doubts.push(doubt);
        }
    }

    fn on_link_down(&mut self, now: Mono, link: usize) {
        self.grants.remove(&link);
        for doubt in &mut self.doubts {
            if let Some(again) = doubt.asked.get_mut(&link) {
                *again = Some(now);
            }
        }
    }
}

impl Machine for Forwarder {
    type Input = Input;
    type Output = Output;
    type Timer = ();

    fn handle(&mut self, now: Now, input: Input) {
        let now = now.mono;
        match input {
            Input::Granted { link, grant } => _ = self.grants.insert(link, grant),
            Input::Lost { client, sent, wait_limit } => self.on_lost(client, sent, now + wait_limit),
            Input::LostDecision { client, decision, wait_limit } => {
                let origin = None;
                self.doubt(client, decision.tag, decision.receipt_from, origin, now + wait_limit);
            }
            Input::LinkDown { link } => self.on_link_down(now, link),
            Input::Answered { link, id, finding } => self.on_answered(now, link, id, finding),
            Input::Timeout { primaries } => self.on_timeout(now, &primaries),
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, ())> {
        (!self.doubts.is_empty()).then_some((self.next_round, ()))
    }
}

#[cfg(test)]
mod tests;
