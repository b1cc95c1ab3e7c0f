//! The data plane: network threads, connections, the way of a command, the log.

pub mod clients;
pub mod drivers;
pub mod forward;
pub mod grants;
pub mod idle;
pub mod journal;
pub mod knobs;
pub mod lock_quarantine;
pub mod mail;
pub mod memory;
pub mod migrations;
pub mod network;
pub mod published;
pub mod push;
pub mod replication;
pub mod request;
pub mod routing;
pub mod scripts;
pub mod state;
pub mod stats;
pub mod table;
pub mod txn;
pub mod upkeep;
pub mod users;
pub mod waiters;
