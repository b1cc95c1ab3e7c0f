//! The client port: a primary with replicas, or a whole cluster, looks like one standalone server there.
//!
//! `quorate-gateway` has both ends of its protocol. This module drives them on each network thread (`turn.rs`), and moves their bytes.
//!
//! | end | files |
//! | --- | --- |
//! | the client's | `host.rs` gives it the thread, and `connection.rs` and `session.rs` a client. `client_session.rs` acts for it |
//! | the primary's | `node.rs` gives it the thread, and `log.rs` the log. `orders.rs` and `remote_session.rs` act for it |
//!
//! A remote session is an ordinary session without a socket. So gates, blocking, WATCH, scripts, tracking and the exit of durable
//! writes work as for any client. `spanning.rs` coordinates requests on several shards. The hosts don't trust a proxy (`proxied.rs`).

mod adoption;
mod bundle;
mod busy;
pub mod by_slot;
mod client_session;
mod connection;
pub mod drain;
mod host;
pub mod links;
mod log;
pub mod login;
mod member_reads;
mod node;
mod orders;
mod outgoing;
mod pipeline;
pub mod placement;
mod proxied;
mod remote_session;
mod reporting;
mod scripts;
mod session;
mod settings;
mod shares;
pub mod spanning;
pub mod topology;
mod transport;
mod turn;
pub mod walks;
mod watching;
