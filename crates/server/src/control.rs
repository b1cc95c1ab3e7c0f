//! The control plane: the drivers of the machines, and the threads that manage the server's life.
//!
//! A driver feeds its machine and performs the outputs. It decides nothing: an `if` about a protocol belongs in the
//! machine.
//!
//! There are three floors. The state of a driver (such as `replication/state.rs`) knows no `Server`. `server.rs` holds these states. The
//! drivers are functions that take the `Server`. Those of the cluster and of the sync set call that of replication, which calls neither.

pub mod acceptor;
pub mod apply;
pub mod certificates;
pub mod cluster;
pub mod drivers;
pub mod events;
pub mod heartbeat;
mod memory_watch;
pub mod observers;
pub mod presence;
pub mod reach;
pub mod relay;
pub mod replication;
pub mod server;
pub mod shared_settings;
pub mod shutdown;
pub mod sync_set;
pub mod thread;
pub mod txn;
