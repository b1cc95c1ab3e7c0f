//! A simulated primary. Each slot holds a list, and a write appends the number of its request. Steps change the lists in place.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Mono, Now, Offset, UnixMs};

use super::SLOTS;
use quorate_stdx::codec::Wire;

use crate::mistake::Mistake;
use crate::{
    Answers, Call, Caller, Host, Ledger, Mark, Outcome, Peer, Piece, Query, Record, Request, RequestId, Response, Slot,
    Terms, Ticket, TxnId, Usage,
};

#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    appends: Vec<(Slot, u64)>,
    record: Option<Record>,
    import: Option<(Slot, Vec<u64>)>,
}

#[derive(Debug)]
pub(super) enum Action {
    Call(Peer, Call, Request),
    Respond(Caller, Response),
    /// The log has this length now. The entry is for the trace.
    Logged(usize, #[expect(dead_code, reason = "only the trace shows it")] Entry),
    Resume(Ticket),
    Run(RequestId, Option<Vec<Vec<u8>>>),
    Finish(RequestId, Outcome),
}

#[derive(Default)]
struct Draft {
    writes: Vec<Piece>,
    /// The slots whose write is in their list.
    applied: BTreeSet<Slot>,
    /// The length of each list that was read without a lock.
    watched: Vec<(Slot, usize)>,
}

#[derive(Default)]
pub(super) struct Node {
    /// Milliseconds by which its clock is ahead.
    skew: i64,
    pub(super) shard: usize,
    pub(super) now: Mono,
    pub(super) log: Vec<Entry>,
    /// Number of entries that survive a failover.
    pub(super) replicated: usize,
    pub(super) values: [Vec<u64>; SLOTS],
    pub(super) ledger: Ledger,
    intents: BTreeSet<Slot>,
    drafts: BTreeMap<TxnId, Draft>,
    pub(super) serves: [bool; SLOTS],
    pub(super) map: [Option<Peer>; SLOTS],
    pub(super) is_paused: bool,
    /// No replica acknowledges its log.
    pub(super) is_alone: bool,
    pub(super) actions: Vec<Action>,
}

impl Node {
    pub(super) fn new(peer: Peer, shard: usize, log: Vec<Entry>, replicated: usize, serves: [bool; SLOTS]) -> Node {
        let mut node = Node { skew: i64::from(peer.0 % 7), shard, replicated, serves, ..Node::default() };
        for entry in log {
            node.append(entry);
        }
        node.actions.clear();
        // The empty entry stands for the sync set's consent, without which a new primary confirms nothing.
        node.append(Entry::default());
        node
    }

    fn append(&mut self, entry: Entry) {
        for (slot, number) in &entry.appends {
            self.values[usize::from(slot.0)].push(*number);
        }
        if let Some(record) = &entry.record {
            self.ledger.follow(record.clone());
        }
        if let Some((slot, value)) = &entry.import {
            self.values[usize::from(slot.0)].clone_from(value);
        }
        self.log.push(entry.clone());
        self.actions.push(Action::Logged(self.log.len(), entry));
    }

    pub(super) fn replicate(&mut self, len: usize) {
        if !self.is_alone {
            self.replicated = self.replicated.max(len);
        }
    }

    pub(super) fn import(&mut self, slot: Slot, value: Vec<u64>) {
        self.append(Entry { import: Some((slot, value)), ..Entry::default() });
        self.replicated = self.log.len();
        self.serves[usize::from(slot.0)] = true;
    }

    /// Runs an ordinary write, or redirects it. Returns false if an intent is in its way.
    pub(super) fn write(&mut self, request: RequestId, slot: Slot, needs_all: bool) -> bool {
        let locked = self.ledger.records().flat_map(Record::locked);
        if self.intents.iter().copied().chain(locked).any(|locked| needs_all || locked == slot) {
            return false;
        }
        if self.serves(slot) {
            self.append(Entry { appends: vec![(slot, request.0)], ..Entry::default() });
        }
        true
    }

    pub(super) fn is_clean(&self) -> bool {
        self.intents.is_empty() && self.ledger.is_empty() && self.drafts.is_empty()
    }

    /// Gives the replicas a snapshot, from which a successor gets its lists.
    pub(super) fn sync_fully(&mut self) {
        if !Mistake::SnapshotOverDraft.is_planted() {
            self.drop_drafts();
        }
        for (slot, value) in (0..).map(Slot).zip(self.values.clone()) {
            self.append(Entry { import: Some((slot, value)), ..Entry::default() });
        }
    }

    /// Takes all changes back that are not committed.
    pub(super) fn drop_drafts(&mut self) {
        for draft in self.drafts.values_mut() {
            for slot in &std::mem::take(&mut draft.applied) {
                self.values[usize::from(slot.0)].pop();
            }
        }
    }
}

impl Host for Node {
    fn now(&self) -> Now {
        // The clocks of the nodes differ by up to 6 ms.
        Now { mono: self.now, unix: UnixMs((self.now.0 / 1000) as i64 + self.skew) }
    }

    fn owner(&mut self, slot: Slot) -> Option<Peer> {
        self.map[usize::from(slot.0)]
    }

    fn serves(&self, slot: Slot) -> bool {
        self.serves[usize::from(slot.0)]
    }

    fn may_write(&self) -> bool {
        !self.is_paused
    }

    fn call(&mut self, to: Peer, call: Call, request: Request) {
        self.actions.push(Action::Call(to, call, request));
    }

    fn respond(&mut self, caller: Caller, response: Response) {
        self.actions.push(Action::Respond(caller, response));
    }

    fn set_intent(&mut self, slot: Slot, is_set: bool) {
        assert!(if is_set { self.intents.insert(slot) } else { self.intents.remove(&slot) }, "intents come in pairs");
    }

    fn is_paused(&self) -> bool {
        false
    }

    /// A query reads its slot. With bytes, it then appends them.
    fn answer(&mut self, id: TxnId, terms: &Terms, queries: Vec<Query>) -> Result<Answers, Vec<u8>> {
        let draft = self.drafts.entry(id).or_default();
        let mut answers = Vec::new();
        for Query { slots, bytes } in queries {
            let slot = slots[0];
            let list = &mut self.values[usize::from(slots[0].0)];
            assert_eq!(self.intents.contains(&slot), terms.takes_locks, "only a lock has an intent");
            answers.push(list.encode());
            draft.watched.push((slot, list.len()));
            if let Some(number) = u64::decode(&bytes) {
                list.push(number);
                draft.applied.insert(slot);
                draft.writes.push(Piece { slot, bytes });
            }
        }
        Ok((answers, draft.writes.first().map(|write| write.slot)))
    }

    fn is_unchanged(&mut self, id: TxnId) -> bool {
        // As on a server, a watch notices only committed changes.
        let drafted = |slot| self.drafts.values().filter(|draft| draft.applied.contains(slot)).count();
        let watched = &self.drafts[&id].watched;
        watched.iter().all(|(slot, len)| self.values[usize::from(slot.0)].len() - drafted(slot) == *len)
    }

    fn meets_pipeline(&mut self, _: TxnId, _: &Usage<'_>) -> bool {
        false
    }

    fn seal(&mut self, id: TxnId, _: bool) -> Result<Vec<Piece>, Vec<u8>> {
        let writes = self.drafts[&id].writes.clone();
        let is_refused = self.shard == 0 && writes.iter().any(|write| u64::decode(&write.bytes) == Some(7));
        if is_refused { Err(b"-ERR too large".to_vec()) } else { Ok(writes) }
    }

    fn forget(&mut self, id: TxnId, _: bool) {
        let applied = self.drafts.remove(&id).into_iter().flat_map(|draft| draft.applied);
        for slot in applied {
            self.values[usize::from(slot.0)].pop();
        }
    }

    fn commit(&mut self, id: TxnId, writes: &[Piece], record: Option<Record>) {
        assert!(!self.is_paused, "the log must not grow during a pause");
        self.forget(id, false);
        let appends = writes.iter().filter_map(|write| Some((write.slot, u64::decode(&write.bytes)?))).collect();
        self.append(Entry { appends, record, import: None });
    }

    fn only_changes_keys(&self, writes: &[Piece]) -> bool {
        // Some requests stand for those that publish a message.
        writes.iter().all(|write| u64::decode(&write.bytes).is_none_or(|number| !number.is_multiple_of(5)))
    }

    fn log(&mut self, record: Record) {
        assert!(!self.is_paused, "the log must not grow during a pause");
        self.append(Entry { record: Some(record), ..Entry::default() });
    }

    fn log_end(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    fn is_replicated(&mut self, mark: Mark) -> bool {
        mark.offset.0 <= self.replicated as u64 && !self.is_alone
    }

    fn resume(&mut self, ticket: Ticket) {
        self.actions.push(Action::Resume(ticket));
    }

    fn run(&mut self, request: RequestId, answers: Option<Vec<Vec<u8>>>) {
        self.actions.push(Action::Run(request, answers));
    }

    fn finish(&mut self, request: RequestId, outcome: Outcome) {
        self.actions.push(Action::Finish(request, outcome));
    }
}
