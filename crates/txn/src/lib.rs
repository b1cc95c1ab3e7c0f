//! Transactions over shards as pure machines: two-phase locking, and two-phase commit with presumed abort.
//!
//! The [`Coordinator`] locks slots at their primaries, reads from them, and has the request run. A run that lacks data names
//! it, and is repeated when that is locked too. A complete run yields writes for each slot. Then:
//!
//! 1. Each [`Participant`] but one votes. It checks that it has kept its locks. If it has writes, it logs them as
//!    [`Record::Prepare`], and keeps their slots locked until it learns the outcome.
//! 2. The last one, the *decider*, logs its own writes together with [`Record::Commit`]. This decides.
//! 3. The decider tells the others to apply their writes, and logs [`Record::Done`] when all have confirmed.
//!
//! A participant may revoke a lock until it has voted. So deadlocks and dead coordinators need no protocol: the vote fails.
//! After its vote, a participant never ends a lock by a timeout. It asks the decider. The coordinator keeps nothing durable.
//!
//! No vote, decision or confirmation leaves a shard before its replicas have the log up to there. Records name other shards
//! by a slot, and a slot with an open record must not move ([`Ledger::pins`]). So its owner always has the record.
//!
//! The machines know neither keys nor commands. They reach their node through [`Host`].

pub mod codec;
mod coordinator;
mod host;
mod ledger;
mod locks;
mod message;
mod mistake;
mod participant;
#[cfg(test)]
mod sim;

pub use coordinator::{Coordinator, Outcome, Ran, TIMEOUT};
pub use host::{Call, Caller, Host, Mark, Peer, RequestId, Ticket};
pub use ledger::{Ledger, Record};
pub use message::{Age, Piece, Request, Response, Slot, TxnId};
pub use participant::Participant;
