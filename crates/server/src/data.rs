//! The data plane: network threads, connections, the way of a command, the log.

pub mod clients;
pub mod drivers;
pub mod forward;
pub mod journal;
pub mod knobs;
pub mod lock_quarantine;
pub mod memory;
pub mod network;
pub mod published;
pub mod push;
pub mod replication;
pub mod request;
pub mod scripts;
pub mod state;
pub mod stats;
pub mod txn;
