//! Puts [`crate::Hosts`] into network namespaces, and lets faults hit them. No process is notified of a fault.
//!
//! | file | job |
//! | --- | --- |
//! | `lan.rs`, `latency.rs` | connect the hosts, and cut, spoil or delay their cables |
//! | `machines.rs`, `hardware.rs`, `disk.rs` | give each host a clock that can jump, and a disk that can hang or lose power |
//! | `deployment.rs` | configures the servers and Sentinels of a topology |
//! | `fault.rs` | causes and undoes all that can happen to them |
//! | `journal.rs` | records all that as shell commands |
//! | `runs.rs` | plays many runs, and reports on them |
//!
//! [`crate::days`], [`crate::faults`], [`crate::jepsen`] and [`crate::soak`] are its profiles. Each adds the turns of its clients, its
//! choice of faults and its oracles, and is a subcommand of `bin/harness.rs`.

pub(crate) mod deployment;
mod disk;
pub mod fault;
mod hardware;
pub(crate) mod journal;
pub(crate) mod lan;
mod latency;
mod machines;
pub mod runs;

pub use deployment::Topology;
pub use disk::Disk;
pub use hardware::Hardware as SlowDisk;
pub use lan::{Lan, are_possible};
pub(crate) use machines::Machines;
