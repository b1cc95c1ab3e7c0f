//! Tests with Redis 8 and Valkey 9 as peers.

mod clients;
mod cluster;
mod commands;
mod config;
mod fields;
mod formats;
mod losses;
mod migration;
mod server;
