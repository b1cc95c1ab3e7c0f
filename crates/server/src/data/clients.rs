//! The state of clients and their users, and the messages by which threads pass work to each other.

pub mod client;
pub mod client_list;
pub mod client_memory;
pub mod client_table;
pub mod handoff;
pub mod id;
pub mod mail;
pub mod output_limit;
pub mod permit;
pub mod relay_state;
pub mod sessions;
pub mod transaction;
pub mod users;
