//! The node as the machines see it. The server implements this with keys and links, the simulator with numbers.

use quorate_stdx::{Mono, Now, Offset};

use crate::coordinator::Outcome;
use crate::ledger::Record;
use crate::message::{Piece, Request, Response, Slot, TxnId};

/// A node, by a number of the host's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer(pub u32);

/// A request that awaits our response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller(pub u64);

/// A client's request that spans shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// An ordinary request that has met a locked slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// For the participant, like `Ask`.
    Apply {
        id: TxnId,
        slot: Slot,
    },
    Ask {
        id: TxnId,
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

/// The role and the slot map must not change during a call of a machine.
pub trait Host {
    fn now(&self) -> Now;

    /// The primary that owns `slot`, as far as this node knows.
    fn owner(&mut self, slot: Slot) -> Option<Peer>;

    /// Whether this node is the primary of `slot`, and is not handing the slot over.
    fn serves(&self, slot: Slot) -> bool;

    /// Whether the log may grow now. It may not during a pause or a failover.
    fn may_write(&self) -> bool;

    /// Sends a request. The response comes later, or `None` if the request or the response was lost.
    fn call(&mut self, to: Peer, call: Call, request: Request);

    fn respond(&mut self, caller: Caller, response: Response);

    /// Begins or ends an intent, which keeps ordinary requests out of a slot.
    fn set_intent(&mut self, slot: Slot, is_set: bool);

    /// Answers queries for slots with an intent.
    ///
    /// # Errors
    /// An error for the client.
    fn read(&mut self, queries: Vec<Piece>) -> Result<Vec<Piece>, Vec<u8>>;

    /// Checks the memory and the like before a vote. Later nothing may refuse the writes.
    ///
    /// # Errors
    /// An error for the client.
    fn admit(&mut self, writes: &[Piece]) -> Result<(), Vec<u8>>;

    /// Applies the writes, and appends them to the log together with the record, all or nothing.
    fn log(&mut self, writes: &[Piece], record: Option<Record>);

    fn log_end(&self) -> Offset;

    /// Whether the log up to `mark` survives a failover, and this node still leads.
    fn is_replicated(&mut self, mark: Mark) -> bool;

    /// Lets an ordinary request try again. The host reports when it has.
    fn resume(&mut self, ticket: Ticket);

    /// Runs a request with these further answers. `None` begins a new attempt, in which no earlier answer holds.
    fn run(&mut self, request: RequestId, answers: Option<Vec<Piece>>);

    /// Ends a request.
    fn finish(&mut self, request: RequestId, outcome: Outcome);
}
