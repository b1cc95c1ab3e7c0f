//! Orders transactions and shares (`data/shares.rs`), which the participant doesn't know.
//!
//! A step waits for the prepared shares on its slots, like any request. A share that is prepared later may still run before the
//! transaction's step at another shard. So a shard votes against an attempt while there is such a share, and an attempt with locks
//! keeps new ones away. A pipeline of writes that runs as a transaction is exempt from the order of other pipelines, as each one is.

use std::collections::BTreeMap;

use quorate_config::PipelineOrder;
use quorate_gateway::{SHARE_WAIT_MAX, ShareSerial};
use quorate_stdx::Mono;
use quorate_stdx::codec::Wire;
use quorate_txn::{Caller, Host as _, Participant, Request, Response, Terms, TxnId, Usage};

use super::host::Node;
use crate::data::clients::id::ClientId;
use crate::data::shares::Waiter;
use crate::data::txn::{Asker, DRIVER};

#[derive(Default)]
pub(super) struct BehindShares {
    /// The requests that wait for shares, in their order.
    waiting: Vec<Waiting>,
    /// The slots on which each attempt admits no new share.
    claims: BTreeMap<TxnId, Vec<u16>>,
}

struct Waiting {
    caller: Caller,
    request: Request,
    horizon: ShareSerial,
    since: Mono,
}

impl BehindShares {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.claims.is_empty()
    }

    /// Passes a request to the participant, now or in [`BehindShares::advance`].
    pub(super) fn on_request(
        &mut self,
        participant: &mut Participant,
        node: &mut Node,
        caller: Caller,
        request: Request,
    ) {
        self.claim(node, &request);
        let shares = &node.server.shares;
        if !shares.has_prepared() {
            participant.on_request(node, caller, request);
            return;
        }
        let horizon = shares.lock().shares.horizon();
        self.offer(participant, node, Waiting { caller, request, horizon, since: node.store.now.mono });
    }

    pub(super) fn advance(&mut self, participant: &mut Participant, node: &mut Node) {
        for waiting in std::mem::take(&mut self.waiting) {
            self.offer(participant, node, waiting);
        }
        let waits = |id: TxnId| {
            self.waiting.iter().any(|waiting| steps_of(&waiting.request).is_some_and(|steps| steps.id == id))
        };
        for (_, slots) in self.claims.extract_if(.., |id, _| !participant.is_locking(*id) && !waits(*id)) {
            node.server.shares.lock().shares.release(&slots);
        }
    }

    fn claim(&mut self, node: &Node, request: &Request) {
        let is_causal = || node.server.config.load().plain.order == PipelineOrder::Causal;
        let Some(Steps { id, terms, slots }) = is_causal().then(|| steps_of(request)).flatten() else { return };
        // Only an attempt's first request has its context.
        let is_pipeline = Asker::decode(&terms.context).is_some_and(|asker| asker.is_causal_pipeline);
        if terms.takes_locks && !is_pipeline && !node.store.is_causal_pipeline(id) {
            node.server.shares.lock().shares.claim(&slots);
            self.claims.entry(id).or_default().extend(slots);
        }
    }

    fn offer(&mut self, participant: &mut Participant, node: &mut Node, waiting: Waiting) {
        if !must_wait(node, &waiting) {
            participant.on_request(node, waiting.caller, waiting.request);
        } else if node.store.now.mono.since(waiting.since) < SHARE_WAIT_MAX {
            self.waiting.push(waiting);
        } else {
            node.respond(waiting.caller, Response::Unavailable);
        }
    }
}

/// A request that runs steps.
struct Steps<'r> {
    id: TxnId,
    terms: &'r Terms,
    slots: Vec<u16>,
}

fn steps_of(request: &Request) -> Option<Steps<'_>> {
    let (Request::Run { id, terms, queries, .. } | Request::Vote { id, terms, queries, .. }) = request else {
        return None;
    };
    let slots = queries.iter().flat_map(|query| &query.slots).map(|slot| slot.0).collect();
    Some(Steps { id: *id, terms, slots })
}

/// If so, the driver is woken when the share has run.
fn must_wait(node: &Node, waiting: &Waiting) -> bool {
    let Some(Steps { slots, .. }) = steps_of(&waiting.request) else { return false };
    let mut ledger = node.server.shares.lock();
    let Some(obstacle) = ledger.shares.queue_behind(Some(&slots), waiting.horizon, node.store.now.mono) else {
        return false;
    };
    ledger.add_waiter(Waiter { obstacle, worker: DRIVER, client: ClientId(0) });
    true
}

/// See [`quorate_txn::Host::meets_pipeline`].
pub(super) fn meets_pipeline(node: &Node, id: TxnId, usage: &Usage<'_>) -> bool {
    let has_shares = usage.may_lack_locks || node.server.shares.has_prepared();
    if !has_shares {
        return false;
    }
    let slots = Vec::from_iter(usage.slots.iter().map(|slot| slot.0));
    let shares = &node.server.shares.lock().shares;
    if node.store.is_causal_pipeline(id) {
        return shares.lock_on(&slots).is_some();
    }
    if usage.may_lack_locks {
        // A share that has run stays open while another one of its pipeline waits for this attempt's lock.
        return shares.is_any_open_on(&slots);
    }
    shares.obstacle(Some(&slots), shares.horizon()).is_some()
}
