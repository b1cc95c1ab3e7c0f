//! The state of clients. A feature that keeps something in each session has its part of that state here.

pub mod apply_buffer;
pub mod claim;
pub mod client;
pub mod client_list;
pub mod client_port;
pub mod client_table;
pub mod durability;
pub mod handoff;
pub mod id;
pub mod killed;
pub mod output_limit;
pub mod permit;
pub mod prefixes;
pub mod proxies;
pub mod registry;
pub mod relay_state;
pub mod reserve;
mod routing_state;
pub mod sessions;
pub mod shared_output;
pub mod skipped;
pub mod subscriptions;
pub mod tracking;
pub mod transaction;
pub mod upstream;
