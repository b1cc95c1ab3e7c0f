//! Puts the events of a cut into one order, and keeps each slot's writes only from the stream that follows it.
//!
//! The order matters in two places. A slot's old owner comes before its new one. And the shards' parts of a flush or a swap become one
//! entry, which a target can run as one command.

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::{ReplId, SLOTS, Slots};

use super::Recorder;
use super::cut::Cut;
use super::stream::{Event, Op, Saved, StreamId};
use crate::Entry;
use crate::mistake::Mistake;

type Work = BTreeMap<StreamId, VecDeque<Event>>;

fn next_op(events: &VecDeque<Event>) -> Option<&Op> {
    events.front()?.ops.front()
}

impl Recorder {
    pub(super) fn merge(&mut self, cut: Cut) {
        let mut gives = self.gives_in(&cut);
        let mut work = self.take_events(cut);
        while !work.is_empty() {
            let mut has_advanced = false;
            for (id, events) in &mut work {
                if self.merge_alone(*id, events, &mut gives) {
                    has_advanced = true;
                }
            }
            work.retain(|_, events| !events.is_empty());
            if has_advanced {
                continue;
            }
            if !self.merge_together(&mut work) {
                // No real history has such a cycle. The slots then count as taken without proof.
                gives.clear();
            }
        }
    }

    /// The slot migrations whose `Give` is inside the cut.
    fn gives_in(&self, cut: &Cut) -> Vec<ReplId> {
        let mut gives = Vec::new();
        for (id, end) in &cut.ends {
            for (_, op) in self.streams[id].records(*end) {
                if let Op::Give(transfer, _) = op {
                    gives.push(**transfer);
                }
            }
        }
        gives
    }

    fn take_events(&mut self, cut: Cut) -> Work {
        let mut work = Work::new();
        for (id, stream) in &mut self.streams {
            let end = cut.ends.get(id).copied().unwrap_or_default();
            let mut events = stream.take(end);
            let is_pulled = |op: &Op| matches!(op, Op::Applied(txn) if stream.saved.pulled.contains(txn));
            for event in &mut events {
                // An earlier cut has the writes of this event, and has left only its `Applied`.
                if event.ops.iter().any(is_pulled) && !Mistake::AppliedTwice.is_planted() {
                    event.ops.retain(is_pulled);
                }
            }
            for pull in cut.pulls.iter().filter(|pull| pull.stream == *id) {
                let mut event = stream.event(pull.event_end).clone();
                event.ops.retain(|op| *op != Op::Applied(pull.txn));
                events.push_back(event);
                stream.saved.pulled.insert(pull.txn);
            }
            work.insert(*id, events);
        }
        work
    }

    /// Merges a stream until it has to wait for another one. `gives` are still to come. Returns whether it got anywhere.
    fn merge_alone(&mut self, id: StreamId, events: &mut VecDeque<Event>, gives: &mut Vec<ReplId>) -> bool {
        let mut has_advanced = false;
        while let Some(event) = events.front_mut() {
            match event.ops.front() {
                Some(Op::Flush(_) | Op::Swap(..)) => break,
                Some(Op::Owns(_)) if self.awaits_give(id, gives) => break,
                Some(Op::Give(transfer, _)) => gives.retain(|pending| *pending != **transfer),
                _ => {}
            }
            match event.ops.pop_front() {
                Some(op) => self.merge_one(id, op),
                None => {
                    events.pop_front();
                    self.writer.end_event();
                }
            }
            has_advanced = true;
        }
        has_advanced
    }

    /// Whether the stream has taken slots whose `Give` is still to come.
    fn awaits_give(&self, id: StreamId, gives: &[ReplId]) -> bool {
        let taken = &self.streams[&id].saved.taken;
        gives.iter().any(|transfer| taken.has(transfer))
    }

    /// Merges a flush or a swap for all streams that have come to it. Returns whether there was one.
    fn merge_together(&mut self, work: &mut Work) -> bool {
        let waiting = || work.values().filter_map(next_op);
        let flush = waiting().find(|op| matches!(op, Op::Flush(_)));
        let swap = waiting().find(|op| matches!(op, Op::Swap(..)));
        let Some(op) = flush.or(swap).cloned() else { return false };
        let mut slots = Slots::none();
        for (id, events) in work {
            if next_op(events) != Some(&op) {
                continue;
            }
            events[0].ops.pop_front();
            let saved = self.saved(*id);
            saved.taken = Default::default();
            slots = slots.and(&saved.follows);
        }
        self.given.remove(&slots);
        if slots.is_empty() {
            return true;
        }
        match op {
            Op::Flush(db) => {
                self.writer.header.flushed = self.writer.header.flushed.and(&slots);
                self.writer.push(&Entry::Clear { slots, db });
            }
            Op::Swap(first, second) if slots.len() == usize::from(SLOTS) => {
                self.writer.push(&Entry::Swap { dbs: (first, second) });
            }
            _ => self.unfollow(&slots),
        }
        true
    }

    pub(super) fn merge_one(&mut self, id: StreamId, op: Op) {
        let saved = self.saved(id);
        match op {
            Op::Write { slot, .. } if !saved.follows.has(slot) && !Mistake::AnyStream.is_planted() => {
                saved.taken.remove_one(slot);
            }
            Op::Write { slot, db, request, spans_slots } => {
                self.given.remove_one(slot);
                self.writer.push(&Entry::Write { slot, db, request: &request });
                self.writer.header.spans_slots |= spans_slots;
            }
            Op::Trim(slots) => {
                let slots = slots.common(&saved.follows);
                self.writer.push(&Entry::Clear { slots, db: None });
            }
            Op::Owns(slots) => self.change_owner(id, slots),
            Op::Give(transfer, slots) => {
                let slots = slots.common(&saved.follows);
                self.given.set(*transfer, slots);
            }
            Op::Take(transfer, slots) => saved.taken.set(*transfer, slots),
            record => saved.follow_ledger(&record),
        }
    }

    /// Follows the new slots of a stream, as far as the journal has exactly the data that the shard has taken.
    fn change_owner(&mut self, id: StreamId, owns: Slots) {
        let saved = &self.streams[&id].saved;
        let gained = owns.without(&saved.owns);
        let unchanged = saved.taken.common(&self.given);
        let proven = if Mistake::BlindTake.is_planted() { gained.clone() } else { gained.common(&unchanged) };
        self.unfollow(&proven);
        self.unconfirmed = self.unconfirmed.and(&gained.without(&proven));
        let saved = self.saved(id);
        saved.taken.remove(&gained);
        saved.follows = saved.follows.common(&owns).and(&proven);
        saved.owns = owns;
    }

    fn saved(&mut self, id: StreamId) -> &mut Saved {
        &mut self.streams.get_mut(&id).expect("a cut names only present streams").saved
    }
}
