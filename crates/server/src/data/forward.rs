//! The client port: a primary with replicas, or a whole cluster, looks like one standalone server there.
//!
//! A client's session on that port is a *client session*, and its node is the *gateway*. `quorate-gateway` decides what becomes of its
//! requests. This module drives that machine: it gives it the thread (`host.rs`), the sockets (`outgoing.rs`) and the sessions
//! (`connection.rs`, `session.rs`), and performs its decisions (`client_session.rs`). A request on keys of several shards is coordinated by
//! the gateway's node or by a remote session (`spanning.rs`).
//!
//! The owner runs a batch in a *remote session*: an ordinary session without a socket (`remote_session.rs`). So gates, blocking, WATCH,
//! scripts, tracking and the exit of durable writes work as for any client. Each network thread also has a link to itself, in memory.
//! The owner answers status queries about lost batches (`queries.rs`), and sends the logged messages (`feed_sender.rs`).
//!
//! A *proxy* is a gateway beside the application. The hosts don't trust it (`proxied.rs`).

mod adoption;
mod bundle;
mod busy;
pub mod by_slot;
mod client_session;
mod connection;
pub mod drain;
mod feed_sender;
mod grants;
mod host;
pub mod links;
pub mod login;
mod member_reads;
mod outgoing;
mod pipeline;
pub mod placement;
mod proxied;
mod queries;
mod remote_session;
mod reporting;
mod scripts;
mod session;
pub mod spanning;
pub mod topology;
mod turn;
pub mod walks;
mod watching;
mod wire;
