//! The data commands: the arguments, behaviour, reply and propagation of each.
//!
//! Each group of commands has a directory, and each family a file. `table.rs` is the list. Commands are synchronous and
//! depend only on their [`Exec`]: they know no socket, thread, role or cluster.

#![forbid(unsafe_code)]

mod args;
mod bitmap;
mod block;
mod categories;
mod derivation;
mod effects;
mod error;
mod events;
mod exec;
mod expiry;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod inverse;
mod list;
mod pop;
mod quarantine;
mod sample;
mod set;
mod sorted_set;
mod span;
mod spec;
mod special;
pub mod split;
mod stream;
mod string;
mod table;
#[cfg(test)]
mod testing;

pub use args::Args;
pub use block::{Block, Timeout};
pub use categories::{CATEGORIES, categories};
pub use derivation::Derivation;
pub use effects::{Effects, Readers, file_only_request};
pub use error::{CommandError, Outcome};
pub use events::{Class, Event, Events};
pub use exec::{Exec, Origin, Settings};
pub use generic::dump::CommonDump;
pub use generic::sort::{keys_of_patterns, slot_of_pattern};
pub use inverse::add_inverses;
pub use spec::{Access, Arity, Flags, Group, Indices, Keys, Run, Spec};
pub use special::Special;
pub use split::Split;
pub use table::TABLE;
