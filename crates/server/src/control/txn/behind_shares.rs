//! Orders transactions and the shares of pipelines (`data/shares.rs`), which take no locks.
//!
//! A step waits for the prepared shares on its slots, like any request. A share that is prepared later may still run before the
//! transaction's step at another shard. So a shard votes against an attempt while there is such a share. A pipeline that runs as a
//! transaction is exempt, as each pipeline is from the order of another one.

use std::time::Duration;

use quorate_gateway::{SHARE_WAIT_MAX, ShareSerial};
use quorate_stdx::Mono;
use quorate_txn::{Caller, Host as _, Participant, Request, Response, TxnId, Usage};

use super::host::Node;
use crate::data::clients::id::ClientId;
use crate::data::shares::Waiter;
use crate::data::txn::DRIVER;

/// The requests that wait for shares, in their order.
#[derive(Default)]
pub(super) struct BehindShares(Vec<Waiting>);

struct Waiting {
    caller: Caller,
    request: Request,
    horizon: ShareSerial,
    since: Mono,
}

impl BehindShares {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Passes a request to the participant, now or in [`BehindShares::advance`].
    pub(super) fn on_request(
        &mut self,
        participant: &mut Participant,
        node: &mut Node,
        caller: Caller,
        request: Request,
    ) {
        let shares = &node.server.shares;
        if !shares.has_prepared() {
            participant.on_request(node, caller, request);
            return;
        }
        let horizon = shares.lock().shares.horizon();
        self.offer(participant, node, Waiting { caller, request, horizon, since: node.store.now.mono });
    }

    pub(super) fn advance(&mut self, participant: &mut Participant, node: &mut Node) {
        for waiting in std::mem::take(&mut self.0) {
            self.offer(participant, node, waiting);
        }
    }

    fn offer(&mut self, participant: &mut Participant, node: &mut Node, waiting: Waiting) {
        if !must_wait(node, &waiting) {
            participant.on_request(node, waiting.caller, waiting.request);
        } else if node.store.now.mono.since(waiting.since) < SHARE_WAIT_MAX {
            self.0.push(waiting);
        } else {
            node.respond(waiting.caller, Response::Unavailable);
        }
    }
}

/// If so, the driver is woken when the share has run.
fn must_wait(node: &Node, waiting: &Waiting) -> bool {
    let (Request::Run { queries, .. } | Request::Vote { queries, .. }) = &waiting.request else { return false };
    let slots = Vec::from_iter(queries.iter().flat_map(|query| &query.slots).map(|slot| slot.0));
    let mut ledger = node.server.shares.lock();
    let Some(obstacle) = ledger.shares.obstacle(Some(&slots), waiting.horizon) else { return false };
    ledger.add_waiter(Waiter { obstacle, worker: DRIVER, client: ClientId(0) });
    true
}

/// See [`quorate_txn::Host::meets_pipeline`].
pub(super) fn meets_pipeline(node: &Node, id: TxnId, usage: &Usage<'_>) -> bool {
    let has_shares = usage.may_lack_locks || node.server.shares.has_prepared();
    if !has_shares || node.store.is_causal_pipeline(id) {
        return false;
    }
    let slots = Vec::from_iter(usage.slots.iter().map(|slot| slot.0));
    let shares = &mut node.server.shares.lock().shares;
    if usage.may_lack_locks {
        // A share that has run stays open while another one of its pipeline waits for this attempt's lock.
        return shares.is_any_open_on(&slots);
    }
    let is_awaited = shares.obstacle(Some(&slots), shares.horizon()).is_some();
    if is_awaited && usage.terms.takes_locks {
        shares.claim(&slots, node.store.now.mono + Duration::from_millis(usage.terms.timeout_ms.into()));
    }
    is_awaited
}
