//! The network threads, and the admission of their connections.

pub mod idle;
mod inbox;
pub mod listen;
pub mod net;
pub mod progress;
pub mod thread;
pub mod worker;
