//! Transactions over shards as pure machines: two-phase locking, and two-phase commit with presumed abort.
//!
//! The [`Coordinator`] sends the steps of a request to the primaries of their slots, in rounds. Each [`Participant`] locks these
//! slots, and has its host run the steps. The host keeps their changes as a *draft*. When the request has its reply:
//!
//! 1. Each participant but one votes. It checks that it has kept its locks. If it has writes, it logs them as
//!    [`Record::Prepare`], and keeps their slots locked until it learns the outcome.
//! 2. The last one, the *decider*, logs its own writes together with [`Record::Commit`]. This decides.
//! 3. The decider tells the others to apply their writes, and logs [`Record::Done`] when their replicas have these.
//!    The client's reply doesn't wait for those replicas, because the votes keep the slots locked at a successor.
//!
//! A *simple* request has one round of steps. If the coordinator's own shard writes, that takes its locks first and decides. The
//! others get their steps together with the request for the vote ([`Request::Vote`]), so the decision needs one round trip.
//!
//! A request that only reads takes no locks. In place of a vote, each participant confirms that nothing has changed or is locked.
//! So all values that the request has read held together between its last answer and the first confirmation.
//!
//! A participant may revoke a lock until it has voted. So deadlocks and dead coordinators need no protocol: the vote fails.
//! After its vote, a participant never ends a lock by a timeout. It asks the decider. The coordinator keeps nothing durable.
//!
//! No vote, decision or confirmation leaves a shard before its replicas have the log up to there. Records name other shards
//! by a slot, and a slot with an open record must not move ([`Ledger::pins`]). So its owner always has the record.
//!
//! The machines know neither keys nor commands. They reach their node through [`Host`].

#![forbid(unsafe_code)]

mod coordinator;
mod host;
mod ledger;
mod locks;
mod message;
mod mistake;
mod participant;
#[cfg(test)]
mod sim;
mod timers;

pub use coordinator::{Coordinator, Outcome, Ran};
pub use host::{Answers, Call, Caller, Host, Mark, Peer, RequestId, Ticket, Usage};
pub use ledger::{Ledger, Record};
pub use message::{Age, Delivery, Piece, Query, Receipt, Request, Response, Slot, Terms, TxnId, Voters};
pub use participant::Participant;
