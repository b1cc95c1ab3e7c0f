//! Takes a client's request through its attempts: locks, runs, votes, and the decision.
//!
//! An attempt may be given up until the decider is asked to commit. From then on only the decider's response tells the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use crate::host::{Call, Host, Peer, RequestId};
use crate::message::{Age, Piece, Request, Response, Slot, TxnId};

/// A request that has not reached its decision after this time fails. redis-py gives up after 5 s.
pub const TIMEOUT: Duration = Duration::from_secs(4);
/// The wait for the decider's response.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait after a shard was unavailable. It doubles with each further time, up to `BACKOFF_MAX`.
const BACKOFF: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The result of [`Host::run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ran {
    /// The run lacked the answers to these queries; there is at least one.
    Needs(Vec<Piece>),
    /// The run is complete, and has these writes for slots that it has queried.
    Complete(Vec<Piece>),
    /// The request fails with this error, and changes nothing.
    Failed(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The last run has taken effect.
    Committed,
    /// Nothing was changed, and the client gets this error.
    Refused(Vec<u8>),
    /// Nothing was changed, because a slot stayed unavailable or locked.
    TimedOut,
    /// The last run has taken effect on all shards or on none.
    Unknown,
}

enum Stage {
    Running,
    Locking {
        answers: Vec<Piece>,
    },
    /// `commit` is the request for the decider; `None` if no shard has writes.
    Voting {
        commit: Option<(Peer, Request)>,
    },
    Deciding {
        since: Mono,
    },
    BackingOff {
        until: Mono,
    },
}

struct Attempt {
    id: TxnId,
    stage: Stage,
    /// The participants, each with the token of its locks once it has granted some.
    tokens: BTreeMap<Peer, Option<u64>>,
    slots: BTreeMap<Slot, Peer>,
    awaited: BTreeSet<Peer>,
}

struct Open {
    age: Age,
    deadline: Mono,
    backoff: Duration,
    attempt: Attempt,
}

/// See the module's text. The host calls [`Coordinator::tick`] every few milliseconds unless the coordinator is idle.
pub struct Coordinator {
    last_id: TxnId,
    open: BTreeMap<RequestId, Open>,
    /// Number of attempts that were given up for another one.
    pub retries: u64,
}

impl Attempt {
    fn new(id: TxnId, stage: Stage) -> Attempt {
        Attempt { id, stage, tokens: BTreeMap::new(), slots: BTreeMap::new(), awaited: BTreeSet::new() }
    }

    fn call(&mut self, host: &mut impl Host, request: RequestId, peer: Peer, message: Request) {
        self.awaited.insert(peer);
        host.call(peer, Call::Step { request, id: self.id, peer }, message);
    }

    fn abort(&self, host: &mut impl Host) {
        self.tokens.keys().for_each(|peer| host.call(*peer, Call::Notice, Request::Abort { id: self.id }));
    }

    /// Asks for the locks. Returns false if a slot has no owner.
    fn lock(&mut self, host: &mut impl Host, request: RequestId, age: Age, queries: Vec<Piece>) -> bool {
        let mut by_peer: BTreeMap<Peer, Vec<Piece>> = BTreeMap::new();
        for query in queries {
            let Some(peer) = self.slots.get(&query.slot).copied().or_else(|| host.owner(query.slot)) else {
                return false;
            };
            self.slots.insert(query.slot, peer);
            by_peer.entry(peer).or_default().push(query);
        }
        self.stage = Stage::Locking { answers: Vec::new() };
        for (peer, queries) in by_peer {
            let token = *self.tokens.entry(peer).or_default();
            self.call(host, request, peer, Request::Lock { id: self.id, age, token, queries });
        }
        true
    }

    /// Asks all participants but the decider for their votes.
    fn prepare(&mut self, host: &mut impl Host, request: RequestId, writes: Vec<Piece>) {
        let mut by_peer: BTreeMap<Peer, Vec<Piece>> = BTreeMap::new();
        for write in writes {
            by_peer.entry(self.slots[&write.slot]).or_default().push(write);
        }
        // This node decides if it has writes. That saves a round trip, and no other node's death leaves the outcome unknown.
        let is_here = |(_, writes): &(&Peer, &Vec<Piece>)| host.serves(writes[0].slot);
        let decider = by_peer.iter().find(is_here).or(by_peer.first_key_value()).map(|(peer, _)| *peer);
        let decider = decider.and_then(|peer| by_peer.remove_entry(&peer));
        let address = decider.as_ref().map_or(Slot(0), |(_, writes)| writes[0].slot);
        let participants = by_peer.values().map(|writes| writes[0].slot).collect();
        let id = self.id;
        let mut tokens: BTreeMap<Peer, u64> =
            self.tokens.iter().map(|(peer, token)| (*peer, token.expect("a run follows all grants"))).collect();
        let commit = decider.map(|(peer, writes)| {
            let token = tokens.remove(&peer).expect("a slot with writes is locked");
            (peer, Request::Commit { id, token, writes, participants })
        });
        self.stage = Stage::Voting { commit };
        for (peer, token) in tokens {
            let writes = by_peer.remove(&peer).unwrap_or_default();
            self.call(host, request, peer, Request::Prepare { id, token, writes, decider: address });
        }
    }

    /// Whether a node that this attempt waits for has been replaced.
    fn awaits_former_owner(&self, host: &mut impl Host) -> bool {
        self.awaited.iter().any(|peer| {
            let slot = self.slots.iter().find(|(_, owner)| *owner == peer);
            slot.is_some_and(|(slot, _)| host.owner(*slot) != Some(*peer))
        })
    }
}

impl Coordinator {
    /// `process` is a random number that no other process of the cluster has, or has had.
    pub fn new(process: u64) -> Coordinator {
        Coordinator { last_id: TxnId { process, serial: 0 }, open: BTreeMap::new(), retries: 0 }
    }

    pub fn begin(&mut self, host: &mut impl Host, request: RequestId) {
        let (now, id) = (host.now(), self.next_id());
        let age = Age { unix_ms: now.unix.0, tie: id };
        let attempt = Attempt::new(id, Stage::Running);
        self.open.insert(request, Open { age, deadline: now.mono + TIMEOUT, backoff: BACKOFF, attempt });
        host.run(request, None);
    }

    pub fn on_ran(&mut self, host: &mut impl Host, request: RequestId, ran: Ran) {
        let Some(Open { age, attempt, deadline, .. }) = self.open.get_mut(&request) else { return };
        match ran {
            Ran::Failed(error) => self.give_up(host, request, Outcome::Refused(error)),
            Ran::Needs(_) if host.now().mono >= *deadline => self.give_up(host, request, Outcome::TimedOut),
            Ran::Needs(queries) => {
                if !attempt.lock(host, request, *age, queries) {
                    self.retry(host, request, true);
                }
            }
            Ran::Complete(writes) => {
                attempt.prepare(host, request, writes);
                self.advance(host, request);
            }
        }
    }

    /// A participant's response has come; `None` if the request or the response was lost.
    pub fn on_response(&mut self, host: &mut impl Host, call: Call, response: Option<Response>) {
        let Call::Step { request, id, peer } = call else { return };
        let Some(attempt) =
            self.open.get_mut(&request).map(|open| &mut open.attempt).filter(|attempt| attempt.id == id)
        else {
            // The abort may have overtaken the request for these locks.
            if matches!(response, Some(Response::Granted { .. } | Response::Refused { .. })) {
                host.call(peer, Call::Notice, Request::Abort { id });
            }
            return;
        };
        attempt.awaited.remove(&peer);
        match (&mut attempt.stage, response) {
            (Stage::Locking { answers }, Some(Response::Granted { token, answers: more })) => {
                answers.extend(more);
                attempt.tokens.insert(peer, Some(token));
                self.advance(host, request);
            }
            (Stage::Voting { .. } | Stage::Deciding { .. }, Some(Response::Yes)) => self.advance(host, request),
            (_, Some(Response::Refused { error })) => self.give_up(host, request, Outcome::Refused(error)),
            (_, Some(Response::Aborted)) => self.retry(host, request, false),
            (_, Some(Response::Unavailable)) => self.retry(host, request, true),
            (Stage::Deciding { .. }, _) => self.end(host, request, Outcome::Unknown),
            _ => self.retry(host, request, true),
        }
    }

    /// Checks the timeouts.
    pub fn tick(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        for request in Vec::from_iter(self.open.keys().copied()) {
            let Open { attempt, deadline, .. } =
                self.open.get_mut(&request).expect("each step ends only its own request");
            match attempt.stage {
                Stage::Deciding { since } if now.since(since) >= DECISION_TIMEOUT => {
                    self.end(host, request, Outcome::Unknown)
                }
                Stage::Running | Stage::Deciding { .. } => {}
                _ if now >= *deadline => self.give_up(host, request, Outcome::TimedOut),
                Stage::BackingOff { until } if now >= until => {
                    attempt.stage = Stage::Running;
                    host.run(request, None);
                }
                _ if attempt.awaits_former_owner(host) => self.retry(host, request, false),
                _ => {}
            }
        }
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes the next step if all responses of the present one have come.
    fn advance(&mut self, host: &mut impl Host, request: RequestId) {
        let attempt = &mut self.open.get_mut(&request).expect("the caller has found it").attempt;
        if !attempt.awaited.is_empty() {
            return;
        }
        match std::mem::replace(&mut attempt.stage, Stage::Running) {
            Stage::Locking { answers } => host.run(request, Some(answers)),
            Stage::Voting { commit: Some((decider, commit)) } => {
                attempt.stage = Stage::Deciding { since: host.now().mono };
                attempt.call(host, request, decider, commit);
            }
            Stage::Voting { commit: None } | Stage::Deciding { .. } => self.end(host, request, Outcome::Committed),
            Stage::Running | Stage::BackingOff { .. } => unreachable!("these stages await no response"),
        }
    }

    fn retry(&mut self, host: &mut impl Host, request: RequestId, backs_off: bool) {
        let (now, id) = (host.now().mono, self.next_id());
        let open = self.open.get_mut(&request).expect("the caller has found it");
        if now >= open.deadline {
            return self.give_up(host, request, Outcome::TimedOut);
        }
        self.retries += 1;
        open.attempt.abort(host);
        if backs_off {
            open.attempt = Attempt::new(id, Stage::BackingOff { until: now + open.backoff });
            open.backoff = (open.backoff * 2).min(BACKOFF_MAX);
        } else {
            open.attempt = Attempt::new(id, Stage::Running);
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
