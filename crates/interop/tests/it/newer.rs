//! Tests with Redis 8 and Valkey 9 as peers.

pub(crate) mod clients;
mod cluster;
mod commands;
mod config;
mod fields;
pub(crate) mod formats;
mod losses;
mod migration;
mod server;
