//! Tests that replies, formats and names are those that clients, Redis and our earlier releases expect.

pub(crate) mod applications;
mod commands;
mod differential;
pub(crate) mod formats;
mod libraries;
pub(crate) mod released;
mod script_engine;
