//! Commands that need the server: connections, configuration, Pub/Sub, replication, persistence.

pub mod acl;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
mod config_file;
pub mod connection;
pub mod debug;
pub mod flush;
pub mod function;
pub mod gateway;
pub mod hot_keys;
pub mod info;
pub mod journal;
pub mod latency;
pub mod lease;
pub mod lolwut;
pub mod memory;
pub mod migrate;
pub mod monitor;
pub mod observed;
pub mod persistence;
pub mod process;
pub mod pubsub;
pub mod replication;
pub(crate) mod reply;
pub mod script;
mod shared_settings;
pub mod slowlog;
pub mod sync_set;
pub mod transactions;
pub mod txn;

use crate::data::request::call::functions::Entry;

/// All commands that need the server.
pub fn table() -> Vec<Entry> {
    let mut table: Vec<Entry> = Vec::new();
    table.extend(acl::RUNS);
    table.extend(connection::RUNS);
    table.extend(client::RUNS);
    table.extend(cluster::RUNS);
    table.extend(command::RUNS);
    table.extend(config::RUNS);
    table.extend(debug::RUNS);
    table.extend(persistence::RUNS);
    table.extend(flush::RUNS);
    table.extend(function::RUNS);
    table.extend(gateway::RUNS);
    table.extend(hot_keys::RUNS);
    table.extend(info::RUNS);
    table.extend(journal::RUNS);
    table.extend(process::RUNS);
    table.extend(latency::RUNS);
    table.extend(lolwut::RUNS);
    table.extend(memory::RUNS);
    table.extend(migrate::RUNS);
    table.extend(monitor::RUNS);
    table.extend(pubsub::RUNS);
    table.extend(script::RUNS);
    table.extend(slowlog::RUNS);
    table.extend(transactions::RUNS);
    table.extend(txn::RUNS);
    table.extend(replication::RUNS);
    table.extend(lease::RUNS);
    table.extend(sync_set::RUNS);
    table
}
