//! `quorate sentinel`: the driver of the Sentinel machine, and the commands of its clients.
//!
//! One thread with one epoll loop owns everything: the machine, the links that it requests, and the clients. So outputs
//! are performed in order. Slow work runs elsewhere: threads write the files and the log and resolve host names, and
//! processes run scripts. Their results are sent to the loop.
//!
//! Read in this order: `shell` (the loop), `links` (connections that we open), `clients` (connections that others
//! open), `commands` (their requests). `port` is no Sentinel: it answers such clients in a cluster node.

mod clients;
mod commands;
mod events;
mod file;
mod links;
pub(crate) mod port;
mod presence;
mod scripts;
mod shell;
mod start;
#[cfg(test)]
mod tests;
mod users;
mod votes;
mod webhook;

pub use commands::{HELP, commands, subcommands};
pub use start::run;
