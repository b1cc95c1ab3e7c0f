//! A primary's part in transactions: it grants locks, has steps run, votes, and decides. `recovery.rs` has all that follows a vote.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use self::recovery::{Decision, Prepared, SentDeliveries};
use crate::host::{Caller, Host, Mark, Ticket, Usage};
use crate::ledger::Record;
use crate::locks::{Locks, Owner};
use crate::message::{Age, Delivery, Piece, Query, Receipt, Request, Response, Slot, Terms, TxnId, Voters};
use crate::mistake::Mistake;
use crate::timers::{RETRY_STALLED, SILENCE, STALLED, TIMEOUT_MAX};

/// An attempt that has not voted.
struct Locking {
    terms: Terms,
    token: u64,
    began_at: Mono,
    heard_at: Mono,
    /// The slots that it has read without keeping their locks.
    read: BTreeSet<Slot>,
    /// It has had locks for a long time.
    is_stalled: bool,
    /// A request for its stalled slots was turned away.
    is_missed: bool,
    /// Its request, while it waits for slots.
    waiting: Option<Steps>,
}

/// A request that runs once it has its slots.
struct Steps {
    caller: Caller,
    queries: Vec<Query>,
    /// Set if the vote follows at once.
    ballot: Option<Ballot>,
}

#[derive(Clone, Copy)]
struct Ballot {
    decider: Slot,
    voters: Voters,
}

/// The step that ends an attempt's locking.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Vote,
    /// Other shards may not have given it their locks yet.
    EarlyVote,
    Commit,
}

impl Locking {
    /// The silence of its coordinator after which another request may take its locks.
    fn timeout(&self) -> Duration {
        let worked = self.heard_at.since(self.began_at);
        Duration::from_millis(self.terms.timeout_ms.into()).max(worked).min(TIMEOUT_MAX)
    }
}

/// A response that waits until the replicas have reached `mark`.
struct HeldResponse {
    mark: Mark,
    caller: Caller,
    response: Response,
}

/// See the module's text. The host calls [`Participant::advance`] after each batch of inputs, and when more of the log is
/// replicated. It calls [`Participant::tick`] every few milliseconds unless the participant is idle.
#[derive(Default)]
pub struct Participant {
    leads: bool,
    last_token: u64,
    locks: Locks,
    locking: BTreeMap<TxnId, Locking>,
    prepared: BTreeMap<TxnId, Prepared>,
    decisions: BTreeMap<TxnId, Decision>,
    /// By their numbers, which come from `last_token`.
    deliveries: BTreeMap<u64, SentDeliveries>,
    held: Vec<HeldResponse>,
    /// Ordinary requests for stalled slots. They are in no queue, where they would hold up requests for other slots.
    set_aside: BTreeSet<Ticket>,
    retry_at: Mono,
    /// Number of attempts that have lost their locks to an older request.
    pub conflicts: u64,
}

impl Participant {
    /// `seed` must differ from that of every earlier process of this node.
    pub fn new(seed: u64) -> Participant {
        Participant { last_token: seed, ..Participant::default() }
    }

    /// This node has become a primary with these open records.
    pub fn lead(&mut self, host: &mut impl Host, records: impl Iterator<Item = Record>) {
        self.resign(host);
        self.leads = true;
        for record in records {
            self.recover(host, record);
        }
    }

    /// This node is no longer a primary, or its data were replaced.
    pub fn resign(&mut self, host: &mut impl Host) {
        while let Some((&id, _)) = self.locking.first_key_value() {
            self.revoke(host, id, Response::Aborted);
        }
        let old =
            std::mem::replace(self, Participant { conflicts: self.conflicts, ..Participant::new(self.last_token) });
        for id in old.prepared.into_keys() {
            host.forget(id, false);
        }
        for HeldResponse { caller, .. } in old.held {
            host.respond(caller, Response::Unknown);
        }
        for decision in old.decisions.into_values() {
            decision.abandon(host);
        }
        let queued =
            old.locks.waiters().filter_map(|owner| if let Owner::Client(ticket) = owner { Some(ticket) } else { None });
        for ticket in queued.chain(old.set_aside) {
            host.resume(ticket);
        }
    }

    /// Revokes the attempts that have not voted, and have used a slot that is no longer ours. The host calls it for each new map.
    pub fn revoke_moved(&mut self, host: &mut impl Host, is_ours: impl Fn(Slot) -> bool) {
        let has_moved = |(id, locking): &(&TxnId, &Locking)| {
            let wanted = locking.waiting.iter().flat_map(|steps| &steps.queries).flat_map(|query| &query.slots);
            !self.locks.held_by(Owner::Txn(**id)).chain(wanted.chain(&locking.read).copied()).all(&is_ours)
        };
        for id in Vec::from_iter(self.locking.iter().filter(has_moved).map(|(id, _)| *id)) {
            self.revoke(host, id, Response::Aborted);
        }
    }

    pub fn on_request(&mut self, host: &mut impl Host, caller: Caller, request: Request) {
        if !self.leads {
            return host.respond(caller, Response::Unavailable);
        }
        let at_once = match request {
            Request::Run { id, token, terms, queries } => {
                self.on_run(host, id, token, terms, Steps { caller, queries, ballot: None })
            }
            Request::Vote { id, terms, queries, decider, voters } => {
                let token = None;
                self.on_run(host, id, token, terms, Steps { caller, queries, ballot: Some(Ballot { decider, voters }) })
            }
            Request::Renew { ids } => {
                let now = host.now().mono;
                for id in &ids {
                    if let Some(known) = self.locking.get_mut(id) {
                        known.heard_at = now;
                    }
                }
                Err(Response::Yes)
            }
            Request::Prepare { id, token, decider } => self
                .end_locking(host, id, token, Ending::Vote)
                .map(|writes| self.prepare(host, caller, id, writes, decider, Response::Yes)),
            Request::Commit { id, token, participants } => self
                .end_locking(host, id, token, Ending::Commit)
                .map(|writes| self.commit(host, caller, id, &writes, participants)),
            Request::Abort { id } => {
                self.revoke(host, id, Response::Aborted);
                self.resolve(host, id, false);
                Err(Response::Aborted)
            }
            Request::Deliver { deliveries, receipt } => self.on_deliveries(host, caller, &deliveries, receipt),
            Request::Apply { id, slot } => {
                self.on_deliveries(host, caller, &[Delivery { id, slot }], Receipt::Replicated)
            }
            Request::Ask { id, slot } => self.on_ask(host, caller, id, slot),
        };
        if let Err(response) = at_once {
            host.respond(caller, response);
        }
    }

    /// Whether an attempt has locks here or waits for them, and has not voted.
    pub fn is_locking(&self, id: TxnId) -> bool {
        self.locking.contains_key(&id)
    }

    /// An ordinary request has met an intent. `slots` are all that it needs; `None` stands for all slots.
    pub fn on_postponed(&mut self, host: &mut impl Host, ticket: Ticket, slots: Option<BTreeSet<Slot>>) {
        if !self.leads {
            return host.resume(ticket);
        }
        let age = Age { unix_ms: host.now().unix.0, tie: TxnId { process: u64::MAX, serial: ticket.0 } };
        self.enqueue(host, Owner::Client(ticket), age, slots);
    }

    /// The request that [`Host::resume`] named has tried again.
    pub fn on_resumed(&mut self, ticket: Ticket) {
        self.locks.release(Owner::Client(ticket));
    }

    /// Gives free slots to their waiters.
    pub fn grant_slots(&mut self, host: &mut impl Host) {
        while let Some((owner, slots)) = self.locks.grant() {
            match owner {
                Owner::Client(ticket) => host.resume(ticket),
                Owner::Txn(id) => self.on_granted(host, id, slots),
            }
        }
    }

    /// Grants free slots, and sends the responses that need not wait any more.
    pub fn advance(&mut self, host: &mut impl Host) {
        assert!(self.leads || self.is_idle(), "only a primary keeps locks, votes and decisions");
        self.grant_slots(host);
        for held in std::mem::take(&mut self.held) {
            if host.is_replicated(held.mark) {
                host.respond(held.caller, held.response);
            } else {
                self.held.push(held);
            }
        }
        self.advance_decisions(host);
    }

    /// Checks the timeouts.
    pub fn tick(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        let is_silent = |(id, locking): &(&TxnId, &Locking)| {
            let is_needed = || locking.is_missed || self.locks.behind(Owner::Txn(**id)).next().is_some();
            let silence = now.since(locking.heard_at);
            silence >= SILENCE || (silence >= locking.timeout() && is_needed())
        };
        for id in Vec::from_iter(self.locking.iter().filter(is_silent).map(|(id, _)| *id)) {
            self.revoke(host, id, Response::Aborted);
        }
        let stalls = |(_, locking): &(&TxnId, &Locking)| !locking.is_stalled && now.since(locking.began_at) >= STALLED;
        for id in Vec::from_iter(self.locking.iter().filter(stalls).map(|(id, _)| *id)) {
            let waiters = BTreeSet::from_iter(self.locks.behind(Owner::Txn(id)));
            let Some(locking) = self.locking.get_mut(&id) else { continue };
            locking.is_stalled = true;
            locking.is_missed = !waiters.is_empty();
            for waiter in waiters {
                self.turn_away(host, waiter);
            }
        }
        if now >= self.retry_at {
            self.resume_set_aside(host);
        }
        self.tick_prepared(host);
    }

    /// Whether no timeout is pending.
    pub fn is_idle(&self) -> bool {
        self.locking.is_empty()
            && self.prepared.is_empty()
            && self.decisions.is_empty()
            && self.held.is_empty()
            && self.set_aside.is_empty()
    }

    /// Number of requests that wait for slots.
    pub fn waiting(&self) -> usize {
        self.locks.waiters().len() + self.set_aside.len()
    }

    fn on_run(
        &mut self,
        host: &mut impl Host,
        id: TxnId,
        token: Option<u64>,
        terms: Terms,
        steps: Steps,
    ) -> Result<(), Response> {
        let known = self.locking.get(&id);
        if known.map(|known| known.token) != token || known.is_some_and(|known| known.waiting.is_some()) {
            return Err(Response::Aborted);
        }
        let slots: BTreeSet<Slot> = steps.queries.iter().flat_map(|query| query.slots.iter().copied()).collect();
        if self.prepared.contains_key(&id) || !slots.iter().all(|slot| host.serves(*slot)) {
            return Err(unavailable(host));
        }
        // The votes of other shards can't be revoked, so two such attempts could wait for each other.
        let is_one_of_several = steps.ballot.is_some_and(|ballot| ballot.voters == Voters::Several);
        let may_wait = !is_one_of_several || Mistake::VoterWaits.is_planted();
        let are_free = self.locks.are_free(&slots);
        if !are_free && !may_wait {
            return Err(Response::Aborted);
        }
        let now = host.now().mono;
        let age = terms.age;
        let locking = self.locking.entry(id).or_insert_with(|| {
            self.last_token = self.last_token.wrapping_add(1);
            let token = self.last_token;
            let read = BTreeSet::new();
            let is_stalled = false;
            let is_missed = false;
            Locking { terms, token, began_at: now, heard_at: now, read, is_stalled, is_missed, waiting: None }
        });
        locking.heard_at = now;
        locking.waiting = Some(steps);
        if are_free {
            self.locks.give(Owner::Txn(id), slots.iter().copied());
            self.on_granted(host, id, slots);
        } else {
            self.enqueue(host, Owner::Txn(id), age, Some(slots));
        }
        Ok(())
    }

    fn enqueue(&mut self, host: &mut impl Host, owner: Owner, age: Age, slots: Option<BTreeSet<Slot>>) {
        self.locks.enqueue(owner, age, slots);
        let rivals = self.locks.rivals(owner);
        let rivals = || rivals.iter().filter_map(|rival| if let Owner::Txn(id) = rival { Some(*id) } else { None });
        let mut is_stalled = rivals().any(|id| self.prepared.get(&id).is_some_and(|prepared| prepared.is_stalled));
        for id in rivals() {
            // A younger rival would lose its locks now. That also holds if it is slow, or two long scripts could starve each other.
            if let Some(rival) = self.locking.get_mut(&id).filter(|rival| rival.is_stalled && rival.terms.age < age) {
                rival.is_missed = true;
                is_stalled = true;
            }
        }
        if is_stalled {
            return self.turn_away(host, owner);
        }
        for id in rivals() {
            if self.locking.get(&id).is_some_and(|rival| rival.terms.age > age) {
                self.conflicts += 1;
                self.revoke(host, id, Response::Aborted);
            }
        }
    }

    /// Takes a waiter for a stalled slot out of the queues.
    fn turn_away(&mut self, host: &mut impl Host, waiter: Owner) {
        match waiter {
            Owner::Txn(id) => self.revoke(host, id, Response::Unavailable),
            Owner::Client(ticket) => {
                self.locks.release(waiter);
                self.set_aside.insert(ticket);
            }
        }
    }

    fn resume_set_aside(&mut self, host: &mut impl Host) {
        self.retry_at = host.now().mono + RETRY_STALLED;
        for ticket in std::mem::take(&mut self.set_aside) {
            host.resume(ticket);
        }
    }

    fn on_granted(&mut self, host: &mut impl Host, id: TxnId, slots: BTreeSet<Slot>) {
        let locking = self.locking.get_mut(&id).expect("a revoked attempt leaves the queues");
        if locking.terms.takes_locks {
            for slot in slots {
                host.set_intent(slot, true);
            }
        } else {
            locking.read.extend(slots);
            self.locks.release(Owner::Txn(id));
        }
        let Steps { caller, queries, ballot } = locking.waiting.take().expect("an attempt is queued with its request");
        let answered = host.answer(id, &locking.terms, queries);
        locking.heard_at = host.now().mono;
        let token = locking.token;
        let (answers, written) = match answered {
            Ok(answered) => answered,
            Err(reply) => return host.respond(caller, Response::Refused { reply }),
        };
        // A vote without writes frees the slots, which must wait until the attempt has all its locks.
        let may_vote =
            |ballot: &Ballot| ballot.voters == Voters::Alone || written.is_some() || Mistake::ReaderVotes.is_planted();
        let Some(Ballot { decider, voters }) = ballot.filter(may_vote) else {
            return host.respond(caller, Response::Answered { token, answers, written });
        };
        let ending = if voters == Voters::Several { Ending::EarlyVote } else { Ending::Vote };
        match self.end_locking(host, id, token, ending) {
            Ok(mut writes) => {
                if voters == Voters::Several && written.is_some() && !Mistake::VoterFreesReadSlots.is_planted() {
                    self.add_read_slots(id, &mut writes);
                }
                self.prepare(host, caller, id, writes, decider, Response::Voted { answers, written });
            }
            Err(response) => host.respond(caller, response),
        }
    }

    /// Lets a vote keep all the attempt's slots locked, also at a successor.
    fn add_read_slots(&self, id: TxnId, writes: &mut Vec<Piece>) {
        let written = BTreeSet::from_iter(writes.iter().map(|write| write.slot));
        for slot in self.locks.held_by(Owner::Txn(id)).filter(|slot| !written.contains(slot)) {
            writes.push(Piece { slot, bytes: Vec::new() });
        }
    }

    /// Takes an attempt back that has not voted. `response` is for its request, if that waits.
    fn revoke(&mut self, host: &mut impl Host, id: TxnId, response: Response) {
        if self.locking.contains_key(&id) && !Mistake::DraftOutlastsLocks.is_planted() {
            host.forget(id, false);
        }
        if let Some(Steps { caller, .. }) = self.unlock(host, id).and_then(|locking| locking.waiting) {
            host.respond(caller, response);
        }
    }

    /// Frees the slots of an attempt that has not voted.
    fn unlock(&mut self, host: &mut impl Host, id: TxnId) -> Option<Locking> {
        let locking = self.locking.remove(&id)?;
        for slot in self.locks.held_by(Owner::Txn(id)) {
            host.set_intent(slot, false);
        }
        self.locks.release(Owner::Txn(id));
        if locking.is_missed {
            self.resume_set_aside(host);
        }
        Some(locking)
    }

    /// Checks whether an attempt may vote or commit, and returns its writes. If it may not, it loses its locks.
    fn end_locking(
        &mut self,
        host: &mut impl Host,
        id: TxnId,
        token: u64,
        ending: Ending,
    ) -> Result<Vec<Piece>, Response> {
        let verdict = match self.locking.get(&id).filter(|known| known.token == token && known.waiting.is_none()) {
            None if Mistake::VoteWithoutLocks.is_planted() => Ok(Vec::new()),
            None => Err(Response::Aborted),
            Some(known) if !known.terms.takes_locks && !self.still_holds(host, id, &known.read) => {
                Err(Response::Aborted)
            }
            Some(known) => {
                let slots = Vec::from_iter(self.locks.held_by(Owner::Txn(id)).chain(known.read.iter().copied()));
                let usage = Usage { slots: &slots, may_lack_locks: ending == Ending::EarlyVote };
                if host.meets_pipeline(id, &usage) {
                    self.revoke(host, id, Response::Aborted);
                    return Err(Response::Aborted);
                }
                let is_vote = ending != Ending::Commit;
                match slots.iter().all(|slot| host.serves(*slot)).then(|| host.seal(id, is_vote)) {
                    Some(Err(reply)) => Err(Response::Refused { reply }),
                    Some(Ok(writes)) if writes.is_empty() || host.may_write() => Ok(writes),
                    _ => Err(unavailable(host)),
                }
            }
        };
        verdict.inspect_err(|_| self.revoke(host, id, Response::Aborted))
    }

    /// Whether all that an attempt has read without locks is still so. A locked slot may belong to a commit that another shard shows.
    fn still_holds(&self, host: &mut impl Host, id: TxnId, read: &BTreeSet<Slot>) -> bool {
        let is_locked = |slot: &Slot| matches!(self.locks.owner(*slot), Some(Owner::Txn(_)));
        (host.is_unchanged(id) || Mistake::ReadIgnoresChanges.is_planted())
            && (!read.iter().any(is_locked) || Mistake::ReadIgnoresLocks.is_planted())
    }

    /// Sends a response when the replicas have all that this node has logged so far. `hasty` skips the wait if it is planted.
    fn respond_when_replicated(&mut self, host: &mut impl Host, caller: Caller, response: Response, hasty: Mistake) {
        if hasty.is_planted() {
            return host.respond(caller, response);
        }
        self.held.push(HeldResponse { mark: mark(host, true), caller, response });
    }

    /// Confirms a request that leaves no record.
    fn confirm(&mut self, host: &mut impl Host, caller: Caller, response: Response) {
        self.held.push(HeldResponse { mark: mark(host, false), caller, response });
    }
}

fn unavailable(host: &impl Host) -> Response {
    if host.is_paused() { Response::Paused } else { Response::Unavailable }
}

fn mark(host: &impl Host, binds_others: bool) -> Mark {
    Mark { offset: host.log_end(), since: host.now().mono, binds_others }
}
