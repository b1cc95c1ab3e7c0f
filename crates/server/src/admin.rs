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
mod event_log;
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
mod proxy;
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
    let modules = [
        acl::COMMANDS,
        connection::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        command::COMMANDS,
        command::modules::COMMANDS,
        config::COMMANDS,
        debug::COMMANDS,
        event_log::COMMANDS,
        persistence::COMMANDS,
        flush::COMMANDS,
        function::COMMANDS,
        gateway::COMMANDS,
        hot_keys::COMMANDS,
        info::COMMANDS,
        journal::COMMANDS,
        process::COMMANDS,
        latency::COMMANDS,
        lolwut::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        monitor::COMMANDS,
        pubsub::COMMANDS,
        script::COMMANDS,
        slowlog::COMMANDS,
        transactions::COMMANDS,
        txn::COMMANDS,
        replication::COMMANDS,
        lease::COMMANDS,
        sync_set::COMMANDS,
    ];
    modules.into_iter().flatten().map(Declaration::entry).collect()
}
