//! Commands that need the server: connections, configuration, Pub/Sub, replication, persistence.

pub mod acl;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
mod config_file;
pub mod connection;
pub mod debug;
mod declaration;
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

use self::declaration::Declaration;
use crate::data::request::call::functions::Entry;

/// All commands that need the server.
pub fn table() -> Vec<Entry> {
    let entries = |commands: &'static [Declaration]| commands.iter().map(Declaration::entry);
    let mut table: Vec<Entry> = Vec::new();
    table.extend(entries(acl::COMMANDS));
    table.extend(entries(connection::COMMANDS));
    table.extend(entries(client::COMMANDS));
    table.extend(cluster::RUNS);
    table.extend(entries(command::COMMANDS));
    table.extend(entries(command::modules::COMMANDS));
    table.extend(entries(config::COMMANDS));
    table.extend(entries(debug::COMMANDS));
    table.extend(entries(persistence::COMMANDS));
    table.extend(entries(flush::COMMANDS));
    table.extend(function::RUNS);
    table.extend(entries(gateway::COMMANDS));
    table.extend(entries(hot_keys::COMMANDS));
    table.extend(entries(info::COMMANDS));
    table.extend(entries(journal::COMMANDS));
    table.extend(entries(process::COMMANDS));
    table.extend(entries(latency::COMMANDS));
    table.extend(entries(lolwut::COMMANDS));
    table.extend(entries(memory::COMMANDS));
    table.extend(entries(migrate::COMMANDS));
    table.extend(entries(monitor::COMMANDS));
    table.extend(entries(pubsub::COMMANDS));
    table.extend(script::RUNS);
    table.extend(entries(slowlog::COMMANDS));
    table.extend(entries(transactions::COMMANDS));
    table.extend(entries(txn::COMMANDS));
    table.extend(entries(replication::COMMANDS));
    table.extend(entries(lease::COMMANDS));
    table.extend(entries(sync_set::COMMANDS));
    table
}
