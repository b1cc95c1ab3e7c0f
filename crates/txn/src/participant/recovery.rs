//! The steps of a participant that leave records: its vote, the decision, and their way to the end.
//!
//! The usual course and the recovery after a failover are the same code. A decider repeats its delivery until it is confirmed,
//! and a participant repeats its question until it is answered.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::Mono;

use super::{Participant, mark};
use crate::host::{Call, Caller, Host, Mark, Peer};
use crate::ledger::Record;
use crate::locks::Owner;
use crate::message::{Delivery, Piece, Receipt, Request, Response, Slot, TxnId};
use crate::mistake::Mistake;
use crate::timers::{CONFIRMATIONS, NO_RESPONSE, OUTCOME_RETRY, STALLED, TIMEOUT_MAX};

/// A vote without an outcome.
pub(super) struct Prepared {
    decider: Slot,
    writes: Vec<Piece>,
    since: Mono,
    ask_at: Mono,
    /// An earlier primary has voted, and may have applied the writes.
    is_inherited: bool,
    pub(super) is_stalled: bool,
}

/// A commit that not all participants have confirmed.
pub(super) struct Decision {
    /// Set until the record is replicated.
    mark: Option<Mark>,
    /// The participants that may not have applied it, and those whose replicas may not have.
    unapplied: BTreeSet<Slot>,
    unconfirmed: BTreeSet<Slot>,
    /// When the delivery is repeated; `None` before the first one.
    deliver_at: Option<Mono>,
    /// The coordinator, with the time at which it is answered without the confirmations.
    caller: Option<(Caller, Mono)>,
}

/// A [`Request::Deliver`] without a response.
pub(super) struct SentDeliveries {
    deliveries: Vec<Delivery>,
    receipt: Receipt,
}

impl Decision {
    fn new(host: &impl Host, participants: Vec<Slot>, caller: Option<Caller>) -> Decision {
        let now = host.now().mono;
        Decision {
            mark: Some(mark(host, true)),
            unapplied: participants.iter().copied().collect(),
            unconfirmed: participants.into_iter().collect(),
            deliver_at: None,
            caller: caller.map(|caller| (caller, now + CONFIRMATIONS)),
        }
    }

    fn on_receipt(&mut self, slot: Slot, receipt: Receipt) {
        self.unapplied.remove(&slot);
        if receipt == Receipt::Replicated || Mistake::DoneBeforeReplicated.is_planted() {
            self.unconfirmed.remove(&slot);
        }
    }

    fn deliver_again_by(&mut self, latest: Mono) {
        self.deliver_at = self.deliver_at.map(|at| at.min(latest));
    }

    /// Answers the coordinator, because this node no longer leads.
    pub(super) fn abandon(self, host: &mut impl Host) {
        if let Some((caller, _)) = self.caller {
            host.respond(caller, if self.mark.is_none() { Response::Yes } else { Response::Unknown });
        }
    }
}

impl Participant {
    /// The response to a question or a delivery has come; `None` if it was lost.
    pub fn on_response(&mut self, host: &mut impl Host, call: Call, response: Option<Response>) {
        let retry_at = host.now().mono + OUTCOME_RETRY;
        match call {
            Call::Apply { id, slot } => match self.decisions.get_mut(&id) {
                Some(decision) if response == Some(Response::Yes) => decision.on_receipt(slot, Receipt::Replicated),
                Some(decision) => decision.deliver_again_by(retry_at),
                None => {}
            },
            Call::Deliver { number } => {
                let Some(SentDeliveries { deliveries, receipt }) = self.deliveries.remove(&number) else { return };
                for Delivery { id, slot } in deliveries {
                    let Some(decision) = self.decisions.get_mut(&id) else { continue };
                    if response == Some(Response::Yes) {
                        decision.on_receipt(slot, receipt);
                    } else if receipt == Receipt::Replicated {
                        decision.deliver_again_by(host.now().mono);
                    }
                }
            }
            Call::Ask { id } => {
                if let Some(outcome @ (Response::Yes | Response::Aborted)) = response {
                    self.resolve(host, id, outcome == Response::Yes);
                }
                if let Some(prepared) = self.prepared.get_mut(&id) {
                    prepared.ask_at = retry_at;
                }
            }
            Call::Step { .. } | Call::Renew { .. } | Call::Notice => {}
        }
    }

    /// Whether a request that walks over keys must wait. A client may have the reply of a commit that this primary has not applied yet.
    pub fn delays_scans(&self) -> bool {
        let is_awaited = |prepared: &Prepared| prepared.is_inherited && !prepared.is_stalled;
        self.prepared.values().any(is_awaited) && !Mistake::ScanBeforeOutcomes.is_planted()
    }

    pub(super) fn recover(&mut self, host: &mut impl Host, record: Record) {
        let now = host.now().mono;
        match record {
            Record::Prepare { id, decider, writes } => {
                self.locks.give(Owner::Txn(id), writes.iter().map(|write| write.slot));
                let prepared =
                    Prepared { decider, writes, since: now, ask_at: now, is_inherited: true, is_stalled: false };
                self.prepared.insert(id, prepared);
            }
            Record::Commit { id, participants, .. } => {
                _ = self.decisions.insert(id, Decision::new(host, participants, None))
            }
            Record::Applied { .. } | Record::Abort { .. } | Record::Done { .. } => {}
        }
    }

    /// Votes for the commit. From here on the open record keeps the intents, so they survive a failover.
    pub(super) fn prepare(
        &mut self,
        host: &mut impl Host,
        caller: Caller,
        id: TxnId,
        writes: Vec<Piece>,
        decider: Slot,
        vote: Response,
    ) {
        if writes.is_empty() {
            host.forget(id, true);
            self.unlock(host, id);
            return self.confirm(host, caller, vote);
        }
        assert!(!self.prepared.contains_key(&id), "an attempt has at most one open vote");
        host.log(Record::Prepare { id, decider, writes: writes.clone() });
        self.unlock(host, id);
        self.locks.give(Owner::Txn(id), writes.iter().map(|write| write.slot));
        let now = host.now().mono;
        let ask_at = now + OUTCOME_RETRY;
        self.prepared
            .insert(id, Prepared { decider, writes, since: now, ask_at, is_inherited: false, is_stalled: false });
        self.respond_when_replicated(host, caller, vote, Mistake::VoteBeforeReplicated);
    }

    /// Decides for the commit. The only shard with writes needs no record.
    pub(super) fn commit(
        &mut self,
        host: &mut impl Host,
        caller: Caller,
        id: TxnId,
        writes: &[Piece],
        others: Vec<Slot>,
    ) {
        let slot = writes.first().map(|write| write.slot).filter(|_| !others.is_empty());
        host.commit(id, writes, slot.map(|slot| Record::Commit { id, slot, participants: others.clone() }));
        self.unlock(host, id);
        match slot {
            Some(_) => _ = self.decisions.insert(id, Decision::new(host, others, Some(caller))),
            None => self.confirm(host, caller, Response::Yes),
        }
    }

    /// Ends a vote with its outcome. Does nothing while the log may not grow; the question is repeated then.
    pub(super) fn resolve(&mut self, host: &mut impl Host, id: TxnId, is_committed: bool) {
        if !host.may_write() {
            return;
        }
        let Some(prepared) = self.prepared.remove(&id) else { return };
        assert!(!self.locking.contains_key(&id), "an attempt that has voted takes no more locks");
        if is_committed {
            host.commit(id, &prepared.writes, Some(Record::Applied { id }));
        } else {
            host.forget(id, false);
            host.log(Record::Abort { id });
        }
        self.locks.release(Owner::Txn(id));
        if prepared.is_stalled {
            self.resume_set_aside(host);
        }
    }

    pub(super) fn on_deliveries(
        &mut self,
        host: &mut impl Host,
        caller: Caller,
        deliveries: &[Delivery],
        receipt: Receipt,
    ) -> Result<(), Response> {
        let mut has_applied_all = host.may_write();
        for &Delivery { id, slot } in deliveries {
            has_applied_all &= match self.prepared.get(&id) {
                // A successor would apply the writes again, and only its locks keep later requests behind them.
                Some(prepared) => receipt == Receipt::Replicated || host.only_changes_keys(&prepared.writes),
                // The owner of the slot lacks the vote only if the writes are applied. Their kind is no longer known.
                None if receipt == Receipt::Applied => false,
                None => host.serves(slot) || Mistake::ConfirmationWithoutSlot.is_planted(),
            };
            self.resolve(host, id, true);
        }
        if !has_applied_all {
            return Err(Response::Unavailable);
        }
        match receipt {
            Receipt::Applied => host.respond(caller, Response::Yes),
            Receipt::Replicated => {
                self.respond_when_replicated(host, caller, Response::Yes, Mistake::ConfirmationBeforeReplicated)
            }
        }
        Ok(())
    }

    pub(super) fn on_ask(
        &mut self,
        host: &mut impl Host,
        caller: Caller,
        id: TxnId,
        slot: Slot,
    ) -> Result<(), Response> {
        if self.decisions.contains_key(&id) {
            self.respond_when_replicated(host, caller, Response::Yes, Mistake::DeliveryBeforeReplicated);
            return Ok(());
        }
        let is_alive = self.locking.get(&id).is_some_and(|known| host.now().mono.since(known.heard_at) < TIMEOUT_MAX);
        if is_alive || !host.serves(slot) || !host.may_write() {
            return Err(Response::Unavailable);
        }
        // Without its locks the attempt can't commit here. A former primary may have logged a commit that no replica got.
        // That log can't return once this record is replicated.
        self.revoke(host, id, Response::Aborted);
        if self.prepared.contains_key(&id) && !Mistake::AbortKeepsOwnVote.is_planted() {
            // The decider's slot has moved to a voter. The record also ends that vote and its intents, so the draft must go with it.
            self.resolve(host, id, false);
        } else {
            host.log(Record::Abort { id });
        }
        self.respond_when_replicated(host, caller, Response::Aborted, Mistake::AbortBeforeReplicated);
        Ok(())
    }

    /// Asks for overdue outcomes, and keeps stalled slots from delaying requests for other slots.
    pub(super) fn tick_prepared(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        let mut stalled = Vec::new();
        for (&id, prepared) in &mut self.prepared {
            if now >= prepared.ask_at
                && let Some(decider) = host.owner(prepared.decider)
            {
                prepared.ask_at = now + NO_RESPONSE;
                host.call(decider, Call::Ask { id }, Request::Ask { id, slot: prepared.decider });
            }
            if now.since(prepared.since) >= STALLED && !std::mem::replace(&mut prepared.is_stalled, true) {
                stalled.push(id);
            }
        }
        for id in stalled {
            for waiter in BTreeSet::from_iter(self.locks.behind(Owner::Txn(id))) {
                self.turn_away(host, waiter);
            }
            if Mistake::IntentTimesOut.is_planted() {
                self.resolve(host, id, false);
            }
        }
    }

    /// Delivers the commits that are replicated, and closes those that are confirmed.
    pub(super) fn advance_decisions(&mut self, host: &mut impl Host) {
        let now = host.now().mono;
        let mut by_peer = BTreeMap::<Peer, Vec<Delivery>>::new();
        self.decisions.retain(|&id, decision| {
            decision.mark.take_if(|mark| host.is_replicated(*mark));
            let is_replicated = decision.mark.is_none();
            let is_due = decision.deliver_at.is_none_or(|at| now >= at);
            if (is_replicated || Mistake::DeliveryBeforeReplicated.is_planted()) && is_due {
                let is_repeated = decision.deliver_at.replace(now + NO_RESPONSE).is_some();
                for &slot in &decision.unconfirmed {
                    match host.owner(slot) {
                        Some(peer) if is_repeated => {
                            host.call(peer, Call::Apply { id, slot }, Request::Apply { id, slot })
                        }
                        Some(peer) => by_peer.entry(peer).or_default().push(Delivery { id, slot }),
                        None => {}
                    }
                }
            }
            let is_confirmed = decision.unconfirmed.is_empty();
            let is_applied = decision.unapplied.is_empty();
            let is_due = |(_, at): &mut (Caller, Mono)| {
                (is_replicated && (is_applied || now >= *at)) || Mistake::AnswerBeforeReplicated.is_planted()
            };
            if let Some((caller, _)) = decision.caller.take_if(is_due) {
                host.respond(caller, Response::Yes);
            }
            let is_done = is_replicated && is_confirmed && host.may_write();
            if is_done {
                host.log(Record::Done { id });
            }
            !is_done
        });
        for (peer, deliveries) in by_peer {
            self.deliver(host, peer, deliveries.clone(), Receipt::Applied);
            self.deliver(host, peer, deliveries, Receipt::Replicated);
        }
    }

    fn deliver(&mut self, host: &mut impl Host, peer: Peer, deliveries: Vec<Delivery>, receipt: Receipt) {
        self.last_token = self.last_token.wrapping_add(1);
        let number = self.last_token;
        self.deliveries.insert(number, SentDeliveries { deliveries: deliveries.clone(), receipt });
        host.call(peer, Call::Deliver { number }, Request::Deliver { deliveries, receipt });
    }
}
