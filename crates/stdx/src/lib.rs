//! Basic types that std lacks and all crates of Quorate share: instants that are passed in, a seeded generator,
//! addresses, ids, lineages, the order of copies, sets of slots, a binary codec, and the trait of a state machine.
//! Also the one way in which text files are read, and in which foreign text is printed. Tests take their seeds and ports from here.
//! A server and its tools find the writes that were set aside through [`set_aside`].
//!
//! This crate imports no other crate of Quorate. It reads no clock and no source of randomness: time and seeds are
//! arguments. So everything that is built on it can be replayed.

#![forbid(unsafe_code)]

mod addr;
mod auth;
pub mod codec;
pub mod copy;
pub mod file;
mod id;
pub mod info;
mod lineage;
mod machine;
mod order;
mod planting;
mod port;
pub mod printable;
mod rng;
mod seeds;
pub mod set_aside;
mod skip;
mod slots;
mod time;

pub use addr::{Addr, is_host};
pub use auth::auth_request;
pub use id::ReplId;
pub use lineage::{Evidence, Junction, Lineage, Relation, TermRecord};
pub use machine::Machine;
pub use order::{CopyEnd, Holding, Merit, Order, RedisRank, Term, best_copy};
pub use port::free_port;
pub use rng::Rng;
pub use seeds::{print_trace, seeds};
pub use skip::{report_skip, skip_without};
pub use slots::{SLOTS, Slots};
pub use time::{Mono, Now, UnixMs};

/// A position in a replication stream: the number of bytes before it, since the history began.
///
/// On the wire, the first byte of a history has offset 1, and PSYNC asks for the *next* byte. So `PSYNC id n+1`
/// continues after `Offset(n)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Offset(pub u64);

impl Offset {
    pub fn advance(self, bytes: usize) -> Offset {
        Offset(self.0 + bytes as u64)
    }
}

impl std::fmt::Display for Offset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
