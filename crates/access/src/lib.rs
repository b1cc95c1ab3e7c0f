//! The way of every tool into a deployment.
//!
//! ```text
//!  a directory, a file, a URL or addresses ──► Target ──┬──► Login ──► Connection
//!  options and environment variables ──► LoginOptions ┘                 │
//!                                  a living node, and the others ◄── discovery
//! ```
//!
//! Tools with threads use a [`Connection`], and those with tasks an [`AsyncConnection`]. Both log in by the same handshake.

#![forbid(unsafe_code)]

mod async_connection;
mod connection;
pub mod discovery;
mod failure;
mod gate;
mod maybe_tls;
mod options;
mod queries;
mod target;

pub use async_connection::{AsyncConnection, call_once};
pub use connection::{Closer, Connection, dial, text};
pub use failure::{LastingError, fault_of, is_tls_mismatch, refusal};
pub use gate::{Gate, REPLACED_DIRECTORY};
pub use options::{LoginOptions, Variables, password_in, passwords_in, secret, secret_in};
pub use quorate_client::{ANSWER_TIMEOUT, Login};
pub use quorate_topology::Address;
pub use target::{
    ADDRESSES, APPLICATION, InitFile, OWN_PORT, PLAIN_PORT, PROXY_PASSWORD, PROXY_PORT, TARGET_HELP, TRIAL_LIST,
    Target, percent_decoded, port_of_host,
};

/// The way forward if a source refuses a command that a link needs.
pub const ONE_TIME_COPY: &str =
    "If you can't allow it, stop the writes and copy the keys once: quorate cluster import NEW --from OLD --copy";
