//! `quorate backup` and `quorate link`: the sockets, threads and files around the machines of `quorate-journal`.
//!
//! ```text
//! deployment ─► recording ─► spool ─┬─► backup ─► archive ─► restore ─┬─► player ─► deployment
//!                                   └─► link ─► other link's spool ───┘
//! ```

#![forbid(unsafe_code)]

// Replaces `println!` and its relatives by macros that escape control characters.
#[macro_use]
extern crate quorate_stdx;

pub mod backup;
mod connection;
mod deployment;
pub mod frame;
pub mod link;
mod player;
mod process;
mod recording;
mod spool;
mod timing;
mod units;
