//! TLS: turns the `tls-*` directives into settings for connections ([`Contexts`]), and a non-blocking socket into an
//! encrypted one ([`Stream`]).
//!
//! Our other crates use the TLS library only through this one. HTTP clients have their own connections, and get the
//! settings from [`Web`].
//!
//! `check.rs` judges certificates, and `reload.rs` follows their files with the crate's only thread.
//!
//! This crate opens no socket. It reads the clock only for certificates, cached sessions and timeouts that the caller
//! sets. The caller decides which thread reads and writes, and how long a handshake may take.

#![forbid(unsafe_code)]

mod blocking;
mod certificate;
mod check;
mod contexts;
mod encrypted_key;
mod encryption;
mod files;
mod proxy_password;
mod reload;
mod sessions;
mod stream;
mod suites;

#[cfg(test)]
mod tests;

pub use blocking::Connection;
pub use check::{Fault, FaultKind, Report, Validity};
pub use contexts::{Contexts, Error, Outgoing, Web, check_node};
pub use encryption::Encryption;
pub use proxy_password::proxy_password;
pub use sessions::session_bytes;
pub use stream::Stream;
