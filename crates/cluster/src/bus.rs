//! The cluster bus: its packets, the links between nodes, and the state that heartbeats exchange.

pub(crate) mod heartbeat;
pub(crate) mod links;
pub(crate) mod messages;
pub mod packet;
