//! The control plane: the drivers of the machines, and the threads that manage the server's life.
//!
//! A driver feeds its machine and performs the outputs. It decides nothing: an `if` about a protocol belongs in the
//! machine. `server.rs` holds all drivers.

pub mod acceptor;
pub mod apply;
pub mod cluster;
pub mod observers;
pub mod relay;
pub mod replication;
pub mod server;
pub mod shared_settings;
pub mod shutdown;
pub mod sync_set;
pub mod txn;
