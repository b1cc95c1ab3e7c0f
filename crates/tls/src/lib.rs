//! TLS: turns the `tls-*` directives into settings for connections ([`Contexts`]), and a non-blocking socket into an
//! encrypted one ([`Stream`]).
//!
//! Our other crates use the TLS library only through this one. HTTP clients have their own connections, and get the
//! settings from [`Web`].
//!
//! This crate opens no socket and starts no thread. It reads the clock only for certificates, cached sessions and
//! timeouts that the caller sets. The caller decides which thread reads and writes, and how long a handshake may take.

mod blocking;
mod contexts;
mod der;
mod encrypted_key;
mod encryption;
mod expiry;
mod files;
mod sessions;
mod stream;
mod suites;

#[cfg(test)]
mod tests;

pub use blocking::Connection;
pub use contexts::{Contexts, Error, Outgoing, Web};
pub use encryption::Encryption;
pub use stream::Stream;
