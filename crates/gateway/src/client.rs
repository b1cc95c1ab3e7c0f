//! The client's end of the client port: the gateway of a node or of a proxy.
//!
//! Each client has a *client session* (`session.rs`). For each request, `decision.rs` decides whether it runs here or goes to other
//! nodes: in a batch to the primary that owns its keys (`batch.rs`), or to several nodes (`gather.rs`).
//!
//! A request stays in the client's input until it is answered. An owner that can't run it *hands it back*, and it is routed again until
//! the wait limit (`flow.rs`). If a link is lost, the gateway asks for the receipts of its batches (`losses.rs`, `forwarder.rs`).
//! Each other part of a connection's state survives too, or the connection closes (`listening.rs`, `watching.rs`).

mod batch;
pub(crate) mod bundle;
pub(crate) mod context;
pub(crate) mod decision;
pub(crate) mod destination;
pub(crate) mod division;
mod drain;
pub(crate) mod drain_rule;
pub(crate) mod driver;
pub(crate) mod feeds;
mod finisher;
pub(crate) mod flow;
pub(crate) mod forwarder;
mod gather;
pub(crate) mod host;
pub mod info;
mod io;
mod late;
pub(crate) mod lateness;
pub(crate) mod links;
mod listening;
pub(crate) mod liveness;
mod losses;
pub(crate) mod merge;
pub(crate) mod messages;
pub(crate) mod owner_clocks;
pub(crate) mod pipeline;
mod placement;
pub(crate) mod policy;
pub(crate) mod proxy;
mod reading;
pub(crate) mod replies;
mod retry;
pub(crate) mod room;
mod scatter;
mod scripts;
pub(crate) mod session;
mod sharing;
mod start_times;
mod subscribing;
pub(crate) mod topology;
pub(crate) mod transaction;
mod turn;
mod watching;
