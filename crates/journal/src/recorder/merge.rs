//! Puts the events of a cut into one order, and keeps each slot's writes only from the stream that follows it.
//!
//! The order matters in two places. A slot's old owner comes before its new one. And the shards' parts of a flush or a swap become one
//! entry, which a target can run as one command.

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::{ReplId, SLOTS, Slots};

use super::Recorder;
use super::cut::Cut;
use super::stream::{Derivation, Event, Op, SavedStream, StreamId};
use crate::Entry;
use crate::mistake::Mistake;

type EventsByStream = BTreeMap<StreamId, VecDeque<Event>>;

fn next_op(events: &VecDeque<Event>) -> Option<&Op> {
    events.front()?.ops.front()
}

impl Recorder {
    pub(super) fn merge(&mut self, cut: Cut) {
        let mut pending_gives = self.gives_in(&cut);
        let mut work = self.take_events(cut);
        while !work.is_empty() {
            let mut has_advanced = false;
            for (id, events) in &mut work {
                let has_merged = self.merge_alone(*id, events, &mut pending_gives);
                has_advanced |= has_merged;
            }
            work.retain(|_, events| !events.is_empty());
            if has_advanced {
                continue;
            }
            let has_merged_together = self.merge_together(&mut work);
            if !has_merged_together {
                // No real history has such a cycle. The slots then count as taken without proof.
                pending_gives.clear();
            }
        }
    }

    /// The slot migrations whose `Give` is inside the cut.
    fn gives_in(&self, cut: &Cut) -> Vec<ReplId> {
        let mut pending_gives = Vec::new();
        for (id, end) in &cut.ends {
            for (_, op) in self.streams[id].records_until(*end) {
                if let Op::Give(transfer, _) = op {
                    pending_gives.push(**transfer);
                }
            }
        }
        pending_gives
    }

    fn take_events(&mut self, cut: Cut) -> EventsByStream {
        let mut work = EventsByStream::new();
        for (id, stream) in &mut self.streams {
            let end = cut.ends.get(id).copied().unwrap_or_default();
            let mut events = stream.take_events_until(end);
            let is_pulled = |op: &Op| op.applied_txn().is_some_and(|txn| stream.saved.pulled_txns.contains(&txn));
            for event in &mut events {
                // An earlier cut has the writes of this event, and has left only its `Applied`.
                if event.ops.iter().any(is_pulled) && !Mistake::AppliedTwice.is_planted() {
                    event.ops.retain(is_pulled);
                }
            }
            for pull in cut.pulls.iter().filter(|pull| pull.stream == *id) {
                let mut event = stream.event_ending_at(pull.event_end).clone();
                event.ops.retain(|op| op.applied_txn() != Some(pull.txn));
                events.push_back(event);
                stream.saved.pulled_txns.insert(pull.txn);
            }
            work.insert(*id, events);
        }
        work
    }

    /// Merges a stream until it has to wait for another one. `pending_gives` are still to come. Returns whether it got anywhere.
    fn merge_alone(&mut self, id: StreamId, events: &mut VecDeque<Event>, pending_gives: &mut Vec<ReplId>) -> bool {
        let mut has_advanced = false;
        while let Some(event) = events.front_mut() {
            match event.ops.front() {
                Some(Op::Flush(_) | Op::Swap(..)) => break,
                Some(Op::Owns(_)) if self.awaits_give(id, pending_gives) => break,
                Some(Op::Give(transfer, _)) => pending_gives.retain(|pending| *pending != **transfer),
                _ => {}
            }
            match event.ops.pop_front() {
                Some(op) => self.merge_op(id, op),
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
    fn awaits_give(&self, id: StreamId, pending_gives: &[ReplId]) -> bool {
        let taken_slots = &self.streams[&id].saved.taken_slots;
        pending_gives.iter().any(|transfer| taken_slots.has(transfer))
    }

    /// Merges a flush or a swap for all streams that have come to it. Returns whether there was one.
    fn merge_together(&mut self, work: &mut EventsByStream) -> bool {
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
            let saved = self.saved_stream_mut(*id);
            saved.taken_slots = Default::default();
            slots = slots.union(&saved.followed_slots);
        }
        self.given_slots.remove(&slots);
        if slots.is_empty() {
            return true;
        }
        match op {
            Op::Flush(db) => {
                self.writer.header.flushed_slots = self.writer.header.flushed_slots.union(&slots);
                self.writer.push(&Entry::Clear { slots, db });
            }
            Op::Swap(first, second) if slots.len() == usize::from(SLOTS) => {
                self.writer.push(&Entry::Swap { dbs: (first, second) });
            }
            _ => self.unfollow(&slots),
        }
        true
    }

    pub(super) fn merge_op(&mut self, id: StreamId, op: Op) {
        let saved = self.saved_stream_mut(id);
        match op {
            Op::Write { slot, .. } if !saved.followed_slots.has(slot) && !Mistake::AnyStream.is_planted() => {
                saved.taken_slots.remove_slot(slot);
            }
            Op::Write { slot, db, request, spans_slots } => {
                self.given_slots.remove_slot(slot);
                self.writer.push(&Entry::Write { slot, db, request: &request });
                self.writer.header.spans_slots |= spans_slots;
            }
            Op::Derive(derivation) => self.merge_derivation(id, *derivation),
            Op::Trim(slots) => {
                let slots = slots.intersection(&saved.followed_slots);
                self.writer.push(&Entry::Clear { slots, db: None });
            }
            Op::Owns(slots) => self.change_owner(id, slots),
            Op::Give(transfer, slots) => {
                let slots = slots.intersection(&saved.followed_slots);
                self.given_slots.set(*transfer, slots);
            }
            Op::Take(transfer, slots) => saved.taken_slots.set(*transfer, slots),
            record => saved.update_ledger(&record),
        }
    }

    /// If this stream doesn't follow an input's slot, the journal has that input of another time. The result then needs a copy.
    fn merge_derivation(&mut self, id: StreamId, derivation: Derivation) {
        let Derivation { slot, db, request, input_slots } = derivation;
        let followed = &self.streams[&id].saved.followed_slots;
        if followed.has(slot) {
            let has_inputs = input_slots.iter().all(|input| followed.has(*input));
            if has_inputs || Mistake::AnyInput.is_planted() {
                self.writer.begin_batch();
            } else {
                self.unfollow(&Slots::of_range(slot, slot));
            }
        }
        self.merge_op(id, Op::Write { slot, db, request, spans_slots: false });
    }

    /// Follows the new slots of a stream, as far as the journal has exactly the data that the shard has taken.
    fn change_owner(&mut self, id: StreamId, owned_slots: Slots) {
        let saved = &self.streams[&id].saved;
        let gained = owned_slots.without(&saved.owned_slots);
        let unchanged = saved.taken_slots.intersection(&self.given_slots);
        let proven = if Mistake::BlindTake.is_planted() { gained.clone() } else { gained.intersection(&unchanged) };
        self.unfollow(&proven);
        self.unconfirmed_slots = self.unconfirmed_slots.union(&gained.without(&proven));
        let saved = self.saved_stream_mut(id);
        saved.taken_slots.remove(&gained);
        saved.followed_slots = saved.followed_slots.intersection(&owned_slots).union(&proven);
        saved.owned_slots = owned_slots;
    }

    fn saved_stream_mut(&mut self, id: StreamId) -> &mut SavedStream {
        &mut self.streams.get_mut(&id).expect("a cut names only present streams").saved
    }
}
