//! The parts that all simulators share. Only tests import this crate.
//!
//! A simulator owns the present time, a seeded generator and a [`Queue`] of events. It takes the next event, hands it to a
//! machine, and turns the outputs into later events. Times are in microseconds, and hosts are numbered from 0.

#![forbid(unsafe_code)]

mod disk;
mod faults;
mod network;
mod queue;
mod runner;
mod trace;

pub use disk::Disk;
pub use faults::{Drift, Mix, Paths};
pub use network::{Connection, Delay, End, Network};
pub use queue::Queue;
pub use runner::{
    Outcome, assert_all_pass, assert_caught, assert_caught_among, assert_reached, assert_replays, play_all,
};
pub use trace::Trace;

pub const MS: u64 = 1000;
pub const SECOND: u64 = 1_000_000;
