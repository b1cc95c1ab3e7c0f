//! Tests of the binary from outside, with one module for each subject. They share one program, because each further
//! one would link all libraries again.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod client_port;
mod cluster;
mod compatibility;
mod dashboard;
mod durable;
mod faults;
mod journal;
mod local;
mod newer;
mod operations;
mod packaging;
mod production;
mod redlock;
mod replication;
mod sentinel;
mod server;
mod tls;
