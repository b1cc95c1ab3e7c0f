//! The programs that the binary contains: the command line, the start of a server, and its HTTP endpoints.

pub mod command_line;
pub mod dashboard;
pub mod manual;
pub mod metrics;
pub mod migration;
#[cfg(test)]
mod reference;
pub mod start;
