//! A primary's part in transactions: it grants locks, votes, and decides. `recovery.rs` has all that follows a vote.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use self::recovery::{Decision, Prepared};
use crate::host::{Caller, Host, Mark, Ticket};
use crate::ledger::Record;
use crate::locks::{Locks, Owner};
use crate::message::{Age, Piece, Request, Response, Slot, TxnId};
use crate::mistake::Mistake;

/// An attempt that has not voted loses its locks after this silence of its coordinator, if another request needs them.
const SILENCE_IF_NEEDED: Duration = Duration::from_secs(1);
/// The same if no request needs them.
const SILENCE: Duration = Duration::from_secs(5);
/// Ordinary requests for stalled slots try again at this interval. So those of clients that are gone don't pile up.
const RETRY_STALLED: Duration = Duration::from_secs(1);

/// An attempt that has not voted.
struct Locking {
    age: Age,
    token: u64,
    heard_at: Mono,
    /// Its request, while it waits for slots.
    waiting: Option<(Caller, Vec<Piece>)>,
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
    /// Responses that wait for the replicas.
    held: Vec<(Mark, Caller, Response)>,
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
        records.for_each(|record| self.recover(host, record));
    }

    /// This node is no longer a primary, or its data were replaced.
    pub fn resign(&mut self, host: &mut impl Host) {
        self.revoke_all(host);
        let old =
            std::mem::replace(self, Participant { conflicts: self.conflicts, ..Participant::new(self.last_token) });
        old.held.into_iter().for_each(|(_, caller, _)| host.respond(caller, Response::Unknown));
        old.decisions.into_values().for_each(|decision| decision.abandon(host));
        let queued =
            old.locks.waiters().filter_map(|owner| if let Owner::Client(ticket) = owner { Some(ticket) } else { None });
        queued.chain(old.set_aside).for_each(|ticket| host.resume(ticket));
    }

    /// Revokes the locks of all attempts that have not voted. The host must call it when a slot may have moved.
    pub fn revoke_all(&mut self, host: &mut impl Host) {
        while let Some((&id, _)) = self.locking.first_key_value() {
            self.revoke(host, id, Response::Aborted);
        }
    }

    pub fn on_request(&mut self, host: &mut impl Host, caller: Caller, request: Request) {
        if !self.leads {
            return host.respond(caller, Response::Unavailable);
        }
        let refusal = match request {
            Request::Lock { id, age, token, queries } => self.on_lock(host, caller, (id, age, token), queries),
            Request::Prepare { id, token, writes, decider } => {
                self.end_locking(host, id, token, &writes).map(|()| self.prepare(host, caller, id, writes, decider))
            }
            Request::Commit { id, token, writes, participants } => self
                .end_locking(host, id, token, &writes)
                .map(|()| self.commit(host, caller, id, &writes, participants)),
            Request::Abort { id } => {
                self.revoke(host, id, Response::Aborted);
                self.resolve(host, id, false);
                Err(Response::Aborted)
            }
            Request::Apply { id, slot } => self.on_apply(host, caller, id, slot),
            Request::Ask { id, slot } => self.on_ask(host, caller, id, slot),
        };
        if let Err(response) = refusal {
            host.respond(caller, response);
        }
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

    /// Grants free slots, and sends the responses that need not wait any more.
    pub fn advance(&mut self, host: &mut impl Host) {
        while let Some((owner, slots)) = self.locks.grant() {
            match owner {
                Owner::Client(ticket) => host.resume(ticket),
                Owner::Txn(id) => self.on_granted(host, id, slots),
            }
        }
        for held in std::mem::take(&mut self.held) {
            match held {
                (mark, caller, response) if host.is_replicated(mark) => host.respond(caller, response),
                held => self.held.push(held),
            }
        }
        self.advance_decisions(host);
    }

    /// Checks the timeouts.
    pub fn tick(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        let is_silent = |(id, locking): &(&TxnId, &Locking)| {
            let is_needed = || locking.waiting.is_none() && self.locks.behind(Owner::Txn(**id)).next().is_some();
            let silence = now.since(locking.heard_at);
            silence >= SILENCE || (silence >= SILENCE_IF_NEEDED && is_needed())
        };
        for id in Vec::from_iter(self.locking.iter().filter(is_silent).map(|(id, _)| *id)) {
            self.revoke(host, id, Response::Aborted);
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

    fn on_lock(
        &mut self,
        host: &mut impl Host,
        caller: Caller,
        (id, age, token): (TxnId, Age, Option<u64>),
        queries: Vec<Piece>,
    ) -> Result<(), Response> {
        let known = self.locking.get(&id);
        if known.map(|known| known.token) != token || known.is_some_and(|known| known.waiting.is_some()) {
            return Err(Response::Aborted);
        }
        let slots: BTreeSet<Slot> = queries.iter().map(|query| query.slot).collect();
        if self.prepared.contains_key(&id) || !slots.iter().all(|slot| host.serves(*slot)) {
            return Err(Response::Unavailable);
        }
        let token = token.unwrap_or_else(|| {
            self.last_token = self.last_token.wrapping_add(1);
            self.last_token
        });
        self.locking.insert(id, Locking { age, token, heard_at: host.now().mono, waiting: Some((caller, queries)) });
        self.enqueue(host, Owner::Txn(id), age, Some(slots));
        Ok(())
    }

    fn enqueue(&mut self, host: &mut impl Host, owner: Owner, age: Age, slots: Option<BTreeSet<Slot>>) {
        self.locks.enqueue(owner, age, slots);
        let rivals = self.locks.rivals(owner);
        let rivals = || rivals.iter().filter_map(|rival| if let Owner::Txn(id) = rival { Some(*id) } else { None });
        if rivals().any(|id| self.prepared.get(&id).is_some_and(|prepared| prepared.is_stalled)) {
            return self.turn_away(host, owner);
        }
        for id in rivals() {
            if self.locking.get(&id).is_some_and(|rival| rival.age > age) {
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
        std::mem::take(&mut self.set_aside).into_iter().for_each(|ticket| host.resume(ticket));
    }

    fn on_granted(&mut self, host: &mut impl Host, id: TxnId, slots: BTreeSet<Slot>) {
        slots.into_iter().for_each(|slot| host.set_intent(slot, true));
        let locking = self.locking.get_mut(&id).expect("a revoked attempt leaves the queues");
        let (caller, queries) = locking.waiting.take().expect("an attempt is queued with its request");
        let response = match host.read(queries) {
            Ok(answers) => Response::Granted { token: locking.token, answers },
            Err(error) => Response::Refused { error },
        };
        locking.heard_at = host.now().mono;
        host.respond(caller, response);
    }

    /// Frees the slots of an attempt that has not voted. `response` is for its request, if that waits.
    fn revoke(&mut self, host: &mut impl Host, id: TxnId, response: Response) {
        let Some(locking) = self.locking.remove(&id) else { return };
        self.locks.held_by(Owner::Txn(id)).for_each(|slot| host.set_intent(slot, false));
        self.locks.release(Owner::Txn(id));
        if let Some((caller, _)) = locking.waiting {
            host.respond(caller, response);
        }
    }

    /// Checks whether an attempt may vote or commit. If not, it loses its locks.
    fn end_locking(&mut self, host: &mut impl Host, id: TxnId, token: u64, writes: &[Piece]) -> Result<(), Response> {
        let held: BTreeSet<Slot> = self.locks.held_by(Owner::Txn(id)).collect();
        let has_locks = self.locking.get(&id).is_some_and(|known| known.token == token && known.waiting.is_none())
            && writes.iter().all(|write| held.contains(&write.slot));
        let verdict = if !has_locks && !Mistake::VoteWithoutLocks.is_planted() {
            Err(Response::Aborted)
        } else if !held.iter().all(|slot| host.serves(*slot)) || !(writes.is_empty() || host.may_write()) {
            Err(Response::Unavailable)
        } else if writes.is_empty() {
            Ok(())
        } else {
            host.admit(writes).map_err(|error| Response::Refused { error })
        };
        verdict.inspect_err(|_| self.revoke(host, id, Response::Aborted))
    }

    /// Sends a response when the replicas have all that this node has logged so far. `hasty` skips the wait if it is planted.
    fn respond_when_replicated(&mut self, host: &mut impl Host, caller: Caller, response: Response, hasty: Mistake) {
        if hasty.is_planted() {
            return host.respond(caller, response);
        }
        self.held.push((mark(host, true), caller, response));
    }

    /// Confirms a request that leaves no record.
    fn confirm(&mut self, host: &mut impl Host, caller: Caller) {
        self.held.push((mark(host, false), caller, Response::Yes));
    }
}

fn mark(host: &impl Host, binds_others: bool) -> Mark {
    Mark { offset: host.log_end(), since: host.now().mono, binds_others }
}
