//! The primary's end of the client port: runs each request of a gateway once, and sends the logged messages.
//!
//! Each client of a gateway has a *remote session* here (`session.rs`), which runs one batch at a time (`batches.rs`). A batch may write
//! only under the grant of its link (`grant.rs`, `granting.rs`). A status query fences that grant, and finds the receipts of lost
//! batches in the backlog (`queries.rs`, `search.rs`).
//!
//! A driver implements the traits of `driver.rs`. In each turn, it gives [`Primary::receive`](crate::Primary::receive) the bytes of
//! each link, calls the steps of `turn.rs`, and writes the outboxes.

pub(crate) mod batches;
pub(crate) mod driver;
pub(crate) mod feeds;
pub(crate) mod full_disk;
pub(crate) mod grant;
mod granting;
mod link_table;
pub(crate) mod links;
mod queries;
mod room;
mod search;
pub(crate) mod session;
pub(crate) mod shares;
pub(crate) mod turn;
pub mod watch;
