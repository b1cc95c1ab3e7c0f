//! The directives of redis.conf: their values, the files that hold them, and CONFIG GET, SET and REWRITE.
//!
//! Read in this order: `spec` (one directive), `declaration` (how it is written), `directives/` (their tables),
//! `config` (the values), `parse` (a file or a command line becomes values), `change` (CONFIG SET), `rewrite` (CONFIG
//! REWRITE), `page` (the generated documentation). This crate does not know the server. [`Apply`] names the work that a
//! change needs; the server does it.

#![forbid(unsafe_code)]

mod budget;
mod change;
mod choice;
mod command_line;
mod config;
mod declaration;
pub mod directives;
pub mod disk;
mod edits;
mod idle;
mod include;
mod included;
mod line;
pub mod machine;
mod page;
mod parse;
mod profile;
mod quantity;
mod redis_version;
pub mod replace;
mod rewrite;
mod sentinel_lines;
pub mod shared;
mod spec;
mod text;

pub use budget::MemoryBudget;
pub use change::{Change, ChangeError, Conditions, get};
pub use command_line::as_text;
pub use config::{BusyReplyThreshold, Config};
pub use directives::append_only::{AppendOnly, Fsync};
pub use directives::clients::{ClientMemory, Clients, OutputBufferLimit, OutputBufferLimits};
pub use directives::cluster::{BalanceBy, Cluster, EndpointKind, JoinAddress, Vote};
pub use directives::defrag::Defrag;
pub use directives::encodings::Encodings;
pub use directives::events::EventClasses;
pub use directives::general::{General, LogFormat, LogLevel, LogTime, Permission, Supervised, SyslogFacility};
pub use directives::latency::Latency;
pub use directives::lazy_free::LazyFree;
pub use directives::locks::{Locks, TtlClock};
pub use directives::memory::{Memory, Policy};
pub use directives::network::Network;
pub use directives::plain::{PipelineOrder, Plain};
pub use directives::process::{OomScore, Process};
pub use directives::replication::{DisklessLoad, Primary, Replication};
pub use directives::security::{DefaultChannels, Security};
pub use directives::shutdown::{Saving, Shutdown, ShutdownOptions};
pub use directives::slow_log::SlowLog;
pub use directives::snapshots::{SaveRule, Snapshots};
pub use directives::testing::Testing;
pub use directives::tls::{ClientAuthentication, Tls};
pub use edits::Baseline;
pub use line::quoted;
pub use page::reference;
pub use parse::{Kept, Loaded, Mode, ParseError, Place, Rename, Source, load};
pub use profile::{Profile, resized};
pub use quantity::parse_memory;
pub use redis_version::RedisVersion;
pub use rewrite::{Scope, UserLines, rewrite, rewritten};
pub use sentinel_lines::rewrite_sentinel;
pub use spec::{Apply, Meaning, Origin, Refusal, Spec};
pub use text::{Secret, Text};

/// The names of all directives, without those that exist only for tests.
pub fn names() -> impl Iterator<Item = &'static str> {
    let is_for_tests = |spec: &Spec| directives::testing::TABLE.iter().any(|own| own.name == spec.name);
    directives::all().filter(move |spec| !is_for_tests(spec)).map(|spec| spec.name)
}
