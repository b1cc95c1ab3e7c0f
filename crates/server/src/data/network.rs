//! The network threads, and the admission of their connections.

mod inbox;
pub mod input_order;
pub mod listen;
pub mod net;
pub mod thread;
pub mod worker;
