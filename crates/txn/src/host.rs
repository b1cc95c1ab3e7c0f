//! The node as the machines see it. The server implements this with keys and links, the simulator with numbers.

use quorate_stdx::{Mono, Now, Offset};

use crate::coordinator::Outcome;
use crate::ledger::Record;
use crate::message::{Piece, Query, Request, Response, Slot, Terms, TxnId};

/// A node, by a number of the host's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer(pub u32);

/// A request that awaits our response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller(pub u64);

/// A client's request that spans shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An ordinary request that has met a locked slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The purpose of a request of ours. The host returns it with the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// For the coordinator.
    Step {
        request: RequestId,
        id: TxnId,
        peer: Peer,
    },
    /// For the coordinator too.
    Renew {
        peer: Peer,
    },
    /// For the participant, like `Ask`.
    Apply {
        id: TxnId,
        slot: Slot,
    },
    Ask {
        id: TxnId,
    },
    /// For the participant, which has numbered its deliveries.
    Deliver {
        number: u64,
    },
    /// No machine needs the response.
    Notice,
}

/// A point of the log for which a response waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub offset: Offset,
    pub since: Mono,
    /// Another shard acts on the response. So it waits for a replica even without durable writes.
    pub binds_others: bool,
}

/// The answers to some queries, and a slot for which their attempt has writes by now.
pub type Answers = (Vec<Vec<u8>>, Option<Slot>);

/// An attempt at one shard, when it is about to vote or to commit.
pub struct Usage<'a> {
    /// Those that it has locked or read here.
    pub slots: &'a [Slot],
    /// It votes while other shards may not have given it their locks.
    pub may_lack_locks: bool,
}

/// The role and the slot map must not change during a call of a machine.
pub trait Host {
    fn now(&self) -> Now;

    /// The primary that owns `slot`, as far as this node knows.
    fn owner(&mut self, slot: Slot) -> Option<Peer>;

    /// Whether this node is the primary of `slot`, and is not handing the slot over.
    fn serves(&self, slot: Slot) -> bool;

    /// Whether the log may grow now. It may not during a pause or a failover.
    fn may_write(&self) -> bool;

    /// Whether an operator has paused the clients.
    fn is_paused(&self) -> bool;

    /// Sends a request. The response comes later, or `None` if the request or the response was lost.
    fn call(&mut self, to: Peer, call: Call, request: Request);

    fn respond(&mut self, caller: Caller, response: Response);

    /// Begins or ends an intent, which keeps ordinary requests out of a slot.
    fn set_intent(&mut self, slot: Slot, is_set: bool);

    /// Runs steps of an attempt. If it takes locks, the slots have an intent, and the changes go to its draft. Otherwise the host
    /// watches all that the steps read.
    ///
    /// # Errors
    /// A reply for the client.
    fn answer(&mut self, id: TxnId, terms: &Terms, queries: Vec<Query>) -> Result<Answers, Vec<u8>>;

    /// Whether all that an attempt without locks has read is unchanged.
    fn is_unchanged(&mut self, id: TxnId) -> bool;

    /// Whether a pipeline, which takes no locks, may have run before the attempt at one shard and behind it at another one.
    fn meets_pipeline(&mut self, id: TxnId, usage: &Usage<'_>) -> bool;

    /// Ends the steps of an attempt, and returns its writes. From here on, its draft is only in their slots.
    ///
    /// # Errors
    /// A reply for the client, if `is_vote` and the writes are too large for a record.
    fn seal(&mut self, id: TxnId, is_vote: bool) -> Result<Vec<Piece>, Vec<u8>>;

    /// Takes the attempt's draft back, if it has one. `is_confirmed` says that it has no writes, and that its reads count.
    fn forget(&mut self, id: TxnId, is_confirmed: bool);

    /// Keeps the attempt's draft, or applies the writes where there is none. Appends them to the log together with the record, all
    /// or nothing.
    fn commit(&mut self, id: TxnId, writes: &[Piece], record: Option<Record>);

    /// Whether clients notice these writes only through the keys of their slots. A published message has no lock.
    fn only_changes_keys(&self, writes: &[Piece]) -> bool;

    /// Appends a record to the log.
    fn log(&mut self, record: Record);

    fn log_end(&self) -> Offset;

    /// Whether the log up to `mark` survives a failover, and this node still leads.
    fn is_replicated(&mut self, mark: Mark) -> bool;

    /// Lets an ordinary request try again. The host reports when it has.
    fn resume(&mut self, ticket: Ticket);

    /// Continues a request with the answers to its last queries. `None` begins a new attempt, in which no earlier answer holds.
    fn run(&mut self, request: RequestId, answers: Option<Vec<Vec<u8>>>);

    /// Ends a request.
    fn finish(&mut self, request: RequestId, outcome: Outcome);
}
