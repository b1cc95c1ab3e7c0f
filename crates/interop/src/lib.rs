//! Runs the server as a separate process, for tests that see it from outside: with many connections at once, and with
//! the client libraries that people use. Only tests and the program in `bin/` use this crate.
//!
//! The fixture of all tests has these parts:
//!
//! - [`Server`] is one process of any [`Make`]. [`Hosts`] is a deployment of them, and waits until they agree.
//! - [`Talk`] sends requests and reads INFO, and [`Wire`] sends bytes.
//! - [`writers::Writers`] counts lost writes, [`Traffic`] runs other clients, and [`harness::fault::Fault`] lists the faults.
//! - [`tool()`] runs a command of `quorate`, and [`Process`] is a program in the background.
//! - [`fake`] plays a server that misbehaves.
//!
//! The tests start the binary that was last built in the same profile, so run `cargo build -p quorate` first.
//! They refuse one that is older than its sources. `QUORATE_BINARY` selects another one.

pub mod alerts;
mod binary;
pub mod browser;
mod cases;
pub mod certificates;
pub mod cgroup;
pub mod chart;
mod checker;
pub mod contents;
pub mod crash;
pub mod dashboard;
pub mod dataset;
pub mod days;
pub mod deadline;
pub mod delay;
pub mod differential;
mod drawing;
pub mod examples;
pub mod fake;
pub mod faults;
pub mod harness;
mod hosts;
pub mod http;
pub mod idle;
pub mod jepsen;
pub mod kubernetes;
pub mod libraries;
mod measurement;
pub mod metrics;
pub mod peers;
pub mod prometheus;
pub mod pseudo_terminal;
pub mod router;
pub mod s3;
mod server;
mod shared;
mod signal;
pub mod soak;
pub mod specimens;
pub mod systemd;
mod talk;
mod tool;
mod traffic;
mod wire;
pub mod writers;

pub use binary::binary;
pub use cases::side_by_side;
pub use checker::{Record, linearize};
pub use deadline::{TIMEOUT, await_data, await_result, await_that, pause};
pub use drawing::one_of;
pub use hosts::{Hosts, cluster, is_healthy, sentinels};
pub use measurement::{is_measurement, median, setting, size};
pub use server::{Make, Server, connect, free_port, is_redis_installed, localhost, try_ask};
pub use shared::Shared;
pub use signal::signal;
pub use talk::{Talk, assert_begins, assert_contains, field, fields, items, shown, text};
pub use tool::{Process, Ran, build_package, memory_of, quorate, repository, tool};
pub use traffic::{Crew, Traffic};
pub use wire::Wire;
