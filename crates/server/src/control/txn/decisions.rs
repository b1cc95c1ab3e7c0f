//! Gives the decision of a request on several shards a receipt, so that a failover doesn't leave its outcome unknown.
//!
//! A gateway that coordinates keeps the reply itself. The decider logs an empty receipt with the attempt's id, and the gateway asks for
//! it if the response is lost. A remote session that coordinates dies with its node. So its own shard must decide, and logs the batch's
//! receipt.

use std::collections::BTreeMap;

use quorate_gateway::{PendingDecision, Recorder, Tag};
use quorate_keyspace::Slot;
use quorate_stdx::SLOTS;
use quorate_txn::{Coordinator, Peer, Query, Ran, RequestId, TxnId};

use super::host::{HERE, Node};
use super::query::{Action, Key, Step, Write};
use super::work::{Attempt, Work};

const SLOT_STEP: u16 = 6257;

/// The receipt that a decider logs with its writes.
pub(super) struct Receipt<'a> {
    pub(super) recorder: Recorder,
    pub(super) reply: &'a [u8],
}

/// `works` are the requests that this node coordinates.
pub(super) fn receipt(works: &BTreeMap<RequestId, Work>, id: TxnId) -> Receipt<'_> {
    let tag = tag_of(id);
    if let Some(work) = works.values().find(|work| work.decision.is_some_and(|decision| decision.tag == tag))
        && let Some(recorder) = work.job.recorder()
    {
        return Receipt { recorder: recorder.clone(), reply: &work.product.reply };
    }
    Receipt { recorder: Recorder::new(tag), reply: &[] }
}

fn tag_of(id: TxnId) -> Tag {
    Tag { incarnation: id.process, number: id.serial }
}

impl Node {
    /// The coordinator is about to ask `decider` for the commit.
    pub(super) fn note_decider(&mut self, request: RequestId, id: TxnId, decider: Peer) {
        let position = match decider {
            HERE => self.server.receipt_position(),
            _ => self.server.grants.position_of(self.links.address(decider), self.store.now.mono),
        };
        let Some(work) = self.works.get_mut(&request) else { return };
        work.decision = position.map(|receipt_from| PendingDecision { tag: tag_of(id), receipt_from });
    }

    /// The next step of an attempt that has its reply. That of a remote session goes back to the gateway unless this shard can decide it.
    pub(super) fn complete(&mut self, coordinator: &Coordinator, request: RequestId) -> Ran {
        let Some(work) = self.works.get(&request) else { return Ran::Complete };
        let Some(right) = &work.job.write_right else { return Ran::Complete };
        let is_fenced = right.is_fenced();
        let lacks_write = right.recorder().is_some() && coordinator.decides_elsewhere(self, request);
        if !is_fenced && !lacks_write {
            return Ran::Complete;
        }
        let may_add = !is_fenced && !matches!(work.attempt, Attempt::Complete);
        let query = if may_add { self.empty_write() } else { None };
        let work = self.works.get_mut(&request).expect("it was just found");
        work.attempt = Attempt::Complete;
        work.goes_back = query.is_none();
        match query {
            Some(query) => Ran::Needs(vec![query]),
            None => Ran::Failed(Vec::new()),
        }
    }

    /// A write at this shard that changes nothing: an event to which no client can listen.
    fn empty_write(&self) -> Option<Query> {
        // Requests would queue for one fixed slot. An odd step visits all slots, in scattered order.
        let first = rand::random_range(0..SLOTS);
        let mut slots = (0..SLOTS).map(|count| first.wrapping_add(count.wrapping_mul(SLOT_STEP)) % SLOTS);
        let number = slots.find(|slot| self.store.serves(*slot))?;
        let write = Write::Event { key: Key { db: 0, name: Vec::new() }, class: 0, name: Vec::new() };
        Some(Step::of(Action::Write { write }).on([Slot::new(number.into())?]))
    }
}
