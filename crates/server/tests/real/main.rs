//! Tests of the server as a separate process, over real connections.

mod accepting;
mod blocking;
mod defrag;
mod eviction;
mod memory;
mod scripts;
mod server;
mod strangers;
