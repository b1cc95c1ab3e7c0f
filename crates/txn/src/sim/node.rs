//! A simulated primary. Each slot holds a list, and a write appends the number of its request.

use std::collections::BTreeSet;

use quorate_stdx::{Mono, Now, Offset, UnixMs};

use super::SLOTS;
use crate::codec::Wire;
use crate::{
    Call, Caller, Host, Ledger, Mark, Outcome, Peer, Piece, Record, Request, RequestId, Response, Slot, Ticket,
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
    Run(RequestId, Option<Vec<Piece>>),
    Finish(RequestId, Outcome),
}

pub(super) struct Node {
    peer: Peer,
    pub(super) shard: usize,
    pub(super) now: Mono,
    pub(super) log: Vec<Entry>,
    /// Number of entries that survive a failover.
    pub(super) replicated: usize,
    pub(super) values: [Vec<u64>; SLOTS],
    pub(super) ledger: Ledger,
    intents: BTreeSet<Slot>,
    pub(super) serves: [bool; SLOTS],
    pub(super) map: [Option<Peer>; SLOTS],
    pub(super) is_paused: bool,
    /// No replica acknowledges its log.
    pub(super) is_alone: bool,
    pub(super) actions: Vec<Action>,
}

impl Node {
    pub(super) fn new(peer: Peer, shard: usize, log: Vec<Entry>, replicated: usize, serves: [bool; SLOTS]) -> Node {
        let mut node = Node {
            peer,
            shard,
            now: Mono(0),
            log: Vec::new(),
            replicated,
            values: Default::default(),
            ledger: Ledger::default(),
            intents: BTreeSet::new(),
            serves,
            map: [None; SLOTS],
            is_paused: false,
            is_alone: false,
            actions: Vec::new(),
        };
        log.into_iter().for_each(|entry| node.append(entry));
        node.actions.clear();
        // The empty entry stands for the sync set's consent, without which a new primary confirms nothing.
        node.append(Entry::default());
        node
    }

    fn append(&mut self, entry: Entry) {
        entry.appends.iter().for_each(|(slot, number)| self.values[usize::from(slot.0)].push(*number));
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
        (self.replicated, self.serves[usize::from(slot.0)]) = (self.log.len(), true);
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
        self.intents.is_empty() && self.ledger.is_empty()
    }
}

impl Host for Node {
    fn now(&self) -> Now {
        // The clocks of the nodes differ by up to 6 ms.
        Now { mono: self.now, unix: UnixMs((self.now.0 / 1000) as i64 + i64::from(self.peer.0 % 7)) }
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

    fn read(&mut self, queries: Vec<Piece>) -> Result<Vec<Piece>, Vec<u8>> {
        let answer = |Piece { slot, .. }| Piece { slot, bytes: self.values[usize::from(slot.0)].encode() };
        Ok(queries.into_iter().map(answer).collect())
    }

    fn admit(&mut self, writes: &[Piece]) -> Result<(), Vec<u8>> {
        let is_refused = u64::decode(&writes[0].bytes) == Some(7) && self.shard == 0;
        if is_refused { Err(b"OOM".to_vec()) } else { Ok(()) }
    }

    fn log(&mut self, writes: &[Piece], record: Option<Record>) {
        assert!(!self.is_paused, "the log must not grow during a pause");
        let appends = writes.iter().map(|write| (write.slot, u64::decode(&write.bytes).unwrap())).collect();
        self.append(Entry { appends, record, import: None });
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

    fn run(&mut self, request: RequestId, answers: Option<Vec<Piece>>) {
        self.actions.push(Action::Run(request, answers));
    }

    fn finish(&mut self, request: RequestId, outcome: Outcome) {
        self.actions.push(Action::Finish(request, outcome));
    }
}
