//! Takes a client's request through its attempts: rounds of steps, the votes, and the decision.
//!
//! An attempt may be given up until the decider is asked to commit. From then on only the decider's response tells the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use crate::host::{Call, Host, Peer, RequestId};
use crate::message::{Age, Query, Request, Response, Slot, Terms, TxnId, Voters};
use crate::mistake::Mistake;
use crate::timers::{
    BACKOFF, BACKOFF_MAX, DECISION_TIMEOUT, RENEWAL, REPLACED_DECIDER, REQUEST_TIMEOUT, STALLED, TIMEOUT, TIMEOUT_MAX,
    TWO_ROUNDS,
};

/// A request that only reads takes locks after this number of attempts that have met a write.
const READS_WITHOUT_LOCKS: u32 = 2;

/// How far a request has come after [`Host::run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ran {
    /// It needs the answers to these queries; there is at least one. Those for one shard run in this order.
    Needs(Vec<Query>),
    /// The same, and it will need no others.
    NeedsLast(Vec<Query>),
    /// It has its reply, which holds if the attempt commits.
    Complete,
    /// It ends with this reply, and changes nothing.
    Failed(Vec<u8>),
    /// It has relied on a wrong guess, and needs another attempt. That one takes locks.
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The last attempt has taken effect.
    Committed,
    /// Nothing was changed, and the client gets this reply.
    Refused(Vec<u8>),
    /// Nothing was changed, because a slot stayed unavailable or locked.
    TimedOut,
    /// The last attempt has taken effect on all shards or on none.
    Unknown,
}

enum Stage {
    Running,
    /// `order` has the participant of each query, and `answers` those that have come. `for_voters` leave when this node has answered.
    Asking {
        order: Vec<Peer>,
        answers: BTreeMap<Peer, Vec<Vec<u8>>>,
        for_voters: BTreeMap<Peer, Vec<Query>>,
    },
    /// `commit` is the request for the decider; `None` if no shard has writes.
    Voting {
        commit: Option<(Peer, Request)>,
    },
    Deciding,
    BackingOff {
        until: Mono,
    },
}

/// A participant, as an attempt knows it.
struct Share {
    /// One of its slots.
    slot: Slot,
    state: ShareState,
    /// A slot for which it has writes.
    written: Option<Slot>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShareState {
    /// It has not answered its first `Run`.
    Asked,
    Locked {
        token: u64,
    },
    /// It has not answered its `Vote`.
    AskedToVote,
    Voted,
}

struct Attempt {
    id: TxnId,
    stage: Stage,
    began_at: Mono,
    /// When the stage began.
    since: Mono,
    /// The time by which its progress has moved the deadline.
    credit: Duration,
    shares: BTreeMap<Peer, Share>,
    awaited: BTreeSet<Peer>,
    /// Set once a request for a vote has named it.
    decider: Option<Peer>,
}

struct Open {
    age: Age,
    only_reads: bool,
    /// Describes the client to the participants.
    context: Vec<u8>,
    deadline: Mono,
    backoff: Duration,
    /// Number of attempts that a participant has aborted.
    aborts: u32,
    /// A later attempt takes two rounds, so that it can wait for its locks.
    is_first_attempt: bool,
    attempt: Attempt,
}

/// See the module's text. The host calls [`Coordinator::tick`] every few milliseconds unless the coordinator is idle.
pub struct Coordinator {
    last_id: TxnId,
    open: BTreeMap<RequestId, Open>,
    /// The participants that have not answered a renewal, each with the time at which it was sent.
    renewing: BTreeMap<Peer, Mono>,
    renewed_at: Mono,
    /// The participants that get no [`Request::Vote`] before this time.
    two_rounds_until: BTreeMap<Peer, Mono>,
    /// When each participant has last taken part in a commit.
    committed_at: BTreeMap<Peer, Mono>,
    ticked_at: Mono,
    /// Number of attempts that were given up for another one.
    pub retries: u64,
}

impl Attempt {
    fn new(id: TxnId, stage: Stage, now: Mono) -> Attempt {
        let (shares, awaited) = Default::default();
        Attempt { id, stage, began_at: now, since: now, credit: Duration::ZERO, shares, awaited, decider: None }
    }

    fn call(&mut self, host: &mut impl Host, request: RequestId, peer: Peer, message: Request) {
        let is_first = self.awaited.insert(peer);
        assert!(is_first, "an attempt has one request at a time at each participant");
        host.call(peer, Call::Step { request, id: self.id, peer }, message);
    }

    fn abort(&self, host: &mut impl Host) {
        let awaits_decision = matches!(self.stage, Stage::Deciding) && !self.awaited.is_empty();
        assert!(!awaits_decision, "only the decider ends an attempt that it was asked to commit");
        for peer in self.shares.keys() {
            host.call(*peer, Call::Notice, Request::Abort { id: self.id });
        }
    }

    /// Asks all participants but the decider for their votes.
    fn vote(&mut self, host: &mut impl Host, request: RequestId) {
        assert!(self.awaited.is_empty(), "no participant votes while another one still waits for locks");
        let writers = Vec::from_iter(self.shares.iter().filter_map(|(peer, share)| Some((*peer, share.written?))));
        // This node decides if it has writes. That saves a round trip, and no other node's death leaves the outcome unknown.
        let named = writers.iter().find(|(peer, _)| self.decider == Some(*peer));
        let decider =
            named.or_else(|| writers.iter().find(|(_, slot)| host.serves(*slot))).or(writers.first()).copied();
        let id = self.id;
        let mut commit = None;
        for (peer, state) in Vec::from_iter(self.shares.iter().map(|(peer, share)| (*peer, share.state))) {
            let ShareState::Locked { token } = state else {
                assert!(state == ShareState::Voted, "a run follows all answers");
                continue;
            };
            if decider.is_some_and(|(decider, _)| decider == peer) {
                let participants = writers.iter().filter(|(other, _)| *other != peer).map(|(_, slot)| *slot).collect();
                commit = Some((peer, Request::Commit { id, token, participants }));
            } else {
                let decider = decider.map_or(Slot(0), |(_, slot)| slot);
                self.call(host, request, peer, Request::Prepare { id, token, decider });
            }
        }
        self.stage = Stage::Voting { commit };
    }

    /// Takes the answers of a participant. Returns false if they don't fit its request.
    fn take_answers(&mut self, peer: Peer, mut more: Vec<Vec<u8>>, state: ShareState, written: Option<Slot>) -> bool {
        let Stage::Asking { order, answers, .. } = &mut self.stage else { return false };
        if more.len() != order.iter().filter(|asked| **asked == peer).count() {
            return false;
        }
        more.reverse();
        answers.insert(peer, more);
        let share = self.shares.get_mut(&peer).expect("it was asked");
        share.state = state;
        share.written = written;
        true
    }

    /// Whether a node that this attempt waits for has been replaced.
    fn awaits_former_owner(&self, host: &mut impl Host) -> bool {
        self.awaited.iter().any(|peer| host.owner(self.shares[peer].slot) != Some(*peer))
    }
}

impl Open {
    /// It doubles with each abort, so that slow links and busy machines delay a request but never starve it.
    fn timeout(&self) -> Duration {
        (TIMEOUT * (1 << self.aborts.min(8))).min(TIMEOUT_MAX)
    }

    /// Ends a stage in which the attempt has made progress. At most `most` of its time is spared from the timeout.
    fn credit(&mut self, now: Mono, most: Duration) {
        let credit = now.since(std::mem::replace(&mut self.attempt.since, now)).min(most);
        self.attempt.credit += credit;
        self.deadline = self.deadline + credit;
    }

    /// Sends the queries to their owners, which are in `order`. With a `decider`, the others get theirs when that has answered.
    fn ask(
        &mut self,
        host: &mut impl Host,
        request: RequestId,
        queries: Vec<Query>,
        order: Vec<Peer>,
        decider: Option<Peer>,
    ) {
        let mut by_peer: BTreeMap<Peer, Vec<Query>> = BTreeMap::new();
        for (query, peer) in queries.into_iter().zip(&order) {
            by_peer.entry(*peer).or_default().push(query);
        }
        let is_voter = |peer: &Peer, _: &mut Vec<Query>| decider.is_some_and(|decider| decider != *peer);
        let mut for_voters = BTreeMap::from_iter(by_peer.extract_if(.., is_voter));
        self.send_steps(host, request, by_peer);
        if let Some(decider) = decider.filter(|_| Mistake::VoteBeforeDecidersLocks.is_planted()) {
            let slot = self.attempt.shares[&decider].slot;
            self.send_votes(host, request, std::mem::take(&mut for_voters), slot);
        }
        self.attempt.stage = Stage::Asking { order, answers: BTreeMap::new(), for_voters };
    }

    /// Follows the answer of this node, the only participant so far. Without writes it can't decide.
    fn ask_voters(&mut self, host: &mut impl Host, request: RequestId, for_voters: BTreeMap<Peer, Vec<Query>>) {
        let (&own, share) = self.attempt.shares.first_key_value().expect("it has answered");
        match share.written {
            Some(slot) => {
                self.attempt.decider = Some(own);
                self.send_votes(host, request, for_voters, slot);
            }
            None => self.send_steps(host, request, for_voters),
        }
    }

    fn send_steps(&mut self, host: &mut impl Host, request: RequestId, by_peer: BTreeMap<Peer, Vec<Query>>) {
        for (peer, queries) in by_peer {
            let new = Share { slot: queries[0].slots[0], state: ShareState::Asked, written: None };
            let state = self.attempt.shares.entry(peer).or_insert(new).state;
            let token = if let ShareState::Locked { token } = state { Some(token) } else { None };
            let terms = self.terms(if token.is_none() { self.context.clone() } else { Vec::new() });
            self.attempt.call(host, request, peer, Request::Run { id: self.attempt.id, token, terms, queries });
        }
    }

    fn send_votes(
        &mut self,
        host: &mut impl Host,
        request: RequestId,
        by_peer: BTreeMap<Peer, Vec<Query>>,
        decider: Slot,
    ) {
        let voters = if by_peer.len() == 1 { Voters::Alone } else { Voters::Several };
        for (peer, queries) in by_peer {
            let share = Share { slot: queries[0].slots[0], state: ShareState::AskedToVote, written: None };
            self.attempt.shares.insert(peer, share);
            let terms = self.terms(self.context.clone());
            let vote = Request::Vote { id: self.attempt.id, terms, queries, decider, voters };
            self.attempt.call(host, request, peer, vote);
        }
    }

    fn terms(&self, context: Vec<u8>) -> Terms {
        let takes_locks = !self.only_reads || self.aborts >= READS_WITHOUT_LOCKS;
        Terms { age: self.age, timeout_ms: self.timeout().as_millis() as u32, takes_locks, context }
    }
}

impl Coordinator {
    /// `process` is a random number that no other process of the cluster has, or has had.
    pub fn new(process: u64) -> Coordinator {
        Coordinator {
            last_id: TxnId { process, serial: 0 },
            open: BTreeMap::new(),
            renewing: BTreeMap::new(),
            renewed_at: Mono(0),
            two_rounds_until: BTreeMap::new(),
            committed_at: BTreeMap::new(),
            ticked_at: Mono(0),
            retries: 0,
        }
    }

    /// With `only_reads`, the request takes no locks unless writes keep disturbing it. The participants' hosts get `context`.
    pub fn begin(&mut self, host: &mut impl Host, request: RequestId, only_reads: bool, context: Vec<u8>) {
        let now = host.now();
        let id = self.next_id();
        let age = Age { unix_ms: now.unix.0, tie: id };
        let attempt = Attempt::new(id, Stage::Running, now.mono);
        let deadline = now.mono + REQUEST_TIMEOUT;
        let open =
            Open { age, only_reads, context, deadline, backoff: BACKOFF, aborts: 0, is_first_attempt: true, attempt };
        self.open.insert(request, open);
        host.run(request, None);
    }

    /// Ends a request whose client is gone, unless the decider has been asked.
    pub fn cancel(&mut self, host: &mut impl Host, request: RequestId) {
        if self.open.get(&request).is_some_and(|open| !matches!(open.attempt.stage, Stage::Deciding)) {
            self.give_up(host, request, Outcome::Refused(Vec::new()));
        }
    }

    pub fn on_ran(&mut self, host: &mut impl Host, request: RequestId, ran: Ran) {
        let Some(open) = self.open.get_mut(&request) else { return };
        let now = host.now().mono;
        open.credit(now, Duration::MAX);
        let is_only_round = matches!(ran, Ran::NeedsLast(_)) && open.attempt.shares.is_empty();
        match ran {
            Ran::Failed(reply) => self.give_up(host, request, Outcome::Refused(reply)),
            Ran::Again => {
                open.only_reads = false;
                self.retry(host, request, false);
            }
            // A vote can't be revoked, so its attempt must not wait for a further lock.
            Ran::Needs(_) | Ran::NeedsLast(_) if open.attempt.decider.is_some() => self.retry(host, request, true),
            Ran::Needs(queries) | Ran::NeedsLast(queries) => {
                // Locks on other shards would only delay their clients while one shard is silent.
                let is_heard = |peer: &Peer| self.renewing.get(peer).is_none_or(|at| now.since(*at) < STALLED);
                let order: Option<Vec<Peer>> =
                    queries.iter().map(|query| host.owner(query.slots[0]).filter(is_heard)).collect();
                let Some(order) = order else { return self.retry(host, request, true) };
                let takes_votes = |peer| self.two_rounds_until.get(peer).is_none_or(|until| now >= *until);
                let is_simple = is_only_round && open.is_first_attempt && !open.only_reads;
                let decider = if is_simple && order.iter().all(takes_votes) {
                    queries.iter().position(|query| host.serves(query.slots[0])).map(|at| order[at])
                } else {
                    None
                };
                open.ask(host, request, queries, order, decider);
            }
            Ran::Complete => {
                open.attempt.vote(host, request);
                self.advance(host, request);
            }
        }
    }

    /// A participant's response has come; `None` if the request or the response was lost.
    pub fn on_response(&mut self, host: &mut impl Host, call: Call, response: Option<Response>) {
        let (request, id, peer) = match call {
            Call::Step { request, id, peer } => (request, id, peer),
            Call::Renew { peer } => {
                self.renewing.remove(&peer);
                return;
            }
            Call::Apply { .. } | Call::Ask { .. } | Call::Deliver { .. } | Call::Notice => return,
        };
        let Some(open) = self.open.get_mut(&request).filter(|open| open.attempt.id == id) else {
            // The abort may have overtaken the request for these locks.
            if matches!(response, Some(Response::Answered { .. } | Response::Voted { .. } | Response::Refused { .. })) {
                host.call(peer, Call::Notice, Request::Abort { id });
            }
            return;
        };
        open.attempt.awaited.remove(&peer);
        let was_asked_to_vote = open.attempt.shares[&peer].state == ShareState::AskedToVote;
        match (&open.attempt.stage, response) {
            (Stage::Asking { .. }, Some(Response::Answered { token, answers, written })) => {
                if let Some(late) = open.attempt.awaited.first().filter(|_| Mistake::EarlyVote.is_planted()) {
                    let decider = open.attempt.shares[late].slot;
                    host.call(peer, Call::Notice, Request::Prepare { id, token, decider });
                }
                let fits = open.attempt.take_answers(peer, answers, ShareState::Locked { token }, written);
                if fits { self.advance(host, request) } else { self.retry(host, request, true) }
            }
            (_, Some(Response::Voted { answers, written })) if was_asked_to_vote => {
                let fits = open.attempt.take_answers(peer, answers, ShareState::Voted, written);
                if fits { self.advance(host, request) } else { self.retry(host, request, true) }
            }
            (_, Some(Response::Aborted | Response::Unavailable)) if was_asked_to_vote => {
                self.two_rounds_until.insert(peer, host.now().mono + TWO_ROUNDS);
                self.retry(host, request, false);
            }
            (Stage::Voting { .. } | Stage::Deciding, Some(Response::Yes)) => self.advance(host, request),
            (_, Some(Response::Refused { reply })) => self.give_up(host, request, Outcome::Refused(reply)),
            (_, Some(Response::Aborted)) => {
                open.aborts += 1;
                self.retry(host, request, false);
            }
            (_, Some(Response::Paused)) => {
                open.deadline = host.now().mono + REQUEST_TIMEOUT;
                self.retry(host, request, true);
            }
            (_, Some(Response::Unavailable)) => self.retry(host, request, true),
            (Stage::Deciding, _) => self.end(host, request, Outcome::Unknown),
            _ => self.retry(host, request, true),
        }
    }

    /// Checks the timeouts, and renews the locks.
    pub fn tick(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        self.spare_queued_time(now);
        for request in Vec::from_iter(self.open.keys().copied()) {
            let Open { attempt, deadline, .. } =
                self.open.get_mut(&request).expect("each step ends only its own request");
            match attempt.stage {
                Stage::Deciding if now.since(attempt.since) >= DECISION_TIMEOUT => {
                    self.end(host, request, Outcome::Unknown)
                }
                Stage::Deciding
                    if now.since(attempt.since) >= REPLACED_DECIDER && attempt.awaits_former_owner(host) =>
                {
                    self.end(host, request, Outcome::Unknown)
                }
                Stage::Running | Stage::Deciding => {}
                _ if now >= *deadline => self.give_up(host, request, Outcome::TimedOut),
                Stage::BackingOff { until } if now >= until => {
                    *attempt = Attempt::new(attempt.id, Stage::Running, now);
                    host.run(request, None);
                }
                _ if attempt.awaits_former_owner(host) => self.retry(host, request, false),
                _ => {}
            }
        }
        if now.since(self.renewed_at) >= RENEWAL {
            self.renewed_at = now;
            self.renew(host);
        }
    }

    /// Whether the present attempt of a request has writes, and none of them at this node.
    pub fn decides_elsewhere(&self, host: &impl Host, request: RequestId) -> bool {
        let Some(open) = self.open.get(&request) else { return false };
        let mut written = open.attempt.shares.values().filter_map(|share| share.written).peekable();
        written.peek().is_some() && !written.any(|slot| host.serves(slot))
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// A participant that commits other requests is only busy. It turns a request away itself if its slots are stalled.
    fn spare_queued_time(&mut self, now: Mono) {
        let last_tick = std::mem::replace(&mut self.ticked_at, now);
        let is_working = |peer: &Peer| self.committed_at.get(peer).is_some_and(|at| now.since(*at) < TIMEOUT_MAX);
        for Open { attempt, deadline, .. } in self.open.values_mut() {
            if matches!(attempt.stage, Stage::Asking { .. }) && attempt.awaited.iter().all(is_working) {
                *deadline = *deadline + now.since(last_tick.max(attempt.since));
            }
        }
    }

    /// Renews the locks of the attempts whose participants all answer. The others lose theirs when a request needs them.
    fn renew(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        let mut ids = BTreeMap::<Peer, Vec<TxnId>>::new();
        for open in self.open.values().filter(|open| now.since(open.attempt.began_at) >= RENEWAL) {
            let peers = open.attempt.shares.keys();
            let timeout = open.timeout().max(open.attempt.credit);
            let is_silent = |peer| self.renewing.get(peer).is_some_and(|at| now.since(*at) >= timeout.min(TIMEOUT_MAX));
            if !peers.clone().any(is_silent) {
                for peer in peers {
                    ids.entry(*peer).or_default().push(open.attempt.id);
                }
            }
        }
        ids.retain(|peer, _| !self.renewing.contains_key(peer));
        for (peer, ids) in ids {
            self.renewing.insert(peer, now);
            host.call(peer, Call::Renew { peer }, Request::Renew { ids });
        }
    }

    /// Takes the next step if all responses of the present one have come.
    fn advance(&mut self, host: &mut impl Host, request: RequestId) {
        let open = self.open.get_mut(&request).expect("the caller has found it");
        if !open.attempt.awaited.is_empty() {
            return;
        }
        open.credit(host.now().mono, TIMEOUT_MAX);
        match std::mem::replace(&mut open.attempt.stage, Stage::Running) {
            Stage::Asking { order, answers, for_voters } if !for_voters.is_empty() => {
                open.attempt.stage = Stage::Asking { order, answers, for_voters: BTreeMap::new() };
                open.ask_voters(host, request, for_voters);
            }
            Stage::Asking { order, mut answers, .. } => {
                let answers = order.iter().filter_map(|peer| answers.get_mut(peer)?.pop()).collect();
                host.run(request, Some(answers));
            }
            Stage::Voting { commit: Some((decider, commit)) } => {
                open.attempt.stage = Stage::Deciding;
                open.attempt.call(host, request, decider, commit);
            }
            Stage::Voting { commit: None } | Stage::Deciding => {
                for peer in open.attempt.shares.keys() {
                    self.committed_at.insert(*peer, host.now().mono);
                }
                self.end(host, request, Outcome::Committed);
            }
            Stage::Running | Stage::BackingOff { .. } => unreachable!("these stages await no response"),
        }
    }

    fn retry(&mut self, host: &mut impl Host, request: RequestId, backs_off: bool) {
        let now = host.now().mono;
        let id = self.next_id();
        let open = self.open.get_mut(&request).expect("the caller has found it");
        // Work in vain counts as a wait, or attempts could fail for ever. But a long script must get several of them.
        open.deadline = Mono(open.deadline.0.saturating_sub(open.attempt.credit.min(TIMEOUT_MAX).as_micros() as u64));
        if now >= open.deadline {
            return self.give_up(host, request, Outcome::TimedOut);
        }
        self.retries += 1;
        open.is_first_attempt = false;
        open.attempt.abort(host);
        if backs_off {
            open.attempt = Attempt::new(id, Stage::BackingOff { until: now + open.backoff }, now);
            open.backoff = (open.backoff * 2).min(BACKOFF_MAX);
        } else {
            open.attempt = Attempt::new(id, Stage::Running, now);
            host.run(request, None);
        }
    }

    fn give_up(&mut self, host: &mut impl Host, request: RequestId, outcome: Outcome) {
        self.open[&request].attempt.abort(host);
        self.end(host, request, outcome);
    }

    fn end(&mut self, host: &mut impl Host, request: RequestId, outcome: Outcome) {
        self.open.remove(&request);
        host.finish(request, outcome);
    }

    fn next_id(&mut self) -> TxnId {
        self.last_id.serial += 1;
        self.last_id
    }
}
